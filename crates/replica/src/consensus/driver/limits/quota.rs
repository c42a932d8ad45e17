//! The quota: how large the state may grow before writes that add data are refused.
//!
//! The leader uses the size of its own state, which the host samples about once a second. Writes
//! accepted between two samples are added to the last sample at their full size, so a fast writer
//! cannot go far beyond the quota. Only the next sample shows how well those writes compress and
//! how much data they replace. A put that keeps its key's value is a small command, but it rewrites
//! the whole value. The size of that value is added when the put is applied.
//!
//! Free disk space limits the state in the same way. The host reports how much room this node and the
//! other voters have, and accepted writes are subtracted until the next report.
//!
//! A write that the quota does not allow is rejected before it enters the log. Deletes, compaction
//! and commands that end a lease or session are always accepted, because they free space. Writes
//! are accepted again as soon as there is space.
//!
//! Caveat: a delete alone frees nothing. The deleted data stays readable until it is compacted, and
//! takes space until RocksDB has rewritten its files.

use protocol::proto::operations::SpaceNeed;

use crate::consensus::driver::WriteRefusal;

/// A write is stored in the log and in the state.
const COPIES_ON_DISK: u64 = 2;
/// Writes are accepted again once the state is below this share of the quota, in percent.
const RESUME_PERCENT: u64 = 95;
/// The quota is nearly used up from this share on, in percent.
const NEARLY_USED_PERCENT: u64 = 80;
/// Early compaction aims for this share, so that it is not needed again at once.
const COMFORTABLE_PERCENT: u64 = 70;

/// Tracks the estimated size of the state, and whether it has exceeded the quota.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Quota {
    /// `None`: no limit.
    bytes_max: Option<u64>,
    /// The last sample, and all bytes accepted since.
    bytes: u64,
    is_full: bool,
    /// How much may still be written to this node's disk, and to the fullest disk of another voter.
    pub(crate) own_room: Option<u64>,
    pub(crate) others_room: Option<u64>,
}

impl Quota {
    pub(crate) fn new(bytes_max: Option<u64>) -> Quota {
        Quota { bytes_max, bytes: 0, is_full: false, own_room: None, others_room: None }
    }

    /// Replaces the limit.
    pub(crate) fn set_limit(&mut self, bytes_max: Option<u64>) {
        if std::mem::replace(&mut self.bytes_max, bytes_max) != bytes_max {
            self.is_full = bytes_max.is_some_and(|bytes_max| self.bytes > bytes_max);
        }
    }

    /// Returns how much should be freed, if the quota is nearly used up.
    pub(crate) fn need(&self) -> Option<SpaceNeed> {
        let percent = self.bytes_max? / 100;
        let limit = percent * if self.is_full { RESUME_PERCENT } else { 100 };
        (self.bytes >= percent * NEARLY_USED_PERCENT).then(|| SpaceNeed {
            wanted_bytes: self.bytes - percent * COMFORTABLE_PERCENT,
            room_bytes: limit.wrapping_sub(self.bytes).cast_signed(),
        })
    }

    /// Returns how much may be written before writes are refused, if there is a limit.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let of_quota = self.bytes_max.map(|max| if self.is_full { 0 } else { max.saturating_sub(self.bytes) });
        let of_disks = self.own_room.into_iter().chain(self.others_room).map(|room| room / COPIES_ON_DISK);
        of_disks.chain(of_quota).min()
    }

    /// Takes a new sample of the state's size.
    pub(crate) fn sampled(&mut self, bytes: u64) {
        self.bytes = bytes;
        let Some(bytes_max) = self.bytes_max else { return };
        // Divides first, so that a quota of many exabytes does not overflow.
        let resume_bytes = bytes_max / 100 * RESUME_PERCENT;
        let is_full = if self.is_full { bytes > resume_bytes } else { bytes > bytes_max };
        if is_full != self.is_full {
            if is_full {
                tracing::warn!(
                    bytes,
                    quota = bytes_max,
                    "the state has reached its quota: writes that add data are refused"
                );
            } else {
                tracing::info!(
                    bytes,
                    quota = bytes_max,
                    "the state is below its quota again: writes that add data are accepted"
                );
            }
        }
        self.is_full = is_full;
    }

    /// Adds the size of a command that enters the log, or of values that were rewritten.
    pub(crate) fn add_usage(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
        self.is_full |= self.bytes_max.is_some_and(|bytes_max| self.bytes > bytes_max);
        for room in [&mut self.own_room, &mut self.others_room].into_iter().flatten() {
            *room = room.saturating_sub(bytes.saturating_mul(COPIES_ON_DISK));
        }
    }

    /// The limit, if there is one.
    pub(crate) fn bytes_max(&self) -> Option<u64> {
        self.bytes_max
    }

    /// The reason to refuse writes that add data, if there is one.
    pub(crate) fn refusal(&self) -> Option<WriteRefusal> {
        let bytes = self.bytes;
        if let Some(bytes_max) = self.bytes_max.filter(|_| self.is_full) {
            return Some(WriteRefusal::OverQuota { bytes, bytes_max });
        }
        (self.own_room == Some(0) || self.others_room == Some(0)).then_some(WriteRefusal::DiskFull { bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_full_above_the_quota_and_clears_below_95_percent() {
        let mut quota = Quota::new(Some(1000));
        let mut full_at = |bytes| {
            quota.sampled(bytes);
            quota.refusal().is_some()
        };
        assert!(!full_at(1000));
        assert!(full_at(1001));
        assert!(full_at(951), "it does not come and go with every sample");
        assert!(!full_at(950));
        assert!(!full_at(1000));
    }

    #[test]
    fn what_is_taken_between_two_samples_counts() {
        let mut quota = Quota::new(Some(1000));
        quota.sampled(900);
        quota.add_usage(100);
        assert_eq!(quota.refusal(), None);
        quota.add_usage(1);
        assert_eq!(quota.refusal(), Some(WriteRefusal::OverQuota { bytes: 1001, bytes_max: 1000 }));
        // Most of it was compressed away.
        quota.sampled(940);
        assert_eq!(quota.refusal(), None);
    }

    #[test]
    fn without_a_quota_it_is_never_full() {
        let mut quota = Quota::new(None);
        quota.sampled(u64::MAX);
        quota.add_usage(1);
        assert_eq!(quota.refusal(), None);
        let mut largest = Quota::new(Some(u64::MAX));
        largest.sampled(u64::MAX);
        assert_eq!(largest.refusal(), None);
    }

    #[test]
    fn accepted_writes_use_up_the_room_on_the_fullest_disk() {
        let mut quota = Quota { own_room: Some(1000), others_room: Some(100), ..Quota::new(None) };
        quota.add_usage(49);
        assert_eq!(quota.refusal(), None);
        quota.add_usage(1);
        assert_eq!(quota.refusal(), Some(WriteRefusal::DiskFull { bytes: 50 }));
    }
}
