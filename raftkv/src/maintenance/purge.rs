//! Removes the compacted values from all files of this node (`docs/decisions/0037-purge.md`).
//!
//! A client repeats its request until the purge is complete. The request names a log index, so a repeated
//! request, and a concurrent request with an earlier index, only ask for the progress.

use super::backups::Downloads;
use crate::node::blocking::blocking;
use crate::node::inbox::Inbox;
use anyhow::{Context, bail};
use parking_lot::Mutex;
use protocol::proto::operations::Purge;
use replica::consensus::driver::Input;
use replica::consensus::shared_state::SharedState;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use storage::state::{PurgeProgress, StatePurge, StateReader};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the purge waits for the next entry, and for the transfer of a snapshot that was created before.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Runs one purge at a time.
pub(super) struct Purger {
    pub(super) state: Arc<SharedState>,
    pub(super) inbox: Inbox,
    pub(super) downloads: Arc<Downloads>,
    pub(super) data_dir: PathBuf,
    /// The directory of the checkpoints that are being sent.
    pub(super) outgoing: PathBuf,
    pub(super) status: Mutex<Status>,
    pub(super) requested: Notify,
}

#[derive(Default)]
pub(super) struct Status {
    /// The highest index that was requested.
    wanted: u64,
    activity: String,
    /// The index and the database of the last purge that has ended, and the reason if it is incomplete.
    ended: Option<(u64, PathBuf, Option<String>)>,
}

impl Purger {
    /// Returns the progress of a purge after this index, and starts it if that is necessary.
    pub(super) fn request(&self, index: u64) -> Purge {
        let (mut status, reader) = (self.status.lock(), self.state.reader());
        // A snapshot from another member may have brought the values back.
        if status.ended.take_if(|(_, database, _)| database != reader.engine().directory()).is_some()
            || index > status.wanted
        {
            status.wanted = status.wanted.max(index);
            self.requested.notify_one();
        }
        match &status.ended {
            Some((ended, _, obstacle)) if *ended >= index => {
                Purge { is_done: obstacle.is_none(), activity: String::new(), obstacle: obstacle.clone() }
            }
            Some(_) | None => Purge { is_done: false, activity: status.activity.clone(), obstacle: None },
        }
    }

    /// Runs until the future is dropped.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            self.requested.notified().await;
            let (caught_up, reader) = (self.catch_up().await, self.state.reader());
            let (database, revision) = (reader.engine().directory().to_owned(), reader.compacted_revision());
            let (index, obstacle) = match caught_up {
                Ok(index) => (index, self.purge(reader).await.err().map(|error| format!("{error:#}"))),
                Err(wanted) => (wanted, Some("is behind the other members, and is not catching up".to_owned())),
            };
            tracing::info!(revision, obstacle, "a purge of the compacted values has ended");
            self.status.lock().ended = Some((index, database, obstacle));
        }
    }

    /// Returns the applied index when it is high enough, or the wanted index if the node makes no progress.
    async fn catch_up(&self) -> Result<u64, u64> {
        self.report("catching up");
        let mut progress = (0, Instant::now());
        loop {
            let (applied, wanted) = (self.state.published().applied.index.0, self.status.lock().wanted);
            if applied >= wanted {
                return Ok(applied);
            } else if applied > progress.0 {
                progress = (applied, Instant::now());
            } else if progress.1.elapsed() >= WAIT_MAX {
                return Err(wanted);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn purge(&self, reader: StateReader) -> anyhow::Result<()> {
        let (log_purged, log_purge) = oneshot::channel::<()>();
        self.inbox.push(Input::PurgeLog(Box::new(|| log_purged.send(()).unwrap_or(()))));
        self.purge_state(&reader).await?;
        self.report("rewriting the log");
        log_purge.await.context("the node is stopping")?;
        self.report("waiting for transfers of snapshots");
        let (downloads, outgoing, database) =
            (self.downloads.clone(), self.outgoing.clone(), reader.engine().directory().to_owned());
        let mut copies = blocking(move || {
            downloads.close_all();
            let others = entries(database.parent().unwrap_or(&database)).filter(|path| *path != database);
            others.chain(entries(&outgoing)).filter(|path| entries(path).next().is_some()).collect::<Vec<_>>()
        })
        .await;
        let deadline = Instant::now() + WAIT_MAX;
        while let Some(copy) = copies.pop() {
            while tokio::fs::try_exists(&copy).await? {
                if Instant::now() >= deadline {
                    bail!(
                        "{} has a copy of the state; wait for the transfer of that snapshot, or remove the directory if there is none",
                        copy.display()
                    );
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        let data_dir = self.data_dir.clone();
        let is_damaged =
            |path: &PathBuf| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"damaged-"));
        // The log may be on a disk of its own, where its damaged files stay.
        let damaged = blocking(move || entries(&data_dir).chain(entries(&data_dir.join("wal"))).find(is_damaged)).await;
        if let Some(path) = damaged {
            bail!("{} has damaged files that were set aside, and only an operator may remove them", path.display());
        }
        Ok(())
    }

    async fn purge_state(&self, reader: &StateReader) -> anyhow::Result<()> {
        let for_begin = reader.clone();
        let mut purge = blocking(move || StatePurge::begin(&for_begin)).await?;
        loop {
            let reader = reader.clone();
            let progress;
            (progress, purge) = blocking(move || (purge.step(&reader), purge)).await;
            match progress? {
                PurgeProgress::Done => return Ok(()),
                PurgeProgress::Rewriting(percent) => self.report(&format!("rewriting the state, {percent} %")),
                PurgeProgress::Waiting => {
                    self.report("waiting for reads of the old files");
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    fn report(&self, activity: &str) {
        activity.clone_into(&mut self.status.lock().activity);
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}
