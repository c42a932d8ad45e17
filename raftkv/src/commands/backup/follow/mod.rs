//! `raftkv backup --follow`: stores a full backup and then all changes, until it is stopped
//! (`docs/decisions/0036-continuous-backup.md`).
//!
//! A second thread stores the full backups. Meanwhile this thread extends both the previous chain and the new
//! one, so that no moment lacks a complete chain, and no node has to keep its log for a slow upload.

mod feed;
mod writer;

use super::chain::Head;
use super::destination::Destination;
use super::full::FullBackup;
use super::names::{BackupName, Stored};
use super::{Arguments, retention};
use crate::commands::{Failure, tell, with_causes};
use anyhow::anyhow;
use client::Client;
use feed::Feed;
use protocol::internal::formats::unix_milliseconds;
use signal_hook::consts::{SIGINT, SIGTERM};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant, SystemTime};
use writer::{ChainWriter, Extended};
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
    client: Client,
    feed: Feed,
    destination: Destination,
    /// The chain that can be restored.
    current: Option<ChainWriter>,
    /// The chain whose full backup is being stored, or that has not caught up since.
    next: Option<ChainWriter>,
    full: Option<Receiver<FullEvent>>,
    /// When the next full backup may start, and the pause after it if it fails.
    full_retry: (Instant, Duration),
    has_resumed: bool,
}

/// Runs until SIGINT or SIGTERM. Only a failure that no retry can fix ends it earlier.
pub(super) fn run(arguments: Arguments, client: Client, destination: Destination) -> Result<(), Failure> {
    let is_stopped = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        // A second signal does not wait for the last changes.
        signal_hook::flag::register_conditional_shutdown(signal, 1, is_stopped.clone())?;
        signal_hook::flag::register(signal, is_stopped.clone())?;
    }
    let mut follower = Follower {
        arguments: Arc::new(arguments),
        feed: Feed::new(client.clone()),
        client,
        destination,
        current: None,
        next: None,
        full: None,
        full_retry: (Instant::now(), FULL_PAUSE.0),
        has_resumed: false,
    };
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
        if !self.has_resumed {
            self.resume()?;
            self.has_resumed = true;
        }
        self.follow_full_backup();
        let (arguments, recipients) = (self.arguments.clone(), self.arguments.parsed_recipients()?);
        let (mut is_behind, mut outcome) = (false, Ok(()));
        // The complete chain comes last, so that a chain without a head has no change that the other one lacks.
        for slot in [&mut self.next, &mut self.current] {
            let Some(chain) = slot else { continue };
            match chain.extend(&mut self.feed, &self.destination, recipients.as_ref()) {
                Ok(Extended::Complete) => {}
                Ok(Extended::Partly) => is_behind = true,
                Ok(Extended::Broken(cause)) => {
                    tell(&format!("warning: {cause}; starting a new full backup"));
                    *slot = None;
                }
                Err(error) => outcome = Err(error),
            }
        }
        outcome?;
        if let Some(chain) = self.next.take_if(|chain| chain.has_full && !is_behind) {
            if let Some(keep) = arguments.keep {
                self.remove_old(chain.name.clone(), keep.get());
            }
            if let Some(previous) = self.current.replace(chain) {
                self.feed.release(previous.backup);
            }
            self.full_retry.1 = FULL_PAUSE.0;
        }
        if let Some(chain) = &self.current {
            self.feed.report_stored(chain.head.through_ms);
        }
        let age = |chain: &ChainWriter| unix_milliseconds(SystemTime::now()).abs_diff(chain.name.time_ms());
        let is_due = |chain: &ChainWriter| {
            chain.has_time_gone_back || Duration::from_millis(age(chain)) >= arguments.full_interval()
        };
        if self.current.as_ref().is_none_or(is_due) && self.next.is_none() && self.full.is_none() {
            self.start_full_backup();
        }
        // Without a complete chain, every moment counts.
        Ok(if is_behind {
            Duration::ZERO
        } else if self.current.is_none() {
            RETRY_INTERVAL / 2
        } else {
            INTERVAL
        })
    }

    /// Continues the newest chain of this cluster, unless it is damaged or encrypted to other keys.
    fn resume(&mut self) -> anyhow::Result<()> {
        let cluster = self.feed.end(0)?.cluster;
        self.destination.remove_unfinished_changes()?;
        let all = Stored::list(&self.destination.list()?);
        let Some(stored) = all.iter().rfind(|it| it.name.cluster == cluster && it.has_head) else { return Ok(()) };
        let head = match Head::read(&self.destination, &stored.name) {
            Err(backup::ReadError::Io(cause)) => return Err(anyhow!("cannot read {}: {cause}", stored.name.head())),
            read => read.ok().filter(|head| head.recipients == recipients_hash(&self.arguments)),
        };
        self.current = head.map(|head| ChainWriter::new(stored.name.clone(), head, true, rand::random()));
        if self.current.is_some() {
            tell(&format!("continuing the changes of {}", stored.name.full()));
        }
        Ok(())
    }

    fn start_full_backup(&mut self) {
        if Instant::now() < self.full_retry.0 {
            return;
        }
        let (events, receiver) = channel();
        let (arguments, client, runtime) =
            (self.arguments.clone(), self.client.clone(), tokio::runtime::Handle::current());
        std::thread::spawn(move || {
            let _context = runtime.enter();
            // The follower may have stopped.
            let _sent = events.send(FullEvent::Ended(store_full_backup(&arguments, &client, &events)));
        });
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
    fn remove_old(&self, good: BackupName, keep: usize) {
        let (arguments, runtime) = (self.arguments.clone(), tokio::runtime::Handle::current());
        std::thread::spawn(move || {
            let _context = runtime.enter();
            let destination = Destination::open_shared(&arguments.to, arguments.instance_role);
            if let Err(error) = destination.and_then(|destination| retention::remove_old(&destination, &good, keep)) {
                tell(&format!("warning: old backups remain until the next full backup: {}", with_causes(&error)));
            }
        });
    }
}

fn store_full_backup(
    arguments: &Arguments,
    client: &Client,
    events: &Sender<FullEvent>,
) -> Result<BackupName, Failure> {
    let mut destination = Destination::open(&arguments.to, arguments.instance_role)?;
    let (mut feed, recipients) = (Feed::new(client.clone()), arguments.parsed_recipients()?);
    // The snapshot will have at least the entries up to this place.
    let id = rand::random();
    let start = feed.end(id)?.end.unwrap_or_default();
    let backup = FullBackup { client, to: &arguments.to, recipients: recipients.as_ref(), check: arguments.checks() };
    backup.store(&mut destination, |name| {
        let from = feed.end(0)?;
        let from_ms = from.latest_ms.ok_or_else(|| anyhow!("the leader has just changed"))?;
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
