//! `/v1/watch`: changes of keys as server-sent events.
//!
//! The `id` of an event is the revision up to which everything has been sent. The browser's
//! `EventSource` and other SSE clients send the last `id` back as `Last-Event-ID` when they
//! reconnect, and so miss nothing. In a revision with several changes, only the last event has an
//! `id`. If the stream is interrupted within such a revision, all events of that revision are
//! therefore sent again.

use super::times::Point;
use crate::api::http::HttpApi;
use crate::api::http::parameters::Parameters;
use crate::api::http::problem::Problem;
use crate::api::http::stream::{Aborted, body_of};
use crate::api::subtasks::Subtasks;
use crate::node::watch_event::SharedEvent;
use crate::service::gate::streaming::{ClientDisconnected, Part, Parts, StartedResponse, begin};
use crate::service::gate::{Intent, Refusal, Ticket};
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, HeaderName, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use protocol::kv::Level;
use protocol::kv::Watch;
use protocol::proto::client as wire;
use protocol::sharing::{Reservation, keeping};
use replica::serving::watch::WatchSink;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// How often an idle watch reports its progress, which also keeps its connection open.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

/// Watches keys until the client closes the connection.
pub(crate) async fn watch(
    State(api): State<Arc<HttpApi>>,
    ticket: Ticket,
    Extension(connection): Extension<Subtasks>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (watch, at_headers) = request(&ticket, &uri, &headers).await?;
    let request = wire::WatchRequest {
        progress_interval_ms: u64::try_from(PROGRESS_INTERVAL.as_millis()).expect("it is a short time"),
        ..watch.to_wire()
    };
    let ticket = ticket.part(Intent::Watch(&request)).await?;
    let watch = |events| connection.spawn(ticket.clone().serve_watch(request.clone(), Events(events)));
    let StartedResponse { first, rest } = begin(watch).await?;
    let leaderless = Box::pin(api.gate.clone().cut_off());
    let body = body_of(first, Some(Rest { events: rest, leaderless, _ticket: ticket }), next);
    let response_headers = [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-cache")];
    Ok((at_headers, response_headers, body).into_response())
}

async fn request(ticket: &Ticket, uri: &Uri, headers: &HeaderMap) -> Result<(Watch, HeaderMap), Problem> {
    let mut parameters = Parameters::of(uri)?;
    let mut watch = Watch::range(parameters.range()?);
    let point = Point::of(&mut parameters)?;
    let resumed = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty()).map(|id| {
        let next = id.to_str().ok().and_then(|id| id.parse::<u64>().ok()?.checked_add(1));
        next.ok_or_else(|| Problem::invalid("Last-Event-ID must be the ID of an event from this watch"))
    });
    let point = resumed.transpose()?.map_or(point, Point::Revision);
    if parameters.flag("previous")? {
        watch = watch.with_previous();
    }
    parameters.finish()?;
    let (revision, at_headers) = point.resolve(ticket, Level::Linearizable).await?;
    if let Some(revision) = revision {
        // The changes of the revision at that time had already happened.
        watch = watch.from_revision(revision + u64::from(matches!(point, Point::Time(_))));
    }
    Ok((watch, at_headers))
}

/// The state of a watch after its first event.
struct Rest {
    events: mpsc::Receiver<Part<Bytes>>,
    /// Ends the watch when the node is cut off, which a client could not distinguish from a range
    /// without changes.
    leaderless: BoxFuture<'static, ()>,
    _ticket: Ticket,
}

async fn next(rest: Option<Rest>) -> Option<(Result<Bytes, Aborted>, Option<Rest>)> {
    let mut rest = rest?;
    let problem = tokio::select! {
        biased;
        part = rest.events.recv() => match part? {
            Ok(text) => return Some((Ok(text), Some(rest))),
            Err(error) => Problem::from(error),
        },
        () = &mut rest.leaderless => Problem::unavailable("this node has no leader; resume the watch at another node"),
    };
    // The HTTP status has already been sent, so the error is sent as the last event.
    Some((Ok(format!("event: problem\ndata: {}\n\n", problem.json()).into()), None))
}

struct Events(Parts<Bytes>);

/// Formats events as server-sent events. `through` is the `id` of the last event.
fn text<'e>(through: Option<u64>, events: impl Iterator<Item = &'e SharedEvent>, with_previous: bool) -> Bytes {
    let mut text = String::new();
    let mut events = events.peekable();
    if events.peek().is_none()
        && let Some(through) = through
    {
        text = format!("event: progress\nid: {through}\ndata: {{\"revision\":{through}}}\n\n");
    }
    while let Some(event) = events.next() {
        let id = match events.peek() {
            None => through,
            Some(next) => (next.revision() != event.revision()).then(|| event.revision()),
        };
        if let Some(id) = id {
            writeln!(text, "id: {id}").expect("a string takes everything");
        }
        write!(text, "data: {}\n\n", event.json(with_previous)).expect("a string takes everything");
    }
    text.into()
}

impl WatchSink<SharedEvent> for Events {
    type Frame = Bytes;
    type Closed = ClientDisconnected;

    fn reply<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e SharedEvent> + Clone,
        with_previous: bool,
        is_part: bool,
        mut memory: Reservation,
    ) -> Bytes {
        let text = text((!is_part).then_some(through), events, with_previous);
        memory.resize(text.len());
        keeping(text, memory)
    }

    async fn send(&mut self, text: Bytes) -> Result<(), ClientDisconnected> {
        self.0.send(Ok(text)).await.map_err(|_| ClientDisconnected)
    }

    async fn closed(&self) {
        self.0.closed().await;
    }

    async fn refuse(self, refusal: Refusal) {
        // A client that is gone does not need the error.
        let _ = self.0.send(Err(refusal)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, revision: u64) -> SharedEvent {
        let kv = wire::KeyValue { key: key.into(), mod_revision: revision, ..wire::KeyValue::default() };
        SharedEvent::new(wire::WatchEvent { deleted: false, kv: Some(kv), previous: None }).0
    }

    #[test]
    fn only_the_last_event_of_a_revision_has_an_id() {
        let events = [put("a", 5), put("b", 5), put("a", 7), put("c", 9)];
        let text = String::from_utf8(text(Some(12), events.iter(), false).to_vec()).unwrap();
        let ids: Vec<Option<&str>> = text
            .split("\n\n")
            .filter(|event| !event.is_empty())
            .map(|event| event.lines().find_map(|line| line.strip_prefix("id: ")))
            .collect();
        assert_eq!(ids, [None, Some("5"), Some("7"), Some("12")]);
    }
}
