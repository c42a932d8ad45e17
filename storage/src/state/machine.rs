//! The state machine, which applies the committed log.
//!
//! Applying is deterministic. The same entries give the same rows, revisions, outcomes and hash on
//! every node, however the entries are grouped into runs (sequences that are applied in one batch).
//! Applying uses no clock, no randomness and no limit from this node's configuration. Limits are
//! enforced before a command enters the log, or are stored in the log as part of the command.
//!
//! Revisions are numbered as in etcd. An empty state is at revision 1, and every command that
//! changes something creates the next revision. A command creates no revision if it changes
//! nothing, that is, if its condition does not hold, it finds nothing to delete, it exceeds its
//! limits, or it is invalid.
//!
//! After an error, nothing more is applied. Part of the batch
//! may have been written, and only a restart can determine how much.
//!
//! The membership is part of the state, and is stored in the same encoding as in its log entry. So
//! a snapshot carries the membership, and a node that starts knows its peers before it has heard
//! from any of them.
//!
//! Leases, sessions, users and roles are kept in memory as well as in rows (`lease`, `session` and
//! `access` in `tables`). They are loaded from the rows whenever a state is opened, even if that
//! state is a received snapshot. Leases and sessions expire only through commands in the log.
//! [`next_expiry_ms`](StateMachine::next_expiry_ms) tells the leader when to propose such a
//! command.

use super::apply::{AccessControl, DecodedRun, InMemory, Run, RunBounds};
use super::audit::Audit;
use super::engine::rocks::{RocksEngine, RocksStatistics};
use super::engine::{Batch, Cursor, Engine, EngineError, Snapshot, Table};
use super::error::{CorruptRow, StateError};
use super::outcome::AppliedEntry;
use super::read::reader::StateReader;
use super::tables::access::Access;
use super::tables::layout::LayoutError;
use super::tables::lease::Leases;
use super::tables::meta::{self, Progress};
use super::tables::restrictions::Restrictions;
use super::tables::session::Sessions;
use super::tables::thresholds::Thresholds;
use super::tables::times::Times;
use super::tables::usage::Usage;
use super::work::Work;
use crate::format::{Rules, STATE_FORMAT, STATE_FORMAT_OLDEST};
use crate::payload::StoredSettings;
use crate::state::tables::meta::ClusterMeta;
use bytes::Bytes;
use raft::{Entry, LogPosition, Membership};
use std::path::Path;
use std::sync::Arc;

/// The initial contents of a new state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bootstrap {
    /// The cluster's name. A state that belongs to another cluster is rejected.
    pub cluster: String,
    /// The members that the group starts with; empty on a node that joins a group later. Used only
    /// for a new state, until the first membership entry is applied.
    pub membership: Membership,
}

/// The state machine on an engine.
#[derive(Debug)]
pub struct StateMachine<E: Engine = RocksEngine> {
    reader: StateReader<E>,
    cluster: String,
    membership: Membership,
    progress: Progress,
    cluster_meta: ClusterMeta,
    in_memory: InMemory,
    audit: Audit,
    /// The newest format that this node may use.
    format_max: u32,
    bounds: RunBounds,
    thresholds: Thresholds,
    rewritten_bytes: u64,
    work: Work,
    failed: bool,
}

impl<E: Engine> StateMachine<E> {
    /// Opens the state in `engine`. Durably initializes an empty engine from `bootstrap`, and
    /// rejects a state that belongs to another cluster.
    pub fn open(engine: E, bootstrap: &Bootstrap) -> Result<StateMachine<E>, StateError> {
        match StateMachine::load(engine)? {
            Loaded::State(machine) if machine.cluster != bootstrap.cluster => {
                Err(StateError::OtherCluster { expected: bootstrap.cluster.clone(), found: machine.cluster })
            }
            Loaded::State(machine) => Ok(*machine),
            Loaded::Nothing(engine) => {
                set_up(&engine, bootstrap)?;
                let cluster_meta = ClusterMeta { format: STATE_FORMAT_OLDEST, time_ms: 0, compacted: 0 };
                let in_memory = InMemory {
                    leases: Leases::new(),
                    sessions: Sessions::new(),
                    access: AccessControl::default(),
                    restrictions: Arc::default(),
                    settings: Arc::default(),
                    times: Times::default(),
                };
                Ok(StateMachine {
                    reader: StateReader::new(
                        engine,
                        Progress::EMPTY.revision,
                        cluster_meta,
                        in_memory.access.current.clone(),
                    ),
                    cluster: bootstrap.cluster.clone(),
                    membership: bootstrap.membership.clone(),
                    progress: Progress::EMPTY,
                    cluster_meta,
                    in_memory,
                    audit: Audit::default(),
                    format_max: STATE_FORMAT,
                    bounds: RunBounds::default(),
                    thresholds: Thresholds::default(),
                    rewritten_bytes: 0,
                    work: Work::default(),
                    failed: false,
                })
            }
        }
    }

    /// Opens the existing state in `engine`, whichever cluster it belongs to, without writing
    /// anything.
    pub fn open_existing(engine: E) -> Result<StateMachine<E>, StateError> {
        match StateMachine::load(engine)? {
            Loaded::State(machine) => Ok(*machine),
            Loaded::Nothing(_) => Err(StateError::Empty),
        }
    }

    /// The last entry applied. It may not be durable yet: see [`flushed`](StateMachine::flushed).
    #[must_use]
    pub fn applied(&self) -> LogPosition {
        self.progress.applied
    }

    /// The newest revision.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.progress.revision
    }

    /// The hash over everything applied, chained entry by entry. Equal on all nodes at the same
    /// applied index.
    #[must_use]
    pub fn state_hash(&self) -> [u8; 16] {
        self.progress.state_hash
    }

    /// The committed membership as of [`applied`](StateMachine::applied): from the last membership
    /// entry applied, or from [`Bootstrap`] if there was none.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The format in effect: see `format.rs`.
    #[must_use]
    pub fn format(&self) -> u32 {
        self.cluster_meta.format
    }

    /// See [`StateReader::is_new`].
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.reader.is_new()
    }

    /// The cluster's time in milliseconds since 1970: the greatest time in any applied batch. Zero
    /// before the first.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.cluster_meta.time_ms
    }

    /// The settings that are stored in the cluster.
    #[must_use]
    pub fn settings(&self) -> &Arc<StoredSettings> {
        &self.in_memory.settings
    }

    /// The earliest time at which a lease or a session expires, in milliseconds of the cluster's
    /// time. The leader then proposes the command that expires them. `None`
    /// if there are no leases and no sessions.
    #[must_use]
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let InMemory { leases, sessions, restrictions, .. } = &self.in_memory;
        leases.next_expiry_ms().filter(|_| !restrictions.is_frozen()).into_iter().chain(sessions.next_expiry_ms()).min()
    }

    /// Bytes of values that were rewritten since the state was opened, by puts that keep their
    /// key's value. The state grew by these bytes beyond the size of the commands.
    #[must_use]
    pub fn rewritten_bytes(&self) -> u64 {
        self.rewritten_bytes
    }

    /// The work done by commands since the state was opened, beyond their own size in bytes.
    #[must_use]
    pub fn work(&self) -> Work {
        self.work
    }

    /// Users and roles.
    #[must_use]
    pub fn access(&self) -> &Arc<Access> {
        &self.in_memory.access.current
    }

    /// The newest format that this node may use.
    #[must_use]
    pub fn format_max(&self) -> u32 {
        self.format_max
    }

    /// Limits this node to formats up to `format_max`, as if it ran an older program.
    ///
    /// # Errors
    ///
    /// A newer format is already in effect.
    pub fn hold_format(&mut self, format_max: u32) -> Result<(), StateError> {
        if self.cluster_meta.format > format_max {
            return Err(StateError::UnknownFormat { found: self.cluster_meta.format, known: format_max });
        }
        self.format_max = format_max;
        Ok(())
    }

    /// Sets the memory bounds of later runs.
    pub fn bound_runs(&mut self, bounds: RunBounds) {
        self.bounds = bounds;
    }

    /// Replaces the thresholds. All members must use the same thresholds for the same entries.
    pub fn set_thresholds(&mut self, thresholds: Thresholds) {
        self.reader.set_thresholds(&thresholds);
        self.thresholds = thresholds;
    }

    /// The cluster's name.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns a reader, which any thread may use.
    #[must_use]
    pub fn reader(&self) -> StateReader<E> {
        self.reader.clone()
    }

    /// Applies committed entries, in as many runs as [`apply_prefix`](StateMachine::apply_prefix) needs,
    /// and appends the outcome of each entry to `outcomes`.
    ///
    /// On an error, appends nothing, and nothing more can be applied.
    ///
    /// # Panics
    ///
    /// If the entries do not follow the last applied one. A gap in the log is a bug, and no entry
    /// after it may be applied.
    pub fn apply_all(&mut self, entries: &[Entry], outcomes: &mut Vec<AppliedEntry>) -> Result<(), StateError> {
        let before = outcomes.len();
        while let rest = &entries[outcomes.len() - before..]
            && !rest.is_empty()
        {
            self.apply_prefix(rest, outcomes).inspect_err(|_| outcomes.truncate(before))?;
        }
        Ok(())
    }

    /// Applies a prefix of the committed entries in one batch, and appends the outcome of each to
    /// `outcomes`. Takes at least one entry, and as many as the memory bounds allow. Readers see
    /// all of them or none.
    ///
    /// On an error, appends nothing, and nothing more can be applied.
    ///
    /// # Panics
    ///
    /// If `entries` is empty or does not follow the last applied entry. A gap in the log is a bug,
    /// and no entry after it may be applied.
    pub fn apply_prefix(&mut self, entries: &[Entry], outcomes: &mut Vec<AppliedEntry>) -> Result<(), StateError> {
        assert!(!entries.is_empty(), "a run of no entries");
        if self.failed {
            return Err(StateError::FailedBefore);
        }
        self.assert_entries_follow(entries);
        let outcomes_before = outcomes.len();
        match self.write_run(entries, outcomes) {
            Ok((progress, membership)) => {
                assert!(
                    progress.revision >= self.progress.revision,
                    "revision went back from {} to {}",
                    self.progress.revision,
                    progress.revision
                );
                self.progress = progress;
                if let Some(membership) = membership {
                    self.membership = membership;
                }
                self.reader.publish(progress.revision);
                self.reader.publish_time(self.cluster_meta.time_ms);
                self.reader.publish_format(self.cluster_meta.format);
                self.reader.publish_restrictions(&self.in_memory.restrictions);
                Ok(())
            }
            Err(error) => {
                outcomes.truncate(outcomes_before);
                self.failed = true;
                Err(error)
            }
        }
    }

    /// The last entry whose effects are durable. The log may be truncated up to this entry and no
    /// further.
    pub fn flushed(&self) -> Result<LogPosition, StateError> {
        self.reader.flushed()
    }

    /// Makes everything applied durable; with `wait` false, only starts the flush.
    /// [`StateReader::flush`] does the same from another thread.
    pub fn flush(&mut self, wait: bool) -> Result<(), StateError> {
        self.reader.flush(wait)
    }

    pub(super) fn leases(&self) -> &Leases {
        &self.in_memory.leases
    }

    fn write_run(
        &mut self,
        entries: &[Entry],
        outcomes: &mut Vec<AppliedEntry>,
    ) -> Result<(Progress, Option<Membership>), StateError> {
        let StateMachine {
            reader,
            progress,
            cluster_meta,
            in_memory,
            audit,
            format_max,
            bounds,
            thresholds,
            rewritten_bytes,
            work,
            ..
        } = self;
        let ((entries, attestation), outcomes_before) = (Audit::begin_run(reader, entries)?, outcomes.len());
        let decoded = DecodedRun::decode(entries, *format_max)?;
        let mut run = Run::start(reader, *progress, *cluster_meta, in_memory, *bounds, *thresholds, &decoded)?;
        *run.recorded() = reader.handover().begin_run();
        run.apply(&decoded, outcomes)?;
        audit.extend(progress, &entries[..outcomes.len() - outcomes_before], attestation, run.batch());
        // Publish before the write: a reader that sees the written rows must be checked against the
        // permissions that apply to them.
        reader.publish_notes(run.restrictions());
        reader.publish_access(run.access());
        *cluster_meta = run.cluster_meta();
        // Readers must learn of a migration before its keys are written, but may learn of its
        // progress only afterwards.
        if run.has_copied() {
            reader.publish_copy(run.restrictions().copied_revision());
        }
        if run.restrictions().is_incomplete() {
            reader.publish_restrictions(run.restrictions());
        }
        if let Some(revision) = run.large_delete_revision() {
            reader.counts().forget_through(revision - 1);
        }
        reader.counts().publish(run.take_key_events());
        // A replay during a copy has only some of the changes of its revisions.
        if let Some(recorded) = run.recorded().take().filter(|_| !run.has_copied()) {
            reader.handover().push(recorded);
        }
        *rewritten_bytes += run.rewritten_bytes() as u64;
        work.join(run.work());
        // Publish before the write: once the compaction is durable, dead rows may be dropped, and
        // no reader may mistake a dropped row for a missing key.
        reader.publish_compacted(cluster_meta.compacted);
        Ok(run.finish()?)
    }

    fn assert_entries_follow(&self, entries: &[Entry]) {
        let mut before = self.progress.applied;
        for entry in entries {
            let position = entry.position();
            assert!(
                position.index == before.index.next() && position.term >= before.term,
                "entry {position} does not follow on entry {before}"
            );
            before = position;
        }
    }

    fn load(engine: E) -> Result<Loaded<E>, StateError> {
        let Some(format) = engine.load(Table::Meta, meta::FORMAT)? else {
            return match first_table_with_rows(&engine)? {
                None => Ok(Loaded::Nothing(engine)),
                Some(table) => Err(StateError::DescriptionMissing { table }),
            };
        };
        let format = meta::decode_format(&format)?;
        if !(STATE_FORMAT_OLDEST..=STATE_FORMAT).contains(&format) {
            return Err(StateError::UnknownFormat { found: format, known: STATE_FORMAT });
        }
        let time_ms = engine.load(Table::Meta, meta::TIME)?.map_or(Ok(0), |row| meta::decode_time(&row))?;
        let compacted = meta::decode_u64(meta::COMPACTED, &row(&engine, meta::COMPACTED)?)?;
        let cluster_meta = ClusterMeta { format, time_ms, compacted };
        let progress = Progress::decode(&row(&engine, meta::PROGRESS)?)?;
        let membership = match engine.load(Table::Meta, meta::MEMBERSHIP)? {
            Some(applied) => meta::decode_membership(meta::MEMBERSHIP, &applied)?,
            None => meta::decode_membership(meta::BOOTSTRAP, &row(&engine, meta::BOOTSTRAP)?)?,
        };
        let cluster = meta::decode_cluster(&row(&engine, meta::CLUSTER)?)?;
        let access = AccessControl::new(Access::load(&engine, Rules::of(format))?);
        let current = access.current.clone();
        let restrictions = Arc::new(Restrictions::load(&engine)?);
        let settings = engine.load(Table::Meta, meta::SETTINGS)?.map(|row| meta::decode_settings(&row));
        let settings = Arc::new(settings.transpose()?.unwrap_or_default());
        let in_memory = InMemory {
            leases: Leases::load(&engine)?,
            sessions: Sessions::load(&engine)?,
            access,
            restrictions,
            settings,
            times: Times::load(&engine)?,
        };
        let reader = StateReader::new(engine, progress.revision, cluster_meta, current);
        reader.publish_restrictions(&in_memory.restrictions);
        *reader.usage().lock() = Usage::load(reader.engine(), in_memory.leases.len())?;
        // An engine does not remember which rows it has dropped. Watches rely on that limit, and
        // would mistake missing rows for revisions without changes.
        reader.release()?;
        Ok(Loaded::State(Box::new(StateMachine {
            audit: Audit::load(&reader, &membership)?,
            reader,
            cluster,
            membership,
            progress,
            cluster_meta,
            in_memory,
            format_max: STATE_FORMAT,
            bounds: RunBounds::default(),
            thresholds: Thresholds::default(),
            rewritten_bytes: 0,
            work: Work::default(),
            failed: false,
        })))
    }
}

impl StateMachine<RocksEngine> {
    /// Writes a copy of the state into `directory`: see [`StateReader::checkpoint`].
    pub fn checkpoint(&self, directory: &Path) -> Result<LogPosition, StateError> {
        self.reader.checkpoint(directory)
    }

    /// Returns the database's statistics.
    pub fn statistics(&self) -> Result<RocksStatistics, EngineError> {
        self.reader.statistics()
    }
}

enum Loaded<E: Engine> {
    State(Box<StateMachine<E>>),
    Nothing(E),
}

/// Writes the initial contents of a new state, durably.
fn set_up<E: Engine>(engine: &E, bootstrap: &Bootstrap) -> Result<(), EngineError> {
    let mut batch = engine.batch(1024);
    batch.put(Table::Meta, meta::FORMAT, &STATE_FORMAT_OLDEST.to_be_bytes());
    batch.put(Table::Meta, meta::CLUSTER, bootstrap.cluster.as_bytes());
    batch.put(Table::Meta, meta::BOOTSTRAP, &bootstrap.membership.encode());
    batch.put(Table::Meta, meta::PROGRESS, &Progress::EMPTY.encode());
    batch.put(Table::Meta, meta::COMPACTED, &0u64.to_be_bytes());
    engine.write(batch)?;
    engine.flush(true)
}

fn row<E: Engine>(engine: &E, key: &[u8]) -> Result<Bytes, StateError> {
    let row = engine.load(Table::Meta, key)?;
    Ok(row.ok_or_else(|| CorruptRow::new(Table::Meta, key, LayoutError::Missing))?)
}

fn first_table_with_rows<E: Engine>(engine: &E) -> Result<Option<Table>, EngineError> {
    let snapshot = engine.snapshot();
    for table in Table::ALL {
        let mut cursor = snapshot.cursor(table, b"", None);
        cursor.seek_first();
        if cursor.item().is_some() {
            return Ok(Some(table));
        }
        cursor.check()?;
    }
    Ok(None)
}
