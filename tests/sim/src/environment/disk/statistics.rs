//! Counts of the faults that a disk has simulated.

use crate::counters::Counters;

/// The number of faults of each kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskStatistics {
    /// Reads that failed.
    pub failed_reads: u64,
    /// Writes that failed.
    pub failed_writes: u64,
    /// Failed flushes that left their data dirty.
    pub failed_flushes: u64,
    /// Failed flushes that marked their data clean.
    pub forgotten: u64,
    /// Misdirected writes.
    pub misdirected: u64,
    /// Operations rejected because the disk was full.
    pub full: u64,
    /// Sectors lost at power cuts.
    pub lost: u64,
    /// Sectors torn at power cuts.
    pub torn: u64,
    /// Directory changes lost in power cuts.
    pub names_lost: u64,
}

impl DiskStatistics {
    /// Adds the faults to a run's counters.
    pub fn count(&self, counters: &mut Counters) {
        counters.add("disk: a read failed", self.failed_reads);
        counters.add("disk: a write failed", self.failed_writes);
        counters.add("disk: a flush failed", self.failed_flushes);
        counters.add("disk: a flush failed and marked its pages clean", self.forgotten);
        counters.add("disk: a write was misdirected", self.misdirected);
        counters.add("disk: a write failed because the disk was full", self.full);
        counters.add("disk: a sector was lost at a power cut", self.lost);
        counters.add("disk: a sector was torn at a power cut", self.torn);
        counters.add("disk: a name was lost at a power cut", self.names_lost);
    }
}
