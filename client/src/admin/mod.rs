//! Cluster administration, and maintenance requests to a single node
//! (`protocol/proto/admin.proto`).

pub(crate) mod access;
pub mod audit;
#[doc(hidden)]
pub mod control;
pub mod invitation;
pub(crate) mod member;
#[doc(hidden)]
pub mod operations;
pub mod renewal;
pub mod snapshot;
pub(crate) mod status;

use crate::client::Client;
use crate::error::Error;
use crate::routing::endpoint::Endpoint;
use crate::routing::policy::{Failure, Purpose, Verdict, judge};
use bytes::Bytes;
use prost::Message;
use std::time::Duration;
use transport::AdminError;
pub use transport::proto::admin as messages;
use transport::proto::admin::request::Kind;

/// How long a dial may take, unless the client's timeout is shorter.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);

impl Client {
    /// Sends a maintenance request to the node at this address, without retries. Waits for as long
    /// as the node is alive.
    ///
    /// # Errors
    /// [`Error::Unsupported`] from a node of an older version.
    #[doc(hidden)]
    pub async fn admin<Reply: Message + Default>(&self, address: &str, kind: Kind) -> Result<Reply, Error> {
        Reply::decode(self.admin_bytes(address, kind).await?).map_err(|_| error_of(address, Failure::Nonsense))
    }

    /// Returns the certificates of the node at this address.
    ///
    /// # Errors
    /// Fails if the node does not respond within the client's timeout.
    #[doc(hidden)]
    pub async fn certificates_at(&self, address: &str) -> Result<messages::CertificateStatus, Error> {
        self.security_at(address).await.map(|(certificates, _)| certificates)
    }

    /// Like [`certificates_at`](Client::certificates_at), and also returns a warning for each
    /// insecure setting of the node.
    ///
    /// # Errors
    /// Fails if the node does not respond within the client's timeout.
    #[doc(hidden)]
    pub async fn security_at(&self, address: &str) -> Result<(messages::CertificateStatus, Vec<String>), Error> {
        let asked =
            tokio::time::timeout(self.timeout(), self.admin_bytes(address, Kind::Certificates(messages::Empty {})));
        let reply = asked.await.unwrap_or_else(|_| Err(error_of(address, Failure::Silent(self.timeout()))))?;
        let invalid = |_| error_of(address, Failure::Nonsense);
        let security = messages::SecurityWarnings::decode(&reply[..]).map_err(invalid)?;
        Ok((messages::CertificateStatus::decode(reply).map_err(invalid)?, security.warnings))
    }

    pub(crate) async fn admin_bytes(&self, address: &str, kind: Kind) -> Result<Bytes, Error> {
        self.maintain(address, &messages::Request { kind: Some(kind) }).await
    }

    /// Lets a slow DNS lookup use the client's whole timeout, before a dial with a shorter time limit.
    pub(crate) async fn wait_for_lookup(&self, endpoint: &Endpoint) {
        if endpoint.open().is_err() {
            // The dial reports a failure.
            let _ = tokio::time::timeout(self.timeout(), transport::internal::look_up(endpoint.address())).await;
        }
    }

    async fn maintain(&self, address: &str, request: &impl Message) -> Result<Bytes, Error> {
        let endpoint = self.endpoint(&address.into());
        self.wait_for_lookup(&endpoint).await;
        let connect = async || {
            let connected = self.connection_to(&endpoint, DIAL_TIMEOUT.min(self.timeout())).await;
            connected.map_err(|cause| error_of(address, Failure::Connect(cause)))
        };
        let mut connected = connect().await?;
        if connected.connection.is_closed() {
            endpoint.discard(&connected);
            connected = connect().await?;
        }
        connected.connection.maintain(request).await.map_err(|error| match error {
            AdminError::Node(error) => error_of(address, Failure::Node(*error)),
            AdminError::Broken(cause) => error_of(address, Failure::Lost(cause)),
        })
    }
}

pub(crate) fn error_of(address: &str, failure: Failure) -> Error {
    match judge(Purpose::StaleRead, address, failure) {
        Verdict::Fail(error) | Verdict::Retry { error, .. } => error,
    }
}
