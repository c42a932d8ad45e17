//! The commands of formats 2 to 5, and their encoding in the payload of a log entry.
//!
//! `docs/formats.md` describes the encoding.

use super::convert;
use crate::payload::{self, Command as Current, KIND_CONTROL, KIND_DELETE_USER};

pub use crate::payload::{
    AccessChange, AccessRow, BATCH_VERSION, BatchEncoder, Compare, CompareTarget, Condition, DecodeError,
    EncodedCommand, InvalidCommand, KeyRange, LeaseBinding, LeaseLimits, NESTING_MAX, Operation, Permission, Put,
    RangeLimits, RangeRead, Relation, Role, SessionCall, SortBy, Transaction, TransactionError, UnknownFeature, User,
    VALUES_IN_MEMORY_MAX, WorkKind,
};

/// A client command. It borrows its bytes: from the request when encoding, from the log entry when
/// applying.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command<'a> {
    /// Writes one key.
    Put(Put<'a>),
    /// Deletes every key in a range, or none if the range exceeds the limits.
    DeleteRange {
        /// The keys.
        range: KeyRange<'a>,
        /// How much may be deleted at once.
        limits: RangeLimits,
        /// Whether to return the deleted key-value pairs.
        previous: bool,
    },
    /// Raises the format in effect: see `format.rs`. Proposed by a leader, never by a
    /// client.
    RaiseFormat {
        /// The next format.
        to: u32,
    },
    /// Evaluates compares, and atomically applies one of two lists of operations at one revision.
    /// Requires format 4.
    Transaction {
        /// The compares and operations.
        transaction: Transaction<'a>,
        /// How much the whole transaction may read and delete.
        limits: RangeLimits,
    },
    /// Creates a lease. Requires format 4.
    GrantLease {
        /// The lease ID, or zero to assign the next free ID.
        id: u64,
        /// Its time to live in milliseconds, which each keep-alive restarts.
        ttl_ms: u64,
        /// The maximum number of leases, and of keys bound to this lease.
        limits: LeaseLimits,
    },
    /// Restarts the time to live of a lease. Requires format 4.
    KeepLeaseAlive {
        /// The lease ID.
        id: u64,
    },
    /// Revokes a lease and deletes its keys at one revision. Requires format 4.
    RevokeLease {
        /// The lease ID.
        id: u64,
    },
    /// Expires the leases and sessions that are due at the time of the batch, starting with the
    /// most overdue. Proposed by a leader, never by a client. Requires format 4.
    Expire {
        /// The maximum number of leases to expire.
        leases_max: u32,
        /// The maximum number of sessions to expire.
        sessions_max: u32,
        /// The maximum number of keys to delete. The first lease expires regardless of how many
        /// keys it has.
        keys_max: u32,
    },
    /// Compacts history: discards everything that only older revisions need. Requires format 4.
    Compact {
        /// The oldest revision that will be readable.
        revision: u64,
    },
    /// Opens a session, in which a retry has no further effect. Requires format 4.
    OpenSession {
        /// Its time to live in milliseconds, which each command in the session restarts.
        ttl_ms: u64,
        /// The maximum number of sessions.
        sessions_max: u32,
        /// The maximum number of responses stored for this session.
        answers_max: u32,
    },
    /// Closes a session and drops its responses. Requires format 4.
    CloseSession {
        /// The session ID.
        id: u64,
    },
    /// Changes users and roles, or switches access control on or off. Requires format 5.
    ChangeAccess(AccessChange),
}

/// A command in a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchItem<'a> {
    /// Its session, if it has one.
    pub session: Option<SessionCall>,
    /// The user who sent the command, if access control was enabled at that time. Requires format
    /// 5.
    pub user: Option<&'a str>,
    /// The command.
    pub command: Command<'a>,
}

/// Converts the variants that both types have.
macro_rules! convert_command {
    ($value:expr, $from:ident => $to:ident $(, $($arms:tt)*)?) => {
        convert!($value, $from => $to, [
            Put(put),
            DeleteRange { range, limits, previous },
            RaiseFormat { to },
            Transaction { transaction, limits },
            GrantLease { id, ttl_ms, limits },
            KeepLeaseAlive { id },
            RevokeLease { id },
            Expire { leases_max, sessions_max, keys_max },
            Compact { revision },
            OpenSession { ttl_ms, sessions_max, answers_max },
            CloseSession { id },
            ChangeAccess(change),
        ] $($($arms)*)?)
    };
}

impl<'a> Command<'a> {
    /// The oldest format in effect that allows this command in the log.
    #[must_use]
    pub fn format(&self) -> u32 {
        self.to_current().format()
    }

    /// The cost of applying the command, as far as it is known in advance.
    #[must_use]
    pub fn work_kind(&self) -> WorkKind {
        self.to_current().work_kind()
    }

    /// How many values the command may have in memory, beyond its own bytes.
    #[must_use]
    pub fn values_in_memory(&self) -> u32 {
        self.to_current().values_in_memory()
    }

    fn to_current(&self) -> Current<'a> {
        convert_command!(self.clone(), Command => Current)
    }
}

impl EncodedCommand {
    /// Encodes `command`. The caller must have checked the limits on keys and values.
    ///
    /// # Panics
    /// If a part is longer than 4 GiB.
    #[must_use]
    pub fn new(command: &Command<'_>, session: Option<SessionCall>) -> EncodedCommand {
        EncodedCommand::of(&command.to_current(), session)
    }
}

impl BatchEncoder {
    /// Appends a command without a session. The caller must have checked the limits on keys and
    /// values. Panics if a part is longer than 4 GiB.
    pub fn append(&mut self, command: &Command<'_>) {
        self.push(&command.to_current());
    }
}

/// Decodes the commands of a batch in order, without copying.
///
/// The iteration ends after an error that makes it impossible to find the next command. It reports
/// the commands of formats 6 and 7 as unknown kinds, because [`Command`] cannot represent them.
#[derive(Debug, Clone)]
pub struct BatchDecoder<'a>(payload::BatchDecoder<'a>);

impl<'a> BatchDecoder<'a> {
    /// Starts decoding. An error in the header becomes the first item.
    #[must_use]
    pub fn new(payload: &'a [u8]) -> BatchDecoder<'a> {
        BatchDecoder(payload::BatchDecoder::new(payload))
    }

    /// The cluster's time when the batch was encoded, in milliseconds since 1970, if the batch has
    /// it.
    #[must_use]
    pub fn time_ms(&self) -> Option<u64> {
        self.0.time_ms()
    }
}

impl<'a> Iterator for BatchDecoder<'a> {
    type Item = Result<BatchItem<'a>, DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        let unknown = |found| Err(UnknownFeature::Kind { found }.into());
        Some(self.0.next()?.and_then(|payload::BatchItem { session, user, command, .. }| {
            let command = convert_command!(command, Current => Command,
                Current::DeleteUser { .. } => return unknown(KIND_DELETE_USER),
                Current::SetAlarm { .. } | Current::RevokeCertificates { .. } | Current::Migrate(_) | Current::ReplaceSettings(_) | Current::History(_) => {
                    return unknown(KIND_CONTROL);
                }
            );
            Ok(BatchItem { session, user, command })
        }))
    }
}

// The names of the first release.

#[doc(hidden)]
#[deprecated(note = "renamed to `VALUES_IN_MEMORY_MAX`")]
pub const VALUES_HELD_MAX: u32 = VALUES_IN_MEMORY_MAX;

#[doc(hidden)]
impl Command<'_> {
    #[deprecated(note = "renamed to `values_in_memory`")]
    #[must_use]
    pub fn values_held(&self) -> u32 {
        self.values_in_memory()
    }
}

#[doc(hidden)]
impl EncodedCommand {
    #[deprecated(note = "renamed to `values_in_memory`")]
    #[must_use]
    pub fn values_held(&self) -> u32 {
        self.values_in_memory()
    }
}

#[doc(hidden)]
impl WorkKind {
    #[deprecated(note = "renamed to `KnownCost`")]
    #[allow(non_upper_case_globals, reason = "it was a variant")]
    pub const Told: WorkKind = WorkKind::KnownCost;

    #[deprecated(note = "renamed to `UNKNOWN_COST`")]
    pub const UNTOLD: [WorkKind; 3] = WorkKind::UNKNOWN_COST;

    #[deprecated(note = "renamed to `index`")]
    #[must_use]
    pub fn place(self) -> Option<usize> {
        self.index()
    }
}
