//! The outcomes of commands.

use super::tables::access::{Denied, Revoked};
use super::tables::layout::KeyValue;
use super::tables::restrictions::Restriction;
use crate::payload::{InvalidCommand, QuotaKind};
use bytes::Bytes;
use raft::LogIndex;

/// The outcome of one log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedEntry {
    /// The entry.
    pub index: LogIndex,
    /// The newest revision after the entry.
    pub revision: u64,
    /// One outcome per command, in order. Empty if the entry has no commands, like a membership
    /// entry.
    pub results: Vec<Outcome>,
    /// The [work](crate::state::Work) of each command, up to the last one of unknown cost. It may differ between nodes.
    pub work: Vec<u64>,
}

/// The outcome of one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The key was written.
    Put {
        /// The revision of the write.
        revision: u64,
        /// The key's previous value, if requested and if the key existed.
        previous: Option<KeyValue>,
    },
    /// The put's condition did not hold. Nothing was written.
    ConditionFailed {
        /// The existing key, with its value only if the put asked for the previous value.
        existing: Option<KeyValue>,
    },
    /// Keys were deleted, or there were none.
    Deleted {
        /// The number of deleted keys.
        count: u64,
        /// The revision of the delete, or the current revision if no key was deleted.
        revision: u64,
        /// The deleted key-value pairs in key order, if requested.
        previous: Vec<KeyValue>,
    },
    /// The command would read or delete more than its limits allow. Nothing was changed.
    LimitExceeded {
        /// The limit on keys.
        keys_max: u32,
        /// The limit on bytes of keys and values.
        bytes_max: u64,
    },
    /// A transaction was applied.
    Transaction {
        /// The revision of its changes, or the current revision if it changed nothing.
        revision: u64,
        /// The results of its operations.
        outcome: TransactionOutcome,
    },
    /// A put tried to keep the value or the lease of a key that does not exist. Nothing was
    /// changed.
    KeyUnknown {
        /// The key.
        key: Bytes,
    },
    /// The revision to read in a transaction, or to compact to, is already compacted. Nothing was
    /// changed.
    RevisionCompacted {
        /// The requested revision.
        requested: u64,
        /// The oldest readable revision.
        compacted: u64,
    },
    /// The revision to read in a transaction, or to compact to, does not exist yet. Nothing was
    /// changed.
    RevisionFuture {
        /// The requested revision.
        requested: u64,
        /// The newest revision.
        current: u64,
    },
    /// The lease was created.
    LeaseGranted {
        /// The lease ID.
        id: u64,
        /// Its time to live in milliseconds.
        ttl_ms: u64,
    },
    /// A lease with this ID already exists.
    LeaseExists {
        /// The requested lease ID.
        id: u64,
    },
    /// The lease does not exist. Nothing was changed.
    LeaseUnknown {
        /// The requested lease ID.
        id: u64,
    },
    /// The lease was renewed for its full time to live.
    LeaseKeptAlive {
        /// Its time to live in milliseconds.
        ttl_ms: u64,
    },
    /// The lease was revoked.
    LeaseRevoked {
        /// The number of keys that were deleted with it.
        deleted: u64,
        /// The revision of the delete, or the current revision if no key was deleted.
        revision: u64,
    },
    /// The maximum number of leases exists already.
    LeasesFull {
        /// The maximum.
        leases_max: u32,
    },
    /// The lease has the maximum number of keys already. Nothing was changed.
    LeaseFull {
        /// The lease ID.
        id: u64,
        /// The maximum.
        keys_max: u32,
    },
    /// Leases and sessions that were due have expired.
    Expired {
        /// The number of leases.
        leases: u64,
        /// The number of sessions.
        sessions: u64,
        /// The number of deleted keys.
        deleted: u64,
    },
    /// Older revisions can no longer be read.
    Compacted {
        /// The oldest readable revision.
        revision: u64,
    },
    /// The session was opened.
    SessionOpened {
        /// The session ID.
        id: u64,
    },
    /// The session was closed, by this command or earlier.
    SessionClosed,
    /// The session has expired or does not exist. This command was not applied, but an earlier
    /// command with the same sequence number may have been.
    SessionUnknown {
        /// The session ID in the command.
        id: u64,
    },
    /// The client has acknowledged the response, so the response is no longer stored. The command
    /// was not applied again.
    AnswerForgotten {
        /// The command's sequence number.
        sequence: u64,
        /// The lowest sequence number whose response is stored.
        oldest: u64,
    },
    /// The maximum number of sessions exists already.
    SessionsFull {
        /// The maximum.
        sessions_max: u32,
    },
    /// The session already stores the maximum number of responses. The command was not applied.
    AnswersFull {
        /// The maximum.
        answers_max: u32,
    },
    /// Users, roles or access control were changed.
    AccessChanged {
        /// The access revision after the change.
        revision: u64,
    },
    /// Users or roles have changed since the author of the change read them. Nothing was changed,
    /// and the change has to be computed again.
    AccessOutdated {
        /// The access revision.
        revision: u64,
    },
    /// The user lacks the required permission. Nothing was changed.
    Denied(Denied),
    /// The sender's credential was revoked earlier in the log. Nothing was changed.
    Revoked(Revoked),
    /// The command lacks the user or the credential that the state needs, because it was sent before access control
    /// was enabled or before the format was raised. Nothing was changed, and the client may send the command again.
    UserMissing,
    /// The response to a format upgrade.
    FormatRaised {
        /// The format that is in effect after the command.
        format: u32,
    },
    /// An alarm or an unfinished migration does not permit the command. Nothing was changed, and the
    /// client may send the command again.
    Restricted(Restriction),
    /// The alarm is active or inactive, as requested.
    AlarmSet,
    /// The alarm to disarm is not active.
    AlarmInactive,
    /// The maximum number of alarms is active already.
    AlarmsFull,
    /// The revocation was recorded.
    CertificatesRevoked,
    /// The maximum number of revocations exists already.
    RevocationsFull,
    /// The record was written, or does not exist any more.
    RecordChanged,
    /// The records have reached their maximum size.
    RecordsFull,
    /// The migration has advanced.
    Migrated,
    /// The preconditions of a migration's command do not hold. Nothing was changed.
    MigrationRefused,
    /// The settings of the cluster were replaced.
    SettingsReplaced,
    /// A [`HistoryCommand`](crate::payload::HistoryCommand) was applied, and has compacted nothing.
    HistoryMaintained,
    /// The command would exceed a quota. Nothing was changed.
    QuotaExceeded {
        /// What the quota limits.
        kind: QuotaKind,
        /// The prefix, or the name of the user.
        subject: Bytes,
        /// The maximum.
        max: u64,
    },
    /// The command is invalid. Nothing was changed.
    Invalid {
        /// The reason. After a truncated command, the rest of the entry could not be read.
        reason: InvalidCommand,
    },
}

impl Outcome {
    /// Bytes of the returned keys and values.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most outcomes have no key-value pairs")]
    pub(crate) fn returned_bytes(&self) -> usize {
        match self {
            Outcome::Put { previous: pair, .. } | Outcome::ConditionFailed { existing: pair } => bytes_of(pair),
            Outcome::Deleted { previous, .. } => bytes_of(previous),
            Outcome::Transaction { outcome, .. } => outcome.returned_bytes(),
            _ => 0,
        }
    }

    /// Whether a returned value was written before this revision, so that it may be compacted.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "most outcomes have no key-value pairs")]
    pub fn has_value_before(&self, revision: u64) -> bool {
        match self {
            Outcome::Put { previous: pair, .. } | Outcome::ConditionFailed { existing: pair } => {
                any_before(pair, revision)
            }
            Outcome::Deleted { previous, .. } => any_before(previous, revision),
            Outcome::Transaction { outcome, .. } => outcome.has_value_before(revision),
            _ => false,
        }
    }
}

fn any_before<'a>(pairs: impl IntoIterator<Item = &'a KeyValue>, revision: u64) -> bool {
    pairs.into_iter().any(|pair| pair.mod_revision < revision && !pair.value.is_empty())
}

impl TransactionOutcome {
    fn has_value_before(&self, revision: u64) -> bool {
        self.operations.iter().any(|operation| match operation {
            OperationOutcome::Put { previous } => any_before(previous, revision),
            OperationOutcome::Deleted { previous, .. } => any_before(previous, revision),
            OperationOutcome::Range(range) => any_before(&range.pairs, revision),
            OperationOutcome::Transaction(outcome) => outcome.has_value_before(revision),
        })
    }

    fn returned_bytes(&self) -> usize {
        let operation = |operation: &OperationOutcome| match operation {
            OperationOutcome::Put { previous } => bytes_of(previous),
            OperationOutcome::Deleted { previous, .. } => bytes_of(previous),
            OperationOutcome::Range(range) => bytes_of(&range.pairs),
            OperationOutcome::Transaction(outcome) => outcome.returned_bytes(),
        };
        self.operations.iter().map(operation).sum()
    }
}

fn bytes_of<'a>(pairs: impl IntoIterator<Item = &'a KeyValue>) -> usize {
    pairs.into_iter().map(|pair| pair.key.len() + pair.value.len()).sum()
}

/// The results of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionOutcome {
    /// Whether all compares held.
    pub succeeded: bool,
    /// One result for each operation of the chosen branch, in order.
    pub operations: Vec<OperationOutcome>,
}

/// The result of one operation in a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperationOutcome {
    /// The key was written.
    Put {
        /// The key's previous value, if requested and if the key existed.
        previous: Option<KeyValue>,
    },
    /// Keys were deleted, or there were none.
    Deleted {
        /// The number of deleted keys.
        count: u64,
        /// The deleted key-value pairs in key order, if requested.
        previous: Vec<KeyValue>,
    },
    /// A range was read.
    Range(RangeOutcome),
    /// A nested transaction was applied.
    Transaction(TransactionOutcome),
}

/// The result of a range read.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RangeOutcome {
    /// The key-value pairs in the requested order.
    pub pairs: Vec<KeyValue>,
    /// The number of keys in the range, including keys that the filters and the limit exclude.
    pub count: u64,
    /// Whether the limit excluded any keys.
    pub more: bool,
}
