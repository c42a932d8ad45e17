//! Replays each revision of etcd as the same revision, after the keys were copied (`copy`).
//!
//! Whenever a revision cannot be replayed, the keys are copied again at a newer revision. That
//! happens if etcd has compacted the revision, or if the revision is larger than one step.

use super::destination::{Destination, check_owner};
use super::leases::Leases;
use super::scope::Scope;
use crate::etcd::feed::{self, Batch, Feed, PUT_BYTES, STEP_BYTES, size};
use crate::etcd::{Etcd, format_count};
use crate::failure::Failure;
use crate::output::print_stderr;
use client::{Error, Range};
use protocol::proto::control::{Pair, Phase, Replay, step};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// How often the lag is shown and the leases are synchronized.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The flow of keys from etcd to this cluster.
pub(super) struct Transfer {
    pub(super) etcd: Etcd,
    pub(super) scope: Scope,
    pub(super) destination: Destination,
    pub(super) leases: Leases,
    pub(super) feed: Option<Feed>,
    /// What the feed has delivered and the cluster does not have yet.
    pub(super) pending: Batch,
    /// The number of copies since the cluster has last caught up with etcd.
    pub(super) copies: u32,
    /// The highest revision of a change or a key that was sent.
    pub(super) last_change: u64,
    /// etcd's revision when the command started. Earlier revisions are only history.
    pub(super) first_revision: u64,
    /// The revision of the cluster, or zero while its copy is incomplete.
    pub(super) reached: watch::Sender<u64>,
    next_report: Instant,
    /// The revision of the last compaction that this process has followed.
    compacted: u64,
}

/// Why a copy or a replay cannot continue.
pub(super) enum Stop {
    /// The keys must be copied at this revision or at a later one.
    Outdated {
        reason: String,
        revision: u64,
    },
    /// A key of this revision does not fit the cluster.
    Unfit {
        failure: Failure,
        revision: u64,
    },
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

impl From<feed::Stop> for Stop {
    fn from(stop: feed::Stop) -> Stop {
        match stop {
            feed::Stop::Outdated { reason, revision } => Stop::Outdated { reason, revision },
            feed::Stop::Failed(failure) => Stop::Failed(failure),
        }
    }
}

impl Transfer {
    pub(super) fn new(etcd: Etcd, scope: Scope, destination: Destination, first_revision: u64) -> Transfer {
        Transfer {
            etcd,
            scope,
            destination,
            leases: Leases::default(),
            feed: None,
            pending: Batch::default(),
            copies: 0,
            compacted: 0,
            last_change: 0,
            first_revision,
            reached: watch::Sender::new(0),
            next_report: Instant::now() + REPORT_INTERVAL,
        }
    }

    pub(super) async fn latest_revision(&self) -> Result<u64, Failure> {
        self.etcd.revision(&self.scope.range).await.map_err(|status| self.etcd.failure(&status))
    }

    pub(super) async fn synchronize_leases(&mut self, is_final: bool) -> Result<(), Failure> {
        self.leases.synchronize(&self.etcd, &self.scope.range, &mut self.destination, is_final).await
    }

    /// Whether a key that is migrated has changed since the command started.
    pub(super) fn has_changed(&self) -> bool {
        let last = if self.scope.range == Range::all() { self.destination.revision() } else { self.last_change };
        last > self.first_revision
    }

    /// Continues until this cluster has every write that etcd has acknowledged before this call.
    pub(super) async fn catch_up(&mut self) -> Result<(), Failure> {
        let (_sender, goal) = watch::channel(self.latest_revision().await?);
        self.follow(goal).await
    }

    /// Follows etcd's changes while other work is done.
    pub(super) async fn follow_during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Failure> {
        // A step must not be cancelled, so following is told to stop instead.
        let (sender, goal) = watch::channel(u64::MAX);
        let work = async {
            let outcome = work.await;
            sender.send_replace(0);
            Ok(outcome)
        };
        tokio::try_join!(self.follow(goal), work).map(|((), outcome)| outcome)
    }

    /// Continues until the cluster is complete at the revision `goal` or at a later revision.
    async fn follow(&mut self, mut goal: watch::Receiver<u64>) -> Result<(), Failure> {
        loop {
            let next_report = self.next_report;
            let reached = if self.destination.is_complete() { self.destination.revision() } else { 0 };
            self.reached.send_replace(reached);
            if reached >= (*goal.borrow_and_update()).max(1) {
                return Ok(());
            }
            let wake = async {
                tokio::select! {
                    _ = goal.changed() => {}
                    () = sleep_until(next_report) => {}
                }
            };
            let advanced = match self.destination.migration().phase() {
                Phase::Following => self.replay_next(u64::MAX, wake).await,
                Phase::Copying => self.copy().await,
                Phase::Claimed | Phase::Finished | Phase::Unknown => self.start_copy(0).await.map_err(Stop::Failed),
            };
            if let Err(stop) = advanced {
                self.copy_again(stop).await?;
            }
            if Instant::now() >= next_report && self.destination.is_complete() {
                self.report().await?;
                self.next_report = Instant::now() + REPORT_INTERVAL;
            }
        }
    }

    /// Compacts as far as etcd has. Otherwise the history would grow for as long as etcd is followed.
    pub(super) async fn follow_compaction(&mut self) -> Result<(), Failure> {
        let known = self.compacted.max(self.destination.migration().copied_revision);
        if self.etcd.header(&self.scope.range, known).await.is_ok() {
            return Ok(());
        }
        let (oldest, _) = Scope { history_max: u64::MAX, ..self.scope.clone() }.history(&self.etcd).await?;
        let revision = oldest.min(self.destination.revision());
        // After a failure, the next call tries again.
        if revision > known
            && matches!(self.destination.client.compact(revision).await, Ok(_) | Err(Error::CompactedRevision { .. }))
        {
            self.compacted = revision;
        }
        Ok(())
    }

    async fn report(&mut self) -> Result<(), Failure> {
        check_owner(&self.destination.client, self.destination.owner).await?;
        self.synchronize_leases(false).await?;
        let revision = self.destination.revision();
        let lag = format_count(self.latest_revision().await?.saturating_sub(revision), "revision");
        print_stderr(&format!("at revision {revision}, {lag} behind etcd"));
        Ok(())
    }

    /// Replays one step, which ends at the revision `last` at the latest. Returns without a step if
    /// `wake` finishes before any revision has arrived.
    pub(super) async fn replay_next(&mut self, last: u64, wake: impl Future<Output = ()>) -> Result<(), Stop> {
        let revision = self.destination.revision();
        if self.pending.through <= revision {
            let feed = self.feed.get_or_insert_with(|| Feed::after(&self.etcd, &self.scope.watched(), revision));
            tokio::select! {
                batch = feed.next() => self.pending = batch?,
                () = wake => return Ok(()),
            }
            // Steps take the changes from the end.
            self.pending.changes.reverse();
        }
        if let Some(changes) = self.pending.first_changes.take() {
            self.copy_changes(changes).await?;
        }
        let Replay { changes, through } = self.take_step(last);
        if through > revision {
            self.replay(changes, through).await?;
        }
        if self.pending.is_latest && through == self.pending.through && self.destination.is_complete() {
            self.copies = 0;
        }
        Ok(())
    }

    /// Removes whole revisions for one step from the pending changes.
    fn take_step(&mut self, last: u64) -> Replay {
        let pending = &mut self.pending.changes;
        let (mut count, mut bytes) = (0, 0);
        for revision in pending.chunk_by(|a, b| a.mod_revision == b.mod_revision).rev() {
            bytes += size(revision);
            if revision[0].mod_revision > last || (count > 0 && bytes > STEP_BYTES) {
                break;
            }
            count += revision.len();
        }
        let changes = pending.drain(pending.len() - count..).rev().collect();
        Replay { changes, through: pending.last().map_or(self.pending.through, |next| next.mod_revision - 1).min(last) }
    }

    async fn replay(&mut self, mut changes: Vec<Pair>, through: u64) -> Result<(), Stop> {
        self.last_change = changes.last().map_or(self.last_change, |last| last.mod_revision);
        let is_complete = self.destination.is_complete();
        if !is_complete {
            changes.retain(|change| change.key < self.destination.migration().next_key);
        }
        let first = changes.first().map_or(through, |first| first.mod_revision);
        if !self.fits_one_step(&changes) {
            let reason = format!("revision {first} changes {} keys, which is too many to replay", changes.len());
            return Err(Stop::Outdated { reason, revision: first });
        }
        for change in &changes {
            let unfit = |failure| Stop::Unfit { failure, revision: change.mod_revision };
            self.scope.check(change).map_err(unfit)?;
        }
        let leases = self.leases.needed_by(&self.etcd, &changes).await?;
        let kind = if is_complete { step::Kind::Replay } else { step::Kind::ReplayInCopy };
        self.destination.apply(kind(Replay { changes, through }), leases).await?;
        let revision = self.destination.revision() + 1;
        if revision <= through {
            let reason = format!("revision {revision} does not fit the keys that were copied");
            return Err(Stop::Outdated { reason, revision });
        }
        Ok(())
    }

    /// Sends the changes of the revision that was copied. Without them, a watch cannot start there.
    async fn copy_changes(&mut self, mut changes: Vec<Pair>) -> Result<(), Failure> {
        let migration = self.destination.migration();
        let is_due = !migration.has_copied_changes && migration.copied_revision == self.destination.revision();
        changes.iter_mut().for_each(|change| change.value.clear());
        if is_due && self.fits_one_step(&changes) && changes.iter().all(|it| self.scope.check(it).is_ok()) {
            self.destination.try_apply(step::Kind::CopyChanges(Replay { changes, through: 0 }), Vec::new()).await?;
        }
        Ok(())
    }

    fn fits_one_step(&self, changes: &[Pair]) -> bool {
        (size(changes) + PUT_BYTES) as u64 <= self.scope.step_bytes_max
    }
}
