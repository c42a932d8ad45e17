//! Asks the other members for the hashes of their states: see `metrics/state_hashes.rs`.

use super::limits::STATUS_TIMEOUT;
use crate::doors::caller::Caller;
use crate::metrics::Metrics;
use crate::service::ServerHost;
use futures_util::future::join_all;
use raft::{Changed, NodeId, Role};
use replica::service::Service;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use transport::proto::client as wire;
use transport::{Credentials, Request, Response};

/// The time between two comparisons.
const INTERVAL: Duration = Duration::from_secs(5);

/// Compares the states of all members while this node leads. Runs until the driver ends.
pub(crate) async fn compare_states(
    service: Arc<Service<ServerHost>>,
    credentials: Credentials,
    mut role: watch::Receiver<Option<Changed>>,
    metrics: Arc<Metrics>,
) {
    let (caller, current) = (Caller::new(service, credentials, role.clone()), role.clone());
    let comparing = async {
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let leads = current.borrow().is_some_and(|changed| changed.role == Role::Leader);
            if leads {
                compare_all(&caller, &metrics).await;
            }
        }
    };
    let ended = async { while role.changed().await.is_ok() {} };
    tokio::select! {
        () = ended => {}
        () = comparing => {}
    }
}

async fn compare_all(caller: &Caller, metrics: &Metrics) {
    let host = caller.service().host();
    let own = host.reporter.own().id;
    let members: Vec<wire::Member> = host.members.view().members.values().cloned().collect();
    let comparisons = members.iter().filter(|member| member.id != own).map(async |member| {
        let request = Request::Status(wire::StatusRequest::default());
        // Other metrics tell of a member that does not answer.
        let Ok(Response::Status(status)) = caller.call_member(&member.client_address, request, STATUS_TIMEOUT).await
        else {
            return;
        };
        if metrics.state_hashes.compare(NodeId(member.id), status.applied, &status.state_hash) {
            tracing::error!(
                node = member.id,
                name = member.name,
                index = status.applied,
                "a node has another state than the leader after the same entries: see \"Nodes that hold different states\" in docs/operations.md"
            );
        }
    });
    join_all(comparisons).await;
}
