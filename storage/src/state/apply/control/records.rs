//! Changes records, and moves them out of the keys when the format rises to 9.

use crate::payload::RecordChange;
use crate::state::apply::Run;
use crate::state::engine::Engine;
use crate::state::error::StateError;
use crate::state::outcome::Outcome;
use crate::state::tables::access::OWN_KEYS;
use crate::state::tables::access::records::{Record, record_in};
use crate::state::tables::usage::Size;
use bytes::Bytes;
use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;

impl<E: Engine> Run<'_, E> {
    pub(in crate::state::apply) fn change_record(&mut self, change: &RecordChange<'_>) -> Outcome {
        let now_ms = self.cluster_meta.time_ms;
        let expired = self.access.current.all_records().iter().filter(|(_, record)| record.until_ms <= now_ms);
        for name in expired.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.set_record(&name, None);
        }
        let name = change.name.as_bytes();
        let Some(value) = change.value else {
            self.remove_record(name);
            return Outcome::RecordChanged;
        };
        let access = &self.access.current;
        let old = access.record(change.name);
        if change.expected.is_some_and(|expected| old.is_none_or(|old| old.value != expected)) {
            return Outcome::ConditionFailed { existing: None };
        }
        // An invitation must stay usable, so only a new record can be refused.
        let bytes = || access.all_records().iter().map(|(name, it)| name.len() + it.value.len()).sum::<usize>();
        if old.is_none() && bytes() + name.len() + value.len() > self.thresholds.records_bytes_max {
            return Outcome::RecordsFull;
        }
        let until_ms = change.ttl_ms.map(|ttl_ms| now_ms.saturating_add(ttl_ms)).or(old.map(|old| old.until_ms));
        let record = Record { until_ms: until_ms.unwrap_or(u64::MAX), value: Bytes::copy_from_slice(value) };
        self.set_record(name, Some(record));
        Outcome::RecordChanged
    }

    pub(in crate::state::apply) fn remove_record(&mut self, name: &[u8]) {
        if self.access.current.all_records().contains_key(name) {
            self.set_record(name, None);
        }
    }

    /// Turns the keys that hold records into rows, and deletes those keys at one revision. The other keys under
    /// [`OWN_KEYS`] become ordinary keys, so they begin to count for quotas.
    pub(in crate::state::apply) fn move_records(&mut self) -> Result<(), StateError> {
        let mut moved = Vec::new();
        self.visit_now(OWN_KEYS, &mut |pair| {
            if record_in(pair.key, pair.value).is_some() {
                let until_ms = self.leases.lease(pair.header.lease).map_or(u64::MAX, |lease| lease.ends_at_ms);
                moved.push((pair.key.to_vec(), Record { until_ms, value: Bytes::copy_from_slice(pair.value) }));
            } else {
                self.usage.lock().prefixes.add(pair.key, Size::of(pair.key, Some(pair.value.len()), false));
            }
            ControlFlow::Continue(())
        })?;
        let unknown: Vec<&[u8]> = moved.iter().map(|(key, _)| &key[..]).filter(|it| !self.overlay.knows(it)).collect();
        self.load(&unknown, |overlay, key, record| overlay.learn(key.to_vec(), record))?;
        for (key, record) in moved {
            self.set_record(&key[OWN_KEYS.start.len()..], Some(record));
            self.stage_delete(Cow::Owned(key), false)?;
        }
        self.commit()?;
        self.access.begin_records();
        Ok(())
    }

    fn set_record(&mut self, name: &[u8], record: Option<Record>) {
        Arc::make_mut(&mut self.access.current).set_record(name, record, |key, row| match row {
            Some(row) => self.writer.meta(key, row),
            None => self.writer.remove_meta(key),
        });
    }
}
