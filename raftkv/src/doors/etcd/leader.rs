//! Clients that ask, with `hasleader: true` in the metadata, to hear of it when there is no leader.

use super::EtcdDoor;
use super::errors::no_leader;
use axum::http::HeaderMap;
use raft::Changed;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Status;

/// As in etcd, a stream ends after so many election timeouts without a leader.
const TIMEOUTS: u32 = 3;

/// Tells a stream when it has to end.
pub(super) struct Leader {
    role: watch::Receiver<Option<Changed>>,
    timeout: Duration,
    is_needed: bool,
}

impl EtcdDoor {
    /// Refuses a call that needs a leader while there is none.
    pub(super) fn check_leader(&self, metadata: &HeaderMap) -> Result<(), Status> {
        if needs_leader(metadata) && self.leader_id().is_none() { Err(no_leader()) } else { Ok(()) }
    }

    /// Follows the leader for a stream with this metadata.
    pub(super) fn leader_of(&self, metadata: &HeaderMap) -> Leader {
        let election_timeout = Duration::from_millis(self.host().cluster.election_timeout_ms);
        Leader { role: self.role.clone(), timeout: TIMEOUTS * election_timeout, is_needed: needs_leader(metadata) }
    }

    /// The member that leads, as far as this one knows.
    pub(super) fn leader_id(&self) -> Option<u64> {
        self.role.borrow().and_then(|changed| changed.leader).map(|leader| leader.0)
    }
}

impl Leader {
    /// Waits until there has been no leader for too long.
    pub(super) async fn lost(mut self) -> Status {
        if !self.is_needed {
            return std::future::pending().await;
        }
        // The sender ends with the node.
        while self.role.wait_for(|changed| changed.is_none_or(|changed| changed.leader.is_none())).await.is_ok() {
            let found = self.role.wait_for(|changed| changed.is_some_and(|changed| changed.leader.is_some()));
            if timeout(self.timeout, found).await.is_err() {
                break;
            }
        }
        no_leader()
    }
}

fn needs_leader(metadata: &HeaderMap) -> bool {
    metadata.get("hasleader").is_some_and(|value| value == "true")
}
