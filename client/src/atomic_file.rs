//! A file that appears as a whole: it is written beside its place, synced, and renamed. A crash
//! leaves the old file or the new one.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};
use tempfile::NamedTempFile;

/// A large file is synced in pieces while it is written, so that the disk works meanwhile.
const SYNC_BYTES: usize = 16 << 20;

/// A file that gets its name when it is complete. If it is dropped before, it is removed. Only its
/// owner may read it.
pub struct AtomicFile {
    file: NamedTempFile,
    path: PathBuf,
    directory: File,
    unsynced_bytes: usize,
    syncing: Option<JoinHandle<io::Result<()>>>,
}

impl AtomicFile {
    /// Begins the file.
    pub fn create(path: &Path) -> io::Result<AtomicFile> {
        AtomicFile::with_prefix(path, ".raftkv-")
    }

    /// The same, with this start of the temporary name.
    pub fn with_prefix(path: &Path, prefix: &str) -> io::Result<AtomicFile> {
        let parent = directory_of(path);
        // Opened first, so that an error names the directory and not a temporary file.
        let directory = File::open(parent)?;
        let file = tempfile::Builder::new().prefix(prefix).tempfile_in(parent)?;
        Ok(AtomicFile { file, path: path.to_owned(), directory, unsynced_bytes: 0, syncing: None })
    }

    /// Gives the file its name.
    pub fn publish(mut self) -> io::Result<()> {
        self.finish_sync()?;
        self.file.as_file().sync_all()?;
        self.file.persist(&self.path).map_err(|error| error.error)?;
        self.directory.sync_all()
    }

    fn finish_sync(&mut self) -> io::Result<()> {
        self.syncing.take().map_or(Ok(()), |thread| thread.join().expect("a sync does not panic"))
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= SYNC_BYTES && self.syncing.as_ref().is_none_or(JoinHandle::is_finished) {
            self.finish_sync()?;
            let file = self.file.as_file().try_clone()?;
            self.syncing = Some(thread::Builder::new().spawn(move || file.sync_data())?);
            self.unsynced_bytes = 0;
        }
        self.file.as_file().write(bytes).inspect(|written| self.unsynced_bytes += written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Writes a small file as a whole. A file that exists keeps its owner, its mode, and the symbolic
/// links to it.
pub fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let mut new = AtomicFile::create(&path)?;
    if let Ok(old) = path.metadata() {
        let (file, owner) = (new.file.as_file(), (old.uid(), old.gid()));
        // Only if needed, because a sandbox may forbid the call.
        if file.metadata().map(|own| (own.uid(), own.gid()))? != owner {
            fchown(file, Some(owner.0), Some(owner.1))?;
        }
        file.set_permissions(old.permissions())?;
    }
    new.write_all(text.as_bytes())?;
    new.publish()
}

/// The directory that a file is in.
pub fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use std::ffi::OsString;

    fn names(directory: &Path) -> Vec<OsString> {
        std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name()).collect()
    }

    #[test]
    fn a_complete_file_replaces_the_old_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup.ndjson");
        std::fs::write(&path, "old").unwrap();
        let mut file = AtomicFile::create(&path).unwrap();
        file.write_all(b"new").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"old");
        file.publish().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"new");
        assert_eq!(names(directory.path()), ["backup.ndjson"]);
    }

    #[test]
    fn an_incomplete_file_leaves_nothing_behind() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup.ndjson");
        let mut file = AtomicFile::create(&path).unwrap();
        file.write_all(b"half").unwrap();
        drop(file);
        assert!(names(directory.path()).is_empty());
    }

    #[test]
    fn a_missing_directory_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        assert!(AtomicFile::create(&directory.path().join("none/backup.ndjson")).is_err());
    }
}
