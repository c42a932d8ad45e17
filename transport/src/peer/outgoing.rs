//! The dialling half of a peer link: queues, the connection, and reconnecting.
//!
//! Each peer has a task that repeats these steps: it dials, exchanges Hello, opens the two streams,
//! and waits for the connection to end. Each stream has a task that empties the stream's queue.
//! This task takes all queued messages, up to [`WRITE_BYTES`], and hands them to QUIC together. The
//! next batch accumulates during that write. So batches grow with load, and no timer delays a
//! single message.

use crate::peer::dialler::{Dialled, Dialler};
use crate::peer::quality::Quality;
use crate::peer::{Inbound, PeerLimits, SendError, Shared, kind};
use crate::quic::Endpoint;
use crate::quic::error::{ConnectError, Refusal, RefusalCode};
use crate::quic::frame::put_frame;
use crate::quic::log_limit::LogLimit;
use crate::quic::path::{Path, PathOrder};
use crate::quic::tls::{self, Negotiated};
use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use protocol::PeerResponse;
use protocol::convert;
use protocol::proto::peer as wire;
use protocol::proto::replica::{ReplicaMessage, replica_message};
use quinn::{Connection, SendStream};
use raft::{Body, Entry, LogPosition, Message, NodeId};
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tracing::{info, warn};

/// The maximum number of bytes in one write to QUIC, except for a single larger message.
const WRITE_BYTES: usize = 256 << 10;

/// A dial runs for at least this long before a new dial may replace it.
const DIAL_TIME_MIN: Duration = Duration::from_millis(250);

/// A link is probed after these numbers of ticks without a message. After that, QUIC's keep-alives
/// serve as probes.
const PROBED_TICKS: [u32; 3] = [2, 4, 8];
const PROBE_TICK: Duration = Duration::from_millis(60);
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How often a link on a fallback path tries its preferred path. The interval doubles if that path fails again
/// within the longest interval.
const RETURN_INTERVAL_MIN: Duration = Duration::from_secs(2);
const RETURN_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The sending side of the link to one peer.
pub(crate) struct Outgoing {
    peer: NodeId,
    address: String,
    /// The address that the peer has announced, if it differs from `address`.
    announced: Mutex<Option<String>>,
    /// The address at which the latest dial has succeeded, or the reason why that dial has failed.
    last_dial: Mutex<Option<Result<String, String>>>,
    control: SendQueue,
    bulk: SendQueue,
    open: AtomicBool,
    stop: Notify,
    /// The peer has connected to this node, so a new dial would reach it.
    pub(crate) peer_is_up: Notify,
    negotiated: Mutex<Option<Negotiated>>,
    pub(crate) quality: Quality,
}

struct SendQueue {
    queue: Mutex<Queue>,
    wake: Notify,
}

/// A message that waits to be sent.
pub(crate) enum Queued {
    /// A message of Raft, and the signed vote that goes with it, which is usually empty.
    Raft(Message, Bytes),
    Replica(ReplicaMessage),
}

impl Queued {
    fn weight(&self) -> usize {
        match self {
            Queued::Raft(message, signed_vote) => convert::weight(message) + signed_vote.len(),
            Queued::Replica(message) => message.encoded_len(),
        }
    }

    fn last_entry(&self) -> Option<LogPosition> {
        let Queued::Raft(Message { body: Body::Append { entries, .. }, .. }, _) = self else { return None };
        entries.last().map(Entry::position)
    }

    fn encode(self, out: &mut BytesMut) {
        match self {
            Queued::Raft(message, signed_vote) => {
                put_frame(out, kind::MESSAGE, 0, &wire::Message { signed_vote, ..convert::to_wire(message) });
            }
            Queued::Replica(message) => put_frame(out, kind::REPLICA_MESSAGE, 0, &message),
        }
    }
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<Queued>,
    bytes: usize,
    open: bool,
    /// The last log entry that was queued on this stream since it opened.
    last_entry: Option<LogPosition>,
}

impl SendQueue {
    fn new() -> SendQueue {
        SendQueue { queue: Mutex::default(), wake: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    fn set_open(&self, open: bool) -> usize {
        let mut queue = self.lock();
        queue.open = open;
        queue.bytes = 0;
        queue.last_entry = None;
        std::mem::take(&mut queue.messages).len()
    }

    /// Encodes queued messages into `out`, up to [`WRITE_BYTES`]. Returns their number.
    fn take(&self, batch: &mut Vec<Queued>, out: &mut BytesMut) -> usize {
        {
            let mut queue = self.lock();
            let mut bytes = 0;
            while bytes < WRITE_BYTES {
                let Some(queued) = queue.messages.pop_front() else { break };
                bytes += queued.weight();
                batch.push(queued);
            }
            queue.bytes = queue.bytes.saturating_sub(bytes);
        }
        let count = batch.len();
        // Encoding copies megabytes, so it happens outside the lock that senders need.
        batch.drain(..).for_each(|queued| queued.encode(out));
        count
    }
}

impl Outgoing {
    pub(crate) fn new(peer: NodeId, address: String) -> Outgoing {
        Outgoing {
            peer,
            address,
            announced: Mutex::default(),
            last_dial: Mutex::default(),
            control: SendQueue::new(),
            bulk: SendQueue::new(),
            open: AtomicBool::new(false),
            stop: Notify::new(),
            peer_is_up: Notify::new(),
            negotiated: Mutex::new(None),
            quality: Quality::new(),
        }
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Returns the address at which the peer was last reached, or else the address to dial first.
    pub(crate) fn address_in_use(&self) -> String {
        self.last_dial.lock().clone().and_then(Result::ok).unwrap_or_else(|| self.address.clone())
    }

    pub(crate) fn dial_error(&self) -> Option<String> {
        self.last_dial.lock().clone()?.err()
    }

    /// Sets the address that the peer announces on its own connection.
    pub(crate) fn set_announced(&self, address: Option<&str>) {
        *self.announced.lock() = address.filter(|address| *address != self.address).map(str::to_owned);
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        self.bulk.lock().bytes
    }

    pub(crate) fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire)
    }

    pub(crate) fn negotiated(&self) -> Option<Negotiated> {
        self.negotiated.lock().clone()
    }

    pub(crate) fn stop(&self) {
        self.stop.notify_one();
    }

    pub(crate) fn push(&self, queued: Queued, limits: &PeerLimits) -> Result<(), SendError> {
        let to = self.peer;
        let target = self.queue_of(&queued);
        let weight = queued.weight();
        {
            let mut queue = target.lock();
            if !queue.open {
                return Err(SendError::NotConnected { to });
            }
            let too_many = queue.messages.len() >= limits.queue_messages_max;
            let too_much = queue.bytes + weight > limits.queue_bytes_max && !queue.messages.is_empty();
            if too_many || too_much {
                return Err(SendError::Full { to });
            }
            queue.bytes += weight;
            queue.last_entry = queued.last_entry().or(queue.last_entry);
            queue.messages.push_back(queued);
        }
        target.wake.notify_one();
        Ok(())
    }

    /// Selects the stream. Entries go on the bulk stream. So does the leader's probe for whether
    /// they have arrived, which must not overtake them: an append without entries and without a
    /// read round, directly after the last entry. A heartbeat looks the same only when everything
    /// is acknowledged, and then nothing delays it on the bulk stream.
    fn queue_of(&self, queued: &Queued) -> &SendQueue {
        let message = match queued {
            Queued::Raft(message, _) => message,
            Queued::Replica(ReplicaMessage { body: Some(replica_message::Body::Writes(_)), .. }) => return &self.bulk,
            Queued::Replica(_) => return &self.control,
        };
        let Body::Append { previous, read_round, entries, .. } = &message.body else { return &self.control };
        let is_probe = || *read_round == 0 && self.bulk.lock().last_entry == Some(*previous);
        if !entries.is_empty() || is_probe() { &self.bulk } else { &self.control }
    }

    fn open(&self, negotiated: Negotiated) {
        *self.negotiated.lock() = Some(negotiated);
        self.control.set_open(true);
        self.bulk.set_open(true);
        self.open.store(true, Ordering::Release);
    }

    /// Closes both streams. Returns the number of messages lost.
    fn close(&self) -> usize {
        self.open.store(false, Ordering::Release);
        *self.negotiated.lock() = None;
        self.control.set_open(false) + self.bulk.set_open(false)
    }
}

/// Keeps the link to one peer connected until it is stopped. Reports no event when it is stopped.
pub(crate) async fn run(link: Arc<Outgoing>, shared: Arc<Shared>, endpoint: Endpoint, config: quinn::ClientConfig) {
    tokio::select! {
        () = link.stop.notified() => {}
        () = run_until_stopped(&link, &shared, &endpoint, &config) => {}
    }
    link.close();
    shared.reception.send_if_modified(|reception| reception.forget(link.peer));
}

async fn run_until_stopped(link: &Outgoing, shared: &Shared, endpoint: &Endpoint, config: &quinn::ClientConfig) {
    let mut backoff = Backoff::new();
    let log = LogLimit::new();
    let mut last_error = String::new();
    let mut is_replacement = false;
    let mut return_interval = RETURN_INTERVAL_MIN;
    let dialler = Dialler { peer: link.peer, shared, endpoint, config, order: shared.order };
    loop {
        let announced = link.announced.lock().clone().filter(|_| !shared.is_leading.load(Ordering::Relaxed));
        // Neither the backoff nor QUIC's growing retry intervals should keep a restarted peer
        // waiting.
        let mut redial = pin!(async { tokio::join!(link.peer_is_up.notified(), tokio::time::sleep(DIAL_TIME_MIN)) });
        let dialled = tokio::select! {
            dialled = dialler.dial_either(&link.address, announced) => dialled,
            // A dial is not replaced twice in a row, or distant peers could keep replacing each
            // other's dials.
            _ = &mut redial, if !std::mem::take(&mut is_replacement) => {
                is_replacement = true;
                continue;
            }
        };
        let response = match &dialled {
            Ok(dialled) => Some(dialled.response),
            Err(ConnectError::Refused { code: RefusalCode::WrongNode, .. }) => Some(PeerResponse::Refused),
            // Other errors say nothing about membership.
            Err(_) => None,
        };
        shared.reception.send_if_modified(|reception| response.is_some_and(|it| reception.record(link.peer, it)));
        match dialled {
            Ok(mut dialled) => {
                *link.last_dial.lock() = Some(Ok(dialled.address.clone()));
                backoff.reset();
                last_error.clear();
                let mut returned_at = None;
                loop {
                    let replacement = serve(link, dialler, &dialled, return_interval).await;
                    if replacement.as_ref().is_some_and(|next| !dialler.is_fallback(&next.path)) {
                        returned_at = Some(Instant::now());
                    } else if returned_at.take().is_some_and(|at| at.elapsed() < RETURN_INTERVAL_MAX) {
                        return_interval = RETURN_INTERVAL_MAX.min(2 * return_interval);
                    } else {
                        return_interval = RETURN_INTERVAL_MIN;
                    }
                    let Some(next) = replacement else { break };
                    dialled = next;
                }
            }
            Err(error) => {
                let text = error.to_string();
                // Logs the same cause only once: a node that is down for a day would fill the log.
                if text != last_error && log.admit().is_some() {
                    warn!(node = %shared.id, peer = %link.peer, error = text, "cannot connect to peer");
                }
                *link.last_dial.lock() = Some(Err(text.clone()));
                last_error = text;
                if error.is_permission() {
                    backoff.use_longest();
                }
            }
        }
        let _is_up = tokio::time::timeout(backoff.next(), redial).await;
    }
}

/// Runs the streams of one connection until it ends. Returns the connection on another path that replaces it.
async fn serve(link: &Outgoing, dialler: Dialler<'_>, dialled: &Dialled, return_interval: Duration) -> Option<Dialled> {
    let Dialled { connection, path, address, .. } = dialled;
    let shared = dialler.shared;
    info!(node = %shared.id, peer = %link.peer, address, over_tcp = path.is_tunnel(), "connected to peer");
    let streams =
        async { Ok::<_, quinn::ConnectionError>((connection.open_uni().await?, connection.open_uni().await?)) };
    let (control, bulk) = streams.await.ok()?;
    // The control stream is sent first whenever both streams have data. The call fails only for a
    // closed stream, and then its writes report the error.
    let _priority = control.set_priority(1);
    let peer = tls::identity_of(connection).expect("checked when the connection was greeted");
    link.open(tls::negotiated(connection, &peer));
    shared.counters.connects.fetch_add(1, Ordering::Relaxed);
    (shared.handler)(Inbound::Connected(link.peer));
    let is_fallback = dialler.is_fallback(path);
    let may_fall_back = !is_fallback && dialler.order == PathOrder::UdpFirst;
    let mut replacement = None;
    let cause = tokio::select! {
        cause = connection.closed() => cause.to_string(),
        cause = shared.credentials.until_refused(connection) => cause,
        cause = path.lost(connection, tls::Protocol::Peer) => cause,
        never = probe_when_quiet(connection, path) => never,
        never = link.quality.measure(connection, path.is_tunnel()) => never,
        preferred = dial_preferred_path(dialler, address, return_interval), if is_fallback => {
            replacement = Some(preferred);
            "the preferred path works again".to_owned()
        }
        tunnel = dial_tunnel_if_unusable(link, dialler, address), if may_fall_back => {
            replacement = Some(tunnel);
            "UDP loses too many packets".to_owned()
        }
        cause = write_queue(&link.control, control, shared) => cause,
        cause = write_queue(&link.bulk, bulk, shared) => cause,
    };
    let lost = link.close();
    link.quality.on_disconnect();
    shared.counters.lost.fetch_add(lost as u64, Ordering::Relaxed);
    Refusal::new(RefusalCode::Done, cause.as_str()).close(connection);
    info!(node = %shared.id, peer = %link.peer, cause, lost, "connection to peer ended");
    (shared.handler)(Inbound::Disconnected(link.peer));
    replacement
}

async fn dial_preferred_path(dialler: Dialler<'_>, address: &str, interval: Duration) -> Dialled {
    let dialler = Dialler { order: dialler.order.without_fallback(), ..dialler };
    loop {
        tokio::time::sleep(interval).await;
        if let Ok(dialled) = dialler.dial(address).await {
            return dialled;
        }
    }
}

/// A connection never times out while some packets get through, such as the small ones.
async fn dial_tunnel_if_unusable(link: &Outgoing, dialler: Dialler<'_>, address: &str) -> Dialled {
    let dialler = Dialler { order: PathOrder::TcpOnly, ..dialler };
    loop {
        link.quality.until_unusable().await;
        if let Ok(dialled) = dialler.dial(address).await {
            return dialled;
        }
    }
}

/// Probes an idle connection. A follower sends only in response to its leader, so without probes it
/// would not notice that the leader's port has closed.
async fn probe_when_quiet(connection: &Connection, path: &Path) -> ! {
    let Path::Udp(Endpoint { socket, .. }) = path else { std::future::pending().await };
    let (mut frames, mut quiet_ticks) = (0, 0_u32);
    loop {
        tokio::time::sleep(PROBE_TICK).await;
        let before = std::mem::replace(&mut frames, connection.stats().frame_tx.stream);
        quiet_ticks = if frames == before { quiet_ticks.saturating_add(1) } else { 0 };
        if PROBED_TICKS.contains(&quiet_ticks) {
            socket.probe(connection.remote_address());
        }
    }
}

async fn write_queue(queue: &SendQueue, mut stream: SendStream, shared: &Shared) -> String {
    let mut batch = Vec::new();
    loop {
        let mut out = BytesMut::new();
        let count = queue.take(&mut batch, &mut out);
        if count == 0 {
            queue.wake.notified().await;
            continue;
        }
        let bytes = out.len() as u64;
        if let Err(error) = stream.write_chunk(out.freeze()).await {
            shared.counters.lost.fetch_add(count as u64, Ordering::Relaxed);
            return error.to_string();
        }
        shared.counters.sent.fetch_add(count as u64, Ordering::Relaxed);
        shared.counters.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Delays between dials, doubled from 20 ms to 1 s. Each is shortened by up to half at random, so
/// that nodes do not dial in lockstep.
struct Backoff {
    current: Duration,
}

impl Backoff {
    fn new() -> Backoff {
        Backoff { current: BACKOFF_MIN }
    }

    fn reset(&mut self) {
        self.current = BACKOFF_MIN;
    }

    fn use_longest(&mut self) {
        self.current = BACKOFF_MAX;
    }

    fn next(&mut self) -> Duration {
        let chosen = self.current;
        self.current = (self.current * 2).min(BACKOFF_MAX);
        chosen.mul_f64(rand::random_range(0.5..=1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use raft::{EntryKind, LogIndex, Term};

    fn append(payload_bytes: usize) -> Message {
        let entry = Entry {
            term: Term(1),
            index: LogIndex(1),
            kind: EntryKind::Command,
            payload: Bytes::from(vec![0; payload_bytes]),
        };
        let body =
            Body::Append { previous: LogPosition::default(), commit: LogIndex(0), read_round: 0, entries: vec![entry] };
        Message::new(Term(1), body)
    }

    fn open_link() -> Outgoing {
        let link = Outgoing::new(NodeId(2), String::new());
        link.control.set_open(true);
        link.bulk.set_open(true);
        link
    }

    const LIMITS: PeerLimits =
        PeerLimits { queue_messages_max: 3, queue_bytes_max: 1000, inbound_bytes_max: 0, frame_bytes_max: 0 };

    #[test]
    fn queue_is_bounded_in_messages() {
        let link = open_link();
        let small = Message::new(Term(1), Body::TimeoutNow);
        for _ in 0..3 {
            link.push(Queued::Raft(small.clone(), Bytes::new()), &LIMITS).unwrap();
        }
        assert_eq!(link.push(Queued::Raft(small, Bytes::new()), &LIMITS), Err(SendError::Full { to: NodeId(2) }));
        link.push(Queued::Raft(append(10), Bytes::new()), &LIMITS).expect("the other stream has its own queue");
    }

    #[test]
    fn queue_is_bounded_in_bytes_but_takes_one_message_of_any_size() {
        let link = open_link();
        link.push(Queued::Raft(append(5000), Bytes::new()), &LIMITS).unwrap();
        assert_eq!(link.push(Queued::Raft(append(1), Bytes::new()), &LIMITS), Err(SendError::Full { to: NodeId(2) }));
        let mut out = BytesMut::new();
        assert_eq!(link.bulk.take(&mut Vec::new(), &mut out), 1);
        link.push(Queued::Raft(append(1), Bytes::new()), &LIMITS).unwrap();
    }

    #[test]
    fn a_probe_stays_behind_its_entries_and_a_heartbeat_does_not() {
        let link = open_link();
        let empty = |index, read_round| {
            let previous = LogPosition { term: Term(1), index: LogIndex(index) };
            Message::new(Term(1), Body::Append { previous, commit: LogIndex(0), read_round, entries: Vec::new() })
        };
        let waiting = || (link.control.lock().messages.len(), link.bulk.lock().messages.len());
        link.push(Queued::Raft(empty(1, 0), Bytes::new()), &LIMITS).unwrap();
        assert_eq!(waiting(), (1, 0), "no entry was sent yet");
        link.push(Queued::Raft(append(10), Bytes::new()), &LIMITS).unwrap();
        link.push(Queued::Raft(empty(0, 0), Bytes::new()), &LIMITS).unwrap();
        link.push(Queued::Raft(empty(1, 7), Bytes::new()), &LIMITS).unwrap();
        assert_eq!(waiting(), (3, 1), "heartbeats pass the entry");
        link.push(Queued::Raft(empty(1, 0), Bytes::new()), &LIMITS).unwrap();
        assert_eq!(waiting(), (3, 2));
    }

    #[test]
    fn no_message_is_queued_for_a_disconnected_peer() {
        let link = Outgoing::new(NodeId(2), String::new());
        assert_eq!(
            link.push(Queued::Raft(append(1), Bytes::new()), &LIMITS),
            Err(SendError::NotConnected { to: NodeId(2) })
        );
        let link = open_link();
        link.push(Queued::Raft(append(1), Bytes::new()), &LIMITS).unwrap();
        assert_eq!(link.close(), 1);
        assert_eq!(
            link.push(Queued::Raft(append(1), Bytes::new()), &LIMITS),
            Err(SendError::NotConnected { to: NodeId(2) })
        );
    }

    #[test]
    fn backoff_grows_to_a_second_and_no_further() {
        let mut backoff = Backoff::new();
        assert!(backoff.next() <= BACKOFF_MIN);
        for _ in 0..20 {
            assert!(backoff.next() <= BACKOFF_MAX);
        }
        assert!(backoff.next() >= BACKOFF_MAX / 2);
        backoff.reset();
        assert!(backoff.next() <= BACKOFF_MIN);
    }
}
