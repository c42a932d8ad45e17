//! Streams that respond to one request with many frames: scans and watches.
//!
//! While a client does not read, QUIC blocks the sender. A blocked stream ties up the memory of one
//! batch, and occupies one of a limited number of stream slots. So a client that reads nothing for
//! too long loses its stream. The stream is reset with a dedicated code, because a reset arrives
//! even when the flow-control windows are full.
//!
//! One batch may be as large as a value, so the bytes that wait on all streams together are bounded
//! too. Above that bound, or while other watches wait for memory, a client must read every few seconds.

use crate::client::activity::InProgress;
use crate::quic::error::RefusalCode;
use crate::quic::frame::put_frame;
use bytes::{Bytes, BytesMut};
use protocol::sharing::STALL_TIME_MAX;
use quinn::{SendStream, WriteError};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

/// Why nothing more can be sent for a scan or a watch.
#[derive(Debug, Clone, thiserror::Error)]
pub enum AnswerClosed {
    /// The client stopped reading, or disconnected.
    #[error("the client stopped reading the response: {0}")]
    Ended(WriteError),
    /// The client is connected but reads nothing. The stream was reset with that reason.
    #[error("the client has not read from the stream for {} s", after.as_secs())]
    NotTaken {
        /// How long nothing was read.
        after: Duration,
    },
}

/// Limits how long frames wait for clients that do not read, and counts their bytes.
pub(crate) struct Unread {
    not_taken_max: Duration,
    bytes_max: usize,
    bytes: Arc<AtomicUsize>,
}

impl Unread {
    pub(crate) fn new(not_taken_max: Duration, bytes_max: usize, bytes: Arc<AtomicUsize>) -> Unread {
        Unread { not_taken_max, bytes_max, bytes }
    }

    /// Counts bytes that begin to wait. [`remove`](Unread::remove) subtracts them.
    pub(crate) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Subtracts bytes that are no longer waiting.
    pub(crate) fn remove(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Sends bytes that are counted already, and waits for the client within the limits.
    pub(crate) async fn write(
        &self,
        stream: &mut SendStream,
        pieces: &mut [Bytes],
        blocks_others: impl Fn() -> bool,
    ) -> Result<(), AnswerClosed> {
        let mut progress_at = Instant::now();
        let mut next = 0;
        while next < pieces.len() {
            let left = self.not_taken_max.saturating_sub(progress_at.elapsed());
            if let Ok(written) = timeout(left.min(STALL_TIME_MAX), stream.write_chunks(&mut pieces[next..])).await {
                next += written.map_err(AnswerClosed::Ended)?.chunks;
                progress_at = Instant::now();
            } else if progress_at.elapsed() >= self.not_taken_max || self.is_over_limit() || blocks_others() {
                return Err(AnswerClosed::NotTaken { after: progress_at.elapsed() });
            }
        }
        Ok(())
    }

    pub(crate) fn is_over_limit(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.bytes_max
    }
}

/// Counts bytes as waiting until it is dropped.
struct Waiting<'a> {
    unread: &'a Unread,
    bytes: usize,
}

impl<'a> Waiting<'a> {
    fn new(unread: &'a Unread, bytes: usize) -> Waiting<'a> {
        unread.add(bytes);
        Waiting { unread, bytes }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.unread.remove(self.bytes);
    }
}

/// Sends the responses to one request. Dropping it before [`finish`](ResponseStream::finish) resets
/// the stream, which the client sees as a failure.
pub(crate) struct ResponseStream {
    stream: SendStream,
    request: u64,
    unread: Arc<Unread>,
    done: bool,
    _slots: Vec<OwnedSemaphorePermit>,
    _in_progress: InProgress,
}

impl ResponseStream {
    /// Starts the response stream for `request`. The stream holds the permits until it is dropped.
    pub(crate) fn new(
        stream: SendStream,
        request: u64,
        unread: Arc<Unread>,
        slots: Vec<OwnedSemaphorePermit>,
        in_progress: InProgress,
    ) -> ResponseStream {
        ResponseStream { stream, request, unread, done: false, _slots: slots, _in_progress: in_progress }
    }

    /// Returns the number of the request.
    pub(crate) fn request(&self) -> u64 {
        self.request
    }

    /// Returns whether the stream has been finished or reset.
    pub(crate) fn is_done(&self) -> bool {
        self.done
    }

    /// Sends a frame given in pieces, and waits until flow control allows it to be written.
    pub(crate) async fn write(
        &mut self,
        pieces: &mut [Bytes],
        blocks_others: impl Fn() -> bool,
    ) -> Result<(), AnswerClosed> {
        let unread = self.unread.clone();
        let _waiting = Waiting::new(&unread, pieces.iter().map(Bytes::len).sum());
        let written = unread.write(&mut self.stream, pieces, blocks_others).await;
        if let Err(AnswerClosed::NotTaken { .. }) = written {
            self.reset(RefusalCode::NotTaken);
        }
        written
    }

    /// Sends a frame, and waits until flow control allows it to be written.
    pub(crate) async fn write_frame(&mut self, kind: u8, body: &impl prost::Message) -> Result<(), AnswerClosed> {
        let mut out = BytesMut::new();
        put_frame(&mut out, kind, self.request, body);
        self.write(&mut [out.freeze()], || false).await
    }

    /// Ends the stream after the last response.
    pub(crate) fn finish(&mut self) {
        self.done = true;
        // Fails only for a stream that the client has stopped.
        let _finished = self.stream.finish();
    }

    /// Waits until the client has stopped reading or disconnected.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let stopped = self.stream.stopped();
        async move {
            // The reason does not matter.
            let _stopped = stopped.await;
        }
    }

    fn reset(&mut self, code: RefusalCode) {
        self.done = true;
        // Fails only for a stream that has ended.
        let _reset = self.stream.reset(code.code().into());
    }
}

impl Drop for ResponseStream {
    fn drop(&mut self) {
        if !self.done {
            // Without a reset, the client would assume that the response is complete.
            self.reset(RefusalCode::Done);
        }
    }
}
