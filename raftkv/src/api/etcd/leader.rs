//! Handles calls to a member that has no leader or is shutting down.
//!
//! A client that sets `hasleader: true` in its metadata asks to get the `no leader` error when the
//! member has no leader. This is the only error on which the Go client abandons a watch instead of
//! trying another member. A member's shutdown, its removal or a quick election must therefore never
//! cause this error.

use super::EtcdApi;
use super::errors::{no_leader, stopped, try_another_member};
use crate::api::leaderless::{has_leader, leaderless};
use axum::http::HeaderMap;
use futures_util::future::BoxFuture;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// A call waits for an election until the node has had no leader for this many election timeouts.
const ELECTION_TIMEOUTS: u32 = 3;

impl EtcdApi {
    /// Rejects a call that requires a leader while there is no leader.
    pub(super) async fn check_leader(&self, metadata: &HeaderMap) -> Result<(), Status> {
        if !needs_leader(metadata) || self.leader_id().is_some() {
            return Ok(());
        }
        let (node, mut role) = (self.node(), self.role.clone());
        let wait_max = (ELECTION_TIMEOUTS * self.election_timeout()).saturating_sub(node.freshness.since_leader_lost());
        if !node.removal.is_known() && matches!(Box::pin(timeout(wait_max, role.wait_for(has_leader))).await, Ok(Ok(_)))
        {
            return Ok(());
        }
        Err(if node.removal.is_known() { try_another_member() } else { no_leader() })
    }

    /// Returns a future with the error that ends a stream with this metadata.
    pub(super) fn end_of_stream(&self, metadata: &HeaderMap) -> BoxFuture<'static, Status> {
        let (node, needs_leader) = (self.node().clone(), needs_leader(metadata));
        let leaderless = leaderless(self.role.clone(), self.node().settings.timeout_reader());
        Box::pin(async move {
            tokio::select! {
                biased;
                () = node.draining.begun() => stopped(),
                () = leaderless, if needs_leader => if node.removal.is_known() { stopped() } else { no_leader() },
            }
        })
    }

    /// Returns the ID of the leader, as far as this member knows.
    pub(super) fn leader_id(&self) -> Option<u64> {
        self.role.borrow().and_then(|changed| changed.leader).map(|leader| leader.0)
    }

    fn election_timeout(&self) -> Duration {
        self.node().settings.election_timeout()
    }
}

fn needs_leader(metadata: &HeaderMap) -> bool {
    metadata.get("hasleader").is_some_and(|value| value == "true")
}
