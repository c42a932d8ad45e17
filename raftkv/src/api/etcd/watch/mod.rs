//! The `Watch` service, which multiplexes all watches of a client on one stream.
//!
//! One task serves a stream. It receives the client's requests, and runs all watches of the stream
//! as subtasks. A change that concerns many of these watches therefore wakes one task, and their
//! responses are written together.
//!
//! etcd's clients rely on the order of the responses on a stream:
//!
//! - The `created` responses come in the order of the requests, and before the events of their watch.
//! - Nothing is sent for a watch after it was canceled.
//! - The fragments of a response follow each other directly. The Go client has one buffer for the
//!   whole stream, and loses events if anything comes in between.
//! - The events of one revision are in one message, unless the client accepts fragments. Such a message
//!   can have any size, so it is written in parts too.
//! - Progress notifications follow the rules of [`replica::serving::watch::StreamProgress`].
//!
//! Whoever sends a response holds the lock on the [`Responder`], and keeps it for as long as nothing
//! may come in between. While the client is not reading, each watch waits for that lock and holds
//! one reply.

mod outbox;
mod responder;
mod response;
mod sink;

use super::EtcdApi;
use super::errors::{status_of, too_many_requests, try_another_member};
use super::grpc::{WATCH_PATH, respond};
use super::kv::ranges::range_of;
use crate::api::subtasks::Subtasks;
use crate::service::gate::{Api, Intent, Operation, Refusal, Ticket};
use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use etcd_api::etcdserverpb::watch_create_request::FilterType;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use futures_util::FutureExt;
use futures_util::future::abortable;
use futures_util::stream::{Stream, StreamExt};
use protocol::proto::client as wire;
use responder::{NO_WATCH, Responder, RunningWatch, reason};
use sink::Sink;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::sleep;
use tonic::Status;

/// Queued responses are joined up to this size. gRPC libraries accept 4 MiB by default.
const JOINED_BYTES_MAX: usize = 1 << 20;
/// How often the task checks whether all watches have reached the revision of a progress request.
const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_millis(5);

impl EtcdApi {
    /// Serves a call of the method `Watch`.
    pub(super) async fn serve_watches(&self, headers: HeaderMap, body: Body) -> Response {
        self.open_watches(headers, body, None)
    }

    /// With a `refusal`, every watch on the stream is rejected.
    pub(super) fn open_watches(&self, headers: HeaderMap, body: Body, refusal: Option<Refusal>) -> Response {
        let ended = self.end_of_stream();
        let requests = self.requests(headers, body);
        let joined_bytes_max = self.request_bytes_max.min(JOINED_BYTES_MAX);
        let (outbox, responses) = outbox::new(joined_bytes_max);
        let (subtasks, running_watches) = Subtasks::new();
        let stream = WatchStream {
            api: self.clone(),
            refusal: refusal.map(|why| reason(&status_of(why))),
            responder: Arc::new(Mutex::new(Responder::new(self.clone(), outbox.clone()))),
            subtasks,
            progress_requested: Notify::new(),
        };
        self.gate.runtime.spawn(async move {
            tokio::select! {
                biased;
                () = outbox.closed() => {}
                end = ended => outbox.end(end),
                Err(end) = stream.receive(requests) => outbox.end(end),
                never = running_watches => never,
                never = stream.report_progress() => never,
            }
        });
        respond(response::encoded(responses))
    }
}

struct WatchStream {
    api: EtcdApi,
    /// The reason, if every watch on this stream is rejected.
    refusal: Option<String>,
    responder: Arc<Mutex<Responder>>,
    subtasks: Subtasks,
    progress_requested: Notify,
}

impl WatchStream {
    /// Handles requests until the client closes its side of the stream. The client may keep reading.
    async fn receive(
        &self,
        mut requests: impl Stream<Item = Result<WatchRequest, Status>> + Unpin,
    ) -> Result<(), Status> {
        while let Some(request) = requests.next().await.transpose()? {
            match request.request_union {
                Some(RequestUnion::CreateRequest(create)) => self.create(create).await?,
                Some(RequestUnion::CancelRequest(cancel)) => self.responder.lock().await.cancel(cancel.watch_id).await,
                Some(RequestUnion::ProgressRequest(_)) => {
                    self.responder.lock().await.request_progress();
                    self.progress_requested.notify_one();
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Responds to each progress request once all watches have reached its revision.
    async fn report_progress(&self) -> ! {
        loop {
            self.progress_requested.notified().await;
            while !self.responder.lock().await.try_report_progress().await {
                sleep(PROGRESS_CHECK_INTERVAL).await;
            }
        }
    }

    async fn create(&self, create: WatchCreateRequest) -> Result<(), Status> {
        let admitted = match self.request(&create) {
            Ok(request) => Box::pin(self.admit(&request)).await?.map(|ticket| (ticket, request)),
            Err(reason) => Err(reason),
        };
        let mut responder = self.responder.lock().await;
        // An unauthenticated client must not learn the revision, and nobody may learn one that has gone back.
        let may_know = self.refusal.is_none() && self.api.ticket.admitted.would_permit(Operation::Watch);
        let newest = if may_know || admitted.is_ok() { responder.newest() } else { 0 };
        let created = WatchResponse { created: true, ..WatchResponse::default() };
        let response = match admitted.and_then(|admitted| self.begin(&mut responder, &create, admitted, newest)) {
            Ok(watch_id) => WatchResponse { watch_id, ..created },
            Err(cancel_reason) => WatchResponse { watch_id: NO_WATCH, canceled: true, cancel_reason, ..created },
        };
        responder.send(newest, response).await;
        Ok(())
    }

    /// Converts a request. Here and below, a `String` is a cancel reason in etcd's wording.
    fn request(&self, create: &WatchCreateRequest) -> Result<wire::WatchRequest, String> {
        if let Some(reason) = &self.refusal {
            return Err(reason.clone());
        }
        // An empty key means the first possible key.
        let key = if create.key.is_empty() { Bytes::from_static(&[0]) } else { create.key.clone() };
        if create.start_revision < 0 {
            return Err("etcdserver: mvcc: required revision has been compacted".to_owned());
        }
        let range = range_of(key, create.range_end.clone()).map_err(|error| error.message().to_owned())?;
        if range.end.as_ref().is_some_and(|end| *end <= range.start) {
            return Err("mvcc: watcher range is empty".to_owned());
        }
        let without = |filter: FilterType| create.filters.contains(&filter.into());
        Ok(wire::WatchRequest {
            range: Some(range),
            from_revision: u64::try_from(create.start_revision).ok().filter(|from| *from > 0),
            previous: create.prev_kv,
            no_puts: without(FilterType::Noput),
            no_deletes: without(FilterType::Nodelete),
            progress_interval_ms: if create.progress_notify { self.api.progress_interval_ms } else { 0 },
        })
    }

    /// A canceled watch is final for the client. A temporary refusal therefore ends the stream, which the client reopens.
    async fn admit(&self, request: &wire::WatchRequest) -> Result<Result<Ticket, String>, Status> {
        Ok(match self.api.ticket.part(Intent::Watch(request)).await {
            Ok(ticket) => Ok(self.api.check_open(WATCH_PATH).await.map(|()| ticket)?),
            Err(it @ Refusal::Quota(_)) if !it.is_transient() || self.api.ticket.caller().api == Api::EtcdJson => {
                Err(status_of(it).message().to_owned())
            }
            Err(Refusal::ShareUsedUp(why)) => Err(format!("{}: {why}", too_many_requests().message())),
            Err(denial) if denial.code() == wire::ErrorCode::Permission => Err(reason(&status_of(denial))),
            Err(_) => return Err(try_another_member()),
        })
    }

    /// Starts a watch, and returns its ID.
    fn begin(
        &self,
        responder: &mut Responder,
        create: &WatchCreateRequest,
        (ticket, mut request): (Ticket, wire::WatchRequest),
        newest: u64,
    ) -> Result<i64, String> {
        let id = responder.choose_id(create.watch_id).ok_or("mvcc: duplicate watch ID provided on the WatchStream")?;
        let from = *request.from_revision.get_or_insert(newest + 1);
        let subtask = (!request.no_puts || !request.no_deletes).then(|| {
            let fragment_bytes_max = create.fragment.then_some(self.api.request_bytes_max);
            let compacted = self.api.ticket.state().reader().compacted_revision();
            let (sink, progress) = Sink::new(id, self.responder.clone(), fragment_bytes_max, compacted);
            let (watch, abort) = abortable(ticket.clone().serve_watch(request, sink));
            self.subtasks.spawn(watch.map(drop));
            (abort, progress)
        });
        responder.add(id, RunningWatch { from, subtask, _ticket: ticket });
        Ok(id)
    }
}
