//! Transactions: compares, and two lists of operations, one of which is applied.
//!
//! The semantics are those of etcd. If all compares hold, the first list is applied, otherwise the
//! second. An operation sees the changes of the operations before it. A compare sees the state
//! before the whole transaction, even in a nested transaction. All changes get one revision, and
//! are numbered within it in the order in which they are made.
//!
//! No key may be written twice on one path through the transaction, because the key would then have
//! two values at one revision. [`Transaction::check`] rejects such a transaction before it enters
//! the log, and the state machine checks again.

use super::{InvalidCommand, KeyRange, Put};
use std::collections::BTreeSet;
use thiserror::Error;

/// The maximum nesting depth of transactions. A transaction without nested transactions has depth
/// 1.
pub const NESTING_MAX: usize = 4;

/// A transaction that names more single keys than this [names many](Transaction::names_many).
const KEYS_LOADED_AHEAD_MAX: usize = 8;

/// A transaction.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Transaction<'a> {
    /// The compares. All of them must hold for `success` to be applied.
    pub compares: Vec<Compare<'a>>,
    /// The operations to apply, in order, if all compares hold.
    pub success: Vec<Operation<'a>>,
    /// The operations to apply otherwise, in order.
    pub failure: Vec<Operation<'a>>,
}

/// A condition on one key, or on all keys in a range.
///
/// A key that does not exist has zero as its revisions, version and lease. It has no value, and no
/// compare of a value holds for it. An empty range is compared like such a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compare<'a> {
    /// The keys.
    pub range: KeyRange<'a>,
    /// The property to compare, and the value to compare it with.
    pub target: CompareTarget<'a>,
    /// How the key's property must relate to that value.
    pub relation: Relation,
}

/// The property of a key that a compare uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompareTarget<'a> {
    /// The number of writes since the key was created.
    Version(u64),
    /// The revision at which the key was created.
    CreateRevision(u64),
    /// The revision at which the key was last written.
    ModRevision(u64),
    /// The value, compared as bytes.
    Value(&'a [u8]),
    /// The lease that the key is bound to; zero if none.
    Lease(u64),
}

/// A relation between two values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Relation {
    /// They are equal.
    Equal = 1,
    /// They differ.
    NotEqual = 2,
    /// The key's property is less.
    Less = 3,
    /// The key's property is greater.
    Greater = 4,
}

impl Relation {
    /// Whether the relation holds for this ordering.
    #[must_use]
    pub fn holds(self, ordering: std::cmp::Ordering) -> bool {
        match self {
            Relation::Equal => ordering.is_eq(),
            Relation::NotEqual => ordering.is_ne(),
            Relation::Less => ordering.is_lt(),
            Relation::Greater => ordering.is_gt(),
        }
    }
}

/// An operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation<'a> {
    /// Writes one key. A condition is not allowed; use a compare.
    Put(Put<'a>),
    /// Deletes a range.
    DeleteRange {
        /// The keys.
        range: KeyRange<'a>,
        /// Whether to return the deleted key-value pairs.
        previous: bool,
    },
    /// Reads a range.
    Range(RangeRead<'a>),
    /// Applies a nested transaction.
    Transaction(Transaction<'a>),
}

/// A read of a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RangeRead<'a> {
    /// The keys.
    pub range: KeyRange<'a>,
    /// The revision to read. `None` for the current state, including the changes of the transaction
    /// so far.
    pub revision: Option<u64>,
    /// The maximum number of key-value pairs to return, after sorting.
    pub limit: Option<u64>,
    /// The property to sort by.
    pub sort_by: SortBy,
    /// Sort in descending order.
    pub descending: bool,
    /// Return no values.
    pub keys_only: bool,
    /// Return only the number of keys.
    pub count_only: bool,
    /// Also return the number of keys in the range, including keys that the filters and the limit
    /// exclude. Without this flag, a read in key order stops at the limit.
    pub count: bool,
    /// Leaves out keys last written before this revision.
    pub mod_revision_min: Option<u64>,
    /// Leaves out keys last written after this revision.
    pub mod_revision_max: Option<u64>,
    /// Leaves out keys created before this revision.
    pub create_revision_min: Option<u64>,
    /// Leaves out keys created after this revision.
    pub create_revision_max: Option<u64>,
}

impl<'a> RangeRead<'a> {
    /// Reads a whole range at the current revision, in key order, with a count.
    #[must_use]
    pub fn all_of(range: KeyRange<'a>) -> RangeRead<'a> {
        RangeRead {
            range,
            revision: None,
            limit: None,
            sort_by: SortBy::Key,
            descending: false,
            keys_only: false,
            count_only: false,
            count: true,
            mod_revision_min: None,
            mod_revision_max: None,
            create_revision_min: None,
            create_revision_max: None,
        }
    }
}

/// The property that key-value pairs are sorted by. Ties are broken by key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub enum SortBy {
    /// The key.
    #[default]
    Key = 0,
    /// The version.
    Version = 1,
    /// The revision at which the key was created.
    CreateRevision = 2,
    /// The revision at which the key was last written.
    ModRevision = 3,
    /// The value, as bytes.
    Value = 4,
}

/// Why a transaction is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum TransactionError {
    /// It may write a key twice, so one revision would have two values.
    #[error("the transaction writes one key twice, or writes it and deletes a range that holds it")]
    WritesTwice,
    /// Transactions are nested too deep.
    #[error("transactions are nested more than {NESTING_MAX} levels deep")]
    TooDeep,
    /// One of its puts has a condition.
    #[error("a put in a transaction has a condition; use a compare")]
    Condition,
}

impl<'a> Transaction<'a> {
    /// Checks the rules for transactions.
    ///
    /// # Errors
    /// See [`TransactionError`]; and [`InvalidCommand::EmptyKey`] for a put without a key.
    pub fn check(&self) -> Result<(), InvalidCommand> {
        self.written(1).map(|_| ())
    }

    /// The number of operations and compares, including those of nested transactions.
    #[must_use]
    pub fn operations(&self) -> usize {
        let inner = |operation: &Operation<'_>| match operation {
            Operation::Transaction(transaction) => transaction.operations(),
            Operation::Put(_) | Operation::DeleteRange { .. } | Operation::Range(_) => 0,
        };
        let both = self.success.iter().chain(&self.failure);
        self.compares.len() + both.map(|operation| 1 + inner(operation)).sum::<usize>()
    }

    /// Whether it may change anything, on any branch.
    #[must_use]
    pub fn is_write(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|operation| match operation {
            Operation::Put(_) | Operation::DeleteRange { .. } => true,
            Operation::Range(_) => false,
            Operation::Transaction(transaction) => transaction.is_write(),
        })
    }

    /// Whether it may add data, on any branch.
    #[must_use]
    pub fn puts(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|operation| match operation {
            Operation::Put(_) => true,
            Operation::DeleteRange { .. } | Operation::Range(_) => false,
            Operation::Transaction(transaction) => transaction.puts(),
        })
    }

    /// Whether it may delete anything, on any branch.
    #[must_use]
    pub fn deletes(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|operation| match operation {
            Operation::DeleteRange { .. } => true,
            Operation::Put(_) | Operation::Range(_) => false,
            Operation::Transaction(transaction) => transaction.deletes(),
        })
    }

    /// Whether its outcome may contain key-value pairs, because it reads or returns previous
    /// values.
    #[must_use]
    pub fn reads(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|operation| match operation {
            Operation::Put(put) => put.previous,
            Operation::DeleteRange { previous, .. } => *previous,
            Operation::Range(_) => true,
            Operation::Transaction(transaction) => transaction.reads(),
        })
    }

    /// How many values of its single keys it may have in memory: see
    /// [`Command::values_in_memory`](super::Command::values_in_memory).
    pub(super) fn values_in_memory(&self) -> u32 {
        let operation = |operation: &Operation<'_>| match operation {
            Operation::Put(put) => put.values_in_memory(),
            Operation::DeleteRange { previous, .. } => u32::from(*previous),
            Operation::Range(read) => u32::from(!read.keys_only && !read.count_only),
            Operation::Transaction(transaction) => transaction.values_in_memory(),
        };
        let branch = |operations: &[Operation<'_>]| operations.iter().map(operation).fold(0, u32::saturating_add);
        branch(&self.success).max(branch(&self.failure))
    }

    /// Whether it reads, compares or deletes a range that may hold more than one key.
    #[must_use]
    pub fn touches_ranges(&self) -> bool {
        let is_wide = |range: &KeyRange<'_>| range.single_key().is_none();
        self.compares.iter().any(|compare| is_wide(&compare.range))
            || self.success.iter().chain(&self.failure).any(|operation| match operation {
                Operation::Put(_) => false,
                Operation::DeleteRange { range, .. } => is_wide(range),
                Operation::Range(read) => is_wide(&read.range),
                Operation::Transaction(transaction) => transaction.touches_ranges(),
            })
    }

    /// Whether it reads at an explicit revision, on any branch.
    #[must_use]
    pub fn reads_history(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|operation| match operation {
            Operation::Put(_) | Operation::DeleteRange { .. } => false,
            Operation::Range(read) => read.revision.is_some(),
            Operation::Transaction(transaction) => transaction.reads_history(),
        })
    }

    /// Calls `visit` with every single key that it names.
    pub fn single_keys(&self, visit: &mut impl FnMut(&'a [u8])) {
        for compare in &self.compares {
            compare.range.single_key().into_iter().for_each(&mut *visit);
        }
        for operation in self.success.iter().chain(&self.failure) {
            match operation {
                Operation::Put(put) => visit(put.key),
                Operation::DeleteRange { range, .. } | Operation::Range(RangeRead { range, .. }) => {
                    range.single_key().into_iter().for_each(&mut *visit);
                }
                Operation::Transaction(transaction) => transaction.single_keys(visit),
            }
        }
    }

    /// Whether it names so many single keys that their values must not be loaded before its limits
    /// are checked.
    #[must_use]
    pub fn names_many(&self) -> bool {
        let mut keys = 0;
        self.single_keys(&mut |_| keys += 1);
        keys > KEYS_LOADED_AHEAD_MAX
    }

    /// Everything that it may write, on any branch.
    fn written(&self, depth: usize) -> Result<Written<'a>, InvalidCommand> {
        if depth > NESTING_MAX {
            return Err(TransactionError::TooDeep.into());
        }
        // Only one of the two branches is applied, so each branch is checked separately for keys
        // that are written twice.
        let mut written = written_by(&self.success, depth)?;
        written.add_alternative(written_by(&self.failure, depth)?);
        Ok(written)
    }
}

/// Keys that are put, and ranges that are deleted.
#[derive(Default)]
struct Written<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<KeyRange<'a>>,
}

impl<'a> Written<'a> {
    fn add_alternative(&mut self, other: Written<'a>) {
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
    }

    /// Adds the writes of a later operation on the same branch.
    fn add(&mut self, next: Written<'a>) -> Result<(), TransactionError> {
        let twice = next.puts.iter().any(|key| self.puts.contains(key))
            || next.deletes.iter().any(|range| self.puts_in(range))
            || self.deletes.iter().any(|range| next.puts_in(range));
        if twice {
            return Err(TransactionError::WritesTwice);
        }
        self.add_alternative(next);
        Ok(())
    }

    fn puts_in(&self, range: &KeyRange<'_>) -> bool {
        self.puts.range(range.start..).next().is_some_and(|key| range.contains(key))
    }
}

fn written_by<'a>(operations: &[Operation<'a>], depth: usize) -> Result<Written<'a>, InvalidCommand> {
    let mut written = Written::default();
    for operation in operations {
        let next = match operation {
            Operation::Put(put) if put.key.is_empty() => return Err(InvalidCommand::EmptyKey),
            Operation::Put(put) if put.condition.is_some() => return Err(TransactionError::Condition.into()),
            Operation::Put(put) => Written { puts: BTreeSet::from([put.key]), deletes: Vec::new() },
            Operation::DeleteRange { range, .. } => Written { puts: BTreeSet::new(), deletes: vec![*range] },
            Operation::Range(_) => Written::default(),
            Operation::Transaction(transaction) => transaction.written(depth + 1)?,
        };
        written.add(next)?;
    }
    Ok(written)
}
