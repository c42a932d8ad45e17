//! Joins the responses of a watch that are waiting to be sent.
//!
//! etcd's Go client passes each response through several goroutines. In a busy program it therefore
//! handles only a few hundred responses per second, however many events they contain.

use etcd_api::etcdserverpb::WatchResponse;
use futures_util::stream::{Stream, poll_fn};
use prost::Message;
use std::task::{Poll, ready};
use tokio::sync::mpsc::Receiver;
use tonic::Status;

type Item = Result<WatchResponse, Status>;

/// Returns the queued responses in order. Adjacent responses with events of the same watch become
/// one response of at most `bytes_max` bytes. Nothing is delayed in order to be joined.
pub(super) fn joined(mut queue: Receiver<Item>, bytes_max: usize) -> impl Stream<Item = Item> {
    let mut following = None;
    poll_fn(move |context| {
        let first = match following.take() {
            Some(first) => Some(first),
            None => ready!(queue.poll_recv(context)),
        };
        let mut response = match first {
            Some(Ok(response)) if has_whole_events(&response) => response,
            other => return Poll::Ready(other),
        };
        let mut bytes = response.encoded_len();
        while let Ok(next) = queue.try_recv() {
            bytes += next.as_ref().map_or(0, Message::encoded_len);
            match next {
                Ok(mut next) if has_whole_events(&next) && next.watch_id == response.watch_id && bytes <= bytes_max => {
                    response.header = next.header;
                    response.events.append(&mut next.events);
                }
                other => {
                    following = Some(other);
                    break;
                }
            }
        }
        Poll::Ready(Some(Ok(response)))
    })
}

/// Whether a response has events, and its last revision is complete.
fn has_whole_events(response: &WatchResponse) -> bool {
    !response.events.is_empty() && !response.fragment
}

#[cfg(test)]
mod tests {
    use super::*;
    use etcd_api::etcdserverpb::ResponseHeader;
    use etcd_api::mvccpb::{Event, KeyValue};
    use futures_util::StreamExt;

    /// A response of a watch at `revision`, with one event for each of `revisions`.
    fn response(watch_id: i64, revision: i64, revisions: &[i64]) -> WatchResponse {
        let kv = |mod_revision: &i64| KeyValue { mod_revision: *mod_revision, ..KeyValue::default() };
        let events = revisions.iter().map(|revision| Event { kv: Some(kv(revision)), ..Event::default() }).collect();
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        WatchResponse { header, watch_id, events, ..WatchResponse::default() }
    }

    async fn join(responses: &[WatchResponse], bytes_max: usize) -> Vec<WatchResponse> {
        let (sender, queue) = tokio::sync::mpsc::channel(responses.len());
        responses.iter().for_each(|response| sender.try_send(Ok(response.clone())).unwrap());
        drop(sender);
        joined(queue, bytes_max).map(Result::unwrap).collect().await
    }

    #[tokio::test]
    async fn adjacent_events_of_one_watch_are_joined_under_the_last_header() {
        let queued = [response(1, 2, &[2]), response(1, 5, &[3, 4]), response(2, 2, &[2]), response(1, 6, &[6])];
        assert_eq!(join(&queued, 1000).await, [response(1, 5, &[2, 3, 4]), queued[2].clone(), queued[3].clone()]);
    }

    #[tokio::test]
    async fn fragments_and_progress_notifications_stay_as_they_are() {
        let fragment = WatchResponse { fragment: true, ..response(1, 3, &[3]) };
        let queued = [response(1, 2, &[2]), fragment, response(1, 3, &[3]), response(1, 4, &[]), response(1, 5, &[5])];
        assert_eq!(join(&queued, 1000).await, queued);
    }

    #[tokio::test]
    async fn a_joined_response_stays_within_the_limit() {
        let queued = [2, 3, 4].map(|revision| response(1, revision, &[revision]));
        assert_eq!(join(&queued, 2 * queued[0].encoded_len()).await, [response(1, 3, &[2, 3]), queued[2].clone()]);
    }
}
