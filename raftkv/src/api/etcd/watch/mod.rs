//! The `Watch` service, which multiplexes all watches of a client on one stream.
//!
//! As in the other APIs, each watch runs in its own task ([`run_watch`]). One more task per stream
//! receives the client's requests and forwards the replies of the watches. Because the stream's
//! task does both, nothing is sent for a watch after that watch has ended. The stream's task blocks
//! while the client is not reading. The tasks of the watches then block too, each holding one
//! reply.
//!
//! etcd's clients rely on the order of the responses on a stream:
//!
//! - The `created` responses come in the order of the requests.
//! - The fragments of a response follow each other directly. The Go client has one buffer for the
//!   whole stream, and loses events if anything comes in between.
//! - Progress notifications follow the rules of [`StreamProgress`].

mod joining;
pub(super) mod priority;

use super::errors::{permission_denied, status_of, stopped, too_many_requests};
use super::kv::key_value;
use super::kv::ranges::range_of;
use super::{EtcdApi, signed};
use crate::api::watches::run_watch;
use crate::node::watches::Progress;
use bytes::Bytes;
use etcd_api::etcdserverpb::watch_create_request::FilterType;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::watch_server::Watch;
use etcd_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use etcd_api::mvccpb::{Event, event::EventType};
use futures_util::stream::{BoxStream, StreamExt};
use joining::joined;
use priority::Behind;
use prost::Message;
use replica::internal::watch::{StreamProgress, WatchSink};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use storage::internal::KeyRange;
use storage::state::Right;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch as channel};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tonic::{Request, Response, Status, Streaming};
use transport::EncodedWatchEvent;
use transport::proto::client as wire;
use wire::ErrorCode;

/// The capacity of the queue to the client, and of the queue to the stream's task.
const REPLIES_MAX: usize = 16;
/// Queued responses are joined up to this size. gRPC libraries accept 4 MiB by default.
const JOINED_BYTES_MAX: usize = 1 << 20;
/// How often the task checks whether the client has caught up, and whether all watches have reached
/// the revision of a progress request.
const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The watch ID of a response that does not belong to a single watch.
const NO_WATCH: i64 = -1;

type ResponseSender = mpsc::Sender<Result<WatchResponse, Status>>;

/// Marks a stream whose client is not allowed to watch anything, and holds the reason.
#[derive(Clone)]
pub(super) struct NotAdmitted(pub(super) Status);

#[tonic::async_trait]
impl Watch for EtcdApi {
    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(&self, request: Request<Streaming<WatchRequest>>) -> Result<Response<Self::WatchStream>, Status> {
        let ended = self.end_of_stream(request.metadata().as_ref());
        let (answers, receiver) = mpsc::channel(REPLIES_MAX);
        let (replies, from_watches) = mpsc::channel(REPLIES_MAX);
        let refusal = request.extensions().get().map(|NotAdmitted(why)| reason(why));
        let stream = WatchStream {
            api: self.clone(),
            refusal,
            answers,
            replies,
            watches: BTreeMap::new(),
            next_id: 0,
            started: 0,
            progress: StreamProgress::default(),
            behind: None,
        };
        self.host().runtime.spawn(async move {
            let answers = stream.answers.clone();
            let end = tokio::select! {
                end = stream.run(request.into_inner(), from_watches) => end,
                end = ended => Some(end),
                () = answers.closed() => None,
            };
            if let Some(end) = end {
                // The client may have disconnected.
                let _ = answers.send(Err(end)).await;
            }
        });
        Ok(Response::new(joined(receiver, self.limits.request_bytes_max.min(JOINED_BYTES_MAX)).boxed()))
    }
}

struct WatchStream {
    api: EtcdApi,
    /// The reason, if every watch on this stream is rejected.
    refusal: Option<String>,
    answers: ResponseSender,
    /// The sender that each watch uses for its replies.
    replies: mpsc::Sender<(Origin, Reply)>,
    /// The running watches, by watch ID.
    watches: BTreeMap<i64, RunningWatch>,
    next_id: i64,
    started: u64,
    progress: StreamProgress,
    /// Set from the moment that the queue to the client is full until both queues are empty.
    behind: Option<Behind>,
}

/// Identifies a watch on its stream. The client may reuse an ID, so each watch also gets a sequence
/// number.
#[derive(Clone, Copy)]
struct Origin {
    id: i64,
    number: u64,
}

struct RunningWatch {
    number: u64,
    /// `None` if the watch filters out all events. The cell is empty until the watch has started.
    progress: Option<Arc<OnceLock<Progress>>>,
    /// The first revision.
    from: u64,
    /// Dropping it ends the watch.
    _alive: channel::Sender<()>,
    _slot: OwnedSemaphorePermit,
}

/// A message from a watch to the stream's task.
enum Reply {
    Events {
        through: u64,
        events: Vec<Event>,
        is_part: bool,
    },
    Progress {
        through: u64,
    },
    /// The fragments of one response, up to the last one or to the end of the watch.
    Fragments(mpsc::Receiver<Reply>),
    /// Boxed, because every watch reserves memory for several replies.
    Ended(Box<wire::Error>),
}

/// Why the stream ends.
enum End {
    /// The client no longer receives responses.
    ClientDisconnected,
    Failed(Status),
}

impl WatchStream {
    /// Serves the stream. Returns the error that ends it, if the client has not left.
    async fn run(
        mut self,
        mut requests: Streaming<WatchRequest>,
        mut replies: mpsc::Receiver<(Origin, Reply)>,
    ) -> Option<Status> {
        let mut ticks = interval(PROGRESS_CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_open = true;
        loop {
            let handled = tokio::select! {
                Some((origin, reply)) = replies.recv() => self.forward(origin, reply).await,
                request = requests.next(), if is_open => match request {
                    Some(Ok(WatchRequest { request_union: Some(request) })) => match request {
                        RequestUnion::CreateRequest(create) => self.create(create).await,
                        RequestUnion::CancelRequest(cancel) => self.cancel(cancel.watch_id).await,
                        RequestUnion::ProgressRequest(_) => {
                            let newest = self.newest();
                            self.progress.request(self.watches.values().map(|watch| watch.from), newest);
                            Ok(())
                        }
                    },
                    Some(Ok(WatchRequest { request_union: None })) => Ok(()),
                    Some(Err(error)) => Err(End::Failed(error)),
                    // The client has closed its side of the stream, but keeps reading.
                    None => {
                        is_open = false;
                        Ok(())
                    }
                },
                _ = ticks.tick(), if self.behind.as_ref().is_some_and(Behind::is_pausing) || self.has_progress_request() => {
                    self.check_caught_up();
                    self.respond_to_progress_request(&mut replies).await
                },
            };
            match handled {
                Ok(()) => {}
                Err(End::ClientDisconnected) => return None,
                Err(End::Failed(error)) => return Some(error),
            }
        }
    }

    fn has_progress_request(&self) -> bool {
        self.progress.is_requested() && !self.watches.is_empty()
    }

    fn check_caught_up(&mut self) {
        self.behind.take_if(|_| self.replies.capacity() == REPLIES_MAX && self.answers.capacity() == REPLIES_MAX);
    }

    async fn answer(&mut self, revision: u64, response: WatchResponse) -> Result<(), End> {
        // The timer checks this only while writes wait.
        if self.behind.as_ref().is_some_and(|behind| !behind.is_pausing()) {
            self.check_caught_up();
        }
        match &mut self.behind {
            Some(behind) => behind.renew(Instant::now()),
            None if self.answers.capacity() == 0 => self.behind = Some(self.api.priority.fall_behind()),
            None => {}
        }
        let response = WatchResponse { header: Some(self.api.header(revision)), ..response };
        self.answers.send(Ok(response)).await.map_err(|_| End::ClientDisconnected)
    }

    fn newest(&self) -> u64 {
        self.api.host().shared.published().revision
    }

    /// The latest revision that a watch may have read. It can be ahead of the published revision.
    fn applied(&self) -> u64 {
        self.api.host().shared.reader().revision()
    }

    async fn create(&mut self, create: WatchCreateRequest) -> Result<(), End> {
        // After a crash, "now" would be the last flush, and old changes would arrive as new ones.
        if create.start_revision == 0 && self.api.host().is_replaying() {
            self.api.caller.catch_up().await;
            if self.api.host().is_replaying() {
                return Err(End::Failed(super::errors::try_another_member()));
            }
        }
        // An unauthenticated client must not learn the revision.
        let newest = if self.refusal.is_some() { 0 } else { self.newest() };
        let created = WatchResponse { created: true, ..WatchResponse::default() };
        match self.begin(&create, newest) {
            Ok((id, watch)) => {
                // This response must precede the watch's first events.
                self.answer(newest, WatchResponse { watch_id: id, ..created }).await?;
                if let Some((request, sink)) = watch {
                    run_watch(self.api.caller.service(), self.api.client.requester(), request, sink);
                }
                Ok(())
            }
            Err(cancel_reason) => {
                let refused = WatchResponse { watch_id: NO_WATCH, canceled: true, cancel_reason, ..created };
                self.answer(newest, refused).await
            }
        }
    }

    /// Registers a watch. The error is the cancel reason in etcd's wording.
    fn begin(
        &mut self,
        create: &WatchCreateRequest,
        newest: u64,
    ) -> Result<(i64, Option<(wire::WatchRequest, Sink)>), String> {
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
        let keys = KeyRange { start: &range.start, end: range.end.as_deref() };
        self.api.permit(|access, user| access.may(user, Right::Read, keys)).map_err(|error| reason(&error))?;
        let is_taken = |id: i64| self.watches.contains_key(&id);
        let id = if create.watch_id != 0 {
            if is_taken(create.watch_id) {
                return Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned());
            }
            create.watch_id
        } else {
            while is_taken(self.next_id) {
                self.next_id += 1;
            }
            self.next_id += 1;
            self.next_id - 1
        };
        let slot =
            self.api.watch_slots.clone().try_acquire_owned().map_err(|_| too_many_requests().message().to_owned())?;
        self.started += 1;
        let (alive, is_alive) = channel::channel(());
        let from = u64::try_from(create.start_revision).ok().filter(|from| *from > 0).unwrap_or(newest + 1);
        let without = |filter: FilterType| create.filters.contains(&filter.into());
        let (no_puts, no_deletes) = (without(FilterType::Noput), without(FilterType::Nodelete));
        let progress = (!no_puts || !no_deletes).then(Arc::<OnceLock<Progress>>::default);
        let watch = RunningWatch { number: self.started, progress: progress.clone(), from, _alive: alive, _slot: slot };
        self.watches.insert(id, watch);
        let Some(progress) = progress else { return Ok((id, None)) };
        let request = wire::WatchRequest {
            range: Some(range),
            from_revision: Some(from),
            previous: create.prev_kv,
            no_puts,
            no_deletes,
            progress_interval_ms: if create.progress_notify { self.api.progress_interval_ms } else { 0 },
        };
        let sink = Sink {
            origin: Origin { id, number: self.started },
            replies: self.replies.clone(),
            is_alive,
            progress,
            fragment_bytes_max: create.fragment.then_some(self.api.limits.request_bytes_max),
            compacted: self.api.host().shared.reader().compacted_revision(),
            fragments: None,
            gathered: Vec::new(),
            has_begun: false,
        };
        Ok((id, Some((request, sink))))
    }

    async fn cancel(&mut self, id: i64) -> Result<(), End> {
        if self.watches.remove(&id).is_none() {
            return Ok(());
        }
        self.answer(self.newest(), WatchResponse { watch_id: id, canceled: true, ..WatchResponse::default() }).await
    }

    /// Forwards a reply from a watch to the client.
    async fn forward(&mut self, origin: Origin, reply: Reply) -> Result<(), End> {
        // The watch may have been canceled in the meantime.
        if self.watches.get(&origin.id).is_none_or(|watch| watch.number != origin.number) {
            return Ok(());
        }
        let Reply::Fragments(mut fragments) = reply else { return self.respond(origin.id, reply).await };
        loop {
            // A response that is neither complete nor canceled would corrupt the next one.
            let reply = fragments.recv().await.ok_or_else(|| End::Failed(stopped()))?;
            let is_last = !matches!(reply, Reply::Events { is_part: true, .. });
            self.respond(origin.id, reply).await?;
            if is_last {
                return Ok(());
            }
        }
    }

    async fn respond(&mut self, watch_id: i64, reply: Reply) -> Result<(), End> {
        match reply {
            Reply::Fragments(_) => unreachable!("fragments are not nested"),
            Reply::Progress { through } => {
                if self.progress.notify(through, self.applied()) {
                    self.answer(through, WatchResponse { watch_id, ..WatchResponse::default() }).await?;
                }
            }
            Reply::Events { through, events, is_part } => {
                // A part belongs to the revision after the last complete one.
                let revision = events.last().and_then(|event| event.kv.as_ref()).map(|kv| kv.mod_revision);
                let revision = through.max(revision.unwrap_or(0).unsigned_abs());
                self.progress.events_sent(revision);
                let response = WatchResponse { watch_id, events, fragment: is_part, ..WatchResponse::default() };
                self.answer(revision, response).await?;
            }
            Reply::Ended(error) => {
                self.watches.remove(&watch_id);
                let mut ended = WatchResponse { watch_id, canceled: true, ..WatchResponse::default() };
                let code = error.code();
                if code == ErrorCode::Compacted {
                    // No reason is set, because clients check the compact revision.
                    ended.compact_revision = signed(error.compacted.unwrap_or(0));
                } else if code == ErrorCode::Permission {
                    ended.cancel_reason = reason(&permission_denied());
                } else if matches!(code, ErrorCode::Invalid | ErrorCode::TooLarge) {
                    ended.cancel_reason = error.message;
                } else {
                    // The client retries, possibly on another member.
                    return Err(End::Failed(status_of(&error)));
                }
                self.answer(self.newest(), ended).await?;
            }
        }
        Ok(())
    }

    /// Sends the progress of all watches, if they have reached the requested revision.
    async fn respond_to_progress_request(&mut self, replies: &mut mpsc::Receiver<(Origin, Reply)>) -> Result<(), End> {
        if !self.has_progress_request() {
            return Ok(());
        }
        let newest = self.newest();
        let watches = self.watches.values().map(|watch| match &watch.progress {
            None => (watch.from, Some(newest)),
            Some(progress) => (watch.from, progress.get().and_then(Progress::sent)),
        });
        let Some(through) = self.progress.reached(watches) else { return Ok(()) };
        // Every event up to that revision has been sent to the client or is in this queue.
        for _ in 0..replies.len() {
            let Some((origin, reply)) = replies.recv().await else { break };
            self.forward(origin, reply).await?;
        }
        if self.progress.respond(through, self.applied()) {
            self.answer(through, WatchResponse { watch_id: NO_WATCH, ..WatchResponse::default() }).await?;
        }
        Ok(())
    }
}

/// Receives the replies of one watch.
struct Sink {
    origin: Origin,
    replies: mpsc::Sender<(Origin, Reply)>,
    is_alive: channel::Receiver<()>,
    progress: Arc<OnceLock<Progress>>,
    /// The maximum fragment size, if the client accepts the events of a revision in fragments.
    fragment_bytes_max: Option<usize>,
    /// The channel for the remaining fragments of a partly sent response.
    fragments: Option<mpsc::Sender<Reply>>,
    /// The events collected so far, if the client does not accept fragments.
    gathered: Vec<Event>,
    /// The oldest readable revision when the watch was created.
    compacted: u64,
    /// Whether the first reply was skipped. It only says where the watch starts, which the client
    /// already knows.
    has_begun: bool,
}

impl Sink {
    fn event(&self, event: &EncodedWatchEvent, with_previous: bool) -> Event {
        let wire::WatchEvent { deleted, kv, previous } = event.decode(with_previous);
        // The previous value may still be stored, but etcd would have compacted it, and Kubernetes
        // relies on that.
        let previous = previous.filter(|_| kv.as_ref().is_some_and(|kv| kv.mod_revision > self.compacted));
        let kind = if deleted { EventType::Delete } else { EventType::Put };
        Event { r#type: kind.into(), kv: kv.map(key_value), prev_kv: previous.map(key_value) }
    }

    /// Hands a reply to the stream's task. Fragments get a channel of their own, which that task
    /// reads to its end before it sends anything else.
    async fn forward(&mut self, reply: Reply) -> Result<(), &'static str> {
        let is_part = matches!(reply, Reply::Events { is_part: true, .. });
        if is_part && self.fragments.is_none() {
            let (fragments, receiver) = mpsc::channel(1);
            self.enqueue(Reply::Fragments(receiver)).await?;
            self.fragments = Some(fragments);
        }
        let Some(fragments) = self.fragments.take() else { return self.enqueue(reply).await };
        fragments.send(reply).await.map_err(|_| "the watch was cancelled, or the client has disconnected")?;
        self.fragments = is_part.then_some(fragments);
        Ok(())
    }

    async fn enqueue(&self, reply: Reply) -> Result<(), &'static str> {
        tokio::select! {
            biased;
            () = self.closed() => Err("the watch was cancelled"),
            sent = self.replies.send((self.origin, reply)) => sent.map_err(|_| "the client has disconnected"),
        }
    }
}

/// Formats an error as a cancel reason. etcd uses the format of gRPC for Go.
fn reason(error: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", error.code(), error.message())
}

impl WatchSink<EncodedWatchEvent> for Sink {
    type Frame = Reply;
    type Closed = &'static str;

    fn begun(&mut self, progress: Progress) {
        assert!(self.progress.set(progress).is_ok(), "a watch begins once");
    }

    fn reply<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e EncodedWatchEvent> + Clone,
        with_previous: bool,
    ) -> Reply {
        Reply::Events { through, events: events.map(|each| self.event(each, with_previous)).collect(), is_part: false }
    }

    fn part<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e EncodedWatchEvent> + Clone,
        with_previous: bool,
    ) -> Reply {
        Reply::Events { through, events: events.map(|each| self.event(each, with_previous)).collect(), is_part: true }
    }

    async fn send(&mut self, reply: Reply) -> Result<(), &'static str> {
        if !std::mem::replace(&mut self.has_begun, true) {
            return Ok(());
        }
        let Reply::Events { through, mut events, is_part } = reply else { return self.forward(reply).await };
        if events.is_empty() && !is_part && self.gathered.is_empty() && self.fragments.is_none() {
            return self.forward(Reply::Progress { through }).await;
        }
        let Some(bytes_max) = self.fragment_bytes_max else {
            self.gathered.append(&mut events);
            if is_part {
                return Ok(());
            }
            let events = std::mem::take(&mut self.gathered);
            return self.forward(Reply::Events { through, events, is_part }).await;
        };
        let (mut fragment, mut bytes) = (Vec::new(), 0);
        for event in events {
            let length = event.encoded_len();
            if bytes + length > bytes_max && !fragment.is_empty() {
                self.forward(Reply::Events { through, events: std::mem::take(&mut fragment), is_part: true }).await?;
                bytes = 0;
            }
            bytes += length;
            fragment.push(event);
        }
        self.forward(Reply::Events { through, events: fragment, is_part }).await
    }

    async fn closed(&self) {
        let mut is_alive = self.is_alive.clone();
        // The value never changes. The channel closes when the watch ends.
        while is_alive.changed().await.is_ok() {}
    }

    async fn refuse(mut self, error: wire::Error) {
        // A client that is gone does not need the error.
        let _ = self.forward(Reply::Ended(Box::new(error))).await;
    }
}
