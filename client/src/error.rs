//! The client's errors, and what each error says about whether a write was applied.

use crate::admin::member::MemberChange;
use protocol::kv::KeyValue;
use protocol::session::OpenRefusal;
use std::fmt;
use std::time::Duration;

/// The part of a request that exceeds a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The key.
    Key,
    /// The value, or the value of a condition.
    Value,
    /// The request as a whole.
    Request,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Part::Key => "key",
            Part::Value => "value",
            Part::Request => "request",
        })
    }
}

/// A cause that callers may handle differently from the other causes of the same [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// The node did not respond in time.
    NoResponse,
    /// The network has reported that the node cannot be reached, or none of an invitation's addresses works.
    Unreachable,
    /// The request would exceed the quota of a prefix or a user.
    QuotaExceeded,
    /// The transaction writes a key twice.
    DuplicateKey,
    /// A certificate has expired or is not valid yet.
    OutsideValidity,
    /// The client's certificate was revoked, or its user was deleted.
    Revoked,
}

/// Why a request failed. Each error names the endpoint that was tried last and the cause;
/// [`Error::next_step`] says what to do.
///
/// For a write, every error but [`Error::OutcomeUnknown`] and [`Error::AnswerForgotten`] means that
/// it was certainly not applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No node accepted the request before the deadline: no node responds, there is no leader, or
    /// the nodes are overloaded.
    #[error("{}{cause}", if reason.is_some() { "" } else { "unavailable: " })]
    #[non_exhaustive]
    Unavailable {
        /// The endpoint that was tried last.
        endpoint: String,
        /// The cause.
        cause: String,
        /// The kind of the cause, if the client can tell it.
        reason: Option<Reason>,
    },
    /// The write was sent, but no response arrived. It may have been applied, may be applied later,
    /// or may never be applied.
    #[error("the outcome of the write is unknown: {cause}")]
    #[non_exhaustive]
    OutcomeUnknown {
        /// The endpoint to which it was sent.
        endpoint: String,
        /// The cause.
        cause: String,
        /// The kind of the cause, if the client can tell it.
        reason: Option<Reason>,
    },
    /// A read got no response before the deadline.
    #[error("no response within {}: {cause}", Human(*after))]
    #[non_exhaustive]
    TimedOut {
        /// The endpoint that was tried last.
        endpoint: String,
        /// The deadline.
        after: Duration,
        /// How the last attempt failed.
        cause: String,
    },
    /// The connection failed because of the client's or the node's certificate.
    #[error("{cause}")]
    #[non_exhaustive]
    Tls {
        /// The endpoint that was tried.
        endpoint: String,
        /// The cause.
        cause: String,
        /// The kind of the cause, if the client can tell it.
        reason: Option<Reason>,
    },
    /// The client is authenticated, but is not authorized to make the request.
    #[error("permission denied: {cause}")]
    #[non_exhaustive]
    Permission {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
        /// The kind of the cause, if the client can tell it.
        reason: Option<Reason>,
    },
    /// The request exceeds a size limit of the node.
    #[error("{}", too_large(*part, *bytes, *limit))]
    #[non_exhaustive]
    TooLarge {
        /// The node that rejected the request.
        endpoint: String,
        /// The part that is too large.
        part: Part,
        /// The size of that part in bytes, if known.
        bytes: Option<u64>,
        /// The limit in bytes.
        limit: u64,
    },
    /// A delete or a transaction would delete, examine or return more than the limit allows.
    /// Nothing was changed.
    #[error("{cause}")]
    #[non_exhaustive]
    RangeTooLarge {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
        /// The maximum number of keys that one delete may delete, or that one transaction may
        /// examine and delete.
        keys_max: u64,
        /// The maximum size in bytes of the keys and values that the request may return.
        bytes_max: u64,
    },
    /// The write's condition did not hold; nothing was written.
    #[error("{}", protocol::kv::condition_failed(existing.as_deref()))]
    #[non_exhaustive]
    PreconditionFailed {
        /// The node that responded.
        endpoint: String,
        /// The existing key-value pair, or `None` if the key does not exist. The value is included
        /// only if [`Put::with_previous`](crate::Put::with_previous) requested it.
        existing: Option<Box<KeyValue>>,
    },
    /// The membership change was rejected, because the cluster could not make progress afterwards.
    /// Nothing was changed.
    #[error("the change is refused as unsafe: {cause}")]
    #[non_exhaustive]
    Unsafe {
        /// The node that responded.
        endpoint: String,
        /// The danger, and the step to take first.
        cause: String,
        /// The quorum before the change, and what it would be afterwards.
        change: Box<MemberChange>,
    },
    /// The requested revision has been compacted. Nothing was changed.
    #[error("{cause}")]
    #[non_exhaustive]
    CompactedRevision {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
        /// The oldest revision that can be read, if the node reported it.
        compacted: Option<u64>,
    },
    /// The requested revision does not exist yet.
    #[error("{cause}")]
    #[non_exhaustive]
    FutureRevision {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
    },
    /// The request is not valid.
    #[error("{}{cause}", if endpoint.is_empty() { "" } else { "the node rejected the request: " })]
    #[non_exhaustive]
    Invalid {
        /// The node that rejected the request. Empty if the client rejected it without contacting a
        /// node.
        endpoint: String,
        /// The cause.
        cause: String,
        /// The kind of the cause, if the client can tell it.
        reason: Option<Reason>,
    },
    /// The node runs a version that does not support this request.
    #[error("the node does not support this request: {cause}")]
    #[non_exhaustive]
    Unsupported {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
    },
    /// The lease has expired, was revoked or never existed. Nothing was changed.
    #[error("{cause}")]
    #[non_exhaustive]
    LeaseUnknown {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
    },
    /// The requested lease ID is already in use. Nothing was changed.
    #[error("{cause}")]
    #[non_exhaustive]
    LeaseExists {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
    },
    /// A put asked to keep the value or the lease of a key that does not exist. Nothing was
    /// changed.
    #[error("there is no such key, so there is no value or lease to keep: {cause}")]
    #[non_exhaustive]
    KeyUnknown {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
    },
    /// The store has reached its quota. Nothing was changed. Deletes are still accepted.
    #[error("the store is full: {cause}")]
    #[non_exhaustive]
    NoSpace {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
    },
    /// The limit on leases, keys per lease, sessions or cached responses has been reached. Nothing
    /// was changed.
    #[error("{}{cause}", if reason.is_some() { "" } else { "a limit has been reached: " })]
    #[non_exhaustive]
    TooMany {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
        /// The kind of the cause, if the client can tell it.
        reason: Option<Reason>,
    },
    /// The cluster did not recognize the write's session, even after new sessions were opened. The
    /// write was not applied.
    #[error("{cause}")]
    #[non_exhaustive]
    SessionUnknown {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
    },
    /// The write was already executed, and its response is no longer cached. This client releases a
    /// sequence number only when it no longer needs the response, so something else must be using
    /// its session.
    #[error("the write was already executed, and its response is no longer cached: {cause}")]
    #[non_exhaustive]
    AnswerForgotten {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
    },
    /// Something failed inside the node, or between it and this client.
    #[error("internal error: {cause}")]
    #[non_exhaustive]
    Internal {
        /// The node that failed, or could not be reached.
        endpoint: String,
        /// The cause.
        cause: String,
    },
    /// The node found that stored data is corrupt.
    #[error("corrupt data: {cause}")]
    #[non_exhaustive]
    Corrupt {
        /// The node with the corrupt data.
        endpoint: String,
        /// The cause.
        cause: String,
    },
}

impl Error {
    /// The node at which the error occurred, as `host:port`.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        match self {
            Error::Unavailable { endpoint, .. }
            | Error::OutcomeUnknown { endpoint, .. }
            | Error::TimedOut { endpoint, .. }
            | Error::Tls { endpoint, .. }
            | Error::Permission { endpoint, .. }
            | Error::TooLarge { endpoint, .. }
            | Error::RangeTooLarge { endpoint, .. }
            | Error::PreconditionFailed { endpoint, .. }
            | Error::Unsafe { endpoint, .. }
            | Error::CompactedRevision { endpoint, .. }
            | Error::FutureRevision { endpoint, .. }
            | Error::Invalid { endpoint, .. }
            | Error::Unsupported { endpoint, .. }
            | Error::LeaseUnknown { endpoint, .. }
            | Error::LeaseExists { endpoint, .. }
            | Error::KeyUnknown { endpoint, .. }
            | Error::NoSpace { endpoint, .. }
            | Error::TooMany { endpoint, .. }
            | Error::SessionUnknown { endpoint, .. }
            | Error::AnswerForgotten { endpoint, .. }
            | Error::Internal { endpoint, .. }
            | Error::Corrupt { endpoint, .. } => endpoint,
        }
    }

    /// Returns whether a failed write was certainly not applied and never will be. Such a write is
    /// safe to retry.
    #[must_use]
    pub fn is_certainly_not_applied(&self) -> bool {
        !matches!(self, Error::OutcomeUnknown { .. } | Error::AnswerForgotten { .. })
    }

    /// Returns whether the state machine produced this error and caches it as the write's response,
    /// so that every attempt gets the same error. Other rejections happen before the write enters
    /// the log, and apply to one attempt only.
    pub(crate) fn is_outcome(&self) -> bool {
        matches!(
            self,
            Error::LeaseUnknown { .. }
                | Error::LeaseExists { .. }
                | Error::KeyUnknown { .. }
                | Error::RangeTooLarge { .. }
                | Error::CompactedRevision { .. }
                | Error::FutureRevision { .. }
        )
    }

    /// Returns whether certificates or permissions are the cause, in which case a retry does not
    /// help.
    #[must_use]
    pub fn is_permission(&self) -> bool {
        matches!(self, Error::Tls { .. } | Error::Permission { .. })
    }

    /// Returns one sentence of advice on what to do next.
    #[must_use]
    pub fn next_step(&self) -> &'static str {
        match self {
            Error::Unavailable { .. } | Error::TimedOut { .. } => {
                "check that a majority of the nodes is running and that an endpoint is reachable, then retry the \
                 request"
            }
            Error::OutcomeUnknown { .. } => "before you retry, read the key to see whether the write happened",
            Error::Tls { .. } => "use the CA file, certificate and key that were issued for this cluster's clients",
            Error::Permission { .. } => {
                "ask a user with the role `root` for the permission, or use another certificate"
            }
            Error::TooLarge { .. } => "send less data, or raise the limit with raftkv-cli settings set",
            Error::RangeTooLarge { .. } => "split the range into smaller ranges",
            Error::PreconditionFailed { .. } => "read the key again, and retry if the write is still needed",
            Error::Unsafe { .. } => "start the nodes that do not respond, or make another change first",
            Error::CompactedRevision { .. } => "read at a newer revision",
            Error::FutureRevision { .. } => "use an existing revision, or omit the revision to read the latest",
            Error::Invalid { .. } => {
                "correct the request; if the client and the node differ in version, use the same version for both"
            }
            Error::Unsupported { .. } => "upgrade the nodes to this client's version",
            Error::LeaseUnknown { .. } => "grant a new lease, and put its keys again",
            Error::LeaseExists { .. } => "choose another lease ID, or omit the ID to let the cluster choose",
            Error::KeyUnknown { .. } => "put the key with a value, and with a lease if it needs one",
            Error::NoSpace { .. } => {
                "delete keys and compact old revisions (reads and deletes still work); see \"Recover from a full store\" in docs/operations/storage.md"
            }
            Error::TooMany { .. } => {
                "release resources that are no longer needed, or raise the limit that the message names"
            }
            Error::SessionUnknown { .. } => "retry the request; if that does not help, see the nodes' logs",
            Error::AnswerForgotten { .. } => "read the key to see whether the write was applied",
            Error::Internal { .. } => "see the node's log",
            Error::Corrupt { .. } => {
                "see the node's log, and do not delete anything; any other nodes still hold the data"
            }
        }
    }

    /// Returns the kind of the cause, if the client can tell it.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other variants have no reason")]
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Error::Unavailable { reason, .. }
            | Error::OutcomeUnknown { reason, .. }
            | Error::Tls { reason, .. }
            | Error::Permission { reason, .. }
            | Error::Invalid { reason, .. }
            | Error::TooMany { reason, .. } => *reason,
            _ => None,
        }
    }

    /// Returns the message for use inside another message, which already says that something has failed.
    pub(crate) fn detail(&self) -> String {
        if let Error::Unavailable { cause, .. } = self { cause.clone() } else { self.to_string() }
    }
}

/// Returns the cause that goes with [`Reason::NoResponse`].
pub(crate) fn no_response(after: Duration) -> String {
    format!("no response within {}", Human(after))
}

impl From<&Error> for OpenRefusal {
    fn from(error: &Error) -> OpenRefusal {
        if matches!(error, Error::Unsupported { .. }) {
            OpenRefusal::Unsupported
        } else if matches!(error, Error::TooMany { .. }) {
            OpenRefusal::TooMany
        } else {
            OpenRefusal::Other
        }
    }
}

fn too_large(part: Part, bytes: Option<u64>, limit: u64) -> String {
    match bytes {
        Some(bytes) => format!("the {part} is too large: {bytes} bytes, the limit is {limit} bytes"),
        None => format!("the {part} is too large: the limit is {limit} bytes"),
    }
}

/// Displays a duration in human-readable form.
pub(crate) struct Human(pub(crate) Duration);

impl fmt::Display for Human {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Rounded up, so that a short wait is not shown as 0 s.
        let milliseconds = self.0.as_micros().div_ceil(1000);
        if milliseconds.is_multiple_of(1000) {
            write!(f, "{} s", milliseconds / 1000)
        } else {
            write!(f, "{milliseconds} ms")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_outcome_leaves_a_doubt() {
        let endpoint = || "n1:1".to_owned();
        let unknown =
            Error::OutcomeUnknown { endpoint: endpoint(), cause: "the connection broke".into(), reason: None };
        assert!(!unknown.is_certainly_not_applied());
        let refused = Error::Unavailable { endpoint: endpoint(), cause: "no leader".into(), reason: None };
        assert!(refused.is_certainly_not_applied());
        assert_eq!(refused.endpoint(), "n1:1");
        let forgotten = Error::AnswerForgotten { endpoint: endpoint(), cause: "number 7".into() };
        assert!(!forgotten.is_certainly_not_applied());
    }

    #[test]
    fn messages_carry_the_limit_and_the_existing_revision() {
        let too_large =
            Error::TooLarge { endpoint: "n1:1".into(), part: Part::Value, bytes: Some(9_000_000), limit: 8_388_608 };
        assert_eq!(too_large.to_string(), "the value is too large: 9000000 bytes, the limit is 8388608 bytes");
        let cause = "the range holds too much".to_owned();
        let range = Error::RangeTooLarge { endpoint: "n1:1".into(), cause, keys_max: 10, bytes_max: 4096 };
        assert_eq!(range.to_string(), "the range holds too much");
        assert!(range.is_certainly_not_applied());
        let absent = Error::PreconditionFailed { endpoint: "n1:1".into(), existing: None };
        assert_eq!(absent.to_string(), "the condition did not hold: the key does not exist");
        let timed_out =
            Error::TimedOut { endpoint: "n1:1".into(), after: Duration::from_millis(1500), cause: "silence".into() };
        assert_eq!(timed_out.to_string(), "no response within 1500 ms: silence");
    }
}
