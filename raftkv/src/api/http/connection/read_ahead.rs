//! Reads the request streams of gRPC calls before the calls are ready to consume the requests.
//!
//! The `h2` crate closes a connection that has about 2,000 small DATA frames unread, although flow
//! control allows far more. etcd clients send each keep-alive and each watch cancellation in its
//! own frame, up to 100,000 of them at once. The connection's task therefore takes these frames
//! from `h2` and joins them into larger chunks. It does so after every [`TURN_BYTES`] that it reads
//! from the socket, because a separate task might not be scheduled in time.
//!
//! At most [`STREAM_BYTES_MAX`] are read ahead for one stream, and the ledger limits all
//! streams. Beyond these limits, a stream is read only as fast as its call consumes the requests.

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt, poll_fn};
use protocol::sharing::{Account, Reservation, Resource};
use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The shortest gRPC request takes 14 bytes on the wire, so these are at most 1,170 frames.
const TURN_BYTES: usize = 16 << 10;
/// Enough for five keep-alives for each of 100,000 leases. The Go client repeats unanswered
/// keep-alives twice a second.
const STREAM_BYTES_MAX: u32 = 8 << 20;
/// The memory that a chunk takes in addition to its bytes.
const CHUNK_OVERHEAD_BYTES: usize = 128;

/// Reads the request streams of one connection.
pub(crate) struct ReadAhead {
    account: Account,
    readers: mpsc::UnboundedSender<BoxFuture<'static, ()>>,
    /// The bytes that may be read from the socket before the readers run again.
    allowance: Arc<AtomicUsize>,
}

struct Chunk {
    bytes: Result<Bytes, axum::Error>,
    _of_stream: OwnedSemaphorePermit,
    _of_total: Option<Reservation>,
}

impl ReadAhead {
    /// The connection's task must poll the returned future before each poll of the connection.
    pub(crate) fn new(account: Account) -> (ReadAhead, impl Future<Output = Infallible>) {
        // The number of streams on a connection is limited.
        let (readers, mut added) = mpsc::unbounded_channel();
        let allowance = Arc::new(AtomicUsize::new(TURN_BYTES));
        let read_ahead = ReadAhead { account, readers, allowance: allowance.clone() };
        let mut running = FuturesUnordered::new();
        let run = std::future::poll_fn(move |context| {
            while let Poll::Ready(Some(reader)) = added.poll_recv(context) {
                running.push(reader);
            }
            while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {}
            allowance.store(TURN_BYTES, Ordering::Relaxed);
            Poll::Pending
        });
        (read_ahead, run)
    }

    /// Returns a socket that reads at most [`TURN_BYTES`] between two runs of the readers.
    pub(crate) fn throttle<S>(&self, socket: S) -> ThrottledSocket<S> {
        ThrottledSocket { socket, allowance: self.allowance.clone() }
    }

    /// Returns a body with the same bytes, which are read as soon as they arrive.
    pub(crate) fn of(&self, body: Body) -> Body {
        let (chunks, mut received) = mpsc::unbounded_channel();
        let account = self.account.clone();
        let reader = async move {
            tokio::select! {
                () = read(body, &chunks, account) => {}
                () = chunks.closed() => {}
            }
        };
        // If the connection has ended, so has the body.
        let _ = self.readers.send(reader.boxed());
        Body::from_stream(poll_fn(move |context| received.poll_recv(context)).map(|chunk: Chunk| chunk.bytes))
    }
}

async fn read(body: Body, chunks: &mpsc::UnboundedSender<Chunk>, account: Account) {
    const NEVER_CLOSED: &str = "the semaphore is never closed";
    let own = Arc::new(Semaphore::new(STREAM_BYTES_MAX as usize));
    let mut frames = body.into_data_stream().fuse();
    while let Some(first) = frames.next().await {
        let (mut joined, mut frame, mut failure) = (BytesMut::new(), Some(first), None);
        while let Some(arrived) = frame.take() {
            match arrived {
                Ok(bytes) => {
                    joined.extend_from_slice(&bytes);
                    frame = frames.next().now_or_never().flatten();
                }
                Err(error) => failure = Some(error),
            }
        }
        let cost = u32::try_from(joined.capacity() + CHUNK_OVERHEAD_BYTES).unwrap_or(u32::MAX).min(STREAM_BYTES_MAX);
        let has_failed = failure.is_some();
        for bytes in [Ok(joined.freeze())].into_iter().chain(failure.map(Err)) {
            let of_total = tokio::select! {
                biased;
                memory = account.take(Resource::ReadAhead, cost as usize) => Some(memory),
                // A stream without a backlog always gets one chunk, whatever other clients do.
                _ = own.acquire_many(STREAM_BYTES_MAX) => None,
            };
            let of_stream = own.clone().acquire_many_owned(cost).await.expect(NEVER_CLOSED);
            // The caller notices that the call has ended.
            let _ = chunks.send(Chunk { bytes, _of_stream: of_stream, _of_total: of_total });
        }
        if has_failed {
            return;
        }
    }
}

/// A socket that limits how much is read between two runs of the readers. See
/// [`ReadAhead::throttle`].
pub(crate) struct ThrottledSocket<S> {
    socket: S,
    allowance: Arc<AtomicUsize>,
}

impl<S: AsyncRead + Unpin> AsyncRead for ThrottledSocket<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (left, before) = (self.allowance.load(Ordering::Relaxed), into.filled().len());
        if left == 0 {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(pin!((&mut self.socket).take(left as u64)).poll_read(context, into))?;
        self.allowance.store(left - (into.filled().len() - before), Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ThrottledSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
