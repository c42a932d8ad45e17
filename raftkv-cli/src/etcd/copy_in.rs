//! Copies the keys and leases of a running etcd to this cluster, and follows etcd's changes.
//!
//! The copy reads a single revision. With `--follow`, a watch also starts at the next revision. A
//! key may then change before the copy reaches it, so the copy skips the keys for which the watch
//! has reported a change. Only the names of these changed keys are kept in memory, not their
//! values.

use super::compare::{Report, compare};
use super::connection::is_transient;
use super::feed::{self, Batch, Feed, Stop, Watched};
use super::leases::{Leases, local_lease_id};
use super::pairs::Pairs;
use super::{Etcd, format_count, is_within, progress};
use crate::failure::{Code, Failure};
use crate::output::{print_stderr, printable};
use crate::pending_writes::Writes;
use crate::process::interrupt;
use bytes::Bytes;
use client::{Client, Delete, Error, Put, Range};
use etcd_api::etcdserverpb::{RangeRequest, RangeResponse};
use etcd_api::mvccpb::KeyValue;
use protocol::access::records::KEYS_OF_FORMAT_8;
use protocol::proto::control::Pair;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep};
use tonic::Status;

/// How often the leases are synchronized. No etcd lease has a time to live below two seconds.
const LEASES_INTERVAL: Duration = Duration::from_millis(500);
/// The delay before another attempt if no member of etcd responds.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const REVISIONS_WARNING: &str = "warning: the keys have new revisions, and users and roles were not copied. Restart every \
    program that has used etcd, or it may miss changes; queues of locks and elections may have a new order. \
    `raftkv-cli migrate` keeps all of these.";
/// The number of key-value pairs that are read ahead.
const PAIRS_AHEAD: usize = 1024;

/// Copies a range, and follows its changes until Ctrl-C if `follow` is set. Then compares both
/// sides, and with `prune` deletes the keys that etcd does not have.
pub(crate) async fn copy_in(
    client: Client,
    etcd: Etcd,
    range: Range,
    follow: bool,
    prune: bool,
) -> Result<Report, Failure> {
    let read_failure = |status| etcd.failure(&status);
    let pairs = Pairs::open(&etcd, &range, None).await.map_err(read_failure)?;
    let revision = pairs.revision.unsigned_abs();
    let leases = Leases::new(etcd.clone(), client.clone(), range == Range::all());
    let mut ticks = interval(LEASES_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut copy = CopyIn {
        feed: None,
        is_finishing: Arc::default(),
        client,
        etcd,
        range,
        leases,
        ticks,
        writes: Writes::new(),
        changed: Some(HashSet::new()),
        received_revision: revision,
        keys: 0,
    };
    copy.feed = follow.then(|| copy.open_feed());
    copy.run(pairs, prune).await
}

struct CopyIn {
    client: Client,
    etcd: Etcd,
    range: Range,
    /// The changes after the copied revision, if they are followed.
    feed: Option<Feed>,
    /// Set after Ctrl-C, when the import must know how far its watch has come.
    is_finishing: Arc<AtomicBool>,
    leases: Leases,
    ticks: Interval,
    writes: Writes<Result<(), (Bytes, Error)>>,
    /// The keys that have changed since the copy began. `None` once the initial copy is complete.
    changed: Option<HashSet<Bytes>>,
    /// The latest revision whose changes have been received.
    received_revision: u64,
    keys: u64,
}

impl CopyIn {
    fn open_feed(&self) -> Feed {
        let watched = Watched {
            range: self.range.clone(),
            watches_all: self.range == Range::all(),
            asks_for_progress: self.is_finishing.clone(),
        };
        Feed::after(&self.etcd, &watched, self.received_revision)
    }

    async fn run(mut self, pairs: Pairs, prune: bool) -> Result<Report, Failure> {
        let result = match self.copy(pairs).await {
            Ok(()) if self.feed.is_some() => self.follow().await,
            copied => copied,
        };
        self.feed = None;
        // The writes in flight may still succeed.
        while let Some(outcome) = self.writes.next().await {
            if result.is_ok() {
                self.record_write(outcome)?;
            }
        }
        if let Err(failure) = result {
            let cause = format!("{}; {} copied", failure.cause, format_count(self.keys, "key"));
            return Err(Failure { cause, ..failure });
        }
        print_stderr("comparing both sides");
        let differences = tokio::select! {
            compared = compare(&self.client, &self.etcd, &self.range, Some(self.received_revision.cast_signed()), prune) => compared?,
            failure = self.leases.keep_alive_forever() => return Err(failure),
        };
        // Gives the clients a full time to live to switch over to this cluster.
        self.leases.keep_all_alive().await?;
        print_stderr(REVISIONS_WARNING);
        let revision = self.received_revision;
        Ok(Report { keys: self.keys, leases: self.leases.copied, revision, differences })
    }

    async fn copy(&mut self, pairs: Pairs) -> Result<(), Failure> {
        let bar = progress(pairs.count);
        let mut pairs = read_ahead(pairs, self.feed.is_some());
        let mut read = Vec::new();
        loop {
            tokio::select! {
                Ok(()) = interrupt::interrupted() => {
                    return Err(Failure::new(Code::Interrupted, "interrupted").with_next("run the same command again"));
                }
                _ = self.ticks.tick() => self.synchronize_leases().await?,
                batch = next_of(&mut self.feed) => self.apply(batch).await?,
                count = pairs.recv_many(&mut read, PAIRS_AHEAD) => {
                    if count == 0 {
                        break;
                    }
                    let page = read.drain(..).collect::<Result<Vec<KeyValue>, Status>>();
                    let page = page.map_err(|status| self.read_failure(&status))?;
                    self.leases.copy(page.iter().map(|pair| pair.lease)).await?;
                    for pair in page {
                        bar.inc(1);
                        if !self.changed.as_ref().is_some_and(|changed| changed.contains(&pair.key)) {
                            self.put(feed::pair(pair)).await?;
                        }
                    }
                }
            }
        }
        bar.finish_and_clear();
        self.changed = None;
        Ok(())
    }

    /// Returns the failure for a page that could not be read.
    fn read_failure(&self, status: &Status) -> Failure {
        let failure = self.etcd.failure(status);
        if status.code() != tonic::Code::OutOfRange {
            return failure;
        }
        failure
            .with_next("retry with --follow, which continues even if etcd compacts the revision that is being copied")
    }

    /// Follows the changes until Ctrl-C, and then up to etcd's latest revision.
    async fn follow(&mut self) -> Result<(), Failure> {
        while let Some(outcome) = self.writes.next().await {
            self.record_write(outcome)?;
        }
        print_stderr(&format!(
            "{} copied; now following changes. Stop the programs that write to etcd, then press Ctrl-C to finish.",
            format_count(self.keys, "key")
        ));
        loop {
            tokio::select! {
                Ok(()) = interrupt::interrupted() => break,
                _ = self.ticks.tick() => self.synchronize_leases().await?,
                batch = next_of(&mut self.feed) => self.apply(batch).await?,
            }
        }
        self.is_finishing.store(true, Ordering::Relaxed);
        let newest = match self.etcd.revision(&self.range).await {
            Ok(revision) => revision,
            Err(status) if is_transient(&status) => return Err(interrupted_without_etcd()),
            Err(status) => return Err(self.etcd.failure(&status)),
        };
        while self.received_revision < newest {
            tokio::select! {
                _ = self.ticks.tick() => self.leases.send_due_keep_alives().await?,
                batch = next_of(&mut self.feed) => self.apply(batch).await?,
            }
        }
        Ok(())
    }

    async fn synchronize_leases(&mut self) -> Result<(), Failure> {
        let keys = match self.leases.synchronize().await {
            Ok(keys) => keys,
            // If the outage lasts, the copy or the watch detects it too.
            Err(failure) if failure.endpoint.as_deref() == Some(self.etcd.endpoints()) => {
                return self.leases.send_due_keep_alives().await;
            }
            Err(failure) => return Err(failure),
        };
        let range = self.range.clone();
        for key in keys.into_iter().filter(|key| is_within(&range, key)) {
            let request = RangeRequest { key, ..RangeRequest::default() };
            let found: Result<RangeResponse, Status> = self.etcd.call("KV/Range", request).await;
            for pair in found.map_err(|status| self.etcd.failure(&status))?.kvs {
                self.put(feed::pair(pair)).await?;
            }
        }
        Ok(())
    }

    /// Writes a batch of changes. Unlike a migration, an import waits for etcd for as long as it takes.
    async fn apply(&mut self, batch: Result<Batch, Stop>) -> Result<(), Failure> {
        let Batch { changes, through, .. } = match batch {
            Ok(batch) => batch,
            Err(Stop::Outdated { reason, .. }) => {
                let cause = format!("{reason}, so the later changes cannot be copied");
                return Err(Failure::other(cause).at(self.etcd.endpoints()).with_next("run the same command again"));
            }
            Err(Stop::Failed(failure)) if failure.code == Code::Unavailable => {
                sleep(RETRY_PAUSE).await;
                self.leases.send_due_keep_alives().await?;
                if interrupt::is_interrupted() {
                    return Err(interrupted_without_etcd());
                }
                self.feed = Some(self.open_feed());
                return Ok(());
            }
            Err(Stop::Failed(failure)) => return Err(failure),
        };
        self.leases.copy(changes.iter().map(|change| change.lease.cast_signed())).await?;
        let mut kept_alive = Instant::now();
        for change in changes {
            // A large batch may take longer than a lease lives.
            if kept_alive.elapsed() >= LEASES_INTERVAL {
                self.leases.send_due_keep_alives().await?;
                kept_alive = Instant::now();
            }
            if let Some(changed) = &mut self.changed {
                changed.insert(change.key.clone());
            }
            if change.version == 0 { self.delete(change.key).await? } else { self.put(change).await? }
        }
        self.received_revision = through;
        Ok(())
    }

    /// Whoever can write such a key in etcd could otherwise create a token for any user.
    async fn check_key(&self, key: &[u8]) -> Result<(), Failure> {
        if key.starts_with(KEYS_OF_FORMAT_8.as_bytes()) && self.client.reserves_own_keys().await? {
            let cause =
                format!("etcd has the key {}, but format 8 keeps tokens under that prefix", printable(key, 100));
            return Err(Failure::new(Code::Unsafe, cause).with_next("upgrade all members, or delete the key in etcd"));
        }
        Ok(())
    }

    async fn put(&mut self, pair: Pair) -> Result<(), Failure> {
        self.check_key(&pair.key).await?;
        let mut put = Put::new(pair.key.clone(), pair.value.clone());
        if let Some(lease) = local_lease_id(pair.lease.cast_signed()) {
            if !self.leases.has(lease) {
                // The lease no longer exists in etcd, so the key was deleted there too.
                return self.delete(pair.key).await;
            }
            put = put.lease(lease);
        }
        let client = self.client.clone();
        let bytes = pair.key.len() + pair.value.len();
        self.write(pair.key, bytes, async move { client.put(put).await.map(|_| ()) }).await
    }

    async fn delete(&mut self, key: Bytes) -> Result<(), Failure> {
        self.check_key(&key).await?;
        let (client, delete) = (self.client.clone(), Delete::key(key.clone()));
        let bytes = key.len();
        self.write(key, bytes, async move { client.delete(delete).await.map(|_| ()) }).await
    }

    async fn write(
        &mut self,
        key: Bytes,
        bytes: usize,
        write: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) -> Result<(), Failure> {
        while !self.writes.can_start(&key, bytes) {
            let outcome =
                self.writes.next().await.expect("a write has to wait only while other writes are in progress");
            self.record_write(outcome)?;
        }
        self.writes.start(key.clone(), bytes, async { write.await.map_err(|error| (key, error)) });
        Ok(())
    }

    fn record_write(&mut self, outcome: Result<(), (Bytes, Error)>) -> Result<(), Failure> {
        match outcome {
            // The lease has meanwhile expired or been revoked in etcd, which deleted the key too.
            Err((_, Error::LeaseUnknown { .. })) => {}
            Err((key, error)) => {
                let failure = Failure::from(error);
                return Err(Failure { cause: format!("{}: {}", printable(&key, 100), failure.cause), ..failure });
            }
            Ok(()) => self.keys += 1,
        }
        Ok(())
    }
}

/// Reads key-value pairs in a separate task. If etcd compacts their revision and `is_following` is
/// set, reading continues at the latest revision, because the watch delivers all changes in
/// between.
fn read_ahead(mut pairs: Pairs, is_following: bool) -> mpsc::Receiver<Result<KeyValue, Status>> {
    let (sender, receiver) = mpsc::channel(PAIRS_AHEAD);
    tokio::spawn(async move {
        loop {
            let pair = match pairs.next().await {
                Ok(Some(pair)) => Ok(pair),
                Ok(None) => break,
                Err(status) if is_following && status.code() == tonic::Code::OutOfRange => {
                    pairs.continue_at_latest();
                    continue;
                }
                Err(status) => Err(status),
            };
            let has_failed = pair.is_err();
            if sender.send(pair).await.is_err() || has_failed {
                break;
            }
        }
    });
    receiver
}

fn interrupted_without_etcd() -> Failure {
    Failure::new(Code::Interrupted, "interrupted while etcd was not responding")
}

/// Returns the next batch. Never completes if changes are not followed.
async fn next_of(feed: &mut Option<Feed>) -> Result<Batch, Stop> {
    let Some(feed) = feed else { return std::future::pending().await };
    feed.next().await
}
