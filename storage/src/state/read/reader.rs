//! Reads the state on any thread, while entries are applied.
//!
//! A read of a key's newest value is one look-up in `current`. A read at revision R looks in
//! `current` first, and then in `history` only if the key has changed since R. With the look-ups in
//! this order, no snapshot is needed: a value that leaves `current` between the two look-ups is in
//! `history` from the same moment on. Range reads use a snapshot, so they never see half a
//! revision.
//!
//! Compacted history may be dropped during a read. So a read at a revision checks afterwards
//! whether the revision is still readable, and only then is its result valid. This works because
//! readers see a new compacted revision before any row that the compaction made dead may be
//! dropped. Range reads pin their revision instead (`pin`).
//!
//! A reader belongs to one database. When a node switches to a snapshot from another node, its
//! state machine is replaced, and its readers must be replaced too. An old reader continues to see
//! the old state, whose files stay until its last reader is dropped.

use super::budget::ReadBudget;
use super::handover::Handover;
use super::pin::Pins;
use super::scan::{Scan, ScanOptions};
use super::walk;
use crate::format::STATE_FORMAT_OLDEST;
use crate::payload::{KeyRange, RangeRead, SessionCall, SortBy};
use crate::state::engine::rocks::{RocksEngine, RocksOptions, RocksStatistics};
use crate::state::engine::{Cursor, Engine, EngineError, Snapshot, Table};
use crate::state::error::{CorruptRow, ReadError, StateError};
use crate::state::outcome::{Outcome, RangeOutcome};
use crate::state::range::{Offered, RangeSelection, RevisionFilter};
use crate::state::reclaim::is_dead;
use crate::state::tables::access::Access;
use crate::state::tables::counts::KeyCounts;
use crate::state::tables::layout::{KeyValue, LayoutError, RecordHeader, is_ahead};
use crate::state::tables::lease::{self, LeaseStatus};
use crate::state::tables::meta::ClusterMeta;
use crate::state::tables::meta::{self, Progress};
use crate::state::tables::restrictions::Restrictions;
use crate::state::tables::session;
use crate::state::tables::stored_response;
use crate::state::tables::thresholds::Thresholds;
use crate::state::tables::usage::Usage;
use crate::state::work::rows_of;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use raft::{LogIndex, LogPosition};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use xxhash_rust::xxh3::Xxh3;

/// Reads a state machine. Clones are cheap and may be used on any thread.
#[derive(Debug)]
pub struct StateReader<E: Engine = RocksEngine> {
    shared: Arc<Shared<E>>,
    budget: Option<ReadBudget>,
}

#[derive(Debug)]
struct Shared<E> {
    engine: E,
    /// The newest revision that is completely written.
    revision: AtomicU64,
    /// The oldest readable revision.
    compacted: AtomicU64,
    /// Revisions that are still being read, even if they are compacted.
    pins: Pins,
    counts: KeyCounts,
    handover: Handover,
    /// The state machine changes these figures as it applies commands.
    usage: Mutex<Usage>,
    is_deleting_many: AtomicBool,
    thresholds: RwLock<Thresholds>,
    /// The cluster's time in milliseconds since 1970.
    time_ms: AtomicU64,
    format: AtomicU32,
    /// Whether access control is on.
    is_guarded: AtomicBool,
    access: RwLock<Arc<Access>>,
    restrictions: RwLock<Arc<Restrictions>>,
    /// Whether a migration is unfinished. Every request checks this, so it needs no lock.
    is_migrating: AtomicBool,
    /// The revision at which a migration has copied the keys, or zero.
    copied_revision: AtomicU64,
    /// The latest revision whose changes are missing because of that copy.
    last_missing_changes: AtomicU64,
}

/// The result of [`StateReader::lease_with_keys`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseWithKeys {
    /// The newest revision at the time of the read.
    pub revision: u64,
    /// The lease.
    pub status: LeaseStatus,
    /// The keys bound to it, in order, unless there are too many.
    pub keys: Option<Vec<Bytes>>,
}

impl<E: Engine> Clone for StateReader<E> {
    fn clone(&self) -> StateReader<E> {
        StateReader { shared: Arc::clone(&self.shared), budget: self.budget.clone() }
    }
}

impl<E: Engine> StateReader<E> {
    pub(crate) fn new(engine: E, revision: u64, cluster_meta: ClusterMeta, access: Arc<Access>) -> StateReader<E> {
        let (is_guarded, access) = (AtomicBool::new(access.is_on()), RwLock::new(access));
        let (compacted, time_ms) = (AtomicU64::new(cluster_meta.compacted), AtomicU64::new(cluster_meta.time_ms));
        let counts = KeyCounts::new(revision);
        let (revision, pins) = (AtomicU64::new(revision), Pins::default());
        StateReader {
            shared: Arc::new(Shared {
                engine,
                revision,
                compacted,
                pins,
                counts,
                handover: Handover::default(),
                usage: Mutex::default(),
                is_deleting_many: AtomicBool::new(false),
                thresholds: RwLock::default(),
                time_ms,
                format: AtomicU32::new(cluster_meta.format),
                is_guarded,
                access,
                restrictions: RwLock::default(),
                is_migrating: AtomicBool::new(false),
                copied_revision: AtomicU64::new(0),
                last_missing_changes: AtomicU64::new(0),
            }),
            budget: None,
        }
    }

    /// Returns the same reader with a budget. Its reads end with [`ReadError::GivenUp`] when the
    /// budget is exhausted.
    #[must_use]
    pub fn with_budget(self, budget: ReadBudget) -> StateReader<E> {
        StateReader { budget: Some(budget), ..self }
    }

    pub(crate) fn handover(&self) -> &Handover {
        &self.shared.handover
    }

    pub(crate) fn usage(&self) -> &Mutex<Usage> {
        &self.shared.usage
    }

    /// Calls `read` with the figures that quotas and shared limits count. They may be ahead of the published
    /// revision. The state machine waits meanwhile.
    pub fn with_usage<T>(&self, read: impl FnOnce(&Usage) -> T) -> T {
        read(&self.shared.usage.lock())
    }

    /// Clears the flag of [`is_deleting_many`](StateReader::is_deleting_many), and returns it to the new run.
    pub(crate) fn begin_run(&self) -> &AtomicBool {
        self.shared.is_deleting_many.store(false, Ordering::Relaxed);
        &self.shared.is_deleting_many
    }

    /// Whether the latest entries that the state machine has begun to apply include a very large delete.
    #[must_use]
    pub fn is_deleting_many(&self) -> bool {
        self.shared.is_deleting_many.load(Ordering::Relaxed)
    }

    /// Clears the flag of [`is_deleting_many`](StateReader::is_deleting_many) after the entries were applied.
    pub fn end_deleting_many(&self) {
        self.shared.is_deleting_many.store(false, Ordering::Relaxed);
    }

    pub(crate) fn thresholds(&self) -> Thresholds {
        *self.shared.thresholds.read()
    }

    pub(crate) fn set_thresholds(&self, thresholds: &Thresholds) {
        *self.shared.thresholds.write() = *thresholds;
        self.shared.handover.set_bytes_max(thresholds.handover_bytes_max);
    }

    pub(crate) fn budget(&self) -> Option<&ReadBudget> {
        self.budget.as_ref()
    }

    /// Publishes that everything up to `revision` is written. Called by the writer, and by each
    /// reader that has seen the revision: a reader may see it before the writer publishes it, and
    /// must then be able to read at it.
    pub(crate) fn publish(&self, revision: u64) {
        if revision > self.revision() {
            self.shared.revision.fetch_max(revision, Ordering::AcqRel);
        }
    }

    /// Publishes that revisions before `revision` are no longer readable. Called before the
    /// compaction is written.
    pub(crate) fn publish_compacted(&self, revision: u64) {
        self.shared.compacted.fetch_max(revision, Ordering::AcqRel);
    }

    pub(crate) fn publish_time(&self, time_ms: u64) {
        self.shared.time_ms.fetch_max(time_ms, Ordering::AcqRel);
    }

    pub(crate) fn publish_format(&self, format: u32) {
        self.shared.format.store(format, Ordering::Release);
    }

    /// Whether the state belongs to a new cluster: no command has raised its format or written a key. Such a state does
    /// not tell yet whether the cluster has access control.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.shared.format.load(Ordering::Acquire) == STATE_FORMAT_OLDEST && self.revision() == Progress::EMPTY.revision
    }

    /// Publishes users and roles. Called before the rows are written, so that a reader who sees
    /// anything written after a change is checked against the changed permissions.
    pub(crate) fn publish_access(&self, access: &Arc<Access>) {
        if !Arc::ptr_eq(&self.access(), access) {
            *self.shared.access.write() = access.clone();
            self.shared.is_guarded.store(access.is_on(), Ordering::Release);
        }
    }

    pub(crate) fn publish_restrictions(&self, restrictions: &Arc<Restrictions>) {
        if !Arc::ptr_eq(&self.restrictions(), restrictions) {
            *self.shared.restrictions.write() = restrictions.clone();
            self.shared.is_migrating.store(restrictions.is_migrating(), Ordering::Release);
            self.shared.copied_revision.fetch_max(restrictions.copied_revision(), Ordering::AcqRel);
            self.shared.last_missing_changes.store(restrictions.last_missing_changes(), Ordering::Release);
        }
    }

    /// Publishes only the notes, which restrict access like users and roles do.
    pub(crate) fn publish_notes(&self, restrictions: &Restrictions) {
        if !Arc::ptr_eq(&self.shared.restrictions.read().notes, &restrictions.notes) {
            Arc::make_mut(&mut self.shared.restrictions.write()).notes = restrictions.notes.clone();
        }
    }

    /// Publishes that a migration replaces keys at `revision`. Called before the keys are written.
    pub(crate) fn publish_copy(&self, revision: u64) {
        self.shared.copied_revision.fetch_max(revision, Ordering::AcqRel);
        self.shared.last_missing_changes.store(revision, Ordering::Release);
        self.counts().forget_through(revision);
    }

    /// The revision at which a migration has copied the keys, or zero. The copy has replaced the
    /// values of earlier revisions without keeping them, even for a reader that has pinned them.
    #[must_use]
    pub fn copied_revision(&self) -> u64 {
        self.shared.copied_revision.load(Ordering::Acquire)
    }

    /// The alarms and the migration.
    #[must_use]
    pub fn restrictions(&self) -> Arc<Restrictions> {
        self.shared.restrictions.read().clone()
    }

    /// Whether a migration is unfinished.
    #[must_use]
    pub fn is_migrating(&self) -> bool {
        self.shared.is_migrating.load(Ordering::Acquire)
    }

    /// Checks that the changes of a revision were not lost in a migration. Unlike a compaction, a
    /// migration may also lack the changes of the oldest readable revision.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] with the first revision whose changes are complete.
    pub fn check_not_copied(&self, requested: u64) -> Result<(), ReadError> {
        let copied = self.shared.last_missing_changes.load(Ordering::Acquire);
        // Revision 1 never has changes.
        if requested > copied || copied <= 1 {
            return Ok(());
        }
        Err(ReadError::Compacted { requested, compacted: self.compacted_revision().max(copied + 1) })
    }

    /// Users and roles.
    #[must_use]
    pub fn access(&self) -> Arc<Access> {
        self.shared.access.read().clone()
    }

    /// Whether access control is on.
    #[must_use]
    pub fn is_guarded(&self) -> bool {
        self.shared.is_guarded.load(Ordering::Acquire)
    }

    pub(crate) fn counts(&self) -> &KeyCounts {
        &self.shared.counts
    }

    pub(crate) fn pins(&self) -> &Pins {
        &self.shared.pins
    }

    /// The underlying engine.
    #[must_use]
    pub fn engine(&self) -> &E {
        &self.shared.engine
    }

    /// The newest revision. An empty state is at 1.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.shared.revision.load(Ordering::Acquire)
    }

    /// The oldest readable revision; zero if nothing is compacted.
    #[must_use]
    pub fn compacted_revision(&self) -> u64 {
        self.shared.compacted.load(Ordering::Acquire)
    }

    /// The cluster's time in milliseconds since 1970: the greatest time in any applied batch. Zero
    /// before the first.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.shared.time_ms.load(Ordering::Acquire)
    }

    /// Returns a lease, if it exists.
    pub fn lease(&self, id: u64) -> Result<Option<LeaseStatus>, ReadError> {
        let row_key = lease::lease_row(id);
        let row = self.engine().load(Table::Meta, &row_key)?;
        Ok(row.map(|row| lease::decode_status(&row_key, &row)).transpose()?)
    }

    /// Whether a lease does not exist in a state before this entry. If `may_assign_ids`, it must also be certain that
    /// the entries in between do not choose its ID for a new lease.
    pub fn lacks_lease_before(&self, id: u64, entry: LogIndex, may_assign_ids: bool) -> Result<bool, ReadError> {
        let snapshot = self.engine().snapshot();
        let applied = progress(snapshot.load(Table::Meta, meta::PROGRESS)?.as_ref())?.applied.index;
        let next = snapshot.load(Table::Meta, lease::NEXT)?.map_or(Ok(0), |row| meta::decode_u64(lease::NEXT, &row))?;
        // IDs are assigned in order, and neither the leases nor the unapplied commands number billions.
        let is_upcoming = may_assign_ids && id.checked_sub(next).is_some_and(|ahead| u32::try_from(ahead).is_ok());
        Ok(applied < entry && !is_upcoming && snapshot.load(Table::Meta, &lease::lease_row(id))?.is_none())
    }

    /// Returns up to `limit` leases in the order of their IDs, starting after `after`.
    pub fn leases(&self, after: u64, limit: usize) -> Result<Vec<LeaseStatus>, ReadError> {
        let Some(first) = after.checked_add(1) else { return Ok(Vec::new()) };
        let (first, end) = (lease::lease_row(first), meta::after(lease::LEASE_PREFIX));
        let snapshot = self.engine().snapshot();
        let mut cursor = snapshot.cursor(Table::Meta, &first, Some(&end));
        let mut found = Vec::new();
        cursor.seek_first();
        while found.len() < limit
            && let Some((row_key, row)) = cursor.item()
        {
            found.push(lease::decode_status(row_key, row)?);
            cursor.next();
        }
        cursor.check()?;
        Ok(found)
    }

    /// Returns a lease and its keys at one revision, if the lease exists. Leaves the keys out if
    /// they have more than `bytes_max` bytes.
    pub fn lease_with_keys(&self, id: u64, bytes_max: usize) -> Result<Option<LeaseWithKeys>, ReadError> {
        let snapshot = self.engine().snapshot();
        let revision = progress(snapshot.load(Table::Meta, meta::PROGRESS)?.as_ref())?.revision;
        self.publish(revision);
        let row_key = lease::lease_row(id);
        let Some(row) = snapshot.load(Table::Meta, &row_key)? else { return Ok(None) };
        let status = lease::decode_status(&row_key, &row)?;
        let prefix = lease::key_rows(id);
        let end = meta::after(&prefix);
        let mut cursor = snapshot.cursor(Table::Meta, &prefix, Some(&end));
        let (mut keys, mut bytes) = (Vec::new(), 0);
        cursor.seek_first();
        while let Some((row_key, _)) = cursor.item() {
            if self.budget.as_ref().is_some_and(|budget| !budget.may_continue(1)) {
                return Err(ReadError::GivenUp);
            }
            let key = Bytes::copy_from_slice(&row_key[prefix.len()..]);
            bytes += key.len();
            if bytes > bytes_max {
                return Ok(Some(LeaseWithKeys { revision, status, keys: None }));
            }
            keys.push(key);
            cursor.next();
        }
        cursor.check()?;
        Ok(Some(LeaseWithKeys { revision, status, keys: Some(keys) }))
    }

    /// Returns the stored response to a command of a session, and the newest revision. This does
    /// not extend the session.
    ///
    /// `None` only means that this state does not have the response yet, has discarded it, or
    /// stores it for another user. Without access control, the user is ignored.
    pub fn stored_response(&self, call: SessionCall, user: Option<&str>) -> Result<Option<(u64, Outcome)>, ReadError> {
        // No user has an empty name, so a missing user matches no owner.
        let owner = self.is_guarded().then(|| user.unwrap_or_default());
        let snapshot = self.engine().snapshot();
        let Some(answer) = session::kept_answer(&snapshot, call, owner)? else { return Ok(None) };
        let revision = progress(snapshot.load(Table::Meta, meta::PROGRESS)?.as_ref())?.revision;
        self.publish(revision);
        let row_key = session::response_row(call.session, call.sequence);
        let outcome =
            stored_response::decode(&answer).map_err(|cause| CorruptRow::new(Table::Meta, &row_key, cause))?;
        Ok(Some((revision, outcome)))
    }

    /// Reads a key at the given revision, or at the newest revision.
    pub fn get(&self, key: &[u8], revision: Option<u64>) -> Result<Option<KeyValue>, ReadError> {
        self.get_shared(&Bytes::copy_from_slice(key), revision)
    }

    fn get_shared(&self, key: &Bytes, revision: Option<u64>) -> Result<Option<KeyValue>, ReadError> {
        if let Some(requested) = revision {
            self.check_revision(requested, self.revision())?;
        }
        let latest = self.engine().load(Table::Current, key)?;
        let rows = rows_of(latest.as_ref().map_or(0, Bytes::len));
        if self.budget.as_ref().is_some_and(|budget| !budget.may_continue(rows)) {
            return Err(ReadError::GivenUp);
        }
        if let Some(record) = latest {
            let header = RecordHeader::decode(&record);
            let header = header.map_err(|cause| CorruptRow::new(Table::Current, key, cause))?;
            self.publish(header.mod_revision);
            if revision.is_none_or(|revision| header.mod_revision <= revision) {
                return Ok(Some(key_value(key, &record)?));
            }
        }
        let Some(revision) = revision else { return Ok(None) };
        let record = walk::superseded_value(&self.engine().snapshot(), key, revision, self.budget());
        self.check_not_compacted(revision)?;
        Ok(record?.map(|record| key_value(key, &record)).transpose()?)
    }

    /// Reads a key, and returns a revision at which it has the returned value. That revision was
    /// the newest one at some time during the read. So a client that then asks for all changes
    /// after it misses nothing.
    pub fn get_newest(&self, key: &Bytes) -> Result<(u64, Option<KeyValue>), ReadError> {
        let before = self.revision();
        if let Some(found) = self.get_shared(key, None)? {
            // The key has not changed since its mod revision. If that is older than `before`, the
            // key had the same value at `before`.
            return Ok((before.max(found.mod_revision), Some(found)));
        }
        // A missing key has no revision, so it needs a snapshot.
        let snapshot = self.engine().snapshot();
        let revision = progress(snapshot.load(Table::Meta, meta::PROGRESS)?.as_ref())?.revision;
        self.publish(revision);
        let record = snapshot.load(Table::Current, key)?;
        Ok((revision, record.map(|record| key_value(key, &record)).transpose()?))
    }

    /// Scans a range of keys at one revision. Reads the first part at once, so an unreadable
    /// revision is an error here. The rows that are still to be read stay for as long as the scan
    /// exists, but at most [`PIN_TIME_MAX`](crate::state::PIN_TIME_MAX) once a compaction has overtaken
    /// it.
    pub fn scan(&self, options: ScanOptions) -> Result<Scan<E>, ReadError> {
        Scan::start(self, options)
    }

    /// Reads a range in any order at one revision, and returns that revision. With `count_all`,
    /// reads and counts the whole range. All returned pairs are in memory;
    /// [`scan`](StateReader::scan) streams large ranges in key order.
    ///
    /// # Errors
    /// When the revision cannot be read, or the pairs take more than `bytes_max` bytes of memory.
    pub fn range(
        &self,
        read: &RangeRead<'_>,
        count_all: bool,
        bytes_max: u64,
    ) -> Result<(u64, RangeOutcome), ReadError> {
        let scan = self.scan(ScanOptions {
            start: Bytes::copy_from_slice(read.range.start),
            end: read.range.end.map(Bytes::copy_from_slice),
            reverse: read.sort_by == SortBy::Key && read.descending,
            limit: None,
            keys_only: read.count_only || (read.keys_only && read.sort_by != SortBy::Value),
            revision: read.revision,
            // The count includes pairs that the filter leaves out.
            filter: if count_all || read.count_only { RevisionFilter::default() } else { RevisionFilter::from(read) },
        })?;
        let revision = scan.revision();
        let mut selection = RangeSelection::new(read, Offered::InOrder, count_all, bytes_max);
        for pair in scan {
            if selection.offer_owned(&pair?)?.flow.is_break() {
                break;
            }
        }
        Ok((revision, selection.finish()))
    }

    /// Counts the keys of a range at the given revision, or at the newest revision.
    pub fn count(&self, range: KeyRange<'_>, revision: Option<u64>) -> Result<u64, ReadError> {
        self.pin(revision)?.count(range)
    }

    pub(crate) fn check_revision(&self, requested: u64, current: u64) -> Result<(), ReadError> {
        if requested > current {
            return Err(ReadError::Future { requested, current });
        }
        // The keys at that number are not those that a client has seen there.
        if let Some(fork) = self.shared.restrictions.read().past.abandoning(requested) {
            return Err(ReadError::Compacted { requested, compacted: fork.resumed.max(self.compacted_revision()) });
        }
        self.check_not_compacted(requested)
    }

    fn check_not_compacted(&self, requested: u64) -> Result<(), ReadError> {
        let compacted = self.compacted_revision();
        if requested < compacted { Err(ReadError::Compacted { requested, compacted }) } else { Ok(()) }
    }

    /// The last entry whose effects are durable. The log must keep the entries after it.
    pub fn flushed(&self) -> Result<LogPosition, StateError> {
        Ok(progress(self.engine().load_durable(Table::Meta, meta::PROGRESS)?.as_ref())?.applied)
    }

    /// The oldest readable revision as it would be after a crash at this moment.
    pub(crate) fn durably_compacted(&self) -> Result<u64, StateError> {
        let row = self.engine().load_durable(Table::Meta, meta::COMPACTED)?;
        Ok(row.map_or(Ok(0), |row| meta::decode_u64(meta::COMPACTED, &row))?)
    }

    /// Makes everything applied so far durable. With `wait` false, only starts the flush, and
    /// [`flushed`](StateReader::flushed) shows when it is done. Applying continues until another
    /// layer is full. The call may wait while the engine is short of memory. So do not call it on
    /// the thread that applies entries.
    ///
    /// Afterwards, rows that are dead at the durable compacted revision may be dropped,
    /// except pinned ones.
    pub fn flush(&self, wait: bool) -> Result<(), StateError> {
        self.engine().flush(wait)?;
        self.release().map(|_| ())
    }

    /// Hashes every row of every table. Reads the whole state.
    ///
    /// The hash is equal on all nodes at the same applied index. It therefore excludes the initial
    /// membership, which may differ between nodes, as well as dead rows and rows that were written
    /// ahead.
    pub fn content_hash(&self) -> Result<[u8; 16], StateError> {
        loop {
            let snapshot = self.engine().snapshot().in_bulk();
            let compacted = snapshot.load(Table::Meta, meta::COMPACTED)?;
            let compacted = compacted.map_or(Ok(0), |row| meta::decode_u64(meta::COMPACTED, &row))?;
            let hash = hash_live_rows(&snapshot, compacted)?;
            // Otherwise rows that belong to this snapshot may have been dropped meanwhile.
            if self.engine().discard_before() <= compacted {
                return Ok(hash);
            }
        }
    }
}

fn hash_live_rows<S: Snapshot>(snapshot: &S, compacted: u64) -> Result<[u8; 16], StateError> {
    let newest = progress(snapshot.load(Table::Meta, meta::PROGRESS)?.as_ref())?.revision;
    let mut hasher = Xxh3::new();
    for table in Table::ALL {
        let mut cursor = snapshot.cursor(table, b"", None);
        cursor.seek_first();
        while let Some((key, value)) = cursor.item() {
            let is_own = table == Table::Meta && key == meta::BOOTSTRAP;
            if !is_own && !is_dead(table, key, compacted) && !is_ahead(table, key, newest) {
                hasher.update(&[table as u8]);
                hasher.update(&(key.len() as u64).to_be_bytes());
                hasher.update(&(value.len() as u64).to_be_bytes());
                hasher.update(key);
                hasher.update(value);
            }
            cursor.next();
        }
        cursor.check()?;
    }
    Ok(hasher.digest128().to_be_bytes())
}

impl StateReader<RocksEngine> {
    /// Writes a copy of the state, as a separate database, into `directory`, which must not exist.
    /// Returns the last entry in it. Applying continues meanwhile, so the position is read from the
    /// copy.
    pub fn checkpoint(&self, directory: &Path) -> Result<LogPosition, StateError> {
        self.engine().checkpoint(directory)?;
        let written = RocksEngine::open_read_only(directory, &RocksOptions::default())?;
        Ok(progress(written.load(Table::Meta, meta::PROGRESS)?.as_ref())?.applied)
    }

    /// Returns the database's statistics.
    pub fn statistics(&self) -> Result<RocksStatistics, EngineError> {
        self.engine().statistics()
    }

    /// Returns the size of the blocks in the database's cache.
    #[must_use]
    pub fn block_cache_bytes(&self) -> u64 {
        self.engine().block_cache_bytes()
    }

    /// Fails if the database accepts no more writes because background work has failed.
    pub fn check_background_work(&self) -> Result<(), EngineError> {
        self.engine().check_background_work()
    }
}

pub(crate) fn progress(row: Option<&Bytes>) -> Result<Progress, CorruptRow> {
    let row = row.ok_or_else(|| CorruptRow::new(Table::Meta, meta::PROGRESS, LayoutError::Missing))?;
    Progress::decode(row)
}

fn key_value(key: &Bytes, record: &Bytes) -> Result<KeyValue, CorruptRow> {
    KeyValue::from_record(key.clone(), record).map_err(|cause| CorruptRow::new(Table::Current, key, cause))
}
