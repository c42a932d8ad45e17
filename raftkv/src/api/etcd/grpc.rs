//! Reads and writes the messages of a gRPC call, and enforces the memory limits.
//!
//! | limit | when it is exceeded |
//! |---|---|
//! | the shared limits on calls, logins and streams, the memory budget for requests | `too many requests` |
//! | `node.etcd_request_bytes_max` | `request is too large`; gRPC's own error if the request is far above the limit |
//! | [`SMALL_BYTES_MAX`] for a login, `MemberAdd` or `MemberUpdate`, [`STREAMED_BYTES_MAX`] on a stream | gRPC's own error |
//! | [`REQUEST_TIMEOUT`] | `request timed out` |
//! | the memory budget for responses | a range is streamed to the client; other calls fail with `request timed out` |
//!
//! The limits on connections are those of the HTTPS port.

use super::errors::{limit_reached, request_too_large, status_of, timed_out, try_another_member};
use super::methods::{Handler, METHODS, Method};
use super::{ClientLink, EtcdApi, EtcdService, Messages};
use crate::service::gate::{Api, Caller, Intent, Operation, Principal, Refusal, Ticket};
use crate::service::sharing::background;
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use bytes::{Buf, Bytes, BytesMut};
use flate2::read::MultiGzDecoder;
use futures_util::future::Either;
use futures_util::stream::{Stream, StreamExt, iter};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use prost::Message;
use protocol::sharing::{Account, Reservation, Resource, keeping};
use replica::serving::service::SMALL_RESPONSE_BYTES_MAX;
use std::convert::Infallible;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// Requests and responses up to this size are limited only by the number of calls, so they succeed
/// while large messages use up the memory budget.
pub(crate) const SMALL_BYTES_MAX: usize = SMALL_RESPONSE_BYTES_MAX;
/// A larger response is encoded on a background thread, because other calls would wait for milliseconds.
const FOREGROUND_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a message on a request stream. It fits two keys of the largest configurable
/// size.
pub(super) const STREAMED_BYTES_MAX: usize = 129 << 10;
/// etcd still reads a request that exceeds its limit by this much, and rejects it with its own
/// error message.
const EXCESS_BYTES_MAX: usize = 512 << 10;
/// The time allowed for a request to arrive.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The prefix of each message: a compression flag (1 byte) and the length (4 bytes).
pub(super) const PREFIX_BYTES: usize = 5;
pub(super) const WATCH_PATH: &str = "/etcdserverpb.Watch/Watch";

/// An encoded response.
pub(crate) enum Encoded {
    Whole(Bytes),
    Parts(Messages<Bytes>),
}

/// Reserves memory for a response, and only then encodes it. The memory counts until the client has read the
/// response. Returns `None` if the account has used up its share.
pub(super) fn hold_message(account: &Account, length: usize, message: &impl Message) -> Option<Bytes> {
    let prefix = u32::try_from(length).ok()?;
    if length <= SMALL_BYTES_MAX {
        return Some(prefixed(prefix, length, message));
    }
    account.try_take(Resource::Responses, length).map(|memory| keeping(prefixed(prefix, length, message), memory))
}

/// Reads the only message of a request, with its prefix.
///
/// This does not wait for memory, because unread requests would fill the connection's
/// flow-control window and block the requests that already have their memory.
async fn read(
    reserve: impl Fn(usize) -> Result<Option<Reservation>, Status>,
    body: Body,
    bytes_max: usize,
) -> Result<(Bytes, Option<Reservation>), Status> {
    let malformed = || Status::internal("grpc: the request is not exactly one message");
    let (mut parts, mut message) = (body.into_data_stream(), BytesMut::new());
    let (mut total, mut memory) = (None, None);
    while let Some(part) = parts.next().await {
        message.extend_from_slice(&part.map_err(|error| Status::cancelled(error.to_string()))?);
        if total.is_none()
            && let Some(length) = announced_length(&message, bytes_max)?
        {
            memory = reserve(length)?;
            total = Some(PREFIX_BYTES + length);
            message.reserve((PREFIX_BYTES + length).saturating_sub(message.len()));
        }
        if total.is_some_and(|total| message.len() > total) {
            return Err(malformed());
        }
    }
    if total == Some(message.len()) { Ok((message.freeze(), memory)) } else { Err(malformed()) }
}

/// Converts a compressed message from [`read`] to an uncompressed one.
pub(super) fn decompress(
    reserve: impl Fn(usize) -> Result<Option<Reservation>, Status>,
    message: &[u8],
    headers: &HeaderMap,
    bytes_max: usize,
) -> Result<(Bytes, Option<Reservation>), Status> {
    match (message[0], headers.get("grpc-encoding").map(HeaderValue::as_bytes)) {
        (1, Some(b"gzip")) => {}
        (1, None | Some(b"identity")) => {
            return Err(Status::internal("grpc: compressed flag set with identity or empty encoding"));
        }
        (1, Some(other)) => {
            let text = format!("grpc: the encoding \"{}\" is not supported; use gzip", other.escape_ascii());
            return Err(Status::unimplemented(text));
        }
        (flag, _) => return Err(Status::internal(format!("grpc: received unexpected payload format {flag}"))),
    }
    let (mut decoder, mut plain) = (MultiGzDecoder::new(&message[PREFIX_BYTES..]), vec![0; PREFIX_BYTES]);
    let mut read_beyond = |total: usize| {
        let wanted = (PREFIX_BYTES + total + 1).saturating_sub(plain.len());
        let read = decoder.by_ref().take(wanted as u64).read_to_end(&mut plain);
        read.map(|_| plain.len() - PREFIX_BYTES)
            .map_err(|error| Status::internal(format!("grpc: failed to decompress the received message: {error}")))
    };
    let is_large = read_beyond(SMALL_BYTES_MAX)? > SMALL_BYTES_MAX;
    // The size is not known before the end, so a large message first reserves the maximum.
    let mut memory = reserve(if is_large { bytes_max } else { 0 })?;
    let length = read_beyond(bytes_max)?;
    let Some(prefix) = u32::try_from(length).ok().filter(|_| length <= bytes_max) else {
        let text = format!("grpc: received message after decompression larger than max {bytes_max}");
        return Err(Status::resource_exhausted(text));
    };
    plain[1..PREFIX_BYTES].copy_from_slice(&prefix.to_be_bytes());
    plain.shrink_to_fit();
    memory.iter_mut().for_each(|memory| memory.resize(length));
    Ok((plain.into(), memory))
}

/// Whether the method at this path takes a stream of requests.
pub(crate) fn has_request_stream(path: &str) -> bool {
    matches!(path, WATCH_PATH | "/etcdserverpb.Lease/LeaseKeepAlive")
}

/// Whether a client may stop reading the responses of the method at this path for any time, as it
/// may in etcd. These streams have no end, so programs read them at their own pace. A watch
/// loses that right while others wait for its memory (`slow_readers.rs`).
pub(crate) fn may_stay_unread(path: &str) -> bool {
    has_request_stream(path) || path == "/v3electionpb.Election/Observe"
}

/// Whether a request is a gRPC call.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Returns the response to a call to an unknown method, or `None` if the request is not gRPC.
pub(crate) fn unknown_method(path: &str, headers: &HeaderMap) -> Option<Response> {
    let (service, method) = service_and_method(path);
    let is_known = METHODS.iter().any(|known| service_and_method(known.path).0 == service);
    let what = if is_known { format!("method {method} for service") } else { "service".to_owned() };
    is_grpc(headers).then(|| Status::unimplemented(format!("unknown {what} {service}")).into_http())
}

/// The start of a message of `length` bytes: its prefix, and these fields.
pub(super) fn start_message(length: usize, fields: &impl Message) -> Result<Bytes, Status> {
    // No implementation of Protocol Buffers reads more than 2 GiB.
    let length = i32::try_from(length).map_err(|_| request_too_large())?;
    Ok(prefixed(length.cast_unsigned(), fields.encoded_len(), fields))
}

fn prefixed(length: u32, fields_bytes: usize, fields: &impl Message) -> Bytes {
    let mut start = Vec::with_capacity(PREFIX_BYTES + fields_bytes);
    start.push(0);
    start.extend(length.to_be_bytes());
    fields.encode(&mut start).expect("a vector grows as needed");
    start.into()
}

pub(super) fn encode_stream(messages: Messages<impl Message + 'static>) -> Encoded {
    Encoded::Parts(messages.map(|message| message.and_then(|it| start_message(it.encoded_len(), &it))).boxed())
}

impl EtcdService {
    /// Handles a call. `admit` passes it through the gate.
    pub(in crate::api) async fn serve<F: Future<Output = Result<Ticket, Refusal>>>(
        self: &Arc<Self>,
        method: &Method,
        link: &ClientLink,
        head: &Parts,
        mut body: Body,
        admit: impl FnOnce() -> F,
    ) -> Response {
        let call = self.metrics.as_ref().and_then(|metrics| metrics.start(head, &mut body));
        let answer = async {
            let needs_leader = self.check_leader(&head.headers).await?;
            let api = |ticket| EtcdApi { shared: self.clone(), ticket, is_plaintext: link.is_plaintext, needs_leader };
            let api = match admit().await {
                // As in etcd, a watch stream still opens and each watch on it is rejected, because client
                // libraries would reopen a failed stream forever.
                Err(why @ (Refusal::NoCredential | Refusal::InvalidLogin)) if method.path == WATCH_PATH => {
                    let caller =
                        Caller { source: Some(link.source.clone()), ..Caller::new(Principal::Unnamed, Api::Grpc) };
                    let ticket = self.gate.enter(caller, Intent::Route(Operation::DeniedStream)).await;
                    return Ok(api(ticket.map_err(status_of)?).open_watches(head.headers.clone(), body, Some(why)));
                }
                admitted => api(admitted.map_err(status_of)?),
            };
            api.answer(method, &head.headers, body).await
        };
        let answer = answer.await.unwrap_or_else(Status::into_http);
        if let Some(call) = call { call.respond(answer) } else { answer }
    }
}

impl EtcdApi {
    async fn answer(&self, method: &Method, headers: &HeaderMap, body: Body) -> Result<Response, Status> {
        self.check_open(method.path).await?;
        let handler = match method.handler {
            Handler::Duplex(handler) => return Ok(handler(self, headers.clone(), body).await),
            Handler::Single(handler) => handler,
        };
        let reserve = |bytes| self.take_for_request(bytes);
        // The tickets of these calls have slots of their own.
        let slot = if matches!(method.operation, Operation::LogIn | Operation::Observe) {
            Either::Left(self.ticket.clone())
        } else {
            Either::Right(self.take_slot()?)
        };
        // These two membership requests contain a list, which takes more memory once it is decoded.
        let has_list = method.path.ends_with("/MemberAdd") || method.path.ends_with("/MemberUpdate");
        let is_small = has_list || method.operation == Operation::LogIn;
        let bytes_max = if is_small { SMALL_BYTES_MAX } else { self.request_bytes_max + EXCESS_BYTES_MAX };
        let read = tokio::time::timeout(REQUEST_TIMEOUT, read(reserve, body, bytes_max));
        let (message, _memory) = match read.await.map_err(|_| timed_out())?? {
            (message, memory) if message[0] == 0 => (message, memory),
            (compressed, _memory) => decompress(reserve, &compressed, headers, bytes_max)?,
        };
        if message.len() - PREFIX_BYTES > self.request_bytes_max {
            return Err(request_too_large());
        }
        Ok(match handler(self, message).await? {
            Encoded::Whole(answer) => respond(iter([Ok(keeping(answer, slot))])),
            Encoded::Parts(parts) => hold_slot(slot, respond(parts)),
        })
    }

    fn take_slot(&self) -> Result<Reservation, Status> {
        let slot = self.gate.ledger().admit(self.ticket.account(), Resource::EtcdCalls);
        slot.map_err(|used_up| self.refusal(&used_up.to_string()))
    }

    pub(super) fn take_for_request(&self, bytes: usize) -> Result<Option<Reservation>, Status> {
        let reason = "this client has used up its share of the node's memory for requests";
        let take = || self.ticket.account().try_take(Resource::Requests, bytes).ok_or_else(|| self.refusal(reason));
        (bytes > SMALL_BYTES_MAX).then(take).transpose()
    }

    /// Reserves memory for one of many parts of a response that could also be read again. Such parts leave
    /// half of the limit to the responses that have no such choice.
    pub(super) fn reserve_part(&self, bytes: usize) -> Option<Reservation> {
        let ledger = self.gate.ledger();
        let has_plenty = ledger.used(Resource::Responses) + bytes <= ledger.limit(Resource::Responses) / 2;
        has_plenty.then(|| self.ticket.account().try_take(Resource::Responses, bytes))?
    }

    fn refusal(&self, reason: &str) -> Status {
        self.gate.note_limit(self.ticket.account(), reason);
        limit_reached(reason)
    }

    pub(super) async fn encode_transaction(&self, message: Bytes) -> Result<Encoded, Status> {
        self.check_transaction_parts(transport::count_transaction_parts(&message[PREFIX_BYTES..]))?;
        let response = self.transact(decode(message)?).await?;
        self.encode(response, !self.ticket.admitted.may_have_written()).await
    }

    /// Encodes a response, unless the budget is exhausted. A read-only transaction `has_waited` for its memory.
    pub(super) async fn encode(&self, message: impl Message + 'static, has_waited: bool) -> Result<Encoded, Status> {
        let length = message.encoded_len();
        let lost = || status_of(self.ticket.admitted.lose_response());
        let prefix = u32::try_from(length).map_err(|_| lost())?;
        if length <= SMALL_BYTES_MAX {
            return Ok(Encoded::Whole(prefixed(prefix, length, &message)));
        }
        let memory = if has_waited {
            self.ticket.account().charge(Resource::Responses, length)
        } else {
            self.ticket.account().try_take(Resource::Responses, length).ok_or_else(lost)?
        };
        let encode = move || Encoded::Whole(keeping(prefixed(prefix, length, &message), memory));
        if length <= FOREGROUND_BYTES_MAX { Ok(encode()) } else { background::spawn(encode).await.map_err(|_| lost()) }
    }

    /// Refuses calls about keys and leases during a migration. etcd may have newer data, so even a
    /// read could miss a write that the same client has made there.
    pub(super) async fn check_open(&self, path: &str) -> Result<(), Status> {
        let without_data = ["etcdserverpb.Cluster", "etcdserverpb.Maintenance", "etcdserverpb.Auth"];
        let is_migrating = || self.ticket.state().reader().is_migrating();
        if !is_migrating() || without_data.contains(&service_and_method(path).0) {
            return Ok(());
        }
        // The migration may have just finished on the leader.
        let is_settled = Box::pin(self.gate.rules.settle()).await.is_ok();
        if is_settled && !is_migrating() { Ok(()) } else { Err(try_another_member()) }
    }
}

/// Returns the length of the message that begins with these bytes, once its prefix is complete.
pub(super) fn announced_length(start: &[u8], bytes_max: usize) -> Result<Option<usize>, Status> {
    let Some(&[_, a, b, c, d]) = start.first_chunk() else { return Ok(None) };
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    if length > bytes_max {
        let text = format!("grpc: received message larger than max ({length} vs. {bytes_max})");
        return Err(Status::resource_exhausted(text));
    }
    Ok(Some(length))
}

pub(super) fn decode<M: Message + Default>(mut message: Bytes) -> Result<M, Status> {
    message.advance(PREFIX_BYTES);
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

pub(super) fn service_and_method(path: &str) -> (&str, &str) {
    let path = path.trim_start_matches('/');
    path.split_once('/').unwrap_or((path, ""))
}

/// Builds a response from the parts of one message, followed by its status. Nothing is read after
/// the first trailers.
pub(super) fn respond(parts: impl Stream<Item = Result<Bytes, Status>> + Send + 'static) -> Response {
    let trailers = |status: Status| trailers_of(&status);
    let ok = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
    let frames = parts.map(move |part| part.map_or_else(trailers, Frame::data)).chain(iter([Frame::trailers(ok)]));
    let mut answer = Response::new(Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>))));
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    answer
}

/// Returns the frame that ends a response with this status.
pub(super) fn trailers_of(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).expect("the message is percent-encoded, and there is no metadata");
    Frame::trailers(trailers)
}

/// Holds a call's slot until its response ends.
pub(crate) fn hold_slot(slot: impl Send + 'static, answer: Response) -> Response {
    answer.map(|body| Body::new(body.map_err(keep(slot))))
}

/// Returns an identity function that owns a value. `map_err` with it keeps the value as long as the body, and,
/// unlike `map_frame`, preserves the body's length.
pub(crate) fn keep<T>(value: impl Sized) -> impl FnMut(T) -> T {
    move |same| {
        let _kept = &value;
        same
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::read::GzEncoder;
    use protocol::sharing::{Ledger, Plan};
    use tonic::Code;

    fn account_with(resource: Resource, limit: usize) -> Account {
        Ledger::new(Plan::of(1 << 30).with_limit(resource, limit), ()).account(None).clone()
    }

    fn message(length: u32) -> Vec<u8> {
        [&[0][..], &length.to_be_bytes(), &vec![7; length as usize]].concat()
    }

    #[tokio::test]
    async fn a_request_is_one_message_however_it_is_cut() {
        let bytes = iter(message(9)).map(|byte| Ok::<_, Infallible>(vec![byte]));
        assert_eq!(read(|_| Ok(None), Body::from_stream(bytes), 9).await.unwrap().0, message(9));
        for malformed in [vec![], vec![0; 4], message(9)[..13].to_vec(), message(9).repeat(2)] {
            assert_eq!(read(|_| Ok(None), malformed.into(), 9).await.unwrap_err().code(), Code::Internal);
        }
        let refused = read(|_| Ok(None), message(10)[..PREFIX_BYTES].to_vec().into(), 9).await.unwrap_err();
        assert_eq!(refused.message(), "grpc: received message larger than max (10 vs. 9)");
    }

    #[test]
    fn a_compressed_request_is_limited_by_its_uncompressed_size() {
        let account = account_with(Resource::Requests, 20_000);
        let reserve = |bytes| account.try_take(Resource::Requests, bytes).map(Some).ok_or_else(|| limit_reached(""));
        let mut compressed = vec![1, 0, 0, 0, 0];
        GzEncoder::new(&[7; 20_000][..], Compression::fast()).read_to_end(&mut compressed).unwrap();
        let decompress = |message: &[u8], encoding: &str, bytes_max| {
            let headers = HeaderMap::from_iter([("grpc-encoding".parse().unwrap(), encoding.parse().unwrap())]);
            decompress(reserve, message, &headers, bytes_max).map_err(|status| status.code())
        };
        let first = decompress(&compressed, "gzip", 20_000).unwrap();
        assert_eq!(first.0, message(20_000));
        assert!(decompress(&compressed, "gzip", 20_000).is_err(), "the first request still has the memory");
        drop(first);
        assert_eq!(decompress(&compressed, "gzip", 19_999).unwrap_err(), Code::ResourceExhausted);
        assert_eq!(decompress(&compressed[..30], "gzip", 20_000).unwrap_err(), Code::Internal);
        assert_eq!(decompress(&compressed, "identity", 20_000).unwrap_err(), Code::Internal);
        assert_eq!(decompress(&compressed, "snappy", 20_000).unwrap_err(), Code::Unimplemented);
    }

    #[test]
    fn small_responses_pass_while_large_ones_take_all_the_memory() {
        let account = account_with(Resource::Responses, 20_000);
        let hold = |length| hold_message(&account, length, &vec![7; length]);
        let unread = hold(20_000).unwrap();
        assert!(hold(8000).is_some() && hold(20_000).is_none());
        drop(unread);
        assert!(hold(20_000).is_some());
    }
}
