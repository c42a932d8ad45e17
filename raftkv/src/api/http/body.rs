//! Reads request bodies and holds response bodies within the memory limits.

use super::HttpApi;
use super::limits::{BODY_TIMEOUT, JSON_BYTES_MAX};
use super::problem::Problem;
use crate::api::memory_budget::MemoryBudget;
use axum::body::{Body, HttpBody, to_bytes};
use axum::http::StatusCode;
use bytes::Bytes;
use http_body_util::LengthLimitError;
use std::error::Error;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

impl HttpApi {
    /// Reads a value once memory is available for it.
    pub(super) async fn value(&self, body: Body) -> Result<(Bytes, OwnedSemaphorePermit), Problem> {
        let bytes_max = self.caller.service().limits().value_bytes_max;
        self.request_budget.read(body, "value", bytes_max, BODY_TIMEOUT).await
    }

    /// Reads JSON once memory is available for it.
    pub(super) async fn json(&self, body: Body) -> Result<(String, OwnedSemaphorePermit), Problem> {
        self.request_budget.read_json(body, JSON_BYTES_MAX).await
    }

    /// Returns a response body that counts against the budget until the client has read it.
    pub(super) fn answer(&self, bytes: impl Into<Bytes>) -> Result<Bytes, Problem> {
        self.response_budget.hold(bytes.into()).ok_or_else(|| {
            Problem::unavailable("this node holds too many responses that clients have not read yet; try another node")
        })
    }
}

impl MemoryBudget {
    /// Reads JSON. Ignores a byte order mark.
    pub(super) async fn read_json(
        &self,
        body: Body,
        bytes_max: u64,
    ) -> Result<(String, OwnedSemaphorePermit), Problem> {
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
    ) -> Result<(Bytes, OwnedSemaphorePermit), Problem> {
        let size = body.size_hint();
        if size.lower() > bytes_max {
            let detail = format!("the {what} has {} bytes; at most {bytes_max} are allowed", size.lower());
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", detail));
        }
        let read = async {
            let memory = self.take(size.upper().unwrap_or(bytes_max).min(bytes_max)).await;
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
        let memory = MemoryBudget::new(1 << 20);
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
        let memory = MemoryBudget::new(1 << 20);
        let body = Body::from_stream(stream::pending::<Result<Bytes, Infallible>>());
        assert_eq!(status(memory.read(body, "value", KIB, Duration::from_millis(10)).await), 408);
        assert!(memory.try_take((1 << 20) - 1).is_some(), "its room is free again");
    }

    #[tokio::test]
    async fn a_body_waits_until_there_is_room() {
        let memory = MemoryBudget::new(16 << 10);
        let read = || memory.read(zeros(10 * KIB).into(), "value", 10 * KIB, BODY_TIMEOUT);
        let first = read().await.unwrap();
        let mut second = pin!(read());
        assert!(second.as_mut().now_or_never().is_none(), "there is no room for two");
        drop(first);
        assert_eq!(second.await.unwrap().0.len(), 10 << 10);
    }
}
