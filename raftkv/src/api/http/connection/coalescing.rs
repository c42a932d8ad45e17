//! Lets HTTP/2 send many frames with one system call.
//!
//! On a socket with vectored writes, the `h2` crate flushes after each DATA frame of 256 bytes or
//! more, to save a copy. With TLS, these flushes cost a TLS record and a system call for every
//! response. On a socket without vectored writes, `h2` batches frames of up to 1 KiB, but writes
//! each longer frame in two parts, and flushes after it. This module provides such a socket, with a
//! buffer that joins the parts again.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The largest payload of a frame, unless the client allows more (RFC 9113 §4.2).
const FULL_FRAME_BYTES: usize = 16 << 10;
/// A buffer of this size is sent without waiting. With one more write, it still fits into the buffer of
/// TLS, which has 64 KiB. A client that stops reading therefore keeps hardly any memory here.
const BATCH_BYTES_MAX: usize = 3 * FULL_FRAME_BYTES;

/// A buffered socket without vectored writes.
pub(crate) struct Coalescing<S> {
    socket: S,
    /// It is freed after each flush, so that an idle connection takes no memory for it.
    buffer: Vec<u8>,
    /// Set while the buffer is being sent: how much of it the socket has accepted.
    sent: Option<usize>,
}

impl<S: AsyncWrite + Unpin> Coalescing<S> {
    pub(crate) fn new(socket: S) -> Coalescing<S> {
        Coalescing { socket, buffer: Vec::new(), sent: None }
    }

    fn must_send(&self) -> bool {
        self.sent.is_some() || self.buffer.len() >= BATCH_BYTES_MAX
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let sent = self.sent.get_or_insert(0);
        while *sent < self.buffer.len() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, &self.buffer[*sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => *sent += bytes,
            }
        }
        (self.buffer, *sent) = (Vec::new(), 0);
        ready!(Pin::new(&mut self.socket).poll_flush(context))?;
        self.sent = None;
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
        if self.must_send() {
            ready!(self.poll_send(context))?;
        }
        let taken = &bytes[..bytes.len().min(FULL_FRAME_BYTES)];
        self.buffer.extend_from_slice(taken);
        Poll::Ready(Ok(taken.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    #[test]
    fn the_parts_of_a_frame_leave_together_when_they_are_flushed() {
        let mut connection = Coalescing::new(Vec::new());
        for part in [1 << 10, 5000] {
            connection.write_all(&vec![7; part]).now_or_never().unwrap().unwrap();
        }
        assert!(connection.socket.is_empty());
        connection.flush().now_or_never().unwrap().unwrap();
        assert_eq!(connection.socket.len(), (1 << 10) + 5000);
    }

    #[tokio::test]
    async fn a_slow_reader_blocks_the_writer_and_receives_every_byte() {
        let (socket, mut client) = duplex(1000);
        let (mut connection, mut received) = (Coalescing::new(socket), Vec::new());
        let bytes: Vec<u8> = (0..=250).cycle().take(10 * BATCH_BYTES_MAX).collect();
        let mut unwritten = &bytes[..];
        assert!(connection.write_all_buf(&mut unwritten).now_or_never().is_none());
        assert_eq!(bytes.len() - unwritten.len(), BATCH_BYTES_MAX);

        let write = async {
            connection.write_all(unwritten).await.unwrap();
            connection.shutdown().await.unwrap();
        };
        tokio::join!(write, client.read_to_end(&mut received)).1.unwrap();
        assert_eq!(received, bytes);
    }
}
