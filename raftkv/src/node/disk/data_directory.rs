//! A server's data directory: the log in `wal`, the state in `state`, and small marker files.

use crate::config::Configuration;
use crate::node::audit::Audit;
use crate::node::disk::descriptors::Descriptors;
use crate::node::disk::own_files::OpenedState;
use crate::node::disk::quarantine::set_aside;
use crate::node::disk::state::NodeState;
use crate::node::peers::introductions::Directories;
use parking_lot::Mutex;
use raft::{LogIndex, LogPosition, Membership, NodeId, RepairId, Restored};
use replica::cluster::directory::MemberDirectory;
use replica::cluster::moves::{Move, MovesNote};
use replica::cluster::removal::RefusalNote;
use replica::consensus::shared_state::SharedState;
use replica::disk::marker::InstallIntent;
use replica::disk::shutdown_note::ShutdownNote;
use replica::errors::error::StartError;
use replica::startup::data_loss::{Loss, RepairMarker};
use replica::startup::divergence::check_not_diverged;
use replica::startup::incarnation::{self, Incarnations};
use replica::startup::peers::PeersNote;
use replica::startup::recovery::{NodeStorage, Opened, Provisioned, recover};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::identity::{DataDirectory, Identity};
use storage::private;
use storage::state::{Bootstrap, RocksEngine, RocksOptions, StateMachine, StateStore, StoreError};
use storage::wal::disk::{Disk, RealDisk};
use storage::wal::{LogConfig, RecoveredLog, SegmentedLog};

/// The contents of the data directory, opened and recovered to a consistent state.
pub(crate) struct Recovered {
    /// The lock on the data directory.
    pub(crate) directory: Arc<DataDirectory>,
    /// The log.
    pub(crate) log: SegmentedLog,
    /// The state machine, for the apply thread.
    pub(crate) state: NodeState,
    /// The readers' view of the state.
    pub(crate) shared: Arc<SharedState>,
    /// Where snapshots are received.
    pub(crate) store: Arc<Mutex<StateStore>>,
    /// Notices if the state's files are deleted or replaced.
    pub(crate) opened_state: Arc<OpenedState>,
    /// The core's initial state.
    pub(crate) restored: Restored,
    /// Whether the state may lack entries that this node had applied before.
    pub(crate) has_gone_back: bool,
    /// The incarnations of this node and its peers.
    pub(crate) directories: Directories,
    /// Set while a snapshot is being installed.
    pub(crate) intent: InstallIntent,
    /// Set while this node is under repair.
    pub(crate) repair: RepairMarker,
    /// Records whether other members could repair this node. The apply thread keeps it up to date.
    pub(crate) peers: PeersNote,
    /// The directory for snapshots that are being sent.
    pub(crate) outgoing: PathBuf,
    /// The data directory, for marker files.
    pub(crate) disk: Arc<dyn Disk>,
    /// The address changes that were recorded while the node was stopped.
    pub(crate) moves: Vec<Move>,
    /// The signing key, and the votes that this node has received.
    pub(crate) audit: Arc<Audit>,
    /// The peer that has rejected this node as not being a member.
    pub(crate) refusal: RefusalNote,
}

/// Opens the data directory for `config`, or creates it. See [`recover`]. Blocks.
pub(crate) fn open_data_directory(
    config: &Configuration,
    bootstrap: incarnation::Bootstrap,
) -> Result<Recovered, StartError> {
    let path = &config.node.data_dir;
    let identity = Identity { cluster: config.cluster.id.clone(), node: NodeId(config.node.id) };
    let directory = Arc::new(DataDirectory::open_or_create(path, &identity).map_err(StartError::from)?);
    close_to_other_users(config);
    let unusable = |source| StartError::Directory { path: path.clone(), source };
    let disk = Arc::new(RealDisk::create(path).map_err(unusable)?);
    check_not_diverged(disk.clone(), path)?;
    let moves = MovesNote::new(disk.clone()).read().map_err(unusable)?;
    let provisioned = Provisioned {
        node: NodeId(config.node.id),
        membership: config.membership(),
        directory: MemberDirectory::founding(config),
        joining: config.cluster.joining,
    };
    let node_storage = DataDirectoryStorage { config, disk: disk.clone() };
    let Opened { log, state: (store, machine), restored, intent, repair, peers } =
        recover(&node_storage, &provisioned, bootstrap, &mut || RepairId(rand::random()))?;
    let has_gone_back = ShutdownNote::new(disk.clone()).take(&restored).map_err(unusable)?;
    let incarnations = Incarnations::open(disk.clone(), &restored).map_err(unusable)?;
    let confirmations = incarnations.confirmations(provisioned.node, &restored);
    let directories = Directories::new(incarnations, confirmations);
    let store = Arc::new(Mutex::new(store));
    let opened_state = Arc::new(OpenedState::open(path, store.clone()).map_err(unusable)?);
    let shared = Arc::new(SharedState::of(&machine));
    let state = NodeState::new(machine, store.clone(), shared.clone(), intent.clone());
    let outgoing = path.join("snapshots");
    let audit = Arc::new(Audit::open(&config.cluster.id, disk.clone(), restored.repair.is_some()).map_err(unusable)?);
    let refusal = RefusalNote::open(disk.clone()).map_err(unusable)?;
    Ok(Recovered {
        directory,
        log,
        state,
        shared,
        store,
        opened_state,
        restored,
        has_gone_back,
        directories,
        intent,
        repair,
        peers,
        outgoing,
        disk,
        moves,
        audit,
        refusal,
    })
}

/// Closes the files that an earlier version, an operator or a copy has left open.
fn close_to_other_users(config: &Configuration) {
    let mut open = private::close_data_directory(&config.node.data_dir);
    let access_logs = config.access_log.path.iter().flat_map(|path| [path.clone(), path.with_added_extension("1")]);
    open.extend(access_logs.filter(|path| !private::close_file(path)));
    if let Some(example) = open.first() {
        tracing::warn!(
            files = open.len(),
            example = %example.display(),
            "other users of this machine have access to files whose mode this node cannot change; run `chmod o-rwx` on them as their owner"
        );
    }
}

struct DataDirectoryStorage<'a> {
    config: &'a Configuration,
    disk: Arc<RealDisk>,
}

impl DataDirectoryStorage<'_> {
    fn log_path(&self) -> PathBuf {
        self.path().join("wal")
    }

    fn state_path(&self) -> PathBuf {
        self.path().join("state")
    }

    fn rocks_options(&self) -> RocksOptions {
        RocksOptions {
            block_cache_bytes: mib(self.config.storage.block_cache_mib),
            write_buffer_bytes: mib(self.config.storage.write_buffer_mib),
            open_files_max: Descriptors::of_process(&self.config.storage).database_files,
            background_jobs: self.config.resources.parallelism().max(RocksOptions::default().background_jobs),
        }
    }
}

impl NodeStorage for DataDirectoryStorage<'_> {
    type Log = SegmentedLog;
    type State = (StateStore, StateMachine<RocksEngine>);

    fn path(&self) -> &Path {
        &self.config.node.data_dir
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }

    fn log_disk(&self) -> Option<Arc<dyn Disk>> {
        let path = self.log_path();
        path.is_dir().then(|| Arc::new(RealDisk::read_only(&path)) as Arc<dyn Disk>)
    }

    fn has_state(&self) -> bool {
        self.state_path().exists()
    }

    fn open_log(&self) -> Result<(SegmentedLog, RecoveredLog), StartError> {
        let config = LogConfig { segment_bytes: self.config.storage.log_segment_bytes(), ..LogConfig::default() };
        Ok(SegmentedLog::open(&self.log_path(), config)?)
    }

    fn open_state(&self) -> Result<Self::State, StartError> {
        let bootstrap = Bootstrap { cluster: self.config.cluster.id.clone(), membership: self.config.membership() };
        let path = self.state_path();
        let (store, mut machine) = StateStore::open(&path, self.rocks_options(), &bootstrap)?;
        let held = machine.hold_format(self.config.node.format_max);
        held.map_err(|source| StoreError::State { path, source })?;
        Ok((store, machine))
    }

    fn applied((_, machine): &Self::State) -> (LogPosition, Membership) {
        (machine.applied(), machine.membership().clone())
    }

    fn membership_in_state(&self) -> Option<(LogIndex, Membership)> {
        let machine = StateStore::open_read_only(&self.state_path(), &self.rocks_options()).ok()?;
        Some((machine.applied().index, machine.membership().clone()))
    }

    fn set_aside(&self, loss: Loss) -> Result<PathBuf, StartError> {
        set_aside(self.path(), loss)
    }
}

fn mib(count: u64) -> usize {
    usize::try_from(count << 20).expect("checked when the configuration was read: at most a tebibyte")
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::{Entry, EntryKind, HardState, LogIndex, Term};
    use replica::disk::marker::FIRST_START;
    use std::fs;
    use storage::wal::{LogStore, LogWrite};

    const CONFIG: &str = r#"
        [cluster]
        id = "test"
        [[cluster.members]]
        id = 1
        name = "n1"
        client = "127.0.0.1:7420"
        peer = "127.0.0.1:7421"
        [node]
        id = 1
        [tls]
    "#;
    const LOSS: RepairId = RepairId(7);

    /// The data directory of a node that has applied three entries, and an earlier copy of its log.
    fn used_directory() -> (tempfile::TempDir, Configuration, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let mut config = Configuration::parse(CONFIG, Path::new("raftkv.toml")).unwrap();
        config.node.data_dir = folder.path().join("data");
        fs::create_dir(&config.node.data_dir).unwrap();
        fs::write(config.node.data_dir.join(FIRST_START), "").unwrap();
        drop(open_data_directory(&config, incarnation::Bootstrap::Marker).unwrap());
        let former = folder.path().join("former");
        copy(&config.node.data_dir.join("wal"), &former);
        let Recovered { directory: _lock, mut log, mut state, .. } =
            open_data_directory(&config, incarnation::Bootstrap::Marker).unwrap();
        let entry = |index| Entry {
            term: Term(1),
            index: LogIndex(index),
            kind: EntryKind::Noop,
            payload: bytes::Bytes::new(),
        };
        let entries: Vec<Entry> = (1..=3).map(entry).collect();
        let hard_state = Some(HardState { term: Term(1), vote: None });
        log.write(&[LogWrite { hard_state, entries: entries.clone() }]).unwrap();
        state.machine().apply_all(&entries, &mut Vec::new()).unwrap();
        state.machine().flush(true).unwrap();
        (folder, config, former)
    }

    fn copy(from: &Path, to: &Path) {
        fs::create_dir(to).unwrap();
        for file in fs::read_dir(from).unwrap() {
            let file = file.unwrap();
            fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
    }

    fn is_under_repair(config: &Configuration) {
        let disk = RealDisk::create(&config.node.data_dir).unwrap();
        RepairMarker::new(Arc::new(disk)).begin(LOSS).unwrap();
    }

    /// Returns the ID of the unfinished repair that the node finds at startup.
    fn loss_at_start(config: &Configuration) -> Option<RepairId> {
        open_data_directory(config, incarnation::Bootstrap::Marker).unwrap().restored.repair
    }

    /// A second loss during a repair leaves a log that can be opened. Earlier reports under the
    /// first repair ID must become invalid.
    #[test]
    fn a_log_that_falls_behind_during_a_repair_is_another_loss() {
        let (_folder, config, former) = used_directory();
        is_under_repair(&config);
        let log = config.node.data_dir.join("wal");
        fs::remove_dir_all(&log).unwrap();
        copy(&former, &log);
        let another = loss_at_start(&config).unwrap();
        assert_ne!(another, LOSS);
        assert_eq!(loss_at_start(&config), Some(another), "the log starts after the state now");
    }

    #[test]
    fn a_repair_goes_on_over_a_restart() {
        let (_folder, config, _) = used_directory();
        is_under_repair(&config);
        assert_eq!(loss_at_start(&config), Some(LOSS));
    }

    #[test]
    fn an_empty_folder_is_no_log() {
        let (_folder, config, _) = used_directory();
        let log = config.node.data_dir.join("wal");
        for file in fs::read_dir(&log).unwrap() {
            fs::remove_file(file.unwrap().path()).unwrap();
        }
        let refused = open_data_directory(&config, incarnation::Bootstrap::Marker).err().unwrap();
        assert!(
            matches!(&refused, StartError::NoPeers { cause, .. } if matches!(**cause, StartError::LogMissing { .. })),
            "{refused}"
        );
        assert!(refused.to_string().contains("mounted"), "names what it may be: {refused}");
        assert!(log.exists(), "nothing was moved");
    }
}
