//! Scans, transactions and watches. Requests for single keys are methods of
//! [`Client`](crate::Client).

pub(crate) mod outcome;
pub mod position;
pub mod rollback;
pub(crate) mod scan;
pub(crate) mod transaction;
pub(crate) mod watch;
pub(crate) mod watch_task;
