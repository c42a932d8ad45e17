//! The driver's jobs for the log thread and the apply thread.

use crate::consensus::driver::limits::scheduler::Cost;
use crate::consensus::driver::{PendingWrites, WriteWaiter};
use raft::{Entry, HardState, Instant, LogMark, LogPosition, LogRange};

/// One write to the log.
#[derive(Debug)]
pub struct PersistJob {
    /// Term and vote, if they changed.
    pub hard_state: Option<HardState>,
    /// Reported back when durable.
    pub hard_state_sequence: u64,
    /// Entries to append; the first may replace the end of the log.
    pub entries: Vec<Entry>,
    /// Reported back when durable.
    pub mark: Option<LogMark>,
}

/// Committed entries to apply.
pub struct ApplyJob {
    /// The entries.
    pub entries: ApplyEntries,
    /// Their waiters, by ascending index.
    pub waiters: Vec<EntryWaiters>,
    /// The writes that this node has forwarded, if the entries may contain any of them.
    pub forwarded: Option<PendingWrites>,
}

/// Where the entries of an apply job are.
pub enum ApplyEntries {
    /// The entries are in memory.
    Cached(Vec<Entry>),
    /// In the log on disk.
    OnDisk(LogRange),
}

/// The waiters of one entry, in the order of its commands.
pub struct EntryWaiters {
    /// Where the entry was proposed. If another entry is committed there, these commands were not
    /// applied.
    pub position: LogPosition,
    /// When the entry was proposed.
    pub proposed_at: Instant,
    /// One for each command of the entry.
    pub waiters: Vec<WriteWaiter>,
    /// The positions in `waiters` of writes that a client may send again without further effect.
    pub repeatable: Vec<usize>,
    /// The cost of its commands when they were admitted.
    pub cost: Cost,
}
