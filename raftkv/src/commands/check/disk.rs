//! Checks that the node can write to its data directory, and that the disk has space.

use super::report::Section;
use anyhow::anyhow;
use raftkv::Configuration;
use raftkv::launch::preflight;
use rustix::fs::{Access, access, statfs, statvfs};
use rustix::io::Errno;
use std::fs;
use std::path::Path;

/// The type of a file system in memory (statfs(2)).
const TMPFS_MAGIC: u32 = 0x0102_1994;
/// A disk with less than this share of free space is nearly full.
const FREE_PERCENT_MIN: u64 = 10;

/// Returns whether the files of the data directory are accessible.
pub(super) fn check(config: &Configuration, is_stopped: bool, section: &mut Section<'_>) -> bool {
    let data = &config.node.data_dir;
    // The node creates its data directory, but not the parents.
    let parent = data.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let folder = if data.exists() { data } else { parent };
    if !folder.is_dir() {
        let advice = "create the directory, or correct node.data_dir or --data-dir";
        section.error(anyhow!("{} is not a directory; {advice}", folder.display()));
        return false;
    }
    let is_usable = require(folder, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK)
        .and_then(|()| require(&data.join("LOCK"), Access::READ_OK | Access::WRITE_OK))
        .and_then(|()| require_below(&data.join("wal"), Access::READ_OK | Access::WRITE_OK))
        .and_then(|()| require_below(&data.join("state"), Access::READ_OK));
    if let Err(error) = is_usable {
        section.error(error);
        return false;
    }
    check_space(config, is_stopped, folder, section);
    if let Some(Err(error)) = config.access_log.path.as_deref().map(require_appendable) {
        section.error(error.context("access_log.path"));
    }
    if statfs(folder).is_ok_and(|disk| i128::from(disk.f_type) == i128::from(TMPFS_MAGIC)) {
        section.warning(format!("{} is in memory (tmpfs), so a reboot loses the data; use a disk", folder.display()));
    }
    true
}

fn require_appendable(file: &Path) -> anyhow::Result<()> {
    let folder = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    anyhow::ensure!(!file.is_dir(), "{} is a directory; name a file in it", file.display());
    anyhow::ensure!(folder.is_dir(), "there is no directory {}; create it", folder.display());
    require(if file.exists() { file } else { folder }, Access::WRITE_OK)
}

/// A missing file passes, because a running node removes files at any time.
fn require(path: &Path, needed: Access) -> anyhow::Result<()> {
    let (path, found, user) = (path.display(), access(path, needed), rustix::process::getuid().as_raw());
    match found {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::ROFS) => {
            Err(anyhow!("{path} is on a read-only file system; check the disk, and mount it for writing"))
        }
        Err(cause) => Err(anyhow!("user {user} cannot use {path}: {cause}; correct its owner and mode")),
    }
}

/// Requires full access to `path` and all directories below it, and `for_files` to their files.
fn require_below(path: &Path, for_files: Access) -> anyhow::Result<()> {
    if !path.is_dir() {
        return require(path, for_files);
    }
    require(path, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK)?;
    // A directory that is a mount point has a `lost+found`, which belongs to root.
    let mut entries = fs::read_dir(path).into_iter().flatten().flatten().filter(|it| it.file_name() != "lost+found");
    entries.try_for_each(|entry| require_below(&entry.path(), for_files))
}

fn check_space(config: &Configuration, is_stopped: bool, folder: &Path, section: &mut Section<'_>) {
    let disk = match statvfs(folder) {
        Ok(disk) => disk,
        Err(cause) => return section.warning(format!("cannot find the free space of {}: {cause}", folder.display())),
    };
    let (free_mib, size_mib) =
        preflight::disk_space(config, is_stopped).map_or((0, 0), |(free, size)| (free >> 20, size >> 20));
    // A new log soon has two full segments. An existing log must be able to add a segment. A node
    // uses smaller segments on a small volume.
    let segments = if config.node.data_dir.join("wal").exists() { 1 } else { 2 };
    let needed_mib = segments * config.storage.log_segment_mib.min((size_mib / 64).max(1));
    let files = fs::read_dir(config.node.data_dir.join("state")).into_iter().flatten().flatten();
    let files =
        files.filter(|it| it.file_name().to_string_lossy().starts_with("db-")).flat_map(|it| fs::read_dir(it.path()));
    let state_bytes = files.flatten().filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum();
    let reserve_mib = preflight::disk_reserve_min(config, size_mib << 20, state_bytes) >> 20;
    let space = format!("{} has {free_mib} of {size_mib} MiB free", folder.display());
    if free_mib < needed_mib {
        section.error(anyhow!("{space}, but the log needs {needed_mib} MiB; free disk space, or enlarge the disk"));
    } else if disk.f_files > 0 && disk.f_favail == 0 {
        section.error(anyhow!("{space}, but no free inodes; remove other files from this disk"));
    } else if free_mib < reserve_mib + reserve_mib / 4 {
        let effect = "so writes that add data are refused now or soon; compact, or enlarge the disk";
        section.warning(format!("{space}, and at least {reserve_mib} MiB are reserved, {effect}"));
    } else if free_mib * 100 < size_mib * FREE_PERCENT_MIN {
        section.warning(format!("{space}, so the disk is nearly full; free disk space, or enlarge the disk"));
    } else {
        section.ok(space);
    }
}
