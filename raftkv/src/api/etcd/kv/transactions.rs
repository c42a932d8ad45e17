//! The `Txn` method of the `KV` service.

use super::ranges::{range_of, scan};
use super::{delete, key_value, put};
use crate::api::etcd::call::reply;
use crate::api::etcd::errors::{empty_key, key_not_found, too_many_operations};
use crate::api::etcd::{EtcdApi, EtcdService, signed};
use crate::service::gate::Refusal;
use etcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use etcd_api::etcdserverpb::request_op::Request as OpRequest;
use etcd_api::etcdserverpb::response_op::Response as OpResponse;
use etcd_api::etcdserverpb::{
    Compare, DeleteRangeResponse, PutResponse, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest,
    TxnResponse,
};
use protocol::proto::client as wire;
use tonic::Status;
use wire::ErrorCode;

impl EtcdService {
    /// Checks the number of compares and operations before they are decoded.
    pub(crate) fn check_transaction_parts(&self, parts: usize) -> Result<(), Status> {
        self.gate.request_limits().check_transaction_parts(parts).map_err(|_| too_many_operations())
    }
}

impl EtcdApi {
    pub(crate) async fn transact(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        let level = if is_serializable(&request) { wire::ReadLevel::Stale } else { wire::ReadLevel::Linearizable };
        let transaction = transaction(request, self.operations_max)?;
        let request = wire::TransactionRequest {
            transaction: Some(transaction),
            level: level.into(),
            ..wire::TransactionRequest::default()
        };
        let response = self.call(protocol::Request::Transaction(request)).await;
        let has_too_many =
            |it: &wire::Error| it.code() == ErrorCode::TooLarge && it.keys_limit.is_some() && it.limit == 0;
        if matches!(&response, Err(Refusal::Coded(error)) if has_too_many(error)) {
            return Err(too_many_operations());
        }
        let reply = reply!(response, Transaction)?;
        let (revision, outcome) = (reply.header.unwrap_or_default().revision, reply.outcome.unwrap_or_default());
        let header = self.applied(reply.header).await?;
        let before = revision.saturating_sub(u64::from(changes(&outcome)));
        let mut answer = answer(outcome, &mut RevisionTracker { now: before, after: revision });
        answer.header = Some(header);
        Ok(answer)
    }
}

/// Whether this node's local state is sufficient: every operation is a serializable read.
fn is_serializable(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|operation| match &operation.request {
        Some(OpRequest::RequestRange(range)) => range.serializable,
        Some(OpRequest::RequestPut(_) | OpRequest::RequestDeleteRange(_) | OpRequest::RequestTxn(_)) | None => false,
    })
}

fn transaction(request: TxnRequest, operations_max: usize) -> Result<wire::Transaction, Status> {
    let most = request.compare.len().max(request.success.len()).max(request.failure.len());
    let left = operations_max.checked_sub(most).ok_or_else(too_many_operations)?;
    let operations = |operations: Vec<RequestOp>| -> Result<Vec<wire::Operation>, Status> {
        operations.into_iter().map(|asked| operation(asked, left)).collect()
    };
    Ok(wire::Transaction {
        compares: request.compare.into_iter().map(compare).collect::<Result<_, _>>()?,
        success: operations(request.success)?,
        failure: operations(request.failure)?,
    })
}

fn operation(asked: RequestOp, operations_max: usize) -> Result<wire::Operation, Status> {
    use wire::operation::Kind;
    let kind = match asked.request.ok_or_else(key_not_found)? {
        // The read level is set on the whole transaction only.
        OpRequest::RequestRange(range) => Kind::Range(wire::ScanRequest { level: 0, ..scan(range)? }),
        OpRequest::RequestPut(request) => Kind::Put(put(request)?),
        OpRequest::RequestDeleteRange(request) => Kind::Delete(delete(request)?),
        OpRequest::RequestTxn(inner) => Kind::Transaction(transaction(inner, operations_max)?),
    };
    Ok(wire::Operation { kind: Some(kind) })
}

fn compare(compare: Compare) -> Result<wire::Compare, Status> {
    use wire::compare::Target;
    if compare.key.is_empty() {
        return Err(empty_key());
    }
    let relation = match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => wire::Relation::Equal,
        Ok(CompareResult::NotEqual) => wire::Relation::NotEqual,
        Ok(CompareResult::Less) => wire::Relation::Less,
        Ok(CompareResult::Greater) => wire::Relation::Greater,
        Err(_) => {
            return Err(Status::invalid_argument(format!("{} is not a valid comparison operator", compare.result)));
        }
    };
    let target = CompareTarget::try_from(compare.target)
        .map_err(|_| Status::invalid_argument(format!("{} is not a valid comparison target", compare.target)))?;
    // A value whose type does not match the target counts as missing, and a missing value as zero.
    let number = match (&compare.target_union, target) {
        (Some(TargetUnion::Version(number)), CompareTarget::Version)
        | (Some(TargetUnion::CreateRevision(number)), CompareTarget::Create)
        | (Some(TargetUnion::ModRevision(number)), CompareTarget::Mod)
        | (Some(TargetUnion::Lease(number)), CompareTarget::Lease) => *number,
        (
            Some(
                TargetUnion::Version(_)
                | TargetUnion::CreateRevision(_)
                | TargetUnion::ModRevision(_)
                | TargetUnion::Value(_)
                | TargetUnion::Lease(_),
            )
            | None,
            _,
        ) => 0,
    };
    // Every stored number is greater than a negative number. No stored number equals `u64::MAX`, so
    // comparing with it gives the constant result.
    let (number, relation) = match (u64::try_from(number), relation) {
        (Ok(number), relation) => (number, relation),
        (Err(_), wire::Relation::Equal | wire::Relation::Less) => (u64::MAX, wire::Relation::Equal),
        (Err(_), wire::Relation::NotEqual | wire::Relation::Greater) => (u64::MAX, wire::Relation::NotEqual),
    };
    let target = match target {
        CompareTarget::Version => Target::Version(number),
        CompareTarget::Create => Target::CreateRevision(number),
        CompareTarget::Mod => Target::ModRevision(number),
        CompareTarget::Lease => Target::Lease(number),
        CompareTarget::Value => Target::Value(match compare.target_union {
            Some(TargetUnion::Value(value)) => value,
            Some(_) | None => bytes::Bytes::new(),
        }),
    };
    let range = Some(range_of(compare.key, compare.range_end)?);
    Ok(wire::Compare { range, relation: relation.into(), target: Some(target) })
}

/// Whether the executed operations changed anything.
fn changes(outcome: &wire::TransactionOutcome) -> bool {
    use wire::operation_outcome::Kind;
    outcome.operations.iter().any(|operation| match &operation.kind {
        Some(Kind::Put(_)) => true,
        Some(Kind::Delete(delete)) => delete.deleted > 0,
        Some(Kind::Transaction(inner)) => changes(inner),
        Some(Kind::Range(_)) | None => false,
    })
}

/// Tracks the latest revision that each successive operation sees.
struct RevisionTracker {
    now: u64,
    /// The revision after the first change.
    after: u64,
}

/// Builds the response. Each operation's header contains only the revision, and the header of a
/// nested transaction is empty.
fn answer(outcome: wire::TransactionOutcome, newest: &mut RevisionTracker) -> TxnResponse {
    use wire::operation_outcome::Kind;
    let response = |operation: wire::OperationOutcome| {
        if matches!(&operation.kind, Some(Kind::Put(_)))
            || matches!(&operation.kind, Some(Kind::Delete(delete)) if delete.deleted > 0)
        {
            newest.now = newest.after;
        }
        let header = Some(ResponseHeader { revision: signed(newest.now), ..ResponseHeader::default() });
        let response = operation.kind.map(|kind| match kind {
            Kind::Put(put) => OpResponse::ResponsePut(PutResponse { header, prev_kv: put.previous.map(key_value) }),
            Kind::Delete(delete) => OpResponse::ResponseDeleteRange(DeleteRangeResponse {
                header,
                deleted: signed(delete.deleted),
                prev_kvs: delete.previous.into_iter().map(key_value).collect(),
            }),
            Kind::Range(range) => OpResponse::ResponseRange(RangeResponse {
                header,
                kvs: range.kvs.into_iter().map(key_value).collect(),
                more: range.more,
                count: signed(range.count),
            }),
            Kind::Transaction(inner) => OpResponse::ResponseTxn(answer(inner, newest)),
        });
        ResponseOp { response }
    };
    TxnResponse {
        header: Some(ResponseHeader::default()),
        succeeded: outcome.succeeded,
        responses: outcome.operations.into_iter().map(response).collect(),
    }
}
