//! Draws the next command of a migration.
//!
//! The choice depends only on the newest committed state, while earlier commands may still be on their
//! way. Many commands therefore arrive too late or twice, and must be refused. `tests/sim/tests/cut_over/` runs
//! the decisions of the real command-line client instead.

use super::Administrator;
use super::etcd::LEASES;
use crate::model::{Migration, Model};
use bytes::Bytes;
use protocol::proto::control::request::Kind;
use protocol::proto::control::{self as wire, cut_over, step};
use storage::payload::KeyRange;
use storage::state::{CutOverStage, MigrationPhase};

const SOURCE: u64 = 7;

impl Administrator {
    pub(super) fn claim(&mut self) -> Kind {
        Kind::Claim(wire::Claim { source: SOURCE, owner: self.random.between(1, 3) })
    }

    pub(crate) fn migration(&mut self, model: &Model) -> Option<Kind> {
        let migration = model.restrictions.migration.as_ref()?;
        if migration.phase == MigrationPhase::Following {
            self.check_copy(model);
        }
        let is_due = self.random.chance(if model.restrictions.is_migrating() { 950 } else { 200 });
        is_due.then(|| self.continue_migration(model, migration))
    }

    fn continue_migration(&mut self, model: &Model, migration: &Migration) -> Kind {
        use cut_over::Kind as CutOver;
        let revision = model.revision();
        let Migration { attempt, owner, .. } = *migration;
        let cut_over = |attempt, kind| Kind::CutOver(wire::CutOver { attempt, kind: Some(kind) });
        match (migration.phase, migration.stage, self.random.below(100)) {
            (MigrationPhase::Finished, _, 0..=19) => cut_over(attempt, CutOver::HoldLeases(wire::Empty {})),
            (MigrationPhase::Finished, _, 20..) => cut_over(attempt, CutOver::ReleaseLeases(wire::Empty {})),
            (_, _, 0..=2) => self.claim(),
            (_, _, 3..=7) => {
                let (name, value) = (format!("note-{}", self.random.below(4)), "v".repeat(self.random.index(3) * 8));
                Kind::ChangeNotes(wire::Notes { notes: [(name, value.into())].into() })
            }
            (_, _, 8..=10) => cut_over(attempt, CutOver::Abandon(self.random.chance(500))),
            (_, _, 11..=12) => cut_over(attempt, CutOver::Open(self.random.chance(500))),
            (_, CutOverStage::Sealed, 30..) => cut_over(attempt, CutOver::Open(false)),
            (MigrationPhase::Following, CutOverStage::Begun, 50..) => cut_over(attempt, CutOver::Seal(revision)),
            (MigrationPhase::Following, _, 88..) => cut_over(attempt + 1, CutOver::Begin(owner)),
            _ => {
                let leases = LEASES.iter().map(|id| wire::Lease { id: *id, ttl_ms: 3_000 }).collect();
                let kind = Some(self.step(migration, revision));
                Kind::Step(wire::Step { owner, number: migration.steps, leases, kind })
            }
        }
    }

    fn step(&mut self, migration: &Migration, revision: u64) -> step::Kind {
        let through = revision + self.random.between(1, 4);
        let mut changes = self.etcd.changes(revision + 1, through);
        match (migration.phase, self.random.below(100)) {
            (MigrationPhase::Claimed, _) | (_, 0..=3) => step::Kind::StartCopy(revision + self.random.between(1, 25)),
            (MigrationPhase::Copying, 4..=19) => {
                changes.retain(|change| change.key < migration.next_key);
                step::Kind::ReplayInCopy(wire::Replay { changes, through })
            }
            (MigrationPhase::Copying, _) => {
                let mut pairs: Vec<wire::Pair> =
                    self.etcd.at(revision).split_off(&migration.next_key).into_values().collect();
                let count = 1 + self.random.index(8);
                let end: Option<Bytes> = pairs.get(count).map(|pair| pair.key.clone());
                pairs.truncate(count);
                step::Kind::Copy(wire::Copy { end, pairs })
            }
            (_, 4..=49) if migration.copied_revision == revision => {
                step::Kind::CopyChanges(wire::Replay { changes: self.etcd.changes(revision, revision), through: 0 })
            }
            (_, 50..=54) => step::Kind::Finish(wire::Empty {}),
            (_, 55..=62) => step::Kind::UpdateLeases(wire::UpdateLeases { removed: vec![*self.random.pick(&LEASES)] }),
            (_, choice) => {
                // A change that does not fit the state must end the replay before its revision.
                if let Some(change) = changes.last_mut().filter(|_| choice > 92) {
                    change.version += 2;
                }
                step::Kind::Replay(wire::Replay { changes, through })
            }
        }
    }

    /// Checks that a complete copy equals etcd at the same revision.
    fn check_copy(&mut self, model: &Model) {
        let revision = model.revision();
        let as_pair = |kv: storage::state::KeyValue| wire::Pair {
            key: kv.key,
            value: kv.value,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            lease: kv.lease,
        };
        let copied: Vec<wire::Pair> = model.range(KeyRange::ALL, revision).into_iter().map(as_pair).collect();
        let original: Vec<wire::Pair> = self.etcd.at(revision).into_values().collect();
        assert_eq!(copied, original, "the migrated keys differ from etcd's keys at revision {revision}");
    }
}
