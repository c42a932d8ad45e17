//! Converts cluster time to wall clock time.
//!
//! The cluster time stands still while there is no leader, so its *offset* from the wall clock is constant
//! only within a *period*. Correct offsets never decrease from one period to the next. If the recorded offsets
//! do, a clock was wrong. They are stored as they were recorded, and each reader reconciles them, so that no
//! clock can overwrite what the others have said.
//!
//! The row `periods` has five numbers (8 bytes each) for each period: its first log index, its first mark, the
//! cluster time of its start, its offset in two's complement, and 0 if the offset is not known yet, 1 if it is
//! known, or 2 if it is confirmed.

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

/// A part of the log with one offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Period {
    pub(crate) first_index: LogIndex,
    pub(crate) first_mark: u64,
    pub(crate) began_ms: u64,
    /// Only the last period can lack it, until its leader has set the clock.
    pub(crate) offset_ms: Option<i64>,
    pub(crate) is_confirmed: bool,
}

/// All periods, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Periods(Vec<Period>);

impl Periods {
    pub(super) fn last(&self) -> Option<&Period> {
        self.0.last()
    }

    /// Adds a period without an offset. The oldest marks may lose their period, and then serve only compaction.
    pub(super) fn begin(&mut self, first_index: LogIndex, first_mark: u64, began_ms: u64) {
        if self.0.len() >= PERIODS_MAX {
            let without_marks = self.0.windows(2).position(|pair| pair[0].first_mark == pair[1].first_mark);
            self.0.remove(without_marks.unwrap_or(0));
        }
        self.0.push(Period { first_index, first_mark, began_ms, offset_ms: None, is_confirmed: false });
    }

    pub(super) fn set_last(&mut self, offset_ms: i64, is_confirmed: bool) {
        let last = self.0.last_mut().expect("a period has begun");
        *last = Period { offset_ms: Some(offset_ms), is_confirmed, ..*last };
    }

    pub(super) fn remove_before(&mut self, mark: u64) {
        let begun = self.0.partition_point(|period| period.first_mark <= mark);
        self.0.drain(..begun.saturating_sub(1));
    }

    /// Returns the periods with offsets that never decrease.
    ///
    /// Where offsets contradict each other, a confirmed offset wins, then the latest one, and then the one that
    /// was in use for longer. The loser gets the nearest offset that fits between its neighbours.
    pub(crate) fn reconciled(self) -> Vec<Period> {
        let mut periods = self.0;
        let offsets: Vec<i64> = periods.iter().map_while(|period| period.offset_ms).collect();
        let duration_ms = |position: usize| match periods[..offsets.len()].get(position + 1) {
            Some(next) => next.began_ms.saturating_sub(periods[position].began_ms),
            None => u64::MAX,
        };
        let mut by_trust: Vec<usize> = (0..offsets.len()).collect();
        by_trust.sort_by_key(|position| Reverse((periods[*position].is_confirmed, duration_ms(*position), *position)));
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
            let Period { first_index, first_mark, began_ms, offset_ms, is_confirmed } = *period;
            let certainty = u64::from(offset_ms.is_some()) + u64::from(is_confirmed);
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
                is_confirmed: certainty > 1,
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
        stored.reconciled().iter().map(|period| period.offset_ms.unwrap()).collect()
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
