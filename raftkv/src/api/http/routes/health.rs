//! `/raft/health` and `/raft/history`: the verdict on the cluster's health, and its last hour.

use crate::api::http::HttpApi;
use crate::api::http::parameters::Parameters;
use crate::api::http::problem::Problem;
use crate::service::gate::Ticket;
use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A node has its first verdict within this time after its start.
const FIRST_VERDICT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn verdict(State(api): State<Arc<HttpApi>>, ticket: Ticket, uri: Uri) -> Result<Json<Value>, Problem> {
    Parameters::of(&uri)?.finish()?;
    let deadline = Instant::now() + FIRST_VERDICT_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(assessment) = api.diagnostics.health.assessment() {
            return Ok(Json(assessment.json(ticket.may_see_holders())));
        }
        sleep(FIRST_VERDICT_TIMEOUT / 100).await;
    }
    Err(Problem::unavailable("this node has not assessed the cluster yet; try again in a moment"))
}

pub(crate) async fn history(State(api): State<Arc<HttpApi>>, uri: Uri) -> Result<Json<Value>, Problem> {
    let mut parameters = Parameters::of(&uri)?;
    let after = parameters.number("after")?.unwrap_or(0);
    parameters.finish()?;
    Ok(Json(api.diagnostics.health.history.lock().json(after)))
}
