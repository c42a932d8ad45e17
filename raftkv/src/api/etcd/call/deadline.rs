//! Ends a call when the time in its `grpc-timeout` header has passed.
//!
//! The call is dropped, as if the client had cancelled it. A write that has already been proposed
//! may still be applied, so `DEADLINE_EXCEEDED` says nothing about the outcome. gRPC defines the
//! code in this way, and clients do not retry after it.

use crate::api::etcd::grpc::{is_grpc, trailers_of};
use crate::api::etcd::json::{JSON_PREFIX, error_line, refused};
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, FutureExt, select};
use hyper::body::Frame;
use std::future::ready;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;

const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// The most digits that gRPC allows in a timeout.
const DIGITS_MAX: usize = 8;

/// When a call ends. It is an extension of the request.
#[derive(Clone, Copy)]
pub(in crate::api::etcd) struct Deadline(Instant);

impl Deadline {
    pub(in crate::api::etcd) fn has_passed(self) -> bool {
        self.0 <= Instant::now()
    }
}

/// Calls `respond`, and ends the call and its response at the deadline. Only gRPC calls and those
/// to the JSON gateway can have a deadline.
pub(crate) fn with_deadline(
    mut request: Request,
    respond: impl FnOnce(Request) -> BoxFuture<'static, Response>,
) -> BoxFuture<'static, Response> {
    let Some(protocol) = Protocol::of(&request) else { return respond(request) };
    let deadline = match timeout_of(request.headers()) {
        Ok(None) => return respond(request),
        Ok(Some(timeout)) => Deadline(Instant::now() + timeout),
        Err(value) => return ready(protocol.refuse(protocol.malformed(value))).boxed(),
    };
    // Timers have a resolution of a millisecond, which would be enough to propose a write.
    if deadline.has_passed() {
        return ready(protocol.refuse(exceeded())).boxed();
    }
    request.extensions_mut().insert(deadline);
    let finish = move |first| match first {
        Either::Left((response, timer)) => end_at(timer, protocol, response),
        Either::Right(((), _call)) => protocol.refuse(exceeded()),
    };
    select(respond(request), Box::pin(sleep_until(deadline.0))).map(finish).boxed()
}

#[derive(Clone, Copy)]
enum Protocol {
    Grpc,
    Json,
}

impl Protocol {
    fn of(request: &Request) -> Option<Protocol> {
        let is_json = || request.uri().path().starts_with(JSON_PREFIX);
        if is_grpc(request.headers()) { Some(Protocol::Grpc) } else { is_json().then_some(Protocol::Json) }
    }

    /// The codes and the first words are those of etcd.
    fn malformed(self, value: &HeaderValue) -> Status {
        let start = &value.as_bytes()[..value.len().min(4 * DIGITS_MAX)];
        let cause = format!(
            "\"{}\" is not a number of up to {DIGITS_MAX} digits followed by H, M, S, m, u or n",
            start.escape_ascii()
        );
        match self {
            Protocol::Grpc => Status::internal(format!("malformed grpc-timeout: {cause}")),
            Protocol::Json => Status::invalid_argument(format!("invalid grpc-timeout: {cause}")),
        }
    }

    fn refuse(self, status: Status) -> Response {
        match self {
            Protocol::Grpc => status.into_http(),
            Protocol::Json => refused(&status),
        }
    }

    fn last_frame(self, status: &Status) -> Frame<Bytes> {
        match self {
            Protocol::Grpc => trailers_of(status),
            Protocol::Json => Frame::data(error_line(status).into()),
        }
    }
}

fn exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// Returns the timeout, or the value that is malformed. As in etcd, the last of several values counts.
fn timeout_of(headers: &HeaderMap) -> Result<Option<Duration>, &HeaderValue> {
    headers.get_all(GRPC_TIMEOUT).iter().try_fold(None, |_, value| parse(value.as_bytes()).map(Some).ok_or(value))
}

fn parse(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    if digits.len() > DIGITS_MAX || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let count = str::from_utf8(digits).ok()?.parse().ok()?;
    match unit {
        b'H' => Some(Duration::from_hours(count)),
        b'M' => Some(Duration::from_mins(count)),
        b'S' => Some(Duration::from_secs(count)),
        b'm' => Some(Duration::from_millis(count)),
        b'u' => Some(Duration::from_micros(count)),
        b'n' => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

fn end_at(timer: Pin<Box<Sleep>>, protocol: Protocol, response: Response) -> Response {
    // A response of known length is complete, and has no place for an error.
    let is_complete = response.body().size_hint().exact().is_some();
    if is_complete { response } else { response.map(|body| Body::new(Limited { body: Some(body), timer, protocol })) }
}

/// A response that ends with an error when the timer expires.
struct Limited {
    /// `None` once the error has been sent.
    body: Option<Body>,
    timer: Pin<Box<Sleep>>,
    protocol: Protocol,
}

impl HttpBody for Limited {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        // The timer comes first, because a busy stream may always have a message ready.
        if this.timer.as_mut().poll(context).is_pending() {
            return Pin::new(body).poll_frame(context);
        }
        this.body = None;
        Poll::Ready(Some(Ok(this.protocol.last_frame(&exceeded()))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_up_to_eight_digits_and_a_unit() {
        for (value, nanoseconds) in [
            ("2H", 7_200_000_000_000),
            ("2M", 120_000_000_000),
            ("00000002S", 2_000_000_000),
            ("2m", 2_000_000),
            ("2u", 2_000),
            ("99999999n", 99_999_999),
            ("0S", 0),
        ] {
            assert_eq!(parse(value.as_bytes()), Some(Duration::from_nanos(nanoseconds)), "{value}");
        }
        for value in ["", "S", "1", "1s", "-1S", "+1S", "1.5S", " 1S", "123456789S", "1µ"] {
            assert_eq!(parse(value.as_bytes()), None, "{value}");
        }
    }
}
