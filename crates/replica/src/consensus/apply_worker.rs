//! Applies committed entries to the state machine. The caller provides the thread.
//!
//! A job is a range of committed entries. These entries become one atomic batch in the storage
//! engine, or several batches if their responses contain a lot of data. Waiting clients receive
//! their responses after each batch.

use crate::consensus::driver::{ApplyEntries, ApplyJob, EntryWaiters, PendingWrites, WriteOutcome, WriteRefusal};
use crate::errors::failure::NodeFailure;
use raft::{Entry, LogIndex, LogRange};
use std::collections::VecDeque;
use storage::state::{AppliedEntry, Engine, StateMachine};
use storage::wal::LogReader;

/// The most bytes of entries read from disk at a time.
const READ_BYTES_MAX: usize = 8 << 20;

/// Applies jobs in order. The state machine is passed in each time, because a snapshot may replace
/// it.
#[derive(Debug)]
pub struct ApplyWorker {
    /// The log, for entries that are no longer in the core's cache.
    log: LogReader,
    read_bytes_max: usize,
    outcomes: Vec<AppliedEntry>,
}

impl ApplyWorker {
    /// Creates a worker that reads uncached entries from `log`.
    #[must_use]
    pub fn new(log: LogReader) -> ApplyWorker {
        ApplyWorker { log, read_bytes_max: READ_BYTES_MAX, outcomes: Vec::new() }
    }

    /// Limits the bytes of entries that are read from disk at a time.
    #[must_use]
    pub fn reading_up_to(self, read_bytes_max: usize) -> ApplyWorker {
        ApplyWorker { read_bytes_max, ..self }
    }

    /// Applies the job and calls its waiters. Returns the last applied index.
    ///
    /// `publish` is called with the entries of each batch before any of their waiters, so a client
    /// that has received its response also finds its write in the state.
    ///
    /// # Errors
    /// All errors are fatal: the state of the batch is unknown until the next start.
    pub fn apply<E: Engine>(
        &mut self,
        machine: &mut StateMachine<E>,
        job: ApplyJob,
        mut publish: impl FnMut(&StateMachine<E>, &[Entry]),
    ) -> Result<LogIndex, NodeFailure> {
        let mut waiters = Waiters { proposed: job.waiters.into(), forwarded: job.forwarded };
        let index = match job.entries {
            ApplyEntries::Cached(entries) => self.apply_entries(machine, &entries, &mut waiters, &mut publish)?,
            ApplyEntries::OnDisk(LogRange { mut first, last }) => {
                while first <= last {
                    let range = LogRange { first, last };
                    let entries = self.log.entries(range, self.read_bytes_max).map_err(NodeFailure::Log)?;
                    first = self.apply_entries(machine, &entries, &mut waiters, &mut publish)?.next();
                }
                last
            }
        };
        let left = waiters.proposed.len();
        assert!(left == 0, "{left} waiters wait for entries that were not in their job");
        Ok(index)
    }

    fn apply_entries<E: Engine>(
        &mut self,
        machine: &mut StateMachine<E>,
        entries: &[Entry],
        waiters: &mut Waiters,
        publish: &mut impl FnMut(&StateMachine<E>, &[Entry]),
    ) -> Result<LogIndex, NodeFailure> {
        let last = entries
            .last()
            .expect("an apply run has entries: the core hands out no empty range, the log reads at least one");
        let mut rest = entries;
        while !rest.is_empty() {
            self.outcomes.clear();
            machine.apply_prefix(rest, &mut self.outcomes).map_err(NodeFailure::State)?;
            let (run, later) = rest.split_at(self.outcomes.len());
            rest = later;
            publish(machine, run);
            for (entry, applied) in run.iter().zip(self.outcomes.drain(..)) {
                assert_eq!(entry.index, applied.index, "outcomes come in the order of the entries");
                waiters.answer(entry, applied, machine.revision());
            }
        }
        Ok(last.index)
    }
}

/// The clients that wait for the entries of a job.
struct Waiters {
    proposed: VecDeque<EntryWaiters>,
    forwarded: Option<PendingWrites>,
}

impl Waiters {
    fn answer(&mut self, entry: &Entry, applied: AppliedEntry, revision: u64) {
        if let Some(waiting) = self.proposed.pop_front_if(|waiting| waiting.position.index == entry.index) {
            if waiting.position.term == entry.term {
                let counts = (waiting.waiters.len(), applied.results.len());
                assert_eq!(counts.0, counts.1, "each command of entry {} has one waiter", entry.index);
                let work = applied.work.into_iter().chain(std::iter::repeat(0));
                for ((waiter, outcome), work) in waiting.waiters.into_iter().zip(applied.results).zip(work) {
                    waiter(Ok(WriteOutcome { index: entry.index, revision, outcome, work }));
                }
                return;
            }
            // Another leader's entry was committed at this index, so these commands were certainly not
            // applied.
            waiting.waiters.into_iter().for_each(|waiter| waiter(Err(WriteRefusal::NotLeader { leader: None })));
        }
        if let Some(forwarded) = &self.forwarded {
            forwarded.answer(entry, revision, applied.results);
        }
    }
}
