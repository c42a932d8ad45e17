//! Converts cluster time to wall clock time.
//!
//! The cluster time stands still while there is no leader, so its *offset* from the wall clock is constant
//! only within a *period*. Correct offsets never decrease from one period to the next. If the recorded offsets
//! do, a clock was wrong. They are stored as they were recorded, and each reader reconciles them, so that no
//! clock can overwrite what the others have said.
//!
//! The row `periods` has five numbers (8 bytes each) for each period: its first log index, its first mark, the
//! cluster time of its start, its offset in two's complement, and 0 if the offset is not known yet, 1 if it is
//! known, or 2 if it is confirmed. For a disputed offset, the last number is 2 plus the difference of the clocks.

use crate::state::engine::Table;
use crate::state::error::CorruptRow;
use crate::state::tables::meta::take_u64;
use bytes::Bytes;
use raft::LogIndex;
use std::cmp::Reverse;
use std::collections::BTreeMap;

pub(crate) const PERIODS: &[u8] = b"periods";

/// Each election begins a period, and all periods are in one row.
const PERIODS_MAX: usize = 1024;
/// Clocks that differ by no more than this do not contradict each other.
const TOLERANCE_MS: u64 = 1_000;

/// A part of the log with one offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Period {
    pub(crate) first_index: LogIndex,
    pub(crate) first_mark: u64,
    pub(crate) began_ms: u64,
    /// Only the last period can lack it, until its leader has set the clock.
    pub(crate) offset_ms: Option<i64>,
    pub(crate) is_confirmed: bool,
    /// By how much another clock has differed from this unconfirmed offset.
    disputed_ms: u64,
}

impl Period {
    fn dispute(&mut self, by_ms: u64) {
        if self.offset_ms.is_some() && !self.is_confirmed {
            self.disputed_ms = self.disputed_ms.max(by_ms).min(i64::MAX.cast_unsigned());
        }
    }
}

/// The bounds of a wall clock time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Date {
    pub(crate) earliest_ms: u64,
    pub(crate) latest_ms: u64,
}

impl Date {
    /// Whether the bounds are further apart than the error of a correct clock.
    pub(crate) fn is_uncertain(self) -> bool {
        self.latest_ms.abs_diff(self.earliest_ms) > TOLERANCE_MS
    }
}

/// A summary of the periods whose offsets are in doubt. It tells a restore what was learned after its chain had ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Doubt {
    /// The log index at which the first of these periods begins.
    pub first_index: u64,
    /// The log index at which the last of them begins.
    pub last_index: u64,
    /// The largest possible error of their offsets.
    pub by_ms: u64,
    /// Whether a confirmed offset is among them.
    pub includes_confirmed: bool,
}

impl Doubt {
    /// Returns a summary that covers both.
    #[must_use]
    pub fn join(self, other: Doubt) -> Doubt {
        Doubt {
            first_index: self.first_index.min(other.first_index),
            last_index: self.last_index.max(other.last_index),
            by_ms: self.by_ms.max(other.by_ms),
            includes_confirmed: self.includes_confirmed || other.includes_confirmed,
        }
    }

    fn covers(&self, period: &Period) -> bool {
        (self.first_index..=self.last_index).contains(&period.first_index.0)
            && (self.includes_confirmed || !period.is_confirmed)
    }
}

/// A period with its most likely offset, and the bounds of its true offset.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reconciled {
    pub(crate) period: Period,
    pub(crate) doubt_ms: u64,
    least_ms: i64,
    most_ms: i64,
}

impl Reconciled {
    pub(crate) fn doubt(&self) -> Option<Doubt> {
        (self.doubt_ms > 0).then_some(Doubt {
            first_index: self.period.first_index.0,
            last_index: self.period.first_index.0,
            by_ms: self.doubt_ms,
            includes_confirmed: self.period.is_confirmed,
        })
    }

    /// Converts a cluster time within this period. Live reads and restores both depend on this.
    pub(crate) fn date(&self, time_ms: u64) -> Date {
        Date {
            earliest_ms: time_ms.saturating_add_signed(self.least_ms),
            latest_ms: time_ms.saturating_add_signed(self.most_ms),
        }
    }
}

/// All periods, oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct Periods(Vec<Period>);

impl Periods {
    /// Called for the first entry of a term. Returns whether a period begins.
    pub(crate) fn begin_term(&mut self, index: LogIndex, mark: u64, now_ms: u64) -> bool {
        let begins = self.0.last().is_some_and(|period| period.offset_ms.is_some());
        if begins {
            self.begin(index, mark, now_ms);
        }
        begins
    }

    /// Records an offset. Returns whether a period begins.
    pub(crate) fn set_clock(
        &mut self,
        index: LogIndex,
        mark: u64,
        now_ms: u64,
        offset_ms: i64,
        is_confirmed: bool,
    ) -> bool {
        // A leader sets the clock before it knows the clocks of the other voters, and corrects it afterwards.
        let is_replaced = |period: &Period| period.offset_ms.is_none() || (is_confirmed && !period.is_confirmed);
        let begins = !self.0.last().is_some_and(is_replaced);
        if begins {
            self.begin(index, mark, now_ms);
        }
        self.set_last(offset_ms, is_confirmed);
        begins
    }

    /// Records that another clock contradicts the last offset, unless a majority has confirmed it.
    pub(crate) fn dispute(&mut self, by_ms: u64) {
        if let Some(last) = self.0.last_mut() {
            last.dispute(by_ms);
        }
    }

    /// Like [`dispute`](Periods::dispute), for all periods that have begun by this index.
    pub(crate) fn dispute_through(&mut self, index: LogIndex, by_ms: u64) {
        self.0.iter_mut().filter(|period| period.first_index <= index).for_each(|period| period.dispute(by_ms));
    }

    /// Adds a period without an offset. The oldest marks may lose their period, and then serve only compaction.
    fn begin(&mut self, first_index: LogIndex, first_mark: u64, began_ms: u64) {
        if self.0.len() >= PERIODS_MAX {
            let without_marks = self.0.windows(2).position(|pair| pair[0].first_mark == pair[1].first_mark);
            self.0.remove(without_marks.unwrap_or(0));
        }
        self.0.push(Period { first_index, first_mark, began_ms, offset_ms: None, is_confirmed: false, disputed_ms: 0 });
    }

    fn set_last(&mut self, offset_ms: i64, is_confirmed: bool) {
        let last = self.0.last_mut().expect("a period has begun");
        *last = Period { offset_ms: Some(offset_ms), is_confirmed, disputed_ms: 0, ..*last };
    }

    pub(super) fn remove_before(&mut self, mark: u64) {
        let begun = self.0.partition_point(|period| period.first_mark <= mark);
        self.0.drain(..begun.saturating_sub(1));
    }

    /// Returns the periods with the bounds of their offsets. Neither bound ever decreases. `later` has the doubts
    /// that only periods after these ones show.
    pub(crate) fn reconciled(self, later: &[Doubt]) -> Vec<Reconciled> {
        let mut doubts = self.doubts();
        for (period, doubt_ms) in self.0.iter().zip(&mut doubts) {
            *doubt_ms = later.iter().filter(|it| it.covers(period)).map(|it| it.by_ms).fold(*doubt_ms, u64::max);
        }
        let bound = |(period, doubt_ms): (Period, u64)| Reconciled {
            period,
            doubt_ms,
            least_ms: period.offset_ms.map_or(i64::MIN, |offset| offset.saturating_sub_unsigned(doubt_ms)),
            most_ms: period.offset_ms.map_or(i64::MAX, |offset| offset.saturating_add_unsigned(doubt_ms)),
        };
        let mut all: Vec<Reconciled> = self.most_likely().into_iter().zip(doubts).map(bound).collect();
        for later in 1..all.len() {
            all[later].least_ms = all[later].least_ms.max(all[later - 1].least_ms);
        }
        for later in (1..all.len()).rev() {
            all[later - 1].most_ms = all[later - 1].most_ms.min(all[later].most_ms);
        }
        all
    }

    /// Returns by how much each offset is disputed, or contradicted by an offset that deserves as much trust.
    fn doubts(&self) -> Vec<u64> {
        let trust = |position: usize| {
            let period = &self.0[position];
            (period.is_confirmed, period.disputed_ms == 0)
        };
        let contradiction = |one: usize, other: usize| {
            let decrease = self.0[one.min(other)].offset_ms?.saturating_sub(self.0[one.max(other)].offset_ms?);
            u64::try_from(decrease).ok().filter(|by_ms| *by_ms > TOLERANCE_MS && trust(other) >= trust(one))
        };
        let all = 0..self.0.len();
        let doubt =
            |one| all.clone().filter_map(|other| contradiction(one, other)).fold(self.0[one].disputed_ms, u64::max);
        all.clone().map(doubt).collect()
    }

    /// Returns the periods with offsets that never decrease.
    ///
    /// Where offsets contradict each other, a confirmed offset wins, then the latest one, and then the one that
    /// was in use for longer. The loser gets the nearest offset that fits between its neighbours.
    fn most_likely(self) -> Vec<Period> {
        let mut periods = self.0;
        let offsets: Vec<i64> = periods.iter().map_while(|period| period.offset_ms).collect();
        let duration_ms = |position: usize| match periods[..offsets.len()].get(position + 1) {
            Some(next) => next.began_ms.saturating_sub(periods[position].began_ms),
            None => u64::MAX,
        };
        let mut by_trust: Vec<usize> = (0..offsets.len()).collect();
        by_trust.sort_by_key(|position| {
            Reverse((
                periods[*position].is_confirmed,
                periods[*position].disputed_ms == 0,
                duration_ms(*position),
                *position,
            ))
        });
        let mut settled = BTreeMap::new();
        for may_change in [false, true] {
            for &position in &by_trust {
                let least = settled.range(..=position).next_back().map_or(i64::MIN, |(_, offset)| *offset);
                let most = settled.range(position..).next().map_or(i64::MAX, |(_, offset)| *offset);
                if may_change || (least..=most).contains(&offsets[position]) {
                    settled.insert(position, offsets[position].clamp(least, most));
                }
            }
        }
        settled.into_iter().for_each(|(position, offset)| periods[position].offset_ms = Some(offset));
        periods
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let numbers = |period: &Period| {
            let Period { first_index, first_mark, began_ms, offset_ms, is_confirmed, disputed_ms } = *period;
            let certainty = if is_confirmed || disputed_ms > 0 { 2 + disputed_ms } else { offset_ms.is_some().into() };
            [first_index.0, first_mark, began_ms, offset_ms.unwrap_or(0).cast_unsigned(), certainty]
        };
        self.0.iter().flat_map(numbers).flat_map(u64::to_be_bytes).collect()
    }

    pub(crate) fn decode(row: Option<Bytes>) -> Result<Periods, CorruptRow> {
        let mut rest = row.as_deref().unwrap_or_default();
        let mut periods = Vec::new();
        while !rest.is_empty() {
            let mut next = || take_u64(&mut rest).map_err(|cause| CorruptRow::new(Table::Meta, PERIODS, cause));
            let [index, first_mark, began_ms, offset, certainty] = [next()?, next()?, next()?, next()?, next()?];
            let offset_ms = (certainty > 0).then_some(offset.cast_signed());
            periods.push(Period {
                first_index: LogIndex(index),
                first_mark,
                began_ms,
                offset_ms,
                is_confirmed: certainty == 2,
                disputed_ms: certainty.saturating_sub(2),
            });
        }
        Ok(Periods(periods))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each period is given by its offset, its duration, and whether it is confirmed.
    fn reconciled(given: &[(i64, u64, bool)]) -> Vec<i64> {
        let mut periods = Periods::default();
        given.iter().fold(0, |now, &(offset, duration, is_confirmed)| {
            periods.begin(LogIndex(now), now, now);
            periods.set_last(offset, is_confirmed);
            now + duration
        });
        let stored = Periods::decode(Some(periods.encode().into())).unwrap();
        stored.most_likely().iter().map(|period| period.offset_ms.unwrap()).collect()
    }

    #[test]
    fn a_wrong_clock_spoils_no_other_period() {
        for wrong in [-9_000, 9_000] {
            let alone = [(0, 50, false), (wrong, 40, false), (0, 1, false), (70, 1, false)];
            assert_eq!(reconciled(&alone), [0, 0, 0, 70]);
            assert_eq!(reconciled(&[(0, 1, true), (wrong, 500, false), (0, 1, true)]), [0, 0, 0]);
        }
        assert_eq!(reconciled(&[(0, 1, true), (-9_000, 500, false)]), [0, 0]);
    }

    #[test]
    fn a_clock_that_is_corrected_moves_the_past() {
        assert_eq!(reconciled(&[(3_600, 500, true), (0, 1, true)]), [0, 0]);
    }

    #[test]
    fn periods_without_marks_make_way_first() {
        let mut periods = Periods::default();
        let begin = |periods: &mut Periods, mark| {
            periods.begin(LogIndex(1), mark, 0);
            periods.0[0].first_mark
        };
        assert!((0..3_000).all(|round| begin(&mut periods, round.min(5)) == 0));
        assert_eq!((6..3_000).map(|mark| begin(&mut periods, mark)).last(), Some(3_000 - PERIODS_MAX as u64));
    }
}
