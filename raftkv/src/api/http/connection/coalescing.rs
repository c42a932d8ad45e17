//! Lets HTTP/2 send many frames with one system call.
//!
//! On a socket with vectored writes, the `h2` crate flushes after each DATA frame of 256 bytes or
//! more, to save a copy. With TLS, these flushes cost a TLS record and a system call for every
//! response. On a socket without vectored writes, `h2` batches frames of up to 1 KiB, but writes
//! each longer frame in two parts, and flushes after it. This module provides such a socket, with a
//! buffer that joins the parts again.
//!
//! A flush also yields to other tasks if more data is likely to follow at once. That is the case after a
//! frame of full size, which is a part of a long response. It is also the case after a small amount of
//! data, because tokio runs the connection's task right after the task that woke it. At that moment,
//! other responses are almost ready.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A flush of less than this yields once.
const BATCH_BYTES_MIN: usize = 1 << 10;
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
    /// The length of the buffer when a flush last yielded.
    yielded_at: usize,
    /// Set while the buffer is being sent: how much of it the socket has accepted.
    sent: Option<usize>,
}

impl<S: AsyncWrite + Unpin> Coalescing<S> {
    pub(crate) fn new(socket: S) -> Coalescing<S> {
        Coalescing { socket, buffer: Vec::new(), yielded_at: 0, sent: None }
    }

    fn must_send(&self) -> bool {
        self.sent.is_some() || self.buffer.len() >= BATCH_BYTES_MAX
    }

    fn expects_more(&self) -> bool {
        let is_small = self.yielded_at == 0 && (1..BATCH_BYTES_MIN).contains(&self.buffer.len());
        is_small || self.buffer.len() - self.yielded_at >= FULL_FRAME_BYTES
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let sent = self.sent.get_or_insert(0);
        while *sent < self.buffer.len() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, &self.buffer[*sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => *sent += bytes,
            }
        }
        (self.buffer, self.yielded_at, *sent) = (Vec::new(), 0, 0);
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
        if self.must_send() || !self.expects_more() {
            return self.poll_send(context);
        }
        self.yielded_at = self.buffer.len();
        context.waker().wake_by_ref();
        Poll::Pending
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

    /// Writes frames as `h2` does: in two parts, with one attempt to flush. Returns how many bytes the
    /// socket has after each attempt.
    fn sent_after(frames: &[usize]) -> Vec<usize> {
        let mut connection = Coalescing::new(Vec::new());
        let send = |&bytes: &usize| {
            for part in [bytes.min(1 << 10), bytes.saturating_sub(1 << 10)] {
                connection.write_all(&vec![7; part]).now_or_never().unwrap().unwrap();
            }
            connection.flush().now_or_never().transpose().unwrap();
            connection.socket.len()
        };
        frames.iter().map(send).collect()
    }

    #[test]
    fn a_flush_waits_only_while_more_data_is_likely() {
        const FULL: usize = FULL_FRAME_BYTES + 9;
        assert_eq!(sent_after(&[100, 100, 100, 0]), [0, 200, 200, 300]);
        assert_eq!(sent_after(&[5000]), [5000]);
        assert_eq!(sent_after(&[FULL, FULL, FULL, FULL, 0]), [0, 0, 3 * FULL, 3 * FULL, 4 * FULL]);
        assert_eq!(sent_after(&[FULL, 5000]), [0, FULL + 5000]);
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
