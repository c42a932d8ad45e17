//! Charges the buffers of a connection while its client reads more slowly than the node writes.
//!
//! A response gives its memory back when it has been written, but it may still be in the buffers of HTTP/2, of TLS and
//! of the kernel, which cgroup v2 charges to the node too. The kernel accepts a whole segment beyond its limit, so a
//! write that succeeds does not show that the client reads. The socket therefore asks the kernel from time to time.

use super::slow_readers::{Backlog, UnreadResponses};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::SockRef;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

/// The kernel would otherwise buffer megabytes. It calls a socket writable below half of this amount, which is one
/// TLS record. The bytes in flight are not limited, so a distant client keeps its rate.
pub(super) const UNSENT_BYTES_MAX: u32 = 32 << 10;
/// The memory of full buffers: the unsent bytes, one more segment, and the buffers of TLS and of `coalescing.rs`.
pub(crate) const BUFFERED_BYTES: usize = UNSENT_BYTES_MAX as usize + 3 * (64 << 10);

/// A socket whose flush waits until it has no backlog.
pub(super) struct ChargedSocket {
    socket: TcpStream,
    unread: UnreadResponses,
    /// The bytes that were written since the socket was last known to have no backlog.
    unchecked_bytes: usize,
    backlog: Option<Backlog>,
}

impl ChargedSocket {
    pub(super) fn new(socket: TcpStream, unread: UnreadResponses) -> ChargedSocket {
        ChargedSocket { socket, unread, unchecked_bytes: 0, backlog: None }
    }

    fn poll_drained(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let check = || match poll(&mut [PollFd::new(&self.socket, PollFlags::OUT)], Some(&Timespec::default())) {
            Ok(0) => Err(io::ErrorKind::WouldBlock.into()),
            Ok(_) | Err(_) => Ok(()),
        };
        while self.socket.try_io(Interest::WRITABLE, check).is_err() {
            ready!(self.socket.poll_write_ready(context))?;
        }
        Poll::Ready(Ok(()))
    }

    fn track<T>(&mut self, polled: Poll<T>, bytes: usize) -> Poll<T> {
        if polled.is_pending() {
            self.backlog.get_or_insert_with(|| self.unread.backlog()).resize(bytes.min(BUFFERED_BYTES));
        } else if let Some(backlog) = &mut self.backlog {
            backlog.note_progress();
        }
        polled
    }
}

impl AsyncRead for ChargedSocket {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, into)
    }
}

impl AsyncWrite for ChargedSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.socket).poll_write_vectored(context, slices);
        let written = ready!(self.track(polled, BUFFERED_BYTES))?;
        self.unchecked_bytes += written;
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.backlog.is_some() || self.unchecked_bytes >= UNSENT_BYTES_MAX as usize / 2 {
            let polled = self.poll_drained(context);
            let unsent_max = self.unchecked_bytes + UNSENT_BYTES_MAX as usize / 2;
            ready!(self.track(polled, unsent_max))?;
            self.unchecked_bytes = 0;
            self.backlog = None;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(context))?;
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

impl Drop for ChargedSocket {
    fn drop(&mut self) {
        if self.backlog.is_some() {
            // Without a reset, the kernel would keep the backlog for minutes. If this fails, it does.
            let _ = SockRef::from(&self.socket).set_linger(Some(Duration::ZERO));
        }
    }
}
