//! Reads request bodies and holds response bodies within the memory limits.

use super::HttpApi;
use super::limits::BODY_TIMEOUT;
use super::problem::Problem;
use crate::service::caller::ApiClient;
use crate::service::sharing::accounts::note_limit;
use axum::body::{Body, HttpBody, to_bytes};
use axum::http::StatusCode;
use bytes::Bytes;
use http_body_util::LengthLimitError;
use protocol::internal::CallerKey;
use replica::internal::service::SMALL_RESPONSE_BYTES_MAX;
use std::error::Error;
use std::time::Duration;
use transport::internal::{Budget, Reservation, keeping};

impl HttpApi {
    /// Reads a value once memory is available for it.
    pub(super) async fn value(&self, client: &ApiClient, body: Body) -> Result<(Bytes, Reservation), Problem> {
        let bytes_max = self.caller.service().limits().value_bytes_max;
        self.reader(client).read(body, "value", bytes_max, BODY_TIMEOUT).await
    }

    /// Reads JSON once memory is available for it. Ignores a byte order mark.
    pub(super) async fn json(
        &self,
        client: &ApiClient,
        body: Body,
        bytes_max: u64,
    ) -> Result<(String, Reservation), Problem> {
        self.reader(client).read_json(body, bytes_max).await
    }

    /// Returns a response body that counts against the budget until the client has read it.
    pub(super) fn answer(&self, client: &ApiClient, bytes: impl Into<Bytes>) -> Result<Bytes, Problem> {
        let bytes = bytes.into();
        let memory = self.caller.node().memory.responses.try_take(client.key(), bytes.len());
        memory.map(|memory| keeping(bytes, memory)).ok_or_else(|| {
            let detail = "this node holds too many responses that clients have not read yet; try another node";
            note_limit(client.source.as_ref(), detail);
            Problem::unavailable(detail)
        })
    }

    /// Like [`answer`](HttpApi::answer) for the value of a get, which has already waited for memory if it is large.
    pub(super) fn value_answer(&self, client: &ApiClient, value: Bytes) -> Result<Bytes, Problem> {
        if value.len() <= SMALL_RESPONSE_BYTES_MAX {
            return self.answer(client, value);
        }
        let memory = self.caller.node().memory.responses.take_again(client.key(), value.len());
        Ok(keeping(value, memory))
    }

    fn reader(&self, client: &ApiClient) -> BodyReader<'_> {
        BodyReader { budget: &self.caller.node().memory.requests, caller: client.key() }
    }
}

/// Reads the bodies of one caller.
struct BodyReader<'a> {
    budget: &'a Budget,
    caller: CallerKey,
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
            let bytes = size.upper().unwrap_or(bytes_max).min(bytes_max);
            let memory = self.budget.take(self.caller, usize::try_from(bytes).unwrap_or(usize::MAX)).await;
            let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
            (to_bytes(body, bytes_max).await, memory)
        };
        match tokio::time::timeout(timeout, read).await {
            Ok((Ok(bytes), memory)) => Ok((bytes, memory)),
            Ok((Err(error), _)) if error.source().is_some_and(|cause| cause.is::<LengthLimitError>()) => {
                let detail = format!("the {what} exceeds the limit of {bytes_max} bytes");
                Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", detail))
            }
            Ok((Err(error), _)) => Err(Problem::invalid(format!("the {what} was not received completely: {error}"))),
            Err(_) => {
                let detail = format!("the body did not arrive within {} s", timeout.as_secs());
                Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "timeout", detail))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::response::IntoResponse;
    use futures_util::{FutureExt, stream};
    use std::convert::Infallible;
    use std::pin::pin;

    const KIB: u64 = 1 << 10;

    fn zeros(bytes: u64) -> Vec<u8> {
        vec![0; usize::try_from(bytes).unwrap()]
    }

    fn status<T>(refused: Result<T, Problem>) -> u16 {
        refused.map(|_| ()).unwrap_err().into_response().status().as_u16()
    }

    #[tokio::test]
    async fn a_body_has_as_many_bytes_as_are_allowed() {
        let budget = Budget::new(1 << 20);
        let memory = BodyReader { budget: &budget, caller: CallerKey([1, 2, 3]) };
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
        let budget = Budget::new(1 << 20);
        let memory = BodyReader { budget: &budget, caller: CallerKey([1, 2, 3]) };
        let body = Body::from_stream(stream::pending::<Result<Bytes, Infallible>>());
        assert_eq!(status(memory.read(body, "value", KIB, Duration::from_millis(10)).await), 408);
        assert_eq!(budget.used(), 0, "its room is free again");
    }

    #[tokio::test]
    async fn a_body_waits_until_there_is_room() {
        let budget = Budget::new(16 << 10);
        let memory = BodyReader { budget: &budget, caller: CallerKey([1, 2, 3]) };
        let read = || memory.read(zeros(10 * KIB).into(), "value", 10 * KIB, BODY_TIMEOUT);
        let first = read().await.unwrap();
        let mut second = pin!(read());
        assert!(second.as_mut().now_or_never().is_none(), "there is no room for two");
        drop(first);
        assert_eq!(second.await.unwrap().0.len(), 10 << 10);
    }
}
