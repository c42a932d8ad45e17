//! Requests that go through the log: their commands, and their results in wire format.
//!
//! All checks that need no state happen here, before a command enters the log. Limits that need the
//! state are included in the command, so that every node enforces the same limits.
//!
//! A request in a session may receive the result of an earlier request with the same sequence
//! number. The kind of reply therefore depends on the result, not on the request.

use super::control::restricted;
use super::transactions::transaction_outcome;
use super::{Excess, KEYS_MAX, Refused, RequestLimits, error, key_value, key_value_or_name, range_of};
use crate::consensus::driver::WriteOutcome;
use crate::serving::access::{Permissions, refused, revoked, unnamed};
use protocol::Response;
use protocol::proto::client as wire;
use protocol::proto::control::QuotaKind;
use raft::LogIndex;
use storage::payload::{Command, Condition, EncodedCommand, LeaseBinding, Put, SessionCall};
use storage::state::{Engine, Outcome, ReadError, StateReader};
use wire::ErrorCode;

/// A request that goes through the log.
#[derive(Debug)]
pub struct Write {
    /// The command to replicate.
    pub command: EncodedCommand,
    /// The part of the request that its response depends on.
    pub asked: Asked,
}

/// The kind of a write, as far as its response depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asked {
    /// Write a key.
    Put {
        /// Return the previous value.
        previous: bool,
    },
    /// Delete keys.
    Delete,
    /// A transaction.
    Transaction,
    /// A request about a lease.
    Lease,
    /// A request about a session.
    Session {
        /// The time to live of a new session, in milliseconds.
        ttl_ms: u64,
    },
    /// Discard old revisions.
    Compaction,
    /// Change users and roles.
    Access,
}

impl Asked {
    /// The name in messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Asked::Put { .. } => "put",
            Asked::Delete => "delete",
            Asked::Transaction => "transaction",
            Asked::Lease => "request about a lease",
            Asked::Session { .. } => "request about a session",
            Asked::Compaction => "compaction",
            Asked::Access => "change of users and roles",
        }
    }
}

impl RequestLimits {
    /// The command for a put.
    ///
    /// # Errors
    /// When it is invalid or over a limit.
    pub fn put(&self, request: &wire::PutRequest) -> Result<Write, Refused> {
        let put = self.checked_put(request)?;
        let command = EncodedCommand::of(&Command::Put(put), session_call(request.session.as_ref())?);
        Ok(Write { command, asked: Asked::Put { previous: request.previous } })
    }

    /// The command for a delete of at most `keys_max` keys.
    ///
    /// # Errors
    /// When it is invalid or over a limit.
    pub fn delete(&self, keys_max: u32, request: &wire::DeleteRequest) -> Result<Write, Refused> {
        let range = range_of(request.range.as_ref(), "a delete")?;
        self.check_range(&range)?;
        // The lower limit also bounds the size of a response with previous values.
        let keys_max = if request.previous { keys_max.min(KEYS_MAX) } else { keys_max };
        let command = Command::DeleteRange { range, limits: self.write_limits(keys_max), previous: request.previous };
        let session = session_call(request.session.as_ref())?;
        Ok(Write { command: EncodedCommand::of(&command, session), asked: Asked::Delete })
    }

    /// The command for a compaction.
    ///
    /// # Errors
    /// When the request is invalid.
    pub fn compact(&self, request: wire::CompactRequest) -> Result<Write, Refused> {
        if request.revision == 0 {
            return Err(error(ErrorCode::Invalid, "revisions begin at 1"));
        }
        let command = Command::Compact { revision: request.revision };
        Ok(Write { command: EncodedCommand::of(&command, None), asked: Asked::Compaction })
    }

    /// Validates a put, alone or in a transaction. Ignores its session.
    pub(super) fn checked_put<'a>(&self, request: &'a wire::PutRequest) -> Result<Put<'a>, Refused> {
        self.check_key(&request.key, false)?;
        self.check_value(&request.value)?;
        if request.keep_value && !request.value.is_empty() {
            return Err(error(ErrorCode::Invalid, "a put cannot both keep the key's value and set a new value"));
        }
        Ok(Put {
            key: &request.key,
            value: (!request.keep_value).then_some(&request.value[..]),
            lease: self.lease_binding(request.lease.as_ref())?,
            condition: request.condition.as_ref().map(|condition| self.condition(condition)).transpose()?,
            previous: request.previous,
        })
    }

    fn condition<'a>(&self, condition: &'a wire::Condition) -> Result<Condition<'a>, Refused> {
        match &condition.kind {
            None | Some(wire::condition::Kind::Absent(false)) => {
                Err(error(ErrorCode::Invalid, "the condition is empty"))
            }
            Some(wire::condition::Kind::Absent(true)) => Ok(Condition::Absent),
            Some(wire::condition::Kind::ModRevision(revision)) => Ok(Condition::ModRevision(*revision)),
            Some(wire::condition::Kind::Value(value)) => {
                self.check_value(value)?;
                Ok(Condition::Value(value))
            }
        }
    }

    fn lease_binding(&self, lease: Option<&wire::put_request::Lease>) -> Result<LeaseBinding, Refused> {
        match lease {
            None => Ok(LeaseBinding::None),
            Some(wire::put_request::Lease::LeaseId(0)) => {
                Err(error(ErrorCode::Invalid, "lease IDs start at 1; omit the lease if the key should have none"))
            }
            Some(wire::put_request::Lease::LeaseId(id)) => Ok(LeaseBinding::Lease(*id)),
            Some(wire::put_request::Lease::TtlMs(ttl_ms)) => {
                self.check_lease_ttl(*ttl_ms)?;
                Ok(LeaseBinding::TimeToLive { ttl_ms: *ttl_ms })
            }
            Some(wire::put_request::Lease::KeepLease(true)) => Ok(LeaseBinding::Keep),
            Some(wire::put_request::Lease::KeepLease(false)) => {
                Err(error(ErrorCode::Invalid, "`keep_lease` must be true if it is set"))
            }
        }
    }
}

/// Validates the session of a write and its sequence number.
pub(crate) fn session_call(call: Option<&wire::SessionCall>) -> Result<Option<SessionCall>, Refused> {
    let Some(wire::SessionCall { session, sequence, oldest }) = call else { return Ok(None) };
    if *session == 0 || *sequence == 0 {
        return Err(error(ErrorCode::Invalid, "session IDs and sequence numbers start at 1"));
    }
    if oldest > sequence {
        let message = format!(
            "write {sequence} of the session releases the responses before {oldest}, including its own response; `oldest` must not exceed `sequence`"
        );
        return Err(error(ErrorCode::Invalid, message));
    }
    Ok(Some(SessionCall { session: *session, sequence: *sequence, oldest: *oldest }))
}

/// Returns the original response to a write, if the write is a retry of one that was already
/// applied.
///
/// # Errors
/// When the state cannot be read.
pub fn first_answer<E: Engine>(
    reader: &StateReader<E>,
    call: SessionCall,
    sender: &Permissions,
    asked: Asked,
) -> Result<Option<Response>, ReadError> {
    let kept = reader.stored_response(call, sender.user())?;
    // This response has no log entry of its own.
    let index = LogIndex::ZERO;
    Ok(kept.map(|(revision, outcome)| write_reply(WriteOutcome { index, revision, outcome, work: 0 }, asked)))
}

/// The reply to an applied write.
///
/// # Panics
/// When the result belongs to a control command, or to a command that only leaders propose.
#[must_use]
pub fn write_reply(done: WriteOutcome, asked: Asked) -> Response {
    let WriteOutcome { index, revision: current, outcome, .. } = done;
    let at = |revision| Some(wire::Header { revision, index: index.0 });
    let header = at(current);
    match outcome {
        Outcome::Put { revision, previous } => {
            let previous = previous.map(key_value);
            Response::Put(wire::PutReply { header: at(revision), succeeded: true, previous })
        }
        Outcome::ConditionFailed { existing } => {
            // Large values are sent only to clients that asked for them.
            let wants_values = asked == Asked::Put { previous: true };
            let previous = existing.map(|kv| key_value_or_name(kv, wants_values));
            Response::Put(wire::PutReply { header, succeeded: false, previous })
        }
        Outcome::Deleted { count, revision, previous } => Response::Delete(wire::DeleteReply {
            header: at(revision),
            deleted: count,
            previous: previous.into_iter().map(key_value).collect(),
        }),
        Outcome::Transaction { revision, outcome } => Response::Transaction(wire::TransactionReply {
            header: at(revision),
            outcome: Some(transaction_outcome(outcome)),
        }),
        Outcome::LeaseGranted { id, ttl_ms } => Response::LeaseGrant(wire::LeaseGrantReply { header, id, ttl_ms }),
        Outcome::LeaseKeptAlive { ttl_ms } => Response::LeaseKeepAlive(wire::LeaseKeepAliveReply { header, ttl_ms }),
        Outcome::LeaseRevoked { deleted, revision } => {
            Response::LeaseRevoke(wire::LeaseRevokeReply { header: at(revision), deleted })
        }
        Outcome::Compacted { revision } => Response::Compact(wire::CompactReply { header, compacted: revision }),
        Outcome::AccessChanged { revision } => {
            let (refusal, message) = (wire::AccessRefusal::None.into(), String::new());
            Response::AccessChange(wire::AccessChangeReply { header, access_revision: revision, refusal, message })
        }
        Outcome::SessionOpened { id } => {
            let Asked::Session { ttl_ms } = asked else { unreachable!("a session was opened by a {}", asked.name()) };
            Response::SessionOpen(wire::SessionOpenReply { header, session: id, ttl_ms })
        }
        Outcome::SessionClosed => Response::SessionClose(wire::SessionCloseReply { header }),
        Outcome::LimitExceeded { .. }
        | Outcome::KeyUnknown { .. }
        | Outcome::RevisionCompacted { .. }
        | Outcome::RevisionFuture { .. }
        | Outcome::LeaseExists { .. }
        | Outcome::LeaseUnknown { .. }
        | Outcome::LeasesFull { .. }
        | Outcome::LeaseFull { .. }
        | Outcome::SessionUnknown { .. }
        | Outcome::AnswerForgotten { .. }
        | Outcome::SessionsFull { .. }
        | Outcome::AnswersFull { .. }
        | Outcome::QuotaExceeded { .. }
        | Outcome::AccessOutdated { .. }
        | Outcome::Restricted(_)
        | Outcome::Denied(_)
        | Outcome::Revoked(_)
        | Outcome::UserMissing
        | Outcome::Invalid { .. } => Response::Error(*outcome_refused(&outcome, asked)),
        Outcome::FormatRaised { .. }
        | Outcome::Expired { .. }
        | Outcome::AlarmSet
        | Outcome::AlarmInactive
        | Outcome::AlarmsFull
        | Outcome::CertificatesRevoked
        | Outcome::RevocationsFull
        | Outcome::RecordChanged
        | Outcome::RecordsFull
        | Outcome::SettingsReplaced
        | Outcome::HistoryMaintained
        | Outcome::Migrated
        | Outcome::MigrationRefused => {
            unreachable!("a {} cannot have the outcome {outcome:?}", asked.name())
        }
    }
}

/// Converts an outcome that is a rejection to the wire format. Such a command changed nothing.
#[expect(clippy::wildcard_enum_match_arm, reason = "`write_reply` lists the rejections")]
pub(crate) fn outcome_refused(outcome: &Outcome, asked: Asked) -> Refused {
    let what = asked.name();
    match outcome {
        Outcome::LimitExceeded { keys_max, bytes_max } => {
            Excess { keys_max: *keys_max, bytes_max: *bytes_max }.refused(asked == Asked::Transaction)
        }
        Outcome::KeyUnknown { key } => error(
            ErrorCode::KeyUnknown,
            format!(
                "the {what} asks to keep the value or lease of the key `{}`, but there is no such key",
                key.escape_ascii()
            ),
        ),
        Outcome::RevisionCompacted { requested, compacted } => revision_compacted(*requested, *compacted),
        Outcome::RevisionFuture { requested, current } => {
            let message = format!("revision {requested} is in the future; the latest revision is {current}");
            error(ErrorCode::FutureRevision, message)
        }
        Outcome::LeaseExists { id } => {
            error(ErrorCode::LeaseExists, format!("lease {id} already exists; choose another ID"))
        }
        Outcome::LeaseUnknown { id } => lease_unknown(*id),
        Outcome::LeasesFull { leases_max } => too_many(format!(
            "there are {leases_max} leases, and no more are allowed; revoke some, or raise `cluster.limits.leases_max` with `raftkv-cli settings set`"
        )),
        Outcome::LeaseFull { id, keys_max } => too_many(format!(
            "lease {id} has {keys_max} keys, which is the limit; grant another lease, or raise `cluster.limits.lease_keys_max` with `raftkv-cli settings set`"
        )),
        Outcome::SessionsFull { sessions_max } => too_many(format!(
            "there are {sessions_max} sessions, and no more are allowed; close some, or raise `cluster.limits.sessions_max` with `raftkv-cli settings set`"
        )),
        Outcome::AnswersFull { answers_max } => too_many(format!(
            "the session has reached its limit of {answers_max} stored responses; wait for responses and acknowledge them before sending more writes"
        )),
        Outcome::SessionUnknown { id } => error(
            ErrorCode::SessionUnknown,
            format!(
                "session {id} has expired or does not exist; the {what} was not applied, but an earlier attempt with the same sequence number may have been"
            ),
        ),
        Outcome::AnswerForgotten { sequence, oldest } => error(
            ErrorCode::AnswerForgotten,
            format!(
                "the session no longer stores responses before sequence number {oldest}; write {sequence} has already received a response and was not applied again"
            ),
        ),
        Outcome::QuotaExceeded { kind, subject, max } => {
            QuotaKind::try_from(i32::from(kind.0)).unwrap_or_default().exceeded(subject, *max)
        }
        Outcome::Restricted(restriction) => restricted(*restriction),
        // The service computes the change again.
        Outcome::AccessOutdated { .. } => {
            error(ErrorCode::Unavailable, "another request is changing users and roles; try again")
        }
        Outcome::Denied(denied) => refused(denied),
        Outcome::Revoked(why) => revoked(why),
        Outcome::UserMissing => unnamed(),
        Outcome::Invalid { reason } => error(ErrorCode::Invalid, format!("the {what} is invalid: {reason}")),
        _ => unreachable!("{outcome:?} is not a rejection"),
    }
}

fn too_many(message: String) -> Refused {
    error(ErrorCode::TooMany, message)
}

pub(super) fn lease_unknown(id: u64) -> Refused {
    error(ErrorCode::LeaseUnknown, format!("lease {id} has expired or does not exist"))
}

fn revision_compacted(requested: u64, compacted: u64) -> Refused {
    let message = format!("revision {requested} has been compacted; the oldest readable revision is {compacted}");
    let mut refused = error(ErrorCode::Compacted, message);
    refused.compacted = Some(compacted);
    refused
}

#[cfg(test)]
mod tests;
