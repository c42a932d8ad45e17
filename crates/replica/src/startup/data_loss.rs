//! Handles the loss of a node's log, its state, or its whole disk.
//!
//! Such a node may have voted in a term that it no longer knows, and acknowledged entries that it
//! no longer has. It must neither vote nor acknowledge until its peers have confirmed its vote and
//! sent it the log again. The Raft core handles this repair (`raft/src/repair.rs`). This module
//! detects the loss and records it, so that the damaged files can be moved aside:
//!
//! ```text
//! |  loss found ──▶ REPAIRING written, with an ID ──▶ damaged files moved aside
//!     ──▶ start with an empty log ──▶ repaired by the peers ──▶ REPAIRING removed
//! ```
//!
//! The marker file `REPAIRING` is durable before anything is moved, so no crash makes the node
//! forget its loss. Every loss gets a new ID, even during the repair of an earlier loss. Nothing is
//! deleted: damaged files are moved to `damaged-<n>`, and the number of these directories is
//! limited.
//!
//! An empty data directory also counts as a loss, unless it has the file [`FIRST_START`](crate::disk::marker::FIRST_START).
//! `raftkv init` creates that file once, and the first start removes it. A node that joins an
//! existing cluster has no such file, because its directory could be created twice, and the second
//! time the node would have forgotten its votes. A joining node therefore starts with a repair. If
//! a directory with `FIRST_START` is copied to a node a second time, the peers detect the
//! reinstallation (`incarnation.rs`).
//!
//! A running node also stops when its files are deleted or replaced (`storage/src/wal/log/presence.rs`).
//!
//! Caveat: an old copy of a data directory has forgotten recent votes and entries, and nothing in
//! the copy reveals this loss. Only a leader that remembers the node's acknowledgements can find it
//! (`driver/lost_logs.rs`).

use crate::disk::marker::Marker;
use crate::errors::error::StartError;
use crate::errors::exit::{log_failure_is_damage, log_is_damaged, state_is_damaged, store_is_damaged};
use crate::errors::failure::NodeFailure;
use raft::RepairId;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use storage::durable::{seal_with, unseal_with};
use storage::wal::disk::Disk;

/// Marks a node that has lost its log or vote, and stores the ID of that loss.
#[derive(Clone)]
pub struct RepairMarker(Marker);

impl RepairMarker {
    /// Returns the marker of a data directory.
    pub fn new(data_dir: Arc<dyn Disk>) -> RepairMarker {
        RepairMarker(Marker::new(data_dir, "REPAIRING"))
    }

    /// Returns the path of the file, for messages.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.0.path()
    }

    /// Records a loss. The marker is durable when this returns.
    ///
    /// # Errors
    /// When the marker cannot be written. The node must not start in that case.
    pub fn begin(&self, id: RepairId) -> io::Result<()> {
        self.0.write(&encode(id))
    }

    /// Returns the ID of the loss that is not repaired yet, if any. An unreadable marker still
    /// indicates a loss, and is given the ID `otherwise`.
    ///
    /// # Errors
    /// When the marker cannot be read or written.
    pub fn pending(&self, otherwise: RepairId) -> io::Result<Option<RepairId>> {
        let Some(text) = self.0.read()? else { return Ok(None) };
        if let Some(id) = decode(&text) {
            return Ok(Some(id));
        }
        self.begin(otherwise)?;
        Ok(Some(otherwise))
    }

    /// Records that the node is repaired. The change is durable when this returns.
    ///
    /// # Errors
    /// When the marker cannot be removed; the node stays under repair.
    pub fn finish(&self) -> io::Result<()> {
        self.0.remove()
    }
}

/// Records damage that was found while the node was running. The files may open without an error,
/// so this marker makes the next start treat them as lost.
#[derive(Clone)]
pub struct DamageNote(Marker);

impl DamageNote {
    /// Returns the marker of a data directory.
    pub fn new(data_dir: Arc<dyn Disk>) -> DamageNote {
        DamageNote(Marker::new(data_dir, "DAMAGED"))
    }

    /// Records damage. The marker is durable when this returns.
    ///
    /// # Errors
    /// When the marker cannot be written.
    pub fn write(&self, loss: Loss) -> io::Result<()> {
        self.0.write(match loss {
            Loss::Log => "log\n",
            Loss::LogAndState => "log and state\n",
        })
    }

    /// Returns the recorded damage. An unreadable marker counts as the loss of both log and state.
    ///
    /// # Errors
    /// When the marker cannot be read.
    pub fn read(&self) -> io::Result<Option<Loss>> {
        Ok(self.0.read()?.map(|text| if text == "log\n" { Loss::Log } else { Loss::LogAndState }))
    }

    /// Removes the marker after the damaged files were moved aside. The change is durable when this
    /// returns.
    ///
    /// # Errors
    /// When the marker cannot be removed.
    pub fn remove(&self) -> io::Result<()> {
        self.0.remove()
    }
}

fn encode(id: RepairId) -> String {
    seal_with(&format!("repair {:016x}", id.0), " ")
}

fn decode(text: &str) -> Option<RepairId> {
    u64::from_str_radix(unseal_with(text, " ")?.strip_prefix("repair ")?, 16).ok().map(RepairId)
}

/// The part of the disk that a node has lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The log. The state is intact, and a new log can start after it.
    Log,
    /// The state, and with it the base for replaying the log.
    LogAndState,
}

impl Loss {
    /// Returns the loss that caused `error`, or `None` if data is only temporarily unavailable.
    #[must_use]
    pub fn behind(error: &StartError) -> Option<Loss> {
        match error {
            StartError::LogMissing { .. } | StartError::LogBehindState { .. } => Some(Loss::Log),
            StartError::Log(error) if log_is_damaged(error) => Some(Loss::Log),
            StartError::LogWrite(error) if log_failure_is_damage(error) => Some(Loss::Log),
            StartError::Gap { .. } => Some(Loss::LogAndState),
            StartError::Store(error) if store_is_damaged(error) => Some(Loss::LogAndState),
            StartError::Config(_)
            | StartError::Credentials(_)
            | StartError::OtherIdentity { .. }
            | StartError::DataDirectory(_)
            | StartError::Directory { .. }
            | StartError::Diverged { .. }
            | StartError::Log(_)
            | StartError::LogWrite(_)
            | StartError::Store(_)
            | StartError::MembershipUnknown { .. }
            | StartError::NeverStarted { .. }
            | StartError::NoPeers { .. }
            | StartError::Removed { .. }
            | StartError::DamagedTooOften { .. }
            | StartError::Listen { .. }
            | StartError::Thread(_) => None,
        }
    }

    /// Returns the loss that caused a running node to fail, or `None` if the failure was not caused
    /// by the contents of the disk.
    #[must_use]
    pub fn of_failure(failure: &NodeFailure) -> Option<Loss> {
        match failure {
            // The directory may now hold an old copy, which would look intact.
            NodeFailure::Displaced { .. } => Some(Loss::LogAndState),
            NodeFailure::Log(error) if log_failure_is_damage(error) => Some(Loss::Log),
            NodeFailure::State(error) if state_is_damaged(error) => Some(Loss::LogAndState),
            NodeFailure::Log(_)
            | NodeFailure::State(_)
            | NodeFailure::Install(_)
            | NodeFailure::Marker { .. }
            | NodeFailure::Diverged { .. }
            | NodeFailure::Reinstalled { .. }
            | NodeFailure::Removed { .. }
            | NodeFailure::Panicked { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::Path;
    use storage::wal::disk::RealDisk;

    fn marker(folder: &Path) -> RepairMarker {
        RepairMarker::new(Arc::new(RealDisk::create(folder).unwrap()))
    }

    #[test]
    fn a_loss_is_remembered_until_it_is_repaired() {
        let folder = tempfile::tempdir().unwrap();
        let marker = marker(folder.path());
        assert_eq!(marker.pending(RepairId(9)).unwrap(), None);
        marker.begin(RepairId(u64::MAX)).unwrap();
        assert_eq!(marker.pending(RepairId(9)).unwrap(), Some(RepairId(u64::MAX)));
        marker.begin(RepairId(3)).unwrap();
        assert_eq!(marker.pending(RepairId(9)).unwrap(), Some(RepairId(3)));
        marker.finish().unwrap();
        marker.finish().unwrap();
        assert_eq!(marker.pending(RepairId(9)).unwrap(), None);
    }

    #[test]
    fn a_damaged_marker_is_a_marker() {
        let folder = tempfile::tempdir().unwrap();
        let marker = marker(folder.path());
        for damaged in ["", "repair", "repair 0000000000000003 00000000\n", "\u{fffd}"] {
            fs::write(marker.path(), damaged).unwrap();
            assert_eq!(marker.pending(RepairId(9)).unwrap(), Some(RepairId(9)), "{damaged:?}");
            assert_eq!(marker.pending(RepairId(8)).unwrap(), Some(RepairId(9)), "the number stays");
        }
    }

    #[test]
    fn damage_found_while_running_is_remembered() {
        let folder = tempfile::tempdir().unwrap();
        let note = DamageNote::new(Arc::new(RealDisk::create(folder.path()).unwrap()));
        assert_eq!(note.read().unwrap(), None);
        for loss in [Loss::Log, Loss::LogAndState] {
            note.write(loss).unwrap();
            assert_eq!(note.read().unwrap(), Some(loss));
        }
        note.remove().unwrap();
        assert_eq!(note.read().unwrap(), None);
    }
}
