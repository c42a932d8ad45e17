//! Drains the rest of a request body that the handler did not read.
//!
//! Without draining, the server rejects the rest of the body: HTTP/2 resets the stream, and
//! HTTP/1.1 closes the connection. A client that is still sending, such as curl 7.88, may then lose
//! the response and the error message in it.

use crate::api::http::limits::BODY_TIMEOUT;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::header;
use hyper::body::{Frame, SizeHint};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::runtime::Handle;
use tokio::time::timeout;

/// Ensures that the body is read to its end, even if it is dropped early.
pub(crate) fn read_unread(request: Request) -> Request {
    if request.body().is_end_stream() {
        return request;
    }
    // A client that sets `Expect` sends nothing until the server starts to read the body.
    let is_coming = !request.headers().contains_key(header::EXPECT);
    request.map(|body| Body::new(Tracked { body, is_coming }))
}

struct Tracked {
    body: Body,
    /// Whether more data may arrive.
    is_coming: bool,
}

impl HttpBody for Tracked {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.is_coming = true;
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.is_coming = matches!(frame, Some(Ok(_)));
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        if self.is_coming
            && !self.is_end_stream()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(timeout(BODY_TIMEOUT, read_to_end(std::mem::take(&mut self.body))));
        }
    }
}

async fn read_to_end(mut body: Body) {
    while let Some(Ok(_)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    #[tokio::test]
    async fn a_refused_body_is_read_to_its_end_unless_the_client_waits() {
        let (parts, body) = mpsc::channel::<Result<&str, Infallible>>(1);
        let request = Request::new(Body::from_stream(ReceiverStream::new(body)));
        drop(read_unread(request));
        for _ in 0..9 {
            parts.send(Ok("part")).await.unwrap();
        }

        let (parts, body) = mpsc::channel::<Result<&str, Infallible>>(1);
        let request = Request::builder().header("expect", "100-continue");
        drop(read_unread(request.body(Body::from_stream(ReceiverStream::new(body))).unwrap()));
        parts.closed().await;
    }
}
