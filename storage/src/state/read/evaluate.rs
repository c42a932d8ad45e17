//! Evaluates a read-only transaction over a reader.
//!
//! The whole transaction reads at the revision that is newest when it starts, except for ranges
//! that specify another revision. The semantics are those of the state machine and of etcd. A
//! compare over a range holds if it holds for every key in the range. An empty range is compared as
//! a key that does not exist. The count of a range covers all its keys, regardless of the filters
//! and the limit.
//!
//! The memory is bounded: everything kept for the result counts towards the transaction's limits on
//! keys and bytes. If a range has a limit and is not sorted by key, only the pairs that sort first
//! among those read so far are kept. Compares and counts keep nothing; the reader's
//! [`ReadBudget`](crate::state::ReadBudget) bounds their time.

use super::reader::StateReader;
use super::scan::ScanOptions;
use crate::payload::{Compare, CompareTarget, KeyRange, Operation, RangeLimits, RangeRead, SortBy, Transaction};
use crate::state::engine::Engine;
use crate::state::error::ReadError;
use crate::state::outcome::{OperationOutcome, RangeOutcome, TransactionOutcome};
use crate::state::range::{Offered, Pair, RangeSelection, RevisionFilter, compare_holds};
use crate::state::tables::layout::KeyValue;
use bytes::Bytes;
use thiserror::Error;

/// The maximum number of attempts if the revision is compacted while the transaction is evaluated.
const ATTEMPTS: usize = 3;

/// Why a read-only transaction was not evaluated.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum EvaluationError {
    /// A range could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The result would exceed the limits.
    #[error("the transaction would return more than {} keys, or {} bytes of keys and values", .0.keys_max, .0.bytes_max)]
    LimitExceeded(RangeLimits),
}

impl<E: Engine + 'static> StateReader<E> {
    /// Evaluates a read-only transaction, and returns its revision and its outcome.
    ///
    /// # Errors
    /// When a revision that a range names cannot be read, the limits are exceeded, or the engine
    /// fails.
    ///
    /// # Panics
    /// If the transaction can write.
    pub fn evaluate(
        &self,
        transaction: &Transaction<'_>,
        limits: RangeLimits,
    ) -> Result<(u64, TransactionOutcome), EvaluationError> {
        assert!(!transaction.is_write(), "a transaction that can write goes through the log");
        for attempt in 1.. {
            let revision = self.revision();
            let mut evaluation = Evaluation { reader: self, revision, limits, keys: 0, bytes: 0 };
            match evaluation.transaction(transaction) {
                Ok(outcome) => return Ok((revision, outcome)),
                // Retry, because the client did not ask for this revision. It was the newest
                // revision a moment ago.
                Err(EvaluationError::Read(ReadError::Compacted { requested, .. }))
                    if requested == revision && attempt < ATTEMPTS => {}
                Err(error) => return Err(error),
            }
        }
        unreachable!("the last attempt returns")
    }
}

struct Evaluation<'a, E: Engine> {
    reader: &'a StateReader<E>,
    revision: u64,
    limits: RangeLimits,
    /// Keys kept so far, and bytes of keys and values.
    keys: u64,
    bytes: u64,
}

impl<E: Engine> Evaluation<'_, E> {
    fn transaction(&mut self, transaction: &Transaction<'_>) -> Result<TransactionOutcome, EvaluationError> {
        let mut succeeded = true;
        for compare in &transaction.compares {
            succeeded = succeeded && self.compare(compare)?;
        }
        let operations = if succeeded { &transaction.success } else { &transaction.failure };
        let operations = operations.iter().map(|operation| match operation {
            Operation::Range(read) => self.range(read).map(OperationOutcome::Range),
            Operation::Transaction(inner) => self.transaction(inner).map(OperationOutcome::Transaction),
            Operation::Put(_) | Operation::DeleteRange { .. } => {
                unreachable!("a transaction that can write goes through the log")
            }
        });
        Ok(TransactionOutcome { succeeded, operations: operations.collect::<Result<_, _>>()? })
    }

    fn compare(&mut self, compare: &Compare<'_>) -> Result<bool, EvaluationError> {
        let needs_value = matches!(compare.target, CompareTarget::Value(_));
        let mut is_empty = true;
        for kv in self.pairs(compare.range, false, !needs_value, self.revision, None)? {
            let kv = kv?;
            is_empty = false;
            if !compare_holds(compare, Some(Pair::of(&kv))) {
                return Ok(false);
            }
        }
        Ok(!is_empty || compare_holds(compare, None))
    }

    fn range(&mut self, read: &RangeRead<'_>) -> Result<RangeOutcome, EvaluationError> {
        let revision = read.revision.unwrap_or(self.revision);
        if read.count_only {
            let count = self.reader.count(read.range, Some(revision))?;
            return Ok(RangeOutcome { pairs: Vec::new(), count, more: false });
        }
        let read = RangeRead { revision: Some(revision), ..*read };
        let is_by_key = read.sort_by == SortBy::Key;
        let needs_values = !read.keys_only || read.sort_by == SortBy::Value;
        // The limits below bound the memory, together with everything else that the transaction
        // reads.
        let mut selection = RangeSelection::new(&read, Offered::InOrder, false, u64::MAX);
        let mut is_whole = true;
        // One pair more than the limit shows whether there are more.
        let has_filter = RevisionFilter::from(&read) != RevisionFilter::default();
        let limit = read.limit.filter(|_| is_by_key && !has_filter).map(|limit| limit.saturating_add(1));
        for kv in self.pairs(read.range, is_by_key && read.descending, !needs_values, revision, limit)? {
            is_whole = selection.offer_owned(&kv?).map_err(ReadError::from)?.flow.is_continue();
            let (keys, bytes) = selection.kept();
            self.check(self.keys + keys, self.bytes + bytes)?;
            if !is_whole {
                break;
            }
        }
        let (keys, bytes) = selection.kept();
        (self.keys, self.bytes) = (self.keys + keys, self.bytes + bytes);
        let offered = selection.offered();
        let outcome = selection.finish();
        let count = match (read.count, is_whole) {
            (false, _) => outcome.count,
            (true, true) => offered,
            // Counting the rest needs no values.
            (true, false) => self.reader.count(read.range, Some(revision))?,
        };
        Ok(RangeOutcome { count, ..outcome })
    }

    /// Returns the pairs of a range in key order. A range of a single key is one look-up.
    fn pairs(
        &self,
        range: KeyRange<'_>,
        reverse: bool,
        keys_only: bool,
        revision: u64,
        limit: Option<u64>,
    ) -> Result<Box<dyn Iterator<Item = Result<KeyValue, ReadError>>>, ReadError>
    where
        E: 'static,
    {
        if let Some(key) = range.single_key() {
            let found = self.reader.get(key, Some(revision))?;
            let strip = move |kv| if keys_only { KeyValue { value: Bytes::new(), ..kv } } else { kv };
            return Ok(Box::new(found.map(strip).map(Ok).into_iter()));
        }
        Ok(Box::new(self.reader.scan(ScanOptions {
            filter: RevisionFilter::default(),
            start: Bytes::copy_from_slice(range.start),
            end: range.end.map(Bytes::copy_from_slice),
            reverse,
            limit,
            keys_only,
            revision: Some(revision),
        })?))
    }

    fn check(&self, keys: u64, bytes: u64) -> Result<(), EvaluationError> {
        let limits = self.limits;
        let fits = keys <= u64::from(limits.keys_max) && bytes <= limits.bytes_max;
        if fits { Ok(()) } else { Err(EvaluationError::LimitExceeded(limits)) }
    }
}

#[cfg(test)]
mod tests;
