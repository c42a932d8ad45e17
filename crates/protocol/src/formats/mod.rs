//! The JSON and text formats of keys, key-value pairs and transactions. The CLI and the HTTP API
//! share these formats.
//!
//! | File | Contents |
//! |---|---|
//! | `mod` | the parts that the JSON and text formats of a transaction share |
//! | `pairs` | key-value pairs and watch events as JSON |
//! | `transaction`, `outcome` | transactions, and their results, as JSON |
//! | `duration` | durations as text |
//! | `printable` | bytes as human-readable text |
//! | `quantity` | sizes, durations, counts and switches as people type them |
//! | `size` | sizes and counts as human-readable text |
//! | `time` | points in time as Unix seconds and as text |

mod duration;
mod moment;
mod outcome;
mod pairs;
mod printable;
mod quantity;
mod size;
mod time;
mod transaction;

pub use duration::{format_duration, parse_exact_duration};
pub use moment::{Zone, exact_date, parse_moment};
pub use outcome::{asked_parts, branch, outcome_json};
pub use pairs::{Parts, event_json, key_field, pair_json, value_field, write_event, write_line};
pub use printable::{affects_terminal, columns_of, printable, wrapped};
pub use quantity::{parse_count, parse_duration, parse_size, parse_switch};
pub use size::{counted, human_bytes};
pub use time::{date, expiry, unix_milliseconds, unix_seconds};
pub use transaction::{count_json_parts, parse_operation, parse_transaction};

use crate::kv::{
    Compare, LEASE_TTL_MAX, LEASE_TTL_MIN, Level, NumberCompare, Range, SortBy, TransactionOutcome, ValueCompare,
    WatchEvent,
};
use crate::proto::client as wire;
use bytes::Bytes;
use std::fmt;
use std::time::Duration;

/// The maximum nesting depth of transactions, including the outermost transaction. Clusters reject
/// deeper nesting, and the limit bounds the stack.
pub const DEPTH_MAX: usize = 4;

/// The most compares and operations in a transaction that a cluster can be configured to accept.
pub const PARTS_MAX: usize = 16_384;

/// Returns the error message for a transaction with more than [`PARTS_MAX`] parts.
#[must_use]
pub fn too_many_parts() -> String {
    format!("the transaction has more than {PARTS_MAX} compares and operations, which no cluster accepts; split it")
}

/// The largest lease ID. Lease IDs start at 1.
pub const LEASE_ID_MAX: u64 = i64::MAX.unsigned_abs();

/// The error message for an empty key.
pub const KEY_IS_EMPTY: &str = "the key is empty; a key has at least one byte";

/// The error message for a transaction without compares and operations. Such a transaction is
/// rarely intended, and usually means that the input is wrong or was never written.
pub const NOTHING_TO_DO: &str = "the transaction has no compares and no operations";

/// The sort orders of a range, for error messages.
pub const SORTS: &str = "key, version, create, mod or value";

/// The consistency levels of a read, for error messages.
pub const LEVELS: &str = "linearizable, lease, stale (also called local), stale=AGE (such as stale=2s)";

/// The maximum number of columns that an error message quotes from the input. This is enough to
/// locate the error, however long the input is.
const QUOTED_MAX: usize = 40;

/// An error in the input, and its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The line, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
    /// The mistake, and the expected form.
    pub message: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}: {}", self.line, self.column, self.message)
    }
}

/// The operator of a compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// `=`
    Equal,
    /// `!=`
    NotEqual,
    /// `<`
    Less,
    /// `>`
    Greater,
}

impl Relation {
    /// Returns the operator as it is written.
    #[must_use]
    pub fn sign(self) -> &'static str {
        match self {
            Relation::Equal => "=",
            Relation::NotEqual => "!=",
            Relation::Less => "<",
            Relation::Greater => ">",
        }
    }
}

/// Completes a compare of a value.
#[must_use]
pub fn compare_value(compare: ValueCompare, relation: Relation, value: Bytes) -> Compare {
    match relation {
        Relation::Equal => compare.equals(value),
        Relation::NotEqual => compare.differs_from(value),
        Relation::Less => compare.less_than(value),
        Relation::Greater => compare.greater_than(value),
    }
}

/// Completes a compare of a number.
#[must_use]
pub fn compare_number(compare: NumberCompare, relation: Relation, number: u64) -> Compare {
    match relation {
        Relation::Equal => compare.equals(number),
        Relation::NotEqual => compare.differs_from(number),
        Relation::Less => compare.less_than(number),
        Relation::Greater => compare.greater_than(number),
    }
}

/// Parses one of [`SORTS`].
#[must_use]
pub fn sort_by(word: &str) -> Option<SortBy> {
    Some(match word {
        "key" => SortBy::Key,
        "version" => SortBy::Version,
        "create" => SortBy::CreateRevision,
        "mod" => SortBy::ModRevision,
        "value" => SortBy::Value,
        _ => return None,
    })
}

/// Quotes a part of the input for an error message. It is shortened, and control characters are
/// escaped.
#[must_use]
pub fn quoted(input: &[u8]) -> String {
    format!("\"{}\"", printable(input, QUOTED_MAX))
}

/// Rejects an empty range, because its bounds must have been mistyped.
///
/// # Errors
/// The message for the user.
pub fn not_empty(range: Range) -> Result<Range, String> {
    if range.is_empty() {
        let (from, to) = (quoted(&range.start), quoted(range.end.as_deref().unwrap_or_default()));
        return Err(format!(
            "the range from {from} (inclusive) to {to} (exclusive) is empty; give the lower bound first"
        ));
    }
    Ok(range)
}

/// Parses a time to live that nodes accept: with its unit, or a number of seconds.
///
/// # Errors
/// The expected form.
pub fn ttl(text: &str) -> Result<Duration, String> {
    let time = text.parse().map(Duration::from_secs).or_else(|_| parse_exact_duration(text));
    match time {
        Ok(short) if short < LEASE_TTL_MIN => {
            Err(format!("a time to live of {} or more", format_duration(LEASE_TTL_MIN)))
        }
        Ok(long) if long > LEASE_TTL_MAX => Err(format!("a time to live of {}s or less", LEASE_TTL_MAX.as_secs())),
        Ok(ttl) => Ok(ttl),
        Err(_) => Err("a duration like 5s, 1m or 1h".to_owned()),
    }
}

/// Parses `linearizable`, `lease`, `stale` or `stale=AGE`. `local` is another word for `stale`.
///
/// # Errors
/// The message for the user.
pub fn level(text: &str) -> Result<Level, String> {
    match text.split_once('=') {
        None if text == "linearizable" => Ok(Level::Linearizable),
        None if text == "lease" => Ok(Level::Lease),
        None if text == "stale" || text == "local" => Ok(Level::Stale { age_max: None }),
        Some(("stale", age)) => parse_exact_duration(age).map(|age| Level::Stale { age_max: Some(age) }),
        None | Some(_) => Err(format!("expected one of {LEVELS}")),
    }
}

/// Converts a watch event from its wire format.
#[must_use]
pub fn event_of(event: wire::WatchEvent) -> WatchEvent {
    WatchEvent::from_wire(event)
}

/// Converts the outcome of a transaction from its wire format. Returns `None` if it is incomplete,
/// or contains a type that this version does not know.
#[must_use]
pub fn outcome_of(reply: wire::TransactionReply) -> Option<TransactionOutcome> {
    TransactionOutcome::from_wire(reply)
}
