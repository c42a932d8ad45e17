//! The limits on what a leader accepts, and on the log and the history that a node keeps, and
//! the settings that change them.

pub(super) mod backlog;
pub(super) mod compaction;
pub(super) mod log_purge;
pub(super) mod log_space;
pub(super) mod quota;
mod revision_times;
pub(super) mod scheduler;
pub(super) mod settings;
