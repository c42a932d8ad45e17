//! The payload of a log entry: a batch of client commands.
//!
//! The log, the network and the state machine all use the same encoding of a batch. The format must
//! therefore stay readable by every node that will ever replay the log (`docs/formats.md`,
//! "Commands"). The encoding is written by hand: big-endian, every command prefixed with its
//! length, and every optional field indicated by a flag.
//!
//! | file | contents |
//! |---|---|
//! | `mod` | the commands, and decoding errors |
//! | `access` | users and roles |
//! | `control` | alarms, and the migration from etcd |
//! | `transaction` | compares and operations, and the rules for a valid transaction |
//! | `user_deletion` | the credentials that end with their user |
//! | `encode`, `decode` | the encoding |
//!
//! There are two kinds of undecodable input. An *unknown* version, kind or flag may be a feature of
//! a newer program. If this node applied the entry without the feature, its state would differ from
//! the other nodes' states, so the node has to stop ([`DecodeError::Unknown`]). *Invalid* bytes
//! have no meaning in any version. Examples are a length that points past the end of the input, and
//! an empty key. On every node, invalid bytes result in
//! [`CommandOutcome::Invalid`](crate::state::CommandOutcome::Invalid) and change nothing.
//!
//! A batch of version 2 carries the cluster's time. Versions, kinds and flags are written only if
//! the *format in effect* allows them (`format.rs`, [`EncodedCommand::format`]). The format in
//! effect is the set of features that all members can read. Every version, kind and flag stays
//! readable forever.
//!
//! Every limit that affects the outcome of a command is part of the command. So the outcome is the
//! same on every node, regardless of the node's configuration.

mod access;
mod control;
mod decode;
mod encode;
mod transaction;
mod user_deletion;

pub use access::{AccessChange, AccessRow, Permission, Role, User};
#[doc(hidden)]
pub use control::{Alarm, AlarmKind, ControlCommand, CopiedLeases, CopiedPair, CutOverStep, MigrationStep};
#[doc(hidden)]
pub use decode::AnyItem;
pub use decode::BatchDecoder;
pub use encode::{BatchEncoder, EncodedCommand};
pub use transaction::{
    Compare, CompareTarget, NESTING_MAX, Operation, RangeRead, Relation, SortBy, Transaction, TransactionError,
};
#[doc(hidden)]
pub use user_deletion::EndedCredentials;

#[doc(hidden)]
#[allow(deprecated, reason = "a name of the first release")]
pub use crate::released::VALUES_HELD_MAX;

use thiserror::Error;

/// The newest version of the batch format that this program reads. It writes this version for a
/// batch with the cluster's time, and version 1 for a batch without it.
pub const BATCH_VERSION: u8 = 2;

const VERSION_WITHOUT_TIME: u8 = 1;
const TIME_BYTES: usize = 8;
/// Space for the version, time and count. A batch without a time starts at a later offset in this
/// space.
const BATCH_HEADER_BYTES: usize = 5 + TIME_BYTES;

const KIND_PUT: u8 = 1;
const KIND_DELETE_RANGE: u8 = 2;
const KIND_RAISE_FORMAT: u8 = 3;
const KIND_TRANSACTION: u8 = 4;
const KIND_GRANT_LEASE: u8 = 5;
const KIND_KEEP_LEASE_ALIVE: u8 = 6;
const KIND_REVOKE_LEASE: u8 = 7;
const KIND_EXPIRE: u8 = 8;
const KIND_COMPACT: u8 = 9;
const KIND_OPEN_SESSION: u8 = 10;
const KIND_CLOSE_SESSION: u8 = 11;
const KIND_CHANGE_ACCESS: u8 = 12;
/// Wraps another command, and prefixes it with a user's name.
const KIND_AS_USER: u8 = 13;

const FLAG_PREVIOUS: u8 = 1 << 0;
const FLAG_END: u8 = 1 << 1;
/// For a put: the lease field holds a time to live instead of a lease ID.
const FLAG_TIME_TO_LIVE: u8 = 1 << 2;
/// For a put: the key keeps its lease.
const FLAG_KEEP_LEASE: u8 = 1 << 3;
/// For a put: the key keeps its value.
const FLAG_KEEP_VALUE: u8 = 1 << 4;

const CONDITION_NONE: u8 = 0;
const CONDITION_ABSENT: u8 = 1;
const CONDITION_MOD_REVISION: u8 = 2;
const CONDITION_VALUE: u8 = 3;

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

/// A put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Put<'a> {
    /// The key. Must not be empty.
    pub key: &'a [u8],
    /// The value, which may be empty. `None` keeps the current value, which requires an existing
    /// key and format 4.
    pub value: Option<&'a [u8]>,
    /// The lease to bind the key to.
    pub lease: LeaseBinding,
    /// Writes only if this condition holds.
    pub condition: Option<Condition<'a>>,
    /// Whether to return the previous value.
    pub previous: bool,
}

impl<'a> Put<'a> {
    /// Creates a put without any option.
    #[must_use]
    pub fn new(key: &'a [u8], value: &'a [u8]) -> Put<'a> {
        Put { key, value: Some(value), lease: LeaseBinding::None, condition: None, previous: false }
    }

    /// See [`Command::values_in_memory`].
    fn values_in_memory(&self) -> u32 {
        // A value that is rewritten is in memory several times: the old value, the row of history,
        // and the new row.
        u32::from(self.previous) + if self.value.is_none() { 4 } else { 0 }
    }
}

/// The lease that a put binds its key to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseBinding {
    /// No lease: the key stays until it is deleted.
    None,
    /// The ID of an existing lease. Must not be zero. Requires format 4; earlier formats ignored
    /// the ID.
    Lease(u64),
    /// A new lease for this key alone. Requires format 4.
    TimeToLive {
        /// Its time to live in milliseconds.
        ttl_ms: u64,
    },
    /// Keeps the key's current lease. The key must exist. Requires format 4.
    Keep,
}

/// Limits on how much one command may read and delete, and on how much data it may keep in memory.
/// They bound the time and memory needed to apply the command, and the size of its response. A
/// delete of a single key always fits, but in a transaction single keys count like other keys. Both
/// returned and rewritten values count as kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RangeLimits {
    /// The maximum number of keys.
    pub keys_max: u32,
    /// The maximum bytes of keys and values together.
    pub bytes_max: u64,
}

/// Limits on leases. They bound the memory for all leases, and the work of revoking or expiring a
/// lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseLimits {
    /// The maximum number of leases, including single-key leases.
    pub leases_max: u32,
    /// The maximum number of keys bound to one lease.
    pub keys_max: u32,
}

/// A condition for a put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition<'a> {
    /// The key does not exist.
    Absent,
    /// The key exists and was last written at this revision.
    ModRevision(u64),
    /// The key exists with this value.
    Value(&'a [u8]),
}

/// The session of a command, and the command's sequence number in it. A command that arrives twice
/// is applied once. Requires format 4.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionCall {
    /// The session ID. Must not be zero.
    pub session: u64,
    /// The command's sequence number in the session, under which its response is stored. Must not
    /// be zero.
    pub sequence: u64,
    /// The lowest sequence number whose response the client may still need. Older responses are
    /// dropped.
    pub oldest: u64,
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

/// Keys from `start`, inclusive, to `end`, exclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct KeyRange<'a> {
    /// The first possible key.
    pub start: &'a [u8],
    /// The first key after the range; `None` for the end of the key space.
    pub end: Option<&'a [u8]>,
}

impl<'a> KeyRange<'a> {
    /// All keys.
    pub const ALL: KeyRange<'static> = KeyRange { start: b"", end: None };

    /// The only key in the range, if the range is written as `key .. key + 0x00`.
    #[must_use]
    pub fn single_key(self) -> Option<&'a [u8]> {
        let (last, key) = self.end?.split_last()?;
        (*last == 0 && key == self.start && !key.is_empty()).then_some(key)
    }

    /// Whether the range contains `key`.
    #[must_use]
    pub fn contains(self, key: &[u8]) -> bool {
        key >= self.start && self.end.is_none_or(|end| key < end)
    }

    /// Whether the range cannot contain any key.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.end.is_some_and(|end| end <= self.start)
    }
}

impl Command<'_> {
    /// The oldest format in effect that allows this command in the log.
    #[must_use]
    pub fn format(&self) -> u32 {
        use crate::format::{FORMAT_WITH_ACCESS, FORMAT_WITH_TRANSACTIONS, STATE_FORMAT_OLDEST};
        let is_old = match self {
            Command::ChangeAccess(_) => return FORMAT_WITH_ACCESS,
            Command::Put(put) => put.value.is_some() && matches!(put.lease, LeaseBinding::None),
            Command::DeleteRange { .. } | Command::RaiseFormat { .. } => true,
            Command::Transaction { .. }
            | Command::GrantLease { .. }
            | Command::KeepLeaseAlive { .. }
            | Command::RevokeLease { .. }
            | Command::Expire { .. }
            | Command::Compact { .. }
            | Command::OpenSession { .. }
            | Command::CloseSession { .. } => false,
        };
        if is_old { STATE_FORMAT_OLDEST } else { FORMAT_WITH_TRANSACTIONS }
    }

    /// The cost of applying the command, as far as it is known in advance.
    #[must_use]
    pub fn work_kind(&self) -> WorkKind {
        match (self, self.values_in_memory()) {
            (Command::RevokeLease { .. } | Command::Expire { .. }, _) => WorkKind::Leases,
            // The deleted values move to history.
            (Command::DeleteRange { .. }, 0) => WorkKind::Values,
            (Command::Transaction { transaction, .. }, 0) if transaction.deletes() || transaction.names_many() => {
                WorkKind::Values
            }
            (_, 0) => WorkKind::KnownCost,
            (_, 1..VALUES_IN_MEMORY_MAX) => WorkKind::Values,
            (_, _) => WorkKind::Ranges,
        }
    }

    /// How many values the command may have in memory, beyond its own bytes, because it returns,
    /// keeps or rewrites them. A command that reads ranges or revokes or expires leases counts as
    /// [`VALUES_IN_MEMORY_MAX`].
    #[must_use]
    pub fn values_in_memory(&self) -> u32 {
        match self {
            Command::Put(put) => put.values_in_memory(),
            Command::DeleteRange { range, previous, .. } => match range.single_key() {
                Some(_) => u32::from(*previous),
                None => VALUES_IN_MEMORY_MAX,
            },
            Command::Transaction { transaction, .. } if transaction.touches_ranges() => VALUES_IN_MEMORY_MAX,
            Command::Transaction { transaction, .. } => transaction.values_in_memory(),
            Command::RevokeLease { .. } | Command::Expire { .. } => VALUES_IN_MEMORY_MAX,
            Command::RaiseFormat { .. }
            | Command::GrantLease { .. }
            | Command::KeepLeaseAlive { .. }
            | Command::Compact { .. }
            | Command::OpenSession { .. }
            | Command::CloseSession { .. }
            | Command::ChangeAccess(_) => 0,
        }
    }
}

/// The cost of applying a command, as far as it is known in advance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkKind {
    /// The cost is about proportional to the command's own size.
    KnownCost,
    /// The command returns, rewrites or deletes values, or reads many. The cost depends on the size
    /// of those values, which is unknown.
    Values,
    /// The command reads ranges. The cost depends on their contents.
    Ranges,
    /// The command revokes or expires leases. The cost depends on the keys bound to them.
    Leases,
}

impl WorkKind {
    /// The kinds of unknown cost.
    pub const UNKNOWN_COST: [WorkKind; 3] = [WorkKind::Values, WorkKind::Ranges, WorkKind::Leases];

    /// Its index in [`UNKNOWN_COST`](WorkKind::UNKNOWN_COST), if it is one of them.
    #[must_use]
    pub fn index(self) -> Option<usize> {
        WorkKind::UNKNOWN_COST.iter().position(|kind| *kind == self)
    }
}

/// A delete with a higher limit on keys than this ends its entry, so that it can be applied with less
/// memory.
pub(crate) const ORDINARY_KEYS_MAX: u32 = 100_000;

/// The maximum number of values that the commands of one entry may have in memory together: see
/// [`Command::values_in_memory`]. A single command may have more; its own limits bound it.
pub const VALUES_IN_MEMORY_MAX: u32 = 32;

/// Why a batch or one of its commands cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// A newer program wrote it. A node that has to apply the entry must stop.
    #[error("{0}")]
    Unknown(#[from] UnknownFeature),
    /// The bytes are invalid in every version. A node that applies the entry reports it and
    /// continues.
    #[error("{0}")]
    Invalid(#[from] InvalidCommand),
}

/// A feature of a command that this program does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum UnknownFeature {
    /// The version of the batch format.
    #[error("batch format version {found} is unknown; this program supports version {known}")]
    Version {
        /// The version found.
        found: u8,
        /// The newest version that this program knows.
        known: u8,
    },
    /// A kind of command.
    #[error("command kind {found} is unknown")]
    Kind {
        /// The kind found.
        found: u8,
    },
    /// A flag of a command.
    #[error("flags {found:#010b} of command kind {kind} are unknown")]
    Flags {
        /// The command's kind.
        kind: u8,
        /// The unknown flags.
        found: u8,
    },
    /// A kind of condition.
    #[error("condition kind {found} is unknown")]
    Condition {
        /// The kind found.
        found: u8,
    },
    /// A kind of row of users and roles, or the format of such a row.
    #[error("a user or role row has the unknown kind or format {found}")]
    AccessRow {
        /// The number found.
        found: u8,
    },
    /// A part of a transaction.
    #[error("{part} {found} of a transaction is unknown")]
    TransactionPart {
        /// The part.
        part: &'static str,
        /// The number found.
        found: u8,
    },
}

/// Why a command is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum InvalidCommand {
    /// A length points past the end of the input. The rest of the entry cannot be read.
    #[error("the command is truncated: it declares {needed} more bytes, but only {available} remain")]
    Truncated {
        /// The declared number of bytes.
        needed: usize,
        /// The number of bytes that are left.
        available: usize,
    },
    /// There are bytes after the end of the command, or after the last command of the batch.
    #[error("there are {count} unexpected bytes after the end")]
    TrailingBytes {
        /// The number of trailing bytes.
        count: usize,
    },
    /// The key of a put is empty.
    #[error("the key is empty")]
    EmptyKey,
    /// The batch declares zero commands.
    #[error("the batch is empty")]
    EmptyBatch,
    /// A field that must be positive is zero.
    #[error("{what} is zero")]
    Zero {
        /// The name of the field.
        what: &'static str,
    },
    /// A put both keeps its key's lease and names another.
    #[error("a put cannot both keep the key's lease and set a new lease")]
    LeaseTwice,
    /// The name of a user or role is empty, or not UTF-8.
    #[error("the name of a user or role is empty or not UTF-8")]
    Name,
    /// The transaction violates a rule.
    #[error(transparent)]
    Transaction(#[from] TransactionError),
}

#[cfg(test)]
mod tests;
