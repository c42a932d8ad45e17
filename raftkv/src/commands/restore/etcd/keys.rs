//! Copies the keys of the first revision, replays the later revisions, and creates the leases.
//!
//! A copy needs its keys in ascending order, but the snapshot has them in the order of their revisions.
//! A temporary database therefore sorts them. It holds only the location of each key's latest put, so
//! neither the keys nor the values have to fit in memory.

use super::Input;
use super::steps::{CANNOT_WRITE, Steps, expect_applied};
use super::survey::{REVISION_BYTES_MAX, Survey, size};
use crate::commands::{Failure, progress_bar};
use anyhow::Context;
use backup::EtcdChange;
use protocol::formats::counted;
use protocol::kv::{LEASE_TTL_MAX, milliseconds};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use storage::payload::{CopiedLeases, CopiedPair, MigrationStep};
use storage::state::{Batch, Cursor, Engine, Outcome, RocksEngine, RocksOptions, Snapshot, Table};

/// The usual [`size`] of a step.
const STEP_BYTES: usize = 1 << 20;
const STEP_LEASES_MAX: usize = 10_000;
/// etcd does not limit the keys of a lease, so its leases get the highest `lease_keys_max` that can be set.
const LEASE_KEYS_MAX: u32 = 100_000;
/// RocksDB compactions drop no rows of this table.
const SORTED: Table = Table::Meta;

/// Restores keys and leases, with a temporary database at `scratch`. Returns notes for the operator.
pub(super) fn restore(
    input: &Input,
    survey: &Survey,
    steps: &mut Steps,
    scratch: &Path,
) -> Result<Vec<String>, Failure> {
    let mut keys = Keys { input, survey, steps, scratch, ended: BTreeSet::new(), ended_max: STEP_LEASES_MAX };
    let mut start = survey.obstacle.clone().map(|cause| (survey.first, cause));
    keys.copy(survey.first)?;
    if !keys.replay()? {
        let cause = format!("revision {} does not fit the keys before it", keys.steps.revision() + 1);
        start = Some((survey.latest, cause));
        // Another attempt with history could fail in the same way, any number of times.
        keys.copy(survey.latest)?;
    }
    keys.create_leases()?;
    keys.remove_ended_leases()?;

    let mut notes = Vec::new();
    notes.extend(start.map(|(first, cause)| {
        format!(
            "warning: the history starts at revision {first}, because {cause}. Earlier revisions count as compacted."
        )
    }));
    if let Some(id) = keys.ended.first() {
        let leases = counted(keys.ended.len() as u64, "lease");
        notes.push(format!(
            "warning: keys are attached to {leases} that etcd no longer had, such as {id:x}. As in etcd, these keys do not \
             expire. To delete them, revoke the lease."
        ));
    }
    if survey.negative_leases > 0 {
        let leases = counted(survey.negative_leases, "lease");
        notes.push(format!("warning: left out {leases} without keys, because raftkv does not support negative IDs."));
    }
    Ok(notes)
}

struct Keys<'a> {
    input: &'a Input,
    survey: &'a Survey,
    steps: &'a mut Steps,
    scratch: &'a Path,
    /// The leases that the state has only because a key of the history names them.
    ended: BTreeSet<u64>,
    /// The size of `ended` at which the leases without keys are removed.
    ended_max: usize,
}

impl Keys<'_> {
    /// Makes the state equal to etcd's state at this revision, and discards all earlier history.
    fn copy(&mut self, revision: u64) -> Result<(), Failure> {
        self.steps.apply(MigrationStep::StartCopy { revision })?;
        let sorted = RocksEngine::create(self.scratch, &RocksOptions::SMALL).context(CANNOT_WRITE)?;
        let (bytes, last_changes) = self.sort(&sorted, revision)?;
        self.copy_sorted(&sorted, bytes)?;
        drop(sorted);
        fs::remove_dir_all(self.scratch).with_context(|| format!("cannot remove {}", self.scratch.display()))?;
        // If this step is left out or refused, a watch at this revision gets a compaction error.
        if !last_changes.is_empty() {
            self.steps.attempt(MigrationStep::CopyChanges { changes: pairs(&last_changes) })?;
        }
        Ok(())
    }

    /// Records the location of each key that exists at this revision. Returns an upper bound on the size of
    /// these keys and their values, and the changes of the revision itself unless they are too large.
    fn sort(&self, sorted: &RocksEngine, revision: u64) -> Result<(u64, Vec<EtcdChange>), Failure> {
        let bar = self.input.progress("sorting");
        let mut changes = self.input.checked(self.input.snapshot.changes())?;
        let mut batch = sorted.batch(STEP_BYTES);
        let mut batch_bytes = 0;
        let mut bytes = 0;
        let mut last_changes = Vec::new();
        let mut last_bytes = 0;
        while let Some((mut change, location)) = self.input.checked(changes.read())?
            && change.mod_revision <= revision
        {
            bar.set_position(changes.position());
            if change.key.is_empty() {
                continue;
            }
            match change.version {
                0 => batch.delete(SORTED, &change.key),
                _ => batch.put(SORTED, &change.key, &location),
            }
            bytes += (change.key.len() + change.value.len()) as u64;
            change.value = Vec::new();
            batch_bytes += size(&change);
            if batch_bytes >= STEP_BYTES {
                sorted.write(std::mem::replace(&mut batch, sorted.batch(STEP_BYTES))).context(CANNOT_WRITE)?;
                batch_bytes = 0;
            }
            if change.mod_revision == revision {
                last_bytes += size(&change);
                if last_bytes <= REVISION_BYTES_MAX { last_changes.push(change) } else { last_changes.clear() }
            }
        }
        sorted.write(batch).context(CANNOT_WRITE)?;
        Ok((bytes, last_changes))
    }

    fn copy_sorted(&mut self, sorted: &RocksEngine, bytes: u64) -> Result<(), Failure> {
        let bar = progress_bar(bytes).with_message("copying");
        let snapshot = sorted.snapshot().in_bulk();
        let mut cursor = snapshot.cursor(SORTED, b"", None);
        let mut puts = Vec::new();
        let mut step_bytes = 0;
        cursor.seek_first();
        while let Some((key, location)) = cursor.item() {
            if step_bytes >= STEP_BYTES {
                self.copy_step(&std::mem::take(&mut puts), Some(key))?;
                step_bytes = 0;
            }
            let location = location.try_into().expect("every row holds a location");
            let put = self.input.checked(self.input.snapshot.put_at(location))?;
            bar.inc((put.key.len() + put.value.len()) as u64);
            step_bytes += size(&put);
            puts.push(put);
            cursor.next();
        }
        cursor.check().context(CANNOT_WRITE)?;
        self.copy_step(&puts, None)
    }

    /// Replaces the keys up to `end`. The copy is complete if there is no end.
    fn copy_step(&mut self, mut puts: &[EtcdChange], end: Option<&[u8]>) -> Result<(), Failure> {
        loop {
            let leases = self.leases_of(puts);
            let outcome = self.steps.attempt(MigrationStep::Copy { end, pairs: pairs(puts), leases })?;
            if let Outcome::LeaseFull { id, keys_max } = outcome {
                let cause = format!("lease {id:x} has more than {keys_max} keys, which no cluster allows");
                return Err(self.input.unfit(&cause, "revoke that lease, compact that etcd"));
            }
            expect_applied(&outcome)?;
            // A step ends early if it has to remove very many keys of an earlier copy.
            let restrictions = self.steps.reader().restrictions();
            let next_key = &restrictions.migration.as_ref().expect("the migration is claimed").next_key;
            if next_key == end.unwrap_or_default() {
                return Ok(());
            }
            puts = &puts[puts.partition_point(|put| put.key[..] < next_key[..])..];
        }
    }

    /// Applies the revisions after the copy. Returns `false` if one of them does not fit the state.
    fn replay(&mut self) -> Result<bool, Failure> {
        let Survey { first, latest, .. } = *self.survey;
        if first == latest {
            return Ok(true);
        }
        let input = self.input;
        let bar = input.progress("replaying");
        let mut changes = input.checked(input.snapshot.changes())?;
        let mut pending: Vec<EtcdChange> = Vec::new();
        let mut step_bytes = 0;
        while let Some((change, _)) = input.checked(changes.read())? {
            bar.set_position(changes.position());
            if change.mod_revision <= first || change.key.is_empty() {
                continue;
            }
            if step_bytes >= STEP_BYTES && pending.last().is_some_and(|last| last.mod_revision < change.mod_revision) {
                if !self.replay_step(&std::mem::take(&mut pending), change.mod_revision - 1)? {
                    return Ok(false);
                }
                step_bytes = 0;
            }
            step_bytes += size(&change);
            pending.push(change);
        }
        self.replay_step(&pending, latest)
    }

    fn replay_step(&mut self, changes: &[EtcdChange], through: u64) -> Result<bool, Failure> {
        let leases = self.leases_of(changes);
        self.steps.apply(MigrationStep::Replay { changes: pairs(changes), through, leases })?;
        // A long history can name far more leases than fit in memory.
        if self.ended.len() >= self.ended_max {
            self.remove_ended_leases()?;
        }
        Ok(self.steps.revision() == through)
    }

    /// Returns the leases that must exist before these keys are written.
    fn leases_of(&mut self, changes: &[EtcdChange]) -> CopiedLeases {
        let ids: BTreeSet<u64> = pairs(changes).iter().map(|pair| pair.lease).filter(|id| *id != 0).collect();
        self.ended.extend(ids.iter().filter(|id| !self.survey.leases.contains_key(id)));
        self.leases(ids)
    }

    fn leases(&self, ids: impl IntoIterator<Item = u64>) -> CopiedLeases {
        // etcd keeps a key forever if its lease is missing.
        let ttl_ms = |id| milliseconds(self.survey.leases.get(&id).copied().unwrap_or(LEASE_TTL_MAX));
        CopiedLeases { leases: ids.into_iter().map(|id| (id, ttl_ms(id))).collect(), keys_max: LEASE_KEYS_MAX }
    }

    /// Creates all leases of the snapshot, including those without keys.
    fn create_leases(&mut self) -> Result<(), Failure> {
        let ids: Vec<u64> = self.survey.leases.keys().copied().collect();
        for ids in ids.chunks(STEP_LEASES_MAX) {
            let leases = self.leases(ids.iter().copied());
            self.steps.apply(MigrationStep::UpdateLeases { leases, removed: Vec::new() })?;
        }
        Ok(())
    }

    /// Removes the leases that etcd no longer had, unless they still have keys.
    fn remove_ended_leases(&mut self) -> Result<(), Failure> {
        let ids: Vec<u64> = std::mem::take(&mut self.ended).into_iter().collect();
        for ids in ids.chunks(STEP_LEASES_MAX) {
            self.steps.apply(MigrationStep::UpdateLeases { leases: self.leases([]), removed: ids.to_vec() })?;
        }
        let reader = self.steps.reader();
        for id in ids {
            self.ended.extend(reader.lease(id).context(CANNOT_WRITE)?.map(|lease| lease.id));
        }
        // The doubling keeps the total work linear, however many of these leases stay.
        self.ended_max = STEP_LEASES_MAX.max(2 * self.ended.len());
        Ok(())
    }
}

fn pairs(changes: &[EtcdChange]) -> Vec<CopiedPair<'_>> {
    changes.iter().map(pair).collect()
}

fn pair(change: &EtcdChange) -> CopiedPair<'_> {
    let EtcdChange { create_revision, mod_revision, version, lease, .. } = *change;
    CopiedPair {
        key: &change.key,
        value: &change.value,
        create_revision,
        mod_revision,
        version,
        lease: lease.cast_unsigned(),
    }
}
