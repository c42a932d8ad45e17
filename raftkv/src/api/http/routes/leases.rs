//! `/v1/leases`: shows leases with their keys.

use crate::api::http::parameters::Parameters;
use crate::api::http::problem::Problem;
use crate::service::gate::Ticket;
use axum::Json;
use axum::http::Uri;
use futures_util::{StreamExt, stream};
use protocol::formats::key_field;
use protocol::proto::client as wire;
use protocol::{Request, Response};
use serde_json::{Value, json};

const LEASES_MAX: u64 = 100;
const KEYS_MAX: usize = 20;
/// The number of leases whose keys are read concurrently.
const READS_MAX: usize = 4;

pub(crate) async fn list(ticket: Ticket, uri: Uri) -> Result<Json<Value>, Problem> {
    let mut parameters = Parameters::of(&uri)?;
    let after = parameters.number("after")?.unwrap_or(0);
    parameters.finish()?;
    let request = Request::LeaseList(wire::LeaseListRequest { after, limit: LEASES_MAX });
    let response = ticket.call(request).await?;
    let Response::LeaseList(reply) = response else { return Err(Problem::unexpected_response()) };
    let ticket = &ticket;
    // The lease may have expired in the meantime, or the user may not read its keys.
    let with_keys =
        |lease: wire::Lease| async move { look_up(ticket, lease.id).await.unwrap_or_else(|_| describe(&lease, &[])) };
    let leases: Vec<Value> = stream::iter(reply.leases).map(with_keys).buffered(READS_MAX).collect().await;
    Ok(Json(json!({ "leases": leases, "more": reply.more })))
}

pub(crate) async fn show(ticket: Ticket, uri: Uri) -> Result<Json<Value>, Problem> {
    Parameters::of(&uri)?.finish()?;
    let id = uri.path().rsplit('/').next().and_then(|id| id.parse().ok());
    let id = id.ok_or_else(|| Problem::invalid("a lease ID is a decimal number"))?;
    look_up(&ticket, id).await.map(Json)
}

async fn look_up(ticket: &Ticket, id: u64) -> Result<Value, Problem> {
    let response = ticket.call(Request::LeaseShow(wire::LeaseShowRequest { id, keys: true })).await?;
    let Response::LeaseShow(reply) = response else { return Err(Problem::unexpected_response()) };
    Ok(describe(&reply.lease.unwrap_or_default(), &reply.keys))
}

fn describe(lease: &wire::Lease, keys: &[bytes::Bytes]) -> Value {
    let keys = keys.iter().take(KEYS_MAX).map(|key| key_field(key)).map(|(name, text)| json!({ name: text }));
    json!({
        "id": lease.id.to_string(),
        "ttl_ms": lease.ttl_ms,
        "remaining_ms": lease.remaining_ms,
        "key_count": lease.key_count,
        "keys": keys.collect::<Value>(),
    })
}
