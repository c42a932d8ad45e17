//! Transactions, in the simplest possible form: a transaction is executed, and rolled back if any
//! part is rejected.

use super::{Model, Refusal};
use bytes::Bytes;
use std::cmp::Ordering;
use storage::payload::{Compare, CompareTarget, Operation, RangeLimits, RangeRead, SortBy, Transaction};
use storage::state::{KeyValue, OperationOutcome, Outcome, RangeOutcome, TransactionOutcome};

/// The limits of a command, and how much of them it has used.
pub(super) struct Budget {
    limits: RangeLimits,
    keys: u64,
    bytes: u64,
}

impl Budget {
    pub(super) fn new(limits: RangeLimits) -> Budget {
        Budget { limits, keys: 0, bytes: 0 }
    }

    fn add(&mut self, keys: u64, bytes: usize) -> Result<(), Refusal> {
        self.keys += keys;
        self.bytes += bytes as u64;
        let RangeLimits { keys_max, bytes_max } = self.limits;
        let exceeded = Outcome::LimitExceeded { keys_max, bytes_max };
        if self.keys > u64::from(keys_max) || self.bytes > bytes_max { Err(exceeded) } else { Ok(()) }
    }

    pub(super) fn add_deleted(&mut self, deleted: &[KeyValue], returned: bool) -> Result<(), Refusal> {
        let keys = deleted.iter().map(|pair| 1 + pair.key.len() as u64 / 256 + moved(pair)).sum();
        self.add(keys, if returned { deleted.iter().map(size).sum() } else { 0 })
    }
}

/// The number of keys that a key-value pair counts as when it is read.
fn keys_read(pair: &KeyValue) -> u64 {
    1 + pair.value.len() as u64 / 4096
}

/// The number of keys that a key-value pair counts as when it moves to history.
pub(super) fn moved(pair: &KeyValue) -> u64 {
    pair.value.len() as u64 / 1024
}

fn size(pair: &KeyValue) -> usize {
    pair.key.len() + pair.value.len()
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
        let mut budget = Budget::new(limits);
        let branch = self.choose(transaction, &mut budget)?;
        let outcome = self.execute(transaction, &branch, revision, &mut budget)?;
        if self.changes.last().is_some_and(|change| change.revision == revision) {
            self.revision = revision;
        }
        Ok(Outcome::Transaction { revision: self.revision, outcome })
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
            succeeded = succeeded && self.holds(compare, budget)?;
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
                    if let Some(existing) = self.latest(put.key) {
                        let is_kept = put.previous || put.value.is_none();
                        budget.add(moved(existing), if is_kept { size(existing) } else { 0 })?;
                    }
                    let previous = self.write(put, revision)?;
                    OperationOutcome::Put { previous: previous.filter(|_| put.previous) }
                }
                Operation::DeleteRange { range, previous } => {
                    let found = self.pairs(*range);
                    budget.add_deleted(&found, *previous)?;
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
        for kv in &found {
            budget.add(keys_read(kv), 0)?;
            if !holds(Some(kv)) {
                return Ok(false);
            }
        }
        Ok(!found.is_empty() || holds(None))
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
            Some(requested) => self.range(read.range, requested),
        };
        let matching = matching(read, found.clone());
        let limit = read.limit.map_or(usize::MAX, |limit| usize::try_from(limit).expect("a limit is small"));
        let is_in_order = read.sort_by == SortBy::Key && !read.descending;
        // Without a count, a read in key order stops at the first key beyond the limit.
        let last = matching.get(limit).filter(|_| is_in_order && !read.count);
        let examined = found.iter().filter(|kv| last.is_none_or(|last| kv.key <= last.key));
        let kept = matching.iter().take(if is_in_order { limit } else { usize::MAX });
        let bytes =
            |kv: &KeyValue| if read.keys_only && read.sort_by != SortBy::Value { kv.key.len() } else { size(kv) };
        budget.add(examined.map(keys_read).sum(), kept.map(bytes).sum())?;
        Ok(select(read, found))
    }
}

/// The result of a range read, computed from all key-value pairs in its range.
pub(crate) fn select(read: &RangeRead<'_>, found: Vec<KeyValue>) -> RangeOutcome {
    let count = found.len() as u64;
    if read.count_only {
        return RangeOutcome { pairs: Vec::new(), count, more: false };
    }
    let mut pairs = matching(read, found);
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
    let limit = read.limit.unwrap_or(u64::MAX);
    let more = pairs.len() as u64 > limit;
    pairs.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
    if read.keys_only {
        pairs.iter_mut().for_each(|kv| kv.value = Bytes::new());
    }
    let count = if read.count { count } else { pairs.len() as u64 };
    RangeOutcome { pairs, count, more }
}

/// Applies the filters of a read.
fn matching(read: &RangeRead<'_>, mut pairs: Vec<KeyValue>) -> Vec<KeyValue> {
    let within = |number: u64, min: Option<u64>, max: Option<u64>| {
        min.is_none_or(|min| number >= min) && max.is_none_or(|max| number <= max)
    };
    pairs.retain(|kv| {
        !read.count_only
            && within(kv.mod_revision, read.mod_revision_min, read.mod_revision_max)
            && within(kv.create_revision, read.create_revision_min, read.create_revision_max)
    });
    pairs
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
