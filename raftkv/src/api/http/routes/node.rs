//! `/raft/…`, `/livez` and `/readyz`: the node itself.

use crate::api::http::HttpApi;
use crate::api::http::parameters::Parameters;
use crate::api::http::problem::Problem;
use crate::maintenance::diagnostics::{MetricsPage, metrics_page};
use crate::node::status::{NodeStatus, role_name};
use crate::service::gate::{ProbeTicket, Ticket};
use axum::Json;
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::stream::{Stream, unfold};
use raft::{Changed, LogIndex, Term};
use replica::cluster::members::Standing;
use serde_json::json;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};

/// The minimum interval between reports of the commit index.
const COMMIT_INTERVAL: Duration = Duration::from_millis(100);
/// The driver never waits for a disk or a peer, so even an overloaded one responds much sooner.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(5);
/// A node whose state is older than this has not caught up. A write takes 2.5 s in an overloaded
/// cluster, whose nodes must stay ready.
const AGE_MAX: Duration = Duration::from_secs(3);

pub(crate) async fn status(ticket: Ticket, uri: Uri) -> Result<Json<NodeStatus>, Problem> {
    Parameters::of(&uri)?.finish()?;
    Ok(Json(ticket.status().await?))
}

pub(crate) async fn metrics(
    api: State<Arc<HttpApi>>,
    ticket: Ticket,
    headers: HeaderMap,
) -> Result<MetricsPage, Problem> {
    Ok(metrics_page(&api.diagnostics, &ticket, headers).await?)
}

/// Fails if the driver is stuck, which only a restart fixes.
pub(crate) async fn is_alive(Extension(ticket): Extension<ProbeTicket>) -> (StatusCode, &'static str) {
    match timeout(DRIVER_TIMEOUT, ticket.driver_status()).await {
        Ok(_) => (StatusCode::OK, "ok\n"),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "the node's Raft thread is stuck; restart the node\n"),
    }
}

/// Reports whether clients should be sent to this node, and if not, why.
pub(crate) async fn is_ready(
    State(api): State<Arc<HttpApi>>,
    Extension(ticket): Extension<ProbeTicket>,
) -> (StatusCode, &'static str) {
    if let Some(reason) = api.diagnostics.health.unfitness() {
        return (StatusCode::SERVICE_UNAVAILABLE, reason);
    }
    let reason = match ticket.status().await.ok().filter(|_| !api.gate.draining.has_begun() || api.gate.is_removed()) {
        None => "the node is stopping\n",
        Some(status) if status.standing == Standing::Removed.name() => "this node was removed from the cluster\n",
        Some(status) if status.standing == Standing::Joining.name() => "this node has not joined the cluster yet\n",
        Some(_) if let Some(fault) = api.diagnostics.certificates.in_use().fault() => fault,
        Some(status) if status.under_repair => "this node is waiting for its data from the other nodes\n",
        Some(status) if status.leader.is_none() => "no leader is known\n",
        Some(_) if ticket.is_behind(AGE_MAX) => "this node has not caught up with the leader yet\n",
        Some(_) if ticket.restrictions().is_migrating() => "a migration from etcd is in progress\n",
        Some(_) => return (StatusCode::OK, "ok\n"),
    };
    (StatusCode::SERVICE_UNAVAILABLE, reason)
}

/// Streams server-sent events: `state` when the role, term or leader changes, `leader` when a
/// leader is elected, and `commit` when the commit index advances. The first events describe the
/// current state.
pub(crate) async fn events(
    State(api): State<Arc<HttpApi>>,
    ticket: Ticket,
    uri: Uri,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, Problem> {
    Parameters::of(&uri)?.finish()?;
    let mut role = api.gate.role.clone();
    role.mark_changed();
    let mut ticks = interval(COMMIT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let feed = Feed { api, role, ticks, commit: LogIndex::ZERO, announced: None, waiting: VecDeque::new(), ticket };
    let events = unfold(feed, |mut feed| async move { feed.next().await.map(|event| (Ok(event), feed)) });
    Ok(Sse::new(events).keep_alive(KeepAlive::default()))
}

/// One stream of events.
struct Feed {
    api: Arc<HttpApi>,
    role: watch::Receiver<Option<Changed>>,
    ticks: Interval,
    commit: LogIndex,
    /// The newest term whose leader was reported.
    announced: Option<Term>,
    waiting: VecDeque<Event>,
    ticket: Ticket,
}

impl Feed {
    /// Returns the next event, or `None` once the node is stopping or the client needs a credential.
    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.waiting.pop_front() {
                return self.ticket.admitted.check(None).is_ok().then_some(event);
            }
            tokio::select! {
                changed = self.role.changed() => {
                    changed.ok()?;
                    let changed = *self.role.borrow_and_update();
                    changed.into_iter().for_each(|changed| self.report(changed));
                }
                () = self.api.gate.draining.begun() => return None,
                _ = self.ticks.tick() => {
                    let commit = self.ticket.driver_status().await.ok()?.commit;
                    if commit > self.commit {
                        self.commit = commit;
                        self.waiting.push_back(event("commit", &json!({ "index": commit.0 })));
                    }
                }
            }
        }
    }

    fn report(&mut self, Changed { role, term, leader }: Changed) {
        let leader = leader.map(|leader| leader.0);
        let node = self.ticket.members().own().0;
        let state = json!({ "node": node, "role": role_name(role), "term": term.0, "leader": leader });
        self.waiting.push_back(event("state", &state));
        if leader.is_some() && self.announced.is_none_or(|announced| announced < term) {
            self.announced = Some(term);
            self.waiting.push_back(event("leader", &json!({ "leader": leader, "term": term.0 })));
        }
    }
}

fn event(name: &str, data: &serde_json::Value) -> Event {
    Event::default().event(name).data(data.to_string())
}
