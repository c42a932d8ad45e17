//! Detects clients that stop reading a response.
//!
//! Over HTTP/1.1, such a client blocks its connection, and the listener's write timeout detects the
//! blocked connection. Over HTTP/2, a client can stop reading one response while it reads others
//! (RFC 9113 §5.2). HTTP/2 responses are therefore sent in small parts, and each part is tracked
//! until it has been sent to the client.
//!
//! A client may leave a watch unread for any time, unless other streams wait for the memory that it holds.

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};
use protocol::sharing::{Account, Reservation, Resource, STALL_TIME_MAX};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The maximum size of a part, which is the payload of one HTTP/2 frame.
const PART_BYTES_MAX: usize = 16 << 10;

/// The responses on one connection that the client has not read yet.
#[derive(Clone, Default)]
pub(crate) struct UnreadResponses(Arc<Mutex<Responses>>);

#[derive(Default)]
struct Responses {
    /// The number of responses so far.
    count: u64,
    /// The responses that have unsent parts.
    waiting: BTreeMap<ResponseId, Waiting>,
    /// It is known after the handshake.
    account: Option<Account>,
    /// The number of watch streams so far.
    watches: u64,
    /// When the client last read a part of any of them.
    events_read_at: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ResponseId {
    number: u64,
    may_stay_unread: bool,
    has_events: bool,
}

/// The socket counts as one more response. The listener's write timeout limits its time.
const SOCKET: ResponseId = ResponseId { number: 0, may_stay_unread: true, has_events: true };

/// Bytes that the socket cannot send yet.
pub(super) struct Backlog {
    part: Part,
    memory: Option<Reservation>,
}

impl Backlog {
    pub(super) fn resize(&mut self, bytes: usize) {
        self.memory.iter_mut().for_each(|memory| memory.resize(bytes));
    }

    pub(super) fn note_progress(&mut self) {
        self.part = Part::new(Bytes::new(), SOCKET, self.part.unread.clone());
    }
}

struct Waiting {
    parts: usize,
    /// When the client last read a part, or when the first part was queued.
    since: Instant,
}

impl UnreadResponses {
    /// Starts tracking a response.
    pub(crate) fn count(&self, body: Body, may_stay_unread: bool, has_events: bool) -> Body {
        let mut responses = self.lock();
        responses.count += 1;
        Body::new(InParts {
            body,
            rest: Bytes::new(),
            id: ResponseId { number: responses.count, may_stay_unread, has_events },
            unread: self.clone(),
        })
    }

    /// Waits until the client has read nothing of some response for this long.
    pub(crate) async fn for_longer_than(&self, time_max: Duration) {
        loop {
            let now = Instant::now();
            let due = self.oldest(|id| !id.may_stay_unread).unwrap_or(now) + time_max;
            if due <= now {
                return;
            }
            sleep_until(due).await;
        }
    }

    pub(super) fn charge_to(&self, account: Account) {
        self.lock().account = Some(account);
    }

    /// Records that the connection carries events.
    pub(super) fn note_watch(&self) {
        self.lock().watches += 1;
    }

    /// Charges a backlog to the resource that fills it, so that nothing more is produced beyond that limit.
    pub(super) fn backlog(&self) -> Backlog {
        let part = Part::new(Bytes::new(), SOCKET, self.clone());
        let responses = self.lock();
        let resource = if responses.watches > 0 { Resource::Events } else { Resource::Responses };
        Backlog { part, memory: responses.account.as_ref().map(|account| account.charge(resource, 0)) }
    }

    /// Waits until the client has stopped reading, and watches wait for memory. The connection's task must poll this
    /// after each poll of the connection.
    pub(super) async fn blocking_watches(&self, account: &Account) {
        let mut was_contended = false;
        loop {
            // Only the connection's own task adds parts, so an idle connection needs neither a waker nor a timer.
            let since = poll_fn(|_| self.events_unread_since().map_or(Poll::Pending, Poll::Ready)).await;
            let is_stalled = since.elapsed() >= STALL_TIME_MAX;
            let is_contended = self.do_other_streams_wait(account);
            // A large event for many watchers makes some of them wait for a moment, so one sample is not enough.
            if is_stalled && is_contended && was_contended {
                return;
            }
            was_contended = is_contended;
            // Two samples must fit well into the stall time.
            sleep(STALL_TIME_MAX / 4).await;
        }
    }

    /// Streams take turns on a slow link, so one of them can wait for long although the client reads.
    fn events_unread_since(&self) -> Option<Instant> {
        let Responses { watches, events_read_at, .. } = *self.lock();
        let oldest = (watches > 0).then(|| self.oldest(|id| id.has_events))??;
        Some(oldest).max(events_read_at)
    }

    fn do_other_streams_wait(&self, account: &Account) -> bool {
        let has_several = self.lock().watches > 1;
        if has_several { account.is_contended(Resource::Events) } else { account.do_others_wait(Resource::Events) }
    }

    fn oldest(&self, counts: impl Fn(&ResponseId) -> bool) -> Option<Instant> {
        self.lock().waiting.iter().filter(|(id, _)| counts(id)).map(|(_, waiting)| waiting.since).min()
    }

    fn lock(&self) -> MutexGuard<'_, Responses> {
        self.0.lock()
    }
}

struct InParts {
    body: Body,
    /// The rest of the newest piece of `body`.
    rest: Bytes,
    id: ResponseId,
    unread: UnreadResponses,
}

impl HttpBody for InParts {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)).map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(bytes))) => self.rest = bytes,
                Some(Ok(Err(trailers))) => return Poll::Ready(Some(Ok(trailers))),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
        let length = self.rest.len().min(PART_BYTES_MAX);
        let bytes = self.rest.split_to(length);
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(Part::new(bytes, self.id, self.unread.clone()))))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    /// Exact only before the first part, which is when it is used for `Content-Length`.
    fn size_hint(&self) -> SizeHint {
        if self.rest.is_empty() { self.body.size_hint() } else { SizeHint::default() }
    }
}

/// A part of a response that has not been sent yet.
struct Part {
    bytes: Bytes,
    response: ResponseId,
    unread: UnreadResponses,
}

impl Part {
    fn new(bytes: Bytes, response: ResponseId, unread: UnreadResponses) -> Part {
        let since = Instant::now();
        unread.lock().waiting.entry(response).or_insert(Waiting { parts: 0, since }).parts += 1;
        Part { bytes, response, unread }
    }
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        let mut responses = self.unread.lock();
        let now = Instant::now();
        if self.response.has_events {
            responses.events_read_at = Some(now);
        }
        let waiting = responses.waiting.get_mut(&self.response).expect("an answer waits as long as its parts");
        (waiting.parts, waiting.since) = (waiting.parts - 1, now);
        if waiting.parts == 0 {
            responses.waiting.remove(&self.response);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use protocol::sharing::{Ledger, Plan, Source};

    #[test]
    fn a_client_that_reads_any_of_its_watches_has_not_stalled() {
        let unread = UnreadResponses::default();
        unread.note_watch();
        let part = |number| Part::new(Bytes::new(), ResponseId { number, ..SOCKET }, unread.clone());
        let (_waiting, read) = (part(1), part(2));
        let since = unread.events_unread_since();
        while Some(Instant::now()) == since {}
        drop(read);
        assert!(unread.events_unread_since() > since);
    }

    #[test]
    fn the_watches_of_one_stream_do_not_block_each_other() {
        for (streams, waiting_port, blocks) in [(1, 1, false), (1, 2, true), (2, 1, true)] {
            let ledger = Ledger::new(Plan::of(1 << 30).with_limit(Resource::Events, 1 << 20), ());
            let account = |port| ledger.account(Some(&Source::new(None, Some(([10, 0, 0, 1], port).into())))).clone();
            let _held = account(1).charge(Resource::Events, 2 << 20);
            let waiter = account(waiting_port);
            let mut waiting = Box::pin(waiter.take(Resource::Events, 1 << 20));
            assert!(waiting.as_mut().now_or_never().is_none());
            let unread = UnreadResponses::default();
            (0..streams).for_each(|_| unread.note_watch());
            assert_eq!(unread.do_other_streams_wait(&account(1)), blocks, "{streams} streams, port {waiting_port}");
        }
    }

    #[tokio::test]
    async fn a_client_that_takes_a_part_now_and_then_is_not_slow() {
        let unread = UnreadResponses::default();
        let mut body = unread.count(vec![7; PART_BYTES_MAX + 1].into(), false, false);
        assert_eq!((body.size_hint().exact(), unread.oldest(|_| true)), (Some(PART_BYTES_MAX as u64 + 1), None));
        let mut next = async || {
            let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
            (frame.unwrap().unwrap().into_data().unwrap(), body.is_end_stream())
        };
        let (first, second) = (next().await, next().await);
        assert_eq!((first.0.len(), first.1, second.0.len(), second.1), (PART_BYTES_MAX, false, 1, true));
        let before = Instant::now();
        assert!(unread.oldest(|_| true).unwrap() <= before);
        drop(first);
        assert!(unread.oldest(|_| true).unwrap() >= before);
        drop(second);
        assert_eq!(unread.oldest(|_| true), None);
    }
}
