//! Streams a range to a client.
//!
//! The next pieces are read while the client receives the current pieces. A scan holds about 2 MiB,
//! or a few values if they are larger, however large the range and however slow the client. Between reads, a scan
//! holds no thread and no RocksDB snapshot. A scan that is not in key order holds all its key-value
//! pairs, up to 64 MiB. For these reasons the number of scans is limited, with a lower limit for
//! scans that are not in key order. A scan is also canceled if its client reads nothing for a long
//! time.
//!
//! Most ranges are small. A scan is therefore first attempted with the budget of a short query, on
//! the thread that permits the read. If that is not enough, it restarts on a background thread.

use super::streaming::{StartedResponse, begin};
use super::{Intent, Refusal, Ticket};
use crate::service::long_reads::{FIRST_TIME_MAX, budget_of, quick_budget, short_of_memory};
use prost::Message;
use protocol::proto::client as wire;
use protocol::sharing::{Account, Resource};
use replica::serving::requests::{QueryError, ReadLevel, ScanReplies, check_asked, is_sorted};
use replica::serving::service::{SMALL_RESPONSE_BYTES_MAX, read_failed};
use std::fmt::Display;
use std::time::Duration;
use storage::state::ReadError;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle, spawn_blocking};
use tokio::time::timeout;
use wire::ErrorCode;

/// Receives the replies to one scan.
pub(crate) trait ScanSink: Send + Sized + 'static {
    /// Why nothing more can be sent.
    type Closed: Display + Send;

    /// Sends one reply, and waits while the client is not ready for it.
    fn send(&mut self, reply: wire::ScanReply) -> impl Future<Output = Result<(), Self::Closed>> + Send;
    /// Ends the scan with an error.
    fn refuse(self, refusal: Refusal) -> impl Future<Output = ()> + Send;
}

/// How often a client is told that its scan is still running, when there is nothing to send.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// Pieces are read together until they have this size, because each read waits for a thread twice.
const READ_BYTES: usize = 256 << 10;

/// A scan with a limit this high is probably a page of a long list, so it starts in the background.
const PAGE_PAIRS_MIN: u64 = 256;

/// A scan with its next pieces and their size, if there are any.
type Read = Result<Option<(ScanReplies, Vec<wire::ScanReply>, usize)>, QueryError>;

impl Ticket {
    /// Admits a scan, and waits for its first piece.
    pub(crate) async fn scan(&self, request: wire::ScanRequest) -> Result<StartedResponse<wire::ScanReply>, Refusal> {
        let part = self.part(Intent::Scan(&request)).await?;
        begin(|sink| drop(self.gate.runtime.spawn(part.clone().serve_scan(request.clone(), sink)))).await
    }

    /// Serves the scan for which this ticket was issued.
    pub(crate) async fn serve_scan(self, request: wire::ScanRequest, mut sink: impl ScanSink) {
        if let Err(refusal) = send_pieces(&self, request, &mut sink).await {
            sink.refuse(self.fail(refusal)).await;
        }
    }
}

/// Waits until the state may be read, and returns the only piece of a small scan. An error of the read is left
/// to the next attempt.
async fn read_at_once(ticket: &Ticket, request: wire::ScanRequest) -> Result<Option<wire::ScanReply>, Refusal> {
    let service = &ticket.gate.executor.service;
    let range = request.range.clone().unwrap_or_default();
    service.check_range(&range).and_then(|()| check_asked(request.revision))?;
    let sender = ticket.admitted.permissions();
    let state = ticket.gate.node.shared.clone();
    let (began, beginning) = oneshot::channel();
    service.when_readable(ReadLevel::of(request.level(), request.age_ms_max)?, request.revision_min, move |allowed| {
        let read = |()| {
            let reader = (request.limit < PAGE_PAIRS_MIN).then(|| state.reader().with_budget(quick_budget()))?;
            ScanReplies::of_sender(&reader, &sender, &range, &request).ok()?.next()?.ok().filter(|piece| piece.last)
        };
        // The runtime may have stopped.
        let _ = began.send(allowed.map(read));
    });
    beginning.await.unwrap_or(Err(Refusal::Stopping))
}

/// Reads and sends until the range ends or the client leaves.
async fn send_pieces(ticket: &Ticket, request: wire::ScanRequest, sink: &mut impl ScanSink) -> Result<(), Refusal> {
    let node = &ticket.gate.node;
    let service = &ticket.gate.executor.service;
    let count = |bytes| ticket.admitted.record().tally.iter().for_each(|tally| tally.add_bytes(bytes));
    let whole = read_at_once(ticket, request.clone()).await?.map(|whole| (whole.encoded_len(), whole));
    let scans = if is_sorted(&request) { Resource::SortedScans } else { Resource::Scans };
    // A client with many long scans must not block a small one.
    let needs_slot = whole.as_ref().is_none_or(|(bytes, _)| *bytes > SMALL_RESPONSE_BYTES_MAX);
    let Ok(_slot) = needs_slot.then(|| node.ledger.admit(ticket.account(), scans)).transpose() else {
        let limit = node.ledger.limit(scans);
        let text = format!("this node has reached its limit of {limit} {}; try again in a moment", scans.description());
        node.load.note_limit(ticket.account(), &text);
        return Err(Refusal::new(ErrorCode::Unavailable, text));
    };
    if let Some((bytes, whole)) = whole {
        count(bytes);
        return sink.send(whole).await.or_else(cancelled);
    }
    let sender = ticket.admitted.permissions();
    let budget = is_sorted(&request).then(|| budget_of(node.pressure.clone(), || true));
    let reader = budget.into_iter().fold(node.shared.reader(), |reader, budget| reader.with_budget(budget));
    let keys = request.range.clone().unwrap_or_default();
    let range = keys.clone();
    let mut reading =
        read(ticket.account().clone(), move || ScanReplies::of_sender(&reader, &sender, &range, &request));
    loop {
        // A count, a sort, or a filter that matches nothing may take a long time, so the client
        // gets an empty reply at regular intervals.
        let Ok(read_next) = timeout(KEEP_ALIVE_INTERVAL, &mut reading).await else {
            let Err(closed) = sink.send(wire::ScanReply::default()).await else { continue };
            // The thread stays busy until the read ends, so keep the scan's slot too.
            drop(reading.await);
            return cancelled(closed);
        };
        let (scan, pieces, bytes) =
            match read_next.flatten().inspect_err(|error| tracing::error!(%error, "a scan failed")) {
                Ok(Ok(Some(next))) => next,
                Ok(Ok(None)) | Err(_) => return Ok(()),
                Ok(Err(QueryError::Read(ReadError::GivenUp))) => return Err(short_of_memory().into()),
                Ok(Err(QueryError::Read(cause))) => return Err(read_failed(&**service.host(), cause).into()),
                Ok(Err(QueryError::Refused(refused))) => return Err(refused.into()),
            };
        count(bytes);
        // A long scan may have been admitted before memory became short.
        if !node.pressure.has_free(READ_BYTES) && pieces.last().is_some_and(|piece| !piece.last) {
            return Err(short_of_memory().into());
        }
        reading = read(ticket.account().clone(), || Ok(scan));
        for piece in pieces {
            ticket.admitted.check(Some(&keys))?;
            if let Err(closed) = sink.send(piece).await {
                return cancelled(closed);
            }
        }
    }
}

/// Ends a scan whose client has left.
fn cancelled(closed: impl Display) -> Result<(), Refusal> {
    tracing::debug!(%closed, "a scan was cancelled");
    Ok(())
}

/// Reads the next pieces of a scan.
fn read(
    account: Account,
    scan: impl FnOnce() -> Result<ScanReplies, QueryError> + Send + 'static,
) -> JoinHandle<Result<Read, JoinError>> {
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
    // Each thread keeps memory in its allocator, so scans take turns. A count or a filter cannot be interrupted, so a
    // long read keeps its thread and gives up its turn.
    tokio::spawn(async move {
        let turn = account.take(Resource::ScanReads, 1).await;
        let mut reading = spawn_blocking(read);
        if let Ok(read) = timeout(FIRST_TIME_MAX, &mut reading).await {
            return read;
        }
        drop(turn);
        reading.await
    })
}
