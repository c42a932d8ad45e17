//! Limits the files at level 0, and with them the memory of a RocksDB compaction.
//!
//! A compaction holds one block of each level-0 file, and a block is at least as large as its row. With
//! values of several megabytes, the usual number of files would need more memory than a small node has.

use rocksdb::{ColumnFamily, DB};
use std::sync::atomic::{AtomicI32, Ordering};

/// The numbers of files at which RocksDB starts to compact them, slows writers down, and stops them.
pub(super) const USUAL_FILES: [i32; 3] = [8, 24, 48];
/// A compaction needs two files, and one more can be flushed meanwhile.
const FILES_MIN: i32 = 3;
/// The blocks of one compaction may be as large as this many write buffers.
const WRITE_BUFFERS: usize = 3;

/// The present limit of one table.
pub(super) struct Level0 {
    blocks_bytes_max: usize,
    files_max: AtomicI32,
}

impl Level0 {
    pub(super) fn new(write_buffer_bytes: usize) -> Level0 {
        Level0 { blocks_bytes_max: WRITE_BUFFERS.saturating_mul(write_buffer_bytes), files_max: USUAL_FILES[2].into() }
    }

    /// Adapts the limit before a file with rows of this size is flushed. A file of small rows restores the
    /// usual limit, but the next file of large rows waits until few files are left.
    pub(super) fn follow(&self, db: &DB, family: &ColumnFamily, row_bytes: usize) {
        let [compact, slow_down, stop] = self.triggers(row_bytes);
        if self.files_max.swap(stop, Ordering::Relaxed) == stop {
            return;
        }
        let [compact, slow_down, stop] = [compact, slow_down, stop].map(|files| files.to_string());
        let options = [
            ("level0_file_num_compaction_trigger", &*compact),
            ("level0_slowdown_writes_trigger", &*slow_down),
            ("level0_stop_writes_trigger", &*stop),
        ];
        // If the disk has failed, the flush that follows reports it.
        let _changed = db.set_options_cf(family, &options);
    }

    fn triggers(&self, row_bytes: usize) -> [i32; 3] {
        let fitting = i32::try_from(self.blocks_bytes_max / row_bytes.max(1)).unwrap_or(i32::MAX);
        // Halving keeps the limit from changing with every flush.
        let mut stop = USUAL_FILES[2];
        while stop > fitting.max(FILES_MIN) {
            stop /= 2;
        }
        if stop == USUAL_FILES[2] { USUAL_FILES } else { [USUAL_FILES[0].min((stop + 1) / 2), stop, stop] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rows_that_are_large_for_the_node_lower_the_limit() {
        let [small, large] = [8 << 20, 64 << 20].map(Level0::new);
        assert_eq!([small.triggers(0), small.triggers(100_000), large.triggers(1 << 20)], [USUAL_FILES; 3]);
        assert_eq!([small.triggers(8_000_000), small.triggers(30 << 20)], [[2, 3, 3]; 2]);
        assert_eq!([small.triggers(1_500_000), large.triggers(8_000_000)], [[6, 12, 12], [8, 24, 24]]);
    }
}
