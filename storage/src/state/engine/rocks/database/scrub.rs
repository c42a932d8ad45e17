//! Checks the files of a database that is in use (`docs/decisions/0041-scrubbing.md`).
//!
//! The running database would hide damage: it serves blocks from its cache, and keeps deleted files open. Each
//! step of a scrub therefore opens the database a second time, as the next start would, and bypasses the page
//! cache. RocksDB verifies the checksum of every block that it reads.

use super::{Database, block_options, name};
use crate::state::engine::{EngineError, Table};
use crate::state::store::current_number;
use crate::state::{RocksEngine, StoreError};
use rocksdb::{ColumnFamilyDescriptor, DB, Options, ReadOptions};
use rustix::fs::{Mode, OFlags};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

/// Direct reads get no read-ahead from the kernel.
const READ_AHEAD_BYTES: usize = 256 << 10;
/// With a limit, RocksDB opens a table only when it needs it.
const OPEN_FILES_MAX: i32 = 20;

/// The row at which a scrub continues.
#[derive(Debug, Clone, Default)]
pub struct ScrubPosition {
    table: usize,
    key: Vec<u8>,
}

impl ScrubPosition {
    /// Whether all tables have been read.
    #[must_use]
    pub fn is_at_end(&self) -> bool {
        self.table == Table::ALL.len()
    }
}

impl RocksEngine {
    /// Reads about `bytes_max` bytes of rows from the disk.
    pub fn scrub(&self, position: &mut ScrubPosition, bytes_max: usize) -> Result<(), EngineError> {
        let database = self.database();
        let failed = |source| database.error("verify the files", source);
        database.db.disable_file_deletions().map_err(failed)?;
        let read = database.open_again().and_then(|copy| read_rows(&copy, position, bytes_max));
        read.and(database.db.enable_file_deletions()).map_err(failed)
    }

    /// Lists the tables in use, with their sizes.
    pub fn table_files(&self) -> Result<Vec<(PathBuf, u64)>, EngineError> {
        let database = self.database();
        let files = database.db.live_files().map_err(|source| database.error("list the files", source))?;
        Ok(files
            .iter()
            .map(|file| (self.directory().join(file.name.trim_start_matches('/')), file.size as u64))
            .collect())
    }

    /// Returns a file that the next start needs, and that is missing or truncated. The database must belong to
    /// a [`StateStore`](crate::state::StateStore).
    pub fn find_missing_file(&self) -> Result<Option<PathBuf>, EngineError> {
        if let Some(Err(StoreError::CurrentDamaged { path })) = self.directory().parent().map(current_number) {
            return Ok(Some(path));
        }
        let is_missing = |(path, bytes): &(PathBuf, u64)| {
            fs::metadata(path).map_or_else(|error| error.kind() == ErrorKind::NotFound, |file| file.len() < *bytes)
        };
        let needed =
            || self.table_files().map(|tables| tables.into_iter().chain(self.manifest().map(|path| (path, 1))));
        let Some(missing) = needed()?.find(is_missing) else { return Ok(None) };
        // RocksDB may have replaced the file after it was listed.
        Ok(needed()?.any(|file| file == missing).then_some(missing.0))
    }

    fn manifest(&self) -> io::Result<PathBuf> {
        Ok(self.directory().join(fs::read_to_string(self.directory().join("CURRENT"))?.trim_end()))
    }
}

impl Database {
    fn open_again(&self) -> Result<DB, rocksdb::Error> {
        let direct = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
        let mut options = Options::default();
        // Not every file system supports direct reads.
        options.set_use_direct_reads(rustix::fs::open(self.directory().join("CURRENT"), direct, Mode::empty()).is_ok());
        options.set_max_open_files(OPEN_FILES_MAX);
        options.set_table_cache_num_shard_bits(0);
        options.set_max_file_opening_threads(1);
        options.set_skip_stats_update_on_db_open(true);
        let family = |table| {
            let mut blocks = block_options(table);
            blocks.disable_cache();
            let mut family = Options::default();
            family.set_block_based_table_factory(&blocks);
            ColumnFamilyDescriptor::new(name(table), family)
        };
        DB::open_cf_descriptors_read_only(&options, self.directory(), Table::ALL.map(family), false)
    }
}

/// An iterator reads the overwritten and the deleted rows too, in order to skip them.
fn read_rows(db: &DB, position: &mut ScrubPosition, bytes_max: usize) -> Result<(), rocksdb::Error> {
    let mut bytes = 0;
    while let Some(table) = Table::ALL.get(position.table) {
        let mut options = ReadOptions::default();
        options.set_readahead_size(READ_AHEAD_BYTES);
        let mut rows = db.raw_iterator_cf_opt(db.cf_handle(name(*table)).expect("all tables were opened"), options);
        rows.seek(&position.key);
        while let Some((key, value)) = rows.item() {
            if bytes >= bytes_max {
                position.key = key.to_vec();
                return Ok(());
            }
            bytes += key.len() + value.len();
            rows.next();
        }
        rows.status()?;
        *position = ScrubPosition { table: position.table + 1, key: Vec::new() };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Batch, Engine, RocksOptions};
    use std::os::unix::fs::FileExt;

    fn count_steps(engine: &RocksEngine) -> Result<u32, EngineError> {
        let mut position = ScrubPosition::default();
        let mut steps = 0;
        while !position.is_at_end() {
            engine.scrub(&mut position, 100_000)?;
            steps += 1;
        }
        Ok(steps)
    }

    #[test]
    fn damage_is_found_in_every_table_although_reads_still_succeed() {
        for table in Table::ALL {
            let folder = tempfile::tempdir().unwrap();
            let engine = RocksEngine::create(&folder.path().join("db"), &RocksOptions::SMALL).unwrap();
            let database = engine.database();
            let keys = || (0..250_u32).map(u32::to_be_bytes);
            let mut batch = database.batch(0);
            for key in keys() {
                let value: Vec<u8> =
                    (0..250).flat_map(|seed| crc32c::crc32c_append(seed << 8, &key).to_be_bytes()).collect();
                batch.put(table, &key, &value);
            }
            database.write(batch).unwrap();
            database.flush(true).unwrap();
            let is_readable = || keys().all(|key| database.load(table, &key).is_ok());
            assert!(is_readable());
            assert_eq!(count_steps(&engine), Ok(3));

            let (path, bytes) = engine.table_files().unwrap().remove(0);
            fs::File::options().write(true).open(path).unwrap().write_all_at(b"rot", bytes / 2).unwrap();
            assert!(is_readable());
            assert!(count_steps(&engine).unwrap_err().is_corruption(), "{table:?}");
        }
    }
}
