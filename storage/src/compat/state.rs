//! The released outcomes of commands, and the methods that return them.

use super::convert;
use crate::payload::QuotaKind;
use crate::payload::{InvalidCommand, SessionCall};
use crate::state::outcome::{AppliedEntry, Outcome};
use crate::state::{
    Denied, Engine, EngineError, KeyValue, PIN_TIME_MAX, ReadBudget, ReadError, StateError, StateMachine, StateReader,
    TransactionOutcome,
};
use bytes::Bytes;
use raft::{Entry, LogIndex};
use std::time::Duration;

/// The outcome of one log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The entry.
    pub index: LogIndex,
    /// One outcome per command, in order. Empty if the entry has no commands, like a membership
    /// entry.
    pub results: Vec<CommandOutcome>,
}

/// The outcome of one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandOutcome {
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
    /// and the change has to be computed again. For any other command, this outcome means that an
    /// alarm or an unfinished migration does not permit the command. Nothing was changed then either.
    AccessOutdated {
        /// The access revision.
        revision: u64,
    },
    /// The user lacks the required permission. Nothing was changed.
    Denied(Denied),
    /// Access control is enabled, but the command names no user because it was sent before access
    /// control was enabled. Nothing was changed, and the client may send the command again.
    UserMissing,
    /// The response to a format upgrade.
    FormatRaised {
        /// The format that is in effect after the command.
        format: u32,
    },
    /// The command is invalid. Nothing was changed.
    Invalid {
        /// The reason. After a truncated command, the rest of the entry could not be read.
        reason: InvalidCommand,
    },
}

/// Converts the variants that both types have.
macro_rules! convert_outcome {
    ($value:expr, $from:ident => $to:ident $(, $($arms:tt)*)?) => {
        convert!($value, $from => $to, [
            Put { revision, previous },
            ConditionFailed { existing },
            Deleted { count, revision, previous },
            LimitExceeded { keys_max, bytes_max },
            Transaction { revision, outcome },
            KeyUnknown { key },
            RevisionCompacted { requested, compacted },
            RevisionFuture { requested, current },
            LeaseGranted { id, ttl_ms },
            LeaseExists { id },
            LeaseUnknown { id },
            LeaseKeptAlive { ttl_ms },
            LeaseRevoked { deleted, revision },
            LeasesFull { leases_max },
            LeaseFull { id, keys_max },
            Expired { leases, sessions, deleted },
            Compacted { revision },
            SessionOpened { id },
            SessionClosed {},
            SessionUnknown { id },
            AnswerForgotten { sequence, oldest },
            SessionsFull { sessions_max },
            AnswersFull { answers_max },
            AccessChanged { revision },
            AccessOutdated { revision },
            Denied(denied),
            UserMissing {},
            FormatRaised { format },
            Invalid { reason },
        ] $($($arms)*)?)
    };
}

impl CommandOutcome {
    /// Converts an outcome as version 0.1 did, which had no variants for the commands of format 6.
    #[doc(hidden)]
    #[must_use]
    pub fn of(outcome: Outcome, revision: u64, access_revision: u64) -> CommandOutcome {
        let of_control = |succeeded| CommandOutcome::Transaction {
            revision,
            outcome: TransactionOutcome { succeeded, operations: Vec::new() },
        };
        convert_outcome!(outcome, Outcome => CommandOutcome,
            Outcome::QuotaExceeded { kind, max, .. } => {
                let count = u32::try_from(max).unwrap_or(u32::MAX);
                match kind {
                    QuotaKind::LEASES => CommandOutcome::LeasesFull { leases_max: count },
                    QuotaKind::KEYS => CommandOutcome::LimitExceeded { keys_max: count, bytes_max: u64::MAX },
                    _ => CommandOutcome::LimitExceeded { keys_max: u32::MAX, bytes_max: max },
                }
            }
            Outcome::Restricted(_) => CommandOutcome::AccessOutdated { revision: access_revision },
            Outcome::AlarmSet | Outcome::CertificatesRevoked | Outcome::Migrated | Outcome::SettingsReplaced | Outcome::HistoryMaintained => of_control(true),
            Outcome::AlarmInactive | Outcome::AlarmsFull | Outcome::RevocationsFull | Outcome::MigrationRefused => {
                of_control(false)
            }
        )
    }
}

#[doc(hidden)]
impl From<CommandOutcome> for Outcome {
    fn from(outcome: CommandOutcome) -> Outcome {
        convert_outcome!(outcome, CommandOutcome => Outcome)
    }
}

impl<E: Engine> StateMachine<E> {
    /// Applies committed entries, in as many runs as [`apply_run`](StateMachine::apply_run) needs,
    /// and appends the outcome of each entry to `outcomes`.
    ///
    /// On an error, appends nothing, and nothing more can be applied.
    ///
    /// # Panics
    ///
    /// If the entries do not follow the last applied one.
    pub fn apply(&mut self, entries: &[Entry], outcomes: &mut Vec<Applied>) -> Result<(), StateError> {
        let mut applied = Vec::new();
        self.apply_all(entries, &mut applied).map(|()| self.convert_outcomes(applied, outcomes))
    }

    /// Applies a prefix of the committed entries in one batch, and appends the outcome of each to
    /// `outcomes`. Takes at least one entry, and as many as the memory bounds allow. Readers see
    /// all of them or none.
    ///
    /// On an error, appends nothing, and nothing more can be applied.
    ///
    /// # Panics
    ///
    /// If `entries` is empty or does not follow the last applied entry.
    pub fn apply_run(&mut self, entries: &[Entry], outcomes: &mut Vec<Applied>) -> Result<(), StateError> {
        let mut applied = Vec::new();
        self.apply_prefix(entries, &mut applied).map(|()| self.convert_outcomes(applied, outcomes))
    }

    fn convert_outcomes(&self, applied: Vec<AppliedEntry>, outcomes: &mut Vec<Applied>) {
        for AppliedEntry { index, revision, results, .. } in applied {
            let convert = |outcome| CommandOutcome::of(outcome, revision, self.access().revision());
            outcomes.push(Applied { index, results: results.into_iter().map(convert).collect() });
        }
    }
}

impl<E: Engine> StateReader<E> {
    /// Returns the stored response to a command of a session, and the newest revision. This does
    /// not extend the session.
    ///
    /// `None` only means that this state does not have the response yet, has discarded it, or
    /// stores it for another user. Without access control, the user is ignored.
    pub fn kept_answer(
        &self,
        call: SessionCall,
        user: Option<&str>,
    ) -> Result<Option<(u64, CommandOutcome)>, ReadError> {
        let convert = |(revision, outcome)| (revision, CommandOutcome::of(outcome, revision, self.access().revision()));
        Ok(self.stored_response(call, user)?.map(convert))
    }
}

// The names of the first release.

#[doc(hidden)]
#[deprecated(note = "renamed to `PIN_TIME_MAX`")]
pub const HOLD_TIME_MAX: Duration = PIN_TIME_MAX;

#[doc(hidden)]
#[deprecated(note = "renamed to `ReadBudget`")]
pub type Patience = ReadBudget;

#[doc(hidden)]
impl EngineError {
    #[deprecated(note = "renamed to `is_over_budget`")]
    #[must_use]
    pub fn is_impatience(&self) -> bool {
        self.is_over_budget()
    }
}

#[doc(hidden)]
impl<E: Engine> StateMachine<E> {
    #[deprecated(note = "renamed to `rewritten_bytes`")]
    #[must_use]
    pub fn put_again_bytes(&self) -> u64 {
        self.rewritten_bytes()
    }
}

#[doc(hidden)]
impl<E: Engine> StateReader<E> {
    #[deprecated(note = "renamed to `with_budget`")]
    #[must_use]
    pub fn with_patience(self, patience: ReadBudget) -> StateReader<E> {
        self.with_budget(patience)
    }

    #[deprecated(note = "renamed to `pinned_revision`")]
    #[must_use]
    pub fn held_revision(&self) -> Option<u64> {
        self.pinned_revision()
    }

    #[deprecated(note = "renamed to `end_overtaken_pins`")]
    pub fn end_overtaken_holds(&self) {
        self.end_overtaken_pins();
    }
}
