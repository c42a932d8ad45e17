//! Transactions, in the simplest possible form: a transaction is executed, and rolled back if any
//! part is rejected.

use super::{Model, Refusal};
use bytes::Bytes;
use std::cmp::Ordering;
use storage::internal::{
    Compare, CompareTarget, KeyRange, Operation, Outcome, RangeLimits, RangeRead, SortBy, Transaction,
};
use storage::state::{KeyValue, OperationOutcome, RangeOutcome, TransactionOutcome};

/// The limits of a transaction, and how much of them it has used.
struct Budget {
    limits: RangeLimits,
    keys: u64,
    bytes: u64,
}

impl Budget {
    /// The workload stays far below the limits, so this may count more than the state machine does.
    fn take(&mut self, range: KeyRange<'_>, pairs: &[KeyValue]) -> Result<(), Refusal> {
        if range.single_key().is_some() {
            return Ok(());
        }
        self.keys += pairs.len() as u64;
        self.bytes += pairs.iter().map(|kv| (kv.key.len() + kv.value.len()) as u64).sum::<u64>();
        let RangeLimits { keys_max, bytes_max } = self.limits;
        if self.keys > u64::from(keys_max) || self.bytes > bytes_max {
            return Err(Outcome::LimitExceeded { keys_max, bytes_max });
        }
        Ok(())
    }
}

/// The branch that a transaction takes, and the branches of its nested transactions.
struct Branch {
    succeeded: bool,
    inner: Vec<Branch>,
}

fn chosen<'t, 'a>(transaction: &'t Transaction<'a>, succeeded: bool) -> &'t [Operation<'a>] {
    if succeeded { &transaction.success } else { &transaction.failure }
}

impl Model {
    pub(super) fn transaction(
        &mut self,
        transaction: &Transaction<'_>,
        limits: RangeLimits,
    ) -> Result<Outcome, Refusal> {
        let revision = self.revision + 1;
        let leases = self.leases.clone();
        let mut budget = Budget { limits, keys: 0, bytes: 0 };
        let done = self.choose(transaction, &mut budget);
        match done.and_then(|branch| self.execute(transaction, &branch, revision, &mut budget)) {
            Ok(outcome) => {
                if self.changes.last().is_some_and(|change| change.revision == revision) {
                    self.revision = revision;
                }
                Ok(Outcome::Transaction { revision: self.revision, outcome })
            }
            Err(refusal) => {
                self.roll_back(revision);
                self.leases = leases;
                Err(refusal)
            }
        }
    }

    /// The result of a read-only transaction at a revision.
    pub(crate) fn outcome_at(&self, transaction: &Transaction<'_>, revision: u64) -> Outcome {
        let limits = RangeLimits { keys_max: u32::MAX, bytes_max: u64::MAX };
        let done = self.as_of(revision).transaction(transaction, limits);
        done.unwrap_or_else(|refusal| panic!("{transaction:?} is read-only, but was rejected: {refusal:?}"))
    }

    /// The keys and values at a revision.
    fn as_of(&self, revision: u64) -> Model {
        let until = |values: &Vec<(u64, Option<KeyValue>)>| {
            let count = values.partition_point(|(since, _)| *since <= revision);
            values[..count].last().cloned().into_iter().collect()
        };
        let keys = self.keys.iter().map(|(key, values)| (key.clone(), until(values))).collect();
        Model { revision, keys, ..Model::default() }
    }

    /// Chooses the branch. As in etcd, compares of nested transactions see the state before the
    /// whole transaction.
    fn choose(&self, transaction: &Transaction<'_>, budget: &mut Budget) -> Result<Branch, Refusal> {
        let mut succeeded = true;
        for compare in &transaction.compares {
            // All compares are evaluated, so that the budget does not depend on their order.
            succeeded &= self.holds(compare, budget)?;
        }
        let mut inner = Vec::new();
        for operation in chosen(transaction, succeeded) {
            if let Operation::Transaction(transaction) = operation {
                inner.push(self.choose(transaction, budget)?);
            }
        }
        Ok(Branch { succeeded, inner })
    }

    fn execute(
        &mut self,
        transaction: &Transaction<'_>,
        branch: &Branch,
        revision: u64,
        budget: &mut Budget,
    ) -> Result<TransactionOutcome, Refusal> {
        let mut branches = branch.inner.iter();
        let mut operations = Vec::new();
        for operation in chosen(transaction, branch.succeeded) {
            operations.push(match operation {
                Operation::Put(put) => {
                    let previous = self.write(put, revision)?;
                    OperationOutcome::Put { previous: previous.filter(|_| put.previous) }
                }
                Operation::DeleteRange { range, previous } => {
                    let found = self.pairs(*range);
                    budget.take(*range, &found)?;
                    self.delete(&found, revision);
                    let count = found.len() as u64;
                    OperationOutcome::Deleted { count, previous: if *previous { found } else { Vec::new() } }
                }
                Operation::Range(read) => OperationOutcome::Range(self.read(read, budget)?),
                Operation::Transaction(inner) => {
                    let branch = branches.next().expect("a branch was chosen for each nested transaction");
                    OperationOutcome::Transaction(self.execute(inner, branch, revision, budget)?)
                }
            });
        }
        Ok(TransactionOutcome { succeeded: branch.succeeded, operations })
    }

    fn holds(&self, compare: &Compare<'_>, budget: &mut Budget) -> Result<bool, Refusal> {
        let found = self.pairs(compare.range);
        budget.take(compare.range, &found)?;
        let holds = |kv: Option<&KeyValue>| {
            let number = |of: fn(&KeyValue) -> u64, with: u64| Some(kv.map_or(0, of).cmp(&with));
            let ordering = match compare.target {
                CompareTarget::Version(with) => number(|kv| kv.version, with),
                CompareTarget::CreateRevision(with) => number(|kv| kv.create_revision, with),
                CompareTarget::ModRevision(with) => number(|kv| kv.mod_revision, with),
                CompareTarget::Lease(with) => number(|kv| kv.lease, with),
                CompareTarget::Value(with) => kv.map(|kv| kv.value[..].cmp(with)),
            };
            ordering.is_some_and(|ordering| compare.relation.holds(ordering))
        };
        Ok(if found.is_empty() { holds(None) } else { found.iter().all(|kv| holds(Some(kv))) })
    }

    fn read(&self, read: &RangeRead<'_>, budget: &mut Budget) -> Result<RangeOutcome, Refusal> {
        let found = match read.revision {
            None => self.pairs(read.range),
            Some(requested) if requested > self.revision => {
                return Err(Outcome::RevisionFuture { requested, current: self.revision });
            }
            Some(requested) if requested < self.compacted => {
                return Err(Outcome::RevisionCompacted { requested, compacted: self.compacted });
            }
            Some(requested) => self.range(read.range, requested).into_iter().cloned().collect(),
        };
        budget.take(read.range, &found)?;
        Ok(select(read, found))
    }
}

/// The result of a range read, computed from all key-value pairs in its range.
pub(crate) fn select(read: &RangeRead<'_>, found: Vec<KeyValue>) -> RangeOutcome {
    let count = found.len() as u64;
    if read.count_only {
        return RangeOutcome { pairs: Vec::new(), count, more: false };
    }
    let within = |number: u64, min: Option<u64>, max: Option<u64>| {
        min.is_none_or(|min| number >= min) && max.is_none_or(|max| number <= max)
    };
    let mut pairs: Vec<KeyValue> = found
        .into_iter()
        .filter(|kv| within(kv.mod_revision, read.mod_revision_min, read.mod_revision_max))
        .filter(|kv| within(kv.create_revision, read.create_revision_min, read.create_revision_max))
        .collect();
    pairs.sort_by(|a, b| {
        let ordering = match read.sort_by {
            SortBy::Key => a.key.cmp(&b.key),
            SortBy::Version => a.version.cmp(&b.version),
            SortBy::CreateRevision => a.create_revision.cmp(&b.create_revision),
            SortBy::ModRevision => a.mod_revision.cmp(&b.mod_revision),
            SortBy::Value => a.value.cmp(&b.value),
        };
        let ordering = if read.descending { ordering.reverse() } else { ordering };
        if ordering == Ordering::Equal { a.key.cmp(&b.key) } else { ordering }
    });
    let limit = read.limit.filter(|limit| *limit > 0).unwrap_or(u64::MAX);
    let more = pairs.len() as u64 > limit;
    pairs.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
    if read.keys_only {
        pairs.iter_mut().for_each(|kv| kv.value = Bytes::new());
    }
    let count = if read.count { count } else { pairs.len() as u64 };
    RangeOutcome { pairs, count, more }
}

/// Returns the keys and values that a transaction may put, in order.
pub(super) fn puts(transaction: &Transaction<'_>) -> Vec<(Bytes, Bytes)> {
    let mut found = Vec::new();
    for operation in transaction.success.iter().chain(&transaction.failure) {
        match operation {
            Operation::Put(put) => {
                let value = Bytes::copy_from_slice(put.value.unwrap_or_default());
                found.push((Bytes::copy_from_slice(put.key), value));
            }
            Operation::Transaction(inner) => found.extend(puts(inner)),
            Operation::DeleteRange { .. } | Operation::Range(_) => {}
        }
    }
    found
}
