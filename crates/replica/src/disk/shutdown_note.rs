//! Distinguishes a start after a graceful shutdown from a start after a crash.
//!
//! The state is flushed only occasionally, and the commit index is not stored. After a crash the
//! state is therefore older than the data that the node had served, until a leader reports how much
//! of the log is committed. A graceful shutdown flushes the state, and records the state's applied
//! index in the file `STOPPED`.

use crate::disk::marker::Marker;
use raft::{LogIndex, Restored};
use std::io;
use std::sync::Arc;
use storage::wal::disk::Disk;

/// The file `STOPPED` in a data directory.
#[derive(Clone)]
pub struct ShutdownNote(Marker);

impl ShutdownNote {
    /// Returns the note of this data directory.
    pub fn new(data_dir: Arc<dyn Disk>) -> ShutdownNote {
        ShutdownNote(Marker::new(data_dir, "STOPPED"))
    }

    /// Records that the flushed state holds everything that the node has ever applied.
    ///
    /// # Errors
    /// When the file cannot be written. The next start then assumes a crash.
    pub fn write(&self, applied: LogIndex) -> io::Result<()> {
        self.0.write(&text(applied))
    }

    /// Removes the note at a start. Returns whether the state may lack entries that the node had
    /// applied before, or has never been complete. The length of the log proves nothing, because a
    /// node may apply an entry before its own disk has it, or may stop while it joins the cluster.
    ///
    /// # Errors
    /// When the file cannot be read or removed.
    pub fn take(&self, restored: &Restored) -> io::Result<bool> {
        let is_complete = self.0.read()? == Some(text(restored.applied));
        self.0.remove()?;
        Ok(restored.repair.is_some() || !is_complete)
    }
}

fn text(applied: LogIndex) -> String {
    format!("applied {applied}\n")
}
