//! Checks the times of revisions against the simulator's true time.
//!
//! The times never decrease, and each time leads back to its revision, whatever the clocks do. While the
//! monotonic clocks are exact, a time must also lie between the proposal of its entry and the moment at which
//! the entry was first applied. If one wall clock is wrong, that is required wherever a majority has confirmed
//! the leader's clock or has corrected it.

use crate::counters::Counters;
use crate::environment::schedule::{EPOCH_MS, Time};
use protocol::kv::milliseconds;
use raft::{Entry, EntryKind, LogPosition, Term};
use std::collections::BTreeMap;
use storage::payload::{BatchDecoder, Command, HistoryCommand};
use storage::state::{MemoryEngine, StateReader};

/// "About a second".
const TOLERANCE_MS: u64 = 1_000;

#[derive(Default)]
pub(crate) struct TrueTimes {
    /// The earliest time at which each entry may have been put together.
    proposed: BTreeMap<LogPosition, Time>,
    written: Vec<Written>,
    /// The term of the last entry, and the revisions whose leader has not set or confirmed its clock yet.
    open: (Term, usize),
    is_confirmed: bool,
    revision: u64,
}

struct Written {
    revision: u64,
    earliest: Time,
    latest: Time,
    is_confirmed: bool,
}

impl TrueTimes {
    pub(crate) fn proposed(&mut self, since: Time, entries: &[Entry]) {
        for entry in entries {
            self.proposed.entry(entry.position()).or_insert(since);
        }
    }

    /// Records the next entry, and the revision after it.
    pub(crate) fn applied(&mut self, now: Time, entry: &Entry, revision: u64) {
        if entry.term != self.open.0 {
            (self.open, self.is_confirmed) = ((entry.term, self.written.len()), false);
        }
        let batch = BatchDecoder::new(&entry.payload);
        // A batch without a time is dated only when some leader sets the clock.
        if std::mem::replace(&mut self.revision, revision) < revision && batch.time_ms().is_some() {
            let earliest = self.proposed.get(&entry.position()).copied().unwrap_or(Time::START);
            self.written.push(Written { revision, earliest, latest: now, is_confirmed: self.is_confirmed });
        }
        for item in batch.flatten().filter(|_| entry.kind == EntryKind::Command) {
            if let Command::History(HistoryCommand::SetClock { is_confirmed, .. }) = item.command {
                self.written[self.open.1..].iter_mut().for_each(|written| written.is_confirmed |= is_confirmed);
                (self.open.1, self.is_confirmed) = (self.written.len(), is_confirmed);
            }
        }
    }

    /// `wrong_clocks` is the number of wrong wall clocks, or `None` if any clock may drift or jump.
    pub(crate) fn check(
        &self,
        reader: &StateReader<MemoryEngine>,
        wrong_clocks: Option<usize>,
        counters: &mut Counters,
    ) {
        let timeline = reader.timeline().expect("a state in memory is intact");
        let mut previous_ms = 0;
        for &Written { revision, earliest, latest, is_confirmed } in &self.written {
            let Some(time_ms) = timeline.time_of(revision).expect("a state in memory is intact") else {
                assert!(
                    previous_ms == 0 || timeline.awaits_clock(),
                    "revision {revision} has no time, unlike an earlier one"
                );
                continue;
            };
            assert!(time_ms >= previous_ms, "the time of revision {revision} is before that of an earlier revision");
            previous_ms = time_ms;
            let at = |time_ms| timeline.revision_at(time_ms).expect("a state in memory is intact");
            assert!(
                (at(time_ms).certain >= Some(revision) || revision < reader.compacted_revision())
                    && at(time_ms - 1).certain < Some(revision),
                "revision {revision} is not found at its time"
            );
            counters.add("time: uncertain", at(time_ms - 1).is_uncertain.into());
            if wrong_clocks == Some(0) || (wrong_clocks.is_some() && is_confirmed) {
                let true_ms = |time: Time| EPOCH_MS + milliseconds(time.since(Time::START));
                let possible = true_ms(earliest) - TOLERANCE_MS..=true_ms(latest) + TOLERANCE_MS;
                assert!(
                    possible.contains(&time_ms),
                    "revision {revision} is dated {time_ms}, which is outside {possible:?}"
                );
                // Four clocks are rounded to whole milliseconds on the way.
                let before = at(true_ms(earliest) - 4).certain;
                assert!(
                    wrong_clocks != Some(0) || before < Some(revision),
                    "revision {revision} is found before it was written"
                );
                counters.count(if wrong_clocks == Some(0) {
                    "time: a revision has its true time"
                } else {
                    "time: true despite a wrong clock"
                });
            }
        }
    }
}
