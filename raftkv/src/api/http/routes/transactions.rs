//! `/v1/txn` and `/raft/propose`: transactions as JSON.

use super::sessions::session_call;
use crate::api::http::HttpApi;
use crate::api::http::limits::JSON_BYTES_MAX;
use crate::api::http::parameters::Parameters;
use crate::api::http::problem::Problem;
use crate::service::gate::{Refusal, Ticket};
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri, header};
use axum::response::{IntoResponse, Response};
use protocol::Request;
use protocol::formats::{
    NOTHING_TO_DO, count_json_parts, outcome_json, outcome_of, parse_operation, parse_transaction,
};
use protocol::kv::{Transaction, TransactionOutcome};
use protocol::proto::client as wire;
use protocol::sharing::Reservation;
use raft::{LogIndex, LogRange, Role};
use serde_json::Value;
use std::sync::Arc;
use storage::wal::LogError;

/// Executes a transaction, and forwards it to the leader if necessary.
pub(crate) async fn transact(
    State(api): State<Arc<HttpApi>>,
    ticket: Ticket,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let mut parameters = Parameters::of(&uri)?;
    let level = parameters.level()?;
    parameters.finish()?;
    let (text, _memory) = api.transaction_json(&ticket, body).await?;
    let transaction = parse_transaction(&text).map_err(|problem| Problem::invalid(problem.to_string()))?;
    if transaction == Transaction::new() {
        return Err(Problem::invalid(NOTHING_TO_DO));
    }
    let request = request(transaction.clone().level(level), &headers)?;
    let is_write = request.is_write();
    let outcome = outcome(ticket.call(request).await?)?;
    // A read is not in the log.
    let outcome = TransactionOutcome { index: outcome.index.filter(|_| is_write), ..outcome };
    api.json_answer(&ticket, &outcome_json(&transaction, &outcome))
}

/// Proposes one operation on this node, which must be the leader.
pub(crate) async fn propose(
    State(api): State<Arc<HttpApi>>,
    ticket: Ticket,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    Parameters::of(&uri)?.finish()?;
    let (text, _memory) = api.transaction_json(&ticket, body).await?;
    let operation = parse_operation(&text).map_err(|problem| Problem::invalid(problem.to_string()))?;
    let transaction = operation.nested().unwrap_or_else(|| Transaction::new().then(operation));
    let request = request(transaction.clone(), &headers)?;
    if !request.is_write() {
        return Err(Problem::invalid(
            "this operation writes nothing, so there is nothing to propose; use /v1/txn for reads",
        ));
    }
    let outcome = outcome(ticket.execute(request, false).await?)?;
    let mut answer = outcome_json(&transaction, &outcome);
    answer["term"] = term_of(&ticket, outcome.index).await.into();
    api.json_answer(&ticket, &answer)
}

/// The request for a transaction, in the session that the headers name.
pub(crate) fn request(transaction: Transaction, headers: &HeaderMap) -> Result<Request, Problem> {
    let session = session_call(headers)?;
    Ok(Request::Transaction(wire::TransactionRequest { session, ..transaction.into_wire() }))
}

/// Extracts the outcome from the response to a transaction.
pub(crate) fn outcome(response: protocol::Response) -> Result<TransactionOutcome, Problem> {
    let protocol::Response::Transaction(reply) = response else { return Err(Problem::reused_key()) };
    outcome_of(reply).ok_or_else(Problem::unexpected_response)
}

impl HttpApi {
    /// Reads a transaction, and checks the number of its parts before they take any memory.
    async fn transaction_json(&self, ticket: &Ticket, body: Body) -> Result<(String, Reservation), Problem> {
        let (text, memory) = self.json(ticket, body, JSON_BYTES_MAX).await?;
        self.gate.check_transaction_parts(count_json_parts(&text)).map_err(Refusal::Coded)?;
        Ok((text, memory))
    }

    fn json_answer(&self, ticket: &Ticket, json: &Value) -> Result<Response, Problem> {
        let body = self.hold(ticket, json.to_string().into(), false)?;
        Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
    }
}

/// The term of an entry that was committed just now; `None` if it is no longer in the log.
async fn term_of(ticket: &Ticket, index: Option<u64>) -> Option<u64> {
    let (log, index) = (ticket.log(), LogIndex(index?));
    let read = move || log.entries(LogRange { first: index, last: index }, 0);
    match tokio::task::spawn_blocking(read).await.ok()? {
        Ok(entries) => entries.first().map(|entry| entry.term.0),
        // The followers wrote the entry before this node did. If this node is the leader, it
        // leads in the entry's term, because it would have persisted a later term only after
        // the entry.
        Err(LogError::NotWritten { .. }) => {
            let status = ticket.driver_status().await.ok()?;
            (status.role == Role::Leader).then_some(status.term.0)
        }
        Err(_) => None,
    }
}
