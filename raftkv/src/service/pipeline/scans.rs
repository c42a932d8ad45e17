//! Streams a range to a client.
//!
//! The next pieces are read while the client receives the current pieces. A scan needs less than
//! 2 MiB of memory, however large the range and however slow the client. Between reads, a scan
//! holds no thread and no RocksDB snapshot. A scan that is not in key order holds all its key-value
//! pairs, up to 64 MiB. For these reasons the number of scans is limited, with a lower limit for
//! scans that are not in key order. A scan is also canceled if its client reads nothing for a long
//! time.
//!
//! Most ranges are small. A scan is therefore first attempted with the budget of a short query, on
//! the thread that permits the read. If that is not enough, it restarts on a background thread.

use super::Pipeline;
use crate::service::long_reads::quick_budget;
use prost::Message;
use replica::internal::access::{Permissions, Requester};
use replica::internal::requests::{QueryError, ReadLevel, ScanReplies, check_asked, error, is_sorted, stopping};
use replica::internal::service::read_failed;
use replica::internal::shared_state::SharedState;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;
use transport::proto::client as wire;
use wire::ErrorCode;

/// Receives the replies to one scan.
pub(crate) trait ScanSink: Send + Sized + 'static {
    /// Why nothing more can be sent.
    type Closed: Display + Send;

    /// Sends one reply, and waits while the client is not ready for it.
    fn send(&mut self, reply: wire::ScanReply) -> impl Future<Output = Result<(), Self::Closed>> + Send;
    /// Ends the scan with an error.
    fn refuse(self, error: wire::Error) -> impl Future<Output = ()> + Send;
}

/// Limits the number of scans.
pub(super) struct ScanSlots {
    in_key_order: Arc<Semaphore>,
    sorted: Arc<Semaphore>,
}

impl Default for ScanSlots {
    fn default() -> ScanSlots {
        let slots = |count| Arc::new(Semaphore::new(count));
        ScanSlots { in_key_order: slots(SCANS_MAX), sorted: slots(SORTED_MAX) }
    }
}

/// The maximum number of concurrent scans. Further scans are rejected, and their clients try
/// another node.
const SCANS_MAX: usize = 128;
/// How often a client is told that its scan is still running, when there is nothing to send.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of concurrent scans that hold all their key-value pairs in memory.
const SORTED_MAX: usize = 8;

/// Pieces are read together until they have this size, because each read waits for a thread twice.
const READ_BYTES: usize = 256 << 10;

/// A scan with a limit this high is probably a page of a long list, so it starts in the background.
const PAGE_PAIRS_MIN: u64 = 256;

/// A scan with its next pieces, if there are any.
type Read = Result<Option<(ScanReplies, Vec<wire::ScanReply>)>, QueryError>;

impl Pipeline {
    /// Starts a scan in its own task.
    pub(crate) fn scan(&self, requester: Requester<'_>, request: wire::ScanRequest, sink: impl ScanSink) {
        let service = &self.service;
        let sender = service.permissions(requester);
        let range = request.range.clone().unwrap_or_default();
        let checked = service.check_range(&range).and_then(|()| check_asked(request.revision));
        let level = ReadLevel::of(request.level(), request.age_ms_max);
        let (pipeline, (began, beginning)) = (self.clone(), oneshot::channel());
        match checked.and(level) {
            Ok(level) => {
                let (shared, sender, range, request) =
                    (self.node.shared.clone(), sender.clone(), range.clone(), request.clone());
                service.when_readable(level, request.revision_min, move |allowed| {
                    // The runtime may have stopped.
                    let _ = began.send(allowed.map(|()| read_at_once(&shared, &sender, &range, &request)));
                });
            }
            Err(refused) => drop(began.send(Err(refused))),
        }
        self.node.runtime.spawn(async move {
            match beginning.await.unwrap_or_else(|_| Err(stopping())) {
                Ok(whole) => send_pieces(pipeline, sender, range, request, whole, sink).await,
                Err(error) => sink.refuse(*error).await,
            }
        });
    }
}

/// Returns the only piece of a small scan. Any error is left to the next attempt.
fn read_at_once(
    shared: &SharedState,
    sender: &Permissions,
    range: &wire::KeyRange,
    request: &wire::ScanRequest,
) -> Option<wire::ScanReply> {
    if request.limit >= PAGE_PAIRS_MIN {
        return None;
    }
    let reader = shared.reader().with_budget(quick_budget());
    ScanReplies::of_sender(&reader, sender, range, request).ok()?.next()?.ok().filter(|piece| piece.last)
}

/// Reads and sends until the range ends or the client leaves. `whole` is the result, if it is known.
async fn send_pieces(
    pipeline: Pipeline,
    sender: Permissions,
    range: wire::KeyRange,
    request: wire::ScanRequest,
    whole: Option<wire::ScanReply>,
    mut sink: impl ScanSink,
) {
    let slots = &pipeline.scans;
    let (slots, most, which) = if is_sorted(&request) {
        (&slots.sorted, SORTED_MAX, "scans that are not sorted by key")
    } else {
        (&slots.in_key_order, SCANS_MAX, "scans")
    };
    let Ok(_slot) = slots.clone().try_acquire_owned() else {
        let text = format!("this node has reached its limit of {most} {which}; try again in a moment");
        return sink.refuse(*error(ErrorCode::Unavailable, text)).await;
    };
    if let Some(whole) = whole {
        return sink.send(whole).await.unwrap_or_else(|closed| tracing::debug!(%closed, "a scan was cancelled"));
    }
    let (shared, scanning) = (pipeline.node.shared.clone(), sender.clone());
    let mut reading = read(move || ScanReplies::of_sender(&shared.reader(), &scanning, &range, &request));
    loop {
        // A count, a sort, or a filter that matches nothing may take a long time, so the client
        // gets an empty reply at regular intervals.
        let read_next = loop {
            match tokio::time::timeout(KEEP_ALIVE_INTERVAL, &mut reading).await {
                Ok(read_next) => break read_next,
                Err(_) => {
                    if let Err(closed) = sink.send(wire::ScanReply::default()).await {
                        tracing::debug!(%closed, "a scan was cancelled");
                        // The thread stays busy until the read ends, so keep the scan's slot too.
                        return drop(reading.await);
                    }
                }
            }
        };
        let pieces = match read_next {
            Ok(Ok(Some((scan, pieces)))) => {
                reading = read(|| Ok(scan));
                pieces
            }
            Ok(Ok(None)) => return,
            Ok(Err(QueryError::Read(cause))) => {
                return sink.refuse(*read_failed(&**pipeline.service.host(), cause)).await;
            }
            Ok(Err(QueryError::Refused(refused))) => {
                pipeline.log_if_denied(sender.user(), "scan", &refused);
                return sink.refuse(*refused).await;
            }
            Err(error) => return tracing::error!(%error, "a scan failed"),
        };
        for piece in pieces {
            if let Err(closed) = sink.send(piece).await {
                return tracing::debug!(%closed, "a scan was cancelled");
            }
        }
    }
}

/// Reads the next pieces of a scan.
fn read(scan: impl FnOnce() -> Result<ScanReplies, QueryError> + Send + 'static) -> JoinHandle<Read> {
    tokio::task::spawn_blocking(|| {
        let mut scan = scan()?;
        let (mut pieces, mut bytes) = (Vec::new(), 0);
        while bytes < READ_BYTES
            && let Some(piece) = scan.next().transpose()?
        {
            bytes += piece.encoded_len();
            pieces.push(piece);
        }
        Ok((!pieces.is_empty()).then_some((scan, pieces)))
    })
}
