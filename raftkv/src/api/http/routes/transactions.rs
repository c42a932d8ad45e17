//! `/v1/txn` and `/raft/propose`: transactions as JSON.

use super::sessions::session_call;
use crate::api::http::HttpApi;
use crate::api::http::limits::JSON_BYTES_MAX;
use crate::api::http::parameters::Parameters;
use crate::api::http::problem::Problem;
use crate::service::caller::ApiClient;
use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use protocol::internal::formats::{
    NOTHING_TO_DO, count_json_parts, outcome_json, outcome_of, parse_operation, parse_transaction,
};
use protocol::kv::{Transaction, TransactionOutcome};
use raft::{LogIndex, LogRange, Role};
use serde_json::Value;
use std::sync::Arc;
use storage::wal::LogError;
use transport::Request;
use transport::internal::Reservation;
use transport::proto::client as wire;

/// Executes a transaction, and forwards it to the leader if necessary.
pub(crate) async fn transact(
    State(api): State<Arc<HttpApi>>,
    Extension(client): Extension<ApiClient>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let mut parameters = Parameters::of(&uri)?;
    let level = parameters.level()?;
    parameters.finish()?;
    let (text, _memory) = api.transaction_json(&client, body).await?;
    let transaction = parse_transaction(&text).map_err(|problem| Problem::invalid(problem.to_string()))?;
    if transaction == Transaction::new() {
        return Err(Problem::invalid(NOTHING_TO_DO));
    }
    let request = request(transaction.clone().level(level), &headers)?;
    let is_write = request.is_write();
    let outcome = outcome(api.caller.call(client.sender(), request).await)?;
    // A read is not in the log.
    let outcome = TransactionOutcome { index: outcome.index.filter(|_| is_write), ..outcome };
    api.json_answer(&client, &outcome_json(&transaction, &outcome), is_write)
}

/// Proposes one operation on this node, which must be the leader.
pub(crate) async fn propose(
    State(api): State<Arc<HttpApi>>,
    Extension(client): Extension<ApiClient>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    Parameters::of(&uri)?.finish()?;
    let (text, _memory) = api.transaction_json(&client, body).await?;
    let operation = parse_operation(&text).map_err(|problem| Problem::invalid(problem.to_string()))?;
    let transaction = operation.nested().unwrap_or_else(|| Transaction::new().then(operation));
    let request = request(transaction.clone(), &headers)?;
    if !request.is_write() {
        return Err(Problem::invalid(
            "this operation writes nothing, so there is nothing to propose; use /v1/txn for reads",
        ));
    }
    let outcome = outcome(api.caller.call_as_leader(client.sender(), request).await)?;
    let mut answer = outcome_json(&transaction, &outcome);
    answer["term"] = api.term_of(outcome.index).await.into();
    api.json_answer(&client, &answer, true)
}

/// The request for a transaction, in the session that the headers name.
pub(crate) fn request(transaction: Transaction, headers: &HeaderMap) -> Result<Request, Problem> {
    let session = session_call(headers)?;
    Ok(Request::Transaction(wire::TransactionRequest { session, ..transaction.into_wire() }))
}

/// Extracts the outcome from the response to a transaction.
pub(crate) fn outcome(response: transport::Response) -> Result<TransactionOutcome, Problem> {
    let transport::Response::Transaction(reply) = response else { return Err(Problem::refused(response)) };
    outcome_of(reply).ok_or_else(Problem::unexpected_response)
}

impl HttpApi {
    /// Reads a transaction, and checks the number of its parts before they take any memory.
    async fn transaction_json(&self, client: &ApiClient, body: Body) -> Result<(String, Reservation), Problem> {
        let (text, memory) = self.json(client, body, JSON_BYTES_MAX).await?;
        self.caller
            .pipeline()
            .check_transaction_parts(count_json_parts(&text))
            .map_err(|error| Problem::from(*error))?;
        Ok((text, memory))
    }

    fn json_answer(&self, client: &ApiClient, json: &Value, is_write: bool) -> Result<Response, Problem> {
        let kind = [(header::CONTENT_TYPE, "application/json")];
        match self.answer(client, json.to_string()) {
            Ok(body) => Ok((kind, body).into_response()),
            // Clients may retry after a 503, so a write that was applied must not return it.
            Err(_) if is_write => {
                let detail = "the write was applied, but its results were dropped because this node holds too many unread responses";
                Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, "answer_lost", detail))
            }
            Err(refused) => Err(refused),
        }
    }

    /// The term of an entry that was committed just now; `None` if it is no longer in the log.
    async fn term_of(&self, index: Option<u64>) -> Option<u64> {
        let (log, index) = (self.diagnostics.log.clone(), LogIndex(index?));
        let read = move || log.entries(LogRange { first: index, last: index }, 0);
        match tokio::task::spawn_blocking(read).await.ok()? {
            Ok(entries) => entries.first().map(|entry| entry.term.0),
            // The followers wrote the entry before this node did. If this node is the leader, it
            // leads in the entry's term, because it would have persisted a later term only after
            // the entry.
            Err(LogError::NotWritten { .. }) => {
                let status = self.driver_status().await?;
                (status.role == Role::Leader).then_some(status.term.0)
            }
            Err(_) => None,
        }
    }
}
