//! Converts transactions from the wire format to a command for the log, or to a read.
//!
//! All rules that need no state are checked here, before a transaction enters the log. The number
//! and nesting of operations must be within the limits, no key may be written twice, and no
//! meaningless field may be set. A transaction that cannot write on either branch never enters the
//! log. It is executed as a read, at the read level that the client requested.

use super::writes::{Asked, Write, session_call};
use super::{
    Excess, KEYS_MAX, QueryError, ReadLevel, Refused, RequestLimits, check_asked, check_revision_min, error, key_value,
    range_of,
};
use crate::serving::access::Permissions;
use crate::serving::refusal::Refusal;
use protocol::Response;
use protocol::proto::client as wire;
use storage::payload::{
    Command, Compare, CompareTarget, EncodedCommand, InvalidCommand, NESTING_MAX, Operation, RangeLimits, RangeRead,
    Relation, SortBy, Transaction, TransactionError,
};
use storage::state::{Engine, EvaluationError, OperationOutcome, RangeOutcome, StateReader, TransactionOutcome};
use wire::ErrorCode;

/// Limits on the response to a read-only transaction. A test compares them with the maximum reply
/// size.
pub(super) const QUERY_LIMITS: RangeLimits = RangeLimits { keys_max: 100_000, bytes_max: 32 << 20 };

impl RequestLimits {
    /// The command for a transaction. `None` if it cannot write: then it is a
    /// [`Query`](super::Query), and its session does not matter, because reading twice is harmless.
    /// `keys_max` applies if it may delete keys.
    ///
    /// # Errors
    /// When it is invalid or over a limit.
    pub fn transaction_write(
        &self,
        keys_max: u32,
        request: &wire::TransactionRequest,
    ) -> Result<Option<Write>, Refusal> {
        let transaction = self.transaction(request)?;
        if !transaction.is_write() {
            return Ok(None);
        }
        let is_read_asked = request.age_ms_max.is_some() || request.revision_min.is_some();
        if request.level() != wire::ReadLevel::Linearizable || is_read_asked {
            let message = "a transaction that can write is always linearizable, so it cannot specify a read level, maximum age or revision";
            return Err(Refusal::new(ErrorCode::Invalid, message));
        }
        let session = session_call(request.session.as_ref())?;
        let keys_max = match (transaction.deletes(), transaction.reads()) {
            (true, false) => keys_max,
            // The lower limit also bounds the size of a response with key-value pairs.
            (true, true) => keys_max.min(KEYS_MAX),
            (false, _) => KEYS_MAX,
        };
        let limits = self.write_limits(keys_max);
        let command = Command::Transaction { transaction, limits };
        Ok(Some(Write { command: EncodedCommand::of(&command, session), asked: Asked::Transaction }))
    }

    /// Decodes and checks a transaction.
    ///
    /// # Errors
    /// When it is invalid or over a limit.
    pub fn transaction<'a>(&self, request: &'a wire::TransactionRequest) -> Result<Transaction<'a>, Refusal> {
        let sent =
            request.transaction.as_ref().ok_or_else(|| error(ErrorCode::Invalid, "the transaction is missing"))?;
        let mut parts_left = self.transaction_operations_max;
        let transaction = self.checked_transaction(sent, 1, &mut parts_left)?;
        transaction.check().map_err(|cause| {
            let InvalidCommand::Transaction(cause) = cause else {
                return Refusal::new(ErrorCode::Invalid, cause.to_string());
            };
            Refusal::Transaction(cause)
        })?;
        Ok(transaction)
    }

    /// Checks the number of compares and operations in a transaction that is not decoded yet.
    ///
    /// # Errors
    /// When there are too many.
    pub fn check_transaction_parts(&self, parts: usize) -> Result<(), Refused> {
        if parts <= self.transaction_operations_max { Ok(()) } else { Err(self.too_many_operations()) }
    }

    fn checked_transaction<'a>(
        &self,
        sent: &'a wire::Transaction,
        depth: usize,
        parts_left: &mut usize,
    ) -> Result<Transaction<'a>, Refusal> {
        if depth > NESTING_MAX {
            return Err(Refusal::Transaction(TransactionError::TooDeep));
        }
        let parts = sent.compares.len() + sent.success.len() + sent.failure.len();
        *parts_left = parts_left.checked_sub(parts).ok_or_else(|| self.too_many_operations())?;
        let compares = sent.compares.iter().map(|sent| self.compare(sent)).collect::<Result<_, _>>()?;
        let mut operations = |sent: &'a [wire::Operation]| -> Result<Vec<Operation<'a>>, Refusal> {
            sent.iter().map(|sent| self.operation(sent, depth, parts_left)).collect()
        };
        let (success, failure) = (operations(&sent.success)?, operations(&sent.failure)?);
        Ok(Transaction { compares, success, failure })
    }

    fn too_many_operations(&self) -> Refused {
        let most = self.transaction_operations_max;
        let mut refused = error(
            ErrorCode::TooLarge,
            format!(
                "the transaction has more than the {most} compares and operations that this cluster allows (`transaction_operations_max`); split it into several transactions"
            ),
        );
        refused.keys_limit = Some(most as u64);
        refused
    }

    fn compare<'a>(&self, sent: &'a wire::Compare) -> Result<Compare<'a>, Refused> {
        use wire::compare::Target;
        let range = range_of(sent.range.as_ref(), "a compare")?;
        self.check_range(&range)?;
        let relation = match wire::Relation::try_from(sent.relation) {
            Ok(wire::Relation::Equal) => Relation::Equal,
            Ok(wire::Relation::NotEqual) => Relation::NotEqual,
            Ok(wire::Relation::Less) => Relation::Less,
            Ok(wire::Relation::Greater) => Relation::Greater,
            Err(_) => return Err(unknown("relation")),
        };
        let target = match &sent.target {
            Some(Target::Version(number)) => CompareTarget::Version(*number),
            Some(Target::CreateRevision(number)) => CompareTarget::CreateRevision(*number),
            Some(Target::ModRevision(number)) => CompareTarget::ModRevision(*number),
            Some(Target::Lease(number)) => CompareTarget::Lease(*number),
            Some(Target::Value(value)) => {
                self.check_value(value)?;
                CompareTarget::Value(value)
            }
            None => return Err(unknown("target of a compare")),
        };
        Ok(Compare { range, target, relation })
    }

    fn operation<'a>(
        &self,
        sent: &'a wire::Operation,
        depth: usize,
        parts_left: &mut usize,
    ) -> Result<Operation<'a>, Refusal> {
        use wire::operation::Kind;
        match &sent.kind {
            Some(Kind::Put(put)) => {
                reject_field(put.session.is_some(), "a put", "session")?;
                Ok(Operation::Put(self.checked_put(put)?))
            }
            Some(Kind::Delete(delete)) => {
                reject_field(delete.session.is_some(), "a delete", "session")?;
                let range = range_of(delete.range.as_ref(), "a delete")?;
                self.check_range(&range)?;
                Ok(Operation::DeleteRange { range, previous: delete.previous })
            }
            Some(Kind::Range(range)) => Ok(Operation::Range(self.range_read(range)?)),
            Some(Kind::Transaction(inner)) => {
                Ok(Operation::Transaction(self.checked_transaction(inner, depth + 1, parts_left)?))
            }
            None => Err(unknown("operation").into()),
        }
    }

    fn range_read<'a>(&self, sent: &'a wire::ScanRequest) -> Result<RangeRead<'a>, Refused> {
        reject_field(sent.level() != wire::ReadLevel::Linearizable, "a range", "level")?;
        reject_field(sent.age_ms_max.is_some(), "a range", "age")?;
        reject_field(sent.revision_min.is_some(), "a range", "revision to wait for")?;
        check_asked(sent.revision)?;
        let range = range_of(sent.range.as_ref(), "a range")?;
        self.check_range(&range)?;
        let sort_by = match wire::SortBy::try_from(sent.sort_by) {
            Ok(wire::SortBy::Key) => SortBy::Key,
            Ok(wire::SortBy::Version) => SortBy::Version,
            Ok(wire::SortBy::CreateRevision) => SortBy::CreateRevision,
            Ok(wire::SortBy::ModRevision) => SortBy::ModRevision,
            Ok(wire::SortBy::Value) => SortBy::Value,
            Err(_) => return Err(unknown("sorting")),
        };
        Ok(RangeRead {
            range,
            revision: sent.revision,
            limit: (sent.limit > 0).then_some(sent.limit),
            sort_by,
            descending: sent.descending || sent.reverse,
            keys_only: sent.keys_only,
            count_only: sent.count_only,
            count: sent.count_total || sent.count_only,
            mod_revision_min: sent.mod_revision_min,
            mod_revision_max: sent.mod_revision_max,
            create_revision_min: sent.create_revision_min,
            create_revision_max: sent.create_revision_max,
        })
    }
}

/// Rejects fields that have no meaning inside a transaction, instead of ignoring them.
fn reject_field(is_there: bool, operation: &str, part: &str) -> Result<(), Refused> {
    if !is_there {
        return Ok(());
    }
    Err(error(
        ErrorCode::Invalid,
        format!("{operation} inside a transaction cannot have its own {part}; set it on the transaction instead"),
    ))
}

fn unknown(what: &str) -> Refused {
    error(ErrorCode::Unsupported, format!("a {what} in the transaction is missing or unknown to this node"))
}

/// Returns the read level of a read-only transaction.
pub(super) fn level(request: &wire::TransactionRequest) -> Result<ReadLevel, Refused> {
    if request.revision_min.is_some() && request.level() != wire::ReadLevel::Stale {
        let message = "a revision to wait for applies only to stale reads; use level stale";
        return Err(error(ErrorCode::Invalid, message));
    }
    ReadLevel::of(request.level(), request.age_ms_max)
}

/// Executes a read-only transaction.
pub(super) fn answer<E: Engine>(
    limits: &RequestLimits,
    reader: &StateReader<E>,
    sender: &Permissions,
    request: &wire::TransactionRequest,
) -> Result<Response, QueryError> {
    let transaction = limits.transaction(request).map_err(Refusal::into_wire)?;
    check_revision_min(reader.revision(), request.revision_min)?;
    super::check_complete(reader)?;
    let evaluate = || {
        reader.evaluate(&transaction, QUERY_LIMITS).map_err(|error| match error {
            EvaluationError::Read(cause) => QueryError::Read(cause),
            EvaluationError::LimitExceeded(RangeLimits { keys_max, bytes_max }) => {
                QueryError::Refused(Excess { keys_max, bytes_max }.refused(true))
            }
        })
    };
    let (revision, outcome) = sender.read(reader, |access, user| access.may_transact(user, &transaction), evaluate)?;
    let header = Some(wire::Header { revision, index: 0 });
    Ok(Response::Transaction(wire::TransactionReply { header, outcome: Some(transaction_outcome(outcome)) }))
}

/// A transaction's result in wire format.
pub(super) fn transaction_outcome(outcome: TransactionOutcome) -> wire::TransactionOutcome {
    let operations = outcome.operations.into_iter().map(operation_outcome).collect();
    wire::TransactionOutcome { succeeded: outcome.succeeded, operations }
}

fn operation_outcome(outcome: OperationOutcome) -> wire::OperationOutcome {
    use wire::operation_outcome::Kind;
    let kind = match outcome {
        OperationOutcome::Put { previous } => Kind::Put(wire::PutOutcome { previous: previous.map(key_value) }),
        OperationOutcome::Deleted { count, previous } => Kind::Delete(wire::DeleteOutcome {
            deleted: count,
            previous: previous.into_iter().map(key_value).collect(),
        }),
        OperationOutcome::Range(RangeOutcome { pairs, count, more }) => {
            let kvs = pairs.into_iter().map(key_value).collect();
            Kind::Range(wire::RangeOutcome { kvs, count, more })
        }
        OperationOutcome::Transaction(inner) => Kind::Transaction(transaction_outcome(inner)),
    };
    wire::OperationOutcome { kind: Some(kind) }
}
