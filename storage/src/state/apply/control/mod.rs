//! Changes alarms, the revocations of certificates, and the settings of the cluster.

pub(super) mod history;
mod records;

use super::{Run, overlay};
use crate::payload::{Alarm, KeyRange, StoredSettings};
use crate::state::engine::Engine;
use crate::state::error::StateError;
use crate::state::outcome::Outcome;
use crate::state::read::walk::At;
use crate::state::tables::meta::{self, SETTINGS};
use crate::state::tables::restrictions::ALARMS;
use crate::state::tables::usage::Size;
use std::ops::ControlFlow;
use std::sync::Arc;

impl<E: Engine> Run<'_, E> {
    pub(super) fn revoke_certificates(&mut self, subject: &[u8], time: u64) -> Outcome {
        let revocations = self.access.current.revocations();
        if revocations.len() >= self.thresholds.revocations_max && !revocations.contains_key(subject) {
            return Outcome::RevocationsFull;
        }
        Arc::make_mut(&mut self.access.current).revoke(subject, time, |key, row| self.writer.meta(key, row));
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

    /// Replaces the settings, and measures the prefixes that get their first quota.
    pub(super) fn replace_settings(&mut self, settings: &StoredSettings) -> Result<Outcome, StateError> {
        self.usage.lock().prefixes.retain(&settings.quotas);
        for prefix in settings.quotas.prefixes() {
            if self.usage.lock().prefixes.size(prefix).is_none() {
                let size = self.measure(prefix)?;
                self.usage.lock().prefixes.insert(prefix.clone(), size);
            }
        }
        *self.settings = Arc::new(settings.clone());
        self.writer.meta(SETTINGS, &settings.to_row());
        Ok(Outcome::SettingsReplaced)
    }

    fn measure(&self, prefix: &[u8]) -> Result<Size, StateError> {
        let end = prefix.iter().any(|byte| *byte != u8::MAX).then(|| meta::after(prefix));
        let (range, mut size) = (KeyRange { start: prefix, end: end.as_deref() }, Size::default());
        let known = self.overlay.range(range).map(|(key, slot)| (&key[..], slot));
        overlay::merge(self.engine, range, At::Latest, known, &mut |pair| {
            size += Size::of(pair.key, Some(pair.value.len()), !self.writer.rules.has_records);
            ControlFlow::Continue(())
        })?;
        Ok(size)
    }
}
