//! The released results of writes, and the jobs that carry their waiters.

use super::{ApplyEntries, Cost, FormatPending};
use crate::consensus::driver as current;
use raft::{Instant, LogIndex, LogPosition, NodeId};
use std::fmt;
use storage::state::CommandOutcome;

/// The result of an applied write.
#[derive(Debug)]
pub struct WriteOutcome {
    /// The log index of the write.
    pub index: LogIndex,
    /// The state's revision after the batch in which it was applied.
    pub revision: u64,
    /// The command's result.
    pub outcome: CommandOutcome,
}

/// Called once with the result of a write. Must not block.
pub type WriteWaiter = Box<dyn FnOnce(Result<WriteOutcome, WriteRefusal>) + Send>;

/// Why a write has no result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteRefusal {
    /// This node is not the leader. The write was not applied.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Too many writes are already pending. The write was not applied.
    Overloaded,
    /// The write would add data, and the state has reached its quota or has filled a voter's disk.
    /// The write was not applied.
    NoSpace {
        /// The size of the state, in bytes.
        bytes: u64,
        /// The quota in bytes, or zero if a disk is the limit.
        bytes_max: u64,
    },
    /// The command's format is not in effect yet. The write was not applied.
    FormatPending(FormatPending),
    /// The node is stopping. The write was not applied.
    Stopping,
    /// The write entered a leader's log, and leadership was lost before it was committed. It may or
    /// may not be applied.
    OutcomeUnknown,
}

/// Committed entries to apply.
pub struct ApplyJob {
    /// The entries.
    pub entries: ApplyEntries,
    /// Their waiters, by ascending index.
    pub waiters: Vec<EntryWaiters>,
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

impl WriteOutcome {
    pub(in crate::compat) fn into_current(self) -> current::WriteOutcome {
        let WriteOutcome { index, revision, outcome } = self;
        current::WriteOutcome { index, revision, outcome: outcome.into(), work: 0 }
    }
}

impl WriteRefusal {
    fn of(refusal: current::WriteRefusal) -> WriteRefusal {
        match refusal {
            current::WriteRefusal::NotLeader { leader } => WriteRefusal::NotLeader { leader },
            current::WriteRefusal::Overloaded => WriteRefusal::Overloaded,
            current::WriteRefusal::OverQuota { bytes, bytes_max } => WriteRefusal::NoSpace { bytes, bytes_max },
            current::WriteRefusal::DiskFull { bytes } => WriteRefusal::NoSpace { bytes, bytes_max: 0 },
            current::WriteRefusal::FormatPending(pending) => WriteRefusal::FormatPending(pending),
            current::WriteRefusal::Stopping => WriteRefusal::Stopping,
            current::WriteRefusal::OutcomeUnknown => WriteRefusal::OutcomeUnknown,
        }
    }

    pub(in crate::compat) fn into_current(self) -> current::WriteRefusal {
        match self {
            WriteRefusal::NotLeader { leader } => current::WriteRefusal::NotLeader { leader },
            WriteRefusal::Overloaded => current::WriteRefusal::Overloaded,
            WriteRefusal::NoSpace { bytes, bytes_max: 0 } => current::WriteRefusal::DiskFull { bytes },
            WriteRefusal::NoSpace { bytes, bytes_max } => current::WriteRefusal::OverQuota { bytes, bytes_max },
            WriteRefusal::FormatPending(pending) => current::WriteRefusal::FormatPending(pending),
            WriteRefusal::Stopping => current::WriteRefusal::Stopping,
            WriteRefusal::OutcomeUnknown => current::WriteRefusal::OutcomeUnknown,
        }
    }
}

impl fmt::Display for WriteRefusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.clone().into_current().fmt(formatter)
    }
}

impl std::error::Error for WriteRefusal {}

pub(super) fn waiter_to_current(waiter: WriteWaiter) -> current::WriteWaiter {
    Box::new(|result| {
        // A waiter cannot read the state, so it does not know the access revision of a restricted write.
        let convert = |current::WriteOutcome { index, revision, outcome, .. }| WriteOutcome {
            index,
            revision,
            outcome: CommandOutcome::of(outcome, revision, 0),
        };
        waiter(result.map(convert).map_err(WriteRefusal::of));
    })
}

pub(super) fn waiter_to_released(waiter: current::WriteWaiter) -> WriteWaiter {
    Box::new(|result| waiter(result.map(WriteOutcome::into_current).map_err(WriteRefusal::into_current)))
}

impl ApplyJob {
    pub(super) fn of(job: current::ApplyJob) -> ApplyJob {
        let convert = |current::EntryWaiters { position, proposed_at, waiters, repeatable, cost }| {
            let waiters = waiters.into_iter().map(waiter_to_released).collect();
            EntryWaiters { position, proposed_at, waiters, repeatable, cost }
        };
        ApplyJob { entries: job.entries, waiters: job.waiters.into_iter().map(convert).collect() }
    }

    pub(in crate::compat) fn into_current(self) -> current::ApplyJob {
        let convert = |EntryWaiters { position, proposed_at, waiters, repeatable, cost }| {
            let waiters = waiters.into_iter().map(waiter_to_current).collect();
            current::EntryWaiters { position, proposed_at, waiters, repeatable, cost }
        };
        let waiters = self.waiters.into_iter().map(convert).collect();
        current::ApplyJob { entries: self.entries, waiters, forwarded: None }
    }
}
