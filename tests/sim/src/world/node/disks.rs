//! The disks of a simulated node, as the production recovery sees them.

use crate::environment::disk::SimDisk;
use crate::settings::CLUSTER;
use crate::world::node::engine::SimEngine;
use raft::{LogIndex, LogPosition, Membership};
use replica::errors::error::StartError;
use replica::startup::data_loss::Loss;
use replica::startup::recovery::NodeStorage;
use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::state::{Bootstrap, RunBounds, StateMachine, StoreError};
use storage::wal::disk::Disk;
use storage::wal::{LogConfig, RecoveredLog, SegmentedLog};

/// The data that survives a process, and is lost with the disk.
#[derive(Clone)]
pub(crate) struct Disks {
    /// The log directory.
    pub(crate) log: SimDisk,
    /// The data directory, without log and state.
    pub(crate) data: SimDisk,
    /// The state directory.
    pub(crate) engine: SimEngine,
    /// Whether the log directory exists, even if it is empty.
    pub(crate) has_log_directory: bool,
    /// Whether the state directory exists.
    pub(crate) has_state: bool,
    /// Whether a pod has written its node's configuration to the volume.
    pub(crate) has_configuration: bool,
}

impl Disks {
    /// Loses everything, as if the machine had been replaced.
    pub(crate) fn wipe(&mut self) {
        self.has_configuration = false;
        self.data.wipe();
        self.lose_log();
        self.lose_state();
    }

    /// Loses the log directory.
    pub(crate) fn lose_log(&mut self) {
        self.empty_log();
        self.has_log_directory = false;
    }

    /// Empties the log directory, as if its disk were not mounted.
    pub(crate) fn empty_log(&mut self) {
        self.log.wipe();
    }

    /// Loses everything but the empty directories.
    pub(crate) fn empty(&mut self) {
        self.data.wipe();
        self.empty_log();
        self.engine = SimEngine::new();
    }

    /// Loses the state directory.
    pub(crate) fn lose_state(&mut self) {
        self.engine = SimEngine::new();
        self.has_state = false;
    }
}

/// The disks during one start.
pub(crate) struct SimStorage<'a> {
    pub(crate) disks: RefCell<&'a mut Disks>,
    pub(crate) log_config: LogConfig,
    /// The newest format that the node's program supports.
    pub(crate) format_max: u32,
    pub(crate) run_bounds: RunBounds,
    pub(crate) bootstrap: Bootstrap,
    /// The loss for which data was moved aside.
    pub(crate) set_aside: Cell<Option<Loss>>,
    /// Whether the log's last write was torn.
    pub(crate) torn_tail: Cell<bool>,
}

impl NodeStorage for SimStorage<'_> {
    type Log = SegmentedLog;
    type State = StateMachine<SimEngine>;

    fn path(&self) -> &Path {
        Path::new("/simulated")
    }

    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disks.borrow().data.clone())
    }

    fn log_disk(&self) -> Option<Arc<dyn Disk>> {
        let disks = self.disks.borrow();
        disks.has_log_directory.then(|| Arc::new(disks.log.clone()) as Arc<dyn Disk>)
    }

    fn has_state(&self) -> bool {
        self.disks.borrow().has_state
    }

    fn open_log(&self) -> Result<(SegmentedLog, RecoveredLog), StartError> {
        let mut disks = self.disks.borrow_mut();
        disks.has_log_directory = true;
        let (log, found) = SegmentedLog::open_on(Arc::new(disks.log.clone()), self.log_config)?;
        self.torn_tail.set(found.torn_tail.is_some());
        Ok((log, found))
    }

    fn open_state(&self) -> Result<StateMachine<SimEngine>, StartError> {
        let mut disks = self.disks.borrow_mut();
        disks.has_state = true;
        let mut machine = StateMachine::open(disks.engine.clone(), &self.bootstrap)
            .unwrap_or_else(|error| panic!("the state of {CLUSTER} cannot be opened: {error}"));
        machine.bound_runs(self.run_bounds);
        let held = machine.hold_format(self.format_max);
        held.map_err(|source| StartError::Store(StoreError::State { path: self.path().to_owned(), source }))?;
        Ok(machine)
    }

    fn applied(state: &StateMachine<SimEngine>) -> (LogPosition, Membership) {
        (state.applied(), state.membership().clone())
    }

    fn membership_in_state(&self) -> Option<(LogIndex, Membership)> {
        let disks = self.disks.borrow();
        let machine = StateMachine::open_existing(disks.engine.clone()).ok()?;
        Some((machine.applied().index, machine.membership().clone()))
    }

    fn set_aside(&self, loss: Loss) -> Result<PathBuf, StartError> {
        let mut disks = self.disks.borrow_mut();
        // Moving directories aside changes the data directory, so it fails after a power cut.
        let unusable = |source| StartError::Directory { path: "/simulated".into(), source };
        disks.data.create("damaged").and_then(|_| disks.data.sync_directory()).map_err(unusable)?;
        disks.lose_log();
        if loss == Loss::LogAndState {
            disks.lose_state();
        }
        self.set_aside.set(Some(loss));
        Ok("/simulated/damaged".into())
    }
}
