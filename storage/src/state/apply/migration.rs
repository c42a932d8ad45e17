//! The steps of a migration from etcd (`docs/decisions/0022-migration.md`).
//!
//! A *copy* makes the state equal to etcd's state at one revision. It is the only operation that
//! changes keys without creating a revision, so nobody may rely on reads until it is complete. A
//! *replay* applies etcd's later revisions like ordinary writes, and checks that each key ends up
//! with the same metadata as in etcd.
//!
//! Each step names its number and the process that owns the migration. A step that is delayed or
//! repeated, or that comes from a replaced process, therefore has no effect.

use super::Run;
use super::change::{Change, Stop};
use super::overlay::{self, Slot, SlotValue};
use crate::payload::{CopiedLeases, CopiedPair, KeyRange, LeaseBinding, MigrationCommand, MigrationStep, Put};
use crate::state::engine::Engine;
use crate::state::error::StateError;
use crate::state::outcome::Outcome;
use crate::state::range::Pair;
use crate::state::read::walk::At;
use crate::state::tables::cut_over::CutOverStage;
use crate::state::tables::layout::{ChangeKind, RecordHeader};
use crate::state::tables::meta;
use crate::state::tables::restrictions::{COPIED_CHANGES, MIGRATION, Migration, MigrationPhase};
use bytes::Bytes;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

/// How the state differs from the keys in a step of a copy.
#[derive(Default)]
struct Differences {
    /// The keys that etcd does not have.
    removed: Vec<Vec<u8>>,
    /// The positions of the step's keys that the state already has.
    unchanged: BTreeSet<usize>,
    /// The first key that was not examined, if the step ends early.
    early_end: Option<Bytes>,
}

impl<'a, E: Engine> Run<'a, E> {
    pub(super) fn migrate(&mut self, command: &MigrationCommand<'a>) -> Result<(), Stop> {
        match command {
            MigrationCommand::Claim { source, owner } => self.claim_migration(*source, *owner),
            MigrationCommand::Step { owner, number, step } => self.apply_step(*owner, *number, step),
            MigrationCommand::CutOver { attempt, step } => self.cut_over(*attempt, *step),
            MigrationCommand::ChangeNotes(changes) => self.change_notes(changes),
        }
    }

    fn claim_migration(&mut self, source: u64, owner: u64) -> Result<(), Stop> {
        let migration = match self.restrictions.migration.clone() {
            Some(unfinished) if unfinished.phase != MigrationPhase::Finished => {
                require(unfinished.source == source)?;
                Migration { owner, ..unfinished }
            }
            finished => {
                let mut has_keys = false;
                self.visit_range(KeyRange::ALL, &mut |_| {
                    has_keys = true;
                    ControlFlow::Break(())
                })?;
                // A delayed copy of the first claim must not close the state again.
                let is_repeated = finished.as_ref().is_some_and(|finished| finished.owner == owner);
                require(!has_keys && self.leases.is_empty() && !is_repeated)?;
                let (steps, copied_revision) = finished.map_or((0, 0), |it| (it.steps, it.copied_revision));
                Migration {
                    phase: MigrationPhase::Claimed,
                    source,
                    owner,
                    steps,
                    copied_revision,
                    next_key: Bytes::new(),
                }
            }
        };
        // A repeated claim of the owner must not abandon its own attempt.
        if self.restrictions.migration.as_ref() != Some(&migration) {
            self.hand_over_cut_over()?;
        }
        self.write_migration(migration);
        Ok(())
    }

    fn apply_step(&mut self, owner: u64, number: u64, step: &MigrationStep<'a>) -> Result<(), Stop> {
        let migration = self.restrictions.migration.clone().filter(|it| it.owner == owner && it.steps == number);
        let mut migration = migration.ok_or(Outcome::MigrationRefused)?;
        let phase = migration.phase;
        let stage = self.restrictions.cut_over.stage;
        require(phase != MigrationPhase::Finished && stage != CutOverStage::Sealed)?;
        match step {
            MigrationStep::StartCopy { revision } => self.start_copy(&mut migration, *revision)?,
            MigrationStep::Copy { end, pairs, leases } => {
                require(phase == MigrationPhase::Copying)?;
                self.stage_leases(leases);
                match self.copy(KeyRange { start: &migration.next_key, end: *end }, pairs)? {
                    Some(next_key) => migration.next_key = next_key,
                    None => (migration.phase, migration.next_key) = (MigrationPhase::Following, Bytes::new()),
                }
            }
            MigrationStep::Replay { changes, through, leases } => {
                require(phase == MigrationPhase::Following && i64::try_from(*through).is_ok())?;
                self.stage_leases(leases);
                self.commit()?;
                self.replay(changes, *through)?;
            }
            MigrationStep::ReplayInCopy { changes, through, leases } => {
                let are_copied = changes.iter().all(|change| change.key < migration.next_key);
                require(phase == MigrationPhase::Copying && are_copied && i64::try_from(*through).is_ok())?;
                self.stage_leases(leases);
                self.commit()?;
                self.replay(changes, *through)?;
                self.copy_at_latest(&mut migration);
            }
            MigrationStep::CopyChanges { changes } => {
                require(phase == MigrationPhase::Following && migration.copied_revision == self.progress.revision)?;
                self.copy_changes(changes)?;
            }
            MigrationStep::UpdateLeases { leases, removed } => {
                self.stage_leases(leases);
                for id in removed {
                    if self.leases.lease(*id).is_some_and(|lease| lease.keys == 0) {
                        self.leases.end(*id);
                    }
                }
            }
            MigrationStep::Finish => {
                require(phase == MigrationPhase::Following && stage == CutOverStage::NotBegun)?;
                self.leases.keep_all_alive(self.cluster_meta.time_ms);
                migration.phase = MigrationPhase::Finished;
            }
        }
        self.write_migration(Migration { steps: number + 1, ..migration });
        Ok(())
    }

    pub(super) fn write_migration(&mut self, migration: Migration) {
        if migration.phase == MigrationPhase::Finished {
            let revision = self.progress.revision;
            self.change_past(|past| past.migrated_through = revision);
        }
        self.writer.meta(MIGRATION, &migration.encode());
        Arc::make_mut(self.restrictions).migration = Some(migration);
    }

    fn start_copy(&mut self, migration: &mut Migration, revision: u64) -> Result<(), Stop> {
        // A watcher that has seen the current revision would miss keys that are copied at the same
        // revision. No key can be copied at revision 1.
        let is_later = revision > self.progress.revision || (revision, self.progress.revision) == (1, 1);
        require(is_later && i64::try_from(revision).is_ok())?;
        self.progress.revision = revision;
        self.copy_at_latest(migration);
        migration.next_key.clear();
        Ok(())
    }

    /// Makes the latest revision the revision of the copy, and compacts all history before it.
    fn copy_at_latest(&mut self, migration: &mut Migration) {
        let revision = self.progress.revision;
        self.has_copied = true;
        if revision > 1 {
            self.cluster_meta.compacted = revision;
            self.writer.meta(meta::COMPACTED, &revision.to_be_bytes());
            self.change_past(|past| past.record_compaction(revision, None));
        }
        (migration.phase, migration.copied_revision) = (MigrationPhase::Copying, revision);
    }

    /// Lists the changes of the latest revision, whose result the state already has.
    fn copy_changes(&mut self, changes: &[CopiedPair<'a>]) -> Result<(), Stop> {
        let revision = self.progress.revision;
        require(self.restrictions.copied_changes != revision)?;
        let mut keys = BTreeSet::new();
        for change in changes {
            self.load_named(change.key)?;
            let stored = self.overlay.slot(change.key).map(|slot| slot.header);
            let is_result = stored == (change.version != 0).then(|| header(change));
            require(change.mod_revision == revision && is_result && keys.insert(change.key))?;
        }
        for (number, change) in (0..).zip(changes) {
            let kind = if change.version == 0 { ChangeKind::Delete } else { ChangeKind::Put };
            self.writer.event(kind, change.key, revision, number);
        }
        self.writer.meta(COPIED_CHANGES, &revision.to_be_bytes());
        Arc::make_mut(self.restrictions).copied_changes = revision;
        Ok(())
    }

    fn stage_leases(&mut self, leases: &CopiedLeases) {
        for (id, ttl_ms) in &leases.leases {
            self.leases.copy(*id, *ttl_ms, leases.keys_max, self.cluster_meta.time_ms);
        }
    }

    /// Replaces the keys of a range. Returns the next key to copy, or `None` if the copy is complete.
    fn copy(&mut self, range: KeyRange<'_>, pairs: &[CopiedPair<'a>]) -> Result<Option<Bytes>, Stop> {
        let is_valid = |pair: &CopiedPair<'_>| {
            range.contains(pair.key)
                && (2..=pair.mod_revision).contains(&pair.create_revision)
                && pair.mod_revision <= self.progress.revision
                && (1..=pair.mod_revision).contains(&pair.version)
        };
        require(!range.is_empty() && pairs.iter().all(is_valid) && pairs.is_sorted_by(|a, b| a.key < b.key))?;
        let Differences { removed, unchanged, early_end } = self.differences(range, pairs)?;
        for key in removed {
            if !self.overlay.knows(&key) {
                self.load(&[&key], |overlay, key, record| overlay.learn(key.to_vec(), record))?;
            }
            self.stage_delete(Cow::Owned(key), false)?;
        }
        let examined = pairs.iter().take_while(|pair| early_end.as_ref().is_none_or(|end| pair.key < end));
        for (_, pair) in examined.enumerate().filter(|(position, _)| !unchanged.contains(position)) {
            self.load_named(pair.key)?;
            let old_lease = self.overlay.slot(pair.key).map_or(0, |old| old.header.lease);
            self.leases.rebind(old_lease, binding(pair), self.cluster_meta.time_ms)?;
            let new = Some(Slot { header: header(pair), value: SlotValue::Logged(pair.value) });
            let old = std::mem::replace(self.overlay.slot_mut(pair.key), new.clone());
            self.stage(Change { key: Cow::Borrowed(pair.key), old, new });
        }
        self.has_copied = true;
        self.commit_as_copy()?;
        Ok(early_end.or_else(|| range.end.map(Bytes::copy_from_slice)))
    }

    fn differences(&self, range: KeyRange<'_>, pairs: &[CopiedPair<'_>]) -> Result<Differences, StateError> {
        let mut found = Differences::default();
        self.visit_range(range, &mut |stored| {
            match pairs.binary_search_by_key(&stored.key, |pair| pair.key) {
                Ok(position) if (header(&pairs[position]), pairs[position].value) == (stored.header, stored.value) => {
                    found.unchanged.insert(position);
                }
                Ok(_) => {}
                Err(_) if found.removed.len() < self.thresholds.removed_keys_max => {
                    found.removed.push(stored.key.to_vec())
                }
                Err(_) => {
                    found.early_end = Some(Bytes::copy_from_slice(stored.key));
                    return ControlFlow::Break(());
                }
            }
            ControlFlow::Continue(())
        })?;
        Ok(found)
    }

    /// Unlike `visit_now`, this does not expect the key of a single-key range to be loaded.
    fn visit_range(
        &self,
        range: KeyRange<'_>,
        visit: &mut dyn FnMut(Pair<'_>) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        let known = self.overlay.range(range).map(|(key, slot)| (&key[..], slot));
        overlay::merge(self.engine, range, At::Latest, known, visit).map(drop)
    }

    /// Commits one revision after the other, until one of them does not fit the state.
    fn replay(&mut self, changes: &[CopiedPair<'a>], through: u64) -> Result<(), StateError> {
        for revision in changes.chunk_by(|a, b| a.mod_revision == b.mod_revision) {
            let previous = revision[0].mod_revision.min(through).saturating_sub(1);
            self.progress.revision = self.progress.revision.max(previous);
            match self.stage_revision(revision) {
                Ok(()) => self.commit()?,
                Err(Stop::Refused(_)) => {
                    self.roll_back();
                    return Ok(());
                }
                Err(Stop::Failed(error)) => return Err(error),
            }
        }
        self.progress.revision = self.progress.revision.max(through);
        Ok(())
    }

    fn stage_revision(&mut self, changes: &[CopiedPair<'a>]) -> Result<(), Stop> {
        let mut keys = BTreeSet::new();
        for change in changes {
            require(change.mod_revision == self.progress.revision + 1 && keys.insert(change.key))?;
            self.load_named(change.key)?;
            if change.version == 0 {
                let existed = self.stage_delete(Cow::Borrowed(change.key), false)?.is_some();
                require(existed)?;
            } else {
                self.stage_put(&Put { lease: binding(change), ..Put::new(change.key, change.value) })?;
                require(self.overlay.slot(change.key).is_some_and(|slot| slot.header == header(change)))?;
            }
        }
        Ok(())
    }
}

/// Refuses the current command unless its precondition holds.
pub(super) fn require(holds: bool) -> Result<(), Stop> {
    if holds { Ok(()) } else { Err(Outcome::MigrationRefused.into()) }
}

fn header(pair: &CopiedPair<'_>) -> RecordHeader {
    let CopiedPair { mod_revision, create_revision, version, lease, .. } = *pair;
    RecordHeader { mod_revision, create_revision, version, lease }
}

fn binding(pair: &CopiedPair<'_>) -> LeaseBinding {
    if pair.lease == 0 { LeaseBinding::None } else { LeaseBinding::Lease(pair.lease) }
}
