//! Removes an invalid `:authority` from the bytes that an HTTP/2 client sends.
//!
//! Some gRPC clients send their whole list of endpoints as the authority, or nothing at all. etcd
//! ignores the value, but the `h2` crate resets the stream and has no option to accept it. A patched
//! copy of `h2` would need every security fix of the original, so the field is removed before `h2`
//! reads it. A request without an authority is valid.
//!
//! [`frames`] finds the header blocks, and [`fields`] edits them. This code runs before any login,
//! so it holds at most one header block, and its output is never longer than its input. It rejects
//! nothing: `h2` closes a connection that violates the protocol.

mod fields;
mod frames;

use bytes::Bytes;
use frames::Frames;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A socket of an HTTP/2 server, from which invalid authorities are removed.
pub(crate) struct AuthorityFilter<S> {
    socket: S,
    frames: Frames,
    /// The start of a header block or of a frame header, whose rest has not arrived.
    incomplete: Vec<u8>,
    /// The bytes that wait for the server to read them.
    examined: Bytes,
}

impl<S> AuthorityFilter<S> {
    pub(crate) fn new(socket: S) -> AuthorityFilter<S> {
        AuthorityFilter { socket, frames: Frames::new(), incomplete: Vec::new(), examined: Bytes::new() }
    }

    /// Returns the size of the filter's buffers.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.incomplete.capacity() + self.examined.len()
    }

    /// Examines the bytes of one read, and returns how many of the first bytes the server can use as
    /// they are. Usually these are all bytes, and nothing is copied.
    fn examine(&mut self, read: &[u8]) -> usize {
        let mut joined = std::mem::take(&mut self.incomplete);
        let is_joined = !joined.is_empty();
        if is_joined {
            joined.extend_from_slice(read);
        }
        let mut rest = if is_joined { &joined } else { read };
        let mut unchanged_bytes = 0;
        let mut examined = Vec::new();
        while let Some(part) = self.frames.next(rest) {
            let (original, after) = rest.split_at(part.original_bytes);
            if part.replacement.is_none() && !is_joined && examined.is_empty() {
                unchanged_bytes += original.len();
            } else {
                examined.extend_from_slice(part.replacement.as_deref().unwrap_or(original));
            }
            rest = after;
        }
        // A block that arrives in many reads must not be copied for each of them.
        self.incomplete = if is_joined && examined.is_empty() { joined } else { rest.to_vec() };
        self.examined = examined.into();
        unchanged_bytes
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityFilter<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.examined.is_empty() {
            let start = into.filled().len();
            ready!(Pin::new(&mut this.socket).poll_read(context, into))?;
            let read = &into.filled()[start..];
            if read.is_empty() {
                return Poll::Ready(Ok(()));
            }
            let unchanged_bytes = this.examine(read);
            into.set_filled(start + unchanged_bytes);
            if unchanged_bytes > 0 {
                break;
            }
        }
        into.put_slice(&this.examined.split_to(this.examined.len().min(into.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthorityFilter<S> {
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
