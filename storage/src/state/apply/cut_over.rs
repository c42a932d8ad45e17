//! The steps of a cut-over, and the notes of a migration (`docs/decisions/0022-migration.md`).
//!
//! The log decides between opening the state and abandoning an attempt: whichever step comes first
//! excludes the other. A process lifts etcd's fence only after it has seen the attempt abandoned, so
//! the two stores never accept writes at the same time, however many processes run or stall.

use super::Run;
use super::change::Stop;
use super::migration::require;
use crate::payload::CutOverStep;
use crate::state::engine::Engine;
use crate::state::outcome::Outcome;
use crate::state::tables::cut_over::CutOverStage::{Abandoned, Begun, Complete, NotBegun, Opened, Sealed};
use crate::state::tables::cut_over::{CUT_OVER, CutOver};
use crate::state::tables::restrictions::{Migration, MigrationPhase, NOTE};
use bytes::Bytes;
use std::sync::Arc;

impl<E: Engine> Run<'_, E> {
    pub(super) fn cut_over(&mut self, attempt: u64, step: CutOverStep) -> Result<(), Stop> {
        let migration = self.restrictions.migration.clone().ok_or(Outcome::MigrationRefused)?;
        let old = self.restrictions.cut_over;
        let is_complete = migration.phase == MigrationPhase::Following;
        require(attempt == old.attempt + u64::from(matches!(step, CutOverStep::Begin { .. })))?;
        let new = match step {
            CutOverStep::Begin { owner } => {
                require(is_complete && owner == migration.owner && matches!(old.stage, NotBegun | Abandoned))?;
                let seed = if old.stage == NotBegun { owner } else { old.seed };
                CutOver { stage: Begun, attempt, seed, revision: 0 }
            }
            CutOverStep::Seal { revision } => {
                require(is_complete && old.stage == Begun && revision == self.progress.revision)?;
                CutOver { stage: Sealed, revision, ..old }
            }
            CutOverStep::Abandon { even_if_sealed } => {
                require(old.stage == Begun || (old.stage == Sealed && even_if_sealed))?;
                CutOver { stage: Abandoned, ..old }
            }
            CutOverStep::Open { accepts_loss } => {
                require(is_complete && (old.stage == Sealed || (accepts_loss && old.stage != NotBegun)))?;
                self.leases.hold_all();
                self.write_migration(Migration { phase: MigrationPhase::Finished, ..migration });
                CutOver { stage: Opened, revision: self.progress.revision, ..old }
            }
            CutOverStep::ReleaseLeases => {
                require(old.stage == Opened)?;
                self.leases.release(self.cluster_meta.time_ms);
                CutOver { stage: Complete, ..old }
            }
            CutOverStep::HoldLeases => {
                require(old.stage == Complete)?;
                self.leases.hold_all();
                CutOver { stage: Opened, ..old }
            }
        };
        self.write_cut_over(new);
        Ok(())
    }

    /// Updates the cut-over when another process claims the migration.
    pub(super) fn hand_over_cut_over(&mut self) -> Result<(), Stop> {
        let old = self.restrictions.cut_over;
        match old.stage {
            NotBegun | Abandoned => {}
            // The former owner could otherwise seal keys that the new owner has changed.
            Begun => self.write_cut_over(CutOver { stage: Abandoned, ..old }),
            Sealed => return Err(Outcome::MigrationRefused.into()),
            // This is a new migration into a state that has become empty again.
            Opened | Complete => self.write_cut_over(CutOver { attempt: old.attempt, ..CutOver::default() }),
        }
        Ok(())
    }

    fn write_cut_over(&mut self, cut_over: CutOver) {
        self.writer.meta(CUT_OVER, &cut_over.encode());
        Arc::make_mut(self.restrictions).cut_over = cut_over;
    }

    pub(super) fn change_notes(&mut self, changes: &[(&[u8], &[u8])]) -> Result<(), Stop> {
        let mut notes = (*self.restrictions.notes).clone();
        for (name, value) in changes {
            if value.is_empty() {
                notes.remove(*name);
            } else {
                notes.insert(name.to_vec(), Bytes::copy_from_slice(value));
            }
        }
        let bytes: usize = notes.iter().map(|(name, value)| name.len() + value.len()).sum();
        require(self.restrictions.is_migrating() && bytes <= self.thresholds.notes_bytes_max)?;
        for (name, value) in changes {
            let key = [NOTE, name].concat();
            if value.is_empty() {
                self.writer.remove_meta(&key);
            } else {
                self.writer.meta(&key, value);
            }
        }
        Arc::make_mut(self.restrictions).notes = Arc::new(notes);
        Ok(())
    }
}
