//! `/raft/…`, `/livez` and `/readyz`: the node itself.

use crate::api::http::HttpApi;
use crate::api::http::parameters::Parameters;
use crate::api::http::problem::Problem;
use crate::node::status::{NodeStatus, role_name};
use crate::service::caller::ApiClient;
use axum::Json;
use axum::extract::{Extension, State};
use axum::http::{StatusCode, Uri};
use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::stream::{Stream, unfold};
use raft::{Changed, LogIndex, Term};
use replica::internal::driver::DriverStatus;
use replica::internal::members::Standing;
use replica::internal::shares::Slot;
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

pub(crate) async fn status(State(api): State<Arc<HttpApi>>, uri: Uri) -> Result<Json<NodeStatus>, Problem> {
    Parameters::of(&uri)?.finish()?;
    api.status().await.map(Json).ok_or_else(Problem::stopping)
}

/// Fails if the driver is stuck, which only a restart fixes.
pub(crate) async fn is_alive(State(api): State<Arc<HttpApi>>) -> (StatusCode, &'static str) {
    match timeout(DRIVER_TIMEOUT, api.driver_status()).await {
        Ok(_) => (StatusCode::OK, "ok\n"),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "the node's Raft thread is stuck; restart the node\n"),
    }
}

/// Reports whether clients should be sent to this node, and if not, why.
pub(crate) async fn is_ready(State(api): State<Arc<HttpApi>>) -> (StatusCode, &'static str) {
    let node = api.caller.node();
    // A very large delete delays all nodes alike, so a load balancer would be left without any node.
    let is_excused = api.caller.node().applied.has_deleted_many_within(AGE_MAX);
    let is_behind = node.freshness.age().is_none_or(|age| age > AGE_MAX && !is_excused);
    let reason = match api.status().await.filter(|_| !node.draining.has_begun() || node.removal.is_known()) {
        None => "the node is stopping\n",
        Some(status) if status.standing == Standing::Removed.name() => "this node was removed from the cluster\n",
        Some(status) if status.standing == Standing::Joining.name() => "this node has not joined the cluster yet\n",
        Some(_) if api.diagnostics.certificates.in_use().has_expired() => crate::node::certificates::EXPIRED,
        Some(status) if status.under_repair => "this node has lost data, and the other nodes are repairing it\n",
        Some(status) if status.leader.is_none() => "no leader is known\n",
        Some(_) if is_behind => "this node has not caught up with the leader yet\n",
        Some(_) if node.shared.reader().is_migrating() => "a migration from etcd is in progress\n",
        Some(_) => return (StatusCode::OK, "ok\n"),
    };
    (StatusCode::SERVICE_UNAVAILABLE, reason)
}

/// Streams server-sent events: `state` when the role, term or leader changes, `leader` when a
/// leader is elected, and `commit` when the commit index advances. The first events describe the
/// current state.
pub(crate) async fn events(
    State(api): State<Arc<HttpApi>>,
    Extension(client): Extension<ApiClient>,
    uri: Uri,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, Problem> {
    Parameters::of(&uri)?.finish()?;
    let slot = api.caller.node().limits.event_streams.take(&client.holder())?;
    let mut role = api.role.clone();
    role.mark_changed();
    let mut ticks = interval(COMMIT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let feed =
        Feed { api, role, ticks, commit: LogIndex::ZERO, announced: None, waiting: VecDeque::new(), _slot: slot };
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
    _slot: Slot,
}

impl Feed {
    /// Returns the next event, or `None` once the node is stopping.
    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.waiting.pop_front() {
                return Some(event);
            }
            tokio::select! {
                changed = self.role.changed() => {
                    changed.ok()?;
                    let changed = *self.role.borrow_and_update();
                    changed.into_iter().for_each(|changed| self.report(changed));
                }
                () = self.api.caller.node().draining.begun() => return None,
                _ = self.ticks.tick() => {
                    let commit = self.api.driver_status().await?.commit;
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
        let node = self.api.caller.node().members.own().0;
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

impl HttpApi {
    /// Returns the node's status, or `None` while the node is stopping.
    pub(crate) async fn status(&self) -> Option<NodeStatus> {
        self.caller.node().reporter.ask().await
    }

    /// Returns only the driver's status, which is cheap to get.
    pub(crate) async fn driver_status(&self) -> Option<DriverStatus> {
        self.caller.node().reporter.ask_driver().await
    }
}
