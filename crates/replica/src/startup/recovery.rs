//! Recovery: opens the log and the state machine before a node starts, detects whether either has
//! lost data, and makes them consistent.
//!
//! The state machine is never ahead of the log, with one exception: a crash between switching to a
//! snapshot and resetting the log. A marker file, the *install intent* (`marker.rs`), records that
//! case, and this module then resets the log. In all other cases the node has lost acknowledged
//! entries if its log ends before the applied index, starts after the applied index, is damaged, or
//! is missing. An empty directory counts as a missing log, because that is what remains when a disk
//! is not mounted. A node with peers (`peers.rs`) that has lost entries starts under repair
//! (`data_loss.rs`). A node without peers refuses to start after such a loss.
//!
//! [`NodeStorage`] hides where the log and the state are stored: in a data directory, or on the
//! simulator's disks. Recovery makes the same decisions in both cases.

use crate::cluster::directory::MemberDirectory;
use crate::cluster::members::Standing;
use crate::disk::marker::{FIRST_START, InstallIntent};
use crate::errors::error::StartError;
use crate::startup::data_loss::{DamageNote, Loss, RepairMarker};
use crate::startup::incarnation::{Bootstrap, Incarnations, Origin};
use crate::startup::peers::{PeersNote, others_can_repair};
use raft::{HardState, LogIndex, LogPosition, LogRange, Membership, NodeId, RepairId, Restored, Term};
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::wal::disk::Disk;
use storage::wal::{LogStore, LogWrite, RecoveredLog, holds_log};

/// Marks a directory in which log and state have been set up.
const IN_USE: &str = "IN_USE";

/// A node's storage: the log, the state, and small files about them.
pub trait NodeStorage {
    /// The opened log.
    type Log: LogStore;
    /// The opened state machine.
    type State;

    /// The data directory, for messages.
    fn path(&self) -> &Path;
    /// The small files in the data directory itself. The log and the state have their own
    /// subdirectories.
    fn disk(&self) -> Arc<dyn Disk>;
    /// The log directory, read-only, if it exists.
    fn log_disk(&self) -> Option<Arc<dyn Disk>>;
    /// Whether the state directory exists.
    fn has_state(&self) -> bool;
    /// Opens the log, or creates one.
    ///
    /// # Errors
    /// When it is damaged or cannot be used.
    fn open_log(&self) -> Result<(Self::Log, RecoveredLog), StartError>;
    /// Opens the state machine, or creates one.
    ///
    /// # Errors
    /// When it is damaged or cannot be used.
    fn open_state(&self) -> Result<Self::State, StartError>;
    /// The last entry that the state has durably applied, and the membership at that entry.
    fn applied(state: &Self::State) -> (LogPosition, Membership);
    /// The membership in the state and its last applied index, if the state can be read. Changes
    /// nothing.
    fn membership_in_state(&self) -> Option<(LogIndex, Membership)>;
    /// Durably moves damaged directories aside, and returns their new path. Deletes nothing.
    ///
    /// # Errors
    /// When too many directories were already moved aside, or an I/O operation fails.
    fn set_aside(&self, loss: Loss) -> Result<PathBuf, StartError>;
}

/// The node's part of its configuration, as provisioned.
#[derive(Debug, Clone)]
pub struct Provisioned {
    /// The node.
    pub node: NodeId,
    /// The initial members; empty if the node joins an existing group.
    pub membership: Membership,
    /// Names and addresses of the initial members.
    pub directory: MemberDirectory,
    /// The node joins, or has joined, an existing group.
    pub joining: bool,
}

/// Log and state, opened and consistent.
pub struct Opened<P: NodeStorage> {
    /// The log.
    pub log: P::Log,
    /// The state machine.
    pub state: P::State,
    /// The core's initial state.
    pub restored: Restored,
    /// Set while a snapshot is being installed.
    pub intent: InstallIntent,
    /// Set while this node is under repair.
    pub repair: RepairMarker,
    /// Whether others could repair this node. The apply thread keeps it up to date.
    pub peers: PeersNote,
}

/// Opens the node's storage, or sets up a new node. If data is lost and the node has peers, damaged
/// files are moved aside and the node starts under repair. `number` returns a unique ID for each
/// loss. This function blocks.
///
/// # Errors
/// See [`StartError`]. Acknowledged data stays where it was.
pub fn recover<P: NodeStorage>(
    node_storage: &P,
    provisioned: &Provisioned,
    bootstrap: Bootstrap,
    number: &mut dyn FnMut() -> RepairId,
) -> Result<Opened<P>, StartError> {
    let peers = PeersNote::open(node_storage.disk(), provisioned.node, provisioned.joining)
        .map_err(|source| StartError::Directory { path: node_storage.path().to_owned(), source })?;
    let recovery = Recovery { node_storage, provisioned, repair: RepairMarker::new(node_storage.disk()), peers };
    let note = DamageNote::new(node_storage.disk());
    let noted = note.read().map_err(|source| recovery.directory_error(source))?;
    if let Some(loss) = noted.filter(|loss| recovery.has_peers(*loss)) {
        recovery.begin_repair(number(), loss, &"damage was detected while the node was running")?;
        note.remove().map_err(|source| recovery.directory_error(source))?;
    }
    recovery.discard_if_replaced(number)?;
    if bootstrap == Bootstrap::Unanimous {
        recovery.await_confirmations(number)?;
    }
    recovery.note_lost_disk(number)?;
    let error = match recovery.open(number) {
        Ok(opened) => return Ok(opened),
        Err(error) => error,
    };
    let Some(loss) = Loss::behind(&error) else { return Err(error) };
    if !recovery.has_peers(loss) {
        return Err(StartError::NoPeers { cause: Box::new(error), note: recovery.peers.path() });
    }
    // Leaves out the advice for a node that nobody can repair.
    let damage = if let StartError::Log(damage) = &error {
        damage.to_string()
    } else if let StartError::LogMissing { path } = &error {
        format!(
            "the log {} is missing or empty, and this data directory has been in use; check that the log's disk is mounted",
            path.display()
        )
    } else {
        error.to_string()
    };
    recovery.begin_repair(number(), loss, &damage)?;
    recovery.open(number)
}

struct Recovery<'a, P> {
    node_storage: &'a P,
    provisioned: &'a Provisioned,
    repair: RepairMarker,
    peers: PeersNote,
}

impl<P: NodeStorage> Recovery<'_, P> {
    fn directory_error(&self, source: io::Error) -> StartError {
        StartError::Directory { path: self.node_storage.path().to_owned(), source }
    }

    /// Records the loss durably, then moves the damaged files aside.
    fn begin_repair(&self, id: RepairId, loss: Loss, cause: &dyn Display) -> Result<(), StartError> {
        let repair = &self.repair;
        repair.begin(id).map_err(|source| StartError::Directory { path: repair.path(), source })?;
        let aside = self.node_storage.set_aside(loss)?;
        tracing::error!(
            %cause,
            moved_to = %aside.display(),
            "this node has lost acknowledged data: it neither votes nor acknowledges until its peers have repaired it"
        );
        Ok(())
    }

    fn file_names(&self) -> Result<Vec<String>, StartError> {
        self.node_storage.disk().list().map_err(|source| self.directory_error(source))
    }

    fn is_marked(&self, name: &str) -> Result<bool, StartError> {
        Ok(self.file_names()?.iter().any(|found| found == name))
    }

    fn incarnations(&self) -> Result<Incarnations, StartError> {
        Incarnations::read(self.node_storage.disk()).map_err(|source| self.directory_error(source))
    }

    fn set_origin(&self, origin: Origin) -> Result<(), StartError> {
        self.incarnations()?.set_origin(origin).map_err(|source| self.directory_error(source))
    }

    /// A reinstalled node may have formed a cluster of its own, so its log cannot be continued.
    fn discard_if_replaced(&self, number: &mut dyn FnMut() -> RepairId) -> Result<(), StartError> {
        if self.incarnations()?.origin() != Origin::Replaced {
            return Ok(());
        }
        let cause = "this node was reinstalled: a peer has recorded a different data directory for this node";
        if !self.has_peers(Loss::LogAndState) {
            let cause = Box::new(self.directory_error(io::Error::other(cause)));
            return Err(StartError::NoPeers { cause, note: self.peers.path() });
        }
        self.begin_repair(number(), Loss::LogAndState, &cause)?;
        self.set_origin(Origin::Established)
    }

    /// Starts an empty initial member under repair, until all others have confirmed that they are
    /// new too.
    fn await_confirmations(&self, number: &mut dyn FnMut() -> RepairId) -> Result<(), StartError> {
        let Provisioned { node, membership, joining, .. } = self.provisioned;
        if *joining || !others_can_repair(*node, membership) || self.is_marked(IN_USE)? || !self.is_empty()? {
            return Ok(());
        }
        let id = number();
        self.set_origin(Origin::Empty(id))?;
        self.repair.begin(id).map_err(|source| self.directory_error(source))?;
        tracing::info!(
            "the data directory is empty: this node does not vote until all initial members have confirmed that the cluster is new, or a leader has sent it the data"
        );
        Ok(())
    }

    fn is_empty(&self) -> Result<bool, StartError> {
        Ok(!self.has_log()? && !self.node_storage.has_state())
    }

    /// An empty data directory belongs to a new node only if provisioning says so, once. Otherwise
    /// the disk was lost, and with it the node's vote and log.
    fn note_lost_disk(&self, number: &mut dyn FnMut() -> RepairId) -> Result<(), StartError> {
        let is_marked = self.is_marked(IN_USE)? || self.is_marked(FIRST_START)?;
        let is_empty = !is_marked && self.is_empty()?;
        if !is_empty || self.repair.pending(number()).map_err(|source| self.directory_error(source))?.is_some() {
            return Ok(());
        }
        if !self.has_peers(Loss::LogAndState) {
            return Err(StartError::NeverStarted { path: self.node_storage.path().to_owned() });
        }
        self.repair.begin(number()).map_err(|source| self.directory_error(source))?;
        if self.provisioned.joining {
            tracing::info!(
                data_dir = %self.node_storage.path().display(),
                "the data directory is empty: even if this node has never run, it does not vote until the other members have admitted it"
            );
            return Ok(());
        }
        tracing::error!(
            data_dir = %self.node_storage.path().display(),
            "the data directory is empty, and no file FIRST_START marks this node as new: it neither votes nor acknowledges until its peers have repaired it; if this node has never run, stop it, remove REPAIRING, copy FIRST_START from NODE/data in the output of `raftkv init`, and start it again"
        );
        Ok(())
    }

    /// Whether there is a log, damaged or not.
    fn has_log(&self) -> Result<bool, StartError> {
        let Some(disk) = self.node_storage.log_disk() else { return Ok(false) };
        holds_log(&*disk).map_err(|source| StartError::Directory { path: disk.path(""), source })
    }

    /// Whether another voter could repair this node. The newest known membership decides, from the
    /// file `PEERS` or from whatever the loss has left intact. A node that wrongly considers itself
    /// the only voter stays down and reports that. A node that wrongly expects a repair would move
    /// the only copy aside.
    fn has_peers(&self, loss: Loss) -> bool {
        let Provisioned { node, membership, joining, .. } = self.provisioned;
        let in_log = match loss {
            Loss::Log => None,
            Loss::LogAndState => self.newest_membership_in_log(),
        };
        // An intact log has every change that this node took part in, and without the only voter
        // there is no change.
        if in_log.is_none() && self.peers.is_overruled() {
            return true;
        }
        let in_state = match loss {
            Loss::Log => self.node_storage.membership_in_state().filter(|(_, membership)| !membership.is_empty()),
            Loss::LogAndState => None,
        };
        let intact = in_log.or(in_state);
        let found = intact.map(|(index, membership)| (index, others_can_repair(*node, &membership)));
        let noted = self.peers.noted().map(|noted| (noted.index, noted.can_repair));
        let newest = noted.into_iter().chain(found).max_by_key(|(index, _)| *index);
        // A node that joins, or has joined, was added by other members.
        newest.map_or_else(|| *joining || others_can_repair(*node, membership), |(_, can_repair)| can_repair)
    }

    /// The last membership in the log, if the log is intact and has one.
    fn newest_membership_in_log(&self) -> Option<(LogIndex, Membership)> {
        // Opening would create a log.
        if !self.has_log().ok()? {
            return None;
        }
        let (log, found) = self.node_storage.open_log().ok()?;
        let newest = found.memberships.last().copied()?;
        memberships_in_log(&log, &[newest]).ok()?.pop()
    }

    /// Opens log and state, and makes them consistent.
    fn open(&self, number: &mut dyn FnMut() -> RepairId) -> Result<Opened<P>, StartError> {
        let Recovery { node_storage, provisioned, repair, peers } = self;
        let mut under_repair = repair.pending(number()).map_err(|source| self.directory_error(source))?;
        let is_log_missing = (self.is_marked(IN_USE)? || node_storage.has_state()) && !self.has_log()?;
        if is_log_missing {
            if under_repair.is_none() {
                return Err(StartError::LogMissing { path: node_storage.path().join("wal") });
            }
            // The log was moved aside or lost again, so earlier reports about its contents are
            // invalid.
            under_repair = Some(self.record_repeated_loss(number())?);
        }
        // The log comes first: a state without a log is a loss, but a log without a state can be
        // replayed.
        let (mut log, found) = node_storage.open_log()?;
        if let Some(torn) = &found.torn_tail {
            tracing::warn!(
                file = %torn.file.display(),
                offset = torn.offset,
                bytes = torn.bytes,
                "dropped the last write to the log, which was incomplete and never acknowledged"
            );
        }
        let state = node_storage.open_state()?;
        let (applied, membership) = P::applied(&state);
        let directory = MemberDirectory::of(&membership, &provisioned.directory);
        if Standing::of(provisioned.node, &membership, &directory) == Standing::Removed {
            return Err(StartError::Removed { node: provisioned.node.0, path: node_storage.path().to_owned() });
        }
        // An operator may supply the marker after a start without it.
        let is_new = !self.is_marked(IN_USE)? || (self.is_marked(FIRST_START)? && found.hard_state.term == Term(0));
        let has_no_id = matches!(self.incarnations()?.origin(), Origin::Established | Origin::Empty(_));
        if under_repair.is_none() && is_new && has_no_id {
            self.set_origin(Origin::Provisioned(number().0))?;
        }
        self.mark_in_use()?;
        let intent = InstallIntent::new(node_storage.disk());
        let unfinished = intent.unfinished().map_err(|source| self.directory_error(source))?;
        let is_behind = !continues_from(&found, applied) && unfinished != Some(applied);
        if is_behind && !is_log_missing && under_repair.is_some() {
            under_repair = Some(self.record_repeated_loss(number())?);
        }
        let mut peers = peers.clone();
        peers.follow(applied.index, &membership).map_err(|source| self.directory_error(source))?;
        let restored = reconcile(&intent, &mut log, found, applied, membership, under_repair)?;
        tracing::info!(
            term = %restored.hard_state.term,
            log_first = %restored.log_start.index.next(),
            log_last = %restored.log_last,
            applied = %applied.index,
            waits_for_peers = restored.repair.is_some(),
            "storage is recovered"
        );
        Ok(Opened { log, state, restored, intent, repair: repair.clone(), peers })
    }

    /// Records that a node under repair has lost data again.
    fn record_repeated_loss(&self, id: RepairId) -> Result<RepairId, StartError> {
        self.repair.begin(id).map_err(|source| self.directory_error(source))?;
        Ok(id)
    }

    /// From here on the node may vote and acknowledge. A log that is missing at a later start is
    /// therefore a loss, and the directory no longer belongs to a new node.
    fn mark_in_use(&self) -> Result<(), StartError> {
        let is_first = self.is_marked(FIRST_START)?;
        if self.is_marked(IN_USE)? && !is_first {
            return Ok(());
        }
        let disk = self.node_storage.disk();
        let mark = || {
            disk.create(IN_USE)?.sync()?;
            disk.sync_directory()?;
            if is_first {
                disk.remove(FIRST_START)?;
                disk.sync_directory()?;
            }
            Ok(())
        };
        mark().map_err(|source| self.directory_error(source))
    }
}

/// Makes log and state machine consistent after any crash, and returns the core's initial state.
/// `applied` and `membership` come from the state machine. A node `under_repair` has lost its log
/// or part of it, so its log starts after the applied entries.
///
/// # Errors
/// When acknowledged entries are missing, or the disk fails.
pub fn reconcile(
    intent: &InstallIntent,
    log: &mut dyn LogStore,
    found: RecoveredLog,
    applied: LogPosition,
    membership: Membership,
    under_repair: Option<RepairId>,
) -> Result<Restored, StartError> {
    let is_held = continues_from(&found, applied);
    let mut in_log = found.memberships;
    let mut restored = Restored {
        hard_state: found.hard_state,
        membership,
        log_start: found.start,
        log_last: found.last,
        term_runs: found.term_runs,
        applied: applied.index,
        memberships: Vec::new(),
        repair: under_repair,
    };
    if applied.index < restored.log_start.index {
        return Err(StartError::Gap { applied, log_start: restored.log_start });
    }
    let unusable = |source| StartError::Directory { path: intent.path(), source };
    let unfinished = intent.unfinished().map_err(unusable)?;
    if !is_held {
        if unfinished != Some(applied) && under_repair.is_none() {
            return Err(StartError::LogBehindState { applied, log_last: restored.log_last });
        }
        tracing::info!(%applied, log_last = %restored.log_last, "resetting the log to start after the last applied entry: the log was lost, or the node crashed while installing a snapshot");
        log.reset(applied)?;
        restored.log_start = applied;
        restored.log_last = applied.index;
        restored.term_runs = Vec::new();
        in_log = Vec::new();
    }
    if restored.hard_state.term < applied.term {
        // The snapshot came from a leader of a later term than this node had stored, and the node
        // did not vote in that term.
        restored.hard_state = HardState { term: applied.term, vote: None };
        log.write(&[LogWrite { hard_state: Some(restored.hard_state), entries: Vec::new() }])?;
    }
    if unfinished.is_some() {
        intent.finish().map_err(unusable)?;
    }
    in_log.retain(|index| *index > applied.index);
    restored.memberships = memberships_in_log(log, &in_log)?;
    Ok(restored)
}

/// Reads the memberships at these indexes.
fn memberships_in_log(log: &dyn LogStore, indexes: &[LogIndex]) -> Result<Vec<(LogIndex, Membership)>, StartError> {
    let reader = log.reader();
    let mut memberships = Vec::new();
    for index in indexes.iter().copied() {
        let entries = reader.entries(LogRange { first: index, last: index }, 0)?;
        let entry = entries.first().expect("a read gives at least one entry");
        let membership =
            Membership::decode(&entry.payload).map_err(|cause| StartError::MembershipUnknown { index, cause })?;
        memberships.push((index, membership));
    }
    Ok(memberships)
}

/// Whether the log continues from `applied`: it has that entry, or starts right after it.
fn continues_from(found: &RecoveredLog, applied: LogPosition) -> bool {
    let LogPosition { term, index } = applied;
    if index <= found.start.index || index > found.last {
        return applied == found.start;
    }
    found.term_runs.iter().rev().find(|(first, _)| *first <= index).is_some_and(|(_, found)| *found == term)
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::Term;
    use storage::wal::disk::RealDisk;
    use storage::wal::{LogConfig, SegmentedLog};

    /// The entries between log and state were acknowledged, and are lost.
    #[test]
    fn a_log_that_starts_after_what_the_state_holds_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let (mut log, found) = SegmentedLog::open(&folder.path().join("wal"), LogConfig::default()).unwrap();
        let intent = InstallIntent::new(Arc::new(RealDisk::create(folder.path()).unwrap()));
        let at = |index| LogPosition { term: Term(3), index: LogIndex(index) };
        let found = RecoveredLog { start: at(5), last: LogIndex(5), ..found };
        let membership = Membership::new([NodeId(1), NodeId(2), NodeId(3)]);
        let mut start = |applied| reconcile(&intent, &mut log, found.clone(), applied, membership.clone(), None);
        assert_eq!(start(at(5)).unwrap().applied, LogIndex(5));
        let Err(StartError::Gap { applied, log_start }) = start(at(4)) else { panic!("the entry at 5 is nowhere") };
        assert_eq!((applied, log_start), (at(4), at(5)));
    }
}
