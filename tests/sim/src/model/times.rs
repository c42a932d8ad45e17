//! The cluster times of revisions, as far as compaction by age depends on them.

use raft::Term;
use storage::state::{AGE_STEPS, RESOLUTION_MS};

#[derive(Debug, Default)]
pub(super) struct Times {
    term: Term,
    clock: Clock,
    /// The cluster time of every revision since the clock was first set, at the end of each entry.
    revisions: Vec<(u64, u64)>,
    /// The time that further revisions share, unless the next revision needs its own.
    shared_ms: Option<u64>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Clock {
    #[default]
    NeverSet,
    Unknown,
    Set {
        is_confirmed: bool,
    },
}

impl Times {
    pub(super) fn begin_entry(&mut self, term: Term) {
        if std::mem::replace(&mut self.term, term) != term && matches!(self.clock, Clock::Set { .. }) {
            (self.clock, self.shared_ms) = (Clock::Unknown, None);
        }
    }

    pub(super) fn set_clock(&mut self, is_confirmed: bool, revision: u64, now_ms: u64) {
        match std::mem::replace(&mut self.clock, Clock::Set { is_confirmed }) {
            Clock::NeverSet => self.revisions.push((revision, now_ms)),
            Clock::Set { is_confirmed: was_confirmed } if was_confirmed || !is_confirmed => self.shared_ms = None,
            Clock::Unknown | Clock::Set { .. } => {}
        }
    }

    pub(super) fn end_entry(&mut self, revision: u64, now_ms: u64) {
        if self.revisions.last().is_some_and(|(last, _)| *last < revision) {
            let time_ms = self.shared_ms.filter(|shared_ms| now_ms < shared_ms + RESOLUTION_MS).unwrap_or(now_ms);
            self.shared_ms = Some(time_ms);
            self.revisions.push((revision, time_ms));
        }
    }

    /// Returns the newest revision that has certainly reached this age, or zero.
    pub(super) fn older_than(&self, age_ms: u64, now_ms: u64) -> u64 {
        let step_ms = (age_ms / AGE_STEPS).max(1);
        let cutoff_ms = now_ms.saturating_sub(age_ms) / step_ms * step_ms;
        self.revisions
            .iter()
            .rfind(|(_, time_ms)| time_ms + RESOLUTION_MS <= cutoff_ms)
            .map_or(0, |(revision, _)| *revision)
    }
}
