//! Reads and writes the messages of `LeaseKeepAlive` without tonic, whose buffers cost more than a
//! renewal does if the client opens a stream for it.

use crate::api::etcd::grpc::{PREFIX_BYTES, STREAMED_BYTES_MAX, announced_length, decode, decompress, respond};
use crate::api::etcd::{EtcdApi, status_of};
use crate::service::gate::{Intent, Operation};
use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::{BufMut, Bytes, BytesMut};
use etcd_api::etcdserverpb::LeaseKeepAliveResponse;
use futures_util::FutureExt;
use futures_util::stream::{Stream, StreamExt, iter, poll_fn};
use prost::Message;
use std::task::{Poll, ready};
use tonic::Status;

/// Responses that are ready together are joined up to this size.
const JOINED_BYTES_MAX: usize = 32 << 10;

impl EtcdApi {
    /// Serves a call of the method `LeaseKeepAlive`.
    pub(in crate::api::etcd) async fn serve_keep_alives(&self, headers: HeaderMap, body: Body) -> Response {
        // The responses name the revision from before their renewals, which must not have gone back.
        if let Err(refusal) = self.ticket.admitted.part(Intent::Route(Operation::RenewLease)).await {
            return status_of(refusal).into_http();
        }
        let ended = self.end_of_stream();
        let mut requests = self.requests(headers, body).fuse();
        let first = requests.next().now_or_never().flatten();
        let has_request = first.is_some();
        let mut responses = joined(self.keep_alives(iter(first).chain(requests), ended)).fuse();
        // The headers wait for the first response, which saves a packet. Without a request they must not
        // wait, because some clients send their first request only after they have received the headers.
        let first = if has_request { responses.next().await } else { None };
        respond(iter(first).chain(responses))
    }

    /// Decodes a stream of requests. The caller must stop after an error.
    pub(in crate::api::etcd) fn requests<M: Message + Default>(
        &self,
        headers: HeaderMap,
        body: Body,
    ) -> impl Stream<Item = Result<M, Status>> + Unpin + use<M> {
        let api = self.clone();
        let request = move |message: Bytes| match message[0] {
            0 => decode(message),
            _ => decode(decompress(|bytes| api.take_for_request(bytes), &message, &headers, STREAMED_BYTES_MAX)?.0),
        };
        messages(body).map(move |message| message.and_then(&request))
    }
}

/// Splits a body into messages, each with its prefix. The caller must stop after an error.
fn messages(body: Body) -> impl Stream<Item = Result<Bytes, Status>> + Unpin {
    let (mut parts, mut unread) = (body.into_data_stream(), BytesMut::new());
    poll_fn(move |context| {
        loop {
            if let Some(length) = announced_length(&unread, STREAMED_BYTES_MAX)?
                && unread.len() >= PREFIX_BYTES + length
            {
                return Poll::Ready(Some(Ok(unread.split_to(PREFIX_BYTES + length).freeze())));
            }
            match ready!(parts.poll_next_unpin(context)) {
                Some(part) => unread.extend_from_slice(&part.map_err(|error| Status::cancelled(error.to_string()))?),
                None if unread.is_empty() => return Poll::Ready(None),
                None => return Poll::Ready(Some(Err(Status::internal("grpc: the stream ends within a message")))),
            }
        }
    })
}

/// Encodes responses, and joins those that are ready together.
fn joined(
    responses: impl Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Unpin,
) -> impl Stream<Item = Result<Bytes, Status>> + Unpin {
    let (mut responses, mut failure) = (responses.fuse(), None);
    poll_fn(move |context| {
        let mut encoded = Vec::new();
        while failure.is_none() && encoded.len() < JOINED_BYTES_MAX {
            match responses.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(response))) => {
                    let length = response.encoded_len();
                    encoded.reserve(PREFIX_BYTES + length);
                    encoded.put_u8(0);
                    encoded.put_u32(u32::try_from(length).expect("a response has a few numbers"));
                    response.encode_raw(&mut encoded);
                }
                Poll::Ready(Some(Err(error))) => failure = Some(error),
                Poll::Pending if encoded.is_empty() => return Poll::Pending,
                Poll::Pending | Poll::Ready(None) => break,
            }
        }
        Poll::Ready(if encoded.is_empty() { failure.take().map(Err) } else { Some(Ok(encoded.into())) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;
    use tonic::Code;

    #[tokio::test]
    async fn messages_are_found_however_the_body_is_cut() {
        let sent: [&[u8]; 3] = [&[0, 0, 0, 0, 2, 8, 7], &[0, 0, 0, 0, 0], &[1, 0, 0, 0, 1, 9]];
        for part_bytes in 1..=sent.concat().len() {
            let parts: Vec<_> =
                sent.concat().chunks(part_bytes).map(|part| Ok::<_, Infallible>(part.to_vec())).collect();
            let found: Vec<Bytes> = messages(Body::from_stream(iter(parts))).map(Result::unwrap).collect().await;
            assert_eq!(found, sent, "parts of {part_bytes} bytes");
        }
    }

    #[tokio::test]
    async fn an_incomplete_or_oversized_message_is_an_error() {
        for (body, code) in [
            (vec![0, 0, 0], Code::Internal),
            (vec![0, 0, 0, 0, 2, 8], Code::Internal),
            (vec![0, 1, 0, 0, 0], Code::ResourceExhausted),
        ] {
            assert_eq!(messages(body.into()).next().await.unwrap().unwrap_err().code(), code);
        }
    }

    #[tokio::test]
    async fn responses_are_sent_before_the_error_that_follows_them() {
        let response = |id| Ok(LeaseKeepAliveResponse { header: None, id, ttl: 0 });
        let mut parts = joined(iter([response(1), response(2), Err(Status::unavailable("stopped"))]));
        assert_eq!(parts.next().await.unwrap().unwrap(), [0, 0, 0, 0, 2, 16, 1, 0, 0, 0, 0, 2, 16, 2][..]);
        assert_eq!(parts.next().await.unwrap().unwrap_err().code(), Code::Unavailable);
    }
}
