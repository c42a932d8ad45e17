//! The responses of a watch stream that wait for the connection.
//!
//! Adjacent responses with events of the same watch are joined while they wait. etcd's Go client
//! passes each response through several goroutines. In a busy program it therefore handles only a
//! few hundred responses per second, however many events they contain.

use super::response::{Framing, Response};
use futures_util::Stream;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tonic::Status;

/// The outbox accepts no further response while it holds this much.
const BYTES_MAX: usize = 128 << 10;
/// The memory that a response takes in addition to its encoded size.
const RESPONSE_BYTES: usize = 512;

/// The sending side. Only one sender at a time may wait in each of its methods.
#[derive(Clone)]
pub(super) struct Outbox(Arc<Mutex<Queue>>);

/// The responses in order. Dropping this stream closes the outbox.
pub(super) struct Responses(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    /// Each response with its size.
    responses: VecDeque<(Response, usize)>,
    bytes: usize,
    joined_bytes_max: usize,
    /// The error that follows the responses.
    end: Option<Status>,
    is_closed: bool,
    on_response: Option<Waker>,
    on_capacity: Option<Waker>,
    on_close: Option<Waker>,
}

/// Creates an outbox that joins responses up to this size.
pub(super) fn new(joined_bytes_max: usize) -> (Outbox, Responses) {
    let queue = Arc::new(Mutex::new(Queue { joined_bytes_max, ..Queue::default() }));
    (Outbox(queue.clone()), Responses(queue))
}

impl Outbox {
    /// Waits for capacity, and adds a response. After the outbox was closed, this never completes.
    pub(super) async fn send(&self, response: Response) {
        let mut response = Some(response);
        poll_fn(|context| {
            let queue = &mut *self.0.lock();
            if queue.is_closed {
                return Poll::Pending;
            }
            if queue.bytes >= BYTES_MAX {
                queue.on_capacity = Some(context.waker().clone());
                return Poll::Pending;
            }
            queue.on_capacity = None;
            queue.push(response.take().expect("a future is not polled after it has completed"));
            wake(&mut queue.on_response);
            Poll::Ready(())
        })
        .await;
    }

    /// Closes the outbox. The error follows the responses that it already has.
    pub(super) fn end(&self, error: Status) {
        let mut queue = self.0.lock();
        if !queue.is_closed {
            queue.end = Some(error);
            queue.close();
        }
    }

    /// Waits until the outbox is closed.
    pub(super) async fn closed(&self) {
        poll_fn(|context| {
            let mut queue = self.0.lock();
            queue.on_close = Some(context.waker().clone());
            if queue.is_closed { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl Queue {
    fn push(&mut self, mut response: Response) {
        let bytes = response.encoded_len() + response.unsent_bytes() + RESPONSE_BYTES;
        self.bytes += bytes;
        match self.responses.back_mut() {
            Some((last, joined)) if may_join(last, &response) && *joined + bytes <= self.joined_bytes_max => {
                last.head.header = response.head.header;
                last.events.append(&mut response.events);
                *joined += bytes;
            }
            Some(_) | None => self.responses.push_back((response, bytes)),
        }
    }

    fn close(&mut self) {
        self.is_closed = true;
        wake(&mut self.on_close);
        wake(&mut self.on_response);
    }
}

impl Stream for Responses {
    type Item = Result<Response, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut queue = self.0.lock();
        let Some((response, bytes)) = queue.responses.pop_front() else {
            if queue.is_closed {
                return Poll::Ready(queue.end.take().map(Err));
            }
            queue.on_response = Some(context.waker().clone());
            return Poll::Pending;
        };
        queue.bytes -= bytes;
        queue.on_capacity.iter().for_each(Waker::wake_by_ref);
        Poll::Ready(Some(Ok(response)))
    }
}

impl Drop for Responses {
    fn drop(&mut self) {
        self.0.lock().close();
    }
}

fn wake(waker: &mut Option<Waker>) {
    waker.take().into_iter().for_each(Waker::wake);
}

/// Whether both responses have events of the same watch, and end with a complete revision.
fn may_join(first: &Response, second: &Response) -> bool {
    first.head.watch_id == second.head.watch_id
        && [first, second].iter().all(|it| !it.events.is_empty() && !it.head.fragment && it.framing == Framing::Whole)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::etcd::watch::response::Event;
    use crate::node::watch_event::SharedEvent;
    use etcd_api::etcdserverpb::{ResponseHeader, WatchResponse};
    use futures_util::{FutureExt, StreamExt};
    use protocol::proto::client as wire;
    use std::pin::pin;

    /// A response's watch ID, its revision, the revisions of its events, and whether it is a fragment.
    type Summary = (i64, i64, Vec<u64>, bool);

    fn response((watch_id, revision, revisions, fragment): Summary) -> Response {
        let kv = |mod_revision| Some(wire::KeyValue { mod_revision, ..wire::KeyValue::default() });
        let shared = |revision| SharedEvent::new(wire::WatchEvent { kv: kv(revision), ..Default::default() }).0;
        let events =
            revisions.into_iter().map(|it| Event { shared: shared(it), with_previous: false, memory: None }).collect();
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        Response {
            head: WatchResponse { header, watch_id, fragment, ..WatchResponse::default() },
            events,
            ..Response::default()
        }
    }

    fn summary(Response { head, events, .. }: Response) -> Summary {
        let revisions = events.iter().map(|event| event.shared.revision()).collect();
        (head.watch_id, head.header.unwrap().revision, revisions, head.fragment)
    }

    fn whole(watch_id: i64, revision: i64, revisions: &[u64]) -> Summary {
        (watch_id, revision, revisions.to_vec(), false)
    }

    fn join(queued: &[Summary], bytes_max: usize) -> Vec<Summary> {
        let (outbox, mut joined) = new(bytes_max);
        queued.iter().for_each(|queued| outbox.send(response(queued.clone())).now_or_never().unwrap());
        std::iter::from_fn(|| joined.next().now_or_never()).map(|it| summary(it.unwrap().unwrap())).collect()
    }

    #[test]
    fn adjacent_events_of_one_watch_are_joined_under_the_last_header() {
        let queued = [whole(1, 2, &[2]), whole(1, 5, &[3, 4]), whole(2, 2, &[2]), whole(1, 6, &[6])];
        assert_eq!(join(&queued, 10_000), [whole(1, 5, &[2, 3, 4]), queued[2].clone(), queued[3].clone()]);
    }

    #[test]
    fn fragments_and_progress_notifications_stay_as_they_are() {
        let queued = [whole(1, 2, &[2]), (1, 3, vec![3], true), whole(1, 3, &[3]), whole(1, 4, &[]), whole(1, 5, &[5])];
        assert_eq!(join(&queued, 10_000), queued);
    }

    #[test]
    fn a_joined_response_stays_within_the_limit() {
        let queued = [whole(1, 2, &[2]), whole(1, 3, &[3]), whole(1, 4, &[4])];
        let two = 2 * (response(queued[0].clone()).encoded_len() + RESPONSE_BYTES);
        assert_eq!(join(&queued, two), [whole(1, 3, &[2, 3]), queued[2].clone()]);
    }

    #[test]
    fn a_full_outbox_accepts_the_next_response_when_its_client_has_read() {
        let (outbox, mut responses) = new(0);
        let send = || outbox.send(response(whole(1, 2, &[2])));
        let mut read_all = || std::iter::from_fn(|| responses.next().now_or_never()).count();
        let accepted = std::iter::from_fn(|| send().now_or_never()).count();
        assert!((2..=BYTES_MAX / RESPONSE_BYTES).contains(&accepted));
        let mut waiting = pin!(send());
        assert!(waiting.as_mut().now_or_never().is_none());
        assert_eq!(read_all(), accepted);
        assert!(waiting.now_or_never().is_some());
        assert_eq!(read_all(), 1);
    }

    #[test]
    fn a_previous_value_that_only_another_watcher_wants_fills_the_outbox_too() {
        let (outbox, _responses) = new(0);
        let previous = Some(wire::KeyValue { value: vec![0; BYTES_MAX].into(), ..wire::KeyValue::default() });
        let (shared, _) = SharedEvent::new(wire::WatchEvent { previous, ..Default::default() });
        let events = || vec![Event { shared: shared.clone(), with_previous: false, memory: None }];
        let send = || outbox.send(Response { events: events(), ..Response::default() }).now_or_never();
        assert_eq!(std::iter::from_fn(send).count(), 1);
    }

    #[test]
    fn the_first_error_follows_the_queued_responses_and_nothing_follows_it() {
        let (outbox, responses) = new(0);
        outbox.send(response(whole(1, 2, &[2]))).now_or_never().unwrap();
        ["first", "second"].into_iter().for_each(|text| outbox.end(Status::internal(text)));
        assert!(
            outbox.send(response(whole(1, 3, &[3]))).now_or_never().is_none()
                && outbox.closed().now_or_never().is_some()
        );
        let items: Vec<_> = responses
            .map(|it| it.map(summary).map_err(|end| end.message().to_owned()))
            .collect()
            .now_or_never()
            .unwrap();
        assert_eq!(items, [Ok(whole(1, 2, &[2])), Err("first".to_owned())]);
    }
}
