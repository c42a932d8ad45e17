//! Finds a node's files, for the commands that work on one node.

use super::Failure;
use anyhow::{Context, anyhow};
use client::Client;
use raft::NodeId;
use raftkv::StartError;
use raftkv::config::{Configuration, FILE_NAME};
use raftkv::launch::preflight;
use replica::errors::exit::USAGE;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use storage::identity::{DataDirectory, Identity};
use storage::wal::disk::{Disk, RealDisk};

#[derive(clap::Args)]
pub(crate) struct NodeArguments {
    /// A node's directory, as written by `raftkv init`, which contains raftkv.toml
    #[arg(long, required_unless_present = "config", conflicts_with = "config")]
    pub(super) dir: Option<PathBuf>,
    /// A node's configuration file
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    /// Use this data directory instead of node.data_dir
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
}

impl NodeArguments {
    /// Returns the path of the configuration file.
    pub(super) fn path(&self) -> PathBuf {
        self.config.clone().unwrap_or_else(|| self.dir.as_deref().unwrap_or(Path::new("")).join(FILE_NAME))
    }

    pub(super) fn load(&self) -> Result<Configuration, Failure> {
        let mut config =
            Configuration::load_with_environment(&self.path()).map_err(|error| Failure::new(USAGE, error))?;
        if let Some(data_dir) = &self.data_dir {
            config.node.data_dir.clone_from(data_dir);
        }
        Ok(config)
    }
}

/// The locked data directory of a stopped node. The node cannot start until this value is dropped.
pub(super) struct StoppedNode {
    pub(super) disk: Arc<dyn Disk>,
    _lock: DataDirectory,
}

impl StoppedNode {
    pub(super) fn lock(config: &Configuration) -> Result<StoppedNode, Failure> {
        let path = data_dir(config)?;
        let identity = Identity { cluster: config.cluster.id.clone(), node: NodeId(config.node.id) };
        let lock = DataDirectory::open(path, &identity).map_err(StartError::from)?;
        Ok(StoppedNode { disk: Arc::new(RealDisk::create(path)?), _lock: lock })
    }
}

/// Returns the data directory, which must exist.
pub(super) fn data_dir(config: &Configuration) -> Result<&Path, Failure> {
    let path = &config.node.data_dir;
    if path.is_dir() {
        return Ok(path);
    }
    let advice = "pass the node's data directory as --data-dir DIR (/var/lib/raftkv under systemd)";
    Err(Failure::new(USAGE, anyhow!("there is no data directory {}; {advice}", path.display())))
}

/// Fails unless the disk has space for a new log and a state of `state_bytes`, so that the command
/// does not stop halfway.
pub(super) fn require_disk_space(config: &Configuration, state_bytes: u64) -> Result<(), Failure> {
    // A log that receives entries soon has two segments of the full size.
    let bytes = state_bytes + ((2 * config.storage.log_segment_mib) << 20);
    let path = data_dir(config)?;
    let free = preflight::disk_space(config, true).map_or(u64::MAX, |(free, _)| free);
    if free >= bytes {
        preflight::release_ballast(config);
        return Ok(());
    }
    Err(anyhow!(
        "the disk of {} is too full: this command needs {} MiB, but only {} MiB are free; nothing was changed; free \
         disk space and retry",
        path.display(),
        bytes.div_ceil(1 << 20),
        free >> 20
    ))?
}

/// If root runs this command, runs it again as the owner of the data directory. Otherwise the node
/// could not use the new files.
pub(super) fn become_owner(config: &Configuration) -> Result<(), Failure> {
    let owner = data_dir(config)?.metadata()?;
    if !rustix::process::geteuid().is_root() || owner.uid() == 0 {
        return Ok(());
    }
    let error =
        Command::new("/proc/self/exe").args(std::env::args_os().skip(1)).uid(owner.uid()).gid(owner.gid()).exec();
    Err(error).with_context(|| format!("cannot switch to user {}, who owns the data directory", owner.uid()))?
}

/// Creates a client that authenticates with the node's own certificate.
pub(super) fn client(config: &Configuration, endpoints: impl IntoIterator<Item = String>) -> Result<Client, Failure> {
    Ok(Client::builder().endpoints(endpoints).credentials(raftkv::credentials_of(config)?).build()?)
}
