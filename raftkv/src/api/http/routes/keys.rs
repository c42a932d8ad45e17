//! `/v1/kv/KEY`: one key, with its value as the body.
//!
//! The `ETag` is the revision that last wrote the key, so `If-Match` and `If-None-Match: *` make a
//! write conditional.

use super::sessions::session_call;
use super::times::Point;
use super::transactions;
use crate::api::http::HttpApi;
use crate::api::http::parameters::{Parameters, unescaped};
use crate::api::http::problem::Problem;
use crate::service::gate::Ticket;
use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use protocol::Request;
use protocol::formats::{quoted, ttl};
use protocol::kv::{
    Compare, Condition, Delete, Get, KeyValue, Operation, OperationOutcome, Put, Range, Scan, Transaction,
    condition_failed,
};
use protocol::proto::client as wire;
use serde::Serialize;
use std::sync::Arc;

/// The path before the key.
const PATH: &str = "/v1/kv/";
/// The latest revision of the state that served the request.
const REVISION: HeaderName = HeaderName::from_static("raftkv-revision");
const CREATE_REVISION: HeaderName = HeaderName::from_static("raftkv-create-revision");
const VERSION: HeaderName = HeaderName::from_static("raftkv-version");
const LEASE: HeaderName = HeaderName::from_static("raftkv-lease");

#[derive(Serialize)]
pub(crate) struct Deleted {
    revision: u64,
    deleted: u64,
}

/// Returns the value, or 304 if the client has it already.
pub(crate) async fn get(
    State(api): State<Arc<HttpApi>>,
    ticket: Ticket,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let mut parameters = Parameters::of(&uri)?;
    let key = key_of(&uri)?;
    let (level, point) = (parameters.level()?, Point::of(&mut parameters)?);
    parameters.finish()?;
    let (revision, mut response_headers) = point.resolve(&ticket, level).await?;
    let mut get = Get::new(key.clone()).level(level);
    if let Some(revision) = revision {
        get = get.at_revision(revision);
    }

    let response = ticket.call(Request::Get(get.into_wire())).await?;
    let protocol::Response::Get(reply) = response else { return Err(Problem::reused_key()) };
    let Some(kv) = reply.kv else {
        let detail = format!("key not found: {}", quoted(&key));
        return Err(Problem::new(StatusCode::NOT_FOUND, "key_not_found", detail));
    };
    response_headers.insert(header::ETAG, etag(kv.mod_revision));
    response_headers.insert(REVISION, revision_of(reply.header).into());
    response_headers.insert(CREATE_REVISION, kv.create_revision.into());
    response_headers.insert(VERSION, kv.version.into());
    if kv.lease != 0 {
        response_headers.insert(LEASE, kv.lease.into());
    }
    response_headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    let known = headers.get(header::IF_NONE_MATCH);
    if known.is_some_and(|known| known == "*" || *known == etag(kv.mod_revision)) {
        return Ok((StatusCode::NOT_MODIFIED, response_headers).into_response());
    }
    // A value can contain anything, so a browser must not interpret it as a page.
    response_headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    response_headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    Ok((response_headers, api.hold(&ticket, kv.value, true)?).into_response())
}

/// Writes the body as the key's value.
pub(crate) async fn put(
    State(api): State<Arc<HttpApi>>,
    ticket: Ticket,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let mut parameters = Parameters::of(&uri)?;
    let ttl = parameters.parsed("ttl", ttl)?;
    parameters.finish()?;
    let (key, condition, session) = (key_of(&uri)?, condition(&headers)?, session_call(&headers)?);
    let (value, _memory) = api.value(&ticket, body).await?;
    let mut put = Put::new(key, value);
    if let Some(condition) = condition {
        put = put.only_if(condition);
    }
    if let Some(ttl) = ttl {
        put = put.ttl(ttl);
    }
    let response = ticket.call(Request::Put(wire::PutRequest { session, ..put.into_wire() })).await?;
    let protocol::Response::Put(reply) = response else { return Err(Problem::reused_key()) };
    if !reply.succeeded {
        return Err(precondition_failed(reply.previous.map(KeyValue::from)));
    }
    let revision = revision_of(reply.header);
    let response_headers = [(header::ETAG, etag(revision)), (REVISION, revision.into())];
    Ok((StatusCode::NO_CONTENT, response_headers).into_response())
}

/// Deletes the key. A key that does not exist is not an error.
pub(crate) async fn delete(ticket: Ticket, uri: Uri, headers: HeaderMap) -> Result<Json<Deleted>, Problem> {
    Parameters::of(&uri)?.finish()?;
    let (key, condition) = (key_of(&uri)?, condition(&headers)?);
    let delete = Delete::key(key.clone());
    let Some(condition) = condition else {
        let request = wire::DeleteRequest { session: session_call(&headers)?, ..delete.into_wire() };
        let response = ticket.call(Request::Delete(request)).await?;
        let protocol::Response::Delete(reply) = response else { return Err(Problem::reused_key()) };
        return Ok(Json(Deleted { revision: revision_of(reply.header), deleted: reply.deleted }));
    };
    let Condition::Revision(expected) = condition else {
        return Err(Problem::invalid("a delete cannot require that the key does not exist"));
    };
    // A delete request has no condition, so a conditional delete needs a transaction.
    let transaction = Transaction::new()
        .when(Compare::mod_revision(key.clone()).equals(expected))
        .then(Operation::delete(delete))
        .otherwise(Operation::range(Scan::new(Range::key(key)).keys_only()));
    let request = transactions::request(transaction, &headers)?;
    let outcome = transactions::outcome(ticket.call(request).await?)?;
    if let Some(OperationOutcome::Delete { deleted: deleted @ 1.., .. }) = outcome.operations.first() {
        return Ok(Json(Deleted { revision: outcome.revision, deleted: *deleted }));
    }
    let existing = outcome.operations.first().and_then(|operation| operation.pairs().first());
    Err(precondition_failed(existing.cloned()))
}

fn key_of(uri: &Uri) -> Result<Bytes, Problem> {
    unescaped(uri.path().strip_prefix(PATH).expect("the route has this prefix"))
}

fn condition(headers: &HeaderMap) -> Result<Option<Condition>, Problem> {
    match (headers.get(header::IF_MATCH), headers.get(header::IF_NONE_MATCH)) {
        (None, None) => Ok(None),
        (None, Some(none)) if none == "*" => Ok(Some(Condition::Absent)),
        (Some(tag), None) => {
            let revision = tag.to_str().ok().and_then(|tag| tag.strip_prefix('"')?.strip_suffix('"')?.parse().ok());
            let detail = "If-Match takes the ETag of an earlier response, such as \"17\" with its quotes";
            revision.map(|revision| Some(Condition::Revision(revision))).ok_or_else(|| Problem::invalid(detail))
        }
        (None, Some(_)) => {
            Err(Problem::invalid("on a write, If-None-Match must be `*`, which means that the key must not exist"))
        }
        (Some(_), Some(_)) => Err(Problem::invalid("If-Match and If-None-Match contradict each other")),
    }
}

fn etag(revision: u64) -> HeaderValue {
    HeaderValue::try_from(format!("\"{revision}\"")).expect("digits and quotes may stand in a header")
}

fn revision_of(header: Option<wire::Header>) -> u64 {
    header.unwrap_or_default().revision
}

fn precondition_failed(existing: Option<KeyValue>) -> Problem {
    Problem::new(StatusCode::PRECONDITION_FAILED, "precondition_failed", condition_failed(existing.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_revisions_or_absence() {
        let headers = |name, value| HeaderMap::from_iter([(name, HeaderValue::from_static(value))]);
        assert_eq!(condition(&HeaderMap::new()).unwrap(), None);
        assert_eq!(condition(&headers(header::IF_MATCH, "\"17\"")).unwrap(), Some(Condition::Revision(17)));
        assert_eq!(condition(&headers(header::IF_NONE_MATCH, "*")).unwrap(), Some(Condition::Absent));
        for (name, value) in [(header::IF_MATCH, "17"), (header::IF_MATCH, "*"), (header::IF_NONE_MATCH, "\"1\"")] {
            assert!(condition(&headers(name, value)).is_err(), "{value}");
        }
    }
}
