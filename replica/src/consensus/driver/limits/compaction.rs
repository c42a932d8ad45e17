//! Automatic compaction: the leader proposes to discard old revisions, by count or by age.
//!
//! Retention by count keeps the newest revisions. Retention by age keeps everything that was
//! readable at some moment within the configured age. To find these revisions, each node regularly
//! records its newest revision together with the time. The record that has just reached the
//! configured age names the oldest revision to keep. All nodes keep these records, so a new leader
//! need not wait to collect them. A node that has just started discards nothing by age until its
//! records are old enough. If both a count and an age are configured, a revision is kept if either
//! setting keeps it.
//!
//! A compaction costs a log entry and a flush on every node. It is therefore proposed only when it
//! discards at least a tenth of the retained history. Between compactions, the history can thus be
//! up to a tenth longer than configured.
//!
//! Ages are measured by the driver's monotonic clock, so setting the wall clock discards nothing.

use super::quota::Quota;
use crate::consensus::driver::{Driver, Host};
use raft::{Instant, Role, Term};
use std::collections::VecDeque;
use std::time::Duration;
use storage::internal::Command;
use storage::state::FORMAT_WITH_TRANSACTIONS;

/// The number of compactions, and of recorded revisions, per retention period.
const STEPS: u32 = 10;

/// How much history is kept, and how much space the state may take. `None` means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SpaceLimits {
    /// The maximum size of the state in bytes, on disk and in unflushed memtables.
    pub quota_bytes: Option<u64>,
    /// How many revisions are kept.
    pub keep_revisions: Option<u64>,
    /// How long a revision stays readable.
    pub keep_age: Option<Duration>,
}

/// The size and revisions of the state at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceSample {
    /// Bytes on disk and in unflushed memtables.
    pub bytes: u64,
    /// The newest revision.
    pub revision: u64,
    /// The oldest readable revision; zero if all are readable.
    pub compacted: u64,
}

/// The driver's view of space and history.
#[derive(Debug)]
pub(in crate::consensus::driver) struct Space {
    pub(in crate::consensus::driver) quota: Quota,
    compaction: Compaction,
}

impl Space {
    pub(in crate::consensus::driver) fn new(limits: SpaceLimits) -> Space {
        let SpaceLimits { quota_bytes, keep_revisions, keep_age } = limits;
        let compaction = Compaction { keep_revisions, keep_age, samples: VecDeque::new(), last_proposed: None };
        Space { quota: Quota::new(quota_bytes), compaction }
    }
}

#[derive(Debug)]
struct Compaction {
    keep_revisions: Option<u64>,
    keep_age: Option<Duration>,
    /// Records of the newest revision at a point in time, oldest first.
    samples: VecDeque<(Instant, u64)>,
    /// The last proposed revision, and the term of that proposal.
    last_proposed: Option<(u64, Term)>,
}

impl Compaction {
    fn record_sample(&mut self, now: Instant, revision: u64) {
        let Some(age) = self.keep_age else { return };
        if self.samples.back().is_some_and(|(at, _)| now.since(*at) < age / STEPS) {
            return;
        }
        self.samples.push_back((now, revision));
        // Of all records that are old enough, only the last is needed.
        while self.samples.get(1).is_some_and(|(at, _)| now.since(*at) >= age) {
            self.samples.pop_front();
        }
    }

    /// The revision to compact to, if it is worth a log entry.
    fn due(&self, now: Instant, sample: &SpaceSample, term: Term) -> Option<u64> {
        let by_number = self.keep_revisions.map(|keep| sample.revision.saturating_sub(keep));
        let by_age = self.keep_age.map(|age| {
            let old_enough = self.samples.iter().take_while(|(at, _)| now.since(*at) >= age);
            old_enough.last().map_or(0, |(_, revision)| *revision)
        });
        let target = match (by_number, by_age) {
            (Some(number), Some(age)) => number.min(age),
            (Some(target), None) | (None, Some(target)) => target,
            (None, None) => return None,
        };
        let last_proposed =
            self.last_proposed.filter(|(_, asked_in)| *asked_in == term).map_or(0, |(revision, _)| revision);
        let gained = target.saturating_sub(sample.compacted.max(last_proposed));
        let least = match (self.keep_revisions, self.keep_age) {
            // The records are already a tenth of the retention period apart.
            (_, Some(_)) => 1,
            (keep, None) => keep.map_or(1, |keep| keep / u64::from(STEPS)).max(1),
        };
        (gained >= least).then_some(target)
    }
}

impl<H: Host> Driver<H> {
    /// Records a new sample, and proposes a compaction if this node is the leader and one is due.
    pub(in crate::consensus::driver) fn on_space(&mut self, now: Instant, sample: SpaceSample) {
        self.space.quota.sampled(sample.bytes);
        self.retention.state_bytes = sample.bytes;
        self.space.compaction.record_sample(now, sample.revision);
        let status = self.node.status();
        let (leads, term) = (status.role == Role::Leader, status.term);
        if !leads || self.formats.in_effect < FORMAT_WITH_TRANSACTIONS {
            return;
        }
        let Some(revision) = self.space.compaction.due(now, &sample, term) else { return };
        tracing::info!(revision, oldest = sample.compacted, newest = sample.revision, "compacting old revisions");
        // The next sample shows whether the compaction was applied. If the proposal is rejected, it
        // is repeated at that sample.
        if self.propose_internal(now, &Command::Compact { revision }).is_some() {
            self.space.compaction.last_proposed = Some((revision, term));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Term = Term(1);

    fn at(seconds: u64) -> Instant {
        Instant::ORIGIN + Duration::from_secs(seconds)
    }

    fn compaction(keep_revisions: Option<u64>, keep_age: Option<Duration>) -> Compaction {
        Space::new(SpaceLimits { quota_bytes: None, keep_revisions, keep_age }).compaction
    }

    fn sample(revision: u64, compacted: u64) -> SpaceSample {
        SpaceSample { bytes: 0, revision, compacted }
    }

    #[test]
    fn the_last_revisions_are_kept_and_a_tenth_more_at_most() {
        let kept = compaction(Some(1000), None);
        assert_eq!(kept.due(at(0), &sample(1099, 0), TERM), None);
        assert_eq!(kept.due(at(0), &sample(1100, 0), TERM), Some(100));
        assert_eq!(kept.due(at(0), &sample(1199, 100), TERM), None);
        assert_eq!(kept.due(at(0), &sample(5000, 100), TERM), Some(4000));
    }

    #[test]
    fn what_was_readable_within_the_age_is_kept() {
        let mut kept = compaction(None, Some(Duration::from_secs(100)));
        let mut due_at = Vec::new();
        let mut compacted = 0;
        // One revision a second.
        for second in 0..1000 {
            kept.record_sample(at(second), second);
            if let Some(target) = kept.due(at(second), &sample(second, compacted), TERM) {
                assert!(target + 100 <= second, "{target} at {second}");
                assert!(target + 111 >= second, "{target} at {second}");
                compacted = target;
                due_at.push(second);
            }
            assert!(kept.samples.len() <= 12, "{} samples", kept.samples.len());
        }
        assert_eq!(due_at.first(), Some(&110), "at revision 0 nothing could be discarded");
        assert!(due_at.windows(2).all(|pair| pair[1] - pair[0] >= 10), "{due_at:?}");
    }

    #[test]
    fn with_number_and_age_what_either_keeps_is_kept() {
        let mut kept = compaction(Some(10), Some(Duration::from_secs(100)));
        kept.record_sample(at(0), 50);
        assert_eq!(kept.due(at(99), &sample(1000, 0), TERM), None, "nothing is known that is old enough");
        assert_eq!(kept.due(at(100), &sample(1000, 0), TERM), Some(50));
        assert_eq!(kept.due(at(100), &sample(55, 0), TERM), Some(45));
    }

    #[test]
    fn what_was_asked_for_is_asked_for_again_only_by_the_next_leader() {
        let mut kept = compaction(Some(10), None);
        kept.last_proposed = Some((90, TERM));
        assert_eq!(kept.due(at(0), &sample(100, 0), TERM), None);
        assert_eq!(kept.due(at(0), &sample(100, 0), Term(2)), Some(90));
        assert_eq!(kept.due(at(0), &sample(110, 0), TERM), Some(100));
    }

    #[test]
    fn without_settings_everything_is_kept() {
        assert_eq!(compaction(None, None).due(at(1 << 30), &sample(u64::MAX, 0), TERM), None);
    }
}
