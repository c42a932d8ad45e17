//! A response of a watch stream, and its encoding.
//!
//! Everything in an event except its values is encoded once for all watchers. A response is then
//! assembled from those bytes and from the values, which Protocol Buffers allows because the fields
//! of a message may come in any order.

use crate::api::etcd::errors::request_too_large;
use crate::api::etcd::kv::key_value;
use crate::node::watch_event::SharedEvent;
use bytes::{BufMut, Bytes};
use etcd_api::etcdserverpb::WatchResponse;
use etcd_api::mvccpb::{self, event::EventType};
use futures_util::stream::{Stream, StreamExt, poll_fn};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use protocol::proto::client as wire;
use protocol::sharing::{Reservation, keeping};
use std::task::Poll;
use tonic::Status;

// The numbers of fields in `WatchResponse`, in `Event` and in `KeyValue`.
const EVENTS: u32 = 11;
const KV: u32 = 2;
const PREV_KV: u32 = 3;
const VALUE: u32 = 5;

/// The body is written in pieces of about this size, so a response is never copied as a whole.
const PIECE_BYTES: usize = 32 << 10;

/// A `WatchResponse` whose events are kept separately.
#[derive(Default)]
pub(super) struct Response {
    pub(super) head: WatchResponse,
    pub(super) events: Vec<Event>,
    pub(super) framing: Framing,
}

/// The part of a gRPC message that a response is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Framing {
    #[default]
    Whole,
    /// The beginning of a message whose events have this many bytes.
    First(usize),
    /// Further events of that message. The head is not sent.
    Continued,
}

/// An event as one watcher receives it.
pub(super) struct Event {
    pub(super) shared: SharedEvent,
    pub(super) with_previous: bool,
    /// The last event of a reply holds the memory for all of them.
    pub(super) memory: Option<Reservation>,
}

impl From<WatchResponse> for Response {
    fn from(head: WatchResponse) -> Response {
        Response { head, ..Response::default() }
    }
}

impl Response {
    pub(super) fn encoded_len(&self) -> usize {
        self.head.encoded_len() + events_len(&self.events)
    }

    /// The size of the previous values that this response does not send, but keeps in memory.
    pub(super) fn unsent_bytes(&self) -> usize {
        let unsent = self.events.iter().filter(|event| !event.with_previous);
        unsent.filter_map(|event| event.shared.decoded().previous.as_ref()).map(|kv| kv.value.len()).sum()
    }

    /// Appends everything that precedes the events.
    fn encode_start(&self, out: &mut Vec<u8>) -> Result<(), Status> {
        let length = match self.framing {
            Framing::Whole => self.encoded_len(),
            Framing::First(events_bytes) => self.head.encoded_len() + events_bytes,
            Framing::Continued => return Ok(()),
        };
        out.reserve(PIECE_BYTES.min(length) + size_of::<u8>() + size_of::<u32>());
        out.put_u8(0);
        out.put_u32(u32::try_from(length).map_err(|_| request_too_large())?);
        self.head.encode_raw(out);
        Ok(())
    }
}

/// Returns the bytes that these events take in a message.
pub(super) fn events_len(events: &[Event]) -> usize {
    events.iter().map(|event| field_len(EVENTS, event.encoded_len())).sum()
}

/// Encodes responses as the body of a call, and joins those that are ready together.
pub(super) fn encoded(
    responses: impl Stream<Item = Result<Response, Status>> + Unpin,
) -> impl Stream<Item = Result<Bytes, Status>> {
    let (mut responses, mut events, mut failure) = (responses.fuse(), Vec::<Event>::new().into_iter(), None);
    poll_fn(move |context| {
        let mut out = Vec::new();
        let mut memory = Vec::new();
        while failure.is_none() && out.len() < PIECE_BYTES {
            if let Some(event) = events.next() {
                start_field(EVENTS, event.encoded_len(), &mut out);
                event.pieces().into_iter().for_each(|piece| out.put_slice(piece));
                memory.extend(event.memory);
                continue;
            }
            match responses.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(response))) => match response.encode_start(&mut out) {
                    Ok(()) => events = response.events.into_iter(),
                    Err(error) => failure = Some(error),
                },
                Poll::Ready(Some(Err(error))) => failure = Some(error),
                Poll::Pending if out.is_empty() => return Poll::Pending,
                Poll::Pending | Poll::Ready(None) => break,
            }
        }
        Poll::Ready(if out.is_empty() { failure.take().map(Err) } else { Some(Ok(keeping(out, memory))) })
    })
}

impl Event {
    pub(super) fn encoded_len(&self) -> usize {
        self.pieces().into_iter().map(<[u8]>::len).sum()
    }

    fn pieces(&self) -> [&[u8]; 4] {
        let ([start, previous_start], event) = (self.shared.etcd(encode_starts), self.shared.decoded());
        let [value, previous] = [&event.kv, &event.previous].map(|kv| kv.as_ref().map_or(&[][..], |kv| &kv.value));
        if self.with_previous { [start, value, previous_start, previous] } else { [start, value, &[], &[]] }
    }
}

/// Returns the bytes that precede the value, and those that precede the previous value.
fn encode_starts(event: &wire::WatchEvent) -> [Bytes; 2] {
    let kind = if event.deleted { EventType::Delete } else { EventType::Put };
    let start = mvccpb::Event { r#type: kind.into(), ..mvccpb::Event::default() }.encode_to_vec();
    [(start, KV, &event.kv), (Vec::new(), PREV_KV, &event.previous)].map(|(mut out, field, kv)| {
        if let Some(kv) = kv {
            let mut kv = key_value(kv.clone());
            start_field(field, kv.encoded_len(), &mut out);
            let value = std::mem::take(&mut kv.value);
            out.reserve(kv.encoded_len() + field_len(VALUE, value.len()) - value.len());
            kv.encode_raw(&mut out);
            if !value.is_empty() {
                start_field(VALUE, value.len(), &mut out);
            }
        }
        out.into()
    })
}

fn start_field(field: u32, length: usize, out: &mut impl BufMut) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}

fn field_len(field: u32, length: usize) -> usize {
    key_len(field) + encoded_len_varint(length as u64) + length
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn a_response_built_from_pieces_decodes_like_one_encoded_as_a_whole() {
        let kv = |bytes: usize| wire::KeyValue {
            key: "key".into(),
            value: vec![7; bytes].into(),
            create_revision: 3,
            mod_revision: 9,
            version: 2,
            lease: 1 << 40,
        };
        let (mut response, mut expected) =
            (Response::from(WatchResponse { watch_id: 4, ..Default::default() }), Vec::new());
        for (bytes, previous) in [(0, Some(3)), (5, None), (127, Some(0)), (20_000, Some(128))] {
            let event = wire::WatchEvent { deleted: bytes == 0, kv: Some(kv(bytes)), previous: previous.map(kv) };
            let (shared, _) = SharedEvent::new(event);
            for with_previous in [true, false] {
                response.events.push(Event { shared: shared.clone(), with_previous, memory: None });
                let prev_kv = previous.filter(|_| with_previous).map(kv).map(key_value);
                expected.push(mvccpb::Event { r#type: (bytes == 0).into(), kv: Some(key_value(kv(bytes))), prev_kv });
            }
        }
        let (length, expected) = (response.encoded_len(), WatchResponse { events: expected, ..response.head.clone() });
        let framing = Framing::First(events_len(&response.events));
        let rest =
            Response { events: response.events.split_off(3), framing: Framing::Continued, ..Response::default() };
        let body = encoded(futures_util::stream::iter([Ok(Response { framing, ..response }), Ok(rest)]));
        let body = body.map(Result::unwrap).collect::<Vec<_>>().now_or_never().unwrap().concat();
        assert_eq!(body[..5], [&[0][..], &u32::try_from(length).unwrap().to_be_bytes()].concat());
        assert_eq!([body.len() - 5, length], [expected.encoded_len(); 2]);
        assert_eq!(WatchResponse::decode(&body[5..]), Ok(expected));
    }
}
