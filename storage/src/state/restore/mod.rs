//! Summarizes a RocksDB checkpoint for a backup, and turns a state into the initial state of a new
//! Raft group.
//!
//! Turning a state into an initial state is called a *new start*. This change is not in any log. It
//! therefore gets a log position of its own, and the new log starts after that position. Other
//! nodes can receive the change only as a copy of the state.

pub(crate) mod replay;

use super::audit::Audit;
use super::engine::rocks::{RocksEngine, RocksOptions};
use super::engine::{Batch, Cursor, Engine, Snapshot, Table};
use super::error::{ReadError, StateError};
use super::machine::StateMachine;
use super::read::reader::{StateReader, progress};
use super::tables::access::KnownCredentials;
use super::tables::meta::{self, Progress};
use super::tables::restrictions::past::PAST;
use super::tables::{access, layout, lease, session};
use crate::payload::StoredSettings;
use raft::{LogPosition, Membership};
use std::collections::BTreeMap;
use std::path::Path;

/// A summary of a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    /// The newest revision.
    pub revision: u64,
    /// The oldest readable revision; zero if nothing is compacted.
    pub compacted: u64,
    /// The format in effect.
    pub format: u32,
    /// The approximate number of keys.
    pub keys_estimate: u64,
    /// The number of leases.
    pub leases: u64,
    /// The number of sessions.
    pub sessions: u64,
    /// The number of users.
    pub users: u64,
}

impl Summary {
    /// Summarizes a checkpoint, using little memory. With `check`, reads every row, so that RocksDB
    /// verifies its checksums; the number of keys is exact then.
    pub fn of(checkpoint: &Path, check: bool) -> Result<Summary, StateError> {
        let engine = RocksEngine::open_read_only(checkpoint, &RocksOptions::SMALL)?;
        let mut keys_estimate = engine.statistics()?.keys_estimate;
        if check {
            keys_estimate = count(&engine, Table::Current, b"")?;
            for table in [Table::Meta, Table::History, Table::Changes] {
                count(&engine, table, b"")?;
            }
        }
        let row = |key| engine.load(Table::Meta, key);
        Ok(Summary {
            revision: progress(row(meta::PROGRESS)?.as_ref())?.revision,
            compacted: meta::decode_u64(meta::COMPACTED, &row(meta::COMPACTED)?.unwrap_or_default())?,
            format: meta::decode_format(&row(meta::FORMAT)?.unwrap_or_default())?,
            keys_estimate,
            leases: count(&engine, Table::Meta, lease::LEASE_PREFIX)?,
            sessions: count(&engine, Table::Meta, session::SESSION_PREFIX)?,
            users: count(&engine, Table::Meta, access::USERS)?,
        })
    }
}

fn count(engine: &RocksEngine, table: Table, prefix: &[u8]) -> Result<u64, StateError> {
    let (snapshot, end) = (engine.snapshot().in_bulk(), (!prefix.is_empty()).then(|| meta::after(prefix)));
    let mut cursor = snapshot.cursor(table, prefix, end.as_deref());
    let mut rows = 0;
    cursor.seek_first();
    while cursor.item().is_some() {
        rows += 1;
        cursor.next();
    }
    cursor.check()?;
    Ok(rows)
}

/// The parameters with which a state continues after a restore or a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewStart {
    /// The cluster's name.
    pub cluster: String,
    /// The members.
    pub membership: Membership,
    /// The position of this change, after every applied entry.
    pub position: LogPosition,
    /// The number of revisions, lease IDs and session IDs to skip, because lost writes may have
    /// used them.
    pub margin: u64,
    /// Compacts all history, so that every watcher has to read its keys again.
    pub compact: bool,
}

impl<E: Engine> StateMachine<E> {
    /// Durably revokes the credentials that a `later` state of the same history has revoked. Returns their number. Only
    /// [`start_anew`](StateMachine::start_anew) may follow, because no log has this change.
    pub fn keep_revocations(&self, later: &KnownCredentials) -> Result<usize, ReadError> {
        let reader = self.reader();
        let engine = reader.engine();
        let mut batch = engine.batch(1024);
        let count = reader.known_credentials()?.keep_revocations(later, |key, row| batch.put(Table::Meta, key, row));
        engine.write(batch)?;
        engine.flush(true)?;
        Ok(count)
    }

    /// Writes a new start, atomically and durably. Every lease is renewed for its full time to
    /// live. Returns the new revision.
    ///
    /// # Panics
    /// If the position is not after the applied entries.
    pub fn start_anew(self, start: &NewStart) -> Result<u64, StateError> {
        let (applied, position) = (self.applied(), start.position);
        assert!(position.index > applied.index && position.term > applied.term, "{position} is not after {applied}");
        let (reader, revision) = (self.reader(), self.revision() + start.margin);
        let engine = reader.engine();
        let mut batch = engine.batch(1024);
        let progress = Progress { applied: position, revision, state_hash: self.state_hash() };
        batch.put(Table::Meta, meta::PROGRESS, &progress.encode());
        batch.put(Table::Meta, meta::CLUSTER, start.cluster.as_bytes());
        batch.put(Table::Meta, meta::MEMBERSHIP, &start.membership.encode());
        if start.cluster != self.cluster() {
            Audit::forget(&mut batch);
        }
        if !self.settings().priorities.is_empty() {
            // The IDs may belong to other machines from now on.
            let settings = StoredSettings { priorities: BTreeMap::new(), ..StoredSettings::clone(self.settings()) };
            batch.put(Table::Meta, meta::SETTINGS, &settings.to_row());
        }
        let mut past = reader.restrictions().past.clone();
        past.fork(self.revision(), revision);
        if start.compact {
            batch.put(Table::Meta, meta::COMPACTED, &revision.to_be_bytes());
            past.record_compaction(revision, None);
        }
        batch.put(Table::Meta, PAST, &past.encode());
        for key in [lease::NEXT, session::NEXT] {
            let next = engine.load(Table::Meta, key)?.map_or(Ok(1), |row| meta::decode_u64(key, &row))?;
            batch.put(Table::Meta, key, &(next + start.margin).to_be_bytes());
        }
        // Delete the rows that were written ahead. Their log entries will never be applied, and the
        // new revision would make the rows visible.
        let snapshot = engine.snapshot().in_bulk();
        for table in [Table::History, Table::Changes] {
            let mut cursor = snapshot.cursor(table, b"", None);
            cursor.seek_first();
            while let Some((key, _)) = cursor.item() {
                if layout::is_ahead(table, key, self.revision()) {
                    batch.delete(table, key);
                }
                cursor.next();
            }
            cursor.check()?;
        }
        self.leases().write_restarted(&mut batch, self.time_ms());
        engine.write(batch)?;
        engine.flush(true)?;
        Ok(revision)
    }
}

impl StateReader<RocksEngine> {
    /// Rewrites the files without the compacted history, at full speed. Nothing else may use the state meanwhile.
    pub fn drop_compacted(&self) -> Result<(), StateError> {
        self.flush(true)?;
        if self.compacted_revision() == 0 {
            return Ok(());
        }
        let database = self.engine().database();
        for table in [Table::History, Table::Changes] {
            database.spans(table, u64::MAX)?.iter().for_each(|span| database.rewrite_completely(table, span));
        }
        database.spans(Table::Current, u64::MAX)?.iter().for_each(|span| database.rewrite(Table::Current, span));
        Ok(self.check_background_work()?)
    }
}
