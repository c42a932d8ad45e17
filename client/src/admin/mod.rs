//! Cluster administration, and maintenance requests to a single node
//! (`crates/protocol/proto/admin.proto`).

pub(crate) mod access;
mod control;
pub mod invitation;
pub(crate) mod member;
mod operations;
mod records;
pub mod renewal;
pub mod snapshot;
pub(crate) mod status;

use crate::client::{Client, Deadline};
use crate::error::{Error, Reason, no_response};
use crate::routing::endpoint::{Connected, Endpoint};
use crate::routing::policy::{Failure, Purpose, judge};
use bytes::Bytes;
use prost::Message;
use protocol::proto::admin as messages;
use protocol::proto::admin::request::Kind;
use protocol::proto::client::{ErrorCode, ErrorReason};
use std::sync::Arc;
use std::time::Duration;
use transport::AdminError;

/// How long a dial may take, unless the client's timeout is shorter.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);

impl Client {
    /// Sends a maintenance request to the node at this address, without retries. Waits for as long
    /// as the node is alive.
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
            let _ = tokio::time::timeout(self.timeout(), transport::look_up(endpoint.address())).await;
        }
    }

    /// Sends a request that changes something, without retries. The error is [`Error::OutcomeUnknown`] if the
    /// change may have been made.
    pub(crate) async fn change_at<T: Message + Default>(
        &self,
        address: &str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<T, Error> {
        let deadline = Deadline::after(timeout);
        let connected = tokio::time::timeout(deadline.remaining(), self.connect_for_maintenance(address)).await;
        let connected = connected.unwrap_or_else(|_| Err(error_of(address, Failure::Silent(timeout))))?;
        let reply = match tokio::time::timeout(deadline.remaining(), connected.connection.maintain(request)).await {
            Ok(Ok(reply)) => T::decode(reply).map_err(|_| Failure::Nonsense),
            Ok(Err(error)) => Err(failure_of(error)),
            Err(_) => Err(Failure::Silent(timeout)),
        };
        reply.map_err(|failure| unknown_outcome(address, &failure).unwrap_or_else(|| error_of(address, failure)))
    }

    async fn maintain(&self, address: &str, request: &impl Message) -> Result<Bytes, Error> {
        let connected = self.connect_for_maintenance(address).await?;
        connected.connection.maintain(request).await.map_err(|error| error_of(address, failure_of(error)))
    }

    async fn connect_for_maintenance(&self, address: &str) -> Result<Arc<Connected>, Error> {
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
        Ok(connected)
    }
}

pub(crate) fn error_of(address: &str, failure: Failure) -> Error {
    judge(Purpose::StaleRead, address, failure).into_error()
}

fn failure_of(error: AdminError) -> Failure {
    match error {
        AdminError::Node(error) => Failure::Node(*error),
        AdminError::Broken(cause) => Failure::Lost(cause),
    }
}

/// Returns the error for a change that may have been made despite this failure.
fn unknown_outcome(address: &str, failure: &Failure) -> Option<Error> {
    let cause = match failure {
        Failure::Connect(_) | Failure::LeaderElsewhere { .. } | Failure::NotSent(_) | Failure::Excess(_) => {
            return None;
        }
        Failure::Lost(cause) => cause.clone(),
        Failure::Silent(after) => no_response(*after),
        Failure::Nonsense => "the response type does not match the request".to_owned(),
        Failure::Node(error) => match (ErrorCode::try_from(error.code), error.received_reason()) {
            // A node also says that it is stopping while the change is in its log.
            (Ok(ErrorCode::OutcomeUnknown | ErrorCode::Timeout | ErrorCode::Internal) | Err(_), _)
            | (_, ErrorReason::Unconfirmed | ErrorReason::Stopping) => error.cause().to_owned(),
            (Ok(_), _) => return None,
        },
    };
    let reason = matches!(failure, Failure::Silent(_)).then_some(Reason::NoResponse);
    Some(Error::OutcomeUnknown { endpoint: address.to_owned(), cause, reason })
}
