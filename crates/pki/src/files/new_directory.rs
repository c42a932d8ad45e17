//! Creates a directory whose contents appear only when they are complete.
//!
//! Everything is written into the subdirectory `UNFINISHED.tmp` and moved up at the end. The target
//! directory may already exist if it is empty. It can therefore be a mount point, which could not
//! be replaced by renaming another directory.

use crate::NewFolder;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The subdirectory that holds the contents until they are complete. It is left behind only if the
/// command was killed. No node can have this name.
pub const UNFINISHED: &str = "UNFINISHED.tmp";

/// A marker file that exists in [`UNFINISHED`] while its contents are moved up.
const COMPLETE: &str = "COMPLETE.tmp";
/// A new file system has this directory in its root.
const LOST_AND_FOUND: &str = "lost+found";

/// A directory that is being filled. Dropping it before [`finish`](NewDirectory::finish) removes
/// what it has created.
#[derive(Debug)]
pub struct NewDirectory {
    path: PathBuf,
    /// The directory and those of its parents that did not exist before.
    _made: NewFolder,
    /// Contents that have been moved up.
    moved: Vec<PathBuf>,
    is_finished: bool,
    /// A lock that tells other processes that the command is still running.
    _lock: File,
}

impl NewDirectory {
    /// Returns whether nothing is at `path`, or only an empty directory.
    ///
    /// # Errors
    /// When `path` cannot be read as a directory, for instance because it is a file.
    pub fn is_free(path: &Path) -> io::Result<bool> {
        match fs::read_dir(path) {
            Ok(mut entries) => Ok(entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == LOST_AND_FOUND))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Starts to fill the directory, which must be [free](NewDirectory::is_free). Creates it,
    /// accessible to its owner only, and its parents, if they do not exist.
    ///
    /// # Errors
    /// When the directory is not free, or cannot be created.
    pub fn begin(path: &Path) -> io::Result<NewDirectory> {
        let made = NewFolder::missing(path);
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            fs::create_dir_all(parent)?;
        }
        match DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let lock = lock(path)?;
        if !NewDirectory::is_free(path)? {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        DirBuilder::new().mode(0o700).create(path.join(UNFINISHED))?;
        Ok(NewDirectory { path: path.to_owned(), _made: made, moved: Vec::new(), is_finished: false, _lock: lock })
    }

    /// Cleans up after a command that was killed: finishes the directory if its contents were
    /// complete, and removes them otherwise. Returns whether it finished the directory.
    ///
    /// # Errors
    /// When the command still runs, or the directory cannot be changed.
    pub fn clean_up(path: &Path) -> io::Result<bool> {
        let unfinished = path.join(UNFINISHED);
        if !unfinished.is_dir() {
            return Ok(false);
        }
        let _lock = lock(path)?;
        let is_complete = unfinished.join(COMPLETE).exists();
        if is_complete { move_up(path, &mut Vec::new()) } else { fs::remove_dir_all(unfinished) }?;
        Ok(is_complete)
    }

    /// Returns the subdirectory to write into.
    #[must_use]
    pub fn unfinished(&self) -> PathBuf {
        self.path.join(UNFINISHED)
    }

    /// Moves everything to its final location.
    ///
    /// # Errors
    /// When a move fails. In that case, everything is removed again.
    pub fn finish(mut self) -> io::Result<()> {
        File::create(self.unfinished().join(COMPLETE))?;
        move_up(&self.path, &mut self.moved)?;
        self.is_finished = true;
        Ok(())
    }
}

fn lock(path: &Path) -> io::Result<File> {
    let directory = File::open(path)?;
    match directory.try_lock() {
        Err(fs::TryLockError::WouldBlock) => Err(io::Error::other("another command is writing to this directory")),
        // Some network file systems cannot lock a directory.
        Ok(()) | Err(fs::TryLockError::Error(_)) => Ok(directory),
    }
}

fn move_up(path: &Path, moved: &mut Vec<PathBuf>) -> io::Result<()> {
    let unfinished = path.join(UNFINISHED);
    let mut names = fs::read_dir(&unfinished)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    // In alphabetical order, a node's configuration comes after its keys.
    names.sort();
    for name in names.into_iter().filter(|name| name != COMPLETE) {
        let destination = path.join(&name);
        fs::rename(unfinished.join(&name), &destination)?;
        moved.push(destination);
    }
    File::open(path)?.sync_all()?;
    fs::remove_dir_all(&unfinished)
}

impl Drop for NewDirectory {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        // Cleanup is best effort, because the caller already has an error. The subdirectory is
        // removed last, because its name shows that the contents are unfinished.
        for path in &self.moved {
            let _ = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        }
        let _ = fs::remove_dir_all(self.unfinished());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(path: &Path) -> Vec<String> {
        let mut names: Vec<String> =
            fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn contents_appear_when_they_are_complete() {
        let parent = tempfile::tempdir().unwrap();
        for name in ["new/er", "existing"] {
            let path = parent.path().join(name);
            if name == "existing" {
                fs::create_dir_all(path.join(LOST_AND_FOUND)).unwrap();
            }
            let directory = NewDirectory::begin(&path).unwrap();
            fs::write(directory.unfinished().join("file"), "x").unwrap();
            fs::create_dir(directory.unfinished().join("folder")).unwrap();
            assert!(!path.join("file").exists() && !NewDirectory::is_free(&path).unwrap());
            directory.finish().unwrap();
            assert_eq!(names(&path)[..2], ["file", "folder"]);
            assert!(!path.join(UNFINISHED).exists());
            assert_eq!(NewDirectory::begin(&path).unwrap_err().kind(), io::ErrorKind::DirectoryNotEmpty);
        }
    }

    #[test]
    fn an_unfinished_directory_is_removed() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("new");
        let directory = NewDirectory::begin(&path).unwrap();
        fs::write(directory.unfinished().join("file"), "x").unwrap();
        drop(directory);
        assert!(!path.exists());
        fs::create_dir(&path).unwrap();
        drop(NewDirectory::begin(&path).unwrap());
        assert_eq!(names(&path), [""; 0]);
        fs::write(path.join("file"), "").unwrap();
        assert!(NewDirectory::is_free(&path.join("file")).is_err());
    }
}
