//! Automatic compaction: the leader proposes to discard old revisions, by count or by age.
//!
//! Retention by count keeps the newest revisions. Retention by age keeps everything that was
//! readable at some moment within the configured age. If both a count and an age are configured, a
//! revision is kept if either setting keeps it.
//!
//! The state knows the cluster time of every revision, so the leader only proposes the age, and the state
//! machine finds the revision. For early compaction, each node relies on its own records of its newest
//! revision instead (`revision_times.rs`). These records begin when the node starts.
//!
//! A compaction costs a log entry and a flush on every node. It is therefore proposed only ten to twenty
//! times per retention period. Between compactions, the history can be up to a tenth longer than
//! configured.
//!
//! With *early compaction*, history gives way when the quota or the disk of a voter is nearly used up.
//! The leader then discards as much as ends the shortage, and leaves the nodes some time to free the space.
//! It discards nothing if the history is too small to make a difference (`docs/decisions/0043-holds.md`).
//! Revisions stay readable for the minimum age, and no automatic compaction passes a hold.
//!
//! Ages are measured by monotonic clocks, so setting a wall clock discards nothing. Time without a leader
//! does not count.

use super::quota::Quota;
use super::revision_times::RevisionTimes;
use crate::consensus::driver::{Driver, Host, WriteOutcome, WriteWaiter};
use protocol::kv::milliseconds;
use protocol::proto::operations::SpaceNeed;
use raft::{Instant, Term};
use std::time::Duration;
use storage::payload::{Command, CompactionCause, HistoryCommand};
use storage::state::{AGE_STEPS, HistorySize, Hold, Outcome};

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
    /// The disks of voters that are nearly full.
    pub(in crate::consensus::driver) low_disks: Vec<SpaceNeed>,
    compaction: Compaction,
}

impl Space {
    pub(in crate::consensus::driver) fn new(limits: SpaceLimits) -> Space {
        let compaction = Compaction { retention: Retention { limits, keep_age_min: None }, ..Compaction::default() };
        Space { quota: Quota::new(limits.quota_bytes), low_disks: Vec::new(), compaction }
    }

    pub(in crate::consensus::driver) fn set_retention(&mut self, retention: Retention) {
        if std::mem::replace(&mut self.compaction.retention, retention) != retention {
            self.quota.set_limit(retention.limits.quota_bytes);
            // The operator has reacted, so the old warning would only mislead.
            self.compaction.early_at = None;
        }
    }

    pub(in crate::consensus::driver) fn on_history(&mut self, holds: Vec<Hold>, size: HistorySize) {
        let compaction = &mut self.compaction;
        // A hold has overtaken the last proposal, which must be repeated when the hold has ended.
        compaction.last_proposed.take_if(|(revision, _)| holds.iter().any(|hold| hold.revision < *revision));
        compaction.holds = holds;
        compaction.size = size;
    }

    pub(in crate::consensus::driver) fn needs(&self) -> impl Iterator<Item = SpaceNeed> {
        self.low_disks.iter().copied().chain(self.quota.need())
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
    holds: Vec<Hold>,
    size: HistorySize,
    /// The last proposed revision, and the term of that proposal.
    last_proposed: Option<(u64, Term)>,
    /// When this node has last proposed an early compaction.
    early_at: Option<Instant>,
    /// When this node has last proposed a compaction by age.
    by_age_at: Option<Instant>,
}

impl Compaction {
    /// The revision to compact to by count, if it is worth a log entry. With an age, the state machine decides instead.
    fn due(&self, sample: &SpaceSample, term: Term) -> Option<u64> {
        let SpaceLimits { keep_revisions, keep_age, .. } = self.retention.limits;
        let keep = keep_revisions.filter(|_| keep_age.is_none())?;
        let target = sample.revision.saturating_sub(keep);
        let gained = target.saturating_sub(self.compacted(sample, term));
        (gained >= (keep / STEPS).max(1)).then_some(target)
    }

    /// The revision to compact to for a shortage, if that helps. `held` is the limit that the holds set.
    fn relief(&self, now: Instant, need: SpaceNeed, held: u64) -> Option<u64> {
        let allowed = self.times.revision_before(now, self.retention.keep_age_min?).min(held);
        let freed = self.size.freed_by(allowed).min(need.wanted_bytes);
        // The gain can be twice the estimate: deleted values leave a second table, and the disk's reserve shrinks.
        let helps = freed == need.wanted_bytes || 2 * freed >= need.room_bytes.unsigned_abs();
        self.size.revision_freeing(freed).filter(|_| helps && freed > 0)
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
        let Some(age) = keep_age.filter(|_| self.has_settled_settings()) else { return };
        let command =
            HistoryCommand::CompactOlder { age_ms: milliseconds(age), keep_revisions: keep_revisions.unwrap_or(0) };
        let waiter: WriteWaiter = Box::new(|result| {
            if let Ok(WriteOutcome { outcome: Outcome::Compacted { revision }, .. }) = result {
                tracing::info!(revision, "compacting old revisions");
            }
        });
        if self.propose_internal(now, &Command::History(command), Some(waiter)).is_some() {
            self.space.compaction.by_age_at = Some(now);
        }
    }

    /// Records a new sample, and proposes a compaction if this node is the leader and one is due.
    pub(in crate::consensus::driver) fn on_space(&mut self, now: Instant, sample: SpaceSample) {
        self.space.quota.sampled(sample.bytes);
        self.log_space.on_state_sampled(sample.bytes);
        self.space.compaction.times.record(now, sample.revision);
        // A leader that is still applying older entries may not know the retention in effect.
        if !self.has_settled_settings() {
            return;
        }
        let keep_age = self.space.compaction.retention.limits.keep_age;
        if let Some(age) = keep_age.filter(|_| sample.revision > sample.compacted.max(1)) {
            let interval = Duration::from_millis(milliseconds(age) / AGE_STEPS).min(AGE_INTERVAL_MAX);
            if self.space.compaction.by_age_at.is_none_or(|at| now.since(at) >= interval) {
                self.compact_by_age(now);
            }
        }
        self.compact_by_count_or_early(now, sample);
    }

    fn compact_by_count_or_early(&mut self, now: Instant, sample: SpaceSample) {
        let term = self.node.status().term;
        let compaction = &self.space.compaction;
        let (shortage, interval) = match self.space.quota.refusal() {
            Some(_) => (CompactionCause::NoSpace, EARLY_INTERVAL_WHEN_FULL),
            None => (CompactionCause::LowSpace, EARLY_INTERVAL),
        };
        let held = |cause| Hold::limit(&compaction.holds, self.clock.time_ms().unwrap_or(0), cause);
        let regular = compaction.due(&sample, term);
        let regular = regular.map(|revision| revision.min(held(CompactionCause::Count)));
        let has_waited = compaction.early_at.is_none_or(|at| now.since(at) >= interval);
        let early = self.space.needs().filter_map(|need| compaction.relief(now, need, held(shortage))).max();
        let early = early.filter(|early| has_waited && Some(*early) > regular);
        let Some(revision) = early.or(regular).filter(|it| *it > compaction.compacted(&sample, term)) else { return };
        let cause = if early.is_some() { shortage } else { CompactionCause::Count };
        let command = Command::History(HistoryCommand::CompactUnheld { revision, cause });
        // The next sample shows whether the compaction was applied. If the proposal is rejected, it
        // is repeated at that sample.
        if self.propose_internal(now, &command, None).is_none() {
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
        assert_eq!(kept.due(&sample(1099, 0), TERM), None);
        assert_eq!(kept.due(&sample(1100, 0), TERM), Some(100));
        assert_eq!(kept.due(&sample(1199, 100), TERM), None);
        assert_eq!(kept.due(&sample(5000, 100), TERM), Some(4000));
    }

    #[test]
    fn history_gives_way_only_as_far_as_that_helps() {
        let mut kept = compaction(None, Some(Duration::from_secs(86_400)));
        kept.times.record(at(0), 896);
        kept.size = HistorySize::sample(0, 1024, |revision| revision);
        let need = |wanted_bytes, room_bytes| SpaceNeed { wanted_bytes, room_bytes };
        assert_eq!(kept.relief(at(300), need(100, -1), u64::MAX), None, "it is switched off");
        kept.retention.keep_age_min = Some(Duration::from_secs(300));
        assert_eq!(kept.relief(at(299), need(100, -1), u64::MAX), None);
        assert_eq!(kept.relief(at(300), need(100, 5000), u64::MAX), Some(128));
        assert_eq!(kept.relief(at(300), need(9000, -500), u64::MAX), Some(896));
        assert_eq!(kept.relief(at(300), need(9000, -500), 512), Some(512));
        for room_bytes in [-5000, 5000] {
            assert_eq!(kept.relief(at(300), need(9000, room_bytes), u64::MAX), None);
        }
    }

    #[test]
    fn a_count_alone_compacts_nothing_that_an_age_may_keep() {
        assert_eq!(compaction(Some(10), Some(Duration::from_secs(100))).due(&sample(1000, 0), TERM), None);
    }

    #[test]
    fn what_was_asked_for_is_asked_for_again_only_by_the_next_leader() {
        let mut kept = compaction(Some(10), None);
        kept.last_proposed = Some((90, TERM));
        assert_eq!(kept.due(&sample(100, 0), TERM), None);
        assert_eq!(kept.due(&sample(100, 0), Term(2)), Some(90));
        assert_eq!(kept.due(&sample(110, 0), TERM), Some(100));
    }

    #[test]
    fn without_settings_everything_is_kept() {
        assert_eq!(compaction(None, None).due(&sample(u64::MAX, 0), TERM), None);
    }
}
