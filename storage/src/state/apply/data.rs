//! Commands that put or delete without a transaction, and compaction.
//!
//! The log entry of a range delete contains limits on the size of the range. The size is measured
//! while the range is read, and includes the values if the command returns them. As soon as the
//! size exceeds the limits, reading stops, and the command changes nothing. The measurement
//! includes the puts and deletes of earlier commands in the same run (a sequence of entries that is
//! applied in one batch), although the engine does not have them yet. So the outcome does not
//! depend on how entries are grouped into runs.

use super::super::engine::Engine;
use super::super::error::StateError;
use super::super::outcome::Outcome;
use super::Run;
use super::change::Stop;
use super::overlay::{self, RangeSize, Slot};
use super::range::exceeded;
use crate::payload::{CompactionCause, Condition, KeyRange, ORDINARY_KEYS_MAX, Put, RangeLimits};
use crate::state::tables::layout::KeyValue;
use crate::state::tables::meta;
use bytes::Bytes;
use std::borrow::Cow;

impl<'a, E: Engine> Run<'a, E> {
    pub(super) fn put(&mut self, put: &Put<'a>) -> Result<Outcome, Stop> {
        if let Some(condition) = put.condition {
            let slot = self.overlay.slot(put.key);
            if !self.condition_holds(condition, put.key, slot)? {
                let existing = match slot {
                    Some(slot) if put.previous => Some(slot.key_value(self.engine, put.key)?),
                    Some(slot) => Some(KeyValue::new(Bytes::copy_from_slice(put.key), slot.header, Bytes::new())),
                    None => None,
                };
                return Ok(Outcome::ConditionFailed { existing });
            }
        }
        let previous = self.stage_put(put)?;
        self.check_quotas()?;
        Ok(Outcome::Put { revision: self.staged_revision(), previous })
    }

    pub(super) fn delete(&mut self, range: KeyRange<'a>, limits: RangeLimits, previous: bool) -> Result<Outcome, Stop> {
        let (count, previous) = if let Some(key) = range.single_key() {
            let deleted = self.stage_delete(Cow::Borrowed(key), previous)?;
            (u64::from(deleted.is_some()), deleted.flatten().into_iter().collect())
        } else if range.is_empty() {
            (0, Vec::new())
        } else {
            let mut size = RangeSize::default();
            let may_be_large = self.is_last_of_entry && !previous && limits.keys_max > ORDINARY_KEYS_MAX;
            let loaded = if may_be_large {
                RangeLimits { keys_max: self.thresholds.overlay_keys_max, ..limits }
            } else {
                limits
            };
            let load = overlay::load_range(self.engine, &mut self.overlay, range, previous, loaded, &mut size)?;
            self.add_rows_read(load.rows_read);
            if !load.fits && may_be_large {
                let count = self.delete_large(range, limits)?;
                return Ok(Outcome::Deleted { count, revision: self.progress.revision, previous: Vec::new() });
            }
            if !load.fits {
                return Err(exceeded(limits));
            }
            self.stage_delete_loaded(range, previous)?
        };
        Ok(Outcome::Deleted { count, revision: self.staged_revision(), previous })
    }

    /// Stages the deletion of a range that is fully loaded into the overlay. Returns the number of
    /// deleted keys, and their previous values if `previous` is set.
    pub(super) fn stage_delete_loaded(
        &mut self,
        range: KeyRange<'a>,
        previous: bool,
    ) -> Result<(u64, Vec<KeyValue>), StateError> {
        let known = self.overlay.range(range);
        let keys: Vec<Cow<'a, [u8]>> = known.filter(|(_, slot)| slot.is_some()).map(|(key, _)| key.clone()).collect();
        let mut held = Vec::new();
        let count = keys.len() as u64;
        for key in keys {
            let deleted = self.stage_delete(key, previous)?.expect("the key was just found to exist");
            held.extend(deleted);
        }
        Ok((count, held))
    }

    /// Raises the oldest revision that can be read.
    pub(super) fn compact(&mut self, requested: u64, cause: CompactionCause) -> Result<Outcome, StateError> {
        let (current, compacted) = (self.progress.revision, self.cluster_meta.compacted);
        if requested > current {
            return Ok(Outcome::RevisionFuture { requested, current });
        }
        if requested <= compacted {
            return Ok(Outcome::RevisionCompacted { requested, compacted });
        }
        self.cluster_meta.compacted = requested;
        self.writer.meta(meta::COMPACTED, &requested.to_be_bytes());
        self.times.compact(self.engine, requested, &mut self.writer)?;
        self.change_past(|past| past.record_compaction(requested, Some(cause)));
        Ok(Outcome::Compacted { revision: requested })
    }

    fn condition_holds(
        &self,
        condition: Condition<'_>,
        key: &[u8],
        slot: Option<&Slot<'a>>,
    ) -> Result<bool, StateError> {
        Ok(match (condition, slot) {
            (Condition::Absent, slot) => slot.is_none(),
            (Condition::ModRevision(_) | Condition::Value(_), None) => false,
            (Condition::ModRevision(revision), Some(slot)) => slot.header.mod_revision == revision,
            (Condition::Value(value), Some(slot)) => *slot.value(self.engine, key)? == *value,
        })
    }
}
