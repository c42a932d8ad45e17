//! Remembers which revision was the newest at which time, for early compaction.
//!
//! The records do not depend on the retention, so a new retention can use them at once. They are
//! thinned out as they age: two neighbors are at most a tenth of their age apart. Ten years need fewer
//! than 400 records.

use raft::Instant;
use std::time::Duration;

/// The inverse of the share of their age by which two records may be apart.
const STEPS: u32 = 10;

/// Records of the newest revision at a point in time, oldest first.
#[derive(Debug, Default)]
pub(super) struct RevisionTimes(Vec<(Instant, u64)>);

impl RevisionTimes {
    pub(super) fn record(&mut self, now: Instant, revision: u64) {
        let records = &mut self.0;
        records.push((now, revision));
        let mut middle = 1;
        while let Some((later, _)) = records.get(middle + 1) {
            if later.since(records[middle - 1].0) <= now.since(*later) / STEPS {
                records.remove(middle);
            } else {
                middle += 1;
            }
        }
    }

    /// Returns a revision that was the newest at least `age` ago, or zero if no record is old enough.
    pub(super) fn revision_before(&self, now: Instant, age: Duration) -> u64 {
        let old_enough = self.0.iter().take_while(|(at, _)| now.since(*at) >= age);
        old_enough.last().map_or(0, |(_, revision)| *revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_age_is_known_to_within_a_tenth_from_few_records() {
        let mut times = RevisionTimes::default();
        let at = |second| Instant::ORIGIN + Duration::from_secs(second);
        // One revision a second.
        (0..=100_000).for_each(|second| times.record(at(second), second));
        for age in [1, 60, 1000, 86_400] {
            let found = 100_000 - times.revision_before(at(100_000), Duration::from_secs(age));
            assert!((age..=age + age / 10).contains(&found), "{found} for {age}");
        }
        assert!(times.0.len() < 200, "{} records", times.0.len());
    }
}
