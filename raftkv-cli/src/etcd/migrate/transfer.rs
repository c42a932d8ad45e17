//! Copies etcd's keys at one revision, and replays each later revision.
//!
//! Whenever a revision cannot be replayed, the keys are copied again at a newer revision. That
//! happens if etcd has compacted the revision, or if the revision is larger than one step.

use super::destination::Destination;
use super::leases::Leases;
use crate::etcd::changes::Changes;
use crate::etcd::connection::{describe, is_transient};
use crate::etcd::pairs::Pairs;
use crate::etcd::{Etcd, format_count, progress};
use crate::failure::Failure;
use crate::output::{print_stderr, printable};
use client::Range;
use client::admin::control::{Copy, Pair, Phase, Replay, step};
use etcd_api::etcdserverpb::WatchResponse;
use etcd_api::mvccpb::KeyValue;
use futures_util::FutureExt;
use indicatif::ProgressBar;
use std::io::{self, IsTerminal};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::{Code, Status};

/// The usual size of a step.
const STEP_BYTES: usize = 512 << 10;
/// Upper bounds on what a step needs for a deletion and for a put with a new lease, in addition to
/// the key and the value.
const DELETION_BYTES: usize = 24;
const PUT_BYTES: usize = 80;
/// How often the keys are copied without a replayed revision in between, before the command fails.
const COPIES_MAX: u32 = 5;
/// How often a watch on a prefix asks for its progress, and the delay before a watch is reopened.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the lag is shown and the leases are synchronized.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The flow of keys from etcd to this cluster.
pub(super) struct Transfer {
    pub(super) etcd: Etcd,
    pub(super) range: Range,
    pub(super) destination: Destination,
    pub(super) leases: Leases,
    changes: Option<Changes>,
    /// The number of copies since a revision was last replayed.
    copies: u32,
    /// The highest revision of a change or a key that was sent.
    last_change: u64,
}

/// Why a copy or a replay cannot continue.
enum Stop {
    /// The keys must be copied at a newer revision, for this reason.
    Outdated(String),
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

impl Transfer {
    pub(super) fn new(etcd: Etcd, range: Range, destination: Destination) -> Transfer {
        Transfer { etcd, range, destination, leases: Leases::default(), changes: None, copies: 0, last_change: 0 }
    }

    pub(super) async fn latest_revision(&self) -> Result<u64, Failure> {
        self.etcd.revision(&self.range).await.map_err(|status| self.etcd.failure(&status))
    }

    pub(super) async fn synchronize_leases(&mut self) -> Result<(), Failure> {
        self.leases.synchronize(&self.etcd, &mut self.destination).await
    }

    /// Whether a key that is migrated has changed after this revision.
    pub(super) fn has_changed_since(&self, revision: u64) -> bool {
        (if self.range == Range::all() { self.destination.revision() } else { self.last_change }) > revision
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
        let mut next_report = Instant::now() + REPORT_INTERVAL;
        while !self.destination.is_complete() || self.destination.revision() < *goal.borrow_and_update() {
            let advanced = match self.destination.migration().phase() {
                Phase::Following => self.replay_next(&mut goal, next_report).await,
                Phase::Copying => self.copy().await,
                Phase::Claimed | Phase::Finished | Phase::Unknown => self.start_copy().await.map_err(Stop::Failed),
            };
            match advanced {
                Ok(()) => {}
                Err(Stop::Failed(failure)) => return Err(failure),
                Err(Stop::Outdated(reason)) => {
                    print_stderr(&format!("{reason}; copying the keys again"));
                    self.start_copy().await?;
                }
            }
            if Instant::now() >= next_report && self.destination.is_complete() {
                self.destination.check_owner().await?;
                self.synchronize_leases().await?;
                let (latest, revision) = (self.latest_revision().await?, self.destination.revision());
                let lag = format_count(latest.saturating_sub(revision), "revision");
                print_stderr(&format!("at revision {revision}, {lag} behind etcd"));
                next_report = Instant::now() + REPORT_INTERVAL;
            }
        }
        Ok(())
    }

    async fn start_copy(&mut self) -> Result<(), Failure> {
        self.copies += 1;
        if self.copies > COPIES_MAX {
            return Err(Failure::other(format!(
                "the keys were copied {COPIES_MAX} times, but etcd's changes could not be followed"
            ))
            .with_next("pause the compaction of etcd, or keep more history, and run the command again"));
        }
        self.changes = None;
        let revision = self.latest_revision().await?;
        self.destination.apply(step::Kind::StartCopy(revision), Vec::new()).await
    }

    /// Copies the keys that the cluster does not have yet.
    async fn copy(&mut self) -> Result<(), Stop> {
        let (etcd, migration) = (self.etcd.clone(), self.destination.migration());
        let revision = migration.copied_revision;
        let rest = Range { start: migration.next_key.clone().max(self.range.start.clone()), ..self.range.clone() };
        let failed = |status: Status| {
            if status.code() == Code::OutOfRange {
                return Stop::Outdated(format!("etcd no longer has revision {revision}"));
            }
            Stop::Failed(etcd.failure(&status))
        };
        if rest.is_empty() {
            return Ok(self.send_copy(Vec::new(), &ProgressBar::hidden()).await?);
        }
        let mut pairs = Pairs::open(&etcd, &rest, Some(revision.cast_signed())).await.map_err(failed)?;
        let (total, bar) = (pairs.count, progress(pairs.count));
        print_stderr(&format!("copying {} at revision {revision}", format_count(total, "key")));
        let (mut batch, mut reported) = (read_batch(&mut pairs).await.map_err(failed)?, Instant::now());
        while !self.destination.is_complete() {
            let (sent, next) = tokio::join!(self.send_copy(batch, &bar), read_batch(&mut pairs));
            sent?;
            batch = next.map_err(failed)?;
            if !io::stderr().is_terminal() && reported.elapsed() >= REPORT_INTERVAL {
                print_stderr(&format!("copied {} of {total} keys", bar.position()));
                reported = Instant::now();
            }
        }
        bar.finish_and_clear();
        Ok(())
    }

    /// Sends the next keys of the copy. An empty batch completes the copy.
    async fn send_copy(&mut self, batch: Vec<KeyValue>, bar: &ProgressBar) -> Result<(), Failure> {
        let end = batch.last().map(|last| [&last.key[..], &[0]].concat().into());
        bar.inc(batch.len() as u64);
        let mut pairs = batch.into_iter().map(pair).collect::<Result<Vec<Pair>, Failure>>()?;
        self.last_change = pairs.iter().map(|pair| pair.mod_revision).fold(self.last_change, u64::max);
        loop {
            let leases = self.leases.needed_by(&self.etcd, &pairs).await?;
            let copy = Copy { end: end.clone(), pairs: pairs.clone() };
            self.destination.apply(step::Kind::Copy(copy), leases).await?;
            // The step ends early if it has to remove very many keys.
            let next_key = &self.destination.migration().next_key;
            if self.destination.is_complete() || end.as_ref() == Some(next_key) {
                return Ok(());
            }
            pairs.retain(|pair| pair.key >= next_key);
        }
    }

    /// Replays the changes that have arrived. Returns without any if the goal changes or at `wake_at`.
    async fn replay_next(&mut self, goal: &mut watch::Receiver<u64>, wake_at: Instant) -> Result<(), Stop> {
        let (revision, is_whole) = (self.destination.revision(), self.range == Range::all());
        let mut changes = match self.changes.take() {
            Some(changes) => changes,
            None => match Changes::open(&self.etcd, &self.range, revision.cast_signed() + 1).await {
                Ok(changes) => changes,
                Err(status) => return self.pause_after(&status).await,
            },
        };
        let mut next = tokio::select! {
            response = changes.next() => Some(response),
            _ = goal.changed() => None,
            () = sleep_until(wake_at) => None,
            // Revisions that change only other keys have no events.
            () = sleep(POLL_INTERVAL), if !is_whole => {
                changes.request_progress();
                None
            }
        };
        let (mut received, mut bytes) = (Replay { changes: Vec::new(), through: revision }, 0);
        while let Some(response) = next {
            match response {
                Ok(response) => bytes += add(&mut received, response, is_whole)?,
                Err(status) => return self.pause_after(&status).await,
            }
            next = if bytes < STEP_BYTES { changes.next().now_or_never() } else { None };
        }
        self.changes = Some(changes);
        self.send_replay(received).await
    }

    /// Waits before a broken watch is reopened, and fails if etcd stays unavailable.
    async fn pause_after(&self, status: &Status) -> Result<(), Stop> {
        if !is_transient(status) {
            return Err(self.etcd.failure(status).into());
        }
        print_stderr(&format!("etcd: {}; trying again", describe(status)));
        sleep(POLL_INTERVAL).await;
        Ok(self.latest_revision().await.map(drop)?)
    }

    async fn send_replay(&mut self, Replay { changes, through }: Replay) -> Result<(), Stop> {
        self.last_change = changes.last().map_or(self.last_change, |last| last.mod_revision);
        let mut revisions = changes.chunk_by(|a, b| a.mod_revision == b.mod_revision).peekable();
        while self.destination.revision() < through {
            let (mut changes, mut bytes) = (Vec::new(), 0);
            while let Some(revision) = revisions.next_if(|next| bytes == 0 || bytes + size(next) <= STEP_BYTES) {
                bytes += size(revision);
                changes.extend_from_slice(revision);
            }
            let through = revisions.peek().map_or(through, |next| next[0].mod_revision - 1);
            if bytes + PUT_BYTES > self.destination.step_bytes_max {
                return Err(Stop::Outdated(format!(
                    "a revision changes {} keys, which is too many to replay",
                    changes.len()
                )));
            }
            let leases = self.leases.needed_by(&self.etcd, &changes).await?;
            self.destination.apply(step::Kind::Replay(Replay { changes, through }), leases).await?;
            if self.destination.revision() < through {
                let refused = self.destination.revision() + 1;
                return Err(Stop::Outdated(format!("revision {refused} does not fit the keys that were copied")));
            }
            self.copies = 0;
        }
        Ok(())
    }
}

/// Adds the events of a response, and returns their size.
fn add(received: &mut Replay, response: WatchResponse, is_whole: bool) -> Result<usize, Stop> {
    if response.compact_revision != 0 {
        return Err(Stop::Outdated(format!("etcd has compacted revision {}", received.through + 1)));
    }
    if response.canceled {
        let failure = Failure::other(format!("etcd has canceled the watch: {}", response.cancel_reason));
        return Err(failure.with_next("run the same command again").into());
    }
    if response.events.is_empty() && !response.created && !is_whole {
        received.through = received.through.max(response.header.map_or(0, |header| header.revision.unsigned_abs()));
    }
    let before = received.changes.len();
    for kv in response.events.into_iter().filter_map(|event| event.kv) {
        let change = pair(kv)?;
        // Every revision changes a key, so a gap means that etcd has lost events.
        if is_whole && change.mod_revision > received.through + 1 {
            return Err(Stop::Outdated(format!("etcd has not reported revision {}", received.through + 1)));
        }
        received.through = received.through.max(change.mod_revision);
        received.changes.push(change);
    }
    Ok(size(&received.changes[before..]))
}

/// Reads the keys for one step.
async fn read_batch(pairs: &mut Pairs) -> Result<Vec<KeyValue>, Status> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while bytes < STEP_BYTES
        && let Some(kv) = pairs.next().await?
    {
        bytes += kv.key.len() + kv.value.len() + PUT_BYTES;
        batch.push(kv);
    }
    Ok(batch)
}

fn size(pairs: &[Pair]) -> usize {
    let overhead = |pair: &Pair| if pair.version == 0 { DELETION_BYTES } else { PUT_BYTES };
    pairs.iter().map(|pair| pair.key.len() + pair.value.len() + overhead(pair)).sum()
}

/// Converts a key-value pair, or the key of a delete event, whose version is zero.
fn pair(kv: KeyValue) -> Result<Pair, Failure> {
    let lease = u64::try_from(kv.lease).map_err(|_| {
        Failure::other(format!(
            "the key {} has a negative lease ID, which raftkv does not support",
            printable(&kv.key, 100)
        ))
        .with_next("stop the program that chooses such IDs, and run the command again")
    })?;
    let [create_revision, mod_revision, version] =
        [kv.create_revision, kv.mod_revision, kv.version].map(i64::unsigned_abs);
    Ok(Pair { key: kv.key, value: kv.value, create_revision, mod_revision, version, lease })
}
