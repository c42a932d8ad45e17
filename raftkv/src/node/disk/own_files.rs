//! Notices that the state of a running node was deleted or replaced, and prepares the directory that
//! has taken its place. The log checks its own files (`storage/src/wal/log/presence.rs`).

use crate::config::Configuration;
use parking_lot::Mutex;
use raft::{LogIndex, NodeId};
use replica::disk::marker::Marker;
use replica::errors::failure::NodeFailure;
use replica::startup::data_loss::{DamageNote, Loss};
use replica::startup::peers::PeersNote;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::state::StateStore;
use storage::wal::disk::RealDisk;

pub(crate) const IDENTITY: &str = "IDENTITY";

/// The directory of the state that the node has opened.
pub(crate) struct OpenedState {
    path: PathBuf,
    /// While the directory is open, no other directory can get its inode number.
    directory: File,
    store: Arc<Mutex<StateStore>>,
    /// The contents of the data directory's identity file.
    identity: String,
}

impl OpenedState {
    pub(crate) fn open(data_dir: &Path, store: Arc<Mutex<StateStore>>) -> io::Result<OpenedState> {
        let (path, identity) = (data_dir.join("state"), fs::read_to_string(data_dir.join(IDENTITY))?);
        Ok(OpenedState { directory: File::open(&path)?, path, store, identity })
    }

    /// Fails if the next start would not find this state.
    pub(crate) fn check(&self) -> Result<(), NodeFailure> {
        let inode = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        let is_replaced = match (self.directory.metadata().map(inode), fs::metadata(&self.path).map(inode)) {
            (Ok(opened), Ok(named)) => opened != named,
            (_, named) => named.is_err_and(|error| error.kind() == io::ErrorKind::NotFound),
        };
        // The store is locked while a snapshot replaces the database.
        let is_empty = self
            .store
            .try_lock()
            .is_some_and(|store| store.current().join("CURRENT").try_exists().is_ok_and(|exists| !exists));
        if is_replaced || is_empty { Err(NodeFailure::Displaced { file: self.path.clone() }) } else { Ok(()) }
    }

    /// Makes the next start ask for a repair, whatever is in the data directory now. `applied` is an
    /// index at which the node had other voters.
    pub(crate) fn record_displacement(
        &self,
        config: &Configuration,
        applied: LogIndex,
        is_state_damaged: bool,
    ) -> io::Result<()> {
        let path = &config.node.data_dir;
        let disk = Arc::new(RealDisk::create(path)?);
        // An empty directory counts as a loss anyway, and has nothing to set aside.
        if fs::read_dir(path)?.next().is_some() {
            let loss = if self.check().is_ok() && !is_state_damaged { Loss::Log } else { Loss::LogAndState };
            DamageNote::new(disk.clone()).write(loss)?;
        }
        // A start refuses the remains of a directory whose owner it does not know.
        if !path.join(IDENTITY).try_exists()? {
            Marker::new(disk.clone(), IDENTITY).write(&self.identity)?;
        }
        // The configuration of a cluster's first node does not show that the cluster has grown.
        PeersNote::open(disk, NodeId(config.node.id), config.cluster.joining)?.restore(applied)
    }
}
