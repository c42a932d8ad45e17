//! Deletes millions of keys at one revision, without loading them into the overlay.
//!
//! The rows, the hash and the outcome are the same as for any other delete. The range is read twice:
//! once to check the limits, and once to write `history` and `changes` ahead of the batch (see `rows`).
//! Only the deletions in `current` stay in memory until the run is written.
//!
//! The overlay does not learn of these deletions. Such a delete must therefore be the last command of
//! its entry, and the run ends with that entry. The leader closes an entry after a command that may be
//! this large.

use super::Run;
use super::change::Stop;
use super::overlay::{self, RangeSize};
use super::range::exceeded;
use crate::payload::{KeyRange, RangeLimits};
use crate::state::engine::Engine;
use crate::state::error::StateError;
use crate::state::range::Pair;
use crate::state::read::walk::At;
use crate::state::tables::usage::Size;
use crate::state::work::rows_of;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

impl<E: Engine> Run<'_, E> {
    /// Deletes a range that is not empty, and commits the revision. Returns the number of keys.
    pub(super) fn delete_large(&mut self, range: KeyRange<'_>, limits: RangeLimits) -> Result<u64, Stop> {
        self.is_deleting_many.store(true, Ordering::Relaxed);
        let (mut size, mut rows) = (RangeSize::default(), 0);
        let known = self.overlay.range(range).map(|(key, slot)| (&key[..], slot));
        overlay::merge(self.engine, range, At::Latest, known, &mut |pair| {
            size.add_deleted(pair.key.len(), pair.value.len(), false);
            rows += rows_of(pair.value.len());
            if size.fits(limits) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        self.add_rows_read(rows);
        if !size.fits(limits) {
            return Err(exceeded(limits));
        }
        self.progress.revision += 1;
        self.has_bypassed_overlay = true;
        let (mut count, mut start) = (0, Some(range.start.to_vec()));
        while let Some(rest) = start {
            start = self.delete_part(KeyRange { start: &rest, ..range }, &mut count)?;
        }
        Ok(count.into())
    }

    /// Deletes the first keys of the range. Returns the next key, if there is one.
    fn delete_part(&mut self, range: KeyRange<'_>, count: &mut u32) -> Result<Option<Vec<u8>>, StateError> {
        let Run { engine, overlay, writer, leases, progress, thresholds, usage, settings, .. } = self;
        let (mut ahead, mut bytes, mut next) = (writer.begin_ahead()?, 0, None);
        let known = overlay.range(range).map(|(key, slot)| (&key[..], slot));
        overlay::merge(*engine, range, At::Latest, known, &mut |pair: Pair<'_>| {
            if bytes >= thresholds.delete_part_bytes {
                next = Some(pair.key.to_vec());
                return ControlFlow::Break(());
            }
            bytes += pair.key.len() + pair.value.len();
            writer.delete_ahead(&mut ahead, pair, progress.revision, *count);
            *count += 1;
            if !settings.quotas.is_empty() {
                let size = Size::of(pair.key, Some(pair.value.len()), !writer.rules.has_records);
                usage.lock().prefixes.add(pair.key, Size::default() - size);
            }
            if pair.header.lease != 0 {
                leases.unbind(pair.header.lease);
                leases.moved(pair.key, pair.header.lease, 0);
            }
            ControlFlow::Continue(())
        })?;
        engine.write(ahead)?;
        Ok(next)
    }
}
