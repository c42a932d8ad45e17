//! Keeps stored data from the other users of the machine.
//!
//! No file or directory with data gives a permission to "others". The permissions of the group are left to the
//! umask and to the operator, because a container that gets a new user ID reaches its volume through its group.
//!
//! RocksDB has no option for the mode of its files, and a library must not change the umask of its process. The
//! directory around the databases therefore protects these files.

use std::fs::{self, DirBuilder, Metadata, OpenOptions, Permissions};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The bits of a mode that give permissions to other users.
pub const OTHERS: u32 = 0o007;
/// Marks a directory that all users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Returns a builder of directories that are closed to other users.
#[must_use]
pub fn directory() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(0o777 & !OTHERS);
    builder
}

/// Returns the options for a file that is closed to other users.
#[must_use]
pub fn file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o666 & !OTHERS);
    options
}

/// Closes an existing data directory and its contents. Returns the files that other users can still reach.
///
/// Only its owner can close a directory, so a mount point may stay open. So does a directory that all users
/// share. Subdirectories that a node does not create are left alone, because they may belong to another program.
#[must_use]
pub fn close_data_directory(path: &Path) -> Vec<PathBuf> {
    let Ok(directory) = path.metadata() else { return Vec::new() };
    let is_shared = directory.mode() & STICKY != 0;
    let is_closed = !is_shared && close(path, &directory);
    let mut open = Vec::new();
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        let path = entry.path();
        // `wal` may be a symbolic link to another disk.
        if entry.file_name().to_str().is_some_and(is_own_directory) && path.is_dir() {
            open.extend(close_data_directory(&path));
        } else if (!is_shared || entry.metadata().is_ok_and(|it| is_own(&it))) && !close_file(&path) {
            open.push(path);
        }
    }
    if is_closed { Vec::new() } else { open }
}

/// Closes a regular file, if there is one at `path`. Returns false if that file stays open.
#[must_use]
pub fn close_file(path: &Path) -> bool {
    path.symlink_metadata().ok().filter(Metadata::is_file).is_none_or(|file| close(path, &file))
}

fn close(path: &Path, metadata: &Metadata) -> bool {
    let mode = metadata.mode();
    mode & OTHERS == 0 || fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS)).is_ok()
}

/// `docs/formats.md` lists these names.
fn is_own_directory(name: &str) -> bool {
    matches!(name, "wal" | "state" | "state.creating" | "incoming" | "snapshots")
        || name
            .split_once('-')
            .is_some_and(|(kind, number)| matches!(kind, "db" | "damaged") && number.parse::<u64>().is_ok())
}

fn is_own(metadata: &Metadata) -> bool {
    metadata.uid() == rustix::process::geteuid().as_raw()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    fn mode_of(path: &Path) -> u32 {
        path.metadata().unwrap().mode() & 0o7777
    }

    /// Creates a directory and a file in it, which are open to everybody.
    fn open_directory(path: &Path) {
        fs::create_dir(path).unwrap();
        set_mode(path, 0o775);
        fs::write(path.join("file"), "").unwrap();
        set_mode(&path.join("file"), 0o664);
    }

    #[test]
    fn existing_data_is_closed_to_others_but_not_to_the_group() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let names = ["data", "data/state", "data/state/db-000001", "data/damaged-1", "data/damaged-1/wal", "disk"];
        names.iter().for_each(|name| open_directory(&folder.path().join(name)));
        std::os::unix::fs::symlink("../disk", data.join("wal")).unwrap();
        assert!(close_data_directory(&data).is_empty());
        for path in names.map(|name| folder.path().join(name)) {
            assert_eq!([mode_of(&path), mode_of(&path.join("file"))], [0o770, 0o660], "{}", path.display());
        }
    }

    #[test]
    fn a_shared_directory_and_the_files_of_other_programs_keep_their_modes() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path();
        set_mode(data, 0o1777);
        ["wal", "db-tools"].iter().for_each(|name| open_directory(&data.join(name)));
        std::os::unix::fs::symlink("../db-tools/file", data.join("wal/link")).unwrap();
        assert!(close_data_directory(data).is_empty());
        let modes = ["", "wal", "db-tools", "db-tools/file"].map(|name| mode_of(&data.join(name)));
        assert_eq!(modes, [0o1777, 0o770, 0o775, 0o664]);
    }
}
