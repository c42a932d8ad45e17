//! The requests with which `raftkv-cli` migrates from etcd (`crates/protocol/proto/control.proto`). They are
//! not part of the public API.

use super::error_of;
use crate::client::Client;
use crate::error::Error;
use crate::routing::policy::Failure;
use prost::Message;
use protocol::proto::control::*;

impl Client {
    /// Sends a request to the leader. Retries are safe, because all of these requests are idempotent.
    ///
    /// # Errors
    /// Fails without the role `root`, or if no leader responds within the client's timeout. The error is
    /// [`Error::OutcomeUnknown`] if any attempt may have been applied.
    #[doc(hidden)]
    pub async fn control(&self, kind: request::Kind) -> Result<Reply, Error> {
        let only_reads = matches!(
            kind,
            request::Kind::Settings(_)
                | request::Kind::Show(_)
                | request::Kind::ShowNotes(_)
                | request::Kind::ListRecords(_)
        );
        let request = &Request { kind: Some(kind), ..Request::default() };
        self.at_leader(|address| async move {
            if only_reads {
                self.control_at(&address, request).await
            } else {
                self.change_at(&address, request, self.timeout()).await
            }
        })
        .await
    }

    /// Returns the settings of the node at this address.
    #[doc(hidden)]
    pub async fn settings_at(&self, address: &str) -> Result<NodeSettings, Error> {
        self.control_at(address, &Request { kind: Some(request::Kind::Settings(Empty {})), ..Request::default() }).await
    }

    pub(super) async fn control_at<T: Message + Default>(
        &self,
        address: &str,
        request: &impl Message,
    ) -> Result<T, Error> {
        let reply = tokio::time::timeout(self.timeout(), self.maintain(address, request)).await;
        let reply = reply.unwrap_or_else(|_| Err(error_of(address, Failure::Silent(self.timeout()))))?;
        T::decode(reply).map_err(|_| error_of(address, Failure::Nonsense))
    }
}
