//! What a health check can see.

use super::{Refusal, Ticket};
use crate::node::status::NodeStatus;
use replica::consensus::driver::DriverStatus;
use replica::serving::requests::ReadLevel;
use std::sync::Arc;
use std::time::Duration;
use storage::state::Restrictions;

/// The ticket of a probe. Anybody can send a probe, so this ticket reaches neither the keys nor the log.
#[derive(Clone)]
pub(crate) struct ProbeTicket(Ticket);

impl From<Ticket> for ProbeTicket {
    fn from(ticket: Ticket) -> ProbeTicket {
        ProbeTicket(ticket)
    }
}

impl ProbeTicket {
    pub(crate) async fn status(&self) -> Result<NodeStatus, Refusal> {
        self.0.status().await
    }

    pub(crate) async fn driver_status(&self) -> Result<DriverStatus, Refusal> {
        self.0.driver_status().await
    }

    pub(crate) async fn is_full(&self, own: &NodeStatus) -> bool {
        self.0.full_member(own).await.is_some()
    }

    /// Returns the alarms, and the stage of a migration.
    pub(crate) fn restrictions(&self) -> Arc<Restrictions> {
        self.0.state().reader().restrictions()
    }

    /// Waits until a linearizable read could be served.
    pub(crate) async fn readable(&self) -> Result<(), Refusal> {
        self.0.readable(ReadLevel::Linearizable).await
    }

    /// Whether the state is older than this. A very large delete delays all nodes alike, so it does not count.
    pub(crate) fn is_behind(&self, age_max: Duration) -> bool {
        let node = &self.0.gate.node;
        node.freshness.age().is_none_or(|age| age > age_max && !node.applied.has_deleted_many_within(age_max))
    }
}
