//! Stores backups in a directory or in an S3-compatible bucket. In both cases, a file appears only
//! when it is complete.

use super::location::Location;
use super::s3::{Bucket, Multipart};
use anyhow::Context;
use pki::NewFolder;
use pki::atomic_file::AtomicFile;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use tokio::runtime::Handle;

/// The name prefix of a file that is still being written.
const UNFINISHED: &str = ".raftkv-backup-";
/// The same for a file of changes, which is written without the lock on the directory.
const UNFINISHED_CHANGES: &str = ".raftkv-changes-";
const READS_AT_ONCE: usize = 4;

/// The directory or bucket that stores backups. Its methods block, and must be called in the
/// context of a Tokio runtime.
pub(in crate::commands) enum Destination {
    Folder { path: PathBuf, _exclusive: Option<(File, NewFolder)> },
    Bucket(Bucket),
}

impl Destination {
    /// Opens a destination for a full backup. In a directory, only one is written at a time.
    pub(super) fn open(to: &str, with_role: bool) -> anyhow::Result<Destination> {
        match Location::parse(to)? {
            Location::Folder(path) => Destination::folder(path.into()),
            Location::Bucket { name, prefix } => Bucket::open(name, prefix, with_role).map(Destination::Bucket),
        }
    }

    /// Opens a destination without creating or locking it.
    pub(in crate::commands) fn open_shared(to: &str, with_role: bool) -> anyhow::Result<Destination> {
        match Location::parse(to)? {
            Location::Folder(path) => Ok(Destination::Folder { path: path.into(), _exclusive: None }),
            Location::Bucket { .. } => Destination::open(to, with_role),
        }
    }

    /// Creates the directory, which is removed again if it is still empty when the result is dropped.
    pub(super) fn create_folder(&self) -> anyhow::Result<Option<NewFolder>> {
        let Destination::Folder { path, .. } = self else { return Ok(None) };
        Ok(Some(NewFolder::create(path)?))
    }

    /// Removes what an interrupted follower has left. Another follower only has to repeat its step.
    pub(super) fn remove_unfinished_changes(&self) -> anyhow::Result<()> {
        let Destination::Folder { .. } = self else { return Ok(()) };
        self.list(UNFINISHED_CHANGES)?.iter().try_for_each(|name| self.remove(name))
    }

    fn folder(path: PathBuf) -> anyhow::Result<Destination> {
        let new = NewFolder::create(&path)?;
        let lock = File::open(&path)?;
        // While this process holds the lock, any unfinished file belongs to a backup that was
        // killed.
        let is_locked = lock.lock().is_ok();
        let folder = Destination::Folder { path, _exclusive: Some((lock, new)) };
        for name in folder.list(UNFINISHED)?.iter().filter(|_| is_locked) {
            folder.remove(name)?;
        }
        Ok(folder)
    }

    /// Stops sending checksums to a bucket if they may have caused `error`, and returns whether it
    /// did so.
    pub(super) fn drop_checksums_after(&mut self, error: &anyhow::Error) -> bool {
        match self {
            Destination::Folder { .. } => false,
            Destination::Bucket(bucket) => bucket.drop_checksums_after(error),
        }
    }

    /// Starts writing a file whose length is approximately `bytes`.
    pub(super) fn create(&self, name: &str, bytes: u64) -> anyhow::Result<Upload> {
        Ok(match self {
            Destination::Folder { path, .. } => Upload::File(AtomicFile::with_prefix(&path.join(name), UNFINISHED)?),
            Destination::Bucket(bucket) => Upload::Object(bucket.create(name, bytes)?),
        })
    }

    /// Creates or replaces a small file, durably.
    pub(super) fn put(&self, name: &str, contents: Vec<u8>) -> anyhow::Result<()> {
        match self {
            Destination::Folder { path, .. } => {
                let mut file = AtomicFile::with_prefix(&path.join(name), UNFINISHED_CHANGES)?;
                file.write_all(&contents)?;
                Ok(file.publish()?)
            }
            Destination::Bucket(bucket) => bucket.put(name, contents),
        }
    }

    pub(super) fn has(&self, name: &str) -> anyhow::Result<bool> {
        match self {
            // A missing directory is an outage, and says nothing about the file.
            Destination::Folder { path, .. } => Ok(fs::read_dir(path).and_then(|_| path.join(name).try_exists())?),
            Destination::Bucket(bucket) => bucket.has(name),
        }
    }

    pub(in crate::commands) fn reader(&self, name: &str) -> io::Result<Box<dyn Read>> {
        match self {
            Destination::Folder { path, .. } => {
                let file = File::open(path.join(name))?;
                // Read from the disk rather than the page cache. This is only a hint, so it may
                // fail.
                let _advised = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
                Ok(Box::new(file))
            }
            Destination::Bucket(bucket) => Ok(Box::new(bucket.reader(name)?)),
        }
    }

    /// Returns the names that begin with this text.
    pub(super) fn list(&self, start: &str) -> anyhow::Result<Vec<String>> {
        match self {
            Destination::Folder { path, .. } => {
                let names =
                    fs::read_dir(path)?.map(|entry| anyhow::Ok(entry?.file_name().to_string_lossy().into_owned()));
                names.filter(|name| name.as_ref().map_or(true, |name| name.starts_with(start))).collect()
            }
            Destination::Bucket(bucket) => bucket.list(start),
        }
    }

    pub(super) fn remove(&self, name: &str) -> anyhow::Result<()> {
        match self {
            Destination::Folder { path, .. } => match fs::remove_file(path.join(name)) {
                // Another backup process has removed the file.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed.map_err(anyhow::Error::from),
            },
            Destination::Bucket(bucket) => bucket.remove(name),
        }
        .with_context(|| format!("cannot remove {name}"))
    }
}

pub(super) fn wait<T>(future: impl Future<Output = T>) -> T {
    Handle::current().block_on(future)
}

/// Reads a few files at a time, because each takes a round trip to an S3 server. The results keep their order.
pub(in crate::commands) fn concurrently<F: Sync, T: Send>(
    files: Vec<F>,
    read: impl Fn(&F) -> T + Sync,
) -> impl Iterator<Item = T> {
    let runtime = Handle::try_current().ok();
    let read = move |file: &F| {
        let _context = runtime.as_ref().map(Handle::enter);
        read(file)
    };
    (0..files.len()).step_by(READS_AT_ONCE).flat_map(move |first| {
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                files[first..].iter().take(READS_AT_ONCE).map(|file| scope.spawn(|| read(file))).collect();
            threads.into_iter().map(|thread| thread.join().expect("reading a file does not panic")).collect::<Vec<T>>()
        })
    })
}

/// A file that is being written.
pub(super) enum Upload {
    File(AtomicFile),
    Object(Multipart),
}

impl Upload {
    pub(super) fn publish(self) -> io::Result<()> {
        match self {
            Upload::File(file) => file.publish(),
            Upload::Object(parts) => parts.publish(),
        }
    }

    pub(super) fn abort(self) {
        if let Upload::Object(parts) = self {
            parts.abort();
        }
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Upload::File(file) => file.write(bytes),
            Upload::Object(parts) => parts.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
