//! Lets old entries leave no trace in the log's files (`docs/decisions/0037-purge.md`).
//!
//! Compaction only renames a segment, and a reused segment keeps its old bytes behind the last record. A purge
//! therefore continues the log in a new file, and removes the earlier segments instead of recycling them.

use super::SegmentedLog;
use crate::wal::encode::Part;
use crate::wal::error::LogError;
use crate::wal::factory::Successor;

/// The steps of a purge, in order. A compaction of all entries that were written before them completes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PurgeStep {
    /// Removes the spare files, and begins to create a new segment in the background.
    Prepare,
    /// Continues the log in that segment.
    Roll,
}

impl SegmentedLog {
    pub(super) fn purge_step(&mut self, step: PurgeStep) -> Result<(), LogError> {
        self.shared.poison.check()?;
        let active = self.segments.back().map_or(0, |segment| segment.header.sequence);
        match step {
            PurgeStep::Prepare => {
                self.purged_through = active;
                self.maintenance.discard_spares();
                self.maintenance.prepare(Successor::same(self.segments.back()));
            }
            PurgeStep::Roll => {
                if active <= self.purged_through {
                    let (hard_state, last) = {
                        let contents = self.shared.contents();
                        (contents.hard_state, contents.last)
                    };
                    // A segment becomes part of the log with its first write.
                    self.commit_in(true, vec![Part::HardState(hard_state)], last)?;
                }
                self.recycle();
                self.maintenance.wait();
            }
        }
        self.shared.poison.check()
    }
}
