//! Applies the commands that date the history, and that discard parts of it.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::payload::{CompactionCause, HistoryCommand};
use crate::state::apply::Run;
use crate::state::apply::rows::Writer;
use crate::state::engine::Engine;
use crate::state::error::StateError;
use crate::state::outcome::Outcome;
use crate::state::tables::restrictions::past::{Hold, PAST, Past};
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
                self.identify_history();
            }
            HistoryCommand::CompactOlder { age_ms, keep_revisions } => {
                let cutoff_ms = now.time_ms.saturating_sub(age_ms);
                let cutoff_ms = cutoff_ms - cutoff_ms % (age_ms / AGE_STEPS).max(1);
                let by_age = self.times.written_by(self.engine, cutoff_ms, now.revision)?;
                let revision = by_age.min(now.revision.saturating_sub(keep_revisions));
                return self.compact_unheld(revision, CompactionCause::Age);
            }
            HistoryCommand::ForgetResponses => self.forget_responses()?,
            HistoryCommand::CompactUnheld { revision, cause } => return self.compact_unheld(revision, cause),
            HistoryCommand::DisputeClock { by_ms } => self.times.dispute(by_ms, &mut self.writer),
            HistoryCommand::Hold { id, revision, ttl_ms, is_firm } => {
                let compacted = self.cluster_meta.compacted;
                if revision < compacted {
                    return Ok(Outcome::RevisionCompacted { requested: revision, compacted });
                }
                let hold = Hold { id, revision, until_ms: now.time_ms.saturating_add(ttl_ms), is_firm };
                self.change_past(|past| past.hold(hold, now.time_ms));
            }
        }
        Ok(Outcome::HistoryMaintained)
    }

    /// Gives the history an ID, unless it has one. Two histories differ in the wall clock time of their first leader.
    fn identify_history(&mut self) {
        if self.restrictions.past.id == 0 {
            let id = xxh3_64(&self.writer.hash()).max(1);
            let identified_at = self.progress.revision;
            self.change_past(|past| (past.id, past.identified_at) = (id, identified_at));
        }
    }

    pub(in crate::state::apply) fn change_past(&mut self, change: impl FnOnce(&mut Past)) {
        if self.writer.rules.records_past {
            change(&mut Arc::make_mut(self.restrictions).past);
            self.writer.meta(PAST, &self.restrictions.past.encode());
        }
    }

    /// The leader has checked the holds too, but another hold may have entered the log since.
    fn compact_unheld(&mut self, revision: u64, cause: CompactionCause) -> Result<Outcome, StateError> {
        let revision = revision.min(Hold::limit(&self.restrictions.past.holds, self.cluster_meta.time_ms, cause));
        if revision > self.cluster_meta.compacted {
            self.compact(revision, cause)
        } else {
            Ok(Outcome::HistoryMaintained)
        }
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
