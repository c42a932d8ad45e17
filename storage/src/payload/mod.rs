//! The payload of a log entry: a batch of client commands.
//!
//! The log, the network and the state machine all use the same encoding of a batch. The format must
//! therefore stay readable by every node that will ever replay the log (`docs/formats.md`,
//! "Commands"). The encoding is written by hand: big-endian, every command prefixed with its
//! length, and every optional field indicated by a flag.
//!
//! | file | contents |
//! |---|---|
//! | `command` | the commands |
//! | `mod` | puts, ranges, limits, and decoding errors |
//! | `access` | users and roles |
//! | `control` | alarms, revocations, and the migration from etcd |
//! | `credential` | the certificate, token or login with which a command was sent |
//! | `forwarded` | the tags by which a follower recognizes its commands |
//! | `history` | the times of revisions, and compaction by age |
//! | `quotas` | quotas, and the owners of leases and sessions |
//! | `records` | tokens, invitations and pending changes of the membership |
//! | `settings` | the settings that are stored in the cluster |
//! | `transaction` | compares and operations, and the rules for a valid transaction |
//! | `user_deletion` | the credentials that end with their user |
//! | `encode`, `decode` | the encoding |
//!
//! There are two kinds of undecodable input. An *unknown* version, kind or flag may be a feature of
//! a newer program. If this node applied the entry without the feature, its state would differ from
//! the other nodes' states, so the node has to stop ([`DecodeError::Unknown`]). *Invalid* bytes
//! have no meaning in any version. Examples are a length that points past the end of the input, and
//! an empty key. On every node, invalid bytes result in
//! [`Outcome::Invalid`](crate::state::Outcome::Invalid) and change nothing.
//!
//! A batch of version 2 carries the cluster's time. Every version, kind and flag stays readable forever.
//!
//! Every limit that affects the outcome of a command is part of the command. So the outcome is the
//! same on every node, regardless of the node's configuration.

mod access;
mod command;
mod control;
mod credential;
mod decode;
mod encode;
mod forwarded;
mod history;
mod quotas;
mod records;
mod settings;
mod transaction;
mod user_deletion;

pub use access::{AccessChange, AccessRow, Permission, Role, User};
pub use command::{BatchItem, Command};
pub use control::{Alarm, AlarmKind, CopiedLeases, CopiedPair, CutOverStep, MigrationCommand, MigrationStep};
pub use credential::{Certificate, Credential, EncodedCredential, password_id};
pub use decode::BatchDecoder;
pub use encode::{BatchEncoder, EncodedCommand};
pub use forwarded::ForwardTag;
pub use history::{CompactionCause, HistoryCommand};
pub use quotas::{Owner, QuotaKind, Quotas};
pub use records::RecordChange;
pub use settings::StoredSettings;
pub use transaction::{
    Compare, CompareTarget, NESTING_MAX, Operation, RangeRead, Relation, SortBy, Transaction, TransactionError,
};
pub use user_deletion::EndedCredentials;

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
pub(crate) const KIND_CONTROL: u8 = 14;
pub(crate) const KIND_DELETE_USER: u8 = 15;
/// Wraps another command, and has a [`ForwardTag`] in place of the session.
const KIND_FORWARDED: u8 = 16;
/// Wraps another command, and prefixes it with an [`Owner`].
const KIND_OWNED: u8 = 17;
/// Has a [`ForwardTag`] in place of the session, and wraps a whole command with its own session.
const KIND_FORWARDED_IN_SESSION: u8 = 18;
/// Like [`KIND_AS_USER`], with a name that may be empty and a [`Credential`].
const KIND_SENT_BY: u8 = 19;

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

/// A put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Put<'a> {
    /// The key. Must not be empty.
    pub key: &'a [u8],
    /// The value, which may be empty. `None` keeps the current value, which requires an existing
    /// key.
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
    /// The ID of an existing lease. Must not be zero.
    Lease(u64),
    /// A new lease for this key alone.
    TimeToLive {
        /// Its time to live in milliseconds.
        ttl_ms: u64,
    },
    /// Keeps the key's current lease. The key must exist.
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
/// is applied once.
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
    /// The name of a user, a role or a record is empty, or not UTF-8.
    #[error("a name is empty or not UTF-8")]
    Name,
    /// The transaction violates a rule.
    #[error(transparent)]
    Transaction(#[from] TransactionError),
}

#[cfg(test)]
mod tests;
