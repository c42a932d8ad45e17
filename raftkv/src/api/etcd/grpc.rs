//! Routes a gRPC call to its service, and enforces the memory limits.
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
use super::kv::ranges::RangeAnswer;
use super::kv::transactions::only_reads;
use super::watch::NotAdmitted;
use super::{EtcdApi, LOGIN_PATHS, WatchPriority};
use crate::service::caller::ApiClient;
use crate::service::sharing::accounts::note_limit;
use crate::service::sharing::background;
use crate::service::sharing::limits::SharedLimit;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use bytes::{Buf, Bytes, BytesMut};
use etcd_api::etcdserverpb::auth_server::{self, AuthServer};
use etcd_api::etcdserverpb::cluster_server::{self, ClusterServer};
use etcd_api::etcdserverpb::kv_server::{self, KvServer};
use etcd_api::etcdserverpb::lease_server::{self, LeaseServer};
use etcd_api::etcdserverpb::maintenance_server::{self, MaintenanceServer};
use etcd_api::etcdserverpb::watch_server;
use etcd_api::v3electionpb::election_server::{self, ElectionServer};
use etcd_api::v3lockpb::lock_server::{self, LockServer};
use flate2::read::MultiGzDecoder;
use futures_util::future::Either;
use futures_util::stream::{Stream, StreamExt, iter};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use prost::Message;
use protocol::internal::{CallerKey, Source};
use replica::internal::shares::Slot;
use std::convert::Infallible;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::codec::CompressionEncoding;
use tonic::{Code, Status};
use tower::Service;
use transport::internal::{Budget, Reservation, keeping};

/// The number of concurrent calls that go to whoever asks first, including calls whose response has not
/// been read yet. Further calls, logins and streams that have no end have shared limits.
const FIRST_CALLS_MAX: usize = 28_672;
/// The same while memory is short, because the limit on calls is all that bounds small messages.
const FIRST_CALLS_MIN: usize = 1024;
/// Requests and responses up to this size are limited only by the number of calls, so they succeed
/// while large messages use up the memory budget.
pub(crate) const SMALL_BYTES_MAX: usize = 8 << 10;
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

const SERVICES: [&str; 8] = [
    kv_server::SERVICE_NAME,
    watch_server::SERVICE_NAME,
    lease_server::SERVICE_NAME,
    cluster_server::SERVICE_NAME,
    maintenance_server::SERVICE_NAME,
    auth_server::SERVICE_NAME,
    lock_server::SERVICE_NAME,
    election_server::SERVICE_NAME,
];

/// The limits on concurrent gRPC calls and on the memory for their requests and responses.
pub(super) struct CallLimits {
    pub(super) request_bytes_max: usize,
    calls: Arc<Semaphore>,
    requests: Budget,
    answers: Budget,
}

impl CallLimits {
    pub(super) fn new(request_bytes_max: u64, requests: Budget, answers: Budget) -> CallLimits {
        CallLimits {
            request_bytes_max: usize::try_from(request_bytes_max).expect("it is at most 32 MiB, checked"),
            calls: Arc::new(Semaphore::new(FIRST_CALLS_MAX)),
            requests,
            answers,
        }
    }

    /// Takes one of the slots that go to whoever asks first.
    fn take_first_call(&self, is_memory_short: impl FnOnce() -> bool) -> Option<OwnedSemaphorePermit> {
        let used = FIRST_CALLS_MAX - self.calls.available_permits();
        (used < FIRST_CALLS_MIN || !is_memory_short()).then(|| self.calls.clone().try_acquire_owned().ok())?
    }

    /// Reserves memory for a response, and only then encodes it. The memory counts until the client has read
    /// the response. Returns `None` if the budget is exhausted.
    pub(super) fn hold(&self, caller: CallerKey, length: usize, encode: impl FnOnce() -> Bytes) -> Option<Bytes> {
        if length <= SMALL_BYTES_MAX {
            return Some(encode());
        }
        self.answers.try_take(caller, length).map(|memory| keeping(encode(), memory))
    }

    /// Reserves memory for one of many parts of a response that could also be read again. Such parts leave
    /// half of the budget to the responses that have no such choice.
    pub(super) fn reserve_part(&self, caller: CallerKey, bytes: usize) -> Option<Reservation> {
        self.answers.try_take(caller, bytes).filter(|_| self.answers.has_plenty())
    }

    /// Like [`hold`](CallLimits::hold) for a whole message.
    pub(super) fn hold_message(&self, caller: CallerKey, length: usize, message: &impl Message) -> Option<Bytes> {
        let prefix = u32::try_from(length).ok()?;
        self.hold(caller, length, || prefixed(prefix, length, message))
    }

    /// Reads the only message of a request, with its prefix.
    ///
    /// This does not wait for memory, because unread requests would fill the connection's
    /// flow-control window and block the requests that already have their memory.
    async fn read(
        &self,
        client: &ApiClient,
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
                memory = self.take_for_request(client, length)?;
                total = Some(PREFIX_BYTES + length);
                message.reserve((PREFIX_BYTES + length).saturating_sub(message.len()));
            }
            if total.is_some_and(|total| message.len() > total) {
                return Err(malformed());
            }
        }
        if total == Some(message.len()) { Ok((message.freeze(), memory)) } else { Err(malformed()) }
    }

    /// Converts a compressed message from [`read`](CallLimits::read) to an uncompressed one.
    pub(super) fn decompress(
        &self,
        client: &ApiClient,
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
        let mut memory = self.take_for_request(client, if is_large { bytes_max } else { 0 })?;
        let length = read_beyond(bytes_max)?;
        let Some(prefix) = u32::try_from(length).ok().filter(|_| length <= bytes_max) else {
            let text = format!("grpc: received message after decompression larger than max {bytes_max}");
            return Err(Status::resource_exhausted(text));
        };
        plain[1..PREFIX_BYTES].copy_from_slice(&prefix.to_be_bytes());
        plain.shrink_to_fit();
        memory.iter_mut().for_each(|memory| memory.shrink_to(length));
        Ok((plain.into(), memory))
    }

    fn take_for_request(&self, client: &ApiClient, bytes: usize) -> Result<Option<Reservation>, Status> {
        let reason = "this client has used up its share of the node's memory for requests";
        let take = || self.requests.try_take(client.key(), bytes).ok_or_else(|| refusal(client, reason));
        (bytes > SMALL_BYTES_MAX).then(take).transpose()
    }
}

fn refusal(client: &ApiClient, reason: &str) -> Status {
    note_limit(client.source.as_ref(), reason);
    limit_reached(reason)
}

/// Whether a request is a gRPC call to one of etcd's services.
pub(crate) fn is_call(request: &Request) -> bool {
    is_grpc(request.headers()) && SERVICES.contains(&service_and_method(request.uri().path()).0)
}

/// Whether the method at this path takes a stream of requests.
pub(crate) fn has_request_stream(path: &str) -> bool {
    matches!(
        service_and_method(path),
        (watch_server::SERVICE_NAME, "Watch") | (lease_server::SERVICE_NAME, "LeaseKeepAlive")
    )
}

/// Whether a client may stop reading the responses of the method at this path for any time, as it
/// may in etcd. These streams have no end, so programs read them at their own pace. Unlike other
/// responses, they do not use the memory budget that all clients share.
pub(crate) fn may_stay_unread(path: &str) -> bool {
    has_request_stream(path) || service_and_method(path) == (election_server::SERVICE_NAME, "Observe")
}

/// Whether a request is a gRPC call.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Returns the response to a call to an unknown service, or `None` if the request is not gRPC.
pub(crate) fn unknown_service(path: &str, headers: &HeaderMap) -> Option<Response> {
    is_grpc(headers).then(|| no_service(service_and_method(path).0).into_http())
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

impl EtcdApi {
    /// Handles a call from this client.
    pub(in crate::api) async fn serve(
        &self,
        client: ApiClient,
        priority: Arc<WatchPriority>,
        request: Request,
    ) -> Response {
        let api = EtcdApi { shared: self.shared.clone(), client, priority };
        let (request, call) = match &self.metrics {
            Some(metrics) => metrics.start(request),
            None => (request, None),
        };
        let answer = api.answer_call(request).await.unwrap_or_else(Status::into_http);
        if let Some(call) = call { call.respond(answer) } else { answer }
    }

    /// Handles a call from a client that must log in first. As in etcd, a watch stream still opens
    /// and each watch on it is rejected, because client libraries would reopen a failed stream
    /// forever.
    pub(in crate::api) async fn refuse(
        &self,
        why: Status,
        source: Option<Arc<Source>>,
        mut request: Request,
    ) -> Response {
        if service_and_method(request.uri().path()) != (watch_server::SERVICE_NAME, "Watch") {
            return why.into_http();
        }
        request.extensions_mut().insert(NotAdmitted(why));
        Box::pin(self.serve(ApiClient { source, ..ApiClient::default() }, Arc::default(), request)).await
    }

    /// Handles a call that has a stream of requests.
    async fn open_stream(&self, request: Request) -> Result<Response, Status> {
        let (limits, is_admitted) = (&self.node().limits, request.extensions().get::<NotAdmitted>().is_none());
        let limit = if is_admitted { &limits.etcd_streams } else { &limits.denied_streams };
        let slot = self.take_slot(limit)?;
        let (head, body) = request.into_parts();
        self.check_leader(&head.headers).await?;
        let uri = head.uri.clone();
        let (service, _) = service_and_method(uri.path());
        self.check_open(service).await?;
        let answer = if service == lease_server::SERVICE_NAME {
            self.serve_keep_alives(head.headers, body).await
        } else {
            self.serve_watches(head, body)
        };
        Ok(hold_slot(slot, answer))
    }

    fn take_slot(&self, limit: &SharedLimit) -> Result<Slot, Status> {
        limit.take(&self.client.holder()).map_err(|used_up| refusal(&self.client, &used_up.to_string()))
    }

    async fn answer_call(&self, request: Request) -> Result<Response, Status> {
        let limits = &self.limits;
        if has_request_stream(request.uri().path()) {
            return self.open_stream(request).await;
        }
        let is_login = LOGIN_PATHS.contains(&request.uri().path());
        let shared = &self.node().limits;
        let slot = match (!is_login).then(|| limits.take_first_call(|| self.node().memory.pressure.is_short())) {
            Some(Some(permit)) => Either::Left(permit),
            Some(None) => Either::Right(Box::new(self.take_slot(&shared.last_calls)?)),
            None => Either::Right(Box::new(self.take_slot(&shared.logins)?)),
        };
        let (head, body) = request.into_parts();
        self.check_leader(&head.headers).await?;
        let uri = head.uri.clone();
        let (service, method) = service_and_method(uri.path());
        self.check_open(service).await?;
        // These two membership requests contain a list, which takes more memory once it is decoded.
        let is_small = is_login || matches!(method, "MemberAdd" | "MemberUpdate");
        let bytes_max = if is_small { SMALL_BYTES_MAX } else { limits.request_bytes_max + EXCESS_BYTES_MAX };
        let read = tokio::time::timeout(REQUEST_TIMEOUT, limits.read(&self.client, body, bytes_max));
        let (message, _memory) = match read.await.map_err(|_| timed_out())?? {
            (message, memory) if message[0] == 0 => (message, memory),
            (compressed, _memory) => limits.decompress(&self.client, &compressed, &head.headers, bytes_max)?,
        };
        if message.len() - PREFIX_BYTES > limits.request_bytes_max {
            return Err(request_too_large());
        }
        // Bypass tonic for the common calls: it would hold a range in memory twice, and its buffers
        // cost more than a small write.
        let answer = match (service, method) {
            (kv_server::SERVICE_NAME, "Range") => {
                drop(head);
                return Ok(match self.encode_range(decode(message)?).await? {
                    RangeAnswer::Whole(answer) => respond(iter([Ok(keeping(answer, slot))])),
                    RangeAnswer::Parts(parts) => hold_slot(slot, respond(parts)),
                });
            }
            (kv_server::SERVICE_NAME, "Put") => self.encode(self.put_key(decode(message)?).await?, false).await,
            (kv_server::SERVICE_NAME, "DeleteRange") => {
                self.encode(self.delete_keys(decode(message)?).await?, false).await
            }
            (kv_server::SERVICE_NAME, "Txn") => {
                self.check_transaction_parts(transport::count_transaction_parts(&message[PREFIX_BYTES..]))?;
                let request = decode(message)?;
                let is_read = only_reads(&request);
                self.encode(self.transact(request).await?, is_read).await
            }
            _ => {
                let answer =
                    Box::pin(self.dispatch(service, method, Request::from_parts(head, message.into()), bytes_max))
                        .await?;
                if method == "Observe" {
                    let watch = self.node().accounts.watch(self.client.source.as_ref());
                    let slots = (self.take_slot(&shared.etcd_streams)?, watch.map_err(|quota| status_of(&quota))?);
                    return Ok(hold_slot(slots, answer));
                }
                if matches!(method, "RangeStream" | "Snapshot") {
                    return Ok(hold_slot(slot, answer));
                }
                let body = answer.into_body().collect().await.map_err(|error| Status::internal(error.to_string()))?;
                let body = body.to_bytes();
                limits.hold(self.client.key(), body.len(), || body)
            }
        };
        // A write has already been applied at this point, so the error must not imply that it
        // failed.
        let answer = answer.ok_or_else(timed_out)?;
        Ok(respond(iter([Ok(keeping(answer, slot))])))
    }

    /// Encodes a response, unless the budget is exhausted. A read has already waited for its memory.
    async fn encode(&self, message: impl Message + 'static, is_read: bool) -> Option<Bytes> {
        let (caller, length, budget) = (self.client.key(), message.encoded_len(), &self.limits.answers);
        let prefix = u32::try_from(length).ok()?;
        if length <= SMALL_BYTES_MAX {
            return Some(prefixed(prefix, length, &message));
        }
        let memory = if is_read { budget.take_again(caller, length) } else { budget.try_take(caller, length)? };
        let encode = move || keeping(prefixed(prefix, length, &message), memory);
        if length <= FOREGROUND_BYTES_MAX { Some(encode()) } else { background::spawn(encode).await.ok() }
    }

    /// Refuses calls about keys and leases during a migration. etcd may have newer data, so even a
    /// read could miss a write that the same client has made there.
    async fn check_open(&self, service: &str) -> Result<(), Status> {
        let shared = &self.node().shared;
        let has_data = || {
            ![cluster_server::SERVICE_NAME, maintenance_server::SERVICE_NAME, auth_server::SERVICE_NAME]
                .contains(&service)
        };
        // After a crash, the state may not show the migration yet.
        if !(shared.reader().is_migrating() || self.node().is_replaying()) || !has_data() {
            return Ok(());
        }
        // The migration may have just finished on the leader.
        Box::pin(self.caller.catch_up()).await;
        if shared.reader().is_migrating() { Err(try_another_member()) } else { Ok(()) }
    }

    /// Calls a service. The service is created for this client, so every method knows its caller.
    async fn dispatch(
        &self,
        service: &str,
        method: &str,
        request: Request,
        bytes_max: usize,
    ) -> Result<Response, Status> {
        // A macro, because each service has a type of its own.
        macro_rules! call {
            ($server:ident) => {
                $server::new(self.clone())
                    .accept_compressed(CompressionEncoding::Gzip)
                    .max_decoding_message_size(bytes_max)
                    .call(request)
            };
        }
        let answer = match service {
            kv_server::SERVICE_NAME => call!(KvServer),
            watch_server::SERVICE_NAME => return Err(no_method(service, method)),
            lease_server::SERVICE_NAME => call!(LeaseServer),
            cluster_server::SERVICE_NAME => call!(ClusterServer),
            maintenance_server::SERVICE_NAME => call!(MaintenanceServer),
            auth_server::SERVICE_NAME => call!(AuthServer),
            lock_server::SERVICE_NAME => call!(LockServer),
            election_server::SERVICE_NAME => call!(ElectionServer),
            _ => return Err(no_service(service)),
        };
        let Ok(answer) = answer.await;
        match Status::from_header_map(answer.headers()) {
            None => Ok(answer.map(Body::new)),
            Some(status) if status.code() == Code::Unimplemented && status.message().is_empty() => {
                Err(no_method(service, method))
            }
            Some(status) => Err(status),
        }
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

fn service_and_method(path: &str) -> (&str, &str) {
    let path = path.trim_start_matches('/');
    path.split_once('/').unwrap_or((path, ""))
}

fn no_method(service: &str, method: &str) -> Status {
    Status::unimplemented(format!("unknown method {method} for service {service}"))
}

fn no_service(service: &str) -> Status {
    Status::unimplemented(format!("unknown service {service}"))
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
    answer.map(|body| {
        Body::new(body.map_frame(move |frame| {
            let _slot = &slot;
            frame
        }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::read::GzEncoder;

    fn limits_of(bytes: usize) -> CallLimits {
        CallLimits::new(1 << 20, Budget::new(bytes), Budget::new(bytes))
    }

    fn message(length: u32) -> Vec<u8> {
        [&[0][..], &length.to_be_bytes(), &vec![7; length as usize]].concat()
    }

    #[tokio::test]
    async fn a_request_is_one_message_however_it_is_cut() {
        let limits = limits_of(1 << 28);
        let bytes = iter(message(9)).map(|byte| Ok::<_, Infallible>(vec![byte]));
        assert_eq!(limits.read(&ApiClient::default(), Body::from_stream(bytes), 9).await.unwrap().0, message(9));
        for malformed in [vec![], vec![0; 4], message(9)[..13].to_vec(), message(9).repeat(2)] {
            assert_eq!(
                limits.read(&ApiClient::default(), malformed.into(), 9).await.unwrap_err().code(),
                Code::Internal
            );
        }
        let refused =
            limits.read(&ApiClient::default(), message(10)[..PREFIX_BYTES].to_vec().into(), 9).await.unwrap_err();
        assert_eq!(refused.message(), "grpc: received message larger than max (10 vs. 9)");
    }

    #[test]
    fn a_compressed_request_is_limited_by_its_uncompressed_size() {
        let limits = limits_of(20_000);
        let mut compressed = vec![1, 0, 0, 0, 0];
        GzEncoder::new(&[7; 20_000][..], Compression::fast()).read_to_end(&mut compressed).unwrap();
        let decompress = |message: &[u8], encoding: &str, bytes_max| {
            let headers = HeaderMap::from_iter([("grpc-encoding".parse().unwrap(), encoding.parse().unwrap())]);
            limits.decompress(&ApiClient::default(), message, &headers, bytes_max).map_err(|status| status.code())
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

    #[tokio::test]
    async fn small_calls_pass_while_large_ones_take_all_the_room() {
        let limits = limits_of(20_000);
        let client = ApiClient::default();
        let read = |length| limits.read(&client, message(length).into(), 1 << 20);
        let first = read(20_000).await.unwrap();
        assert_eq!(read(20_000).await.unwrap_err().message(), "etcdserver: too many requests");
        read(100).await.unwrap();
        drop(first);
        read(20_000).await.unwrap();
        let calls: Vec<_> = std::iter::from_fn(|| limits.take_first_call(|| true)).collect();
        assert!(calls.len() == FIRST_CALLS_MIN && limits.take_first_call(|| false).is_some());
        let hold = |length| limits.hold(client.key(), length as usize, || message(length).into());
        let _unread = hold(20_000).unwrap();
        assert!(hold(100).is_some() && hold(20_000).is_none());
    }
}
