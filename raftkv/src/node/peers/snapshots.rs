//! Sends snapshots to other nodes, and fetches snapshots from them.
//!
//! A snapshot is a RocksDB checkpoint. It is created when a peer requests it, and removed after the
//! transfer. The receiver stores the snapshot next to its own state, opens the snapshot for
//! verification, and only then notifies the driver.

use crate::metrics::Metrics;
use crate::metrics::findings::Findings;
use crate::node::blocking::blocking;
use crate::node::inbox::Inbox;
use parking_lot::Mutex;
use raft::{FetchSnapshot, LogPosition, NodeId};
use replica::consensus::driver::Input;
use replica::consensus::shared_state::SharedState;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use storage::state::StateStore;
use tokio::sync::Notify;
use transport::{OpenSnapshot, SnapshotSource, describe_directory};
use transport::{PeerLinks, SnapshotClient};

/// The maximum number of snapshots that are sent concurrently. Other peers retry later.
const OPEN_MAX: usize = 2;

/// The delay before a failed fetch is retried.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Sends checkpoints of the current state.
pub(crate) struct LocalSnapshots {
    state: Arc<SharedState>,
    folder: PathBuf,
    open: Mutex<BTreeMap<u64, (NodeId, PathBuf)>>,
    number: AtomicU64,
    findings: Arc<Findings>,
    metrics: Arc<Metrics>,
}

impl LocalSnapshots {
    /// Uses `folder` for checkpoints, and removes the checkpoints of earlier runs.
    pub(crate) fn new(
        state: Arc<SharedState>,
        folder: &Path,
        metrics: Arc<Metrics>,
        findings: Arc<Findings>,
    ) -> std::io::Result<LocalSnapshots> {
        match std::fs::remove_dir_all(folder) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        storage::private::directory().recursive(true).create(folder)?;
        let open = Mutex::new(BTreeMap::new());
        Ok(LocalSnapshots { state, folder: folder.to_owned(), open, number: AtomicU64::new(1), metrics, findings })
    }
}

impl SnapshotSource for LocalSnapshots {
    fn open(&self, peer: NodeId, at_least: LogPosition) -> Result<OpenSnapshot, String> {
        if let Some(damage) = self.findings.lock().damage() {
            return Err(format!("its own state is damaged: {damage}"));
        }
        // The scrub runs beside the transfer, because a large state takes longer than the receiver waits.
        self.findings.lock().shipped_at = Some(Instant::now());
        let checkpoint = self.number.fetch_add(1, Ordering::Relaxed);
        let directory = self.folder.join(format!("{checkpoint:06}"));
        {
            let mut open = self.open.lock();
            // A peer that asks again has abandoned its earlier request, although its old connection
            // may not have timed out yet.
            let abandoned: Vec<u64> =
                open.iter().filter(|(_, (of, _))| *of == peer).map(|(number, _)| *number).collect();
            for number in abandoned {
                if let Some((_, directory)) = open.remove(&number) {
                    remove(&directory);
                }
            }
            if open.len() >= OPEN_MAX {
                return Err(format!("{OPEN_MAX} snapshots are already being sent"));
            }
            open.insert(checkpoint, (peer, directory.clone()));
        }
        let made = self.state.reader().checkpoint(&directory).map_err(|error| error.to_string()).and_then(|position| {
            if position < at_least {
                return Err(format!("the state is at {position}, not yet at {at_least}"));
            }
            let files = describe_directory(&directory).map_err(|error| error.to_string())?;
            Ok(OpenSnapshot { position, checkpoint, directory, files })
        });
        match made {
            Ok(snapshot) => {
                tracing::info!(%peer, position = %snapshot.position, files = snapshot.files.len(), "sending a snapshot");
                self.metrics.snapshots_sent.inc();
                self.metrics.snapshot_sent_bytes.inc_by(snapshot.files.iter().map(|file| file.bytes).sum());
                Ok(snapshot)
            }
            Err(reason) => {
                tracing::warn!(%peer, %reason, "cannot send a snapshot");
                self.release(checkpoint);
                Err(reason)
            }
        }
    }

    fn release(&self, checkpoint: u64) {
        let released = self.open.lock().remove(&checkpoint);
        if let Some((_, directory)) = released {
            remove(&directory);
        }
    }
}

pub(crate) fn remove(directory: &Path) {
    if let Err(error) = std::fs::remove_dir_all(directory)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        // The next start removes it.
        tracing::warn!(directory = %directory.display(), %error, "cannot remove a snapshot that was sent");
    }
}

/// Fetches snapshots in the background.
pub(crate) struct SnapshotFetcher {
    /// The runtime on which the fetches run.
    pub(crate) runtime: tokio::runtime::Handle,
    /// Requests snapshots from other nodes.
    pub(crate) client: SnapshotClient,
    /// Ends the latest fetch.
    pub(crate) abandon: Arc<Notify>,
    /// Provides the peers' addresses, including addresses that are known only because a peer has
    /// announced them.
    pub(crate) links: Arc<PeerLinks>,
    /// Stores received snapshots.
    pub(crate) store: Arc<Mutex<StateStore>>,
    /// The cluster's name.
    pub(crate) cluster: String,
    /// The driver.
    pub(crate) inbox: Inbox,
    /// Counts the snapshots.
    pub(crate) metrics: Arc<Metrics>,
}

impl SnapshotFetcher {
    /// Starts fetching a snapshot, and reports the outcome to the driver.
    pub(crate) fn fetch(&mut self, fetch: FetchSnapshot) {
        self.abandon = Arc::default();
        let abandon = self.abandon.clone();
        let (client, store, inbox, cluster) =
            (self.client.clone(), self.store.clone(), self.inbox.clone(), self.cluster.clone());
        let (address, metrics) = (self.links.address_of(fetch.from), self.metrics.clone());
        self.runtime.spawn(async move {
            metrics.vitals.begin_snapshot();
            let received = match address {
                Some(address) => receive(&client, &store, cluster, fetch, &address, &metrics, &abandon).await,
                None => Err(anyhow::anyhow!("node {} is not a member and is not connected", fetch.from)),
            };
            metrics.vitals.end_snapshot(received.as_ref().err().map(|error| format!("{error:#}")));
            match received {
                Ok(input) => inbox.push(input),
                Err(error) => {
                    tracing::warn!("cannot fetch the snapshot: {error:#}");
                    // The leader repeats its offer with every heartbeat, so wait to give the
                    // problem time to clear.
                    tokio::time::sleep(RETRY_AFTER).await;
                    inbox.push(Input::SnapshotFailed);
                }
            }
        });
    }
}

async fn receive(
    client: &SnapshotClient,
    store: &Arc<Mutex<StateStore>>,
    cluster: String,
    fetch: FetchSnapshot,
    address: &str,
    metrics: &Metrics,
    abandon: &Notify,
) -> anyhow::Result<Input> {
    let incoming = store.clone();
    let directory = tokio::task::spawn_blocking(move || {
        let store = incoming.lock();
        match store.resume_incoming()? {
            Some(directory) => Ok(directory),
            None => store.prepare_incoming(),
        }
    })
    .await??;
    let fetched = tokio::select! {
        fetched = client.fetch(fetch.from, address, fetch.at_least, &directory, abandon.notified()) => fetched?,
        never = report_arrival(&directory, metrics) => never,
    };
    metrics.vitals.receive_snapshot();
    metrics.snapshots_received.inc();
    metrics.snapshot_received_bytes.inc_by(fetched.bytes_received);
    tracing::info!(
        position = %fetched.position,
        received_bytes = fetched.bytes_received,
        resumed_bytes = fetched.bytes_resumed,
        "a snapshot has arrived"
    );
    let incoming = store.clone();
    let verified = tokio::task::spawn_blocking(move || {
        let store = incoming.lock();
        let verified = store.verify_incoming(&cluster);
        if verified.is_err() {
            // All files match the sender's files, but together they are not a valid state, so the
            // transfer starts again.
            store.prepare_incoming()?;
        }
        verified
    })
    .await??;
    anyhow::ensure!(
        verified.position == fetched.position,
        "the snapshot holds {}, but its sender announced {}",
        verified.position,
        fetched.position
    );
    Ok(Input::SnapshotFetched { position: verified.position, membership: verified.membership })
}

/// Tells the health report once the files in `directory` have changed, which sets a slow transfer
/// apart from one that keeps failing.
async fn report_arrival(directory: &Path, metrics: &Metrics) -> ! {
    let size = async || {
        let directory = directory.to_owned();
        blocking(move || {
            let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
            files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>()
        })
        .await
    };
    let before = size().await;
    while size().await == before {
        tokio::time::sleep(RETRY_AFTER).await;
    }
    metrics.vitals.receive_snapshot();
    std::future::pending().await
}
