//! Checks the contents of the data directory, without changing them.
//!
//! The files of a running node can change while they are read, so the log and the state are opened
//! only if the node is stopped.

use super::RunningNode;
use super::report::Section;
use crate::commands::{Failure, runtime};
use raft::{GroupId, LogPosition, NodeId};
use raftkv::{Configuration, StartError};
use replica::cluster::directory::MemberDirectory;
use replica::cluster::members::Standing;
use replica::disk::marker::{FIRST_START, Marker};
use replica::startup::data_loss::{DamageNote, Loss, RepairMarker};
use replica::startup::divergence::check_not_diverged;
use replica::startup::peers::{PeersNote, others_can_repair};
use std::sync::Arc;
use storage::identity::{DataDirectory, DirectoryError};
use storage::state::{RocksOptions, StateError, StateStore, StoreError};
use storage::wal::disk::{Disk, RealDisk};
use storage::wal::{Inspection, Verdict, holds_log};

const REPAIR: &str = "the node will not vote until the other members have repaired it";
/// The number of directories in which a node keeps damaged files.
const QUARANTINES_MAX: u32 = 8;

pub(super) fn check(config: &Configuration, running: Option<RunningNode>, section: &mut Section<'_>) {
    if let Err(failure) = examine(config, running, section) {
        section.error(failure);
    }
}

fn examine(config: &Configuration, running: Option<RunningNode>, section: &mut Section<'_>) -> Result<(), Failure> {
    let path = &config.node.data_dir;
    let (disk, shown): (Arc<dyn Disk>, _) = (Arc::new(RealDisk::read_only(path)), path.display());
    let unusable = |source| StartError::Directory { path: path.clone(), source };
    check_identity(config).map_err(StartError::from)?;
    check_not_diverged(disk.clone(), path)?;
    if let Some(peer) = Marker::refused(disk.clone()).read().map_err(unusable)? {
        let peer = peer.trim();
        section.warning(format!("node {peer} rejects this node as a former member; see `raftkv-cli member list`"));
    }
    if running.is_some() {
        check_format_in_use(config)?;
        section.ok(format!("{shown} belongs to this node, which is running"));
        return Ok(());
    }
    let (own, joining) = (NodeId(config.node.id), config.cluster.joining);
    let peers = PeersNote::open(disk.clone(), own, joining).map_err(unusable)?;
    let as_configured = joining || others_can_repair(own, &config.membership());
    let has_peers = peers.is_overruled() || peers.noted().map_or(as_configured, |noted| noted.can_repair);
    let is_damaged = DamageNote::new(disk.clone()).read().map_err(unusable)?.is_some();
    let is_under_repair = RepairMarker::new(disk).path().exists() || is_damaged && has_peers;
    let is_quarantine_full = (1..=QUARANTINES_MAX).all(|number| path.join(format!("damaged-{number}")).exists());

    // An empty `wal` may be the mount point of a separate disk.
    let has_log = holds_log(&RealDisk::read_only(&path.join("wal"))).unwrap_or(false);
    if has_log || ["IN_USE", "state"].iter().any(|name| path.join(name).exists()) {
        match open(config)? {
            Err(error) if Loss::behind(&error).is_none() => return Err(error.into()),
            Err(error) if !has_peers && !is_under_repair => return Err(error.into()),
            Err(_) if is_quarantine_full => return Err(StartError::DamagedTooOften { path: path.clone() }.into()),
            // The advice in this error is for a node that cannot be repaired.
            Err(StartError::Log(cause)) => section.needs_repair(format!("{cause}; {REPAIR}")),
            Err(error) => section.needs_repair(format!("{error}; {REPAIR}")),
            Ok(()) if is_damaged && has_peers && is_quarantine_full => {
                return Err(StartError::DamagedTooOften { path: path.clone() }.into());
            }
            Ok(()) if is_under_repair => section.needs_repair(format!("this node has lost data; {REPAIR}")),
            Ok(()) => section.ok(format!("{shown} belongs to this node, and its log and state can be opened")),
        }
    } else if joining || path.join(FIRST_START).exists() {
        section.ok(format!("{shown} is ready for the node's first start"));
    } else if has_peers && config.bootstrap.mode == raftkv::Bootstrap::Unanimous {
        section.ok(format!(
            "{shown} is empty; the node will wait until all initial members have started, or a leader has sent it the data"
        ));
    } else if has_peers {
        section.warning(format!(
            "{shown} is empty and has no file {FIRST_START}; unless this is a unanimous bootstrap, check that the \
             disk is mounted, because {REPAIR}"
        ));
    } else {
        return Err(StartError::NeverStarted { path: path.clone() }.into());
    }
    Ok(())
}

fn check_identity(config: &Configuration) -> Result<(), DirectoryError> {
    let (path, expected) = (config.node.data_dir.clone(), NodeId(config.node.id));
    match DataDirectory::identity_of(&path) {
        Ok(found) if found.cluster != config.cluster.id => {
            Err(DirectoryError::OtherCluster { path, expected: config.cluster.id.clone(), found: found.cluster })
        }
        Ok(found) if found.node != expected => Err(DirectoryError::OtherNode { path, expected, found: found.node }),
        Ok(_) | Err(DirectoryError::NotCreated { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Asks the running node for its format, which a lower `node.format_max` or an older program could
/// not open.
fn check_format_in_use(config: &Configuration) -> Result<(), Failure> {
    let Some(page) = config.node.listen_http else { return Ok(()) };
    let status = runtime()?.block_on(raftkv::http::fetch_status(page));
    let (known, path) = (config.node.format_max, config.node.data_dir.join("state"));
    match status.filter(|it| it.cluster == config.cluster.id && it.node == config.node.id && it.format > known) {
        Some(status) => {
            let source = StateError::UnknownFormat { found: status.format, known };
            Err(StartError::from(StoreError::State { path, source }).into())
        }
        None => Ok(()),
    }
}

/// Reads the log and the state. The inner result is the error that a start would run into.
fn open(config: &Configuration) -> Result<Result<(), StartError>, Failure> {
    let wal = config.node.data_dir.join("wal");
    if !wal.is_dir() || !holds_log(&RealDisk::read_only(&wal))? {
        return Ok(Err(StartError::LogMissing { path: wal }));
    }
    Ok(match Inspection::open(&wal)?.verdict(GroupId::ONLY) {
        Verdict::Opens { recovered, .. } => open_state(config, recovered.start),
        Verdict::Refuses(cause) => Err(cause.into()),
    })
}

fn open_state(config: &Configuration, log_start: LogPosition) -> Result<(), StartError> {
    let (data, own) = (&config.node.data_dir, NodeId(config.node.id));
    let path = data.join("state");
    // A log that is complete can be replayed into a new state.
    let mut applied = LogPosition::default();
    if path.exists() {
        let mut machine = StateStore::open_read_only(&path, &RocksOptions::SMALL)?;
        machine.hold_format(config.node.format_max).map_err(|source| StoreError::State { path, source })?;
        let directory = MemberDirectory::of(machine.membership(), &MemberDirectory::founding(config));
        if Standing::of(own, machine.membership(), &directory) == Standing::Removed {
            return Err(StartError::Removed { node: own.0, path: data.clone() });
        }
        applied = machine.applied();
    }
    if applied.index < log_start.index { Err(StartError::Gap { applied, log_start }) } else { Ok(()) }
}
