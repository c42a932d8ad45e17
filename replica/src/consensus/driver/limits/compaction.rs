//! Automatic compaction: the leader proposes to discard old revisions, by count or by age.
//!
//! Retention by count keeps the newest revisions. Retention by age keeps everything that was
//! readable at some moment within the configured age. If both a count and an age are configured, a
//! revision is kept if either setting keeps it.
//!
//! The state knows the cluster time of every revision, so the leader only proposes the age, and the state
//! machine finds the revision. Before format 7, and for early compaction, each node relies on its own
//! records of its newest revision instead (`revision_times.rs`). These records begin when the node starts.
//!
//! A compaction costs a log entry and a flush on every node. It is therefore proposed only ten to twenty
//! times per retention period. Between compactions, the history can be up to a tenth longer than
//! configured.
//!
//! With *early compaction*, history gives way when the quota or the disk of a voter is nearly used up.
//! The leader then discards half of the history at a time, and leaves the nodes some time to free
//! the space. Once writes are refused, it discards everything at once. In both cases, revisions stay
//! readable for the minimum age.
//!
//! Ages are measured by monotonic clocks, so setting a wall clock discards nothing. Time without a leader
//! does not count.

use super::quota::Quota;
use super::revision_times::RevisionTimes;
use crate::consensus::driver::{Driver, Host, WriteOutcome, WriteWaiter};
use protocol::internal::milliseconds;
use raft::{Instant, Term};
use std::time::Duration;
use storage::internal::{AGE_STEPS, Command, FORMAT_WITH_TIMES, HistoryCommand, Outcome};
use storage::state::FORMAT_WITH_TRANSACTIONS;

/// The number of compactions while as many revisions are written as are kept.
const STEPS: u64 = 10;
/// A leader proposes the compaction by age at least this often. That also writes the cluster time to the log,
/// which an idle cluster would otherwise lose in a restart.
const AGE_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The time between two early compactions. The last node begins to free space after 14 seconds.
const EARLY_INTERVAL: Duration = Duration::from_secs(20);
/// That time while writes are refused.
const EARLY_INTERVAL_WHEN_FULL: Duration = Duration::from_secs(5);
/// How long an early compaction is reported.
const EARLY_REPORTED_FOR: Duration = Duration::from_secs(3600);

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

/// The limits on space, and how far history may give way to them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::consensus::driver) struct Retention {
    pub(in crate::consensus::driver) limits: SpaceLimits,
    /// How long a revision stays readable when space runs short. `None` disables early compaction.
    pub(in crate::consensus::driver) keep_age_min: Option<Duration>,
}

/// The driver's view of space and history.
#[derive(Debug)]
pub(in crate::consensus::driver) struct Space {
    pub(in crate::consensus::driver) quota: Quota,
    /// Whether the disk of a voter is nearly full.
    pub(in crate::consensus::driver) is_disk_low: bool,
    compaction: Compaction,
}

impl Space {
    pub(in crate::consensus::driver) fn new(limits: SpaceLimits) -> Space {
        let compaction = Compaction { retention: Retention { limits, keep_age_min: None }, ..Compaction::default() };
        Space { quota: Quota::new(limits.quota_bytes), is_disk_low: false, compaction }
    }

    pub(in crate::consensus::driver) fn set_retention(&mut self, retention: Retention) {
        if std::mem::replace(&mut self.compaction.retention, retention) != retention {
            self.quota.set_limit(retention.limits.quota_bytes);
            // The operator has reacted, so the old warning would only mislead.
            self.compaction.early_at = None;
        }
    }

    /// Returns the time since this node's last early compaction, if that was recently.
    pub(in crate::consensus::driver) fn since_early_compaction(&self, now: Instant) -> Option<Duration> {
        self.compaction.early_at.map(|at| now.since(at)).filter(|since| *since < EARLY_REPORTED_FOR)
    }
}

#[derive(Debug, Default)]
struct Compaction {
    retention: Retention,
    times: RevisionTimes,
    /// The last proposed revision, and the term of that proposal.
    last_proposed: Option<(u64, Term)>,
    /// When this node has last proposed an early compaction.
    early_at: Option<Instant>,
    /// When this node has last proposed a compaction by age.
    by_age_at: Option<Instant>,
}

impl Compaction {
    /// The revision to compact to, if it is worth a log entry.
    fn due(&self, now: Instant, sample: &SpaceSample, term: Term) -> Option<u64> {
        let SpaceLimits { keep_revisions, keep_age, .. } = self.retention.limits;
        let by_number = keep_revisions.map(|keep| sample.revision.saturating_sub(keep));
        let by_age = keep_age.map(|age| self.times.revision_before(now, age));
        let target = by_number.into_iter().chain(by_age).min()?;
        let gained = target.saturating_sub(self.compacted(sample, term));
        let least = match (keep_revisions, keep_age) {
            // The records are already far enough apart.
            (_, Some(_)) => 1,
            (keep, None) => keep.map_or(1, |keep| keep / STEPS).max(1),
        };
        (gained >= least).then_some(target)
    }

    /// The revision to compact to while space is short, if an early compaction is due.
    fn due_early(&self, now: Instant, sample: &SpaceSample, term: Term, is_full: bool) -> Option<u64> {
        let allowed = self.times.revision_before(now, self.retention.keep_age_min?);
        let compacted = self.compacted(sample, term);
        let target = if is_full { allowed } else { allowed.min(compacted.midpoint(sample.revision)) };
        let interval = if is_full { EARLY_INTERVAL_WHEN_FULL } else { EARLY_INTERVAL };
        (target > compacted && self.early_at.is_none_or(|at| now.since(at) >= interval)).then_some(target)
    }

    /// The revision up to which the history is compacted, or soon will be.
    fn compacted(&self, sample: &SpaceSample, term: Term) -> u64 {
        let last_proposed = self.last_proposed.filter(|(_, asked_in)| *asked_in == term);
        sample.compacted.max(last_proposed.map_or(0, |(revision, _)| revision))
    }
}

impl<H: Host> Driver<H> {
    /// Proposes to compact the revisions that have exceeded their age, if there is such a limit.
    pub(in crate::consensus::driver) fn compact_by_age(&mut self, now: Instant) {
        let SpaceLimits { keep_age, keep_revisions, .. } = self.space.compaction.retention.limits;
        let is_possible = self.formats.in_effect >= FORMAT_WITH_TIMES && self.has_settled_settings();
        let Some(age) = keep_age.filter(|_| is_possible) else { return };
        let command =
            HistoryCommand::CompactOlder { age_ms: milliseconds(age), keep_revisions: keep_revisions.unwrap_or(0) };
        let waiter: WriteWaiter = Box::new(|result| {
            if let Ok(WriteOutcome { outcome: Outcome::Compacted { revision }, .. }) = result {
                tracing::info!(revision, "compacting old revisions");
            }
        });
        if self.propose_internal_for(now, &Command::History(command), waiter).is_some() {
            self.space.compaction.by_age_at = Some(now);
        }
    }

    /// Records a new sample, and proposes a compaction if this node is the leader and one is due.
    pub(in crate::consensus::driver) fn on_space(&mut self, now: Instant, sample: SpaceSample) {
        self.space.quota.sampled(sample.bytes);
        self.retention.state_bytes = sample.bytes;
        self.space.compaction.times.record(now, sample.revision);
        // A leader that is still applying older entries may not know the retention in effect.
        if !self.has_settled_settings() || self.formats.in_effect < FORMAT_WITH_TRANSACTIONS {
            return;
        }
        let keep_age = self.space.compaction.retention.limits.keep_age;
        let dated_age = keep_age.filter(|_| self.formats.in_effect >= FORMAT_WITH_TIMES);
        if let Some(age) = dated_age.filter(|_| sample.revision > sample.compacted.max(1)) {
            let interval = Duration::from_millis(milliseconds(age) / AGE_STEPS).min(AGE_INTERVAL_MAX);
            if self.space.compaction.by_age_at.is_none_or(|at| now.since(at) >= interval) {
                self.compact_by_age(now);
            }
        }
        let (Space { quota, is_disk_low, compaction }, term) = (&self.space, self.node.status().term);
        let is_full = quota.refusal().is_some();
        let is_short = is_full || *is_disk_low || quota.is_nearly_used();
        let regular = compaction.due(now, &sample, term).filter(|_| dated_age.is_none());
        let early =
            compaction.due_early(now, &sample, term, is_full).filter(|early| is_short && Some(*early) > regular);
        let Some(revision) = early.or(regular) else { return };
        // The next sample shows whether the compaction was applied. If the proposal is rejected, it
        // is repeated at that sample.
        if self.propose_internal(now, &Command::Compact { revision }).is_none() {
            return;
        }
        self.space.compaction.last_proposed = Some((revision, term));
        let SpaceSample { compacted: oldest, revision: newest, .. } = sample;
        if early.is_some() {
            self.space.compaction.early_at = Some(now);
            tracing::warn!(
                revision,
                oldest,
                newest,
                "compacting early, because the disk or the quota is nearly used up"
            );
        } else {
            tracing::info!(revision, oldest, newest, "compacting old revisions");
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
            kept.times.record(at(second), second);
            if let Some(target) = kept.due(at(second), &sample(second, compacted), TERM) {
                assert!(target + 100 <= second, "{target} at {second}");
                assert!(target + 111 >= second, "{target} at {second}");
                compacted = target;
                due_at.push(second);
            }
        }
        assert!((90..=180).contains(&due_at.len()), "ten to twenty compactions in each of nine periods: {due_at:?}");
    }

    #[test]
    fn history_gives_way_by_halves_but_keeps_the_minimum_age() {
        let mut kept = compaction(None, Some(Duration::from_secs(86_400)));
        kept.times.record(at(0), 900);
        assert_eq!(kept.due_early(at(300), &sample(1000, 0), TERM, true), None, "it is switched off");
        kept.retention.keep_age_min = Some(Duration::from_secs(300));
        assert_eq!(kept.due_early(at(299), &sample(1000, 0), TERM, true), None);
        assert_eq!(kept.due_early(at(300), &sample(1000, 0), TERM, false), Some(500));
        assert_eq!(kept.due_early(at(300), &sample(1000, 850), TERM, false), Some(900));
        assert_eq!(kept.due_early(at(300), &sample(1000, 0), TERM, true), Some(900));
        kept.early_at = Some(at(295));
        assert_eq!(kept.due_early(at(300), &sample(1000, 500), TERM, false), None, "the space is still being freed");
        assert_eq!(kept.due_early(at(300), &sample(1000, 500), TERM, true), Some(900));
    }

    #[test]
    fn with_number_and_age_what_either_keeps_is_kept() {
        let mut kept = compaction(Some(10), Some(Duration::from_secs(100)));
        kept.times.record(at(0), 50);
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
