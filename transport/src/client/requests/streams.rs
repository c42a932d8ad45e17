//! The streams that carry a single request: a scan, a watch, a maintenance request or a relay.

use super::{BODY_TIMEOUT, ConnectionShared, ScanResponder, serve_requests};
use crate::client::admin;
use crate::client::codec::kind;
use crate::client::relay::{RELAYS_MAX, RELAYS_PER_CONNECTION_MAX, Target};
use crate::client::response_stream::ResponseStream;
use crate::client::watch::WatchResponder;
use crate::quic::dial::HELLO_BYTES_MAX;
use crate::quic::frame::{Envelope, FrameError, FrameReader, put_frame};
use bytes::BytesMut;
use prost::Message as _;
use protocol::maintenance::{MaintenanceRequest, REQUEST_BYTES_MAX};
use protocol::proto::client as wire;
use protocol::proto::client::ErrorCode;
use protocol::sharing::Resource;
use quinn::{Connection, RecvStream, SendStream};
use std::sync::Arc;

/// Serves an additional stream. Its first frame determines the stream's purpose.
pub(super) async fn serve_stream(
    shared: Arc<ConnectionShared>,
    connection: Connection,
    send: SendStream,
    receive: RecvStream,
) {
    let mut reader = FrameReader::new(receive);
    let limits = shared.listener.service.size_limits();
    match reader.envelope(limits.frame_bytes_max).await {
        Ok(Some(envelope)) if envelope.kind == kind::ADMIN => serve_admin(shared, send, reader, envelope).await,
        // The limit on values may be smaller than a certificate.
        Err(FrameError::TooLarge { kind: kind::ADMIN, request, length, .. }) => {
            let envelope = Envelope { length: u32::try_from(length).unwrap_or(u32::MAX), kind: kind::ADMIN, request };
            serve_admin(shared, send, reader, envelope).await;
        }
        Ok(Some(Envelope { length, kind: kind::SCAN | kind::WATCH, request }))
            if length as usize > limits.range_bytes_max() =>
        {
            let text = format!("the range request has {length} bytes, but the limit is {}", limits.range_bytes_max());
            let limit = limits.key_bytes_max as u64;
            let error = wire::Error { limit, ..wire::Error::new(ErrorCode::TooLarge, text) };
            refuse_stream(send, request, error).await;
        }
        Ok(Some(envelope)) if envelope.kind == kind::SCAN => serve_scan(shared, send, reader, envelope).await,
        Ok(Some(envelope)) if envelope.kind == kind::WATCH => serve_watch(shared, send, reader, envelope).await,
        Ok(Some(envelope)) if envelope.kind == kind::RELAY && envelope.length as usize <= HELLO_BYTES_MAX => {
            serve_relay(&shared, send, reader, envelope).await;
        }
        first => {
            let draining = shared.listener.draining.subscribe();
            serve_requests(shared, connection, send, reader, Some(first), draining).await;
        }
    }
}

async fn serve_admin(shared: Arc<ConnectionShared>, send: SendStream, mut reader: FrameReader, envelope: Envelope) {
    let (listener, length) = (&shared.listener, envelope.length as usize);
    let bytes_max = listener.service.size_limits().frame_bytes_max + admin::STEP_EXCESS_BYTES_MAX;
    if length > bytes_max {
        let text = format!("a maintenance request can have at most {bytes_max} bytes");
        return refuse_stream(send, envelope.request, wire::Error::new(ErrorCode::TooLarge, text)).await;
    }
    let slot = shared.admin.clone().acquire_owned().await.expect("the semaphore is never closed");
    let is_large = length > REQUEST_BYTES_MAX;
    let charged = u32::try_from(if is_large { listener.permits_for(length) } else { 0 });
    let charged = charged.expect("the length of a frame has 32 bits");
    let _memory = (
        shared.request_bytes.acquire_many(charged).await,
        shared.account().take(Resource::Requests, charged as usize).await,
    );
    let Ok(Ok(frame)) = tokio::time::timeout(BODY_TIMEOUT, reader.body(envelope)).await else { return };
    let mut stream =
        ResponseStream::new(send, envelope.request, listener.unread.clone(), vec![slot], shared.activity.begin());
    let reply = async {
        listener.service.maintain(&shared.client, &shared.source, MaintenanceRequest::decode(frame.body)?).await
    };
    let reply = tokio::select! {
        reply = reply => reply,
        () = stream.stopped() => return,
    };
    if stream.write(&mut admin::reply_frame(envelope.request, reply), || false).await.is_ok() {
        stream.finish();
    }
}

async fn serve_scan(shared: Arc<ConnectionShared>, send: SendStream, mut reader: FrameReader, envelope: Envelope) {
    let slot = shared.requests.clone().acquire_owned().await.expect("the semaphore is never closed");
    let unread = shared.listener.unread.clone();
    let responder = ScanResponder {
        stream: ResponseStream::new(send, envelope.request, unread, vec![slot], shared.activity.begin()),
        source: shared.source.clone(),
    };
    let Ok(Ok(frame)) = tokio::time::timeout(BODY_TIMEOUT, reader.body(envelope)).await else { return };
    match wire::ScanRequest::decode(frame.body) {
        Ok(_) if shared.is_removed() => drop(responder.send_error(shared.removed()).await),
        Ok(request) => shared.listener.service.scan(&shared.client, request, responder),
        Err(cause) => {
            let text = format!("the scan request cannot be decoded: {cause}");
            // Fails if the client has disconnected, and then nobody waits for the error.
            let _sent = responder.send_error(wire::Error::new(ErrorCode::Invalid, text)).await;
        }
    }
}

async fn serve_watch(shared: Arc<ConnectionShared>, send: SendStream, mut reader: FrameReader, envelope: Envelope) {
    let Ok(Ok(frame)) = tokio::time::timeout(BODY_TIMEOUT, reader.body(envelope)).await else { return };
    if shared.is_removed() {
        return refuse_stream(send, envelope.request, shared.removed()).await;
    }
    let slots = (shared.watches.clone().try_acquire_owned(), shared.listener.watches.clone().try_acquire_owned());
    let refused = match (wire::WatchRequest::decode(frame.body), slots) {
        (Ok(request), (Ok(connection_slot), Ok(listener_slot))) => {
            let unread = shared.listener.unread.clone();
            let stream = ResponseStream::new(
                send,
                envelope.request,
                unread,
                vec![connection_slot, listener_slot],
                shared.activity.begin(),
            );
            let responder = WatchResponder { stream, source: shared.source.clone(), account: shared.account().clone() };
            return shared.listener.service.watch(&shared.client, request, responder);
        }
        (Err(cause), _) => (ErrorCode::Invalid, format!("the watch request cannot be decoded: {cause}")),
        (Ok(_), slots) => {
            let limits = &shared.listener.limits;
            let text = match slots.0 {
                Err(_) => format!("this connection has {} watches, which is the limit", limits.watches_max),
                Ok(_) => format!("this node has {} watches, which is the limit", limits.watches_total_max),
            };
            (ErrorCode::TooMany, text)
        }
    };
    refuse_stream(send, envelope.request, wire::Error::new(refused.0, refused.1)).await;
}

async fn serve_relay(shared: &ConnectionShared, send: SendStream, mut reader: FrameReader, envelope: Envelope) {
    let Ok(Ok(frame)) = tokio::time::timeout(BODY_TIMEOUT, reader.body(envelope)).await else { return };
    let (Ok(address), Some(receive)) = (String::decode(frame.body), reader.into_source()) else { return };
    let slots = (shared.relays.try_acquire(), shared.listener.relays.try_acquire());
    let (code, text) = match shared.listener.service.relay_target(&address).filter(|_| !shared.is_removed()) {
        None => (ErrorCode::Invalid, "this is not the client address of a member".to_owned()),
        Some(_) if slots.0.is_err() || slots.1.is_err() => (
            ErrorCode::TooMany,
            format!("the limits are {RELAYS_MAX} relays, and {RELAYS_PER_CONNECTION_MAX} per connection"),
        ),
        Some(target) => match Target::find(&target).await {
            Ok(target) => {
                let _in_progress = shared.activity.begin();
                let ended = target.relay(send, receive, envelope.request).await;
                return tracing::debug!(client = %shared.client, address, ?ended, "a relay has ended");
            }
            Err(cause) => (ErrorCode::Unavailable, cause.to_string()),
        },
    };
    refuse_stream(send, envelope.request, wire::Error::new(code, text)).await;
}

/// Responds to the only request of a stream with an error.
async fn refuse_stream(mut send: SendStream, request: u64, error: wire::Error) {
    let mut out = BytesMut::new();
    put_frame(&mut out, kind::ERROR, request, &error);
    // Fails if the client has disconnected, and then nobody waits for the error.
    if send.write_chunk(out.freeze()).await.is_ok() {
        let _finished = send.finish();
    }
}
