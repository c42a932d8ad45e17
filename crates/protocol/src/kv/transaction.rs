//! Transactions, which consist of compares and two lists of operations. One of the lists is
//! executed atomically, at one revision.
//!
//! Use a transaction to change several keys together, or to change a key depending on other keys.
//! All compares are evaluated first. If all of them hold, the operations of `then` are executed in
//! order. If not, the operations of `otherwise` are executed. An operation sees the effects of
//! earlier operations. A transaction may write a key only once.
//!
//! A transaction without writes in either branch is a read. It is routed like any read of its
//! consistency level, and never enters the log.
//!
//! For a key that does not exist, the version, the revisions and the lease are 0, and there is no
//! value. A compare of such a key's value never holds, even if the operator is "not equal".

use super::value::header;
use super::{Delete, KeyValue, Level, Put, Range, Scan};
use crate::proto::client as wire;
use bytes::Bytes;
use wire::compare::Target;

/// A transaction: its compares and the operations of its two branches.
///
/// ```no_run
/// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::Error> {
/// use raftkv_client::{Compare, Operation, Put, Transaction};
/// let move_it = Transaction::new()
///     .when(Compare::value("queue/7").equals("waiting"))
///     .when(Compare::exists("workers/ann"))
///     .then(Operation::put(("queue/7", "running")))
///     .then(Operation::put(Put::new("runs/7", "ann").ttl(std::time::Duration::from_secs(60))))
///     .otherwise(Operation::get("queue/7"));
/// let outcome = client.transaction(move_it).await?;
/// if outcome.succeeded {
///     println!("done at revision {}", outcome.revision);
/// } else if let Some(kv) = outcome.operations[0].pairs().first() {
///     println!("somebody was faster: {:?}", kv.value);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Transaction {
    body: wire::Transaction,
    level: Level,
}

impl Transaction {
    /// An empty transaction.
    #[must_use]
    pub fn new() -> Transaction {
        Transaction::default()
    }

    /// Adds a compare. A transaction without compares executes `then`.
    #[must_use]
    pub fn when(mut self, compare: Compare) -> Transaction {
        self.body.compares.push(compare.0);
        self
    }

    /// Adds an operation to the branch that is executed if every compare holds.
    #[must_use]
    pub fn then(mut self, operation: Operation) -> Transaction {
        self.body.success.push(operation.0);
        self
    }

    /// Adds an operation to the branch that is executed if a compare does not hold.
    #[must_use]
    pub fn otherwise(mut self, operation: Operation) -> Transaction {
        self.body.failure.push(operation.0);
        self
    }

    /// Sets the consistency level of a read-only transaction. The level has no effect on a
    /// transaction that can write, or on a nested transaction.
    #[must_use]
    pub fn level(mut self, level: Level) -> Transaction {
        self.level = level;
        self
    }

    /// Returns the operations of the branch that `succeeded` selects. An outcome has one result for
    /// each operation, in the same order.
    pub fn operations(&self, succeeded: bool) -> impl Iterator<Item = Operation> {
        let operations = if succeeded { &self.body.success } else { &self.body.failure };
        operations.iter().cloned().map(Operation)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn read_level(&self) -> Level {
        self.level
    }

    #[doc(hidden)]
    #[must_use]
    pub fn into_wire(self) -> wire::TransactionRequest {
        let (level, age_ms_max) = self.level.wire();
        let transaction = Some(self.body);
        wire::TransactionRequest { transaction, level, age_ms_max, revision_min: None, session: None }
    }
}

/// A compare of one key, or of every key in a range. An empty range is compared like a key that
/// does not exist.
///
/// ```
/// use raftkv_client::{Compare, Range};
/// let unchanged = Compare::mod_revision("config").equals(12);
/// let all_old = Compare::create_revision_in(Range::prefix("jobs/")).less_than(100);
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct Compare(wire::Compare);

/// The left side of a compare of numbers.
#[derive(Debug, Clone)]
#[must_use = "a compare needs its other side"]
pub struct NumberCompare {
    range: Range,
    target: fn(u64) -> Target,
}

/// The left side of a compare of values.
#[derive(Debug, Clone)]
#[must_use = "a compare needs its other side"]
pub struct ValueCompare {
    range: Range,
}

impl Compare {
    /// The key exists.
    pub fn exists(key: impl Into<Bytes>) -> Compare {
        Compare::create_revision(key).greater_than(0)
    }

    /// The key does not exist.
    pub fn absent(key: impl Into<Bytes>) -> Compare {
        Compare::create_revision(key).equals(0)
    }

    /// The value of a key, compared byte by byte.
    pub fn value(key: impl Into<Bytes>) -> ValueCompare {
        Compare::value_in(Range::key(key))
    }

    /// The value of every key in a range.
    pub fn value_in(range: Range) -> ValueCompare {
        ValueCompare { range }
    }

    /// The version of a key, which is the number of puts since its creation, including the first.
    pub fn version(key: impl Into<Bytes>) -> NumberCompare {
        Compare::version_in(Range::key(key))
    }

    /// The version of every key in a range.
    pub fn version_in(range: Range) -> NumberCompare {
        NumberCompare { range, target: Target::Version }
    }

    /// The revision at which a key was created.
    pub fn create_revision(key: impl Into<Bytes>) -> NumberCompare {
        Compare::create_revision_in(Range::key(key))
    }

    /// The revision at which every key in a range was created.
    pub fn create_revision_in(range: Range) -> NumberCompare {
        NumberCompare { range, target: Target::CreateRevision }
    }

    /// The revision at which a key was last changed.
    pub fn mod_revision(key: impl Into<Bytes>) -> NumberCompare {
        Compare::mod_revision_in(Range::key(key))
    }

    /// The revision at which every key in a range was last changed.
    pub fn mod_revision_in(range: Range) -> NumberCompare {
        NumberCompare { range, target: Target::ModRevision }
    }

    /// The lease that a key is attached to; 0 for none.
    pub fn lease(key: impl Into<Bytes>) -> NumberCompare {
        Compare::lease_in(Range::key(key))
    }

    /// The lease that every key in a range is attached to.
    pub fn lease_in(range: Range) -> NumberCompare {
        NumberCompare { range, target: Target::Lease }
    }

    fn of(range: Range, relation: wire::Relation, target: Target) -> Compare {
        let (range, relation) = (Some(range.into_wire()), relation.into());
        Compare(wire::Compare { range, relation, target: Some(target) })
    }
}

impl NumberCompare {
    /// Equal to this.
    #[must_use]
    pub fn equals(self, number: u64) -> Compare {
        Compare::of(self.range, wire::Relation::Equal, (self.target)(number))
    }

    /// Not equal to this.
    #[must_use]
    pub fn differs_from(self, number: u64) -> Compare {
        Compare::of(self.range, wire::Relation::NotEqual, (self.target)(number))
    }

    /// Less than this.
    #[must_use]
    pub fn less_than(self, number: u64) -> Compare {
        Compare::of(self.range, wire::Relation::Less, (self.target)(number))
    }

    /// Greater than this.
    #[must_use]
    pub fn greater_than(self, number: u64) -> Compare {
        Compare::of(self.range, wire::Relation::Greater, (self.target)(number))
    }
}

impl ValueCompare {
    /// Equal to this.
    #[must_use]
    pub fn equals(self, value: impl Into<Bytes>) -> Compare {
        Compare::of(self.range, wire::Relation::Equal, Target::Value(value.into()))
    }

    /// Not equal to this.
    #[must_use]
    pub fn differs_from(self, value: impl Into<Bytes>) -> Compare {
        Compare::of(self.range, wire::Relation::NotEqual, Target::Value(value.into()))
    }

    /// Before this in byte order.
    #[must_use]
    pub fn less_than(self, value: impl Into<Bytes>) -> Compare {
        Compare::of(self.range, wire::Relation::Less, Target::Value(value.into()))
    }

    /// After this in byte order.
    #[must_use]
    pub fn greater_than(self, value: impl Into<Bytes>) -> Compare {
        Compare::of(self.range, wire::Relation::Greater, Target::Value(value.into()))
    }
}

/// An operation of a transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct Operation(wire::Operation);

impl Operation {
    /// Writes one key. A put with a condition is rejected, so use a compare instead.
    pub fn put(put: impl Into<Put>) -> Operation {
        Operation::of(wire::operation::Kind::Put(put.into().into_wire()))
    }

    /// Deletes one key or a range.
    #[must_use]
    pub fn delete(delete: Delete) -> Operation {
        Operation::of(wire::operation::Kind::Delete(delete.into_wire()))
    }

    /// Reads one key.
    pub fn get(key: impl Into<Bytes>) -> Operation {
        Operation::range(Scan::new(Range::key(key)))
    }

    /// Reads a range at the consistency level of the transaction. The whole range is returned in
    /// one response, so a transaction that reads too much fails with `Error::RangeTooLarge`.
    #[must_use]
    pub fn range(scan: Scan) -> Operation {
        Operation::scan(wire::ScanRequest { level: 0, age_ms_max: None, revision_min: None, ..scan.to_wire() })
    }

    #[doc(hidden)]
    pub fn scan(scan: wire::ScanRequest) -> Operation {
        Operation::of(wire::operation::Kind::Range(scan))
    }

    /// A nested transaction. Transactions can be nested four levels deep. Its compares see the
    /// state before the outermost transaction, and its operations see the effects of earlier
    /// operations.
    #[must_use]
    pub fn transaction(transaction: Transaction) -> Operation {
        Operation::of(wire::operation::Kind::Transaction(transaction.body))
    }

    /// The keys that the operation writes, deletes or reads, or `None` for a nested transaction.
    #[must_use]
    pub fn keys(&self) -> Option<Range> {
        use wire::operation::Kind;
        let range = match self.0.kind.as_ref()? {
            Kind::Put(put) => return Some(Range::key(put.key.clone())),
            Kind::Delete(delete) => delete.range.as_ref(),
            Kind::Range(scan) => scan.range.as_ref(),
            Kind::Transaction(_) => None,
        };
        range.map(|range| Range { start: range.start.clone(), end: range.end.clone() })
    }

    /// Whether it reads keys without their values.
    #[must_use]
    pub fn is_keys_only(&self) -> bool {
        use wire::operation::Kind;
        match &self.0.kind {
            Some(Kind::Range(scan)) => scan.keys_only,
            Some(Kind::Put(_) | Kind::Delete(_) | Kind::Transaction(_)) | None => false,
        }
    }

    /// Returns the nested transaction, if this operation is a transaction.
    #[must_use]
    pub fn nested(&self) -> Option<Transaction> {
        match self.0.kind.as_ref()? {
            wire::operation::Kind::Transaction(body) => {
                Some(Transaction { body: body.clone(), level: Level::default() })
            }
            wire::operation::Kind::Put(_) | wire::operation::Kind::Delete(_) | wire::operation::Kind::Range(_) => None,
        }
    }

    fn of(kind: wire::operation::Kind) -> Operation {
        Operation(wire::Operation { kind: Some(kind) })
    }
}

/// The outcome of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionOutcome {
    /// The store's revision afterwards. If the transaction changed anything, this is the revision
    /// of its changes.
    pub revision: u64,
    /// The log index of the transaction, or `None` for a read-only transaction.
    pub index: Option<u64>,
    /// Whether every compare held.
    pub succeeded: bool,
    /// The result of each executed operation, in order.
    pub operations: Vec<OperationOutcome>,
}

impl TransactionOutcome {
    /// Returns `None` if the reply is incomplete or contains a result type that this version does
    /// not know.
    #[doc(hidden)]
    pub fn from_wire(reply: wire::TransactionReply) -> Option<TransactionOutcome> {
        let (outcome, (revision, index)) = (reply.outcome?, header(reply.header));
        let operations = operations(outcome.operations)?;
        Some(TransactionOutcome { revision, index: Some(index), succeeded: outcome.succeeded, operations })
    }
}

/// The result of one operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperationOutcome {
    /// A key was written.
    Put {
        /// The previous key-value pair, if it was requested.
        previous: Option<KeyValue>,
    },
    /// Keys were deleted, or there were none.
    Delete {
        /// The number of deleted keys.
        deleted: u64,
        /// The deleted key-value pairs, if they were requested.
        previous: Vec<KeyValue>,
    },
    /// A key or a range was read.
    Range {
        /// The key-value pairs, in the requested order.
        pairs: Vec<KeyValue>,
        /// The number of keys returned, or the number of keys in the range if
        /// [`Scan::count_total`](crate::kv::Scan::count_total) or
        /// [`Scan::count_only`](crate::kv::Scan::count_only) requested it.
        count: u64,
        /// Whether the limit excluded any keys.
        more: bool,
    },
    /// A nested transaction was executed.
    Transaction {
        /// Whether every compare in it held.
        succeeded: bool,
        /// The result of each executed operation, in order.
        operations: Vec<OperationOutcome>,
    },
}

impl OperationOutcome {
    /// Returns the key-value pairs that a read found, or the previous key-value pairs of a write.
    #[must_use]
    pub fn pairs(&self) -> &[KeyValue] {
        match self {
            OperationOutcome::Put { previous } => previous.as_slice(),
            OperationOutcome::Delete { previous: pairs, .. } | OperationOutcome::Range { pairs, .. } => pairs,
            OperationOutcome::Transaction { .. } => &[],
        }
    }
}

/// Returns `None` if any outcome has a type that this version does not know.
fn operations(outcomes: Vec<wire::OperationOutcome>) -> Option<Vec<OperationOutcome>> {
    let pairs = |kvs: Vec<wire::KeyValue>| kvs.into_iter().map(KeyValue::from).collect();
    let outcome = |outcome: wire::OperationOutcome| {
        use wire::operation_outcome::Kind;
        Some(match outcome.kind? {
            Kind::Put(put) => OperationOutcome::Put { previous: put.previous.map(Into::into) },
            Kind::Delete(delete) => {
                OperationOutcome::Delete { deleted: delete.deleted, previous: pairs(delete.previous) }
            }
            Kind::Range(range) => {
                OperationOutcome::Range { pairs: pairs(range.kvs), count: range.count, more: range.more }
            }
            Kind::Transaction(inner) => {
                OperationOutcome::Transaction { succeeded: inner.succeeded, operations: operations(inner.operations)? }
            }
        })
    };
    outcomes.into_iter().map(outcome).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_name_their_keys_target_and_relation() {
        let Compare(compare) = Compare::value("k").less_than("v");
        let range = compare.range.unwrap();
        assert_eq!((range.start.as_ref(), range.end.as_deref()), (b"k".as_slice(), Some(b"k\0".as_slice())));
        assert_eq!(compare.relation, i32::from(wire::Relation::Less));
        assert_eq!(compare.target, Some(Target::Value("v".into())));
        let Compare(absent) = Compare::absent("k");
        assert_eq!((absent.relation, absent.target), (wire::Relation::Equal.into(), Some(Target::CreateRevision(0))));
        let Compare(leases) = Compare::lease_in(Range::prefix("a/")).differs_from(3);
        assert_eq!(
            (leases.range.unwrap().end.unwrap().as_ref(), leases.target),
            (b"a0".as_slice(), Some(Target::Lease(3)))
        );
    }

    #[test]
    fn the_level_is_the_transactions_and_not_its_operations() {
        let inner = Scan::new(Range::all()).level(Level::Stale { age_max: None });
        let transaction = Transaction::new().then(Operation::range(inner)).level(Level::Lease).into_wire();
        assert_eq!(transaction.level, i32::from(wire::ReadLevel::Lease));
        let Some(wire::operation::Kind::Range(scan)) = &transaction.transaction.unwrap().success[0].kind else {
            panic!("expected a range operation")
        };
        assert_eq!(scan.level, 0);
    }

    #[test]
    fn operations_are_those_of_the_way_taken_and_name_their_keys() {
        let inner = Transaction::new().then(Operation::get("i"));
        let transaction = Transaction::new()
            .then(Operation::put(("k", "v")))
            .then(Operation::delete(Delete::range(Range::prefix("old/"))))
            .then(Operation::transaction(inner.clone()))
            .otherwise(Operation::range(Scan::new(Range::from("a"))));
        let keys = |succeeded| transaction.operations(succeeded).map(|operation| operation.keys()).collect::<Vec<_>>();
        assert_eq!(keys(true), [Some(Range::key("k")), Some(Range::prefix("old/")), None]);
        assert_eq!(keys(false), [Some(Range::from("a"))]);
        let nested = transaction.operations(true).map(|operation| operation.nested()).collect::<Vec<_>>();
        assert_eq!(nested, [None, None, Some(inner)]);
    }

    #[test]
    fn an_outcome_of_an_unknown_kind_is_not_guessed() {
        let inner =
            wire::TransactionOutcome { succeeded: true, operations: vec![wire::OperationOutcome { kind: None }] };
        let outer = wire::OperationOutcome { kind: Some(wire::operation_outcome::Kind::Transaction(inner)) };
        assert_eq!(operations(vec![outer]), None);
    }
}
