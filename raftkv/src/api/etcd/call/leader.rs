//! Handles calls to a member that has no leader or is shutting down.
//!
//! A client that sets `hasleader: true` in its metadata asks to get the `no leader` error when the
//! member has no leader. This is the only error on which the Go client abandons a watch instead of
//! trying another member. A member's shutdown, its removal or a quick election must therefore never
//! cause this error.

use crate::api::etcd::errors::{no_leader, stopped, try_another_member};
use crate::api::etcd::{EtcdApi, EtcdService};
use crate::service::gate::has_leader;
use axum::http::HeaderMap;
use futures_util::future::BoxFuture;
use tonic::Status;

impl EtcdService {
    /// Rejects a call that requires a leader while there is no leader. Returns whether the call requires one.
    pub(crate) async fn check_leader(&self, metadata: &HeaderMap) -> Result<bool, Status> {
        let needs_leader = metadata.get("hasleader").is_some_and(|value| value == "true");
        let is_served = !needs_leader || has_leader(&self.gate.role.borrow());
        if is_served || (!self.gate.is_removed() && Box::pin(self.gate.finds_leader()).await) {
            return Ok(needs_leader);
        }
        Err(if self.gate.is_removed() { try_another_member() } else { no_leader() })
    }
}

impl EtcdApi {
    /// Returns a future with the error that ends the stream of this call.
    pub(crate) fn end_of_stream(&self) -> BoxFuture<'static, Status> {
        let gate = self.gate.clone();
        let needs_leader = self.needs_leader;
        Box::pin(async move {
            tokio::select! {
                biased;
                () = gate.draining.begun() => stopped(),
                () = gate.clone().cut_off(), if needs_leader => if gate.is_removed() { stopped() } else { no_leader() },
            }
        })
    }
}
