//! Distinguishes the time that a large frame spends on the link from the time that a node takes to respond.
//!
//! quinn does not report how far a stream has arrived, but the bytes that arrive on a connection can be
//! counted in each direction. A transfer is therefore described by the count at which it will end. It
//! delays the other requests on its connection too, so they all get the same additional time.

use super::{REPLY_BYTES_MAX, TRAFFIC_INTERVAL};
use crate::quic::congestion::acknowledged_bytes;
use crate::quic::frame::{Frame, FrameError, FrameReader};
use quinn::Connection;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Smaller frames take only a few datagrams, and are not worth locking the connection to read its counters.
const LARGE_BYTES: usize = 16 << 10;

/// The large frames that one connection is sending and receiving.
pub(super) struct Transfers {
    connection: Connection,
    upload_end: AtomicU64,
    download_end: AtomicU64,
}

/// One direction of a connection at one moment.
#[derive(Clone, Copy)]
struct Progress {
    bytes: u64,
    /// The value of `bytes` at which the transfers that have begun will end.
    end: u64,
}

impl Transfers {
    pub(super) fn new(connection: Connection) -> Transfers {
        Transfers { connection, upload_end: AtomicU64::new(0), download_end: AtomicU64::new(0) }
    }

    /// Records that `bytes` are about to be handed to QUIC. Only the connection's writer calls this.
    pub(super) fn begin_upload(&self, bytes: usize) {
        if bytes >= LARGE_BYTES {
            let start = self.upload_end.load(Ordering::Relaxed).max(acknowledged_bytes(&self.connection));
            self.upload_end.store(start + bytes as u64, Ordering::Relaxed);
        }
    }

    /// Reads the next reply; `None` if the stream ended after a whole frame.
    pub(super) async fn download(&self, reader: &mut FrameReader) -> Result<Option<Frame>, FrameError> {
        let Some(envelope) = reader.envelope(REPLY_BYTES_MAX).await? else { return Ok(None) };
        if (envelope.length as usize) < LARGE_BYTES {
            return reader.body(envelope).await.map(Some);
        }
        let end = self.connection.stats().udp_rx.bytes + u64::from(envelope.length);
        self.download_end.fetch_max(end, Ordering::Relaxed);
        let frame = reader.body(envelope).await;
        // The estimate is too high if a part of the body had already arrived. Another stream may have raised it since.
        let _ = self.download_end.compare_exchange(end, 0, Ordering::Relaxed, Ordering::Relaxed);
        frame.map(Some)
    }

    /// See [`ClientConnection::overdue`](super::ClientConnection::overdue).
    pub(super) async fn overdue(&self, mut due: Instant, deadline: Instant) -> Instant {
        let (mut since, mut before) = (Instant::now(), self.progress());
        while Instant::now() < due.min(deadline) {
            sleep_until((Instant::now() + TRAFFIC_INTERVAL).min(due).min(deadline)).await;
            let (now, after) = (Instant::now(), self.progress());
            let (elapsed, remaining) = (now - since, deadline.saturating_duration_since(now));
            let estimates = before.iter().zip(after).filter_map(|(before, after)| before.time_left(after, elapsed));
            match estimates.min() {
                // Data arrives in bursts, so this time is judged again together with the next interval.
                Some(time_left) if time_left > remaining => continue,
                Some(_) => due += elapsed,
                None => {}
            }
            (since, before) = (now, after);
        }
        due.min(deadline)
    }

    /// Returns the progress of uploads and of downloads.
    fn progress(&self) -> [Progress; 2] {
        let (uploaded, downloaded) = (acknowledged_bytes(&self.connection), self.connection.stats().udp_rx.bytes);
        [(uploaded, &self.upload_end), (downloaded, &self.download_end)]
            .map(|(bytes, end)| Progress { bytes, end: end.load(Ordering::Relaxed) })
    }
}

impl Progress {
    /// Estimates how much longer a transfer will take that has reached `after` within `elapsed`.
    /// Returns `None` unless a transfer was under way for all that time.
    fn time_left(self, after: Progress, elapsed: Duration) -> Option<Duration> {
        let (moved, left) =
            (after.bytes.saturating_sub(self.bytes), self.end.min(after.end).saturating_sub(after.bytes));
        let micros = (u128::from(left) * elapsed.as_micros()).checked_div(u128::from(moved)).unwrap_or(u128::MAX);
        (left > 0).then(|| u64::try_from(micros).map_or(Duration::MAX, Duration::from_micros))
    }
}
