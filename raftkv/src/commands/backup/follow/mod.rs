//! `raftkv backup --follow`: stores a full backup and then all changes, until it is stopped
//! (`docs/decisions/0036-continuous-backup.md`).
//!
//! A second thread stores the full backups. Meanwhile this thread extends both the previous chain and the new
//! one, so that no moment lacks a complete chain, and no node has to keep its log for a slow upload.

mod feed;
mod gaps;
mod watchdog;
mod writer;

use super::catalog::gaps::Gap;
use super::chain::Head;
use super::destination::Destination;
use super::full::FullBackup;
use super::names::BackupName;
use super::{Arguments, inventory, s3};
use crate::commands::{Failure, tell, with_causes};
use anyhow::anyhow;
use backup::Lineage;
use client::Client;
use feed::Feed;
use parking_lot::Mutex;
use protocol::formats::unix_milliseconds;
use signal_hook::consts::{SIGINT, SIGTERM};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant, SystemTime};
use watchdog::Progress;
use writer::{CLOCK_TOLERANCE_MS, ChainWriter, Extended};
use xxhash_rust::xxh3::xxh3_64;

/// How often changes are stored. One failed attempt still leaves the loss below ten seconds.
const INTERVAL: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The least and the most time between two attempts at a full backup.
const FULL_PAUSE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(300));
/// A failure that persists is reported this often.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What the thread of a full backup reports.
enum FullEvent {
    /// An attempt has begun, and needs its changes.
    Opened(Box<ChainWriter>),
    Ended(Result<BackupName, Failure>),
}

struct Follower {
    arguments: Arc<Arguments>,
    feed: Feed,
    progress: Arc<Mutex<Progress>>,
    destination: Destination,
    /// The chain that can be restored.
    current: Option<ChainWriter>,
    /// The chain whose full backup is being stored, or that has not caught up since.
    next: Option<ChainWriter>,
    full: Option<Receiver<FullEvent>>,
    /// When the next full backup may start, and the pause after it if it fails.
    full_retry: (Instant, Duration),
    /// Whether the destination must be searched for a chain to continue.
    must_resume: bool,
    /// The last chain that could not be continued.
    broken: Option<BackupName>,
    /// Whether old backups have yet to be removed after the last full backup.
    must_expire: bool,
    gaps: Receiver<Gap>,
}

/// Runs until SIGINT or SIGTERM. Only a failure that no retry can fix ends it earlier.
pub(super) fn run(arguments: Arguments, client: Client, destination: Destination) -> Result<(), Failure> {
    let is_stopped = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        // A second signal does not wait for the last changes.
        signal_hook::flag::register_conditional_shutdown(signal, 1, is_stopped.clone())?;
        signal_hook::flag::register(signal, is_stopped.clone())?;
    }
    let feed = Feed::new(client);
    let progress = Progress {
        feed: feed.clone(),
        chain: None,
        stepped_at: Instant::now(),
        full_began_at: None,
        full_failed_at: None,
        gap_found_at: None,
    };
    let (found, gaps) = channel();
    let mut follower = Follower {
        arguments: Arc::new(arguments),
        feed,
        progress: Arc::new(Mutex::new(progress)),
        destination,
        current: None,
        next: None,
        full: None,
        full_retry: (Instant::now(), FULL_PAUSE.0),
        must_resume: true,
        broken: None,
        must_expire: false,
        gaps,
    };
    let progress = follower.progress.clone();
    follower.spawn(move |arguments| watchdog::run(&progress, arguments.full_interval()));
    let progress = follower.progress.clone();
    follower.spawn(move |arguments| gaps::search(arguments, &progress, &found));
    let mut reported_at: Option<Instant> = None;
    loop {
        let (began, is_last) = (Instant::now(), is_stopped.load(Ordering::Relaxed));
        let pause = match follower.step() {
            Ok(pause) if is_last => {
                if pause != INTERVAL {
                    tell("warning: stopping before the latest changes are backed up");
                }
                return Ok(());
            }
            Ok(pause) => {
                reported_at.take().inspect(|_| tell("the backup continues"));
                pause
            }
            Err(error) if s3::is_wrong_key(&error) && !follower.arguments.instance_role => {
                return Err(error
                    .context("the S3 server rejects the access keys; check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
                    .into());
            }
            Err(error) if is_last || is_permanent(&error) => return Err(error.into()),
            Err(error) => {
                follower.destination.drop_checksums_after(&error);
                if reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
                    reported_at = Some(began);
                    tell(&format!("warning: {}; retrying", with_causes(&error)));
                }
                RETRY_INTERVAL
            }
        };
        while began.elapsed() < pause && !is_stopped.load(Ordering::Relaxed) {
            std::thread::sleep(SIGNAL_POLL_INTERVAL);
        }
    }
}

fn is_permanent(error: &anyhow::Error) -> bool {
    error
        .downcast_ref()
        .is_some_and(|it: &client::Error| it.is_permission() || matches!(it, client::Error::Unsupported { .. }))
}

impl Follower {
    /// Stores the new changes. Returns the time from its start to the next step.
    fn step(&mut self) -> anyhow::Result<Duration> {
        self.follow_full_backup();
        self.follow_gaps();
        if self.must_resume {
            self.resume()?;
            self.must_resume = false;
        }
        let is_behind = self.extend_chains()?;
        // Only now does the new chain reach further than its predecessor.
        if !is_behind && std::mem::take(&mut self.must_expire) {
            self.remove_expired();
        }
        if let Some(chain) = self.next.take_if(|chain| chain.has_full && !is_behind) {
            if let Some(previous) = self.current.replace(chain) {
                self.feed.release(previous.backup);
            }
            self.full_retry.1 = FULL_PAUSE.0;
            self.must_expire = true;
        }
        if let Some(chain) = &self.current {
            self.feed.report_stored(chain.head.through_ms);
        }
        let age = |chain: &ChainWriter| unix_milliseconds(SystemTime::now()).abs_diff(chain.name.time_ms());
        let is_due = |chain: &ChainWriter| Duration::from_millis(age(chain)) >= self.arguments.full_interval();
        if self.current.as_ref().is_none_or(is_due) && self.next.is_none() && self.full.is_none() && !self.must_resume {
            self.start_full_backup();
        }
        let mut progress = self.progress.lock();
        progress.stepped_at = Instant::now();
        progress.feed = self.feed.clone();
        progress.chain = self.current.as_ref().map(|chain| chain.name.clone());
        // Without a complete chain, every moment counts.
        Ok(if is_behind {
            Duration::ZERO
        } else if self.current.is_none() {
            RETRY_INTERVAL / 2
        } else {
            INTERVAL
        })
    }

    /// Returns whether more entries are waiting.
    fn extend_chains(&mut self) -> anyhow::Result<bool> {
        let recipients = self.arguments.parsed_recipients()?;
        // The complete chain comes last, so that a chain without a head has no change that the other one lacks.
        let [next, current] = [&mut self.next, &mut self.current].map(|chain| {
            chain
                .as_mut()
                .map_or(Ok(Extended::Complete), |it| it.extend(&mut self.feed, &self.destination, recipients.as_ref()))
        });
        if let Ok(Extended::Broken(cause)) = &next {
            tell(&format!("warning: {cause}; starting a new full backup"));
            self.next = None;
        }
        if let Ok(Extended::Broken(cause)) = &current {
            self.give_up_current(cause);
        }
        Ok([next?, current?].iter().any(|it| matches!(it, Extended::Partly)))
    }

    fn give_up_current(&mut self, cause: &str) {
        tell(&format!("warning: {cause}; starting a new full backup"));
        self.broken = self.current.take().inspect(|chain| self.feed.release(chain.backup)).map(|chain| chain.name);
        // Another backup process may have replaced the chain.
        self.must_resume = true;
    }

    fn follow_gaps(&mut self) {
        while let Ok(Gap { chain, cause }) = self.gaps.try_recv() {
            self.progress.lock().gap_found_at = Some(Instant::now());
            if self.current.as_ref().is_some_and(|current| Some(&current.name) == chain.as_ref()) {
                self.give_up_current(&cause);
            } else {
                tell(&format!("warning: {cause}"));
            }
        }
    }

    /// Continues the newest chain of this cluster, unless it is damaged or encrypted to other keys.
    fn resume(&mut self) -> anyhow::Result<()> {
        let end = self.feed.end(0)?;
        self.destination.remove_unfinished_changes()?;
        let catalog = inventory::read(&self.destination)?;
        let mut has_gap = self.broken.is_some();
        if let Some(chain) = catalog.newest_chain(&end.cluster, Lineage::parse(&end.lineage)?)
            && Some(&chain.files.name) > self.broken.as_ref()
        {
            let flaw =
                chain.flaw().inspect(|flaw| tell(&format!("warning: {}; starting a new full backup", flaw.cause)));
            has_gap = flaw.is_some();
            if let Some(head) =
                chain.head.filter(|head| !has_gap && head.recipients == recipients_hash(&self.arguments))
            {
                tell(&format!("continuing the changes of {}", chain.files.name.full()));
                self.current = Some(ChainWriter::new(chain.files.name.clone(), head, true, rand::random()));
            }
        }
        if has_gap {
            self.progress.lock().gap_found_at = Some(Instant::now());
        }
        Ok(())
    }

    fn start_full_backup(&mut self) {
        if Instant::now() < self.full_retry.0 {
            return;
        }
        let (events, receiver) = channel();
        let feed = self.feed.clone();
        // The follower may have stopped.
        self.spawn(move |arguments| drop(events.send(FullEvent::Ended(store_full_backup(arguments, feed, &events)))));
        self.progress.lock().full_began_at = Some(Instant::now());
        self.full = Some(receiver);
    }

    fn follow_full_backup(&mut self) {
        while let Some(event) = self.full.as_ref().and_then(|events| events.try_recv().ok()) {
            match event {
                FullEvent::Opened(chain) => self.next = Some(*chain),
                FullEvent::Ended(result) => {
                    let pause = self.full_retry.1;
                    self.full_retry = (Instant::now() + pause, (2 * pause).min(FULL_PAUSE.1));
                    self.full = None;
                    let mut progress = self.progress.lock();
                    progress.full_began_at = None;
                    progress.full_failed_at =
                        result.is_err().then(|| progress.full_failed_at.unwrap_or_else(Instant::now));
                    match result {
                        Ok(_) => self.next.iter_mut().for_each(|chain| chain.has_full = true),
                        Err(failure) => {
                            tell(&format!(
                                "warning: {}; retrying in {} s",
                                with_causes(&failure.error),
                                pause.as_secs()
                            ));
                            self.next = None;
                        }
                    }
                }
            }
        }
    }

    /// Removing the changes of a day takes minutes, so it must not delay the new changes.
    fn remove_expired(&self) {
        let Some((good, keep)) = self.current.as_ref().map(|chain| chain.name.clone()).zip(self.arguments.keep) else {
            return;
        };
        self.spawn(move |arguments| {
            if let Err(error) = arguments.destination().and_then(|it| inventory::remove_expired(&it, &good, keep.get()))
            {
                tell(&format!("warning: old backups remain until the next full backup: {}", with_causes(&error)));
            }
        });
    }

    fn spawn(&self, work: impl FnOnce(&Arguments) + Send + 'static) {
        let arguments = self.arguments.clone();
        let runtime = tokio::runtime::Handle::current();
        std::thread::spawn(move || {
            let _context = runtime.enter();
            work(&arguments);
        });
    }
}

fn store_full_backup(arguments: &Arguments, mut feed: Feed, events: &Sender<FullEvent>) -> Result<BackupName, Failure> {
    let mut destination = Destination::open(&arguments.to, arguments.instance_role)?;
    let client = &feed.client().clone();
    let recipients = arguments.parsed_recipients()?;
    // The snapshot will have at least the entries up to this place.
    let id = rand::random();
    let start = feed.end(id)?.end.unwrap_or_default();
    let backup = FullBackup { client, to: &arguments.to, recipients: recipients.as_ref(), check: arguments.checks() };
    backup.store(feed.addresses(), &mut destination, |name| {
        let from = feed.end(0)?;
        let from_ms = from.latest_ms.ok_or_else(|| anyhow!("the leader has just changed"))?;
        // A leader with a fast clock must not hide this chain from a restore, which checks the time again.
        let from_ms = from_ms.min(unix_milliseconds(SystemTime::now()) + CLOCK_TOLERANCE_MS);
        let (revision, recipients) = (name.revision, recipients_hash(arguments));
        let head = Head {
            from_ms,
            from_index: from.end.unwrap_or_default().index,
            through_ms: from_ms,
            start: start.index,
            index: start.index,
            term: start.term,
            hash: start.hash,
            revision,
            recipients,
            lineage: Lineage::parse(&from.lineage)?,
            ..Head::default()
        };
        let chain = Box::new(ChainWriter::new(name.clone(), head, false, id));
        events.send(FullEvent::Opened(chain)).map_err(|_| anyhow!("the backup was stopped"))
    })
}

fn recipients_hash(arguments: &Arguments) -> u64 {
    let mut keys: Vec<&str> = arguments.recipients.iter().map(|key| key.trim()).collect();
    keys.sort_unstable();
    xxh3_64(keys.join(",").as_bytes())
}
