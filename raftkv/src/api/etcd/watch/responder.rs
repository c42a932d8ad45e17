//! The state of a watch stream that determines which responses it may send.

use super::outbox::Outbox;
use super::response::{Event, Framing, Response};
use crate::api::etcd::errors::{permission_denied, status_of};
use crate::api::etcd::{EtcdApi, signed};
use crate::node::threads::watches::Progress;
use crate::service::gate::{Refusal, Ticket};
use etcd_api::etcdserverpb::WatchResponse;
use futures_util::future::AbortHandle;
use protocol::proto::client as wire;
use replica::serving::watch::StreamProgress;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use tonic::Status;
use wire::ErrorCode;

/// The watch ID of a response that does not belong to a single watch.
pub(super) const NO_WATCH: i64 = -1;

/// The position of a watch. The cell is empty until the watch has started.
pub(super) type ProgressCell = Arc<OnceLock<Progress>>;

/// Sends the responses of one stream. Its methods wait while the client is not reading.
pub(super) struct Responder {
    api: EtcdApi,
    outbox: Outbox,
    /// The running watches, by watch ID.
    watches: BTreeMap<i64, RunningWatch>,
    next_id: i64,
    progress: StreamProgress,
}

pub(super) struct RunningWatch {
    /// The first revision.
    pub(super) from: u64,
    /// `None` if the watch filters out all events.
    pub(super) subtask: Option<(AbortHandle, ProgressCell)>,
    pub(super) _ticket: Ticket,
}

impl Responder {
    pub(super) fn new(api: EtcdApi, outbox: Outbox) -> Responder {
        Responder { api, outbox, watches: BTreeMap::new(), next_id: 0, progress: StreamProgress::default() }
    }

    pub(super) fn newest(&self) -> u64 {
        self.api.ticket.state().published().revision
    }

    /// The latest revision that a watch may have read. It can be ahead of the published revision.
    fn applied(&self) -> u64 {
        self.api.ticket.state().reader().revision()
    }

    /// Returns the requested ID unless it is in use, or the next free ID if zero is requested.
    pub(super) fn choose_id(&mut self, requested: i64) -> Option<i64> {
        let is_free = |id: &i64| !self.watches.contains_key(id);
        if requested != 0 {
            return Some(requested).filter(is_free);
        }
        let id = (self.next_id..).find(is_free)?;
        self.next_id = id + 1;
        Some(id)
    }

    pub(super) fn add(&mut self, id: i64, watch: RunningWatch) {
        self.watches.insert(id, watch);
    }

    pub(super) async fn send(&mut self, revision: u64, response: impl Into<Response>) {
        let mut response = response.into();
        response.head.header = Some(self.api.header(revision));
        self.outbox.send(response).await;
    }

    /// Sends events. A fragment belongs to the revision after `through`, the last complete one.
    pub(super) async fn send_events(&mut self, watch_id: i64, through: u64, events: Vec<Event>, fragment: bool) {
        let revision = through.max(events.last().map_or(0, |event| event.shared.revision()));
        self.progress.events_sent(revision);
        let head = WatchResponse { watch_id, fragment, ..WatchResponse::default() };
        self.send(revision, Response { head, events, framing: Framing::Whole }).await;
    }

    /// Sends the next events of a message that has all events of this revision.
    pub(super) async fn send_part(&mut self, watch_id: i64, revision: u64, events: Vec<Event>, framing: Framing) {
        self.progress.events_sent(revision);
        self.send(revision, Response { head: WatchResponse { watch_id, ..WatchResponse::default() }, events, framing })
            .await;
    }

    /// Ends the stream, because a message cannot be completed. The client resumes its watches.
    pub(super) fn abort(&self) {
        self.outbox.end(Status::unavailable("etcdserver: the events of a revision could not be sent completely"));
    }

    /// Sends a progress notification, if the stream's earlier responses allow it.
    pub(super) async fn send_progress(&mut self, watch_id: i64, through: u64) {
        if self.progress.notify(through, self.applied()) {
            self.send(through, WatchResponse { watch_id, ..WatchResponse::default() }).await;
        }
    }

    pub(super) fn request_progress(&mut self) {
        let newest = self.newest();
        self.progress.request(self.watches.values().map(|watch| watch.from), newest);
    }

    /// Sends the progress of all watches, if they have reached the requested revision. Returns false
    /// if the request still waits for them.
    pub(super) async fn try_report_progress(&mut self) -> bool {
        let newest = self.newest();
        let watches = self.watches.values().map(|watch| match &watch.subtask {
            None => (watch.from, Some(newest)),
            Some((_, progress)) => (watch.from, progress.get().and_then(Progress::sent)),
        });
        if let Some(through) = self.progress.reached(watches)
            && self.progress.respond(through, self.applied())
        {
            self.send(through, WatchResponse { watch_id: NO_WATCH, ..WatchResponse::default() }).await;
        }
        !self.progress.is_requested() || self.watches.is_empty()
    }

    /// Ends a watch at the client's request.
    pub(super) async fn cancel(&mut self, watch_id: i64) {
        let Some(watch) = self.watches.remove(&watch_id) else { return };
        watch.subtask.iter().for_each(|(subtask, _)| subtask.abort());
        self.send(self.newest(), WatchResponse { watch_id, canceled: true, ..WatchResponse::default() }).await;
    }

    /// Reports the error that has ended a watch.
    pub(super) async fn fail(&mut self, watch_id: i64, error: Refusal) {
        self.watches.remove(&watch_id);
        let mut ended = WatchResponse { watch_id, canceled: true, ..WatchResponse::default() };
        let code = error.code();
        if code == ErrorCode::Compacted {
            // No reason is set, because clients check the compact revision.
            ended.compact_revision = signed(error.into_wire().compacted.unwrap_or(0));
        } else if code == ErrorCode::Permission {
            ended.cancel_reason = reason(&permission_denied());
        } else if matches!(code, ErrorCode::Invalid | ErrorCode::TooLarge) {
            ended.cancel_reason = error.to_string();
        } else {
            // The client retries, possibly on another member.
            return self.outbox.end(status_of(error));
        }
        self.send(self.newest(), ended).await;
    }
}

/// Formats an error as a cancel reason. etcd uses the format of gRPC for Go.
pub(super) fn reason(error: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", error.code(), error.message())
}
