//! A response of a watch stream, and its encoding.
//!
//! Everything in an event except its values is encoded once for all watchers. A response is then
//! assembled from those bytes and from the values, which Protocol Buffers allows because the fields
//! of a message may come in any order.

use crate::api::etcd::kv::key_value;
use crate::node::watch_event::SharedEvent;
use bytes::{BufMut, Bytes};
use etcd_api::etcdserverpb::{WatchRequest, WatchResponse};
use etcd_api::mvccpb::{self, event::EventType};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use transport::proto::client as wire;

// The numbers of fields in `WatchResponse`, in `Event` and in `KeyValue`.
const EVENTS: u32 = 11;
const KV: u32 = 2;
const PREV_KV: u32 = 3;
const VALUE: u32 = 5;

/// A `WatchResponse` whose events are kept separately.
#[derive(Default)]
pub(super) struct Response {
    pub(super) head: WatchResponse,
    pub(super) events: Vec<Event>,
}

/// An event as one watcher receives it.
pub(super) struct Event {
    pub(super) shared: SharedEvent,
    pub(super) with_previous: bool,
}

impl From<WatchResponse> for Response {
    fn from(head: WatchResponse) -> Response {
        Response { head, events: Vec::new() }
    }
}

impl Response {
    pub(super) fn encoded_len(&self) -> usize {
        self.head.encoded_len() + self.events.iter().map(|event| field_len(EVENTS, event.encoded_len())).sum::<usize>()
    }

    /// The size of the previous values that this response does not send, but keeps in memory.
    pub(super) fn unsent_bytes(&self) -> usize {
        let unsent = self.events.iter().filter(|event| !event.with_previous);
        unsent.filter_map(|event| event.shared.decoded().previous.as_ref()).map(|kv| kv.value.len()).sum()
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        self.head.encode_raw(out);
        for event in &self.events {
            start_field(EVENTS, event.encoded_len(), out);
            event.pieces().into_iter().for_each(|piece| out.put_slice(piece));
        }
    }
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

/// Decodes the requests and encodes the responses of a watch stream.
pub(super) struct WatchCodec;

impl Codec for WatchCodec {
    type Encode = Response;
    type Decode = WatchRequest;
    type Encoder = WatchCodec;
    type Decoder = WatchCodec;

    fn encoder(&mut self) -> WatchCodec {
        WatchCodec
    }

    fn decoder(&mut self) -> WatchCodec {
        WatchCodec
    }
}

impl Encoder for WatchCodec {
    type Item = Response;
    type Error = Status;

    fn encode(&mut self, response: Response, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.reserve(response.encoded_len());
        response.encode(out);
        Ok(())
    }
}

impl Decoder for WatchCodec {
    type Item = WatchRequest;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<WatchRequest>, Status> {
        WatchRequest::decode(message).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
                response.events.push(Event { shared: shared.clone(), with_previous });
                let prev_kv = previous.filter(|_| with_previous).map(kv).map(key_value);
                expected.push(mvccpb::Event { r#type: (bytes == 0).into(), kv: Some(key_value(kv(bytes))), prev_kv });
            }
        }
        let (mut encoded, expected) = (Vec::new(), WatchResponse { events: expected, ..response.head.clone() });
        response.encode(&mut encoded);
        assert_eq!([encoded.len(), response.encoded_len()], [expected.encoded_len(); 2]);
        assert_eq!(WatchResponse::decode(&encoded[..]), Ok(expected));
    }
}
