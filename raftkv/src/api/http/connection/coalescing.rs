//! Lets HTTP/2 send many small responses with one system call.
//!
//! On a socket with vectored writes, the `h2` crate flushes after each DATA frame of 256 bytes or
//! more, to save a copy. With TLS, these flushes cost a TLS record and a system call for every
//! response. On a socket without vectored writes, `h2` batches frames of up to 1 KiB, but writes
//! each longer frame in two parts. This module provides such a socket, with a buffer that joins the
//! two parts again.
//!
//! In addition, tokio runs the connection's task right after the task that woke it. At that moment,
//! other responses are almost ready. The connection therefore yields once before it flushes a small
//! amount of data.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

/// A buffer of at least this size is flushed without waiting for more data.
const BATCH_BYTES_MIN: usize = 1 << 10;

/// A buffered socket without vectored writes.
pub(crate) struct Coalescing<S> {
    socket: BufWriter<S>,
    has_yielded: bool,
}

impl<S: AsyncWrite> Coalescing<S> {
    pub(crate) fn new(socket: S) -> Coalescing<S> {
        Coalescing { socket: BufWriter::new(socket), has_yielded: false }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.has_yielded && (1..BATCH_BYTES_MIN).contains(&self.socket.buffer().len()) {
            self.has_yielded = true;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let flushed = ready!(Pin::new(&mut self.socket).poll_flush(context));
        self.has_yielded = false;
        Poll::Ready(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
