//! Measures the volume of a data directory, including limits that the file system does not report.
//!
//! A btrfs quota, or the quota of a user or group, does not show in `statvfs`. The node knows such a
//! limit from `resources.volume_mib`, or finds it when an allocation fails although the file system
//! reports free space ([`ballast`]). It then takes the size of its own files as the used space.

pub(crate) mod ballast;

use replica::disk::marker::Marker;
use replica::disk::reserve::Space;
use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::wal::disk::RealDisk;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
/// Stores the limit that was found, in bytes.
const FOUND_LIMIT: &str = "VOLUME_SIZE";

/// The volume of a node's data directory.
#[derive(Debug, Clone)]
pub(crate) struct DataVolume {
    data_dir: PathBuf,
    configured_bytes: Option<u64>,
}

impl DataVolume {
    pub(crate) fn new(data_dir: &Path, configured_mib: Option<u64>) -> DataVolume {
        DataVolume { data_dir: data_dir.to_owned(), configured_bytes: configured_mib.map(|mib| mib << 20) }
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the space for this subdirectory, which may be a volume of its own or may not exist yet.
    /// The ballast counts as free space. Returns `None` if the size is unknown.
    pub(crate) fn space_for(&self, name: &str) -> Option<Space> {
        let device = |path: &Path| path.ancestors().find_map(|path| fs::metadata(path).ok()).map(|it| it.dev());
        let path = self.data_dir.join(name);
        let reported = path.ancestors().find_map(reported_space);
        if device(&path) != device(&self.data_dir) {
            return reported;
        }
        let ballast_bytes = self.ballast_bytes();
        let reported = reported.map(|space| Space { free_bytes: space.free_bytes + ballast_bytes, ..space });
        let Some(limit) = self.configured_bytes.into_iter().chain(self.found_limit()).min() else { return reported };
        let Space { total_bytes, free_bytes } = reported.unwrap_or(Space { total_bytes: limit, free_bytes: limit });
        let left_bytes = limit.saturating_sub(self.used_bytes().saturating_sub(ballast_bytes));
        Some(Space { total_bytes: total_bytes.min(limit), free_bytes: free_bytes.min(left_bytes) })
    }

    pub(crate) fn has_limit(&self) -> bool {
        self.configured_bytes.is_some() || self.found_limit().is_some()
    }

    /// Returns the limit that an allocation has revealed.
    pub(crate) fn found_limit(&self) -> Option<u64> {
        Marker::new(Arc::new(RealDisk::read_only(&self.data_dir)), FOUND_LIMIT).read().ok()??.trim().parse().ok()
    }

    fn set_found_limit(&self, bytes: Option<u64>) {
        let written = RealDisk::create(&self.data_dir).and_then(|disk| {
            let marker = Marker::new(Arc::new(disk), FOUND_LIMIT);
            bytes.map_or_else(|| marker.remove(), |bytes| marker.write(&format!("{bytes}\n")))
        });
        if let Err(error) = written {
            tracing::warn!(%error, "cannot record the size of the volume; set resources.volume_mib");
        }
    }

    /// Returns the disk space of all files in the data directory that are on its own volume.
    fn used_bytes(&self) -> u64 {
        allocated_bytes(&self.data_dir)
    }
}

/// Returns the space that the file system of `directory` reports.
fn reported_space(directory: &Path) -> Option<Space> {
    let disk = rustix::fs::statvfs(directory).ok().filter(|disk| disk.f_blocks > 0)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Some(Space { total_bytes: bytes(disk.f_blocks), free_bytes: bytes(disk.f_bavail) })
}

/// Returns the disk space of the files below `root` on the same device. Snapshots consist of hard
/// links, so each inode counts once.
fn allocated_bytes(root: &Path) -> u64 {
    let Ok(device) = fs::metadata(root).map(|metadata| metadata.dev()) else { return 0 };
    let (mut bytes, mut inodes, mut directories) = (0, HashSet::new(), vec![root.to_owned()]);
    while let Some(directory) = directories.pop() {
        // A running node removes files at any time.
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let Some(metadata) = entry.metadata().ok().filter(|it| it.dev() == device && inodes.insert(it.ino()))
            else {
                continue;
            };
            bytes += metadata.blocks() * BLOCK_BYTES;
            directories.extend(metadata.is_dir().then(|| entry.path()));
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smaller_limit_applies_and_only_data_counts_as_used() {
        let folder = tempfile::tempdir().unwrap();
        let mut data = vec![0; 2 << 20];
        rand::fill(&mut data[..]);
        fs::create_dir(folder.path().join("state")).unwrap();
        fs::write(folder.path().join("state/table"), data).unwrap();
        fs::hard_link(folder.path().join("state/table"), folder.path().join("link")).unwrap();
        let volume = DataVolume::new(folder.path(), Some(16));
        let mib = |space: Space| [space.total_bytes, space.free_bytes].map(|bytes| bytes.div_ceil(1 << 20));
        volume.resize_ballast(4 << 20);
        assert_eq!(mib(volume.space_for("wal").unwrap()), [16, 14]);
        volume.set_found_limit(Some(8 << 20));
        assert_eq!(mib(volume.space_for("state").unwrap()), [8, 6]);
    }
}
