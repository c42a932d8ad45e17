//! The part of the free space that writes of clients may not use.
//!
//! The *reserve* is needed to get out of a full disk: deleting keys copies their values to the history,
//! RocksDB writes new files before it removes old files, and a restart flushes the replayed log. The
//! host tells the driver how much *room* there is above the reserve, and the driver refuses writes that
//! add data when there is none.

use protocol::proto::operations::SpaceNeed;

/// The part of the reserve for the log and for flushes is an eighth of the volume, up to this size.
const WORKING_BYTES_MAX: u64 = 512 << 20;
/// RocksDB's compactions may rewrite all of a small state at once, but only a part of a large state.
pub const REWRITE_BYTES_MAX: u64 = 1 << 30;
/// The part of the reserve for deletes is the size of the current values, up to the size of the
/// largest delete that one request may make by default.
const DELETE_BYTES_MAX: u64 = 2560 << 20;

/// The part of the reserve for the log and for flushes.
#[must_use]
pub fn working_bytes(volume_bytes: u64) -> u64 {
    (volume_bytes / 8).min(WORKING_BYTES_MAX)
}

/// The size of a volume.
#[derive(Debug, Clone, Copy)]
pub struct Space {
    /// The capacity of the volume.
    pub total_bytes: u64,
    /// The part that is not in use.
    pub free_bytes: u64,
}

/// The volumes of a node, and the size of its state.
#[derive(Debug, Clone, Copy)]
pub struct DiskUsage {
    /// The volume of the state.
    pub of_state: Space,
    /// The volume of the log, which may be the same volume.
    pub of_log: Space,
    /// Whether a quota of the file system limits the volumes.
    pub has_limit: bool,
    /// The configured reserve, which replaces the derived reserve.
    pub reserve_bytes: Option<u64>,
    /// The size of the state's files.
    pub stored_bytes: u64,
    /// The part of the state that is not flushed yet.
    pub unflushed_bytes: u64,
}

/// The sizes that are expensive to measure.
#[derive(Debug, Clone, Copy)]
pub struct FileSizes {
    /// The size of the current values.
    pub current_bytes: u64,
    /// The size of all files in the state's directory, including those that are being written.
    pub directory_bytes: u64,
}

/// The free space above the reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    /// The number of bytes that may still be written.
    pub bytes: u64,
    /// The room on the volume of the state alone.
    pub of_state_bytes: u64,
    /// Set if the operator should be warned. A compaction frees space only on the volume of the state.
    pub need: Option<SpaceNeed>,
}

impl DiskUsage {
    /// The part of the reserve on one of the volumes that does not depend on the data.
    #[must_use]
    pub fn working_bytes(&self, space: Space) -> u64 {
        self.reserve_bytes.unwrap_or(working_bytes(space.total_bytes))
    }

    /// Computes the room. `was_full` says whether there was no room the last time.
    pub fn room(&self, was_full: bool, measure: impl FnOnce() -> FileSizes) -> Room {
        let DiskUsage { of_state, of_log, stored_bytes, .. } = *self;
        let for_data = match self.reserve_bytes {
            Some(_) => 0,
            // Listing the files of a large state is expensive, and does not matter on a roomy disk.
            None if of_state.free_bytes > 8 * DELETE_BYTES_MAX => DELETE_BYTES_MAX + REWRITE_BYTES_MAX,
            None => {
                let FileSizes { current_bytes, directory_bytes } = measure();
                // A running compaction has already taken a part of its share from the free space.
                let taken = directory_bytes.saturating_sub(stored_bytes);
                let for_compactions = stored_bytes.min(REWRITE_BYTES_MAX).saturating_sub(taken);
                self.unflushed_bytes + current_bytes.min(DELETE_BYTES_MAX) + for_compactions
            }
        };
        // A quota also counts metadata, and files whose deletion the file system has not committed yet.
        let for_quota = if self.has_limit { working_bytes(of_state.total_bytes) } else { 0 };
        let reserve = self.working_bytes(of_state) + for_data + for_quota;
        let of_state_bytes = of_state.free_bytes.saturating_sub(reserve);
        let room = of_state_bytes.min(of_log.free_bytes.saturating_sub(self.working_bytes(of_log)));
        let margin = self.working_bytes(of_state).min(self.working_bytes(of_log));
        // Without this gap, the cluster would alternate between accepting and refusing writes.
        let bytes = if was_full && room < margin / 2 { 0 } else { room };
        let enough = (2 * margin).max(stored_bytes / 4);
        let for_writes = reserve + if bytes == 0 { margin / 2 } else { 0 };
        let need = SpaceNeed {
            wanted_bytes: (reserve + enough).saturating_sub(of_state.free_bytes),
            room_bytes: of_state.free_bytes.wrapping_sub(for_writes).cast_signed(),
        };
        Room { bytes, of_state_bytes, need: (bytes < enough).then_some(need) }
    }
}
