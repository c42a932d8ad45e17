//! Writes batches to the log. The caller provides the thread.
//!
//! When a call to the worker returns, its changes to the log are durable. The return value is the
//! driver's next input. The server's log thread calls the worker for everything in the thread's
//! queue. The simulator calls the worker when the write ends in simulated time.

use crate::consensus::driver::{Input, PersistJob};
use crate::errors::failure::NodeFailure;
use raft::{InstallSnapshot, Load, LogIndex, LogPosition};
use storage::wal::{LogError, LogReader, LogStore, LogWrite, PurgeStep};

/// Owns the log. After an error nothing more may be written, and the node stops: a retried fsync
/// can report success for data that is lost.
#[derive(Debug)]
pub struct LogWorker<L> {
    log: L,
}

impl<L: LogStore> LogWorker<L> {
    /// Creates a worker that owns `log`.
    pub fn new(log: L) -> LogWorker<L> {
        LogWorker { log }
    }

    /// Writes all collected jobs, at least one, with one flush. Leaves the list empty.
    ///
    /// # Errors
    /// All errors are fatal.
    pub fn write(&mut self, gathered: &mut Vec<PersistJob>) -> Result<Input, LogError> {
        let mark = gathered.iter().rev().find_map(|job| job.mark);
        let hard_state_sequence = gathered.last().expect("gathering starts with one write").hard_state_sequence;
        let writes: Vec<LogWrite> =
            gathered.drain(..).map(|job| LogWrite { hard_state: job.hard_state, entries: job.entries }).collect();
        self.log.write(&writes)?;
        Ok(Input::Durable { mark, hard_state_sequence, log_bytes: self.log.bytes() })
    }

    /// Checks that the next start would find what this worker has written. The caller repeats this
    /// check at short intervals, and passes no further results to the driver if it fails.
    ///
    /// # Errors
    /// All errors are fatal.
    pub fn check_files(&mut self) -> Result<(), NodeFailure> {
        let displaced = self.log.find_displaced().map_err(NodeFailure::Log)?;
        displaced.map_or(Ok(()), |file| Err(NodeFailure::Displaced { file }))
    }

    /// Drops the log up to `position`.
    ///
    /// # Errors
    /// All errors are fatal.
    pub fn compact(&mut self, position: LogPosition) -> Result<Input, LogError> {
        self.log.compact(position)?;
        Ok(Input::Compacted { position, log_bytes: self.log.bytes() })
    }

    /// Returns the input that makes the driver drop an old segment, if the last check has missed one.
    pub fn lost_segment(&self) -> Option<Input> {
        self.log.lacks_old_segment().then_some(Input::LogDamaged)
    }

    /// Does a step of a purge.
    ///
    /// # Errors
    /// All errors are fatal.
    pub fn purge(&mut self, step: PurgeStep) -> Result<Input, LogError> {
        self.log.purge(step)?;
        Ok(Input::PurgeStepDone { log_bytes: self.log.bytes() })
    }

    /// Starts the log after an installed snapshot. When this returns, state and log are consistent,
    /// and the installation's marker may be removed.
    ///
    /// # Errors
    /// All errors are fatal.
    pub fn start_after(&mut self, install: InstallSnapshot) -> Result<Input, LogError> {
        let InstallSnapshot { position, keep_suffix } = install;
        if keep_suffix {
            self.log.compact(position)?
        } else {
            self.log.reset(position)?
        }
        Ok(Input::SnapshotInstalled { position, log_bytes: self.log.bytes() })
    }
}

/// Reads entries for a follower, and returns the driver's next inputs.
///
/// # Errors
/// When the disk fails, or an entry is damaged that the node has yet to apply. All errors are fatal.
pub fn load(log: &LogReader, load: Load, applied: LogIndex) -> Result<Vec<Input>, LogError> {
    let loaded = |entries| Input::Loaded { peer: load.peer, entries };
    match log.without_poisoning().entries(load.entries, load.bytes_max) {
        Ok(entries) => Ok(vec![loaded(entries)]),
        // The entries were discarded or replaced in the meantime. The core asks again if it still needs them.
        Err(LogError::Compacted { .. } | LogError::NotWritten { .. }) => Ok(vec![loaded(Vec::new())]),
        Err(LogError::Damaged { .. }) if load.entries.first <= applied => {
            Ok(vec![Input::LogDamaged, loaded(Vec::new())])
        }
        Err(error) => Err(error),
    }
}
