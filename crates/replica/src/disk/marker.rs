//! Markers: small files whose existence indicates a condition of the data directory.
//!
//! A marker appears completely or not at all, and is durable when [`Marker::write`] returns.
//! Markers are stored on a [`Disk`], so the simulator's crashes test them as real power cuts would.

use raft::{LogIndex, LogPosition, Term};
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;
use storage::wal::disk::Disk;

/// Marks an empty data directory whose node has never run. Provisioning creates it, and the first
/// start removes it.
pub const FIRST_START: &str = "FIRST_START";

/// A marker. Clones refer to the same file.
#[derive(Clone)]
pub struct Marker {
    disk: Arc<dyn Disk>,
    name: &'static str,
}

impl Marker {
    /// Returns the marker called `name` in the directory `disk`.
    pub fn new(disk: Arc<dyn Disk>, name: &'static str) -> Marker {
        Marker { disk, name }
    }

    /// Marks a node whose state differs from that of a majority. Its text is the finding.
    pub fn diverged(data_dir: Arc<dyn Disk>) -> Marker {
        Marker::new(data_dir, "DIVERGED")
    }

    /// Marks a node that a peer rejects as not being a member. Its text is the ID of that peer.
    pub fn refused(data_dir: Arc<dyn Disk>) -> Marker {
        Marker::new(data_dir, "REFUSED")
    }

    /// Returns the path of the file, for messages.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.disk.path(self.name)
    }

    /// Writes the marker, replacing an earlier one. Durable when it returns.
    ///
    /// # Errors
    /// When writing fails; the earlier marker, or none, may still be there.
    pub fn write(&self, text: &str) -> io::Result<()> {
        let temporary = format!("{}.tmp", self.name);
        let file = self.disk.create(&temporary)?;
        let written = file.write_at(&mut [IoSlice::new(text.as_bytes())], 0).and_then(|()| file.sync());
        written.inspect_err(|_| drop(self.disk.remove(&temporary)))?;
        self.disk.rename(&temporary, self.name)?;
        self.disk.sync_directory()
    }

    /// The marker's text; `None` if it is not set. A damaged text reads as an empty one.
    ///
    /// # Errors
    /// When reading fails.
    pub fn read(&self) -> io::Result<Option<String>> {
        Ok(self.read_bytes()?.map(|bytes| String::from_utf8(bytes).unwrap_or_default()))
    }

    pub(crate) fn read_bytes(&self) -> io::Result<Option<Vec<u8>>> {
        let file = match self.disk.open(self.name) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let length = file.length()?;
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        file.read_at(&mut bytes, 0)?;
        Ok(Some(bytes))
    }

    /// Removes the marker if it is set. Durable when it returns.
    ///
    /// # Errors
    /// When removing fails.
    pub fn remove(&self) -> io::Result<()> {
        match self.disk.remove(self.name) {
            Ok(()) => self.disk.sync_directory(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Marks an installation of a snapshot.
///
/// Installing a snapshot changes the state first, then the log. After a crash in between, the state
/// is ahead of the log, which would otherwise mean that the log had lost acknowledged entries. The
/// intent tells the two cases apart.
#[derive(Clone)]
pub struct InstallIntent(Marker);

impl InstallIntent {
    /// Returns the intent of a data directory.
    pub fn new(data_dir: Arc<dyn Disk>) -> InstallIntent {
        InstallIntent(Marker::new(data_dir, "INSTALLING"))
    }

    /// Returns the path of the file, for messages.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.0.path()
    }

    /// Records that the snapshot at `position` is about to be installed. The intent is durable when
    /// this returns.
    ///
    /// # Errors
    /// When the intent cannot be written.
    pub fn begin(&self, position: LogPosition) -> io::Result<()> {
        self.0.write(&format!("term {} index {}\n", position.term, position.index))
    }

    /// The position of an installation that was not finished, if any. A damaged intent has none.
    ///
    /// # Errors
    /// When the intent cannot be read.
    pub fn unfinished(&self) -> io::Result<Option<LogPosition>> {
        Ok(self.0.read()?.and_then(|text| parse(&text)))
    }

    /// Removes the intent once the state and the log are consistent again.
    ///
    /// # Errors
    /// When the intent cannot be removed. The next start removes it in that case.
    pub fn finish(&self) -> io::Result<()> {
        self.0.remove()
    }
}

fn parse(text: &str) -> Option<LogPosition> {
    let (term, index) = text.trim_end().strip_prefix("term ")?.split_once(" index ")?;
    Some(LogPosition { term: Term(term.parse().ok()?), index: LogIndex(index.parse().ok()?) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use storage::wal::disk::RealDisk;

    #[test]
    fn an_intent_lasts_until_it_is_finished() {
        let folder = tempfile::tempdir().unwrap();
        let intent = InstallIntent::new(Arc::new(RealDisk::create(folder.path()).unwrap()));
        let position = LogPosition { term: Term(7), index: LogIndex(42) };
        assert_eq!(intent.unfinished().unwrap(), None);
        intent.begin(position).unwrap();
        assert_eq!(intent.unfinished().unwrap(), Some(position));
        assert!(intent.path().is_file());
        intent.finish().unwrap();
        intent.finish().unwrap();
        assert_eq!(intent.unfinished().unwrap(), None);
    }

    #[test]
    fn a_damaged_intent_names_nothing() {
        for text in ["", "term 1", "term x index 2", "index 2 term 1"] {
            assert_eq!(parse(text), None, "{text:?}");
        }
    }
}
