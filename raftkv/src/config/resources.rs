//! `[resources]`: the node's memory and disk space, from which the sizes of its parts follow
//! (`docs/operations/sizing.md`).

use super::{StorageConfig, within};
use procfs::{FromRead, ProcessCGroups};
use replica::serving::requests::Capacity;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;

const MIB: u64 = 1 << 20;
/// The node's memory for each additional thread, which may hold a large value or the buffers of a RocksDB compaction.
const THREAD_MEMORY_MIB: u64 = 256;
/// One driver and one apply thread cannot keep more threads busy.
const THREADS_MAX: u32 = 16;
/// Writing the unapplied entries must take less than an election timeout.
pub(super) const WINDOW_BYTES_MAX: usize = 17 << 20;
const VOLUME_MIB_MIN: u64 = 64;
const MEMORY_MIB_MIN: u64 = 128;
/// A delete needs about 300 bytes for each key, and the caches grow with the memory.
const DELETED_KEYS_PER_MIB: u64 = 2200;
const BESIDES_DELETE_MIB: u64 = 80;
/// A delete inside a transaction needs this many times as much.
const TRANSACTION_FACTOR: u32 = 3;
/// These keys take an eighth of the memory, at 200 bytes each.
const KEYS_WITH_TTL_PER_MIB: u64 = 650;
/// Up to this size, the consumers that do not follow the memory need a large share of it.
const MEMORY_MIB_SMALL: u64 = 1024;
/// More memory rarely helps, so a node uses more only on request. Above this size, only the block
/// cache grows.
const MEMORY_MIB_DEFAULT_MAX: u64 = 4096;

/// The section `[resources]`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ResourcesConfig {
    /// The memory that the node plans with, in MiB. 128 to 16,777,216. `None` means the limit of the
    /// node's cgroup or half of the machine's memory, but at most 4,096.
    pub memory_mib: Option<u64>,
    /// The free disk space, in MiB, below which writes that add data are refused. Zero disables the
    /// reserve. `None` derives it from the sizes of the volume and of the data.
    pub disk_reserve_mib: Option<u64>,
    /// The disk space that the data directory may use, in MiB, if the file system reports more. 64 to
    /// 16,777,216. `None` means the size that the file system reports.
    pub volume_mib: Option<u64>,
}

/// The sizes in `[storage]` that follow from the node's memory unless they are set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct GivenSizes {
    pub(super) block_cache_mib: Option<u64>,
    pub(super) write_buffer_mib: Option<u64>,
}

/// How a node divides its memory, in bytes.
///
/// The ledger has the limits of connections, requests and responses, and lowers them to bound their sum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemoryPlan {
    pub(crate) total: usize,
    /// The memory limit of the process's cgroup.
    pub(crate) kernel_limit: Option<u64>,
    pub(crate) block_cache: usize,
    /// The size of each of the two write buffers.
    pub(crate) write_buffer: usize,
    /// The most bytes of unread native responses, and of unprocessed messages from a peer.
    pub(crate) in_flight: usize,
    /// The most bytes of writes in the log that are not applied yet.
    pub(crate) window: usize,
    /// The size of the recent events that all watches share.
    pub(crate) watch_events: usize,
    /// The most bytes of applied entries that are kept for followers. A follower may be one window behind.
    pub(crate) log_cache: usize,
    /// The most bytes of writes that wait for the log. It holds at least four windows.
    pub(crate) write_queue: usize,
    /// The memory from which the limits of the ledger follow.
    pub(crate) shared: usize,
}

impl ResourcesConfig {
    pub(super) fn check(&self) -> Result<(), (&'static str, String)> {
        within("resources.memory_mib", self.memory_mib.unwrap_or(MEMORY_MIB_MIN), MEMORY_MIB_MIN, 1 << 24)?;
        within("resources.volume_mib", self.volume_mib.unwrap_or(VOLUME_MIB_MIN), VOLUME_MIB_MIN, 1 << 24)?;
        within("resources.disk_reserve_mib", self.disk_reserve_mib.unwrap_or(0), 0, 1 << 24)
    }

    /// Returns how many threads one kind of work may use: half of the cores, if each thread has its memory.
    pub(crate) fn parallelism(&self) -> u32 {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get) as u64;
        u32::try_from((cores / 2).min(self.memory_mib() / THREAD_MEMORY_MIB)).unwrap_or(u32::MAX).min(THREADS_MAX)
    }

    /// Returns the configured memory, or the default for this process.
    pub(super) fn memory_mib(&self) -> u64 {
        self.memory_mib.unwrap_or_else(|| {
            let limits = [cgroup_limit(Path::new("/")), machine_bytes().map(|bytes| bytes / 2)];
            let least = limits.into_iter().flatten().min().unwrap_or(u64::MAX);
            (least / MIB).clamp(MEMORY_MIB_MIN, MEMORY_MIB_DEFAULT_MAX)
        })
    }
}

impl GivenSizes {
    /// Fills in the sizes that are not set.
    pub(super) fn complete(self, storage: &mut StorageConfig, memory_mib: u64) {
        let usual = memory_mib.min(MEMORY_MIB_DEFAULT_MAX);
        let block_cache_mib = usual / 16 + usual.saturating_sub(MEMORY_MIB_SMALL) / 4 + (memory_mib - usual) / 2;
        storage.block_cache_mib = self.block_cache_mib.unwrap_or(block_cache_mib.min(1 << 20));
        storage.write_buffer_mib = self.write_buffer_mib.unwrap_or((usual / 32).min(64));
    }
}

impl MemoryPlan {
    pub(super) fn new(memory_mib: u64, storage: &StorageConfig) -> MemoryPlan {
        let bytes = |mib: u64| usize::try_from(mib * MIB).unwrap_or(usize::MAX);
        let usual = bytes(memory_mib.min(MEMORY_MIB_DEFAULT_MAX));
        MemoryPlan {
            total: bytes(memory_mib),
            kernel_limit: cgroup_limit(Path::new("/")),
            block_cache: bytes(storage.block_cache_mib),
            write_buffer: bytes(storage.write_buffer_mib),
            in_flight: usual / 16,
            window: (usual / 32).min(WINDOW_BYTES_MAX),
            watch_events: (usual / 32).min(16 << 20),
            log_cache: usual / 32,
            write_queue: (usual / 8).min(128 << 20),
            shared: usual,
        }
    }

    /// Returns what fits within the memory limit of the cgroup. An operator's `delete_keys_max` takes precedence.
    pub(crate) fn capacity(&self, delete_keys_max: Option<u32>) -> Capacity {
        Capacity {
            transaction_delete_keys_max: delete_keys_max.unwrap_or(self.deleted_keys_max() / TRANSACTION_FACTOR),
            keys_with_ttl_max: self.kernel_limit.map_or(u64::MAX, |limit| limit / MIB * KEYS_WITH_TTL_PER_MIB),
        }
    }

    /// Returns the most keys that one request can delete within the memory limit of the cgroup.
    pub(super) fn deleted_keys_max(&self) -> u32 {
        let keys =
            |limit: u64| (limit / MIB).max(MEMORY_MIB_MIN).saturating_sub(BESIDES_DELETE_MIB) * DELETED_KEYS_PER_MIB;
        self.kernel_limit.and_then(|limit| u32::try_from(keys(limit)).ok()).unwrap_or(u32::MAX)
    }
}

/// Shrinks the log and the write buffers to fit volumes of these sizes. The log then takes less than
/// a quarter of its volume, and the files that wait for a RocksDB compaction fit in the reserve.
pub(super) fn fit_to_volumes(storage: &mut StorageConfig, log_bytes: Option<u64>, state_bytes: Option<u64>) {
    let share = |volume: Option<u64>, divisor: u64, least: u64| (volume.unwrap_or(u64::MAX) / MIB / divisor).max(least);
    storage.log_retained_mib = storage.log_retained_mib.min(log_retained_mib_max(log_bytes.unwrap_or(u64::MAX)));
    storage.log_segment_mib = storage.log_segment_mib.min(share(log_bytes, 64, 1));
    storage.write_buffer_mib = storage.write_buffer_mib.min(share(state_bytes, 128, 4));
}

/// Returns how much log a volume of this size can retain.
pub(crate) fn log_retained_mib_max(volume_bytes: u64) -> u64 {
    (volume_bytes / MIB / 8).max(4)
}

/// Warns if the kernel allows the process less memory than the node plans with.
pub(super) fn warn_about_memory_limit(memory_mib: u64) {
    if let Some(limit_mib) = cgroup_limit(Path::new("/")).map(|bytes| bytes / MIB).filter(|mib| *mib < memory_mib) {
        tracing::warn!(
            "the memory limit of this container or service is {limit_mib} MiB, but the node needs up to {memory_mib} \
             MiB and may be killed under load; raise the limit, or lower resources.memory_mib, whose minimum is \
             {MEMORY_MIB_MIN}"
        );
    }
}

fn machine_bytes() -> Option<u64> {
    let machine = rustix::system::sysinfo();
    u64::try_from(u128::from(machine.totalram) * u128::from(machine.mem_unit)).ok()
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors, in either version.
fn cgroup_limit(root: &Path) -> Option<u64> {
    let groups = ProcessCGroups::from_file(root.join("proc/self/cgroup")).ok()?;
    let limits = groups.into_iter().filter_map(|group| {
        let (mount, files): (&str, &[&str]) = match group.hierarchy {
            0 => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if group.controllers.iter().any(|name| name == "memory") => {
                ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => return None,
        };
        let folders =
            Path::new(group.pathname.strip_prefix('/')?).ancestors().map(|group| root.join(mount).join(group));
        let paths = folders.flat_map(|folder| files.iter().map(move |file| folder.join(file)));
        paths.filter_map(|path| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok()).min()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_follow_the_memory_unless_they_are_set() {
        for memory_mib in [128, 256, 1000, 4096, 65_536] {
            let mut storage = StorageConfig::default();
            GivenSizes::default().complete(&mut storage, memory_mib);
            let plan = MemoryPlan::new(memory_mib, &storage);
            let bytes_max = if memory_mib <= MEMORY_MIB_SMALL { plan.total / 3 * 2 } else { plan.total / 4 * 3 };
            let storage_bytes = plan.block_cache + 2 * plan.write_buffer;
            let buffers = 3 * plan.in_flight + plan.window + plan.watch_events + plan.write_queue;
            assert!(storage_bytes + buffers < bytes_max, "{plan:?}");
            assert_eq!(storage.block_cache_mib == 1024, memory_mib == 4096);
        }
        let mut storage = StorageConfig::default();
        GivenSizes { block_cache_mib: Some(100), write_buffer_mib: None }.complete(&mut storage, 256);
        assert_eq!((storage.block_cache_mib, storage.write_buffer_mib), (100, 8));
    }

    #[test]
    fn the_lowest_limit_of_the_cgroup_and_its_ancestors_counts() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            fs::create_dir_all(root.path().join(path).parent().unwrap()).unwrap();
            fs::write(root.path().join(path), text).unwrap();
        };
        write("proc/self/cgroup", "4:memory:/docker/1\n0::/system.slice/raftkv.service\n");
        write("sys/fs/cgroup/system.slice/raftkv.service/memory.max", "max\n");
        assert_eq!(cgroup_limit(root.path()), None);
        write("sys/fs/cgroup/system.slice/memory.max", "900\n");
        assert_eq!(cgroup_limit(root.path()), Some(900));
        // A container sees its own cgroup of version 1 at the root of the mount.
        write("sys/fs/cgroup/memory/memory.limit_in_bytes", "700\n");
        assert_eq!(cgroup_limit(root.path()), Some(700));
    }
}
