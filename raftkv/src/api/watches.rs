//! The task that serves one watch. It takes events from the watch table, or reads older events from
//! disk, and sends them.
//!
//! While the task waits for its client, it holds one batch of events, or one larger part if it has
//! one of the few slots for catching up. So a client that does not read blocks only its own task.
//! When the client reads again, the task finds the later events in the watch table's ring buffer or
//! on disk.

mod catching_up;

use crate::clock::Freshness;
use crate::node::blocking::blocking;
use crate::node::watches::{Progress, Watching};
use crate::service::{ServerHost, readable};
use catching_up::CatchingUp;
use replica::internal::access::{Permissions, Requester};
use replica::internal::driver::WriteRefusal;
use replica::internal::requests::{ReadLevel, Refused, check_complete, error, removed};
use replica::internal::service::{Service, read_failed};
use replica::internal::watch::{Step, WatchFilter, first_revision, skip_copied_history, watch_event, watch_filter};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use storage::internal::KeyRange;
use storage::state::{Change, ChangePosition, Changes, PartBounds, ReadError, Right};
use tokio::time::{Instant, timeout_at};
use transport::EncodedWatchEvent;
use transport::proto::client as wire;

/// A batch ends, between two revisions, once it has this many bytes.
const BATCH_BYTES: usize = 32 << 10;
/// A watch that has just sent this many events in a row pauses for [`BURST_PAUSE`]. Each response
/// has a fixed cost in the node and in the client, so a busy watch is cheaper with larger responses.
const BURST_EVENTS_MIN: usize = 4;
const BURST_PAUSE: Duration = Duration::from_millis(4);
/// The amount read from disk at a time: a batch, or a part of a larger revision.
const PART: PartBounds = PartBounds { bytes: BATCH_BYTES, revision_bytes: 1 << 20 };
/// A client that takes longer to read a large part gives up its slot, and the rest is read again.
const LARGE_PART_TIME_MAX: Duration = Duration::from_secs(1);
/// A node reports progress only if its state is no older than this, or than the requested interval.
const PROGRESS_AGE_MAX: Duration = Duration::from_secs(1);

/// Receives the replies to one watch. Dropping it aborts the stream, because a watch has no regular
/// end.
pub(crate) trait WatchSink: Send + Sync + Sized + 'static {
    /// An encoded reply.
    type Frame: Send;
    /// Why nothing more can be sent.
    type Closed: Display + Send;

    /// Encodes a reply with these events, which also states that everything up to `through` has
    /// been sent.
    fn reply<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e EncodedWatchEvent> + Clone,
        with_previous: bool,
    ) -> Self::Frame;
    /// Encodes the next events of a revision that is too large for one reply.
    fn part<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e EncodedWatchEvent> + Clone,
        with_previous: bool,
    ) -> Self::Frame;
    /// Called when the watch has started. `progress` tracks its position until it ends.
    fn begun(&mut self, _progress: Progress) {}
    /// Sends a reply, and waits while the client is not ready for it.
    fn send(&mut self, frame: Self::Frame) -> impl Future<Output = Result<(), Self::Closed>> + Send;
    /// Waits until the client has stopped reading.
    fn closed(&self) -> impl Future<Output = ()> + Send;
    /// Ends the watch with an error.
    fn refuse(self, error: wire::Error) -> impl Future<Output = ()> + Send;
}

/// Starts a watch in its own task.
pub(crate) fn run_watch(
    service: &Arc<Service<ServerHost>>,
    requester: Requester<'_>,
    request: wire::WatchRequest,
    mut sink: impl WatchSink,
) {
    let host = service.host();
    let checked = service.check_range(request.range.as_ref().unwrap_or(&wire::KeyRange::default()));
    let (filter, progress_interval) = match checked.and_then(|()| watch_filter(&request)) {
        Ok(asked) => asked,
        Err(refused) => {
            host.runtime.spawn(sink.refuse(*refused));
            return;
        }
    };
    // Keep the requester's identity, because access control may be enabled later.
    let sender = Permissions::lasting(requester, service.host().shared.is_guarded());
    let watch = Watch { host: host.clone(), sender, filter, from: request.from_revision, progress_interval };
    // The watch starts after every write acknowledged so far. A watch with an explicit start
    // revision does not need a leader for that.
    let allowed = request.from_revision.is_none().then(|| readable(service, ReadLevel::Linearizable, None));
    host.runtime.spawn(async move {
        let Err(end) = async {
            if let Some(wait) = allowed {
                wait.await.map_err(End::Refused)?;
            }
            watch.run(&mut sink).await
        }
        .await;
        let refused = match end {
            End::Failed(cause) => read_failed(&*watch.host, cause),
            End::Removed => removed(watch.host.members.own()),
            End::Refused(refused) => refused,
            End::Stopping => error(wire::ErrorCode::Unavailable, WriteRefusal::Stopping.to_string()),
            // Dropping the sink aborts the stream.
            End::Closed => return,
        };
        watch.host.log_if_denied(watch.sender.user(), "watch", &refused);
        Box::pin(sink.refuse(*refused)).await;
    });
}

struct Watch {
    host: Arc<ServerHost>,
    sender: Permissions,
    /// The wanted events.
    filter: WatchFilter,
    /// The first revision, or `None` to start after the latest revision.
    from: Option<u64>,
    /// The interval for progress reports, or `None` to send no reports.
    progress_interval: Option<Duration>,
}

/// Why a watch ends.
enum End {
    /// The client has closed the stream, or has stalled.
    Closed,
    /// The state cannot provide the changes.
    Failed(ReadError),
    /// The node is stopping.
    Stopping,
    /// The node was removed from the cluster, so its state does not change any more.
    Removed,
    /// The client is not allowed to read these keys, or has lost that permission.
    Refused(Refused),
}

impl End {
    fn closed(closed: impl Display) -> End {
        tracing::debug!(%closed, "a watch was closed");
        End::Closed
    }
}

impl Watch {
    /// Serves the watch until it ends.
    async fn run(&self, sink: &mut impl WatchSink) -> Result<Infallible, End> {
        self.host.removal.settled().await;
        if self.host.removal.is_known() {
            return Err(End::Removed);
        }
        let from = self.first_revision().await?;
        self.permit().map_err(End::Refused)?;
        let watching = self.host.watches.add(self.filter.clone(), from);
        sink.begun(watching.progress());
        let mut sender = Sender::begin(self, sink, from - 1).await?;
        loop {
            self.advance(&watching, &mut sender).await?;
        }
    }

    async fn first_revision(&self) -> Result<u64, End> {
        let reader = self.host.shared.reader();
        check_complete(&reader).map_err(End::Refused)?;
        let Some(from) = self.from.filter(|from| reader.check_not_copied(*from).is_err()) else {
            return first_revision(self.from, &reader).map_err(End::Failed);
        };
        // The outcome depends on the key, so only a client that may read the key may learn it.
        self.permit().map_err(End::Refused)?;
        let filter = self.filter.clone();
        let first = blocking(move || first_revision(Some(skip_copied_history(&filter, from, &reader)?), &reader));
        first.await.map_err(End::Failed)
    }

    /// Checks that the client may read the keys. This is called after events are fetched and before
    /// they are sent, so that nothing written after a permission was revoked is sent.
    fn permit(&self) -> Result<(), Refused> {
        if !self.host.shared.is_guarded() {
            return Ok(());
        }
        let range = KeyRange { start: &self.filter.range.start, end: self.filter.range.end.as_deref() };
        self.sender.check(&self.host.shared.reader(), |access, user| access.may(user, Right::Read, range))
    }

    /// Takes one step.
    async fn advance(&self, watching: &Watching, sender: &mut Sender<'_, impl WatchSink>) -> Result<(), End> {
        if self.host.removal.is_known() {
            return Err(End::Removed);
        }
        if self.host.draining.has_begun() {
            return Err(End::Stopping);
        }
        let step = watching.step(BATCH_BYTES);
        self.permit().map_err(End::Refused)?;
        match step {
            Step::Batch { events, through } => {
                if !events.is_empty() {
                    let reply = sender.reply(through, events.iter().map(|event| &event.payload));
                    sender.burst_events += events.len();
                    // The events may be evicted from the ring during the wait, so do not hold them.
                    drop(events);
                    sender.send(reply).await?;
                }
            }
            // Boxed, like the refusal, so that an idle watch does not hold memory for it.
            Step::Disk(revisions) => Box::pin(self.send_from_disk(watching, sender, revisions)).await?,
            Step::Wait { through } if sender.is_progress_due() => {
                sender.send_progress(through, &self.host.freshness).await?;
            }
            Step::Wait { .. } if sender.burst_events >= BURST_EVENTS_MIN => {
                sender.burst_events = 0;
                tokio::time::sleep(BURST_PAUSE).await;
            }
            Step::Wait { .. } => {
                sender.burst_events = 0;
                tokio::select! {
                    () = watching.woken() => {}
                    () = sender.sink.closed() => return Err(End::Closed),
                    () = self.host.removal.rejected_by_peer() => return Err(End::Removed),
                    // Changes to other keys do not wake this watch, so only the next step knows the
                    // progress.
                    () = until(sender.next_progress) => {}
                }
            }
        }
        Ok(())
    }

    /// Sends the next batch of these revisions.
    async fn send_from_disk(
        &self,
        watching: &Watching,
        sender: &mut Sender<'_, impl WatchSink>,
        revisions: RangeInclusive<u64>,
    ) -> Result<(), End> {
        let (mut from, last) = (ChangePosition::start_of(*revisions.start()), *revisions.end());
        // A revision that was sent in parts needs a final reply, even if no matching event is left.
        let mut has_parts = false;
        // The slot is held as long as the part is in memory.
        let slot = self.host.watches.catch_up_slots.try_acquire();
        loop {
            let read = |from, last, bounds| self.read(from, last, bounds);
            let part = match slot {
                Ok(_) => sender.catching_up.read(from, last, PART, read).await?,
                Err(_) => read(from, last, PART).await?,
            };
            self.permit().map_err(End::Refused)?;
            let (through, is_within_revision) = (part.through(), part.is_within_revision());
            from = part.next;
            let mut changes = VecDeque::from(part.changes);
            let mut events = take_batch(&mut changes);
            let deadline = Instant::now() + LARGE_PART_TIME_MAX;
            // A part within a revision is a single batch.
            while let Some(next) = changes.front().map(|change| change.revision) {
                let reply = sender.reply(next - 1, events.iter());
                drop(events);
                let mut sending = pin!(sender.send(reply));
                let Ok(sent) = timeout_at(deadline, &mut sending).await else {
                    drop((changes, slot));
                    watching.have_read(next - 1);
                    return sending.await;
                };
                sent?;
                events = take_batch(&mut changes);
            }
            if is_within_revision {
                let reply = sender.part(through, events.iter());
                drop(events);
                sender.send(reply).await?;
                has_parts = true;
                continue;
            }
            watching.have_read(through);
            if !events.is_empty() || has_parts || sender.is_progress_due() {
                let reply = sender.reply(through, events.iter());
                drop(events);
                sender.send(reply).await?;
            }
            return Ok(());
        }
    }

    /// Reads changes from disk, on a blocking thread and within the limit on such reads.
    async fn read(&self, from: ChangePosition, last: u64, bounds: PartBounds) -> Result<Changes, End> {
        let turn = self.host.watches.disk.clone().acquire_owned().await.expect("the semaphore is never closed");
        let (reader, filter) = (self.host.shared.reader(), self.filter.clone());
        let reading = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            // The watcher kept up, or was allowed to start here. A compaction alone does not end
            // the watch; only missing data does.
            reader.recent_changes(from, last, bounds, &mut |key, is_delete| filter.interest(key, is_delete))
        });
        match reading.await {
            Ok(read) => read.map_err(End::Failed),
            Err(error) => {
                tracing::warn!(%error, "a read for a watch did not complete");
                Err(End::Stopping)
            }
        }
    }
}

/// Removes and encodes whole revisions until they have [`BATCH_BYTES`].
fn take_batch(changes: &mut VecDeque<Change>) -> Vec<EncodedWatchEvent> {
    let (mut events, mut bytes, mut revision) = (Vec::new(), 0, 0);
    while let Some(change) = changes.pop_front_if(|change| bytes < BATCH_BYTES || change.revision == revision) {
        (bytes, revision) = (bytes + change.bytes(), change.revision);
        events.push(EncodedWatchEvent::new(watch_event(change)));
    }
    events
}

async fn until(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

/// The client's stream, and when the next progress report is due.
struct Sender<'a, S> {
    sink: &'a mut S,
    with_previous: bool,
    interval: Option<Duration>,
    next_progress: Option<Instant>,
    /// The number of events that were sent since the watch last had to wait for an event.
    burst_events: usize,
    catching_up: CatchingUp,
}

impl<'a, S: WatchSink> Sender<'a, S> {
    /// Tells the client after which revision the watch begins.
    async fn begin(watch: &Watch, sink: &'a mut S, revision: u64) -> Result<Sender<'a, S>, End> {
        let with_previous = watch.filter.previous;
        let mut sender = Sender {
            sink,
            with_previous,
            interval: watch.progress_interval,
            next_progress: None,
            burst_events: 0,
            catching_up: CatchingUp::default(),
        };
        sender.send(sender.reply(revision, std::iter::empty())).await?;
        Ok(sender)
    }

    fn reply<'e>(&self, through: u64, events: impl Iterator<Item = &'e EncodedWatchEvent> + Clone) -> S::Frame {
        self.sink.reply(through, events, self.with_previous)
    }

    fn part<'e>(&self, through: u64, events: impl Iterator<Item = &'e EncodedWatchEvent> + Clone) -> S::Frame {
        self.sink.part(through, events, self.with_previous)
    }

    async fn send(&mut self, reply: S::Frame) -> Result<(), End> {
        self.sink.send(reply).await.map_err(End::closed)?;
        self.next_progress = self.interval.map(|interval| Instant::now() + interval);
        Ok(())
    }

    fn is_progress_due(&self) -> bool {
        self.next_progress.is_some_and(|due| due <= Instant::now())
    }

    /// Sends a progress report, except while the node hears from no leader, so that the client then
    /// tries another node.
    async fn send_progress(&mut self, through: u64, freshness: &Freshness) -> Result<(), End> {
        let Some(interval) = self.interval else { return Ok(()) };
        if freshness.age().is_some_and(|age| age <= interval.max(PROGRESS_AGE_MAX)) {
            return self.send(self.reply(through, std::iter::empty())).await;
        }
        self.next_progress = Some(Instant::now() + interval);
        Ok(())
    }
}
