//! Reads the keys of a range at a revision that was the newest one a moment ago.
//!
//! On a busy node, most reads are such reads. The general method for old revisions (`walk`) visits
//! every key of the range that has any history, and under the prefix of a queue or a lock, those are
//! all keys that were ever deleted. This method instead asks `changes` which keys have changed since
//! the revision, and looks only these keys up in `history`.

use super::budget::ReadBudget;
use super::walk::{self, At, Visit};
use crate::payload::KeyRange;
use crate::state::engine::{Cursor, Snapshot, Table};
use crate::state::error::{CorruptRow, ReadError};
use crate::state::tables::layout;
use std::ops::ControlFlow;

/// A range at a recent revision.
pub(super) struct RecentRange<'a, S> {
    pub(super) snapshot: &'a S,
    pub(super) range: KeyRange<'a>,
    pub(super) revision: u64,
    pub(super) budget: Option<&'a ReadBudget>,
}

impl<S: Snapshot> RecentRange<'_, S> {
    /// Returns the keys of the range that have changed after the revision and up to `newest`, in
    /// ascending order. Returns `None` if there were more than `changes_max` changes to any keys.
    pub(super) fn changed_keys(&self, newest: u64, changes_max: u64) -> Result<Option<Vec<Vec<u8>>>, ReadError> {
        if newest - self.revision > changes_max {
            return Ok(None);
        }
        let (lower, upper) = (layout::change_key(self.revision + 1, 0), layout::change_key(newest + 1, 0));
        let mut cursor = walk::within(self.budget, self.snapshot.cursor(Table::Changes, &lower, Some(&upper)));
        let (mut keys, mut changes) = (Vec::new(), 0);
        cursor.seek_first();
        while let Some((row_key, row)) = cursor.item() {
            changes += 1;
            if changes > changes_max {
                return Ok(None);
            }
            walk::charge_row(self.budget, row)?;
            let (_, key) =
                layout::split_change(row).map_err(|cause| CorruptRow::new(Table::Changes, row_key, cause))?;
            if key >= self.range.start && self.range.end.is_none_or(|end| key < end) {
                keys.push(key.to_vec());
            }
            cursor.next();
        }
        walk::check(&cursor)?;
        keys.sort_unstable();
        keys.dedup();
        Ok(Some(keys))
    }

    /// Like [`walk::walk`], given the [changed keys](RecentRange::changed_keys).
    pub(super) fn walk(
        &self,
        mut changed: Vec<Vec<u8>>,
        reverse: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), ReadError> {
        // The keys are taken from the end.
        if !reverse {
            changed.reverse();
        }
        let mut flow = Ok(ControlFlow::Continue(()));
        walk::walk(self.snapshot, self.range, reverse, At::Latest, self.budget, &mut |key, header, record| {
            let is_reached = |changed: &[u8]| if reverse { changed >= key } else { changed <= key };
            flow = self.visit_changed(&mut changed, is_reached, visit).map(|flow| {
                flow?;
                if header.mod_revision <= self.revision {
                    visit(key, header, record)
                } else {
                    ControlFlow::Continue(())
                }
            });
            *flow.as_ref().unwrap_or(&ControlFlow::Break(()))
        })?;
        if flow?.is_continue() {
            // No pair follows, so it does not matter whether `visit` breaks.
            let _ = self.visit_changed(&mut changed, |_| true, visit)?;
        }
        Ok(())
    }

    /// Removes the changed keys that the walk has reached, and visits those that existed at the revision.
    fn visit_changed(
        &self,
        changed: &mut Vec<Vec<u8>>,
        is_reached: impl Fn(&[u8]) -> bool,
        visit: &mut Visit<'_>,
    ) -> Result<ControlFlow<()>, ReadError> {
        while let Some(key) = changed.pop_if(|key| is_reached(key)) {
            if let Some(record) = walk::superseded_value(self.snapshot, &key, self.revision, self.budget)? {
                walk::charge_row(self.budget, &record)?;
                if visit(&key, walk::header(Table::History, &key, &record)?, &record).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}
