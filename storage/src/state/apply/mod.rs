//! Applies a *run*, a sequence of log entries, in one batch. Only large amounts of history are
//! written ahead of the batch (see `rows`).
//!
//! Later commands must see the writes of earlier ones in the same run, but the engine makes a batch
//! visible only once it is written. So a run begins by loading all single keys that its commands
//! name into an *overlay* in memory. Commands on ranges add the keys that they find. The overlay is
//! authoritative for the keys that it holds, and the engine is authoritative for all other keys.
//! Leases, sessions, users and roles are held entirely in memory.
//!
//! | file | contents |
//! |---|---|
//! | `mod` | the steps of a run, and the dispatch of commands |
//! | `decoded` | decoding a run before it is applied |
//! | `overlay` | the keys that a run has loaded or changed |
//! | `change` | staging, committing and rolling back changes to keys |
//! | `rows` | writing rows to the batch and to the hash |
//! | `access` | permission checks, and changes to users and roles |
//! | `control` | alarms, revocations of certificates, records, settings, and the times of revisions |
//! | `migration`, `cut_over` | the steps of a migration from etcd |
//! | `large_delete` | deleting a range that is too large for the overlay |
//! | `data`, `transaction`, `range`, `leases`, `sessions` | the commands |
//!
//! Three values are neither data nor membership: the format in effect, the cluster's time, and the
//! oldest readable revision. They are carried in [`ClusterMeta`] and written when they change. For
//! a command, *now* is the cluster's time: the greatest time in any batch so far. A batch without a
//! time does not advance the cluster's time.
//!
//! A membership entry replaces the whole row `membership`, because such an entry contains the
//! complete membership, not just the change.
//!
//! The state hash is chained: each entry produces a new hash. The new hash covers the previous
//! hash, the entry's position and the bytes of every mutation, including overwritten values. The
//! hash does not depend on how entries are grouped into runs. A node whose stored values differ is
//! detected at the latest when those values are overwritten.
//!
//! [`RunBounds`] strictly limits the memory for loaded records and for history. There is only a
//! soft limit on keys found in ranges, and on values that are returned or rewritten. Once that
//! limit is reached, the run ends, but only after the current entry is complete. So the code that
//! batches commands into one entry must limit the number of such values
//! ([`values_in_memory`](crate::payload::Command::values_in_memory)).

mod access;
mod change;
mod control;
mod cut_over;
mod data;
mod decoded;
mod large_delete;
mod leases;
mod migration;
mod overlay;
mod range;
mod rows;
mod sessions;
mod transaction;

pub(super) use access::AccessControl;
pub use control::history::AGE_STEPS;
pub(super) use decoded::DecodedRun;

use super::engine::{Batch, Engine, EngineError, Table};
use super::error::{CorruptRow, StateError};
use super::outcome::{AppliedEntry, Outcome};
use super::read::handover::RecordedRun;
use super::read::reader::StateReader;
use super::tables::access::Access;
use super::tables::counts::KeyEvent;
use super::tables::lease::Leases;
use super::tables::meta::ClusterMeta;
use super::tables::meta::{self, Progress};
use super::tables::restrictions::Restrictions;
use super::tables::session::Sessions;
use super::tables::thresholds::Thresholds;
use super::tables::times::{Mark, Times};
use super::tables::usage::Usage;
use super::work::{self, Work, rows_of};
use crate::format::Rules;
use crate::payload::{BatchItem, Command, CompactionCause, InvalidCommand, Owner, StoredSettings, WorkKind};
use change::{Change, Stop};
use decoded::DecodedEntry;
use overlay::{CowBytes, Overlay, Superseded};
use parking_lot::Mutex;
use raft::Membership;
use rows::Writer;
use std::borrow::Cow;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The number of keys loaded at a time. The engine returns all their values at once, and values may
/// be large.
const LOAD_BATCH_KEYS: usize = 16;

/// Limits on a run's memory. They affect neither the rows, nor the outcomes, nor the hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunBounds {
    /// The maximum bytes of loaded records that stay in memory. Other records are read again when
    /// needed.
    pub held_bytes_max: usize,
    /// The maximum bytes of history that are written at a time.
    pub history_bytes_max: usize,
    /// A soft limit on the bytes of returned or rewritten values and of keys found in ranges. Once
    /// it is reached, the run ends with the current entry.
    pub kept_bytes_max: usize,
}

impl Default for RunBounds {
    /// 16 MiB of loaded records, 8 MiB of history, 8 MiB of returned and rewritten values.
    fn default() -> RunBounds {
        RunBounds { held_bytes_max: 16 << 20, history_bytes_max: 8 << 20, kept_bytes_max: 8 << 20 }
    }
}

/// Approximate size of a command in the batch beyond its payload: the key three times, headers,
/// revisions.
const BATCH_BYTES_PER_COMMAND: usize = 192;

/// The parts of the state that are held entirely in memory.
#[derive(Debug)]
pub(crate) struct InMemory {
    pub(crate) leases: Leases,
    pub(crate) sessions: Sessions,
    pub(crate) access: AccessControl,
    pub(crate) restrictions: Arc<Restrictions>,
    pub(crate) settings: Arc<StoredSettings>,
    pub(crate) times: Times,
}

/// A run that is being applied.
pub(crate) struct Run<'a, E: Engine> {
    engine: &'a E,
    progress: Progress,
    /// The newest revision before the run. The engine stays at this revision during the run.
    revision_before: u64,
    cluster_meta: ClusterMeta,
    overlay: Overlay<'a>,
    /// Present only in a run that reads history.
    superseded: Option<Superseded<'a>>,
    /// The changes of the current command.
    changes: Vec<Change<'a>>,
    /// Bytes of values that the run has returned or rewritten.
    kept_bytes: usize,
    kept_bytes_max: usize,
    thresholds: Thresholds,
    /// Bytes of values that the current command rewrites, and that earlier commands have rewritten.
    staged_rewritten_bytes: usize,
    rewritten_bytes: usize,
    work: Work,
    /// Rows read so far. A long row counts as several.
    rows_read: Cell<u64>,
    /// The last membership that was applied.
    membership: Option<Membership>,
    leases: &'a mut Leases,
    sessions: &'a mut Sessions,
    access: &'a mut AccessControl,
    restrictions: &'a mut Arc<Restrictions>,
    settings: &'a mut Arc<StoredSettings>,
    times: &'a mut Times,
    usage: &'a Mutex<Usage>,
    is_deleting_many: &'a AtomicBool,
    /// Whether a migration has started or continued to copy keys in this run.
    has_copied: bool,
    /// Whether a large delete has changed keys that the overlay lacks, so that the run must end.
    has_bypassed_overlay: bool,
    is_last_of_entry: bool,
    /// The user who sent the current command. `None` while access control is off.
    user: Option<&'a str>,
    writer: Writer<'a, E>,
}

impl<'a, E: Engine> Run<'a, E> {
    /// Loads the keys that the commands name. If a run is abandoned after this, `in_memory` must
    /// not be used any more.
    pub(crate) fn start(
        reader: &'a StateReader<E>,
        progress: Progress,
        cluster_meta: ClusterMeta,
        in_memory: &'a mut InMemory,
        bounds: RunBounds,
        thresholds: Thresholds,
        run: &DecodedRun<'a>,
    ) -> Result<Run<'a, E>, StateError> {
        let engine = reader.engine();
        let InMemory { leases, sessions, access, restrictions, settings, times } = in_memory;
        times.begin_run();
        let bytes_hint = run.payload_bytes + run.commands.len() * BATCH_BYTES_PER_COMMAND;
        let mut started = Run {
            engine,
            progress,
            revision_before: progress.revision,
            cluster_meta,
            overlay: Overlay::new(bounds.held_bytes_max),
            superseded: run.reads_history().then(Superseded::new),
            changes: Vec::new(),
            kept_bytes: 0,
            kept_bytes_max: bounds.kept_bytes_max,
            thresholds,
            staged_rewritten_bytes: 0,
            rewritten_bytes: 0,
            work: Work::default(),
            rows_read: Cell::new(0),
            membership: None,
            leases,
            sessions,
            access,
            restrictions,
            settings,
            times,
            usage: reader.usage(),
            is_deleting_many: reader.begin_run(),
            has_copied: false,
            has_bypassed_overlay: false,
            is_last_of_entry: false,
            user: None,
            writer: Writer::new(engine, cluster_meta.format, bytes_hint, bounds.history_bytes_max),
        };
        let keys = run.keys();
        engine.prefetch(&keys);
        started.load(&keys, |overlay, key, record| overlay.load(Cow::Borrowed(key), record))?;
        Ok(started)
    }

    /// Loads a key that a transaction names, unless it is already in the overlay.
    fn load_named(&mut self, key: &'a [u8]) -> Result<(), StateError> {
        if !self.overlay.knows(key) {
            let mut rows = 0;
            self.load(&[key], |overlay, key, record| {
                rows = rows_of(record.as_ref().map_or(0, |record| record.len()));
                overlay.load(Cow::Borrowed(key), record)
            })?;
            self.add_rows_read(rows);
        }
        Ok(())
    }

    /// Reads keys from the engine and passes them to `insert`. The keys must be ascending,
    /// distinct and not in the overlay.
    fn load<'k>(
        &mut self,
        keys: &[&'k [u8]],
        mut insert: impl FnMut(&mut Overlay<'a>, &'k [u8], Option<CowBytes<'_>>) -> Result<(), CorruptRow>,
    ) -> Result<(), StateError> {
        for keys in keys.chunks(LOAD_BATCH_KEYS) {
            // Unlike `load`, this keeps large rows out of the block cache, so it reads single keys too.
            let records = self.engine.load_many(Table::Current, keys)?;
            assert_eq!(records.len(), keys.len(), "the engine answered for another number of keys than asked");
            for (key, record) in keys.iter().zip(records) {
                insert(&mut self.overlay, key, record.map(CowBytes::Shared))?;
            }
        }
        Ok(())
    }

    /// Applies entries one by one, at least one and as many as the bounds allow, and appends their
    /// outcomes to `outcomes`.
    pub(crate) fn apply(&mut self, run: &DecodedRun<'a>, outcomes: &mut Vec<AppliedEntry>) -> Result<(), StateError> {
        let (mut first, mut is_full) = (0, false);
        for DecodedEntry { position, commands_end, membership, time_ms } in &run.entries {
            if is_full {
                break;
            }
            self.writer.start_entry(&self.progress.state_hash, *position);
            if position.term != self.progress.applied.term {
                self.times.begin_term(position.index, self.cluster_meta.time_ms, &mut self.writer);
            }
            let first_revision = self.progress.revision + 1;
            if let Some(time_ms) = time_ms.filter(|time_ms| *time_ms > self.cluster_meta.time_ms) {
                self.cluster_meta.time_ms = time_ms;
                self.writer.meta(meta::TIME, &time_ms.to_be_bytes());
            }
            if let Some((encoded, membership)) = membership {
                self.writer.membership(encoded);
                self.membership = Some(membership.clone());
            }
            let commands = &run.commands[first..*commands_end];
            let (mut results, mut work) = (Vec::with_capacity(commands.len()), Vec::new());
            for item in commands {
                self.is_last_of_entry = results.len() + 1 == commands.len();
                let kind = item.as_ref().map_or(WorkKind::KnownCost, |item| item.command.work_kind());
                let before = (kind != WorkKind::KnownCost).then(|| self.work_bytes());
                let outcome = self.item(item)?;
                let returned = outcome.returned_bytes();
                self.kept_bytes += returned;
                if let Some(before) = before {
                    // A returned value is also encoded for the response, and kept in a session.
                    let bytes = self.work_bytes() - before + 2 * returned as u64;
                    self.work.add(kind, bytes);
                    work.resize(results.len(), 0);
                    work.push(bytes);
                }
                results.push(outcome);
                if self.progress.revision >= self.thresholds.revision_max {
                    break;
                }
            }
            if self.progress.revision >= first_revision {
                let mark = Mark { revision: first_revision, time_ms: self.cluster_meta.time_ms };
                self.times.record(mark, &mut self.writer);
            }
            first = *commands_end;
            self.progress.applied = *position;
            self.progress.state_hash = self.writer.hash();
            is_full = self.has_bypassed_overlay
                || self.progress.revision >= self.thresholds.revision_max
                || self.kept_bytes + self.overlay.learned_bytes() >= self.kept_bytes_max;
            outcomes.push(AppliedEntry { index: position.index, revision: self.progress.revision, results, work });
        }
        Ok(())
    }

    /// The batch, to which the caller can add rows that are derived from the applied entries.
    pub(crate) fn batch(&mut self) -> &mut E::Batch<'a> {
        &mut self.writer.batch
    }

    /// The recording of the run's changes. Set it before entries are applied to record them.
    pub(crate) fn recorded(&mut self) -> &mut Option<RecordedRun> {
        &mut self.writer.recorded
    }

    /// The keys that the run has created and deleted.
    pub(crate) fn take_key_events(&mut self) -> Vec<KeyEvent> {
        std::mem::take(&mut self.writer.key_events)
    }

    /// Users and roles after the run.
    pub(crate) fn access(&self) -> &Arc<Access> {
        &self.access.current
    }

    /// The alarms and the migration after the run.
    pub(crate) fn restrictions(&self) -> &Arc<Restrictions> {
        self.restrictions
    }

    /// The revision of a large delete, whose keys the cache of counts does not learn.
    pub(crate) fn large_delete_revision(&self) -> Option<u64> {
        self.has_bypassed_overlay.then_some(self.progress.revision)
    }

    /// Whether keys may have changed without a new revision.
    pub(crate) fn has_copied(&self) -> bool {
        self.has_copied
    }

    /// The cluster-wide values after the run.
    pub(crate) fn cluster_meta(&self) -> ClusterMeta {
        self.cluster_meta
    }

    /// The work done so far beyond the size of the commands, excluding returned values.
    fn work_bytes(&self) -> u64 {
        let rows = self.rows_read.get() + self.engine.skipped_rows();
        rows * work::ROW_BYTES + self.writer.superseded_bytes() + self.rewritten_bytes as u64
    }

    /// Counts rows that the current command has read.
    fn add_rows_read(&self, rows: u64) {
        self.rows_read.set(self.rows_read.get() + rows);
    }

    /// The work of the commands beyond their own size.
    pub(crate) fn work(&self) -> Work {
        self.work
    }

    /// Bytes of values that were rewritten. They grow the state, but are not part of any command.
    pub(crate) fn rewritten_bytes(&self) -> usize {
        self.rewritten_bytes
    }

    /// Writes everything in one batch with the new progress. Returns the progress, and the
    /// membership if it has changed.
    pub(crate) fn finish(self) -> Result<(Progress, Option<Membership>), EngineError> {
        let Run { progress, membership, leases, sessions, usage, mut writer, .. } = self;
        leases.write(&mut writer.batch);
        sessions.write(&mut writer.batch);
        {
            let mut usage = usage.lock();
            usage.prefixes.write(&mut writer.batch);
            usage.lease_count = leases.len() as u64;
        }
        writer.batch.put(Table::Meta, meta::PROGRESS, &progress.encode());
        writer.finish()?;
        Ok((progress, membership))
    }

    fn item(&mut self, item: &Result<BatchItem<'a>, InvalidCommand>) -> Result<Outcome, StateError> {
        let item @ BatchItem { session, owner, command, .. } = match item {
            Ok(item) => item,
            Err(reason) => return Ok(Outcome::Invalid { reason: *reason }),
        };
        self.user = match self.user_of(item) {
            Ok(user) => user,
            Err(refused) => return Ok(refused),
        };
        match session {
            Some(call) => self.call(*call, owner.as_deref(), command),
            None => self.apply_command(owner.as_deref(), command),
        }
    }

    /// Applies a command atomically.
    fn apply_command(&mut self, owner: Option<&Owner>, command: &Command<'a>) -> Result<Outcome, StateError> {
        match self.stage_command(owner, command) {
            Ok(outcome) => {
                self.commit()?;
                Ok(outcome)
            }
            Err(Stop::Refused(outcome)) => {
                self.roll_back();
                Ok(*outcome)
            }
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    fn stage_command(&mut self, owner: Option<&Owner>, command: &Command<'a>) -> Result<Outcome, Stop> {
        if let Some(user) = self.user {
            self.permit(user, command)?;
        }
        if let Some(restriction) = self.restrictions.refusal(command) {
            return Err(Outcome::Restricted(restriction).into());
        }
        match command {
            Command::Put(put) => self.put(put),
            Command::DeleteRange { range, limits, previous } => self.delete(*range, *limits, *previous),
            Command::RaiseFormat { to } => Ok(self.raise_format(*to)?),
            Command::Transaction { transaction, limits } => self.transaction(transaction, *limits),
            Command::GrantLease { id, ttl_ms, limits } => self.grant_lease(*id, *ttl_ms, *limits, owner),
            Command::KeepLeaseAlive { id } => self.keep_lease_alive(*id),
            Command::RevokeLease { id } => self.revoke_lease(*id),
            Command::Expire { leases_max, sessions_max, keys_max } => {
                Ok(self.expire(*leases_max, *sessions_max, *keys_max)?)
            }
            Command::Compact { revision } => Ok(self.compact(*revision, CompactionCause::Request)?),
            Command::History(command) => Ok(self.maintain_history(*command)?),
            Command::OpenSession { ttl_ms, sessions_max, answers_max } => {
                self.open_session(*ttl_ms, *sessions_max, *answers_max, owner)
            }
            Command::CloseSession { id } => Ok(self.close_session(*id)),
            Command::ChangeAccess(change) => Ok(self.change_access(change, None)?),
            Command::DeleteUser { change, credentials } => Ok(self.change_access(change, Some(credentials))?),
            Command::SetAlarm { alarm, is_active } => Ok(self.set_alarm(*alarm, *is_active)),
            Command::RevokeCertificates { subject, time } => Ok(self.revoke_certificates(subject, *time)),
            Command::ChangeRecord(change) => Ok(self.change_record(change)),
            Command::Migrate(command) => self.migrate(command).map(|()| Outcome::Migrated),
            Command::ReplaceSettings(settings) => Ok(self.replace_settings(settings)?),
        }
    }

    fn raise_format(&mut self, to: u32) -> Result<Outcome, StateError> {
        // The format rises one step at a time. A leader that missed an earlier raise may ask for it
        // again.
        if to == self.cluster_meta.format + 1 {
            if Rules::of(to).has_records && !self.writer.rules.has_records {
                self.move_records()?;
            }
            self.cluster_meta.format = to;
            self.writer.rules = Rules::of(to);
            self.writer.meta(meta::FORMAT, &to.to_be_bytes());
        }
        Ok(Outcome::FormatRaised { format: self.cluster_meta.format })
    }
}
