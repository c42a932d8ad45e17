//! A migration from etcd, in the simplest possible form: the state is saved before each command, and
//! restored if the command is refused.

use super::{Change, Model, Refusal};
use bytes::Bytes;
use storage::payload::{
    CopiedLeases, CopiedPair, CutOverStep, KeyRange, LeaseBinding, MigrationCommand, MigrationStep, Put,
};
use storage::state::CutOverStage::{self, Abandoned, Begun, Complete, NotBegun, Opened, Sealed};
use storage::state::MigrationPhase::{self, Claimed, Copying, Finished, Following};
use storage::state::{KeyValue, Outcome};

/// The progress of a migration and of its cut-over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Migration {
    pub(crate) phase: MigrationPhase,
    pub(crate) source: u64,
    pub(crate) owner: u64,
    pub(crate) steps: u64,
    pub(crate) copied_revision: u64,
    /// The copied revision whose own changes were copied too.
    pub(crate) copied_changes: u64,
    pub(crate) next_key: Bytes,
    pub(crate) stage: CutOverStage,
    pub(crate) attempt: u64,
}

fn require(holds: bool) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(Outcome::MigrationRefused) }
}

impl Model {
    pub(super) fn migrate(&mut self, command: &MigrationCommand<'_>) -> Result<Outcome, Refusal> {
        let saved = (self.keys.clone(), self.hidden_changes.clone(), self.restrictions.clone());
        let known = self.restrictions.migration.clone();
        let started = || known.clone().ok_or(Outcome::MigrationRefused);
        let migration = match command {
            MigrationCommand::Claim { source, owner } => self.claim(known.clone(), *source, *owner),
            MigrationCommand::Step { owner, number, step } => started().and_then(|migration| {
                require((migration.owner, migration.steps) == (*owner, *number))?;
                require(migration.phase != Finished && migration.stage != Sealed)?;
                self.step(Migration { steps: number + 1, ..migration }, step)
            }),
            MigrationCommand::CutOver { attempt, step } => started().and_then(|it| self.cut_over(it, *attempt, *step)),
            MigrationCommand::ChangeNotes(changes) => self.change_notes(changes).and_then(|()| started()),
        };
        match migration {
            Ok(migration) => self.restrictions.migration = Some(migration),
            Err(refusal) => {
                (self.keys, self.hidden_changes, self.restrictions) = saved;
                return Err(refusal);
            }
        }
        Ok(Outcome::Migrated)
    }

    fn claim(&self, known: Option<Migration>, source: u64, owner: u64) -> Result<Migration, Refusal> {
        if let Some(known) = known.clone().filter(|known| known.phase != Finished) {
            require(known.source == source && (known.owner == owner || known.stage != Sealed))?;
            let stage = if known.owner != owner && known.stage == Begun { Abandoned } else { known.stage };
            return Ok(Migration { owner, stage, ..known });
        }
        require(self.pairs(KeyRange::ALL).is_empty() && self.leases.all().is_empty())?;
        require(known.as_ref().is_none_or(|known| known.owner != owner))?;
        let next_key = Bytes::new();
        Ok(match known {
            Some(known) => {
                let stage = if known.stage == Abandoned { Abandoned } else { NotBegun };
                Migration { phase: Claimed, source, owner, next_key, stage, ..known }
            }
            None => Migration {
                phase: Claimed,
                source,
                owner,
                steps: 0,
                copied_revision: 0,
                copied_changes: 0,
                next_key,
                stage: NotBegun,
                attempt: 0,
            },
        })
    }

    fn step(&mut self, mut migration: Migration, step: &MigrationStep<'_>) -> Result<Migration, Refusal> {
        match step {
            MigrationStep::StartCopy { revision } => {
                require(*revision > self.revision || (*revision, self.revision) == (1, 1))?;
                self.revision = *revision;
                migration.next_key.clear();
                self.begin_copy(&mut migration);
            }
            MigrationStep::Copy { end, pairs, leases } => {
                require(migration.phase == Copying)?;
                self.copy_leases(leases);
                let next_key = self.copy(KeyRange { start: &migration.next_key, end: *end }, pairs)?;
                migration.phase = if next_key.is_some() { Copying } else { Following };
                migration.next_key = next_key.unwrap_or_default();
            }
            MigrationStep::Replay { changes, through, leases } => {
                require(migration.phase == Following)?;
                self.copy_leases(leases);
                self.replay(changes, *through);
            }
            MigrationStep::ReplayInCopy { changes, through, leases } => {
                require(migration.phase == Copying && changes.iter().all(|change| change.key < migration.next_key))?;
                self.copy_leases(leases);
                self.replay(changes, *through);
                self.begin_copy(&mut migration);
            }
            MigrationStep::CopyChanges { changes } => {
                require(migration.phase == Following && migration.copied_revision == self.revision)?;
                require(migration.copied_changes != self.revision)?;
                self.copy_changes(changes)?;
                migration.copied_changes = self.revision;
            }
            MigrationStep::UpdateLeases { leases, removed } => {
                self.copy_leases(leases);
                for id in removed {
                    if self.leases.keys(*id).is_empty() {
                        let _existed = self.leases.end(*id);
                    }
                }
            }
            MigrationStep::Finish => {
                require(migration.phase == Following && migration.stage == NotBegun)?;
                self.leases.hold_all();
                self.leases.release(self.time_ms);
                migration.phase = Finished;
            }
        }
        Ok(migration)
    }

    fn begin_copy(&mut self, migration: &mut Migration) {
        if self.revision > 1 {
            self.compacted = self.revision;
        }
        migration.phase = Copying;
        migration.copied_revision = self.revision;
    }

    fn copy_leases(&mut self, leases: &CopiedLeases) {
        for (id, ttl_ms) in &leases.leases {
            self.leases.copy(*id, *ttl_ms, leases.keys_max, self.time_ms);
        }
    }

    /// Replaces the keys of a range without a new revision. Returns the next key to copy.
    fn copy(&mut self, range: KeyRange<'_>, pairs: &[CopiedPair<'_>]) -> Result<Option<Bytes>, Refusal> {
        require(!range.is_empty() && pairs.is_sorted_by(|a, b| a.key < b.key))?;
        require(pairs.iter().all(|pair| range.contains(pair.key) && pair.mod_revision <= self.revision))?;
        let mut removed = self.pairs(range);
        removed.retain(|stored| pairs.iter().all(|pair| pair.key != stored.key));
        let early_end = removed.get(self.thresholds.removed_keys_max).map(|stored| stored.key.clone());
        for stored in removed.into_iter().take(self.thresholds.removed_keys_max) {
            self.leases.unbind(&stored.key, stored.lease);
            self.replace(stored.key, self.revision, None);
        }
        for pair in pairs.iter().filter(|pair| early_end.as_ref().is_none_or(|end| pair.key < end)) {
            let (key, copied) = (Bytes::copy_from_slice(pair.key), value_of(pair));
            if self.latest(&key) != copied.as_ref() {
                let old_lease = self.latest(&key).map_or(0, |stored| stored.lease);
                self.leases.bind(&key, old_lease, binding(pair), self.time_ms)?;
                self.replace(key, pair.mod_revision, copied);
            }
        }
        Ok(early_end.or(range.end.map(Bytes::copy_from_slice)))
    }

    /// Sets a key to the result of a change that etcd has made at `revision`.
    fn replace(&mut self, key: Bytes, revision: u64, now: Option<KeyValue>) {
        self.keys.entry(key.clone()).or_default().push((self.revision, now.clone()));
        self.hidden_changes.push(Change { revision, key, now, before: None });
    }

    fn copy_changes(&mut self, changes: &[CopiedPair<'_>]) -> Result<(), Refusal> {
        let revision = self.revision;
        let without_value = |kv: KeyValue| KeyValue { value: Bytes::new(), ..kv };
        for change in changes {
            let stored = self.latest(change.key).cloned().map(without_value);
            require(change.mod_revision == revision && stored == value_of(change).map(without_value))?;
        }
        self.hidden_changes.retain(|hidden| hidden.revision != revision);
        // A replay during the copy may have listed a part of these changes already.
        self.changes.retain(|change| change.revision != revision);
        for change in changes {
            let (key, now) = (Bytes::copy_from_slice(change.key), self.latest(change.key).cloned());
            self.changes.push(Change { revision, key, now, before: None });
        }
        Ok(())
    }

    /// Applies whole revisions, until one of them does not have the same result as in etcd.
    fn replay(&mut self, changes: &[CopiedPair<'_>], through: u64) {
        for changes in changes.chunk_by(|a, b| a.mod_revision == b.mod_revision) {
            let revision = changes[0].mod_revision;
            self.revision = self.revision.max(revision.min(through).saturating_sub(1));
            let leases = self.leases.clone();
            if revision != self.revision + 1 || !changes.iter().all(|change| self.replay_change(change)) {
                self.roll_back(self.revision + 1);
                self.leases = leases;
                return;
            }
            self.revision = revision;
        }
        self.revision = self.revision.max(through);
    }

    fn replay_change(&mut self, change: &CopiedPair<'_>) -> bool {
        let Some(expected) = value_of(change) else {
            let Some(stored) = self.latest(change.key).cloned() else { return false };
            self.delete(&[stored], change.mod_revision);
            return true;
        };
        let put = Put { lease: binding(change), ..Put::new(change.key, change.value) };
        self.write(&put, change.mod_revision).is_ok() && self.latest(change.key) == Some(&expected)
    }

    fn cut_over(&mut self, migration: Migration, attempt: u64, step: CutOverStep) -> Result<Migration, Refusal> {
        let is_next = matches!(step, CutOverStep::Begin { .. });
        require(attempt == migration.attempt + u64::from(is_next))?;
        let (stage, phase) = match (migration.phase, migration.stage, step) {
            (Following, NotBegun | Abandoned, CutOverStep::Begin { owner }) if owner == migration.owner => {
                (Begun, Following)
            }
            (Following, Begun, CutOverStep::Seal { revision }) if revision == self.revision => (Sealed, Following),
            (phase, Begun, CutOverStep::Abandon { .. })
            | (phase, Sealed, CutOverStep::Abandon { even_if_sealed: true }) => (Abandoned, phase),
            (Following, Sealed, CutOverStep::Open { .. })
            | (Following, Begun | Abandoned, CutOverStep::Open { accepts_loss: true })
            | (Finished, Complete, CutOverStep::HoldLeases) => {
                self.leases.hold_all();
                (Opened, Finished)
            }
            (Finished, Opened, CutOverStep::ReleaseLeases) => {
                self.leases.release(self.time_ms);
                (Complete, Finished)
            }
            _ => return Err(Outcome::MigrationRefused),
        };
        Ok(Migration { phase, stage, attempt, ..migration })
    }

    fn change_notes(&mut self, changes: &[(&[u8], &[u8])]) -> Result<(), Refusal> {
        let notes = &mut self.restrictions.notes;
        notes.extend(changes.iter().map(|(name, value)| (name.to_vec(), Bytes::copy_from_slice(value))));
        notes.retain(|_, value| !value.is_empty());
        let bytes: usize = notes.iter().map(|(name, value)| name.len() + value.len()).sum();
        require(self.restrictions.is_migrating() && bytes <= self.thresholds.notes_bytes_max)
    }
}

/// Returns the key's value, or `None` for a deletion.
fn value_of(pair: &CopiedPair<'_>) -> Option<KeyValue> {
    let CopiedPair { key, value, create_revision, mod_revision, version, lease } = *pair;
    let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
    (version != 0).then_some(KeyValue { key, value, create_revision, mod_revision, version, lease })
}

fn binding(pair: &CopiedPair<'_>) -> LeaseBinding {
    if pair.lease == 0 { LeaseBinding::None } else { LeaseBinding::Lease(pair.lease) }
}
