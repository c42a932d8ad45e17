//! Slows a busy leader down to the rate at which its followers apply entries.
//!
//! A write is committed once a majority has it in the log, and only the node that responds has to
//! apply it. Followers could therefore fall ever further behind. They would serve reads late, and a
//! new leader would first have to apply its whole *backlog*.
//!
//! A follower reports the age of its backlog while that age exceeds a tolerance. The leader then
//! pauses after each apply job, for a multiple of the time that the job took. Its clients wait longer
//! for their responses, and the scheduler measures the lower rate.
//!
//! The pauses are proportional to the leader's own work, so they hardly affect a leader that is not
//! busy, and one slow follower cannot reduce its rate to less than a quarter
//! ([`PAUSE_FACTOR_MAX`]). A follower that falls behind in spite of them stops reporting.

use crate::consensus::driver::{Driver, Host};
use protocol::proto::replica::replica_message::Body;
use protocol::proto::replica::{Backlog, ReplicaMessage};
use raft::{Instant, NodeId, Role};
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest pause, as a multiple of the job before it.
const PAUSE_FACTOR_MAX: u32 = 3;
/// The longest pause, because reads wait for it too.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Timers cannot measure shorter pauses, so those are added up.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// A follower stops reporting when its backlog is this many times as old as the tolerance.
const AGE_FACTOR_MAX: u32 = 40;

/// The backlog of this node, and the backlogs that its followers have reported.
#[derive(Debug, Default)]
pub(crate) struct Backlogs {
    /// Since when the oldest committed entry that belongs to no job has been waiting.
    waiting_since: Option<Instant>,
    job: Option<Job>,
    reported_at: Option<Instant>,
    /// The age in each follower's last report, and the time at which that report expires.
    followers: BTreeMap<NodeId, (Duration, Instant)>,
    /// The sum of the pauses that were too short to be taken.
    owed: Duration,
    paused_until: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct Job {
    committed: Instant,
    began: Instant,
}

impl Backlogs {
    /// Records that further entries are committed.
    pub(crate) fn on_committed(&mut self, now: Instant) {
        self.waiting_since.get_or_insert(now);
    }

    /// Records that a snapshot replaces the waiting entries.
    pub(crate) fn on_replaced(&mut self) {
        self.waiting_since = None;
    }

    /// Returns the end of the pause, if entries wait for it.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.waiting_since.and(self.paused_until)
    }

    /// Returns when the current apply job has begun, if there is one.
    pub(crate) fn job_began(&self) -> Option<Instant> {
        self.job.map(|job| job.began)
    }

    /// Returns how long the entries of the current job have been committed.
    pub(crate) fn age(&self, now: Instant) -> Duration {
        self.job.map_or(Duration::ZERO, |job| now.since(job.committed))
    }

    pub(crate) fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    /// Records the start of a job, which may leave some of the committed entries waiting.
    pub(crate) fn on_job_started(&mut self, now: Instant, leaves_entries: bool) {
        self.job = Some(Job { committed: self.waiting_since.unwrap_or(now), began: now });
        self.waiting_since = self.waiting_since.filter(|_| leaves_entries);
        self.paused_until = None;
    }

    /// Records the end of the job, and starts a pause if a follower is behind.
    pub(crate) fn on_job_done(&mut self, now: Instant, tolerated: Duration) {
        let Some(job) = self.job.take() else { return };
        self.followers.retain(|_, (_, expiry)| now < *expiry);
        let Some(age) = self.followers.values().map(|(age, _)| *age).max() else { return };
        let excess = age.saturating_sub(tolerated).min(tolerated * PAUSE_FACTOR_MAX);
        self.owed += now.since(job.began).mul_f64(excess.div_duration_f64(tolerated));
        if self.owed >= PAUSE_MIN {
            self.paused_until = Some(now + std::mem::take(&mut self.owed).min(PAUSE_MAX));
        }
    }

    /// Forgets the reports, because the leader has changed.
    pub(crate) fn forget_followers(&mut self) {
        self.followers.clear();
    }
}

impl<H: Host> Driver<H> {
    /// Reports the backlog of a follower, if that is due.
    pub(in crate::consensus::driver) fn report_backlog(&mut self, now: Instant) {
        let (backlogs, tolerated) = (&mut self.backlogs, self.sizes.backlog_tolerated);
        let Some(age) = backlogs.job.map(|job| now.since(job.committed)) else { return };
        let is_due = (tolerated..tolerated * AGE_FACTOR_MAX).contains(&age)
            && backlogs.reported_at.is_none_or(|at| now.since(at) >= tolerated / 4);
        if is_due
            && let status = self.node.status()
            && let Some(leader) = status.leader.filter(|_| status.role == Role::Follower)
        {
            backlogs.reported_at = Some(now);
            let body = Body::Backlog(Backlog { age_micros: u64::try_from(age.as_micros()).unwrap_or(u64::MAX) });
            self.host.send_to_replica(leader, ReplicaMessage { term: status.term.0, body: Some(body) });
        }
    }

    /// Records a report. Learners are ignored, because they cannot become the leader.
    pub(in crate::consensus::driver) fn on_backlog(&mut self, now: Instant, from: NodeId, backlog: Backlog) {
        let status = self.node.status();
        if status.role == Role::Leader && status.membership.voters().contains(&from) {
            let expiry = now + self.sizes.backlog_tolerated * 2;
            self.backlogs.followers.insert(from, (Duration::from_micros(backlog.age_micros), expiry));
        }
    }
}
