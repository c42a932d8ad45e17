//! Range reads within a transaction.
//!
//! Without a revision, a read sees the changes of the transaction so far. With a revision, it sees
//! committed history and no change of the transaction, as in etcd. That history includes revisions
//! committed earlier in the same run, which are not in the engine yet.
//!
//! Every key that is read counts towards the transaction's limits, even if it is not returned. A
//! read that asks for a count, or for any order other than ascending keys, reads the whole range.
//! Other reads stop at their own limit on the number of results. The bytes of a key-value pair
//! count towards the transaction's limits only if the pair is kept for the result. In a read in key
//! order, pairs beyond the read's limit take no memory. Pairs that are only counted take no memory
//! either.

use super::super::engine::Engine;
use super::super::error::StateError;
use super::super::outcome::{Outcome, RangeOutcome};
use super::super::range::{Offer, Offered, Pair, RangeSelection};
use super::Run;
use super::change::Stop;
use super::overlay::{self, RangeSize, bounds};
use crate::payload::{KeyRange, RangeLimits, RangeRead, SortBy};
use crate::state::read::walk::At;
use std::ops::ControlFlow;

/// The limits of a transaction, and how much of them it has used.
pub(super) struct Budget {
    pub(super) limits: RangeLimits,
    pub(super) size: RangeSize,
}

impl Budget {
    pub(super) fn new(limits: RangeLimits) -> Budget {
        Budget { limits, size: RangeSize::default() }
    }

    pub(super) fn check(&self) -> Result<(), Stop> {
        if self.size.fits(self.limits) { Ok(()) } else { Err(exceeded(self.limits)) }
    }
}

pub(super) fn exceeded(RangeLimits { keys_max, bytes_max }: RangeLimits) -> Stop {
    Outcome::LimitExceeded { keys_max, bytes_max }.into()
}

impl<E: Engine> Run<'_, E> {
    /// Reads a range.
    pub(super) fn read(&self, read: &RangeRead<'_>, budget: &mut Budget) -> Result<RangeOutcome, Stop> {
        if let Some(requested) = read.revision {
            let (current, compacted) = (self.progress.revision, self.cluster_meta.compacted);
            if requested > current {
                return Err(Outcome::RevisionFuture { requested, current }.into());
            }
            let fork =
                self.restrictions.past.abandoning(requested).filter(|_| self.writer.rules.refuses_abandoned_revisions);
            let compacted = fork.map_or(compacted, |fork| fork.resumed.max(compacted));
            if requested < compacted {
                return Err(Outcome::RevisionCompacted { requested, compacted }.into());
            }
        }
        let is_in_order = read.sort_by == SortBy::Key && !read.descending;
        let offered = if is_in_order { Offered::InOrder } else { Offered::InAnyOrder };
        // The transaction's own limits bound the memory.
        let mut selection = RangeSelection::new(read, offered, read.count, u64::MAX);
        let mut visit = |pair: Pair<'_>| {
            budget.size.add_read(pair.value.len());
            let Ok(Offer { is_candidate, flow }) = selection.offer(pair, |with_value| pair.copy(with_value)) else {
                unreachable!("a selection without a limit of its own takes every pair")
            };
            if is_candidate {
                // Every candidate counts, although only the best are kept: all versions of raftkv
                // must reject the same transactions.
                let value_bytes = if selection.keeps_values() { pair.value.len() } else { 0 };
                budget.size.add_kept(pair.key.len(), value_bytes);
            }
            if budget.size.fits(budget.limits) { flow } else { ControlFlow::Break(()) }
        };
        match read.revision {
            None => self.visit_now(read.range, &mut visit)?,
            Some(revision) => self.visit_at(read.range, revision, &mut visit)?,
        }
        budget.check()?;
        Ok(selection.finish())
    }

    /// Reads a range at the current revision, with the staged changes.
    pub(super) fn visit_now(
        &self,
        range: KeyRange<'_>,
        visit: &mut dyn FnMut(Pair<'_>) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        if let Some(key) = range.single_key() {
            if let Some(slot) = self.overlay.slot(key) {
                // This is the only pair, so it does not matter whether `visit` breaks.
                let _ = visit(Pair { key, header: slot.header, value: &slot.value(self.engine, key)? });
            }
            return Ok(());
        }
        if range.is_empty() {
            return Ok(());
        }
        let known = self.overlay.range(range).map(|(key, slot)| (&key[..], slot));
        self.add_rows_read(overlay::merge(self.engine, range, At::Latest, known, visit)?);
        Ok(())
    }

    /// Reads a range at a committed revision.
    fn visit_at(
        &self,
        range: KeyRange<'_>,
        revision: u64,
        visit: &mut dyn FnMut(Pair<'_>) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        if range.is_empty() {
            return Ok(());
        }
        if revision < self.revision_before {
            self.add_rows_read(overlay::merge(self.engine, range, At::Revision(revision), std::iter::empty(), visit)?);
            return Ok(());
        }
        // The engine is at the revision before the run. If the run has changed a key, the key's
        // state at `revision` is the first state that was superseded after `revision`.
        let superseded = self.superseded.as_ref().expect("a run that reads history keeps superseded values");
        let known = superseded.range::<[u8], _>(bounds(range)).map(|(key, until)| {
            let held = until.iter().find(|(superseded_at, _)| *superseded_at > revision).map(|(_, slot)| slot.as_ref());
            (&key[..], held.unwrap_or_else(|| self.overlay.slot(key)))
        });
        self.add_rows_read(overlay::merge(self.engine, range, At::Latest, known, visit)?);
        Ok(())
    }
}
