//! Applies a transaction atomically, at one revision.
//!
//! First all compares are evaluated, including those of nested transactions on the chosen branches.
//! As in etcd, they see the state before the transaction, whatever its operations do. Then the
//! operations of the chosen branches are staged in order, and each sees the changes of those before
//! it. If any operation is rejected, the whole transaction is rejected.
//!
//! At its start, a run loads the keys that its commands name, in batches. If a transaction names
//! many keys, its keys are instead loaded one by one on demand, so that an oversized transaction is
//! rejected before it has read more than its limits allow.
//!
//! Everything that a transaction reads and deletes counts towards its limits, including single
//! keys. Bytes count towards the limit on bytes only if they are kept, either for the response or
//! by a put that keeps its key's value. A value that is read, overwritten or deleted counts towards
//! the limit on keys, and a long value counts as several keys. So the limits bound the
//! transaction's memory, the size of its response, and the time that it takes.

use super::super::engine::Engine;
use super::super::error::StateError;
use super::super::outcome::{OperationOutcome, Outcome, TransactionOutcome};
use super::super::range::compare_holds;
use super::Run;
use super::change::Stop;
use super::overlay;
use super::range::{Budget, exceeded};
use crate::payload::{Compare, KeyRange, Operation, Put, RangeLimits, Transaction};
use std::ops::ControlFlow;

impl<'a, E: Engine> Run<'a, E> {
    /// Stages a transaction.
    pub(super) fn transaction(&mut self, transaction: &Transaction<'a>, limits: RangeLimits) -> Result<Outcome, Stop> {
        let mut budget = Budget::new(limits);
        let mut branches = Vec::new();
        self.choose_branches(transaction, &mut budget, &mut branches)?;
        let outcome = self.stage_transaction(transaction, &mut branches.into_iter(), &mut budget)?;
        self.check_quotas()?;
        Ok(Outcome::Transaction { revision: self.staged_revision(), outcome })
    }

    /// Evaluates the compares and appends the chosen branch to `branches`, followed by the branches
    /// of the nested transactions on it, in the order in which they are applied.
    fn choose_branches(
        &mut self,
        transaction: &Transaction<'a>,
        budget: &mut Budget,
        branches: &mut Vec<bool>,
    ) -> Result<(), Stop> {
        let mut succeeds = true;
        for compare in &transaction.compares {
            succeeds = succeeds && self.holds(compare, budget)?;
        }
        branches.push(succeeds);
        for operation in if succeeds { &transaction.success } else { &transaction.failure } {
            match operation {
                Operation::Transaction(inner) => self.choose_branches(inner, budget, branches)?,
                Operation::Put(_) | Operation::DeleteRange { .. } | Operation::Range(_) => {}
            }
        }
        Ok(())
    }

    fn holds(&mut self, compare: &Compare<'a>, budget: &mut Budget) -> Result<bool, Stop> {
        self.load_single(compare.range)?;
        let (mut is_missing, mut holds) = (true, true);
        self.visit_now(compare.range, &mut |pair| {
            is_missing = false;
            budget.size.add_read(pair.value.len());
            holds = compare_holds(compare, Some(pair));
            if holds && budget.size.fits(budget.limits) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        budget.check()?;
        Ok(if is_missing { compare_holds(compare, None) } else { holds })
    }

    fn load_single(&mut self, range: KeyRange<'a>) -> Result<(), StateError> {
        range.single_key().map_or(Ok(()), |key| self.load_named(key))
    }

    fn stage_transaction(
        &mut self,
        transaction: &Transaction<'a>,
        branches: &mut impl Iterator<Item = bool>,
        budget: &mut Budget,
    ) -> Result<TransactionOutcome, Stop> {
        let succeeded = branches.next().expect("a branch was chosen for each transaction that is applied");
        let operations = if succeeded { &transaction.success } else { &transaction.failure };
        let mut outcomes = Vec::with_capacity(operations.len());
        for operation in operations {
            outcomes.push(match operation {
                Operation::Put(put) => self.stage_put_within(put, budget)?,
                Operation::DeleteRange { range, previous } => self.stage_delete_within(*range, *previous, budget)?,
                Operation::Range(read) => {
                    self.load_single(read.range)?;
                    OperationOutcome::Range(self.read(read, budget)?)
                }
                Operation::Transaction(inner) => {
                    OperationOutcome::Transaction(self.stage_transaction(inner, branches, budget)?)
                }
            });
        }
        Ok(TransactionOutcome { succeeded, operations: outcomes })
    }

    fn stage_put_within(&mut self, put: &Put<'a>, budget: &mut Budget) -> Result<OperationOutcome, Stop> {
        self.load_named(put.key)?;
        if let Some(slot) = self.overlay.slot(put.key) {
            budget.size.add_moved(slot.value_bytes());
            if put.previous || put.value.is_none() {
                // The current value is kept: for the response, as the new value, or both.
                budget.size.add_kept(put.key.len(), slot.value_bytes());
            }
            budget.check()?;
        }
        let previous = self.stage_put(put)?;
        Ok(OperationOutcome::Put { previous })
    }

    fn stage_delete_within(
        &mut self,
        range: KeyRange<'a>,
        previous: bool,
        budget: &mut Budget,
    ) -> Result<OperationOutcome, Stop> {
        match range.single_key() {
            Some(key) => {
                self.load_named(key)?;
                if let Some(slot) = self.overlay.slot(key) {
                    budget.size.add_deleted(key.len(), slot.value_bytes(), previous);
                    budget.check()?;
                }
                let deleted = self.stage_delete(key.into(), previous)?;
                let count = u64::from(deleted.is_some());
                Ok(OperationOutcome::Deleted { count, previous: deleted.flatten().into_iter().collect() })
            }
            None if range.is_empty() => Ok(OperationOutcome::Deleted { count: 0, previous: Vec::new() }),
            None => {
                let Budget { limits, size } = budget;
                let load = overlay::load_range(self.engine, &mut self.overlay, range, previous, *limits, size)?;
                self.add_rows_read(load.rows_read);
                if !load.fits {
                    return Err(exceeded(*limits));
                }
                let (count, previous) = self.stage_delete_loaded(range, previous)?;
                Ok(OperationOutcome::Deleted { count, previous })
            }
        }
    }
}
