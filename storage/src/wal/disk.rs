//! The log's interface to files. The simulator implements this interface with a disk that can lose
//! unflushed data, fail a flush, or be full. The log's tests use that disk too.

use crate::private;
use parking_lot::Mutex;
use rustix::fs::{Advice, fadvise, fdatasync, fsync};
use rustix::io::{pread, pwritev};
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, Read};
use std::num::NonZeroU64;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum number of slices in one system call (`IOV_MAX` on Linux).
const SLICES_MAX: usize = 1024;
/// Flushed data is removed from the page cache in pieces of this size.
const RELEASED_BYTES: u64 = 2 << 20;
/// This much of the data that was written last stays in the page cache.
const KEPT_BYTES: u64 = 64 << 10;

/// A directory of files. Names are plain file names.
pub trait Disk: Send + Sync {
    /// Returns the names of all files, in any order.
    ///
    /// # Errors
    ///
    /// If the operation fails.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    ///
    /// If the operation fails.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Creates an empty file, or truncates an existing one.
    ///
    /// # Errors
    ///
    /// If the operation fails.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file and replaces any file with the new name. Durable after
    /// [`Disk::sync_directory`].
    ///
    /// # Errors
    ///
    /// If the operation fails.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. Durable after [`Disk::sync_directory`].
    ///
    /// # Errors
    ///
    /// If the operation fails.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes creations, renames and removals durable.
    ///
    /// # Errors
    ///
    /// If the operation fails.
    fn sync_directory(&self) -> io::Result<()>;

    /// Returns the full path of a file, for messages.
    fn path(&self, name: &str) -> PathBuf;

    /// Returns an unpredictable number: the epoch of a segment.
    ///
    /// # Errors
    ///
    /// If the operation fails.
    fn random(&self) -> io::Result<u64>;
}

/// An open file. All operations name an offset, so readers and the writer can share it.
pub trait DiskFile: Send + Sync {
    /// Returns the file's length in bytes.
    ///
    /// # Errors
    ///
    /// If the operation fails.
    fn length(&self) -> io::Result<u64>;

    /// Fills `buffer` from `offset` on.
    ///
    /// # Errors
    ///
    /// If the operation fails; with kind `UnexpectedEof` if the file ends before the buffer is
    /// full.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all of `slices` one after the other, from `offset` on. Durable after
    /// [`DiskFile::sync`].
    ///
    /// # Errors
    ///
    /// If the operation fails.
    fn write_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()>;

    /// Makes everything written durable, and the length if it changed (`fdatasync`).
    ///
    /// # Errors
    ///
    /// If the operation fails. Never retry: the kernel may have dropped the data.
    fn sync(&self) -> io::Result<()>;
}

/// A directory of the operating system.
#[derive(Debug)]
pub struct RealDisk {
    directory: PathBuf,
    read_only: bool,
}

impl RealDisk {
    /// Opens the directory, and creates it durably if it does not exist.
    ///
    /// # Errors
    ///
    /// If the operation fails.
    pub fn create(directory: &Path) -> io::Result<RealDisk> {
        if !directory.is_dir() {
            private::directory().recursive(true).create(directory)?;
            if let Some(parent) = directory.parent().filter(|parent| !parent.as_os_str().is_empty()) {
                fsync(File::open(parent)?)?;
            }
        }
        Ok(RealDisk { directory: directory.to_path_buf(), read_only: false })
    }

    /// Opens the directory for reading only. Every change fails.
    #[must_use]
    pub fn read_only(directory: &Path) -> RealDisk {
        RealDisk { directory: directory.to_path_buf(), read_only: true }
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.read_only { Err(io::ErrorKind::ReadOnlyFilesystem.into()) } else { Ok(()) }
    }
}

impl Disk for RealDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.directory)? {
            let entry = entry?;
            if let (true, Ok(name)) = (entry.file_type()?.is_file(), entry.file_name().into_string()) {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(!self.read_only).open(self.path(name))?;
        Ok(Arc::new(RealFile::new(file)))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.check_writable()?;
        let file = private::file().read(true).write(true).create(true).truncate(true).open(self.path(name))?;
        Ok(Arc::new(RealFile::new(file)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.check_writable()?;
        std::fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.check_writable()?;
        std::fs::remove_file(self.path(name))
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.check_writable()?;
        Ok(fsync(File::open(&self.directory)?)?)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn random(&self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        File::open("/dev/urandom")?.read_exact(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }
}

struct RealFile {
    file: File,
    /// The part of the file that was written in sequence and may still be in the page cache.
    cached: Mutex<Range<u64>>,
}

impl RealFile {
    fn new(file: File) -> RealFile {
        RealFile { file, cached: Mutex::default() }
    }

    fn note_written(&self, written: Range<u64>) {
        let mut cached = self.cached.lock();
        let start = if (cached.start..=cached.end).contains(&written.start) { cached.start } else { written.start };
        *cached = start..written.end;
    }

    /// Removes flushed data from the page cache. The log is rarely read, because recent entries are
    /// in memory anyway, and its pages would displace those of the state. The last block stays,
    /// because the next write continues in it, unless the data ends at the boundary of a piece. The
    /// zeros of a new segment end there. The kernel may cache them in units of many pages, and it
    /// would count each small write to such a unit as a write of the whole unit.
    fn release_pages(&self) {
        let mut cached = self.cached.lock();
        let kept = if cached.end.is_multiple_of(RELEASED_BYTES) { 0 } else { KEPT_BYTES };
        let end = cached.end.saturating_sub(kept) / RELEASED_BYTES * RELEASED_BYTES;
        if let Some(length) = end.checked_sub(cached.start).and_then(NonZeroU64::new) {
            // This is only advice, so a failure changes nothing.
            let _ = fadvise(&self.file, cached.start, Some(length), Advice::DontNeed);
            cached.start = end;
        }
    }
}

impl DiskFile for RealFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < buffer.len() {
            match pread(&self.file, &mut buffer[done..], offset + done as u64) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => done += bytes,
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn write_at(&self, mut slices: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        self.note_written(offset..offset + slices.iter().map(|slice| slice.len() as u64).sum::<u64>());
        IoSlice::advance_slices(&mut slices, 0);
        while !slices.is_empty() {
            let count = slices.len().min(SLICES_MAX);
            match pwritev(&self.file, &slices[..count], offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => {
                    offset += bytes as u64;
                    IoSlice::advance_slices(&mut slices, bytes);
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        fdatasync(&self.file)?;
        self.release_pages();
        Ok(())
    }
}
