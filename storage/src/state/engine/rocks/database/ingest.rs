//! Writes the rows of `history` and `changes` as sorted files, which RocksDB adds without copying.

use super::{Database, FILE_BYTES, SYNC_BYTES, block_options};
use crate::state::engine::layered::{Base, Row, prefetching, write_rows};
use crate::state::engine::{EngineError, Table};
use crate::state::reclaim::is_superseded_record;
use rocksdb::{DBCompressionType, IngestExternalFileOptions, Options, SstFileWriter};
use std::path::Path;

/// The file that is being written.
pub(super) const FILE_NAME: &str = "ingested.tmp";
/// Rows that total fewer bytes than this are written as a batch instead of being ingested as a
/// file.
const INGESTED_BYTES_MIN: usize = 256 << 10;

/// Opens a database, and repairs it if its last ingestion has failed.
///
/// After any failure, RocksDB deletes its link to the ingested file. If only the sync of the manifest
/// has failed, the manifest nevertheless lists that file. Our own link still exists in that case, and
/// RocksDB compares the file's size and unique ID with the manifest.
pub(super) fn open_repairing<T>(
    directory: &Path,
    open: impl Fn() -> Result<T, rocksdb::Error>,
) -> Result<T, rocksdb::Error> {
    open().or_else(|error| {
        // Only the message tells which file is missing.
        let number = error.as_ref().split_once(".sst").and_then(|(text, _)| text.rsplit(['/', ' ']).next());
        let Some(number) = number.and_then(|number| number.parse::<u64>().ok()) else { return Err(error) };
        let missing = directory.join(format!("{number:06}.sst"));
        if std::fs::hard_link(directory.join(FILE_NAME), &missing).is_err() {
            return Err(error);
        }
        // The new link must be durable before ours is removed.
        let is_synced = std::fs::File::open(directory).and_then(|directory| directory.sync_all()).is_ok();
        is_synced.then(&open).and_then(Result::ok).ok_or_else(|| {
            let _removed = std::fs::remove_file(&missing);
            error
        })
    })
}

impl Base for Database {
    fn ingest(&self, table: Table, rows: &[&Row]) -> Result<(), EngineError> {
        if table == Table::History {
            self.throttle.on_flushed(std::time::Instant::now(), rows.iter().map(|row| row.bytes()).sum());
        }
        let (others, mut superseded) =
            rows.split_at(rows.partition_point(|row| !is_superseded_record(table, row.key())));
        // Superseded records never share a file with changes, however few they are. Such a file would
        // overlap all older files of records, and RocksDB would rewrite them.
        while !superseded.is_empty() {
            superseded = &superseded[self.ingest_file(table, superseded, FILE_BYTES)?..];
        }
        if others.iter().try_fold(INGESTED_BYTES_MIN, |left, row| left.checked_sub(row.bytes())).is_some() {
            return write_rows(self, &[(table, others)]);
        }
        self.ingest_file(table, others, u64::MAX).map(drop)
    }

    fn expect_rows_up_to(&self, bytes: usize) {
        self.level0.follow(&self.db, self.family(Table::Current), bytes);
    }
}

impl Database {
    /// Ingests rows until the file has `bytes_max` bytes. Returns their number.
    fn ingest_file(&self, table: Table, rows: &[&Row], bytes_max: u64) -> Result<usize, EngineError> {
        let mut options = Options::default();
        options.set_block_based_table_factory(&block_options(table));
        options.set_compression_type(DBCompressionType::Lz4);
        let path = self.directory().join(FILE_NAME);
        // After a crash the name may be a second link to a file in use, so it is never overwritten.
        if std::fs::remove_file(&path).is_err_and(|cause| cause.kind() != std::io::ErrorKind::NotFound) {
            return write_rows(self, &[(table, rows)]).map(|()| rows.len());
        }
        let write = || {
            let mut file = SstFileWriter::create(&options);
            file.open(&path)?;
            let (same_file, mut synced, mut written) = (std::fs::File::open(&path), 0, 0);
            for row in prefetching(rows) {
                let bytes = file.file_size();
                if bytes >= bytes_max {
                    break;
                }
                // This writer ignores `bytes_per_sync`. Its own sync at the end reports failures.
                if bytes >= synced + SYNC_BYTES {
                    synced = bytes;
                    let _early = same_file.as_ref().map(std::fs::File::sync_data);
                }
                match row.value() {
                    Some(value) => file.put(row.key(), value)?,
                    None => file.delete(row.key())?,
                }
                written += 1;
            }
            file.finish()?;
            let mut ingestion = IngestExternalFileOptions::default();
            ingestion.set_move_files(true);
            self.db.ingest_external_file_cf_opts(self.family(table), &ingestion, vec![&path]).map(|()| written)
        };
        write().map_err(|source| self.error("flush", source))
    }
}
