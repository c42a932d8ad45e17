//! Watches in a server: one thread gathers the applied changes, and each watcher has its own task.
//!
//! ```text
//!  apply thread ─notify─▶ thread "watches" ──events──▶ table ◀──step── a watcher's task ──▶ stream
//!                              │                                            │
//!                        changes, values                              older changes
//!                              ▼                                            ▼
//!                            state                                        state
//! ```
//!
//! The table of watchers and their filters are in [`replica::watch`].

mod hub;
mod serve;

pub(crate) use hub::{Progress, WatchHub, WatchNotifier, run_gatherer};
pub(crate) use serve::{WatchSink, run_watch};
