//! RocksDB checkpoints that clients download as snapshot files.
//!
//! A checkpoint hard-links the state's files, so it uses disk space only after RocksDB has replaced
//! those files. A checkpoint is kept for a while after the client's connection has closed, so that
//! the download can resume.

use crate::config::Configuration;
use crate::config::cluster_settings::RecordedSettings;
use crate::metrics::findings::Findings;
use crate::node::blocking::blocking;
use crate::service::gate::Ticket;
use backup::{Contents, Lineage, Source};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use protocol::formats::{date, unix_seconds};
use protocol::proto::admin as wire;
use protocol::proto::client::ErrorCode;
use replica::errors::exit::state_is_damaged;
use replica::serving::refusal::Refusal;
use replica::serving::requests::check_complete;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use storage::state::{StateError, Summary};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of open checkpoints.
const OPEN_MAX: usize = 4;
/// A checkpoint that has not been read for this long is removed.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// The shorter idle timeout that applies when another client needs the checkpoint's slot.
const IDLE_MAX_WHEN_FULL: Duration = Duration::from_secs(3);

/// The checkpoints that are being downloaded.
pub(crate) struct Downloads {
    /// The directory for the checkpoints. It is emptied whenever the node starts.
    folder: PathBuf,
    slots: Arc<Semaphore>,
    open: Mutex<BTreeMap<u64, Download>>,

    findings: Arc<Findings>,
    /// The settings and the node name that the header of a snapshot file records.
    settings: RecordedSettings,
    node_name: String,
}

struct Download {
    source: Arc<Source>,
    last_read: Instant,
    _checkpoint: Checkpoint,
}

/// A checkpoint on disk. Dropping it removes its directory.
struct Checkpoint {
    folder: PathBuf,
    _slot: OwnedSemaphorePermit,
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        crate::node::peers::snapshots::remove(&self.folder);
    }
}

/// Periodically removes idle checkpoints. Runs until the future is dropped.
pub(super) async fn remove_abandoned(downloads: Arc<Downloads>) {
    loop {
        tokio::time::sleep(IDLE_MAX / 10).await;
        let downloads = downloads.clone();
        blocking(move || downloads.remove_idle(IDLE_MAX)).await;
    }
}

/// These methods may block.
impl Downloads {
    pub(super) fn new(folder: PathBuf, findings: Arc<Findings>, config: &Configuration) -> Downloads {
        let settings = RecordedSettings::of(config);
        let node_name = config.own_member().name.clone();
        let slots = Arc::new(Semaphore::new(OPEN_MAX));
        Downloads { folder, slots, open: Mutex::default(), findings, settings, node_name }
    }

    pub(crate) fn read(&self, ticket: &Ticket, block: wire::SnapshotBlock) -> Result<Vec<u8>, Refusal> {
        ticket.admitted.check(None)?;
        let source = self.lock().get_mut(&block.id).map(|download| {
            download.last_read = Instant::now();
            download.source.clone()
        });
        let source = source.ok_or_else(|| Refusal::new(ErrorCode::Internal, "the node no longer has this snapshot"))?;
        source
            .block(block.number)
            .map_err(|cause| Refusal::new(ErrorCode::Internal, format!("cannot read the snapshot: {cause}")))
    }

    pub(crate) fn close(&self, id: u64) {
        self.lock().remove(&id);
    }

    /// Ends all downloads. Their clients start again.
    pub(super) fn close_all(&self) {
        self.lock().clear();
    }

    /// Reads every row first, because a backup with a damaged block could not be restored.
    pub(crate) fn open(&self, ticket: &Ticket) -> Result<wire::Snapshot, Refusal> {
        check_complete(&ticket.state().reader())?;
        if self.slots.available_permits() == 0 {
            self.remove_idle(IDLE_MAX_WHEN_FULL);
        }
        let full =
            |_| Refusal::new(ErrorCode::Unavailable, format!("{OPEN_MAX} snapshots are already being downloaded"));
        let (id, slot) = (rand::random(), self.slots.clone().try_acquire_owned().map_err(full)?);
        let checkpoint = Checkpoint { folder: self.folder.join(format!("download-{id:016x}")), _slot: slot };
        let made = ticket.state().reader().engine().checkpoint(&checkpoint.folder).map_err(StateError::from);
        let summary = made.and_then(|()| Summary::of(&checkpoint.folder, true)).map_err(|cause| {
            let message = format!("the node cannot create a snapshot: {cause}");
            if !state_is_damaged(&cause) {
                return Refusal::new(ErrorCode::Internal, message);
            }
            self.findings.record(cause);
            Refusal::new(ErrorCode::Corrupt, message)
        })?;
        // The checkpoint may contain writes from after a revocation.
        ticket.admitted.check(None)?;
        let source = Source::new(
            &checkpoint.folder,
            lineage(ticket),
            Contents { inherited: ticket.inherited(), ..contents(&self.settings, &self.node_name, summary) },
        );
        let source =
            source.map_err(|cause| Refusal::new(ErrorCode::Internal, format!("cannot list the snapshot: {cause}")))?;
        let snapshot = wire::Snapshot { id, header: Bytes::copy_from_slice(source.header()), blocks: source.blocks() };
        self.lock()
            .insert(id, Download { source: Arc::new(source), last_read: Instant::now(), _checkpoint: checkpoint });
        let client = ticket.caller().source.as_ref().map(tracing::field::display);
        tracing::info!(client, blocks = snapshot.blocks, "a snapshot is being downloaded");
        Ok(snapshot)
    }

    fn remove_idle(&self, idle_max: Duration) {
        self.lock().retain(|_, download| download.last_read.elapsed() < idle_max);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Download>> {
        self.open.lock()
    }
}

fn contents(settings: &RecordedSettings, node_name: &str, summary: Summary) -> Contents {
    let Summary { revision, compacted, format, keys_estimate, leases, sessions, users } = summary;
    Contents {
        cluster: settings.cluster.id.clone(),
        node: node_name.to_owned(),
        created: date(unix_seconds(SystemTime::now())),
        revision,
        compacted,
        format,
        keys_about: keys_estimate,
        leases,
        sessions,
        users,
        checked: true,
        settings: settings.to_json(),
        ..Contents::default()
    }
}

/// Returns the identity and the origin of this cluster's history.
pub(super) fn lineage(ticket: &Ticket) -> Lineage {
    let past = &ticket.state().reader().restrictions().past;
    Lineage {
        id: past.id,
        identified_at: past.identified_at,
        parent: past.forks.last().map(|fork| fork.parent),
        root: past.forks.first().map_or(past.id, |fork| fork.parent),
    }
}
