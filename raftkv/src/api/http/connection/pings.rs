//! Slows down a client that sends a PING after every response.
//!
//! gRPC's clients measure the bandwidth of their connection: whenever data arrives and no PING is
//! outstanding, they send one. Below saturation, every response and every event thus costs the node a
//! second wake-up, a read and a write. A PING that follows another within [`INTERVAL`] is therefore
//! handed to the server only at the end of that interval. The client then sees a longer round trip,
//! which only makes it choose a larger window. Keep-alive PINGs are seconds apart, so they are
//! delayed at most by one interval.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

const INTERVAL: Duration = Duration::from_millis(100);

const PREFACE_BYTES: usize = 24;
const HEADER_BYTES: usize = 9;
/// The header of a PING that is not an acknowledgement (RFC 9113 §6.7).
const PING_HEADER: [u8; HEADER_BYTES] = [0, 0, 8, 0x6, 0, 0, 0, 0, 0];
const PING_BYTES: usize = HEADER_BYTES + 8;
// No other frame may interrupt the frames of a header block (RFC 9113 §6.10).
const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const END_HEADERS: u8 = 0x4;

/// A socket of an HTTP/2 server that holds back one PING at a time.
pub(crate) struct PacedPings<S> {
    socket: S,
    interval: Duration,
    /// The part of a frame header that has been read, and its length.
    header: ([u8; HEADER_BYTES], usize),
    /// The rest of the current payload.
    payload_bytes: usize,
    is_in_header_block: bool,
    /// A PING that arrives before this time is held back.
    next_ping_at: Instant,
    held: Option<([u8; PING_BYTES], Pin<Box<Sleep>>)>,
}

impl<S> PacedPings<S> {
    pub(crate) fn new(socket: S) -> PacedPings<S> {
        PacedPings {
            socket,
            interval: INTERVAL,
            header: ([0; HEADER_BYTES], 0),
            payload_bytes: PREFACE_BYTES,
            is_in_header_block: false,
            next_ping_at: Instant::now(),
            held: None,
        }
    }

    fn may_insert_frame(&self) -> bool {
        self.header.1 == 0 && self.payload_bytes == 0 && !self.is_in_header_block
    }

    /// The number of bytes up to the end of the current payload or frame header.
    fn step_bytes(&self) -> usize {
        if self.payload_bytes > 0 { self.payload_bytes } else { HEADER_BYTES - self.header.1 }
    }

    /// Follows the frames of one read, and removes a PING that comes too soon. Returns the new length.
    fn examine(&mut self, read: &mut [u8]) -> usize {
        let (mut position, mut length) = (0, read.len());
        while position < length {
            let rest = &read[position..length];
            if self.may_insert_frame() && rest.first_chunk().is_some_and(|frame| self.hold(frame)) {
                read.copy_within(position + PING_BYTES..length, position);
                length -= PING_BYTES;
            } else {
                let step = &rest[..rest.len().min(self.step_bytes())];
                self.pass(step);
                position += step.len();
            }
        }
        length
    }

    fn hold(&mut self, frame: &[u8; PING_BYTES]) -> bool {
        if !frame.starts_with(&PING_HEADER) || self.held.is_some() {
            return false;
        }
        let now = Instant::now();
        self.held = (now < self.next_ping_at).then(|| (*frame, Box::pin(sleep_until(self.next_ping_at))));
        self.next_ping_at = self.next_ping_at.max(now) + self.interval;
        self.held.is_some()
    }

    fn pass(&mut self, step: &[u8]) {
        if self.payload_bytes > 0 {
            return self.payload_bytes -= step.len();
        }
        let (header, filled) = &mut self.header;
        header[*filled..][..step.len()].copy_from_slice(step);
        *filled = (*filled + step.len()) % HEADER_BYTES;
        if *filled == 0 {
            let [high, middle, low, kind, flags, ..] = *header;
            self.payload_bytes = u32::from_be_bytes([0, high, middle, low]) as usize;
            self.is_in_header_block = matches!(kind, HEADERS | CONTINUATION) && flags & END_HEADERS == 0;
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PacedPings<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            let is_due = this.held.as_mut().is_some_and(|(_, due)| due.as_mut().poll(context).is_ready());
            let fits = is_due && this.may_insert_frame() && into.remaining() >= PING_BYTES;
            if let Some((ping, _)) = this.held.take_if(|_| fits) {
                into.put_slice(&ping);
                return Poll::Ready(Ok(()));
            }
            let start = into.filled().len();
            if is_due {
                // Read no further than to the next place where the PING may go.
                let mut step = ReadBuf::new(into.initialize_unfilled_to(into.remaining().min(this.step_bytes())));
                ready!(Pin::new(&mut this.socket).poll_read(context, &mut step))?;
                let bytes = step.filled().len();
                into.advance(bytes);
            } else {
                ready!(Pin::new(&mut this.socket).poll_read(context, into))?;
            }
            let read = &mut into.filled_mut()[start..];
            let (is_end, length) = (read.is_empty(), this.examine(read));
            into.set_filled(start + length);
            if is_end || length > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PacedPings<S> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    const DATA: u8 = 0;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, u8::try_from(payload.len()).unwrap(), kind, flags, 0, 0, 0, 1], payload].concat()
    }

    fn ping(number: u8) -> Vec<u8> {
        [&PING_HEADER[..], &[number; 8]].concat()
    }

    struct Connection(DuplexStream, PacedPings<DuplexStream>);

    impl Connection {
        /// Opens a connection on which every PING after the first one comes too soon.
        async fn open() -> Connection {
            let (client, server) = duplex(1 << 16);
            let mut connection =
                Connection(client, PacedPings { interval: 36_000 * INTERVAL, ..PacedPings::new(server) });
            let start = [vec![b'P'; PREFACE_BYTES], ping(1)].concat();
            assert_eq!(connection.send(&start).await, start);
            connection
        }

        /// Returns what the server can read after the client has sent these bytes.
        async fn send(&mut self, bytes: &[u8]) -> Vec<u8> {
            self.0.write_all(bytes).await.unwrap();
            let mut read = Vec::with_capacity(1 << 16);
            while tokio::task::unconstrained(self.1.read_buf(&mut read)).now_or_never().is_some() {}
            read
        }

        async fn end_interval(&mut self) {
            let (_, due) = self.1.held.as_mut().unwrap();
            due.as_mut().reset(Instant::now());
            due.await;
        }
    }

    #[tokio::test]
    async fn only_one_early_ping_is_held_back_and_nothing_else() {
        let mut connection = Connection::open().await;
        let (lookalike, acknowledgement) = (frame(DATA, 0, &ping(9)), frame(0x6, 1, &[9; 8]));
        let sent = [&lookalike[..], &acknowledgement, &ping(2), &lookalike, &ping(3)].concat();
        assert_eq!(connection.send(&sent).await, [&lookalike[..], &acknowledgement, &lookalike, &ping(3)].concat());
        connection.end_interval().await;
        assert_eq!(connection.send(&[]).await, ping(2));
    }

    #[tokio::test]
    async fn a_ping_is_inserted_after_the_frame_or_header_block_during_which_it_becomes_due() {
        let block = [frame(HEADERS, 0, b"ab"), frame(CONTINUATION, 0, b""), frame(CONTINUATION, END_HEADERS, b"c")];
        for unit in [frame(DATA, 0, &[7; 40]), block.concat()] {
            for cut in 1..unit.len() {
                let mut connection = Connection::open().await;
                let mut read = connection.send(&[&ping(2), &unit[..cut]].concat()).await;
                connection.end_interval().await;
                read.extend(connection.send(&[&unit[cut..], &unit].concat()).await);
                assert_eq!(read, [&unit[..], &ping(2), &unit].concat(), "{cut}");
            }
        }
    }
}
