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

use super::{Pipeline, Sender};
use crate::service::long_reads::{budget_of, quick_budget, short_of_memory};
use crate::service::sharing::accounts::{note_limit, note_refusal};
use crate::service::sharing::background;
use crate::service::sharing::load::{Tally, Traffic};
use prost::Message;
use protocol::internal::Source;
use replica::internal::access::Permissions;
use replica::internal::requests::{QueryError, ReadLevel, ScanReplies, check_asked, error, is_sorted, stopping};
use replica::internal::service::read_failed;
use replica::internal::shared_state::SharedState;
use replica::internal::shares::Holder;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use storage::state::ReadError;
use tokio::sync::oneshot;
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

/// The client of a scan.
struct Scanner {
    permissions: Permissions,
    source: Option<Arc<Source>>,
    tally: Option<Box<Tally>>,
}

/// A result up to this size needs no slot, so that a client with many long scans blocks no small one.
const SMALL_BYTES_MAX: usize = 8 << 10;
/// The most memory that a scan in key order needs.
const SCAN_BYTES: usize = 2 << 20;
/// A scan that has read this much continues with a low priority.
const FOREGROUND_BYTES_MAX: usize = 4 << 20;
/// How often a client is told that its scan is still running, when there is nothing to send.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// Pieces are read together until they have this size, because each read waits for a thread twice.
const READ_BYTES: usize = 256 << 10;

/// A scan with a limit this high is probably a page of a long list, so it starts in the background.
const PAGE_PAIRS_MIN: u64 = 256;

/// A scan with its next pieces and their size, if there are any.
type Read = Result<Option<(ScanReplies, Vec<wire::ScanReply>, usize)>, QueryError>;

impl Pipeline {
    /// Starts a scan in its own task.
    pub(crate) fn scan(&self, client: Sender<'_>, request: wire::ScanRequest, sink: impl ScanSink) {
        let service = &self.service;
        let sender = service.permissions(client.requester);
        let range = request.range.clone().unwrap_or_default();
        let tally = self.node.load.count(client.source, || Traffic::of_read(&range.start));
        let checked = self
            .node
            .accounts
            .charge(client.source, || false)
            .inspect_err(|refused| note_refusal(client.source, refused));
        let checked = checked.and_then(|()| service.check_range(&range)).and_then(|()| check_asked(request.revision));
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
        let scanner = Scanner { permissions: sender, source: client.source.cloned(), tally };
        self.node.runtime.spawn(async move {
            match beginning.await.unwrap_or_else(|_| Err(stopping())) {
                Ok(whole) => send_pieces(pipeline, scanner, range, request, whole, sink).await,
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
    Scanner { permissions: sender, source, mut tally }: Scanner,
    range: wire::KeyRange,
    request: wire::ScanRequest,
    whole: Option<wire::ScanReply>,
    mut sink: impl ScanSink,
) {
    let limits = &pipeline.node.limits;
    let limit = if is_sorted(&request) { &limits.sorted_scans } else { &limits.scans };
    let whole_bytes = whole.as_ref().map(Message::encoded_len);
    let needs_slot = whole_bytes.is_none_or(|bytes| bytes > SMALL_BYTES_MAX);
    let Ok(_slot) = needs_slot.then(|| limit.take(&Holder::of(source.as_deref()))).transpose() else {
        let which = if is_sorted(&request) { "scans that are not sorted by key" } else { "scans" };
        let text = format!("this node has reached its limit of {} {which}; try again in a moment", limit.pool.limit());
        note_limit(source.as_ref(), &text);
        return sink.refuse(*error(ErrorCode::Unavailable, text)).await;
    };
    if let Some(whole) = whole {
        tally.take().zip(whole_bytes).inspect(|(tally, bytes)| tally.add_bytes(*bytes));
        return sink.send(whole).await.unwrap_or_else(|closed| tracing::debug!(%closed, "a scan was cancelled"));
    }
    let pressure = &pipeline.node.memory.pressure;
    if limit.pool.used() > 1 && !pressure.grant(SCAN_BYTES) {
        return sink.refuse(*short_of_memory()).await;
    }
    let (shared, scanning) = (pipeline.node.shared.clone(), sender.clone());
    let budget = is_sorted(&request).then(|| budget_of(pressure.clone(), || true));
    let reader = move || budget.into_iter().fold(shared.reader(), |reader, budget| reader.with_budget(budget));
    let mut sent_bytes = 0;
    let mut reading = read(sent_bytes, move || ScanReplies::of_sender(&reader(), &scanning, &range, &request));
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
            Ok(Ok(Some((scan, pieces, bytes)))) => {
                tally.iter().for_each(|tally| tally.add_bytes(bytes));
                sent_bytes += bytes;
                reading = read(sent_bytes, || Ok(scan));
                pieces
            }
            Ok(Ok(None)) => return,
            Ok(Err(QueryError::Read(ReadError::GivenUp))) => return sink.refuse(*short_of_memory()).await,
            Ok(Err(QueryError::Read(cause))) => {
                return sink.refuse(*read_failed(&**pipeline.service.host(), cause)).await;
            }
            Ok(Err(QueryError::Refused(refused))) => {
                pipeline.log_if_denied(sender.user(), source.and_then(|source| source.address()), "scan", &refused);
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
fn read(
    sent_bytes: usize,
    scan: impl FnOnce() -> Result<ScanReplies, QueryError> + Send + 'static,
) -> JoinHandle<Read> {
    let read = || {
        let mut scan = scan()?;
        let (mut pieces, mut bytes) = (Vec::new(), 0);
        while bytes < READ_BYTES
            && let Some(piece) = scan.next().transpose()?
        {
            bytes += piece.encoded_len();
            pieces.push(piece);
        }
        Ok((!pieces.is_empty()).then_some((scan, pieces, bytes)))
    };
    if sent_bytes < FOREGROUND_BYTES_MAX { tokio::task::spawn_blocking(read) } else { background::spawn(read) }
}
