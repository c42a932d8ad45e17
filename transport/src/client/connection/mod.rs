//! A client's connection to one node.
//!
//! Any number of tasks may make calls at the same time. A call appends its frame to the output
//! buffer and waits for the reply that carries the request's number. One task writes to the stream,
//! and another task reads from it. Requests that arrive during a write to the stream are sent
//! together in the next write, or in several writes if they are large.
//!
//! When the connection ends, each pending call fails with an error that says what is known about
//! its outcome. A request that was not yet handed to QUIC was not applied ([`CallError::NotSent`]).
//! The outcome of any other request is unknown ([`CallError::OutcomeUnknown`]). The same holds when
//! a call times out: a request that was not yet handed to QUIC is withdrawn and never sent. So an
//! overloaded node or network leaves few calls with an unknown outcome. A node that shuts down
//! gracefully leaves no such calls, because it confirms that it has not applied the requests that
//! got no reply. This module never retries a request.

pub(crate) mod connect;
mod transfers;

use crate::client::admin::{self, AdminError};
use crate::client::codec::{DRAINED, kind};
use crate::client::codec::{Framed, OnBehalf, encode_forwarded, encoded_len};
use crate::client::watch_stream::{WatchError, WatchStream};
use crate::quic::error::RefusalCode;
use crate::quic::frame::{FrameError, FrameReader, put_frame};
use crate::quic::path::{Path, PathOrder};
use crate::quic::tls::{Negotiated, Protocol};
use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use protocol::CallError;
use protocol::proto::client as wire;
use protocol::{Request, Response};
use quinn::{Connection, SendStream, WriteError};
use std::borrow::Borrow;
use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, Semaphore, oneshot};
use transfers::Transfers;

/// The frame kind of this protocol's Hello on the peer port. It is a frame kind of the peer
/// protocol.
pub(crate) const CLIENT_HELLO: u8 = 8;

/// The maximum number of calls in progress on one connection; further calls wait.
pub const CALLS_MAX: usize = 4096;

/// The maximum total size of requests that wait to be written; further calls wait.
const UNWRITTEN_BYTES_MAX: usize = 32 << 20;

/// Bytes per write to QUIC, rounded up to whole requests. Requests that are not part of the current
/// write can still be withdrawn.
const WRITE_BYTES: usize = 256 << 10;

/// The maximum size of a reply that a client accepts. A node's limits on keys, values and deletes
/// keep its replies below this; the check guards against a faulty node.
pub const REPLY_BYTES_MAX: usize = 128 << 20;

/// The number of a request that is sent together with the Hello.
const EARLY_REQUEST: u64 = 1;

/// How often [`ClientConnection::unresponsive`] and [`ClientConnection::overdue`] check the traffic.
const TRAFFIC_INTERVAL: Duration = Duration::from_millis(100);
/// Round trips that an acknowledgement may take.
const ACKNOWLEDGEMENT_ROUND_TRIPS: u32 = 4;

/// The maximum size of a request that a client sends. No node can be configured to accept a larger
/// request.
const REQUEST_BYTES_MAX: usize = 64 << 20;

/// Why a scan failed.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ScanError {
    /// The node responded with an error.
    #[error("{}", .0.message)]
    Node(wire::Error),
    /// The stream or the connection ended before the scan was complete.
    #[error("the scan was interrupted: {cause}")]
    Broken {
        /// The cause.
        cause: String,
    },
}

type ResponseSender = oneshot::Sender<Result<Response, CallError>>;
type ResponseReceiver = oneshot::Receiver<Result<Response, CallError>>;

/// A connection that has completed its Hello. Dropping it closes it.
pub struct ClientConnection {
    inner: Arc<Inner>,
    negotiated: Negotiated,
    remote: SocketAddr,
    path: Path,
}

struct Inner {
    connection: Connection,
    state: Mutex<State>,
    wake: Notify,
    calls: Semaphore,
    unwritten_bytes: Semaphore,
    transfers: Arc<Transfers>,
}

#[derive(Default)]
struct State {
    /// Frames that have not been handed to QUIC.
    out: BytesMut,
    /// The requests in `out`, in order.
    unwritten: VecDeque<Unwritten>,
    /// The number of the newest request.
    newest: u64,
    /// Requests up to this number have been handed to QUIC, or are being handed over.
    sent_through: u64,
    waiting: HashMap<u64, ResponseSender>,
    /// The node has replied to every request that it will ever execute.
    is_drained: bool,
    /// The reason why the connection ended. It is set only once.
    ended: Option<String>,
    /// The request that was sent with the Hello, until a call waits for its reply.
    early: Option<(Request, ResponseReceiver)>,
}

/// A request whose frame is in `out`.
#[derive(Debug, Clone, Copy)]
struct Unwritten {
    number: u64,
    /// The length of its frame.
    bytes: usize,
    /// Its permits from `unwritten_bytes`.
    charged: usize,
}

impl State {
    /// Returns the state after `request` was sent together with the Hello.
    fn after_early(request: &Request) -> State {
        let (sender, receiver) = oneshot::channel();
        State {
            newest: EARLY_REQUEST,
            sent_through: EARLY_REQUEST,
            waiting: HashMap::from([(EARLY_REQUEST, sender)]),
            early: Some((request.clone(), receiver)),
            ..State::default()
        }
    }

    /// Takes the next piece for QUIC, and returns it with its permits. The piece is empty if no
    /// request is waiting.
    fn take_piece(&mut self) -> (BytesMut, usize) {
        let (mut bytes, mut charged) = (0, 0);
        while bytes < WRITE_BYTES
            && let Some(request) = self.unwritten.pop_front()
        {
            bytes += request.bytes;
            charged += request.charged;
            self.sent_through = request.number;
        }
        if self.unwritten.is_empty() {
            assert_eq!(bytes, self.out.len(), "the frames that wait are all that waits");
        }
        (self.out.split_to(bytes), charged)
    }

    /// Withdraws a request that has not been handed to QUIC, and returns its permits.
    fn withdraw(&mut self, number: u64) -> Option<usize> {
        let position = self.unwritten.binary_search_by_key(&number, |request| request.number).ok()?;
        let start: usize = self.unwritten.iter().take(position).map(|request| request.bytes).sum();
        let Unwritten { bytes, charged, .. } = self.unwritten.remove(position).expect("it was just found there");
        self.out.copy_within(start + bytes.., start);
        self.out.truncate(self.out.len() - bytes);
        Some(charged)
    }
}

impl ClientConnection {
    /// Whether the connection uses another path than the first in `order`.
    #[must_use]
    pub fn is_fallback(&self, order: PathOrder) -> bool {
        self.path.is_tunnel() != order.prefers_tcp()
    }

    /// Sends a request, and waits for its reply until `given_up` completes with the time that has elapsed, as
    /// [`after`] does. Only a node may send a request on behalf of a client. Dropping the future discards the
    /// reply, and withdraws a request that has not been handed to QUIC.
    ///
    /// # Errors
    /// When no reply can arrive any more. After `given_up`, the error is [`CallError::NotSent`] if the request
    /// had not been handed to QUIC, and [`CallError::NoAnswer`] otherwise. An error sent by the node is
    /// returned as [`Response::Error`].
    pub async fn call(
        &self,
        request: impl Borrow<Request>,
        on_behalf: Option<&OnBehalf<'_>>,
        given_up: impl Future<Output = Duration>,
    ) -> Result<Response, CallError> {
        let mut call = Call { inner: &self.inner, number: None };
        let after = tokio::select! {
            biased;
            outcome = self.send_and_wait(request.borrow(), on_behalf, &mut call) => return outcome,
            after = given_up => after,
        };
        if call.is_withdrawn() {
            let cause = format!(
                "the send queue for this node is full: the request was not sent within {} ms",
                after.as_millis()
            );
            Err(CallError::NotSent { cause })
        } else {
            Err(CallError::NoAnswer { after })
        }
    }

    /// Waits until the node stops acknowledging packets: for `quiet`, or for a few round trips if
    /// those take longer. A slow response does not count, because QUIC acknowledges the request.
    pub async fn unresponsive(&self, quiet: Duration) {
        let mut before = self.datagrams();
        let mut unanswered: Option<Instant> = None;
        loop {
            tokio::time::sleep(TRAFFIC_INTERVAL).await;
            let (sent, received) = self.datagrams();
            if received != before.1 {
                unanswered = None;
            } else if sent != before.0 {
                unanswered.get_or_insert_with(Instant::now);
            }
            let enough = quiet.max(ACKNOWLEDGEMENT_ROUND_TRIPS * self.inner.connection.rtt());
            if unanswered.is_some_and(|since| since.elapsed() >= enough) {
                return;
            }
            before = (sent, received);
        }
    }

    /// Waits until a response is overdue: until `due`, plus the time that large requests and replies
    /// spend on the link, but not beyond `deadline`. A transfer that is too slow to end before
    /// `deadline` adds no time, so that the caller can try another node. Returns when the response was due.
    pub async fn overdue(&self, due: tokio::time::Instant, deadline: tokio::time::Instant) -> tokio::time::Instant {
        self.inner.transfers.overdue(due, deadline).await
    }

    /// Counts the datagrams sent and received.
    fn datagrams(&self) -> (u64, u64) {
        let stats = self.inner.connection.stats();
        (stats.udp_tx.datagrams, stats.udp_rx.datagrams)
    }

    async fn send_and_wait(
        &self,
        request: &Request,
        on_behalf: Option<&OnBehalf<'_>>,
        call: &mut Call<'_>,
    ) -> Result<Response, CallError> {
        let inner = &self.inner;
        if let Some(receiver) = inner.take_early(request) {
            return call.wait(EARLY_REQUEST, receiver).await;
        }
        let bytes = encoded_len(request);
        if bytes > REQUEST_BYTES_MAX {
            return Err(CallError::TooLarge { bytes, limit: REQUEST_BYTES_MAX });
        }
        let charged = bytes.min(UNWRITTEN_BYTES_MAX);
        let permits = u32::try_from(charged).expect("the maximum is below 4 GiB");
        let _slot = inner.calls.acquire().await.map_err(|_| inner.not_sent())?;
        // The permits are released by the writer, or when the request is withdrawn.
        inner.unwritten_bytes.acquire_many(permits).await.map_err(|_| inner.not_sent())?.forget();
        let (number, receiver) = inner.enqueue(request, on_behalf, charged)?;
        call.wait(number, receiver).await
    }

    /// Sends a maintenance request of any schema, and returns its encoded reply. Waits as long as the
    /// connection lives.
    ///
    /// # Errors
    /// When the node refuses it, or the connection ends.
    pub async fn maintain(&self, request: &impl prost::Message) -> Result<Bytes, AdminError> {
        let (send, receive) = self.inner.connection.open_bi().await.map_err(admin::broken)?;
        admin::exchange(send, FrameReader::new(receive), request).await
    }

    /// Starts a scan on a stream of its own.
    ///
    /// # Errors
    /// When the connection has ended.
    pub async fn scan(&self, request: &wire::ScanRequest) -> Result<ScanStream, ScanError> {
        let broken = |cause: String| ScanError::Broken { cause };
        let opened = self.inner.connection.open_bi().await;
        let (mut send, receive) = opened.map_err(|cause| broken(cause.to_string()))?;
        let mut out = BytesMut::new();
        put_frame(&mut out, kind::SCAN, 1, request);
        send.write_chunk(out.freeze()).await.map_err(|cause| broken(cause.to_string()))?;
        send.finish().map_err(|cause| broken(cause.to_string()))?;
        Ok(ScanStream { reader: FrameReader::new(receive), transfers: self.inner.transfers.clone(), done: false })
    }

    /// Starts a watch on a stream of its own. Waits while the node allows no more streams.
    ///
    /// # Errors
    /// When the connection has ended.
    pub async fn watch(&self, request: &wire::WatchRequest) -> Result<WatchStream, WatchError> {
        let broken = |cause: String| WatchError::Broken { cause };
        let opened = self.inner.connection.open_bi().await;
        let (mut send, receive) = opened.map_err(|cause| broken(cause.to_string()))?;
        let mut out = BytesMut::new();
        put_frame(&mut out, kind::WATCH, 1, request);
        send.write_chunk(out.freeze()).await.map_err(|cause| broken(cause.to_string()))?;
        send.finish().map_err(|cause| broken(cause.to_string()))?;
        Ok(WatchStream { reader: FrameReader::new(receive) })
    }

    /// Returns the parameters that TLS negotiated.
    #[must_use]
    pub fn negotiated(&self) -> &Negotiated {
        &self.negotiated
    }

    /// Returns the address of the node.
    #[must_use]
    pub fn remote_address(&self) -> SocketAddr {
        self.remote
    }

    /// Returns whether the connection uses TCP or a relay.
    #[must_use]
    pub fn is_tunnelled(&self) -> bool {
        self.path.is_tunnel()
    }

    /// Returns the estimated round-trip time to the node.
    pub fn round_trip_time(&self) -> Duration {
        self.inner.connection.rtt()
    }

    /// Returns whether the connection has ended.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.inner.connection.close_reason().is_some()
    }

    /// Waits until the connection ends, and returns the reason.
    pub async fn closed(&self) -> String {
        self.inner.connection.closed().await.to_string()
    }
}

impl Drop for ClientConnection {
    fn drop(&mut self) {
        self.inner.connection.close(RefusalCode::Done.code().into(), b"done");
    }
}

/// Gives up a [call](ClientConnection::call) after a fixed time.
pub async fn after(timeout: Duration) -> Duration {
    tokio::time::sleep(timeout).await;
    timeout
}

/// One call. Dropping it without a reply removes it from the pending calls.
struct Call<'a> {
    inner: &'a Inner,
    /// Set while the request is queued or in progress.
    number: Option<u64>,
}

impl Call<'_> {
    async fn wait(&mut self, number: u64, receiver: ResponseReceiver) -> Result<Response, CallError> {
        self.number = Some(number);
        let outcome = receiver.await;
        self.number = None;
        outcome.unwrap_or_else(|_| {
            Err(CallError::OutcomeUnknown { cause: "the connection was closed by this client".to_owned() })
        })
    }

    /// Withdraws the request. Returns whether it is certain that the request will never be sent.
    fn is_withdrawn(&mut self) -> bool {
        let Some(number) = self.number.take() else { return true };
        let mut state = self.inner.lock();
        state.waiting.remove(&number);
        let withdrawn = state.withdraw(number);
        drop(state);
        if let Some(charged) = withdrawn {
            self.inner.unwritten_bytes.add_permits(charged);
        }
        withdrawn.is_some()
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.is_withdrawn();
    }
}

impl Inner {
    /// Starts the tasks that write the requests and read the replies.
    fn start(connection: &Connection, send: SendStream, reader: FrameReader, early: Option<&Request>) -> Arc<Inner> {
        let inner = Arc::new(Inner {
            connection: connection.clone(),
            state: Mutex::new(early.map_or_else(State::default, State::after_early)),
            wake: Notify::new(),
            calls: Semaphore::new(CALLS_MAX),
            unwritten_bytes: Semaphore::new(UNWRITTEN_BYTES_MAX),
            transfers: Arc::new(Transfers::new(connection.clone())),
        });
        tokio::spawn(write_requests(inner.clone(), send));
        let ending = EndOnDrop { inner: inner.clone(), cause: "the connection's runtime has shut down".to_owned() };
        tokio::spawn(read_replies(ending, reader));
        inner
    }

    /// Returns the receiver of the reply if this request was sent together with the Hello.
    fn take_early(&self, request: &Request) -> Option<ResponseReceiver> {
        self.lock().early.take_if(|(early, _)| early == request).map(|(_, receiver)| receiver)
    }

    /// Queues a request that holds `charged` permits.
    fn enqueue(
        &self,
        request: &Request,
        on_behalf: Option<&OnBehalf<'_>>,
        charged: usize,
    ) -> Result<(u64, ResponseReceiver), CallError> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.lock();
        if state.ended.is_some() {
            drop(state);
            return Err(self.not_sent());
        }
        state.newest += 1;
        let (number, before) = (state.newest, state.out.len());
        match on_behalf {
            Some(on_behalf) => encode_forwarded(request, *on_behalf, &mut state.out, number),
            None => request.encode(&mut state.out, number),
        }
        let bytes = state.out.len() - before;
        state.unwritten.push_back(Unwritten { number, bytes, charged });
        state.waiting.insert(number, sender);
        drop(state);
        self.wake.notify_one();
        Ok((number, receiver))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn not_sent(&self) -> CallError {
        let cause = self.lock().ended.clone();
        CallError::NotSent { cause: cause.unwrap_or_else(|| "the connection has ended".to_owned()) }
    }

    /// Fails every pending call: as not sent, or as unknown if the request was handed to QUIC.
    fn end(&self, cause: &str) {
        let (sent_through, waiting) = {
            let mut state = self.lock();
            if state.ended.is_none() {
                state.ended = Some(cause.to_owned());
            }
            state.out = BytesMut::new();
            state.unwritten.clear();
            (if state.is_drained { 0 } else { state.sent_through }, std::mem::take(&mut state.waiting))
        };
        self.calls.close();
        self.unwritten_bytes.close();
        for (number, sender) in waiting {
            let cause = cause.to_owned();
            let error =
                if number <= sent_through { CallError::OutcomeUnknown { cause } } else { CallError::NotSent { cause } };
            // Sending fails if the caller has stopped waiting.
            let _sent = sender.send(Err(error));
        }
        self.wake.notify_one();
    }
}

/// Ends the connection, with a cause, when the task that reads its replies is dropped. That also
/// happens when the task's runtime shuts down. The connection makes no progress after that, and
/// callers on other runtimes must find out.
struct EndOnDrop {
    inner: Arc<Inner>,
    cause: String,
}

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.inner.end(&self.cause);
        self.inner.connection.close(RefusalCode::Protocol.code().into(), self.cause.as_bytes());
    }
}

/// Ends the connection when the node's process has died, or its certificate is revoked.
async fn end_with_node(inner: Arc<Inner>, path: Path, port: Protocol, revoked: impl Future<Output = String>) {
    tokio::select! {
        biased;
        _ = inner.connection.closed() => {}
        cause = revoked => drop(EndOnDrop { inner: inner.clone(), cause }),
        cause = path.lost(&inner.connection, port) => drop(EndOnDrop { inner: inner.clone(), cause }),
    }
}

async fn write_requests(inner: Arc<Inner>, mut stream: SendStream) {
    loop {
        let (out, charged) = {
            let mut state = inner.lock();
            if state.ended.is_some() {
                return;
            }
            state.take_piece()
        };
        if out.is_empty() {
            inner.wake.notified().await;
            // The runtime runs a woken task next, so each request would get a packet of its own.
            // If the connection is busy, the other tasks that are ready go first.
            if inner.lock().waiting.len() > 1 {
                tokio::task::yield_now().await;
            }
            continue;
        }
        inner.transfers.begin_upload(out.len());
        if let Err(error) = stream.write_chunk(out.freeze()).await {
            // After a lost connection the reader fails the pending calls, once it has read the
            // replies that have arrived.
            if !matches!(error, WriteError::ConnectionLost(_)) {
                inner.end(&explain(&inner, &error));
            }
            return;
        }
        inner.unwritten_bytes.add_permits(charged);
    }
}

async fn read_replies(mut ending: EndOnDrop, mut reader: FrameReader) {
    let inner = ending.inner.clone();
    ending.cause = loop {
        match inner.transfers.download(&mut reader).await {
            Ok(Some(frame)) => {
                let number = frame.request;
                match Response::decode(frame) {
                    Ok(Response::Error(error)) if number == DRAINED => {
                        inner.lock().is_drained = true;
                        break error.message;
                    }
                    Ok(response) => {
                        if let Some(sender) = inner.lock().waiting.remove(&number) {
                            // Sending fails if the caller has stopped waiting.
                            let _sent = sender.send(Ok(response));
                        }
                    }
                    Err(error) => break format!("the node sent an invalid reply: {error}"),
                }
            }
            Ok(None) => break "the node ended the stream".to_owned(),
            Err(FrameError::Stream(error)) => break explain(&inner, &error),
            Err(error) => break error.to_string(),
        }
    };
}

fn explain(inner: &Inner, error: &dyn std::error::Error) -> String {
    match inner.connection.close_reason() {
        Some(reason) => format!("the connection ended: {reason}"),
        None => error.to_string(),
    }
}

/// The replies to one scan. Dropping it tells the node to stop.
pub struct ScanStream {
    reader: FrameReader,
    transfers: Arc<Transfers>,
    done: bool,
}

impl ScanStream {
    /// Returns the next reply; `None` after the last one.
    ///
    /// # Errors
    /// When the node reports an error or the stream breaks. The replies so far are then incomplete.
    pub async fn next(&mut self) -> Result<Option<wire::ScanReply>, ScanError> {
        if self.done {
            return Ok(None);
        }
        let broken = |cause: String| ScanError::Broken { cause };
        let frame = self.transfers.download(&mut self.reader).await.map_err(|cause| {
            let not_taken = "the client stopped reading for too long, so the node closed the stream".to_owned();
            broken(if cause.is_reset_as_unread() { not_taken } else { cause.to_string() })
        })?;
        let frame = frame.ok_or_else(|| broken("the stream ended before the last reply".to_owned()))?;
        match frame.kind {
            kind::SCAN_REPLY => {
                let reply = wire::ScanReply::decode(frame.body).map_err(|cause| broken(cause.to_string()))?;
                self.done = reply.last;
                Ok(Some(reply))
            }
            kind::ERROR => {
                self.done = true;
                let error = wire::Error::decode(frame.body).map_err(|cause| broken(cause.to_string()))?;
                Err(ScanError::Node(error))
            }
            other => Err(broken(format!("unexpected frame kind {other} in a scan"))),
        }
    }
}
