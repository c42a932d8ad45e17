//! Reads request bodies and holds response bodies within the memory limits.

use super::HttpApi;
use super::connection::backlog::BUFFERED_BYTES;
use super::limits::BODY_TIMEOUT;
use super::problem::Problem;
use crate::service::gate::{Refusal, Ticket};
use axum::body::{Body, HttpBody, to_bytes};
use axum::http::StatusCode;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use http_body_util::LengthLimitError;
use protocol::sharing::{ALLOWANCE_BYTES, Account, Reservation, Resource, keeping};
use replica::serving::service::SMALL_RESPONSE_BYTES_MAX;
use std::error::Error;
use std::time::Duration;

impl HttpApi {
    /// Reads a value once memory is available for it.
    pub(super) async fn value(&self, ticket: &Ticket, body: Body) -> Result<(Bytes, Reservation), Problem> {
        let bytes_max = self.gate.request_limits().value_bytes_max;
        self.reader(ticket).read(body, "value", bytes_max, BODY_TIMEOUT).await
    }

    /// Reads JSON once memory is available for it. Ignores a byte order mark.
    pub(super) async fn json(
        &self,
        ticket: &Ticket,
        body: Body,
        bytes_max: u64,
    ) -> Result<(String, Reservation), Problem> {
        self.reader(ticket).read_json(body, bytes_max).await
    }

    /// Returns a response body that counts against the budget until the client has read it. A large response
    /// `has_waited` for that memory if it is the value of a get.
    pub(super) fn hold(&self, ticket: &Ticket, bytes: Bytes, has_waited: bool) -> Result<Bytes, Refusal> {
        let account = ticket.account();
        // A client must learn the outcome of its write, if that costs as little as an error would.
        let is_owed =
            if bytes.len() <= SMALL_RESPONSE_BYTES_MAX { ticket.admitted.may_have_written() } else { has_waited };
        let memory = if is_owed {
            Some(account.charge(Resource::Responses, bytes.len()))
        } else {
            account.try_take(Resource::Responses, bytes.len())
        };
        memory.map(|memory| keeping(bytes, memory)).ok_or_else(|| ticket.fail(ticket.admitted.lose_response()))
    }

    fn reader<'a>(&self, ticket: &'a Ticket) -> BodyReader<'a> {
        BodyReader { account: ticket.account(), limit: self.gate.ledger().plan().limit(Resource::Requests) }
    }
}

/// Reads the bodies of one caller.
struct BodyReader<'a> {
    account: &'a Account,
    /// A body of unknown length reserves no more than this, so that it leaves the reserve to other callers.
    limit: usize,
}

impl BodyReader<'_> {
    async fn read_json(&self, body: Body, bytes_max: u64) -> Result<(String, Reservation), Problem> {
        let (bytes, memory) = self.read(body, "JSON", bytes_max, BODY_TIMEOUT).await?;
        let mut text = String::from_utf8(bytes.into()).map_err(|_| {
            Problem::invalid("the JSON is not UTF-8; send binary keys and values as key_base64 and value_base64")
        })?;
        if text.starts_with('\u{feff}') {
            text.remove(0);
        }
        Ok((text, memory))
    }

    /// Reads a body once memory is available for it.
    async fn read(
        &self,
        body: Body,
        what: &str,
        bytes_max: u64,
        timeout: Duration,
    ) -> Result<(Bytes, Reservation), Problem> {
        let size = body.size_hint();
        if size.lower() > bytes_max {
            let detail = format!("the {what} has {} bytes; at most {bytes_max} are allowed", size.lower());
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", detail));
        }
        let read = async {
            let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
            let body = if size.exact().is_some() { body } else { measured_if_small(body).await };
            let length = body.size_hint().exact().and_then(|length| usize::try_from(length).ok());
            let length = length.map(|length| length.min(bytes_max));
            let bytes = length.unwrap_or(bytes_max.min(self.limit));
            let mut memory = self.account.take_for_request(bytes, bytes.min(BUFFERED_BYTES)).await?;
            let read = to_bytes(body, bytes_max).await.inspect(|bytes| memory.resize(bytes.len()));
            Some(read.map(|bytes| (bytes, memory)))
        };
        match tokio::time::timeout(timeout, read).await {
            Ok(Some(Ok(read))) => Ok(read),
            Ok(None) => Err(Problem::unavailable("too many requests wait for this node's memory; retry in a moment")),
            Ok(Some(Err(error))) if error.source().is_some_and(|cause| cause.is::<LengthLimitError>()) => {
                let detail = format!("the {what} exceeds the limit of {bytes_max} bytes");
                Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", detail))
            }
            Ok(Some(Err(error))) => Err(Problem::invalid(format!("the {what} was not received completely: {error}"))),
            Err(_) => {
                let detail = format!("the body did not arrive within {} s", timeout.as_secs());
                Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "timeout", detail))
            }
        }
    }
}

/// Reads the beginning of a body of unknown length, so that a small one need not wait for the memory of the largest.
async fn measured_if_small(body: Body) -> Body {
    let (mut start, mut rest) = (Vec::new(), body.into_data_stream());
    while let Some(part) = rest.next().await {
        match part {
            Ok(bytes) if start.len() + bytes.len() <= ALLOWANCE_BYTES => start.extend_from_slice(&bytes),
            Ok(_) | Err(_) => return Body::from_stream(stream::iter([Ok(start.into()), part]).chain(rest)),
        }
    }
    start.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::response::IntoResponse;
    use futures_util::FutureExt;
    use protocol::sharing::{Ledger, Plan};
    use std::convert::Infallible;
    use std::pin::pin;

    const KIB: u64 = 1 << 10;

    fn account_with(limit: usize) -> Account {
        Ledger::new(Plan::of(1 << 30).with_limit(Resource::Requests, limit), ()).account(None).clone()
    }

    fn zeros(bytes: u64) -> Vec<u8> {
        vec![0; usize::try_from(bytes).unwrap()]
    }

    fn status<T>(refused: Result<T, Problem>) -> u16 {
        refused.map(|_| ()).unwrap_err().into_response().status().as_u16()
    }

    #[tokio::test]
    async fn a_body_has_as_many_bytes_as_are_allowed() {
        let account = &account_with(1 << 20);
        let memory = BodyReader { account, limit: 1 << 20 };
        let read = |body| memory.read(body, "value", KIB, BODY_TIMEOUT);
        // The length of a streamed body is not known in advance.
        let in_parts = |bytes| Body::from_stream(stream::iter([Ok::<_, Infallible>(zeros(bytes))]));
        for (whole, too_long) in [(zeros(KIB).into(), zeros(KIB + 1).into()), (in_parts(KIB), in_parts(KIB + 1))] {
            assert_eq!(read(whole).await.unwrap().0.len(), 1024);
            assert_eq!(status(read(too_long).await), 413);
        }
    }

    #[tokio::test]
    async fn a_body_that_does_not_arrive_is_given_up() {
        let account = &account_with(1 << 20);
        let memory = BodyReader { account, limit: 1 << 20 };
        let body = Body::from_stream(stream::pending::<Result<Bytes, Infallible>>());
        assert_eq!(status(memory.read(body, "value", KIB, Duration::from_millis(10)).await), 408);
        assert_eq!(account.held(Resource::Requests), 0, "its room is free again");
    }

    #[tokio::test]
    async fn a_small_body_of_unknown_length_needs_little_memory_and_a_large_one_stays_whole() {
        let account = &account_with(1 << 20);
        let memory = BodyReader { account, limit: 1 << 20 };
        let parts = |count| stream::iter((0..count).map(|part| Ok::<_, Infallible>(vec![part; 1000])));
        let read = |count| memory.read(Body::from_stream(parts(count)), "value", 1 << 20, BODY_TIMEOUT);
        assert!(read(9).await.unwrap().0.into_iter().eq((0..9).flat_map(|part| [part; 1000])));
        let _most = account.charge(Resource::Requests, 1000 << 10);
        assert_eq!(read(2).now_or_never().unwrap().unwrap().0.len(), 2000);
    }

    #[tokio::test]
    async fn a_body_waits_until_there_is_room() {
        let account = &account_with(16 << 10);
        let memory = BodyReader { account, limit: 16 << 10 };
        let read = || memory.read(zeros(10 * KIB).into(), "value", 10 * KIB, BODY_TIMEOUT);
        let first = read().await.unwrap();
        let mut second = pin!(read());
        assert!(second.as_mut().now_or_never().is_none(), "there is no room for two");
        drop(first);
        assert_eq!(second.await.unwrap().0.len(), 10 << 10);
    }
}
