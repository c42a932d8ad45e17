//! Detects clients that stop reading a response.
//!
//! Over HTTP/1.1, such a client blocks its connection, and the listener's write timeout detects the
//! blocked connection. Over HTTP/2, a client can stop reading one response while it reads others
//! (RFC 9113 §5.2). HTTP/2 responses are therefore sent in small parts, and each part is tracked
//! until it has been sent to the client.

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The maximum size of a part, which is the payload of one HTTP/2 frame.
const PART_BYTES_MAX: usize = 16 << 10;

/// The responses on one connection that the client has not read yet.
#[derive(Clone, Default)]
pub(crate) struct UnreadResponses(Arc<Mutex<Responses>>);

#[derive(Default)]
struct Responses {
    /// The number of responses so far.
    count: u64,
    /// The responses that have unsent parts, by sequence number.
    waiting: BTreeMap<u64, Waiting>,
}

struct Waiting {
    parts: usize,
    /// When the client last read a part, or when the first part was queued.
    since: Instant,
}

impl UnreadResponses {
    /// Starts tracking a response.
    pub(crate) fn count(&self, body: Body) -> Body {
        let mut responses = self.lock();
        responses.count += 1;
        Body::new(InParts { body, rest: Bytes::new(), number: responses.count, unread: self.clone() })
    }

    /// Waits until the client has read nothing of some response for this long.
    pub(crate) async fn for_longer_than(&self, time_max: Duration) {
        loop {
            let now = Instant::now();
            let due = self.oldest().unwrap_or(now) + time_max;
            if due <= now {
                return;
            }
            sleep_until(due).await;
        }
    }

    fn oldest(&self) -> Option<Instant> {
        self.lock().waiting.values().map(|waiting| waiting.since).min()
    }

    fn lock(&self) -> MutexGuard<'_, Responses> {
        self.0.lock()
    }
}

struct InParts {
    body: Body,
    /// The rest of the newest piece of `body`.
    rest: Bytes,
    number: u64,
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
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(Part::new(bytes, self.number, self.unread.clone()))))))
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
    response: u64,
    unread: UnreadResponses,
}

impl Part {
    fn new(bytes: Bytes, response: u64, unread: UnreadResponses) -> Part {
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
        let waiting = responses.waiting.get_mut(&self.response).expect("an answer waits as long as its parts");
        (waiting.parts, waiting.since) = (waiting.parts - 1, Instant::now());
        if waiting.parts == 0 {
            responses.waiting.remove(&self.response);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_that_takes_a_part_now_and_then_is_not_slow() {
        let unread = UnreadResponses::default();
        let mut body = unread.count(vec![7; PART_BYTES_MAX + 1].into());
        assert_eq!((body.size_hint().exact(), unread.oldest()), (Some(PART_BYTES_MAX as u64 + 1), None));
        let mut next = async || {
            let frame = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
            (frame.unwrap().unwrap().into_data().unwrap(), body.is_end_stream())
        };
        let (first, second) = (next().await, next().await);
        assert_eq!((first.0.len(), first.1, second.0.len(), second.1), (PART_BYTES_MAX, false, 1, true));
        let before = Instant::now();
        assert!(unread.oldest().unwrap() <= before);
        drop(first);
        assert!(unread.oldest().unwrap() >= before);
        drop(second);
        assert_eq!(unread.oldest(), None);
    }
}
