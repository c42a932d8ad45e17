//! The outcome of a transaction as JSON.

use super::{Parts, pair_json};
use crate::kv::{KeyValue, Operation, OperationOutcome, Transaction, TransactionOutcome};
use serde_json::{Value, json};

/// Returns the name of the branch that was executed.
#[must_use]
pub fn branch(succeeded: bool) -> &'static str {
    if succeeded { "then" } else { "else" }
}

/// Returns the parts of each key-value pair that an operation requested.
#[must_use]
pub fn asked_parts(operation: &Operation) -> Parts {
    if operation.is_keys_only() { Parts::KeyOnly } else { Parts::KeyAndValue }
}

/// The outcome as one object.
#[must_use]
pub fn outcome_json(transaction: &Transaction, outcome: &TransactionOutcome) -> Value {
    json!({
        "branch": branch(outcome.succeeded),
        "revision": outcome.revision,
        "index": outcome.index,
        "results": results(transaction, outcome.succeeded, &outcome.operations),
    })
}

fn results(transaction: &Transaction, succeeded: bool, outcomes: &[OperationOutcome]) -> Vec<Value> {
    let result = |(operation, outcome): (Operation, &OperationOutcome)| {
        let pair = |kv: &KeyValue| pair_json(kv, asked_parts(&operation));
        let pairs = |kvs: &[KeyValue]| kvs.iter().map(pair).collect::<Vec<Value>>();
        match outcome {
            OperationOutcome::Put { previous } => json!({ "put": { "previous": previous.as_ref().map(pair) } }),
            OperationOutcome::Delete { deleted, previous } => {
                json!({ "del": { "deleted": deleted, "previous": pairs(previous) } })
            }
            OperationOutcome::Range { pairs: kvs, count, more } => {
                json!({ "get": { "kvs": pairs(kvs), "count": count, "more": more } })
            }
            OperationOutcome::Transaction { succeeded, operations } => {
                let results = results(&operation.nested().unwrap_or_default(), *succeeded, operations);
                json!({ "txn": { "branch": branch(*succeeded), "results": results } })
            }
        }
    };
    transaction.operations(succeeded).zip(outcomes).map(result).collect()
}
