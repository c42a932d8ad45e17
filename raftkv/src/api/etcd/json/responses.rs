//! Converts the messages of a gRPC response to JSON.
//!
//! A message is large only because of one list, such as the key-value pairs of a range or the events of a
//! watch. The elements of that list are converted while they arrive, and the other fields follow the list.
//! A response of any size therefore takes little memory.

use crate::api::etcd::grpc::PREFIX_BYTES;
use crate::service::sharing::background;
use axum::body::Body;
use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DynamicMessage, FieldDescriptor, MessageDescriptor, MethodDescriptor, SerializeOptions};
use tokio::sync::Semaphore;
use tonic::{Code, Status};

/// A message up to this size is converted as a whole. A larger message is converted in parts of this size.
const PART_BYTES: usize = 128 << 10;
/// The key and the length of a field are two variable-length integers.
const FIELD_START_BYTES_MAX: usize = 20;

/// Each thread that converts parts keeps some memory in its allocator, so only a few threads do.
static CONVERSIONS: Semaphore = Semaphore::const_new(2);

/// Reads the body of one response.
pub(super) struct Transcoder {
    body: Body,
    unread: BytesMut,
    /// The frames that were copied for the current text. They keep its memory reserved.
    frames: Vec<Bytes>,
    message: MessageDescriptor,
    /// The text around each message.
    wrapper: [&'static str; 2],
    large: Option<LargeMessage>,
}

/// A message that is converted in part.
struct LargeMessage {
    remaining_bytes: usize,
    list: FieldDescriptor,
    has_elements: bool,
    /// The encoding of the fields other than the list.
    other_fields: BytesMut,
}

impl Transcoder {
    pub(super) fn new(method: &MethodDescriptor, body: Body) -> Transcoder {
        let wrapper = if method.is_server_streaming() { ["{\"result\":", "}\n"] } else { ["", ""] };
        Transcoder { body, unread: BytesMut::new(), frames: Vec::new(), message: method.output(), wrapper, large: None }
    }

    /// Whether the text so far ends within a message.
    pub(super) fn is_within_message(&self) -> bool {
        self.large.is_some()
    }

    /// Returns the next text, or `None` if the call has ended successfully.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<u8>>, Status> {
        self.frames.clear();
        if self.unread.is_empty() {
            // An idle watch must not keep the buffer of its largest event.
            self.unread = BytesMut::new();
        }
        let mut json = Vec::new();
        if self.large.is_none() {
            if !self.fill(PREFIX_BYTES).await? {
                return Ok(None);
            }
            let length = self.unread.split_to(PREFIX_BYTES).split_off(1).get_u32() as usize;
            json.extend(self.wrapper[0].as_bytes());
            let list = self.message.fields().find(|field| field.is_list() && field.kind().as_message().is_some());
            let Some(list) = list.filter(|_| length > PART_BYTES) else {
                let encoded = self.take(length).await?;
                convert(&self.message, encoded, &mut json)?;
                json.extend(self.wrapper[1].as_bytes());
                return Ok(Some(json));
            };
            json.extend(format!("{{\"{}\":[", list.name()).into_bytes());
            let other_fields = BytesMut::new();
            self.large = Some(LargeMessage { remaining_bytes: length, list, has_elements: false, other_fields });
        }
        let (mut elements, mut bytes) = (Vec::new(), 0);
        while bytes < PART_BYTES
            && let Some(remaining_bytes @ 1..) = self.large.as_ref().map(|large| large.remaining_bytes)
        {
            let element = self.next_element(remaining_bytes).await?;
            bytes += element.as_ref().map_or(0, BytesMut::len);
            elements.extend(element);
        }
        let large = self.large.as_mut().expect("a large message has begun");
        let descriptor = large.list.kind().as_message().expect("it is a list of messages").clone();
        let mut has_elements = large.has_elements;
        large.has_elements |= !elements.is_empty();
        // Megabytes may be ready, and other requests must not wait until all of them are converted.
        let turn = CONVERSIONS.acquire().await;
        let converting = background::spawn(move || {
            let _turn = turn;
            for element in elements {
                json.extend(std::mem::replace(&mut has_elements, true).then_some(b','));
                convert(&descriptor, element, &mut json)?;
            }
            Ok::<_, Status>(json)
        });
        let mut json = converting.await.map_err(malformed)??;
        if let Some(large) = self.large.take_if(|large| large.remaining_bytes == 0) {
            let mut object = Vec::new();
            convert(&self.message, large.other_fields, &mut object)?;
            json.extend(if object == b"{}" { &b"]"[..] } else { b"]," });
            json.extend(object[1..].iter().chain(self.wrapper[1].as_bytes()));
        }
        Ok(Some(json))
    }

    /// Reads the next field of a large message, and returns it if it is an element of the list.
    async fn next_element(&mut self, remaining_bytes: usize) -> Result<Option<BytesMut>, Status> {
        self.fill(remaining_bytes.min(FIELD_START_BYTES_MAX)).await?;
        let mut rest = &self.unread[..];
        let (number, kind) = decode_key(&mut rest).map_err(malformed)?;
        // etcd's messages have no fields of a fixed size.
        let value = decode_varint(&mut rest).map_err(malformed)?;
        let start_bytes = self.unread.len() - rest.len();
        let value_bytes =
            if kind == WireType::LengthDelimited { usize::try_from(value).map_err(malformed)? } else { 0 };
        let mut field = self.take(start_bytes + value_bytes).await?;
        let large = self.large.as_mut().expect("the caller has checked that");
        large.remaining_bytes =
            remaining_bytes.checked_sub(field.len()).ok_or_else(|| malformed("a field is too long"))?;
        if number != large.list.number() {
            large.other_fields.extend_from_slice(&field);
            return Ok(None);
        }
        Ok(Some(field.split_off(start_bytes)))
    }

    async fn take(&mut self, bytes: usize) -> Result<BytesMut, Status> {
        if self.fill(bytes).await? {
            Ok(self.unread.split_to(bytes))
        } else {
            Err(malformed("it ends within a message"))
        }
    }

    /// Reads until this many bytes are available. Returns false if the call ends successfully before that.
    async fn fill(&mut self, bytes: usize) -> Result<bool, Status> {
        while self.unread.len() < bytes {
            let Some(frame) = self.body.frame().await.transpose().map_err(malformed)? else { return Ok(false) };
            if let Some(status) = frame.trailers_ref().and_then(Status::from_header_map) {
                return if status.code() == Code::Ok { Ok(false) } else { Err(status) };
            }
            self.unread.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
            self.frames.extend(frame.into_data());
        }
        Ok(true)
    }
}

fn convert(descriptor: &MessageDescriptor, encoded: BytesMut, out: &mut Vec<u8>) -> Result<(), Status> {
    write(&DynamicMessage::decode(descriptor.clone(), encoded.freeze()).map_err(malformed)?, out);
    Ok(())
}

/// Writes a message as JSON, with the field names of the proto files. Fields with default values
/// are omitted.
pub(super) fn write(message: &DynamicMessage, out: &mut Vec<u8>) {
    let options = SerializeOptions::new().use_proto_field_name(true);
    message
        .serialize_with_options(&mut serde_json::Serializer::new(out), &options)
        .expect("every message of these services can be written as JSON");
}

fn malformed(cause: impl std::fmt::Display) -> Status {
    Status::internal(format!("the response cannot be converted to JSON: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::etcd::grpc::{respond, start_message};
    use etcd_api::etcdserverpb::{RangeResponse, ResponseHeader};
    use etcd_api::mvccpb::KeyValue;
    use futures_util::stream::iter;
    use prost::Message;
    use serde_json::Value;

    #[tokio::test]
    async fn a_large_message_becomes_the_same_json_in_parts_however_it_is_cut() {
        let method = &crate::api::etcd::json::methods()["/etcdserverpb.KV/Range"];
        let kvs = vec![KeyValue { key: "k".into(), value: vec![7; 999].into(), ..KeyValue::default() }; 400];
        let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
        let bare = RangeResponse { kvs, ..RangeResponse::default() };
        for (response, cut) in [(RangeResponse { header, count: 400, more: true, ..bare.clone() }, 7), (bare, 1 << 20)]
        {
            let encoded = start_message(response.encoded_len(), &response).unwrap();
            let parts: Vec<_> = encoded.chunks(cut).map(|part| Ok(Bytes::copy_from_slice(part))).collect();
            let (mut transcoder, mut json, mut whole) =
                (Transcoder::new(method, respond(iter(parts)).into_body()), Vec::new(), Vec::new());
            while let Some(part) = transcoder.next().await.unwrap() {
                assert!(part.len() < 2 * PART_BYTES);
                json.extend(part);
            }
            convert(&method.output(), encoded[PREFIX_BYTES..].into(), &mut whole).unwrap();
            assert_eq!(
                serde_json::from_slice::<Value>(&json).unwrap(),
                serde_json::from_slice::<Value>(&whole).unwrap()
            );
        }
    }
}
