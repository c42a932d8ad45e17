//! The node's side of a client connection: its requests, and the replies to them.

mod streams;

use crate::client::activity::{Activity, InProgress};
use crate::client::codec::Framed;
use crate::client::codec::{BodyError, DRAINED, OnBehalf, kind};
use crate::client::counting::{count_transaction_parts, field};
use crate::client::listener::{ListenerShared, SHUTTING_DOWN};
use crate::client::relay::RELAYS_PER_CONNECTION_MAX;
use crate::client::response_stream::{AnswerClosed, ResponseStream};
use crate::quic;
use crate::quic::error::{Refusal, RefusalCode};
use crate::quic::frame::{Envelope, Frame, FrameError, FrameReader, put_frame};
use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use pki::{Identity, Role};
use prost::Message as _;
use protocol::proto::client as wire;
use protocol::proto::client::ErrorCode;
use protocol::proto::replica::ForwardedRequest;
use protocol::sharing::{Account, Reservation, Resource, Source};
use protocol::{Request, Response};
use quinn::{Connection, SendStream};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;
use streams::serve_stream;
use tokio::sync::{Notify, Semaphore, watch};

/// The reason that a client is given when a new connection has taken the slot of its connection.
const EVICTED: &str = "the node has closed this idle connection, because its client has too many connections";
/// A body must arrive within this time, because its bytes are reserved meanwhile.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a draining node waits for a client to acknowledge the last reply. The client may no
/// longer be running.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum size of an oversized body that is skipped. A larger body closes the connection.
const SKIPPED_BYTES_MAX: u64 = 256 << 20;

/// Replies are written in pieces of this length.
const WRITTEN_BYTES_MAX: usize = 64 << 10;

/// When a client is told that its stream of requests is drained. The client then closes the connection, and loses
/// whatever it has not read of its scans and watches.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Drain {
    /// After the last reply, because the client can continue on another node.
    Prompt,
    /// A moment later, because a scan or a watch may end with an error that the client must see.
    Lingering,
}

/// A reply to a write is always sent if it is no longer than this.
const SHORT_REPLY_BYTES: usize = 4 << 10;

/// While the replies of all connections exceed their limit, each connection may use only this fraction
/// of its own limit. Memory then grows slowly with the number of connections, and a client that reads
/// its replies is still served.
const SHARES_OVER_LIMIT: usize = 16;

/// The maximum number of edits in a membership change, and of roles of a new user, that are
/// decoded. The service's own limits are lower.
const LIST_ELEMENTS_MAX: usize = 1024;
/// The maximum number of concurrent maintenance requests on one connection. Further requests wait.
const ADMIN_REQUESTS_MAX: usize = 8;
/// Permits that a request takes in addition to the length of its body.
const REQUEST_OVERHEAD_BYTES: usize = 128;

/// A connection that has completed its Hello. The same stream continues with requests.
pub(crate) struct Greeted {
    pub(crate) connection: Connection,
    pub(crate) client: Identity,
    pub(crate) source: Arc<Source>,
    pub(crate) activity: Activity,
    pub(crate) send: SendStream,
    pub(crate) reader: FrameReader,
    pub(crate) draining: watch::Receiver<Option<Drain>>,
    /// Ends when the client's certificate is revoked.
    pub(crate) revoked: BoxFuture<'static, String>,
}

/// The state that the streams of one connection share.
struct ConnectionShared {
    listener: Arc<ListenerShared>,
    client: Identity,
    source: Arc<Source>,
    activity: Activity,
    /// Permits for requests: taken when a request is read, released when its reply has been handed
    /// to QUIC.
    requests: Arc<Semaphore>,
    /// Permits for bytes of requests: released when the request gets its reply.
    request_bytes: Semaphore,
    /// Bytes of replies that wait to be written.
    reply_bytes: AtomicUsize,
    /// Permits for watches.
    watches: Arc<Semaphore>,
    /// Permits for maintenance requests.
    admin: Arc<Semaphore>,
    /// Permits for relays.
    relays: Semaphore,
}

impl ConnectionShared {
    fn account(&self) -> &Account {
        self.listener.ledger.account(Some(&self.source))
    }

    fn is_removed(&self) -> bool {
        self.listener.service.is_removed(&self.client)
    }

    /// Returns the error for a client that is a removed node. The code is `UNAVAILABLE` because
    /// that node may be forwarding a request, whose client should try another member.
    fn removed(&self) -> wire::Error {
        let text = format!("{} was removed from the cluster, and its certificate is refused", self.client);
        wire::Error::new(ErrorCode::Unavailable, text)
    }

    /// Subtracts the bytes of replies that are no longer waiting to be written.
    fn forget_replies(&self, bytes: usize) {
        self.reply_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.listener.unread.remove(bytes);
    }
}

/// Replies of one stream that wait to be written.
struct Replies {
    state: Mutex<RepliesState>,
    wake: Notify,
}

#[derive(Default)]
struct RepliesState {
    out: BytesMut,
    /// Requests whose replies are in `out`.
    answered: usize,
    /// Requests that have no reply yet.
    outstanding: usize,
    /// Set while a request has no reply or a reply has not been written.
    in_progress: Option<InProgress>,
    /// The memory that was reserved for the replies in `out`.
    memory: Vec<Box<dyn Send>>,
    /// The client sends no more requests.
    no_more: bool,
    /// The stream is broken, and replies are dropped.
    broken: bool,
}

impl Replies {
    fn lock(&self) -> MutexGuard<'_, RepliesState> {
        self.state.lock()
    }
}

/// Serves one connection until it ends.
pub(crate) async fn serve_connection(listener: Arc<ListenerShared>, greeted: Greeted) {
    let Greeted { connection, client, source, activity, send, reader, draining, mut revoked } = greeted;
    let limits = listener.limits;
    let shared = Arc::new(ConnectionShared {
        listener,
        source,
        client,
        activity,
        requests: Arc::new(Semaphore::new(limits.requests_max)),
        request_bytes: Semaphore::new(limits.request_bytes_max),
        reply_bytes: AtomicUsize::new(0),
        watches: Arc::new(Semaphore::new(limits.watches_max)),
        admin: Arc::new(Semaphore::new(ADMIN_REQUESTS_MAX)),
        relays: Semaphore::new(RELAYS_PER_CONNECTION_MAX),
    });
    tokio::spawn(serve_requests(shared.clone(), connection.clone(), send, reader, None, draining));
    let mut evicted = pin!(async {
        shared.activity.evicted().await;
        // The client usually closes the connection first, when it has read that the stream is drained.
        tokio::time::sleep(ACKNOWLEDGEMENT_TIMEOUT).await;
    });
    loop {
        let accepted = tokio::select! {
            biased;
            reason = &mut revoked => return Refusal::new(RefusalCode::NoIdentity, reason).close(&connection),
            () = &mut evicted => return Refusal::new(RefusalCode::Done, EVICTED).close(&connection),
            accepted = connection.accept_bi() => accepted,
        };
        match accepted {
            Ok((send, receive)) => {
                tokio::spawn(serve_stream(shared.clone(), connection.clone(), send, receive));
            }
            Err(cause) => {
                tracing::debug!(client = %shared.client, %cause, "client's connection ended");
                return;
            }
        }
    }
}

type FirstEnvelope = Result<Option<Envelope>, FrameError>;

async fn serve_requests(
    shared: Arc<ConnectionShared>,
    connection: Connection,
    send: SendStream,
    mut reader: FrameReader,
    first: Option<FirstEnvelope>,
    mut draining: watch::Receiver<Option<Drain>>,
) {
    let replies = Arc::new(Replies { state: Mutex::default(), wake: Notify::new() });
    let writer = tokio::spawn(write_replies(shared.clone(), replies.clone(), send));
    let gets = Gets { connection: &shared, gathered: Mutex::default() };
    let (outcome, drained) = {
        let mut reading = pin!(read_requests(&shared, &replies, &gets, &mut reader, first));
        // This collection polls its future only when that was woken. Otherwise each request would take the
        // locks of both signals.
        let mut closing = FuturesUnordered::from_iter([async {
            tokio::select! {
                biased;
                _ = draining.wait_for(Option::is_some) => SHUTTING_DOWN,
                () = shared.activity.evicted() => EVICTED,
            }
        }]);
        tokio::select! {
            biased;
            reason = closing.next() => (Ok(()), reason),
            // The collected gets are flushed after every poll, so that none of them waits while the
            // reader is blocked.
            outcome = poll_fn(|context| (reading.as_mut().poll(context), gets.flush()).0) => (outcome, None),
        }
    };
    {
        let mut state = replies.lock();
        state.no_more = true;
        state.broken |= outcome.is_err();
    }
    replies.wake.notify_one();
    if let Err(error) = outcome
        && !matches!(error, StreamError::Frame(FrameError::Stream(_)))
    {
        tracing::warn!(client = %shared.client, remote = %quic::plain(connection.remote_address()), %error, "client violated the protocol; closing its connection");
        Refusal::new(RefusalCode::Protocol, error.to_string()).close(&connection);
    }
    let Ok(Some(mut send)) = writer.await else { return };
    if *draining.borrow() == Some(Drain::Lingering) {
        let _closed = tokio::time::timeout(ACKNOWLEDGEMENT_TIMEOUT, connection.closed()).await;
    }
    if let Some(reason) = drained {
        let mut out = BytesMut::new();
        put_frame(&mut out, kind::ERROR, DRAINED, &wire::Error::new(ErrorCode::Unavailable, reason.to_owned()));
        // Fails if the client has disconnected, and then nobody waits for the error.
        let _written = send.write_chunk(out.freeze()).await;
    }
    // Fails only if the client has stopped the stream, and then it does not expect the stream to be
    // finished.
    let _finished = send.finish();
    if drained.is_some() {
        // Closing the connection would discard the data that has not been acknowledged.
        let _acknowledged = tokio::time::timeout(ACKNOWLEDGEMENT_TIMEOUT, send.stopped()).await;
        drop(draining);
        // Dropping the reader would make the client's next write fail before it has read the last
        // replies.
        connection.closed().await;
    }
}

/// Gets that have arrived together, and so can wait for one read index together.
struct Gets<'a> {
    connection: &'a ConnectionShared,
    gathered: Mutex<Vec<(wire::GetRequest, Responder)>>,
}

impl Gets<'_> {
    /// The maximum size of a batch. One thread serves the whole batch, and each get may wait for
    /// the disk.
    const MAX: usize = 32;

    fn push(&self, request: wire::GetRequest, responder: Responder) {
        let mut gathered = self.gathered.lock();
        gathered.push((request, responder));
        if gathered.len() >= Gets::MAX {
            drop(gathered);
            self.flush();
        }
    }

    fn flush(&self) {
        let gets = self.gathered.lock().split_off(0);
        if !gets.is_empty() {
            self.connection.listener.service.gets(&self.connection.client, gets);
        }
    }
}

/// Why a stream of requests was closed.
#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("a frame of {length} bytes is too large to skip")]
    FarTooLarge { length: u64 },
    #[error("the body of a request did not arrive within {} s", BODY_TIMEOUT.as_secs())]
    SlowBody,
}

async fn read_requests(
    shared: &Arc<ConnectionShared>,
    replies: &Arc<Replies>,
    gets: &Gets<'_>,
    reader: &mut FrameReader,
    mut first: Option<FirstEnvelope>,
) -> Result<(), StreamError> {
    let frame_bytes_max = shared.listener.service.size_limits().frame_bytes_max;
    loop {
        let envelope = match first.take() {
            Some(envelope) => envelope,
            None => reader.envelope(frame_bytes_max).await,
        };
        match envelope.or_else(|error| reconsider(&shared.listener, error)) {
            Ok(None) => return Ok(()),
            Ok(Some(envelope)) => {
                let responder = admit(shared, replies, envelope.request, envelope.length as usize).await;
                if responder.memory.is_none() {
                    let text = "too many requests wait for this node's memory; retry in a moment";
                    responder.answer(Response::error(ErrorCode::Unavailable, text));
                    reader.skip_body(envelope.length.into()).await?;
                    continue;
                }
                // The service copies a put and responds to a get promptly, so neither keeps the
                // buffer.
                if matches!(envelope.kind, kind::GET | kind::PUT)
                    && let Some(frame) = reader.body_in_place(envelope)
                {
                    dispatch(shared, gets, frame, responder);
                    continue;
                }
                let mut body = pin!(reader.body(envelope));
                // Usually the body has arrived already, and no timer is needed.
                let frame = match poll_fn(|context| Poll::Ready(body.as_mut().poll(context))).await {
                    Poll::Ready(frame) => frame?,
                    Poll::Pending => {
                        tokio::time::timeout(BODY_TIMEOUT, body).await.map_err(|_| StreamError::SlowBody)??
                    }
                };
                dispatch(shared, gets, frame, responder);
            }
            Err(FrameError::TooLarge { request, length, .. }) => {
                if length > SKIPPED_BYTES_MAX {
                    return Err(StreamError::FarTooLarge { length });
                }
                let responder = admit(shared, replies, request, 0).await;
                responder.answer(too_large(length, shared));
                reader.skip_body(length).await?;
            }
            Err(other) => return Err(other.into()),
        }
    }
}

/// Accepts a frame that exceeds only the limit that the stream has started with.
fn reconsider(listener: &ListenerShared, error: FrameError) -> Result<Option<Envelope>, FrameError> {
    if let FrameError::TooLarge { kind, request, length, .. } = error
        && let Ok(length) = u32::try_from(length)
        && length as usize <= listener.service.size_limits().frame_bytes_max
    {
        return Ok(Some(Envelope { length, kind, request }));
    }
    Err(error)
}

fn too_large(length: u64, shared: &ConnectionShared) -> Response {
    let limits = shared.listener.service.size_limits();
    let (key, value, limit) = (limits.key_bytes_max, limits.value_bytes_max, limits.frame_bytes_max);
    Response::Error(wire::Error {
        code: ErrorCode::TooLarge.into(),
        message: format!(
            "the request has {length} bytes, but the limit is {limit}, which allows for keys of up to {key} bytes \
             and values of up to {value} bytes"
        ),
        limit: value as u64,
        ..wire::Error::default()
    })
}

/// Waits for the permits of one request.
async fn admit(shared: &Arc<ConnectionShared>, replies: &Arc<Replies>, request: u64, body_bytes: usize) -> Responder {
    const NEVER_CLOSED: &str = "the semaphore is never closed";
    let charged = u32::try_from(shared.listener.permits_for(body_bytes + REQUEST_OVERHEAD_BYTES)).unwrap_or(u32::MAX);
    for (semaphore, permits) in [(&*shared.requests, 1), (&shared.request_bytes, charged)] {
        match semaphore.try_acquire_many(permits) {
            Ok(taken) => taken.forget(),
            Err(_) => semaphore.acquire_many(permits).await.expect(NEVER_CLOSED).forget(),
        }
    }
    // A client with requests in progress probably has more of them behind this one.
    let window = quic::CLIENT_STREAM_WINDOW_BYTES as usize;
    let unread_bytes = if shared.account().held(Resource::Requests) > 0 { window } else { window.min(body_bytes) };
    let memory = shared.account().take_for_request(charged as usize, unread_bytes).await;
    tokio::task::consume_budget().await;
    let mut state = replies.lock();
    state.outstanding += 1;
    state.in_progress.get_or_insert_with(|| shared.activity.begin());
    Responder {
        connection: shared.clone(),
        replies: replies.clone(),
        request,
        charged,
        memory,
        forwarded_for: None,
        unanswered: Unanswered::Read,
        answered: false,
    }
}

fn dispatch(shared: &Arc<ConnectionShared>, gets: &Gets<'_>, frame: Frame, mut responder: Responder) {
    let (frame, forwarded) = match frame.kind {
        kind::OF_USER => match unpack_forwarded(shared, frame) {
            Ok((frame, forwarded, caller)) => {
                responder.forwarded_for = Some(Arc::new(caller));
                (frame, Some(forwarded))
            }
            Err((code, text)) => return responder.answer(Response::error(code, text)),
        },
        _ => (frame, None),
    };
    if let Err(error) = check_counts(&shared.listener, &frame) {
        return responder.answer(Response::Error(*error));
    }
    match Request::decode(frame) {
        Ok(request) if shared.is_removed() && !matches!(request, Request::Status(_)) => {
            responder.answer(Response::Error(shared.removed()));
        }
        Ok(Request::Get(request)) if forwarded.is_none() => gets.push(request, responder),
        Ok(request) => {
            if request.is_write() || matches!(request, Request::Compact(_)) {
                responder.unanswered = Unanswered::Write;
            }
            match forwarded {
                Some(ForwardedRequest { user, credential, .. }) => {
                    let client = OnBehalf { user: user.as_deref(), credential: &credential, caller: None };
                    shared.listener.service.call_on_behalf(client, request, responder);
                }
                None => shared.listener.service.call(&shared.client, request, responder),
            }
        }
        Err(cause @ BodyError::Decode(_)) => responder.answer(Response::error(ErrorCode::Invalid, cause.to_string())),
        Err(BodyError::Kind(kind::SCAN | kind::WATCH)) => {
            let text = "a scan or a watch needs its own stream: send it as the first frame of a new stream";
            responder.answer(Response::error(ErrorCode::Invalid, text));
        }
        Err(cause @ BodyError::Kind(_)) => {
            let text = format!("{cause}: the client is newer than this node");
            responder.answer(Response::error(ErrorCode::Unsupported, text));
        }
    }
}

/// Refuses a request whose lists would take far more memory than its encoded size.
fn check_counts(listener: &ListenerShared, frame: &Frame) -> Result<(), Box<wire::Error>> {
    const NEW_USER_ROLES: u32 = 3;
    // The transaction, the membership edits and the new user are each the first field.
    let first = field(&frame.body, 1);
    let elements = match frame.kind {
        kind::TRANSACTION => return listener.service.check_transaction_parts(first.map(count_transaction_parts).sum()),
        kind::MEMBER_CHANGE => first.count(),
        kind::ACCESS_CHANGE => first.map(|user| field(user, NEW_USER_ROLES).count()).sum(),
        _ => 0,
    };
    if elements <= LIST_ELEMENTS_MAX {
        return Ok(());
    }
    let text = format!("the request has a list of {elements} elements; at most {LIST_ELEMENTS_MAX} are allowed");
    Err(Box::new(wire::Error::new(ErrorCode::TooLarge, text)))
}

/// Unpacks a request that a member forwards, and returns it with its envelope and its caller.
fn unpack_forwarded(
    shared: &ConnectionShared,
    frame: Frame,
) -> Result<(Frame, ForwardedRequest, Source), (ErrorCode, String)> {
    if shared.client.role() != Role::Node {
        let text = "only a member can forward a request on behalf of a user";
        return Err((ErrorCode::Permission, text.to_owned()));
    }
    let request = frame.request;
    let forwarded = ForwardedRequest::decode(frame.body)
        .map_err(|cause| (ErrorCode::Invalid, format!("the forwarded request cannot be decoded: {cause}")))?;
    let ForwardedRequest { user, kind, body, caller_name, caller_address, .. } = &forwarded;
    let kind = u8::try_from(*kind).map_err(|_| (ErrorCode::Invalid, format!("unknown frame kind {kind}")))?;
    let name = caller_name.as_deref().or(user.as_deref()).map(Arc::from);
    let caller = Source::new(name, caller_address.parse().ok().or(shared.source.address()));
    Ok((Frame { kind, request, body: body.clone() }, forwarded, caller))
}

/// The kind of request, which determines the error that is sent if a responder is dropped without a
/// reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unanswered {
    Read,
    Write,
}

/// Sends the reply to one request, from any thread. Dropping it without a reply sends an error: the
/// outcome of a write is then unknown, and a read has failed.
pub struct Responder {
    connection: Arc<ConnectionShared>,
    replies: Arc<Replies>,
    request: u64,
    charged: u32,
    /// `None` if the request has to be refused.
    memory: Option<Reservation>,
    /// The client of the member that has forwarded the request.
    forwarded_for: Option<Arc<Source>>,
    unanswered: Unanswered,
    answered: bool,
}

/// Tells whether a client still waits for a reply.
pub struct Interest(Arc<Replies>);

impl Interest {
    /// Returns whether the client can still receive the reply.
    #[must_use]
    pub fn is_there(&self) -> bool {
        !self.0.lock().broken
    }
}

impl Responder {
    /// Returns a handle to check, during long work, whether the client still waits.
    #[must_use]
    pub fn interest(&self) -> Interest {
        Interest(self.replies.clone())
    }

    /// Returns the connection of the request.
    #[must_use]
    pub fn source(&self) -> &Arc<Source> {
        self.forwarded_for.as_ref().unwrap_or(&self.connection.source)
    }

    /// Sends the reply. Never blocks. A reply to a client that has disconnected is dropped.
    pub fn answer(mut self, response: Response) {
        self.put(response, None);
    }

    /// Like [`answer`](Responder::answer), and keeps the reply's reserved memory until it has been written.
    pub fn answer_holding(mut self, response: Response, memory: Box<dyn Send>) {
        self.put(response, Some(memory));
    }

    fn put(&mut self, response: Response, memory: Option<Box<dyn Send>>) {
        self.answered = true;
        let shared = &self.connection;
        let mut response = response;
        let limit = shared.listener.limits.reply_bytes_max;
        let waiting = shared.reply_bytes.load(Ordering::Relaxed);
        let bytes = value_bytes(&response);
        let (short, limit) = match self.unanswered {
            Unanswered::Read if shared.listener.unread.is_over_limit() => (0, limit / SHARES_OVER_LIMIT),
            Unanswered::Read => (0, limit),
            Unanswered::Write => (SHORT_REPLY_BYTES, 2 * limit),
        };
        if bytes > short && waiting > 0 && waiting + bytes > limit {
            response = match self.unanswered {
                Unanswered::Read => Response::error(
                    ErrorCode::Unavailable,
                    format!(
                        "this client already has {waiting} bytes of unread responses, and the limit is {limit}; read \
                         them first"
                    ),
                ),
                // The session keeps the reply until the client repeats the request.
                Unanswered::Write => Response::error(
                    ErrorCode::OutcomeUnknown,
                    format!(
                        "the write's response ({bytes} bytes) and this client's unread responses ({waiting} bytes) \
                         exceed the limit of {limit}; read those responses, then retry the write only if it was sent in a session"
                    ),
                ),
            };
        }
        let was_empty = {
            let mut state = self.replies.lock();
            state.outstanding -= 1;
            if state.broken {
                shared.requests.add_permits(1);
            } else {
                let before = state.out.len();
                response.encode(&mut state.out, self.request);
                let added = state.out.len() - before;
                shared.reply_bytes.fetch_add(added, Ordering::Relaxed);
                shared.listener.unread.add(added);
                state.answered += 1;
                state.memory.extend(memory);
            }
            state.answered <= 1
        };
        if was_empty {
            self.replies.wake.notify_one();
        }
        shared.request_bytes.add_permits(self.charged as usize);
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.answered {
            let (code, text) = match self.unanswered {
                // A node that is shutting down returns the same error.
                Unanswered::Read => (ErrorCode::Unavailable, "the node gave up on the request; try another node"),
                Unanswered::Write => {
                    (ErrorCode::OutcomeUnknown, "the node gave up on the write; it may or may not be applied")
                }
            };
            self.put(Response::Error(wire::Error::new(code, text).because(wire::ErrorReason::Abandoned)), None);
        }
    }
}

/// Returns the bytes of a reply if it may contain values, and 0 for replies that are always small.
#[must_use]
pub fn value_bytes(response: &Response) -> usize {
    match response {
        Response::Get(reply) => reply.encoded_len(),
        Response::LeaseShow(reply) => reply.encoded_len(),
        Response::LeaseList(reply) => reply.encoded_len(),
        Response::AccessShow(reply) => reply.encoded_len(),
        Response::Transaction(reply) => reply.encoded_len(),
        Response::Put(wire::PutReply { previous: Some(pair), .. }) => pair.encoded_len(),
        Response::Delete(reply) if !reply.previous.is_empty() => reply.encoded_len(),
        Response::Put(_)
        | Response::Delete(_)
        | Response::LeaseGrant(_)
        | Response::LeaseKeepAlive(_)
        | Response::LeaseRevoke(_)
        | Response::SessionOpen(_)
        | Response::SessionClose(_)
        | Response::Compact(_)
        | Response::Status(_)
        | Response::MemberChange(_)
        | Response::NodeConfig(_)
        | Response::LeaderTransfer(_)
        | Response::AccessChange(_)
        | Response::Error(_) => 0,
    }
}

/// Writes the replies of one stream until no more can come. Replies that are ready together are
/// written together. Returns the stream unless a write has failed.
async fn write_replies(
    shared: Arc<ConnectionShared>,
    replies: Arc<Replies>,
    mut stream: SendStream,
) -> Option<SendStream> {
    loop {
        let (out, _memory, answered, last) = {
            let mut state = replies.lock();
            let last = state.no_more && state.outstanding == 0;
            if state.outstanding == 0 && state.answered == 0 {
                state.in_progress = None;
            }
            (
                std::mem::take(&mut state.out),
                std::mem::take(&mut state.memory),
                std::mem::take(&mut state.answered),
                last || state.broken,
            )
        };
        if answered > 0 {
            let mut left = out.freeze();
            let outcome = write_in_pieces(&shared, &mut stream, &mut left).await;
            shared.forget_replies(left.len());
            shared.requests.add_permits(answered);
            if let Err(cause) = outcome {
                if let AnswerClosed::NotTaken { .. } = cause {
                    tracing::warn!(client = %shared.client, %cause, "a response stream was interrupted");
                    // Fails only for a stream that has ended.
                    let _reset = stream.reset(RefusalCode::NotTaken.code().into());
                }
                abandon_stream(&shared, &replies);
                return None;
            }
        } else if last {
            abandon_stream(&shared, &replies);
            return Some(stream);
        } else {
            replies.wake.notified().await;
        }
    }
}

/// Writes replies in pieces, so that a slow client makes progress within the time limit, and bytes
/// that it has read are no longer counted. Leaves the unsent bytes in `left`.
async fn write_in_pieces(
    shared: &ConnectionShared,
    stream: &mut SendStream,
    left: &mut Bytes,
) -> Result<(), AnswerClosed> {
    let mut held_bytes = left.len();
    while !left.is_empty() {
        if left.len() < held_bytes / 2 {
            // The bytes that were sent stay in memory as long as the rest shares their buffer.
            *left = Bytes::copy_from_slice(left);
            held_bytes = left.len();
        }
        let piece = left.slice(..left.len().min(WRITTEN_BYTES_MAX));
        let bytes = piece.len();
        shared.listener.unread.write(stream, &mut [piece], || false).await?;
        left.advance(bytes);
        shared.forget_replies(bytes);
    }
    Ok(())
}

/// Marks the stream broken and releases the permits of its last replies.
fn abandon_stream(shared: &ConnectionShared, replies: &Replies) {
    let mut state = replies.lock();
    (state.broken, state.in_progress, state.memory) = (true, None, Vec::new());
    let out = std::mem::take(&mut state.out);
    shared.forget_replies(out.len());
    shared.requests.add_permits(std::mem::take(&mut state.answered));
}

/// Sends the replies to one scan. Dropping it before the last reply resets the stream, which the
/// client sees as a failure.
pub struct ScanResponder {
    stream: ResponseStream,
    source: Arc<Source>,
}

impl ScanResponder {
    /// Returns the connection of the scan.
    #[must_use]
    pub fn source(&self) -> &Arc<Source> {
        &self.source
    }

    /// Sends one reply, and waits until flow control allows it to be written. Only the final reply
    /// has `last` set.
    ///
    /// # Errors
    /// When the client has stopped reading, or has read nothing for longer than the client port
    /// allows. The scan should then stop.
    pub async fn send(&mut self, reply: wire::ScanReply) -> Result<(), AnswerClosed> {
        assert!(!self.stream.is_done(), "a reply after the last one of a scan");
        let last = reply.last;
        self.stream.write_frame(kind::SCAN_REPLY, &reply).await?;
        if last {
            self.stream.finish();
        }
        Ok(())
    }

    /// Ends the scan with an error.
    ///
    /// # Errors
    /// When the client has stopped reading.
    pub async fn send_error(mut self, error: wire::Error) -> Result<(), AnswerClosed> {
        self.stream.write_frame(kind::ERROR, &error).await?;
        self.stream.finish();
        Ok(())
    }
}
