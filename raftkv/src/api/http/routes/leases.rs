//! `/v1/leases`: shows leases with their keys.

use crate::api::http::HttpApi;
use crate::api::http::parameters::Parameters;
use crate::api::http::problem::Problem;
use crate::service::caller::ApiClient;
use axum::Json;
use axum::extract::{Extension, State};
use axum::http::Uri;
use futures_util::{StreamExt, stream};
use protocol::internal::formats::key_field;
use serde_json::{Value, json};
use std::sync::Arc;
use transport::proto::client::{self as wire, ErrorCode};
use transport::{Request, Response};

const LEASES_MAX: u64 = 100;
const KEYS_MAX: usize = 20;
/// The number of leases whose keys are read concurrently.
const READS_MAX: usize = 4;

pub(crate) async fn list(
    State(api): State<Arc<HttpApi>>,
    Extension(client): Extension<ApiClient>,
    uri: Uri,
) -> Result<Json<Value>, Problem> {
    let mut parameters = Parameters::of(&uri)?;
    let after = parameters.number("after")?.unwrap_or(0);
    parameters.finish()?;
    let request = Request::LeaseList(wire::LeaseListRequest { after, limit: LEASES_MAX });
    let response = api.caller.call(client.sender(), request).await;
    let Response::LeaseList(reply) = response else { return Err(Problem::refused(response)) };
    let (api, client) = (&api, &client);
    // The lease may have expired in the meantime, or the user may not read its keys.
    let with_keys =
        |lease: wire::Lease| async move { api.lease(client, lease.id).await.unwrap_or_else(|_| describe(&lease, &[])) };
    let leases: Vec<Value> = stream::iter(reply.leases).map(with_keys).buffered(READS_MAX).collect().await;
    Ok(Json(json!({ "leases": leases, "more": reply.more })))
}

pub(crate) async fn show(
    State(api): State<Arc<HttpApi>>,
    Extension(client): Extension<ApiClient>,
    uri: Uri,
) -> Result<Json<Value>, Problem> {
    Parameters::of(&uri)?.finish()?;
    let id = uri.path().rsplit('/').next().and_then(|id| id.parse().ok());
    let id = id.ok_or_else(|| Problem::invalid("a lease ID is a decimal number"))?;
    api.lease(&client, id).await.map(Json)
}

impl HttpApi {
    async fn lease(&self, client: &ApiClient, id: u64) -> Result<Value, Problem> {
        let request = Request::LeaseShow(wire::LeaseShowRequest { id, keys: true });
        #[expect(clippy::wildcard_enum_match_arm, reason = "every other response is a refusal")]
        match self.caller.call(client.sender(), request).await {
            Response::LeaseShow(wire::LeaseShowReply { lease: Some(lease), keys, .. }) => Ok(describe(&lease, &keys)),
            Response::Error(error) if error.code() == ErrorCode::LeaseUnknown => {
                Err(Problem::new(axum::http::StatusCode::NOT_FOUND, "lease_unknown", error.message))
            }
            response => Err(Problem::refused(response)),
        }
    }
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
