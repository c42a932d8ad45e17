//! The connections of the HTTPS port: accepting them, and bounding the memory and time they use.

pub(crate) mod authority;
pub(crate) mod backlog;
pub(crate) mod coalescing;
pub(crate) mod listener;
pub(crate) mod pings;
mod read_ahead;
pub(crate) mod refusals;
pub(crate) mod slow_readers;
pub(crate) mod unread;
