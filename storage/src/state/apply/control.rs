//! Changes alarms, the revocations of certificates, and the settings of the cluster.

use super::Run;
use crate::payload::{Alarm, StoredSettings};
use crate::state::engine::Engine;
use crate::state::outcome::Outcome;
use crate::state::tables::meta::SETTINGS;
use crate::state::tables::restrictions::{ALARMS, REVOKED};
use std::sync::Arc;

impl<E: Engine> Run<'_, E> {
    pub(super) fn revoke_certificates(&mut self, subject: &[u8], time: u64) -> Outcome {
        let revocations = &self.restrictions.revocations;
        if revocations.len() >= self.thresholds.revocations_max && !revocations.contains_key(subject) {
            return Outcome::RevocationsFull;
        }
        let latest = Arc::make_mut(self.restrictions).revocations.entry(subject.to_vec()).or_default();
        *latest = time.max(*latest);
        let row = latest.to_be_bytes();
        self.writer.meta(&[REVOKED, subject].concat(), &row);
        Outcome::CertificatesRevoked
    }

    pub(super) fn set_alarm(&mut self, alarm: Alarm, is_active: bool) -> Outcome {
        let alarms = &mut Arc::make_mut(self.restrictions).alarms;
        if !is_active && !alarms.remove(&alarm) {
            return Outcome::AlarmInactive;
        }
        if is_active && alarms.len() >= self.thresholds.alarms_max && !alarms.contains(&alarm) {
            return Outcome::AlarmsFull;
        }
        alarms.extend(is_active.then_some(alarm));
        self.writer.meta(ALARMS, &self.restrictions.encode_alarms());
        Outcome::AlarmSet
    }

    pub(super) fn replace_settings(&mut self, settings: &StoredSettings) -> Outcome {
        *self.settings = Arc::new(settings.clone());
        self.writer.meta(SETTINGS, &settings.to_row());
        Outcome::SettingsReplaced
    }
}
