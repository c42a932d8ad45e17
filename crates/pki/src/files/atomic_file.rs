//! Atomic file replacement. The file is written in its target directory, synced and then renamed,
//! so a crash leaves either the old file or the new file.

use rustix::fs::{AtFlags, CWD, linkat};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};
use tempfile::TempPath;

/// A large file is synced in chunks of this size, so that disk I/O overlaps with writing.
const SYNC_BYTES: usize = 16 << 20;
/// The prefix of a temporary name.
const PREFIX: &str = ".raftkv-";

/// A file that gets its name only when it is complete. If it is dropped earlier, it is removed.
/// Only its owner may read it.
pub struct AtomicFile {
    file: File,
    /// Its temporary name, if it has one.
    name: Option<TempPath>,
    path: PathBuf,
    directory: File,
    unsynced_bytes: usize,
    syncing: Option<JoinHandle<io::Result<()>>>,
}

impl AtomicFile {
    /// Creates the file. If the system supports it, the file has no name yet, so that not even
    /// `kill -9` leaves it behind.
    pub fn create(path: &Path) -> io::Result<AtomicFile> {
        // The rename would reject these paths, but only after the whole file was written.
        if [&b"/"[..], b"/.", b"/.."].iter().any(|end| path.as_os_str().as_encoded_bytes().ends_with(end)) {
            return Err(rustix::io::Errno::ISDIR.into());
        }
        match unnamed_file(directory_of(path)) {
            Some(file) => Ok(AtomicFile::new(file, None, path, File::open(directory_of(path))?)),
            None => AtomicFile::with_prefix(path, PREFIX),
        }
    }

    /// Creates the file under a temporary name with this prefix.
    pub fn with_prefix(path: &Path, prefix: &str) -> io::Result<AtomicFile> {
        let parent = directory_of(path);
        // Opened first, so that an error names the directory and not a temporary file.
        let directory = File::open(parent)?;
        let (file, name) = tempfile::Builder::new().prefix(prefix).tempfile_in(parent)?.into_parts();
        Ok(AtomicFile::new(file, Some(name), path, directory))
    }

    /// Syncs the file and gives it its final name.
    pub fn publish(mut self) -> io::Result<()> {
        self.finish_sync()?;
        self.file.sync_all()?;
        // A link cannot replace a file, and a rename can.
        let name = self.name.take().map_or_else(|| self.link(), Ok)?;
        name.persist(&self.path).map_err(|error| error.error)?;
        self.directory.sync_all()
    }

    fn new(file: File, name: Option<TempPath>, path: &Path, directory: File) -> AtomicFile {
        AtomicFile { file, name, path: path.to_owned(), directory, unsynced_bytes: 0, syncing: None }
    }

    fn link(&self) -> io::Result<TempPath> {
        let link = |name: &Path| Ok(linkat(CWD, path_in_proc(&self.file), CWD, name, AtFlags::SYMLINK_FOLLOW)?);
        Ok(tempfile::Builder::new().prefix(PREFIX).make_in(directory_of(&self.path), link)?.into_temp_path())
    }

    fn finish_sync(&mut self) -> io::Result<()> {
        self.syncing.take().map_or(Ok(()), |thread| thread.join().expect("a sync does not panic"))
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= SYNC_BYTES && self.syncing.as_ref().is_none_or(JoinHandle::is_finished) {
            self.finish_sync()?;
            let file = self.file.try_clone()?;
            self.syncing = Some(thread::Builder::new().spawn(move || file.sync_data())?);
            self.unsynced_bytes = 0;
        }
        self.file.write(bytes).inspect(|written| self.unsynced_bytes += written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Creates a file that can be given a name later (`O_TMPFILE` in open(2)). Naming it needs `/proc`.
#[cfg(target_os = "linux")]
fn unnamed_file(directory: &Path) -> Option<File> {
    use rustix::fs::{Mode, OFlags, open};
    let file = open(directory, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR).ok()?;
    Some(File::from(file)).filter(|file| path_in_proc(file).exists())
}

#[cfg(not(target_os = "linux"))]
fn unnamed_file(_directory: &Path) -> Option<File> {
    None
}

fn path_in_proc(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Writes a small file atomically. An existing file keeps its owner, its mode, and the symbolic
/// links to it.
pub fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let mut new = AtomicFile::create(&path)?;
    if let Ok(old) = path.metadata() {
        let (file, owner) = (&new.file, (old.uid(), old.gid()));
        // The owner is changed only if needed, because a sandbox may forbid the call.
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
    use super::*;
    use std::ffi::OsString;

    fn names(directory: &Path) -> Vec<OsString> {
        std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name()).collect()
    }

    /// This ensures that `kill -9` leaves no file behind.
    #[test]
    #[cfg(target_os = "linux")]
    fn an_unfinished_file_has_no_name() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = AtomicFile::create(&directory.path().join("backup")).unwrap();
        file.write_all(b"half").unwrap();
        let has_support = unnamed_file(directory.path()).is_some();
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), usize::from(!has_support));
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
    fn a_path_that_cannot_be_a_file_is_refused_at_the_start() {
        let directory = tempfile::tempdir().unwrap();
        for path in ["none/backup.ndjson", "new/", "new/."] {
            assert!(AtomicFile::create(&directory.path().join(path)).is_err(), "{path}");
        }
    }
}
