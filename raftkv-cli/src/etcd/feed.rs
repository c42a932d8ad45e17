//! Reads etcd's revisions in order and without gaps, in a task that reconnects by itself.
//!
//! A watch always starts at the last revision that was received, not after it. Older versions of etcd
//! drop the deletions of the revision at which they have compacted, and still accept a watch there.
//!
//! For a watch that is behind, etcd reads *all* later revisions and delays its writes meanwhile, but
//! then sends only 1,000 of them. One watch would make it read a long history a quadratic number of
//! times. Such a history is therefore read with many watches at once, which share each of those passes.

use crate::etcd::changes::Changes;
use crate::etcd::connection::{describe, is_transient};
use crate::etcd::{Etcd, is_within};
use crate::failure::Failure;
use crate::output::print_stderr;
use client::Range;
use etcd_api::etcdserverpb::WatchResponse;
use etcd_api::mvccpb::KeyValue;
use futures_util::FutureExt;
use protocol::proto::control::Pair;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Status;

/// The number of revisions that etcd sends at a time to a watch that is behind.
const WINDOW: u64 = 1_000;
/// The limits on the watches that read a long history at once, and on what they receive. Each watch
/// lengthens the passes, and thus the delay of etcd's writes.
const WINDOWS_MAX: u64 = 16;
const WINDOWS_BYTES: usize = 64 << 20;
/// How long those watches may be silent before a missing revision is reported.
const WINDOWS_SILENCE_MAX: Duration = Duration::from_secs(60);
/// How often a watch on a prefix asks for its progress, and the delay before a watch is reopened.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The usual size of a batch, and of a step of a migration.
pub(super) const STEP_BYTES: usize = 512 << 10;
/// Upper bounds on what a step needs for a deletion and for a put with a new lease, in addition to
/// the key and the value.
const DELETION_BYTES: usize = 24;
pub(super) const PUT_BYTES: usize = 80;

/// The keys whose changes are read.
#[derive(Clone)]
pub(super) struct Watched {
    pub(super) range: Range,
    /// Whether all of etcd's keys are watched. Every revision then has an event, which proves that no
    /// event is missing. Otherwise the progress of the watch must be trusted.
    pub(super) watches_all: bool,
    /// Whether a watch on a part of the keys asks for its progress. Older versions of etcd may report
    /// progress ahead of the changes, which a reopened watch would then skip.
    pub(super) asks_for_progress: Arc<AtomicBool>,
}

/// Why a feed has ended.
pub(super) enum Stop {
    /// etcd no longer has the changes of this revision.
    Outdated {
        reason: String,
        revision: u64,
    },
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

/// Whole revisions that follow the previous batch.
#[derive(Default)]
pub(super) struct Batch {
    /// The changes of the keys in the range.
    pub(super) changes: Vec<Pair>,
    /// The last revision of the batch.
    pub(super) through: u64,
    /// The changes of the revision after which the feed has started. Only the first batch has them.
    pub(super) first_changes: Option<Vec<Pair>>,
    /// Whether etcd had no later revision.
    pub(super) is_latest: bool,
}

/// The receiving end. Dropping it ends the task.
pub(super) struct Feed {
    batches: mpsc::Receiver<Result<Batch, Stop>>,
    _task: JoinSet<()>,
}

impl Feed {
    /// Starts after this revision.
    pub(super) fn after(etcd: &Etcd, scope: &Watched, revision: u64) -> Feed {
        Feed::start(etcd, scope, revision, None)
    }

    /// Starts after the latest revision, and returns that revision. Unlike a watch that has to catch
    /// up first, this watch is not affected by compactions.
    pub(super) async fn after_latest(etcd: &Etcd, scope: &Watched) -> Result<(Feed, u64), Status> {
        let mut changes = Changes::open(etcd, &watched(scope), 0).await?;
        // The watch exists once etcd has responded.
        let late = |_| Err(Status::unavailable("etcd has not created the watch"));
        timeout(etcd.timeout(), changes.next()).await.unwrap_or_else(late)?;
        let revision = etcd.revision(&scope.range).await?;
        Ok((Feed::start(etcd, scope, revision, Some(changes)), revision))
    }

    fn start(etcd: &Etcd, scope: &Watched, received: u64, changes: Option<Changes>) -> Feed {
        let (sender, batches) = mpsc::channel(1);
        let is_first = changes.is_none();
        let reader = Reader {
            etcd: etcd.clone(),
            scope: scope.clone(),
            received,
            reported: received,
            is_first,
            latest: 0,
            windows: 1,
            failovers: etcd.failovers(),
        };
        let mut task = JoinSet::new();
        task.spawn(reader.run(changes, sender));
        Feed { batches, _task: task }
    }

    /// Returns the next batch. This is cancel safe. It must not be called after an error.
    pub(super) async fn next(&mut self) -> Result<Batch, Stop> {
        self.batches.recv().await.expect("the task ends only after it has sent an error")
    }
}

fn watched(scope: &Watched) -> Range {
    if scope.watches_all { Range::all() } else { scope.range.clone() }
}

struct Reader {
    etcd: Etcd,
    scope: Watched,
    /// The last revision that was put into a batch.
    received: u64,
    /// The last revision whose changes must not be reported again.
    reported: u64,
    /// Whether the changes of the first revision are still to be reported.
    is_first: bool,
    /// The latest revision of etcd, as far as it is known.
    latest: u64,
    windows: u64,
    /// [`Etcd::failovers`] when the watch was opened.
    failovers: usize,
}

/// Why a batch could not be read.
enum Broken {
    Call(Status),
    Stop(Stop),
}

impl Reader {
    async fn run(mut self, mut changes: Option<Changes>, sender: mpsc::Sender<Result<Batch, Stop>>) {
        // Responses accumulate until the previous batch is taken, which makes the steps large under load.
        while let Ok(permit) = sender.reserve().await {
            let stop = match self.read(&mut changes).await {
                Ok(batch) => {
                    permit.send(Ok(batch));
                    continue;
                }
                Err(Broken::Call(status)) if is_transient(&status) => {
                    print_stderr(&format!("etcd: {}; trying again", describe(&status)));
                    changes = None;
                    sleep(POLL_INTERVAL).await;
                    let Err(status) = self.etcd.revision(&self.scope.range).await else { continue };
                    self.etcd.failure(&status).into()
                }
                Err(Broken::Call(status)) => self.etcd.failure(&status).into(),
                Err(Broken::Stop(stop)) => stop,
            };
            permit.send(Err(stop));
            return;
        }
    }

    /// Reads the next batch. After an error, nothing counts as received.
    async fn read(&mut self, open: &mut Option<Changes>) -> Result<Batch, Broken> {
        if open.is_none() {
            self.reported = self.received;
            self.latest = self.etcd.revision(&self.scope.range).await.map_err(Broken::Call)?;
        }
        if self.scope.watches_all && self.latest > self.received + 2 * WINDOW {
            *open = None;
            let changes = self.read_windows().await?;
            return self.accept(changes, 0);
        }
        let changes = match open {
            Some(changes) => changes,
            None => {
                self.failovers = self.etcd.failovers();
                let opened = Changes::open(&self.etcd, &watched(&self.scope), self.received.cast_signed()).await;
                open.insert(opened.map_err(Broken::Call)?)
            }
        };
        let (mut found, mut bytes, mut progress) = (Vec::new(), 0, 0);
        while bytes < STEP_BYTES {
            let response = if found.is_empty() && progress == 0 {
                tokio::select! {
                    response = changes.next() => response,
                    () = sleep(POLL_INTERVAL) => {
                        // The watch itself would notice a silent member only after its next ping.
                        if self.etcd.failovers() != self.failovers {
                            return Err(Broken::Call(Status::unavailable("the member in use has stopped responding")));
                        }
                        if !self.scope.watches_all && self.scope.asks_for_progress.load(Ordering::Relaxed) {
                            changes.request_progress();
                        }
                        continue;
                    }
                }
            } else {
                let Some(response) = changes.next().now_or_never() else { break };
                response
            };
            let response = response.map_err(Broken::Call)?;
            let revision = response.header.as_ref().map_or(0, |header| header.revision.unsigned_abs());
            if response.events.is_empty() && !response.created && !self.scope.watches_all {
                progress = revision;
            }
            self.latest = self.latest.max(revision);
            let events = self.events_of(response)?;
            bytes += size(&events);
            found.extend(events);
        }
        self.accept(found, progress)
    }

    /// Reads the next part of a long history.
    async fn read_windows(&mut self) -> Result<Vec<Pair>, Broken> {
        let windows = self.windows.min((self.latest - self.received) / WINDOW);
        let starts: Vec<i64> = (0..windows).map(|number| (self.received + number * WINDOW).cast_signed()).collect();
        let mut changes = Changes::open_many(&self.etcd, &Range::all(), &starts).await.map_err(Broken::Call)?;
        let mut revisions = BTreeMap::<u64, Vec<Pair>>::new();
        let mut last = self.received + windows * WINDOW - 1;
        let mut bytes = 0;
        while (revisions.range(self.received + 1..).count() as u64) < last - self.received {
            let Ok(response) = timeout(WINDOWS_SILENCE_MAX, changes.next()).await else {
                return Err(self.outdated(format!("etcd has not reported all revisions after {}", self.received)));
            };
            for revision in
                self.events_of(response.map_err(Broken::Call)?)?.chunk_by(|a, b| a.mod_revision == b.mod_revision)
            {
                if revision[0].mod_revision <= last && !revisions.contains_key(&revision[0].mod_revision) {
                    bytes += size(revision);
                    revisions.insert(revision[0].mod_revision, revision.to_vec());
                }
            }
            // If the values have become much larger, the part ends early.
            while bytes > 2 * WINDOWS_BYTES
                && let Some(entry) = revisions.last_entry().filter(|entry| *entry.key() > self.received + 1)
            {
                last = entry.key() - 1;
                bytes -= size(&entry.remove());
            }
        }
        let fitting = (last - self.received) as usize * WINDOWS_BYTES / bytes.max(1);
        self.windows = (fitting as u64 / WINDOW).clamp(1, WINDOWS_MAX);
        Ok(revisions.into_values().flatten().collect())
    }

    fn events_of(&self, response: WatchResponse) -> Result<Vec<Pair>, Broken> {
        if response.compact_revision != 0 {
            return Err(self.outdated(format!("etcd has compacted revision {}", self.received)));
        }
        if response.canceled {
            let failure = Failure::other(format!("etcd has canceled the watch: {}", response.cancel_reason));
            return Err(Broken::Stop(failure.with_next("run the same command again").into()));
        }
        Ok(response.events.into_iter().filter_map(|event| event.kv).map(pair).collect())
    }

    /// Checks that these changes continue the previous batch, and keeps those in the range.
    fn accept(&mut self, changes: Vec<Pair>, progress: u64) -> Result<Batch, Broken> {
        // Older versions of etcd may report progress ahead of the changes.
        let before = self.reported;
        let mut batch = Batch { first_changes: std::mem::take(&mut self.is_first).then(Vec::new), ..Batch::default() };
        for change in changes {
            if self.scope.watches_all && change.mod_revision > self.received + 1 {
                return Err(self.outdated(format!("etcd has not reported revision {}", self.received + 1)));
            }
            self.received = self.received.max(change.mod_revision);
            self.reported = self.reported.max(change.mod_revision);
            match (is_within(&self.scope.range, &change.key), &mut batch.first_changes) {
                (true, _) if change.mod_revision > before => batch.changes.push(change),
                (true, Some(first)) if change.mod_revision == before => first.push(change),
                _ => {}
            }
        }
        self.received = self.received.max(progress);
        Ok(Batch { through: self.received, is_latest: self.received >= self.latest, ..batch })
    }

    fn outdated(&self, reason: String) -> Broken {
        Broken::Stop(Stop::Outdated { reason, revision: self.received + 1 })
    }
}

/// Converts a key-value pair, or the key of a delete event, whose version is zero.
pub(super) fn pair(kv: KeyValue) -> Pair {
    let [create_revision, mod_revision, version, lease] =
        [kv.create_revision, kv.mod_revision, kv.version, kv.lease].map(i64::cast_unsigned);
    Pair { key: kv.key, value: kv.value, create_revision, mod_revision, version, lease }
}

/// An upper bound on the size of these changes in a step.
pub(super) fn size(pairs: &[Pair]) -> usize {
    let overhead = |pair: &Pair| if pair.version == 0 { DELETION_BYTES } else { PUT_BYTES };
    pairs.iter().map(|pair| pair.key.len() + pair.value.len() + overhead(pair)).sum()
}
