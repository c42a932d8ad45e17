//! Fetches receipts and the cluster's public keys, and enables or disables auditing
//! (`docs/audit.md`).

use crate::admin::error_of;
use crate::client::{Client, Deadline, unexpected_response};
use crate::error::Error;
use crate::routing::policy::{Failure, Purpose};
use crate::routing::route::Doubt;
use bytes::Bytes;
use proof::{Endorsement, KeySet, Receipt, Trust};
use prost::Message;
pub use protocol::audit::{INTERVAL_MAX, INTERVAL_MIN};
use protocol::proto::admin::audit_request::Kind;
use protocol::proto::admin::{self as messages, request};
use protocol::proto::client as wire;
use protocol::{Request, Response};
use std::time::Duration;

/// Enough for ten thousand changes of seven voters.
const KEY_SETS_BYTES_MAX: usize = 256 << 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The key sets that one node has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeySets {
    /// The cluster's name.
    pub cluster: String,
    /// Whether auditing is on.
    pub is_on: bool,
    /// The node's total number of key sets, including those that were not requested.
    pub total: u64,
    /// Each key set with its signatures by the previous set, which may be too few.
    pub sets: Vec<(KeySet, Endorsement)>,
}

impl KeySets {
    /// Trusts all key sets without verifying them. Returns `None` if auditing was never enabled.
    #[must_use]
    pub fn into_trust(self) -> Option<Trust> {
        let mut sets = self.sets.into_iter().map(|(set, _)| set);
        let mut trust = Trust::new(&self.cluster, sets.next()?);
        sets.for_each(|set| trust.extend_unchecked(set));
        Some(trust)
    }
}

impl Client {
    /// Enables auditing with this interval between checkpoints, or disables it if given `None`.
    ///
    /// # Errors
    /// Fails without the role `root`. Enabling also fails if a member does not respond. The error is
    /// [`Error::OutcomeUnknown`] if the change may have been made.
    pub async fn set_auditing(&self, interval: Option<Duration>) -> Result<(), Error> {
        let enable = |interval: Duration| Kind::Enable(interval.as_millis().try_into().unwrap_or(u64::MAX));
        let kind = interval.map_or(Kind::Disable(messages::Empty {}), enable);
        let request =
            &messages::Request { kind: Some(request::Kind::Audit(messages::AuditRequest { kind: Some(kind) })) };
        self.at_leader(|address| async move { self.change_at(&address, request, self.timeout()).await }).await
    }

    /// Returns a receipt for the write that gave the key its value at this revision, or now. `None`
    /// if there is no such key. Check it with [`Receipt::verify`].
    ///
    /// # Errors
    /// When auditing is off, the value is compacted, or no majority signs in time.
    pub async fn receipt(&self, key: impl Into<Bytes>, revision: Option<u64>) -> Result<Option<Receipt>, Error> {
        let attest = &messages::Attest { key: key.into(), revision };
        self.at_leader(|address| async move {
            let reply: messages::AuditBytes = self.audit_at(address.clone(), Kind::Attest(attest.clone())).await?;
            let parse = || String::from_utf8_lossy(&reply.bytes).parse();
            (!reply.bytes.is_empty()).then(parse).transpose().map_err(|_| error_of(&address, Failure::Nonsense))
        })
        .await
    }

    /// Returns the leader's key sets from this number on.
    ///
    /// # Errors
    /// Fails if no leader responds in time.
    pub async fn key_sets(&self, first: u64) -> Result<KeySets, Error> {
        self.at_leader(|address| self.key_sets_at(address, first)).await
    }

    /// Returns the key sets of the node at this address, from this number on.
    ///
    /// # Errors
    /// Fails if the node does not respond.
    #[doc(hidden)]
    pub async fn key_sets_at(&self, address: String, first: u64) -> Result<KeySets, Error> {
        let (mut sets, mut bytes) = (Vec::new(), 0);
        loop {
            let next = first.saturating_add(sets.len() as u64);
            let reply: messages::KeySets = self.audit_at(address.clone(), Kind::KeySets(next)).await?;
            bytes += reply.encoded_len();
            if bytes > KEY_SETS_BYTES_MAX {
                return Err(error_of(&address, Failure::Nonsense));
            }
            let is_last = reply.sets.is_empty() || next.saturating_add(reply.sets.len() as u64) >= reply.total;
            for messages::EndorsedKeySet { key_set, endorsement } in reply.sets {
                let decoded = KeySet::decode(key_set).ok().zip(Endorsement::decode(endorsement).ok());
                sets.push(decoded.ok_or_else(|| error_of(&address, Failure::Nonsense))?);
            }
            if is_last {
                return Ok(KeySets { cluster: reply.cluster, is_on: reply.on, total: reply.total, sets });
            }
        }
    }

    /// Sends an audit request to the node at this address, without retries.
    ///
    /// # Errors
    /// Fails if the node rejects the request, or does not respond within the client's timeout.
    #[doc(hidden)]
    pub async fn audit_at<Reply: Message + Default>(&self, address: String, kind: Kind) -> Result<Reply, Error> {
        let asked = self.admin(&address, request::Kind::Audit(messages::AuditRequest { kind: Some(kind) }));
        let silent = |_| Err(error_of(&address, Failure::Silent(self.timeout())));
        tokio::time::timeout(self.timeout(), asked).await.unwrap_or_else(silent)
    }

    /// Sends a request to the current leader, with retries. The request must be idempotent.
    pub(super) async fn at_leader<T, F: Future<Output = Result<T, Error>>>(
        &self,
        ask: impl Fn(String) -> F,
    ) -> Result<T, Error> {
        let deadline = Deadline::after(self.timeout());
        let mut doubt = Doubt::default();
        loop {
            let status = self.call(Purpose::Read, Request::Status(wire::StatusRequest::default())).await;
            let (address, response) = status.map_err(|error| doubt.conclude(error))?;
            let Response::Status(status) = response else {
                return Err(doubt.conclude(unexpected_response(Purpose::Read, &address)));
            };
            let outcome = match status.members.into_iter().find(|member| member.id == status.leader) {
                Some(leader) if leader.id == status.node => ask(address.to_string()).await,
                Some(leader) => ask(leader.client_address).await,
                None => {
                    self.avoid(&address);
                    Err(Error::Unavailable {
                        endpoint: address.to_string(),
                        cause: "the node does not know of a leader".to_owned(),
                        reason: None,
                    })
                }
            };
            match outcome {
                Err(error @ (Error::Unavailable { .. } | Error::TimedOut { .. } | Error::OutcomeUnknown { .. }))
                    if !deadline.is_over() =>
                {
                    doubt.note(&error)
                }
                outcome => return outcome.map_err(|error| doubt.conclude(error)),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
