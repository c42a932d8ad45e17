//! Applies the commands that date the history, and that discard parts of it.

use crate::payload::HistoryCommand;
use crate::state::apply::Run;
use crate::state::apply::rows::Writer;
use crate::state::engine::Engine;
use crate::state::error::StateError;
use crate::state::outcome::Outcome;
use crate::state::tables::times::{Mark, Rows};

/// Compaction by age advances in this many steps for each retention period, because each step costs a flush.
pub const AGE_STEPS: u64 = 20;

impl<E: Engine> Run<'_, E> {
    pub(in crate::state::apply) fn maintain_history(&mut self, command: HistoryCommand) -> Result<Outcome, StateError> {
        let now = Mark { revision: self.progress.revision, time_ms: self.cluster_meta.time_ms };
        match command {
            HistoryCommand::SetClock { offset_ms, is_confirmed } => {
                self.times.set_clock(
                    self.progress.applied.index.next(),
                    now,
                    offset_ms,
                    is_confirmed,
                    &mut self.writer,
                );
            }
            HistoryCommand::CompactOlder { age_ms, keep_revisions } => {
                let cutoff_ms = now.time_ms.saturating_sub(age_ms);
                let cutoff_ms = cutoff_ms - cutoff_ms % (age_ms / AGE_STEPS).max(1);
                let by_age = self.times.written_by(self.engine, cutoff_ms, now.revision)?;
                let revision = by_age.min(now.revision.saturating_sub(keep_revisions));
                if revision > self.cluster_meta.compacted {
                    return self.compact(revision);
                }
            }
            HistoryCommand::ForgetResponses => self.forget_responses()?,
        }
        Ok(Outcome::HistoryMaintained)
    }
}

impl<E: Engine> Rows for Writer<'_, E> {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.meta(key, value);
    }

    fn remove(&mut self, key: &[u8]) {
        self.remove_meta(key);
    }
}
