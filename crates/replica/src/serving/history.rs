//! Responds to the requests for the times of revisions, and for the entries that a continuous backup stores
//! (`docs/decisions/0035-times.md`, `docs/decisions/0036-continuous-backup.md`).

use super::requests::ReadLevel;
use super::runtime::Runtime;
use super::service::{Service, ServiceHost, read_failed};
use crate::consensus::driver::Input;
use crate::consensus::shared_state::Published;
use crate::serving::refusal::Refusal;
use futures_channel::oneshot;
use protocol::proto::client::ErrorCode;
use protocol::proto::operations::{ClockDoubt, LogEntry, LogPart, LogPlace, LogRequest, Times, TimesRequest};
use raft::{Entry, LogIndex, LogPosition, LogRange, Term};
use std::time::Duration;
use storage::state::{Doubt, Engine, ReadError, StateReader};
use storage::wal::{LogError, LogReader};
use xxhash_rust::xxh3::xxh3_64;

/// The most revisions in one request.
pub const REVISIONS_MAX: usize = 1000;
/// A part of the log has about this size.
const PART_BYTES: usize = 2 << 20;
/// A sender's clock may differ by this much. The sender knows whether the delay of its request explains more than that.
const SENDER_TOLERANCE_MS: u64 = 1_000;
/// The number and the length of the pauses in which a request waits for one commit, or for one write.
const SHORT_WAIT: (u32, Duration) = (40, Duration::from_millis(25));

/// Finds the revision at a time, and the times of revisions.
///
/// # Errors
/// Fails if the request is too large, or the state cannot be read at the requested level.
pub async fn times<H: ServiceHost + Runtime>(service: &Service<H>, request: TimesRequest) -> Result<Times, Refusal> {
    if request.revisions.len() > REVISIONS_MAX {
        return Err(Refusal::new(ErrorCode::TooLarge, format!("ask for at most {REVISIONS_MAX} revisions at a time")));
    }
    let skew_ms = request.now_ms.map(|now_ms| now_ms.abs_diff(service.host().wall_clock_ms()));
    let skew_ms = skew_ms.filter(|skew_ms| *skew_ms > SENDER_TOLERANCE_MS).unwrap_or(0);
    if request.is_stale {
        service.readable(ReadLevel::Stale { age_max: None }, None).await?;
    } else {
        catch_up(service).await?;
    }
    read_state(service, move |reader| {
        let timeline = reader.disputed_timeline(skew_ms)?;
        let found = request.at_ms.map(|time_ms| timeline.revision_at(time_ms)).transpose()?;
        let uncertain = found.filter(|found| found.is_uncertain);
        let (oldest, time_of) = (timeline.oldest()?, |revision: &u64| Ok(timeline.time_of(*revision)?.unwrap_or(0)));
        Ok(Times {
            revision: found.and_then(|found| found.certain).filter(|_| uncertain.is_none()),
            first_candidate: uncertain.map(|found| found.certain.unwrap_or(reader.compacted_revision().max(1))),
            last_candidate: found.and_then(|found| found.possible),
            times_ms: request.revisions.iter().map(time_of).collect::<Result<_, ReadError>>()?,
            oldest_ms: oldest.map(|oldest| oldest.time_ms),
            is_compacted: oldest.is_some_and(|oldest| oldest.is_compacted),
            compacted: reader.compacted_revision(),
            newest: reader.revision(),
            skew_ms,
        })
    })
    .await
}

/// Returns the applied entries after a place in the log, or only the present end of the log if no place is
/// given. The log keeps the later entries for a while. The caller must have checked the sender's permission.
///
/// # Errors
/// Fails if the node cannot tell now what is committed, or the cluster does not date its entries yet.
pub async fn log_part<H: ServiceHost + Runtime>(
    service: &Service<H>,
    log: LogReader,
    request: LogRequest,
) -> Result<LogPart, Refusal> {
    let host = service.host();
    let now_ms = host.wall_clock_ms();
    catch_up(service).await?;
    // A backup process on this machine shares its clock, and would claim times that it lacks if that is fast.
    let (sender, lead_ms) = oneshot::channel();
    host.submit(Input::ClockLead(Box::new(|it| sender.send(it).unwrap_or(()))));
    let now_ms = now_ms.saturating_sub(lead_ms.await.map_err(|_| Refusal::Stopping)?);
    let Published { applied, revision, .. } = host.state().published();
    let after = request.after.unwrap_or(LogPlace { index: applied.index.0, term: applied.term.0, hash: None });
    let (index, (sender, term)) = (LogIndex(after.index), oneshot::channel());
    host.submit(Input::KeepLog { backup: request.backup, index, waiter: Box::new(|it| sender.send(it).unwrap_or(())) });
    let term = term.await.map_err(|_| Refusal::Stopping)?;
    if term != Some(Term(after.term)) || index > applied.index {
        return Ok(LogPart::default());
    }
    let last = if request.after.is_some() { applied.index } else { index };
    wait_for_disk(&**host, &log, applied).await?;
    let read = host.blocking(move || entries_after(&log, after, last)).await;
    let read =
        read.map_err(|cause| Refusal::new(ErrorCode::Unavailable, format!("the log cannot be read: {cause}")))?;
    let Some((mut end, entries)) = read else { return Ok(LogPart::default()) };
    read_state(service, move |reader| {
        let timeline = reader.timeline()?;
        let dated = entries.iter().map_while(|entry| Some(LogEntry::of(entry, timeline.time_of_entry(entry)?)));
        let dated: Vec<LogEntry> = dated.collect();
        end = entries[..dated.len()].last().map_or(end, place_of);
        Ok(LogPart {
            entries: dated,
            end: Some(end),
            complete_at_ms: (end.index == last.0).then_some(now_ms),
            latest_ms: timeline.latest(),
            revision,
            doubt: timeline.doubt().map(|Doubt { first_index, last_index, by_ms, includes_confirmed }| ClockDoubt {
                first_index,
                last_index,
                by_ms,
                includes_confirmed,
            }),
            ..LogPart::default()
        })
    })
    .await
}

/// Waits until the log on disk has this entry, and so all earlier ones. A node may apply an entry while its
/// disk still has the entries of an earlier leader in that place.
async fn wait_for_disk(host: &impl Runtime, log: &LogReader, entry: LogPosition) -> Result<(), Refusal> {
    let (steps, pause) = SHORT_WAIT;
    for _ in 0..steps {
        let log = log.clone();
        match host.blocking(move || log.entries(LogRange { first: entry.index, last: entry.index }, 0)).await {
            Ok(found) if found.first().map(Entry::position) != Some(entry) => host.sleep(pause).await,
            Err(LogError::NotWritten { .. }) => host.sleep(pause).await,
            // Any failure recurs when the entries are read.
            Ok(_) | Err(_) => return Ok(()),
        }
    }
    Err(Refusal::new(ErrorCode::Unavailable, "this node's disk is behind; try another node"))
}

/// Returns the place with its hash, and the next entries. Returns `None` if the log does not continue there.
fn entries_after(
    log: &LogReader,
    mut after: LogPlace,
    last: LogIndex,
) -> Result<Option<(LogPlace, Vec<Entry>)>, LogError> {
    let read = |first, last| match log.entries(LogRange { first, last }, PART_BYTES) {
        Ok(entries) => Ok(Some(entries)),
        Err(LogError::Compacted { .. }) => Ok(None),
        Err(error) => Err(error),
    };
    let index = LogIndex(after.index);
    // A restored cluster with the old name may reach the same index in the same term.
    if let Some(found) = read(index, index)?.unwrap_or_default().first().map(place_of) {
        if after.hash.is_some() && after.hash != found.hash {
            return Ok(None);
        }
        after = found;
    }
    Ok(read(index.next(), last)?.map(|entries| (after, entries)))
}

fn place_of(entry: &Entry) -> LogPlace {
    LogPlace { index: entry.index.0, term: entry.term.0, hash: Some(xxh3_64(&entry.payload)) }
}

/// Waits until the state has all acknowledged writes, and their times.
async fn catch_up<H: ServiceHost + Runtime>(service: &Service<H>) -> Result<(), Refusal> {
    service.readable(ReadLevel::Linearizable, None).await?;
    let (steps, pause) = SHORT_WAIT;
    for _ in 0..steps {
        if !read_state(service, |reader| Ok(reader.timeline()?.awaits_clock())).await? {
            return Ok(());
        }
        service.host().sleep(pause).await;
    }
    Err(Refusal::new(ErrorCode::Unavailable, "the new leader has not set the clock yet; try again"))
}

async fn read_state<H: ServiceHost<Engine = E> + Runtime, E: Engine, T: Send + 'static>(
    service: &Service<H>,
    read: impl FnOnce(&StateReader<E>) -> Result<T, ReadError> + Send + 'static,
) -> Result<T, Refusal> {
    let (host, reader) = (service.host(), service.host().state().reader());
    host.blocking(move || read(&reader)).await.map_err(|cause| read_failed(&**host, cause).into())
}
