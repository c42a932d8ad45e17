//! Lets HTTP/2 send many responses with one system call.
//!
//! The `h2` crate flushes after each DATA frame that is not tiny, to save a copy. With TLS, these
//! flushes cost a record and a system call for every response, and for every 16 KiB of a stream.
//!
//! So a flush that follows a write only wakes the connection's task. After its handshake, `h2`
//! flushes whenever it is polled. The data is sent by the first flush that finds nothing new, or
//! when the buffer is full. By then, the responses that were almost ready have joined it. Nothing
//! waits for a timer.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// rustls encrypts at most this much for one system call.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// A larger buffer is freed once it is empty, so that an idle connection takes little memory.
const IDLE_BUFFER_BYTES_MAX: usize = 8 << 10;

/// A buffered socket that postpones flushes.
pub(crate) struct Coalescing<S> {
    socket: S,
    buffer: Vec<u8>,
    /// The number of bytes at the start of the buffer that the socket has taken.
    written: usize,
    /// Whether there was a write since the last flush.
    has_grown: bool,
    /// Whether the handshake was flushed. `h2` flushes it only once, so that cannot be postponed.
    is_open: bool,
}

impl<S: AsyncWrite + Unpin> Coalescing<S> {
    pub(crate) fn new(socket: S) -> Coalescing<S> {
        Coalescing { socket, buffer: Vec::new(), written: 0, has_grown: false, is_open: false }
    }

    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.buffer.len() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, &self.buffer[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.written += bytes,
            }
        }
        self.buffer.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.buffer.len() == BUFFER_BYTES_MAX {
            ready!(self.poll_drain(context))?;
        }
        let taken = bytes.len().min(BUFFER_BYTES_MAX - self.buffer.len());
        if self.buffer.len() + taken > IDLE_BUFFER_BYTES_MAX {
            let room = BUFFER_BYTES_MAX - self.buffer.len();
            self.buffer.reserve_exact(room);
        }
        self.buffer.extend_from_slice(&bytes[..taken]);
        self.has_grown = true;
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.has_grown) && self.is_open {
            context.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_drain(context))?;
        if self.buffer.capacity() > IDLE_BUFFER_BYTES_MAX {
            self.buffer = Vec::new();
        }
        ready!(Pin::new(&mut self.socket).poll_flush(context))?;
        self.is_open = true;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(context))?;
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use tokio::io::AsyncWriteExt;

    #[tokio::test]
    async fn data_is_sent_by_a_repeated_flush_by_a_full_buffer_and_by_a_shutdown() {
        let mut coalescing = Coalescing::new(Vec::new());
        coalescing.write_all(b"settings").await.unwrap();
        coalescing.flush().await.unwrap();
        assert_eq!(std::mem::take(&mut coalescing.socket), b"settings");

        for frame in [b"one", b"two"] {
            coalescing.write_all(frame).await.unwrap();
            coalescing.flush().await.unwrap();
        }
        assert_eq!(coalescing.socket, b"");
        coalescing.flush().await.unwrap();
        assert_eq!(coalescing.socket, b"onetwo");

        coalescing.write_all(&vec![7; BUFFER_BYTES_MAX + 1]).await.unwrap();
        assert_eq!(coalescing.socket.len(), 6 + BUFFER_BYTES_MAX);
        coalescing.shutdown().await.unwrap();
        assert_eq!(coalescing.socket.len(), 6 + BUFFER_BYTES_MAX + 1);
    }
}
