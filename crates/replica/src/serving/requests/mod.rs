//! Validates client requests, and converts their results to the wire format. These are pure
//! functions that work with any storage engine: they do no I/O and do not wait.
//!
//! [`Service`](crate::serving::service::Service) combines these functions, for all protocols.
//!
//! | file | contents |
//! |---|---|
//! | `requests` | limits, read levels, gets, and errors that several requests share |
//! | `writes` | requests that go through the log, and all their replies |
//! | `transactions` | transactions; read-only transactions do not go through the log |
//! | `ranges` | scans |
//! | `leases`, `sessions` | limits, and queries about leases |
//! | `access` | users and roles |
//! | `control` | alarms, and the migration from etcd |
//! | `members` | membership changes and leadership transfers |

mod access;
pub(crate) mod capacity;
mod control;
mod leases;
mod members;
mod ranges;
mod sessions;
mod transactions;
mod writes;

pub(crate) use access::{Unchanged, unchanged_reply};
pub use capacity::Capacity;
pub use control::{check_complete, control_reply, explain, restricted};
pub use leases::{LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN};
pub use members::change_refused;
pub(crate) use members::{change_input, transfer_input};
pub use ranges::{ScanReplies, check_state, is_filtered, is_sorted};
pub use sessions::{SESSION_TTL_MS_DEFAULT, SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN};
pub use writes::{Asked, Write, first_answer, write_reply};
pub(crate) use writes::{outcome_refused, session_call};

use crate::cluster::members::Standing;
use crate::consensus::driver::{ReadRefusal, WriteRefusal};
use crate::consensus::shared_state::SharedState;
use crate::serving::access::Permissions;
use crate::serving::refusal::Refusal;
use bytes::Bytes;
use protocol::Response;
use protocol::proto::client as wire;
use protocol::settings::Setting;
use raft::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;
use storage::payload::{KeyRange, RangeLimits};
use storage::state::{Engine, KeyValue, ReadError, StateReader};
use wire::ErrorCode;

/// Limits on requests. Some are checked before a command enters the log; others are included in the
/// command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestLimits {
    /// The longest key, in bytes.
    pub key_bytes_max: u64,
    /// The longest value, in bytes.
    pub value_bytes_max: u64,
    /// The maximum number of compares and operations in one transaction, including nested
    /// transactions.
    pub transaction_operations_max: usize,
    /// The maximum number of leases, including the leases of single keys.
    pub leases_max: u32,
    /// The maximum number of keys attached to one lease.
    pub lease_keys_max: u32,
    /// The maximum number of sessions.
    pub sessions_max: u32,
    /// The maximum number of stored responses per session.
    pub session_answers_max: u32,
}

/// The most keys that one command may read or delete: all other commands wait meanwhile.
pub const KEYS_MAX: u32 = 100_000;
/// The most bytes that one command may return, unless a single key-value pair may be larger.
const RETURNED_BYTES_MAX: u64 = 8 << 20;

/// The error for a rejected request. It is boxed because it is large and rare.
pub type Refused = Box<wire::Error>;

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadLevel {
    /// Includes every write that was acknowledged before the request.
    Linearizable,
    /// The same guarantee, but the leader's lease is enough if leader leases are enabled.
    Lease,
    /// The node's current state, if it is recent enough.
    Stale {
        /// The maximum age of the state; `None` accepts any age.
        age_max: Option<Duration>,
    },
}

impl ReadLevel {
    /// The read level of a request.
    ///
    /// # Errors
    /// When level and age contradict each other.
    pub fn of(level: wire::ReadLevel, age_ms_max: Option<u64>) -> Result<ReadLevel, Refused> {
        match (level, age_ms_max) {
            (wire::ReadLevel::Linearizable, None) => Ok(ReadLevel::Linearizable),
            (wire::ReadLevel::Lease, None) => Ok(ReadLevel::Lease),
            (wire::ReadLevel::Linearizable | wire::ReadLevel::Lease, Some(_)) => {
                Err(error(ErrorCode::Invalid, "a maximum age applies only to stale reads; use level stale"))
            }
            (wire::ReadLevel::Stale, age) => Ok(ReadLevel::Stale { age_max: age.map(Duration::from_millis) }),
        }
    }
}

impl RequestLimits {
    /// Replaces the limits that are set in the cluster.
    #[must_use]
    pub fn in_effect(self, state: &SharedState<impl Engine>) -> RequestLimits {
        state.with_settings(|stored| {
            if stored.values.is_empty() {
                return self;
            }
            let value = |setting: Setting| stored.values.get(&setting.id()).copied();
            let count = |setting: Setting| u32::try_from(value(setting)?).ok();
            RequestLimits {
                key_bytes_max: value(Setting::KeyBytesMax).unwrap_or(self.key_bytes_max),
                value_bytes_max: value(Setting::ValueBytesMax).unwrap_or(self.value_bytes_max),
                transaction_operations_max: count(Setting::TransactionOperationsMax)
                    .map_or(self.transaction_operations_max, |count| count as usize),
                leases_max: count(Setting::LeasesMax).unwrap_or(self.leases_max),
                lease_keys_max: count(Setting::LeaseKeysMax).unwrap_or(self.lease_keys_max),
                sessions_max: count(Setting::SessionsMax).unwrap_or(self.sessions_max),
                session_answers_max: count(Setting::SessionAnswersMax).unwrap_or(self.session_answers_max),
            }
        })
    }

    /// Limits for deletes and for transactions that can write. In a session, every node stores what
    /// they return, so they may return as much as one put may write. This also bounds how long
    /// others wait.
    fn write_limits(&self, keys_max: u32) -> RangeLimits {
        let longest_pair = self.key_bytes_max + self.value_bytes_max;
        RangeLimits { keys_max, bytes_max: longest_pair.max(RETURNED_BYTES_MAX) }
    }

    /// Checks a key, or the end of a range. An end may be one byte longer: a key and a zero byte.
    ///
    /// # Errors
    /// When it is too long, or empty where a key is required.
    pub fn check_key(&self, key: &[u8], is_bound: bool) -> Result<(), Refused> {
        if key.is_empty() && !is_bound {
            return Err(error(ErrorCode::Invalid, "the key is empty; a key has at least one byte"));
        }
        let limit = self.key_bytes_max;
        if key.len() as u64 > limit + u64::from(is_bound) {
            return Err(too_large("key", key.len(), limit));
        }
        Ok(())
    }

    /// Checks both ends of a range.
    fn check_range(&self, range: &KeyRange<'_>) -> Result<(), Refused> {
        self.check_key(range.start, true)?;
        range.end.map_or(Ok(()), |end| self.check_key(end, true))
    }

    fn check_value(&self, value: &Bytes) -> Result<(), Refused> {
        let limit = self.value_bytes_max;
        if value.len() as u64 > limit { Err(too_large("value", value.len(), limit)) } else { Ok(()) }
    }
}

/// Returns a range that is required in the request.
fn range_of<'a>(range: Option<&'a wire::KeyRange>, what: &str) -> Result<KeyRange<'a>, Refused> {
    let range = range.ok_or_else(|| error(ErrorCode::Invalid, format!("{what} needs a range of keys")))?;
    Ok(KeyRange { start: &range.start, end: range.end.as_deref() })
}

/// A read that has one reply, other than a get.
#[derive(Debug, Clone)]
pub enum Query {
    /// A transaction that cannot write.
    Transaction(wire::TransactionRequest),
    /// A query for one lease.
    LeaseShow(wire::LeaseShowRequest),
    /// A query for all leases.
    LeaseList(wire::LeaseListRequest),
    /// A query for users and roles.
    AccessShow(wire::AccessShowRequest),
}

/// Why a query failed.
#[derive(Debug)]
pub enum QueryError {
    /// The state could not be read.
    Read(ReadError),
    /// The query is invalid, reads too much, or its object does not exist.
    Refused(Refused),
}

impl From<ReadError> for QueryError {
    fn from(cause: ReadError) -> QueryError {
        QueryError::Read(cause)
    }
}

impl From<Refused> for QueryError {
    fn from(refused: Refused) -> QueryError {
        QueryError::Refused(refused)
    }
}

impl Query {
    /// The query's read level.
    ///
    /// # Errors
    /// When level and age contradict each other.
    pub fn level(&self) -> Result<ReadLevel, Refused> {
        match self {
            Query::Transaction(request) => transactions::level(request),
            Query::LeaseShow(_) | Query::LeaseList(_) | Query::AccessShow(_) => Ok(ReadLevel::Linearizable),
        }
    }

    /// Executes the query if its sender has the permission. The state must be fresh enough.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub fn answer<E: Engine>(
        &self,
        limits: &RequestLimits,
        reader: &StateReader<E>,
        sender: &Permissions,
    ) -> Result<Response, QueryError> {
        match self {
            Query::Transaction(request) => transactions::answer(limits, reader, sender, request),
            Query::LeaseShow(request) => leases::show(reader, sender, request),
            Query::LeaseList(request) => leases::list(reader, sender, request),
            Query::AccessShow(request) => access::show(reader, sender, request),
        }
    }
}

/// Checks that the state has reached a revision.
fn check_revision_min(revision: u64, least: Option<u64>) -> Result<(), Refused> {
    match least {
        Some(least) if revision < least => {
            let message = format!(
                "the state of this node is at revision {revision}, but the request needs revision {least}; ask another node, or wait"
            );
            Err(error(ErrorCode::Unavailable, message))
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks a requested revision.
///
/// # Errors
/// When it is zero.
pub fn check_asked(revision: Option<u64>) -> Result<(), Refused> {
    match revision {
        Some(0) => Err(error(ErrorCode::Invalid, "revisions begin at 1; omit the revision to read the latest")),
        Some(_) | None => Ok(()),
    }
}

/// Builds the response to a get. The state must be fresh enough.
///
/// # Errors
/// When the revision cannot be read, or the engine fails.
pub fn get_reply<E: Engine>(reader: &StateReader<E>, request: &wire::GetRequest) -> Result<wire::GetReply, ReadError> {
    let (newest, found) = match request.revision {
        None => reader.get_newest(&request.key)?,
        Some(_) => {
            let found = reader.get(&request.key, request.revision)?;
            (reader.revision(), found)
        }
    };
    let header = Some(wire::Header { revision: newest, index: 0 });
    Ok(wire::GetReply { header, kv: found.map(key_value) })
}

/// Converts a key-value pair to the wire format.
#[must_use]
pub fn key_value(kv: KeyValue) -> wire::KeyValue {
    wire::KeyValue {
        key: kv.key,
        value: kv.value,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

/// Converts a key-value pair to the wire format, with or without its value.
fn key_value_or_name(kv: KeyValue, wants_value: bool) -> wire::KeyValue {
    let kv = key_value(kv);
    if wants_value { kv } else { wire::KeyValue { value: Bytes::new(), ..kv } }
}

/// Converts a read error to the wire format.
#[must_use]
pub fn read_failed(cause: &ReadError) -> Refused {
    let (code, compacted, limit) = match cause {
        ReadError::Compacted { compacted, .. } => (ErrorCode::Compacted, Some(*compacted), 0),
        ReadError::Future { .. } => (ErrorCode::FutureRevision, None, 0),
        ReadError::TooLarge(too_large) => (ErrorCode::TooLarge, None, too_large.bytes_max),
        ReadError::Corrupt(_) => (ErrorCode::Corrupt, None, 0),
        ReadError::Engine(engine) if engine.is_corruption() => (ErrorCode::Corrupt, None, 0),
        // Reads with a budget have an error message of their own; this is the fallback.
        ReadError::GivenUp => (ErrorCode::Unavailable, None, 0),
        ReadError::Engine(_) => (ErrorCode::Internal, None, 0),
    };
    Box::new(wire::Error { compacted, limit, ..*error(code, cause.to_string()) })
}

/// An error with only a code and a message.
pub fn error(code: ErrorCode, message: impl Into<String>) -> Refused {
    Box::new(wire::Error::new(code, message))
}

fn too_large(what: &str, bytes: usize, limit: u64) -> Refused {
    let message = format!("the {what} has {bytes} bytes; the limit of this cluster is {limit} bytes");
    Box::new(wire::Error { limit, ..*error(ErrorCode::TooLarge, message) })
}

/// The limits that a command or query has exceeded.
#[derive(Debug, Clone, Copy)]
struct Excess {
    keys_max: u32,
    bytes_max: u64,
}

impl Excess {
    fn refused(self, is_transaction: bool) -> Refused {
        let Excess { keys_max, bytes_max } = self;
        let message = if is_transaction {
            format!(
                "the transaction examines or deletes more than {keys_max} keys (a large value counts as several), or returns or keeps more than {bytes_max} bytes of keys and values; nothing was done; split it into requests with smaller ranges"
            )
        } else {
            format!(
                "the delete would remove more than {keys_max} keys (each KiB of data counts as another key), or return more than {bytes_max} bytes of keys and values; nothing was deleted; delete smaller ranges"
            )
        };
        let mut refused = error(ErrorCode::TooLarge, message);
        (refused.limit, refused.keys_limit) = (bytes_max, Some(u64::from(keys_max)));
        refused
    }
}

pub(crate) fn not_leader(leader: Option<NodeId>, members: &BTreeMap<NodeId, wire::Member>) -> Refused {
    let leader = leader.and_then(|leader| members.get(&leader).cloned());
    let message = match &leader {
        Some(leader) => {
            format!("this node is not the leader; the leader is {} at {}", leader.name, leader.client_address)
        }
        None => "this node is not the leader, and it currently knows of no leader".to_owned(),
    };
    Box::new(wire::Error { leader, ..*error(ErrorCode::NotLeader, message) })
}

/// Returns the error of a node that was removed from its cluster. Its code sends clients of any
/// version to another node, and `leader` tells newer clients that waiting does not help.
#[must_use]
pub fn removed(own: NodeId) -> Refused {
    let message = "this node was removed from the cluster, and its state is out of date; ask another node";
    let itself = wire::Member { id: own.0, kind: Standing::Removed.name().to_owned(), ..wire::Member::default() };
    Box::new(wire::Error { leader: Some(itself), ..*error(ErrorCode::NotLeader, message) })
}

/// Converts the rejection of a write to the wire format.
#[must_use]
pub fn write_refused(refusal: &WriteRefusal, members: &BTreeMap<NodeId, wire::Member>) -> Refused {
    match refusal {
        WriteRefusal::NotLeader { leader } => not_leader(*leader, members),
        WriteRefusal::Overloaded => Refusal::Overloaded.into_wire(),
        WriteRefusal::Stopping => Refusal::Stopping.into_wire(),
        WriteRefusal::OverQuota { bytes_max, .. } => {
            Box::new(wire::Error { limit: *bytes_max, ..*error(ErrorCode::NoSpace, refusal.to_string()) })
        }
        WriteRefusal::DiskFull { .. } => error(ErrorCode::NoSpace, refusal.to_string()),
        WriteRefusal::OutcomeUnknown => error(ErrorCode::OutcomeUnknown, refusal.to_string()),
    }
}

/// Converts the rejection of a read to the wire format.
#[must_use]
pub fn read_refused(refusal: ReadRefusal, members: &BTreeMap<NodeId, wire::Member>) -> Refused {
    match refusal {
        ReadRefusal::NotLeader { leader } => not_leader(leader, members),
        ReadRefusal::Stopping => Refusal::Stopping.into_wire(),
        ReadRefusal::TooOld { .. } => error(ErrorCode::Unavailable, refusal.to_string()),
    }
}
