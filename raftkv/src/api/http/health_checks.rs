//! Limits the calls to the gRPC health service, which anybody may make without credentials.

use super::HttpApi;
use super::access::{Connection, Refusal};
use super::problem::Problem;
use crate::api::etcd::hold_slot;
use axum::extract::{Extension, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use std::sync::Arc;

/// Middleware that counts a health check until its response ends.
pub(super) async fn limit(
    State(api): State<Arc<HttpApi>>,
    Extension(connection): Extension<Arc<Connection>>,
    request: Request,
    next: Next,
) -> Response {
    match api.caller.node().limits.health_checks.take(&connection.client.holder()) {
        Ok(slot) => hold_slot(slot, next.run(request).await),
        Err(used_up) => Refusal::Problem(Problem::from(used_up)).answer(&request.into_parts().0),
    }
}
