//! Stores backups in a directory or in an S3-compatible bucket. In both cases, a file appears only
//! when it is complete.

use super::location::Location;
use super::s3::{Bucket, Multipart};
use anyhow::Context;
use pki::internal::atomic_file::AtomicFile;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use tokio::runtime::Handle;
use transport::NewFolder;

/// The name prefix of a file that is still being written.
const UNFINISHED: &str = ".raftkv-backup-";

/// The directory or bucket that stores backups. Its methods block, and must be called in the
/// context of a Tokio runtime.
pub(super) enum Destination {
    Folder { path: PathBuf, _lock: File, _new: NewFolder },
    Bucket(Bucket),
}

impl Destination {
    pub(super) fn open(to: &str, with_role: bool) -> anyhow::Result<Destination> {
        match Location::parse(to)? {
            Location::Folder(path) => Destination::folder(path.into()),
            Location::Bucket { name, prefix } => Bucket::open(name, prefix, with_role).map(Destination::Bucket),
        }
    }

    fn folder(path: PathBuf) -> anyhow::Result<Destination> {
        let new = NewFolder::create(&path)?;
        let lock = File::open(&path)?;
        // While this process holds the lock, any unfinished file belongs to a backup that was
        // killed.
        let is_locked = lock.lock().is_ok();
        let folder = Destination::Folder { path, _lock: lock, _new: new };
        for name in folder.list()?.iter().filter(|name| is_locked && name.starts_with(UNFINISHED)) {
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

    pub(super) fn read(&self, name: &str, out: &mut impl Write) -> anyhow::Result<()> {
        match self {
            Destination::Folder { path, .. } => {
                let mut file = File::open(path.join(name))?;
                // Read from the disk rather than the page cache. This is only a hint, so it may
                // fail.
                let _advised = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
                io::copy(&mut file, out)?;
            }
            Destination::Bucket(bucket) => bucket.read(name, out)?,
        }
        Ok(())
    }

    pub(super) fn list(&self) -> anyhow::Result<Vec<String>> {
        match self {
            Destination::Folder { path, .. } => {
                fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
            }
            Destination::Bucket(bucket) => bucket.list(),
        }
    }

    pub(super) fn remove(&self, name: &str) -> anyhow::Result<()> {
        match self {
            Destination::Folder { path, .. } => fs::remove_file(path.join(name)).map_err(anyhow::Error::from),
            Destination::Bucket(bucket) => bucket.remove(name),
        }
        .with_context(|| format!("cannot remove {name}"))
    }
}

pub(super) fn wait<T>(future: impl Future<Output = T>) -> T {
    Handle::current().block_on(future)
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
