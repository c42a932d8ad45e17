//! Typed requests and results for keys. `raftkv-client` re-exports them for applications, and the
//! server builds the same requests for its HTTP API.

pub(crate) mod range;
pub(crate) mod request;
mod scan;
mod transaction;
pub(crate) mod value;
mod watch;

pub use range::{Range, successor};
pub use request::{Condition, Delete, Get, Level, Put, milliseconds};
pub use scan::{Scan, SortBy};
pub use transaction::{
    Compare, NumberCompare, Operation, OperationOutcome, Transaction, TransactionOutcome, ValueCompare,
};
pub use value::{KeyValue, condition_failed, header};
pub use watch::{PROGRESS_INTERVAL_DEFAULT, PROGRESS_INTERVAL_MIN, Watch, WatchEvent};

use std::time::Duration;

/// The shortest time to live that nodes accept.
pub const LEASE_TTL_MIN: Duration = Duration::from_secs(1);
/// The longest time to live: 285 years, as in etcd.
pub const LEASE_TTL_MAX: Duration = Duration::from_secs(9_000_000_000);
