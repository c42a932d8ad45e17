//! Watches: clients get every change once, in order, and never get only part of a revision.
//!
//! | file | contents |
//! |---|---|
//! | `request` | a watch's options, and its events in wire format |
//! | `table` | each watcher's position and next events; the ring of recent events |
//! | `progress` | the progress notifications of a stream with several watches |
//! | `interests`, `ranges` | the watchers of a key |
//!
//! `docs/decisions/0010-watches.md` has the reasons.
//!
//! Only applied changes are sent, and applied changes are always committed. A node sends the
//! changes of its own state, so a node that is behind sends them late. A node reports no progress
//! while it has no contact with a leader.

mod catching_up;
mod hub;
mod interests;
mod progress;
mod ranges;
mod request;
mod table;
mod task;

pub use hub::{GatheredPart, Progress, WatchHub, WatchSizes, Watching};
pub use progress::StreamProgress;
pub use ranges::WatchedRange;
pub use request::{first_revision, skip_copied_history, watch_event, watch_filter};
pub use table::{Gathered, Step, WatchFilter, WatchTable, WatcherId};
pub use task::{Watch, WatchHost, WatchSink};
