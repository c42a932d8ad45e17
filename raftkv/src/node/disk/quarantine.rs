//! Moves a damaged log or state aside. Nothing is deleted.

use replica::errors::error::StartError;
use replica::startup::data_loss::Loss;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use storage::private;

/// The maximum number of quarantine directories. After that many losses, an operator must examine
/// the disk.
const DAMAGED_MAX: u32 = 8;

/// Durably moves the damaged directories into the next free `damaged-<n>`. The caller must have
/// written the marker first.
///
/// A directory that is a mount point cannot be moved. Its files are moved into a subdirectory on
/// that disk instead, and `damaged-<n>` contains a symbolic link to the subdirectory.
///
/// # Errors
/// Returns [`StartError::DamagedTooOften`] or an I/O error. Directories that were not moved are
/// unchanged.
pub fn set_aside(data_dir: &Path, loss: Loss) -> Result<PathBuf, StartError> {
    let numbered = |number: u32| data_dir.join(format!("damaged-{number}"));
    let free = (1..=DAMAGED_MAX).map(numbered).find(|path| !path.exists());
    let Some(aside) = free else { return Err(StartError::DamagedTooOften { path: data_dir.to_owned() }) };
    let move_all = || {
        private::directory().create(&aside)?;
        for folder in folders(loss) {
            let path = data_dir.join(folder);
            match fs::rename(&path, aside.join(folder)) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                    let inner = empty_mount(&path)?;
                    std::os::unix::fs::symlink(Path::new("..").join(folder).join(inner), aside.join(folder))?;
                }
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        File::open(&aside)?.sync_all()?;
        File::open(data_dir)?.sync_all()
    };
    move_all().map_err(|source| StartError::Directory { path: aside.clone(), source })?;
    Ok(aside)
}

/// Whether files have been set aside, which shows that the node has had data.
pub(crate) fn is_used(data_dir: &Path) -> bool {
    (1..=DAMAGED_MAX).any(|number| data_dir.join(format!("damaged-{number}")).exists())
}

/// Moves the files of a mounted disk into a subdirectory on that disk, and returns the
/// subdirectory's name.
fn empty_mount(mount: &Path) -> io::Result<String> {
    let free = (1..).map(|number: u32| format!("damaged-{number}")).find(|name| !mount.join(name).exists());
    let name = free.expect("there are more numbers than folders");
    let inner = mount.join(&name);
    private::directory().create(&inner)?;
    for entry in fs::read_dir(mount)? {
        let entry = entry?;
        // Any directories here were quarantined earlier, or belong to the file system.
        if entry.file_type()?.is_file() {
            fs::rename(entry.path(), inner.join(entry.file_name()))?;
        }
    }
    File::open(&inner)?.sync_all()?;
    File::open(mount)?.sync_all()?;
    Ok(name)
}

/// Returns the directories that a loss affects.
fn folders(loss: Loss) -> &'static [&'static str] {
    match loss {
        Loss::Log => &["wal"],
        Loss::LogAndState => &["wal", "state"],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_damaged_is_moved_and_never_deleted() {
        let folder = tempfile::tempdir().unwrap();
        for number in 1..=DAMAGED_MAX {
            for name in ["wal", "state"] {
                fs::create_dir(folder.path().join(name)).unwrap();
                fs::write(folder.path().join(name).join("file"), format!("{name} {number}")).unwrap();
            }
            let aside = set_aside(folder.path(), Loss::LogAndState).unwrap();
            assert_eq!(fs::read_to_string(aside.join("state/file")).unwrap(), format!("state {number}"));
            assert!(!folder.path().join("wal").exists());
        }
        fs::create_dir(folder.path().join("wal")).unwrap();
        let error = set_aside(folder.path(), Loss::Log).unwrap_err();
        assert!(error.to_string().contains("damaged-1"), "{error}");
        assert!(folder.path().join("wal").exists());
    }

    #[test]
    fn a_missing_log_leaves_the_state_where_it_is() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("state")).unwrap();
        set_aside(folder.path(), Loss::Log).unwrap();
        assert!(folder.path().join("state").exists());
    }
}
