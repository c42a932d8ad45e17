//! The task that serves one watch. It takes events from the watch table, or reads older events from
//! disk, and sends them.
//!
//! Events are charged to the client's account until the client has read them. A task that gets no memory drops
//! its events and waits for its turn. It then finds them again in the watch table's ring buffer or on disk.
//! Only the rest of a revision is charged without asking, because other watches of the same stream may hold their
//! memory until that revision is complete.

use super::catching_up::CatchingUp;
use super::hub::EVENT_OVERHEAD_BYTES;
use super::{
    Progress, Step, WatchFilter, WatchHub, Watching, first_revision, skip_copied_history, watch_event, watch_filter,
};
use crate::serving::access::Permissions;
use crate::serving::refusal::Refusal;
use crate::serving::requests::{ReadLevel, Refused, check_complete, removed};
use crate::serving::runtime::{Runtime, timeout};
use crate::serving::service::{Service, ServiceHost, read_failed};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, select};
use parking_lot::Mutex;
use protocol::proto::client as wire;
use protocol::sharing::{Account, Reservation, Resource};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use storage::payload::KeyRange;
use storage::state::{Change, ChangePosition, Changes, PartBounds, ReadError, Right};

/// A client that takes longer to read a large part gives up its slot, and the rest is read again.
const LARGE_PART_TIME_MAX: Duration = Duration::from_secs(1);
/// A node reports progress only if its state is no older than this, or than the requested interval.
const PROGRESS_AGE_MAX: Duration = Duration::from_secs(1);

/// The node that serves watches.
pub trait WatchHost: ServiceHost + Runtime {
    /// An encoded event, which all watchers share.
    type Event: Send + Sync + 'static;

    /// The table of watchers.
    fn watches(&self) -> &Arc<WatchHub<Self::Event>>;
    /// Counts the events that are sent to a client, for `raftkv-cli top`.
    fn count<'e>(&self, _to: &Account, _events: impl Iterator<Item = &'e Self::Event>, _previous: bool) {}
    /// Whether the node has begun to shut down. It wakes all watchers when that begins.
    fn is_draining(&self) -> bool;
    /// Waits until the node has had time to learn whether it was removed while it was down.
    fn settled(&self) -> impl Future<Output = ()> + Send;
    /// Waits until a peer rejects this node because it was removed.
    fn rejected_by_peer(&self) -> impl Future<Output = ()> + Send;
    /// Reads older events from disk.
    fn read_changes<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send {
        self.blocking(read)
    }
}

/// Receives the replies to one watch. Dropping it aborts the stream, because a watch has no regular
/// end.
pub trait WatchSink<P: 'static>: Send + Sync + Sized + 'static {
    /// An encoded reply.
    type Frame: Send;
    /// Why nothing more can be sent.
    type Closed: Display + Send;

    /// Encodes a reply with these events, which also states that everything up to `through` has
    /// been sent. If it `is_part`, they are the next events of a revision that is too large for one reply.
    /// The `memory` must stay reserved until the reply has left the node.
    fn reply<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e P> + Clone,
        with_previous: bool,
        is_part: bool,
        memory: Reservation,
    ) -> Self::Frame;
    /// Whether the parts of a revision form one message, whose length must be known before its first part.
    fn needs_length(&self) -> bool {
        false
    }

    /// Shows such a sink a part of a large revision. After all parts, the same events are sent.
    fn preview(&mut self, _events: &[P], _with_previous: bool) {}

    /// Called when the watch has started. `progress` tracks its position until it ends.
    fn begun(&mut self, _progress: Progress<P>) {}
    /// Sends a reply, and waits while the client is not ready for it.
    fn send(&mut self, frame: Self::Frame) -> impl Future<Output = Result<(), Self::Closed>> + Send;
    /// Waits until the client has stopped reading.
    fn closed(&self) -> impl Future<Output = ()> + Send;
    /// Ends the watch with an error.
    fn refuse(self, refusal: Refusal) -> impl Future<Output = ()> + Send;
}

/// One watch of a client.
pub struct Watch<H> {
    host: Arc<H>,
    sender: Permissions,
    account: Account,
    /// The wanted events.
    filter: WatchFilter,
    /// The first revision, or `None` to start after the latest revision.
    from: Option<u64>,
    /// Completes when the state has the latest revision. The mutex only makes the type `Sync`.
    allowed: Option<Mutex<BoxFuture<'static, Result<(), Refusal>>>>,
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
    /// The node has stopped applying entries, or cannot read its state.
    Unfit,
}

/// Why a step has sent nothing.
enum Halt {
    /// The events need this much memory.
    NoMemory(usize),
    End(End),
}

impl From<End> for Halt {
    fn from(end: End) -> Halt {
        Halt::End(end)
    }
}

/// Encoded events and their memory.
type Batch<P> = (Vec<P>, Reservation);

impl End {
    fn closed(closed: impl Display) -> End {
        tracing::debug!(%closed, "a watch was closed");
        End::Closed
    }
}

impl<H: WatchHost> Watch<H> {
    /// Validates a request. A watch without a start revision begins after every write that was
    /// acknowledged before this call, and needs a leader for that.
    ///
    /// # Errors
    /// When the request is invalid.
    pub(crate) fn new(
        service: &Service<H>,
        sender: Permissions,
        account: Account,
        request: wire::WatchRequest,
    ) -> Result<Watch<H>, Refusal> {
        service.check_range(request.range.as_ref().unwrap_or(&wire::KeyRange::default()))?;
        let (filter, progress_interval) = watch_filter(&request)?;
        let host = service.host().clone();
        let from = request.from_revision;
        let allowed = from.is_none().then(|| Mutex::new(service.readable(ReadLevel::Linearizable, None).boxed()));
        Ok(Watch { host, sender, account, filter, from, allowed, progress_interval })
    }

    /// Serves the watch until it ends. Returns the error for the client, unless the client is gone.
    pub async fn serve(&mut self, sink: &mut impl WatchSink<H::Event>) -> Option<Refusal> {
        if let Some(allowed) = self.allowed.take()
            && let Err(refused) = allowed.into_inner().await
        {
            return Some(refused);
        }
        let Err(end) = self.run(sink).await;
        match end {
            End::Failed(cause) => Some(read_failed(&*self.host, cause).into()),
            End::Removed => Some(removed(self.host.members().own()).into()),
            End::Refused(refused) => Some(refused.into()),
            End::Stopping => Some(Refusal::Stopping),
            End::Unfit => Some(Refusal::Unfit),
            End::Closed => None,
        }
    }

    async fn run(&self, sink: &mut impl WatchSink<H::Event>) -> Result<Infallible, End> {
        self.host.settled().await;
        if self.host.is_removed() {
            return Err(End::Removed);
        }
        let from = self.first_revision().await?;
        self.permit().map_err(End::Refused)?;
        let watching = self.host.watches().add(self.filter.clone(), from, || self.host.state().reader().revision());
        sink.begun(watching.progress());
        let mut sender = Sender::begin(self, sink, from - 1).await?;
        // All watches wait for this, so it is costly to begin and end that wait for every event.
        let mut rejected = pin!(self.host.rejected_by_peer());
        let mut granted = None;
        loop {
            match self.advance(&watching, &mut sender, granted.take(), rejected.as_mut()).await {
                Ok(()) => {}
                Err(Halt::NoMemory(bytes)) => granted = Box::pin(self.wait_for(bytes, &watching, sender.sink)).await?,
                Err(Halt::End(end)) => return Err(end),
            }
        }
    }

    /// Waits for memory. Returns `None` if the watch has to check its permissions or the node first.
    async fn wait_for(
        &self,
        bytes: usize,
        watching: &Watching<H::Event>,
        sink: &impl WatchSink<H::Event>,
    ) -> Result<Option<Reservation>, End> {
        let granted = pin!(self.account.take(Resource::Events, bytes));
        match select(granted, select(pin!(watching.woken()), pin!(sink.closed()))).await {
            Either::Left((memory, _)) => Ok(Some(memory)),
            Either::Right((Either::Left(_), _)) => Ok(None),
            Either::Right((Either::Right(_), _)) => Err(End::Closed),
        }
    }

    /// Uses the memory for which the watch has waited if that is enough, and otherwise asks for memory.
    fn reserve(&self, granted: Option<Reservation>, bytes: usize) -> Result<Reservation, Halt> {
        let granted = granted.filter(|granted| granted.amount() >= bytes);
        granted.or_else(|| self.account.try_take(Resource::Events, bytes)).ok_or(Halt::NoMemory(bytes))
    }

    async fn first_revision(&self) -> Result<u64, End> {
        let reader = self.host.state().reader();
        check_complete(&reader).map_err(End::Refused)?;
        let Some(from) = self.from.filter(|from| reader.check_not_copied(*from).is_err()) else {
            return first_revision(self.from, &reader).map_err(End::Failed);
        };
        // The outcome depends on the key, so only a client that may read the key may learn it.
        self.permit().map_err(End::Refused)?;
        let filter = self.filter.clone();
        let first =
            self.host.blocking(move || first_revision(Some(skip_copied_history(&filter, from, &reader)?), &reader));
        first.await.map_err(End::Failed)
    }

    /// Checks that the client may read the keys. This is called after events are fetched and before
    /// they are sent, so that nothing written after a permission was revoked is sent.
    fn permit(&self) -> Result<(), Refused> {
        let range = KeyRange { start: &self.filter.range.start, end: self.filter.range.end.as_deref() };
        self.sender.check(&self.host.state().reader(), |access, user| access.may(user, Right::Read, range))
    }

    /// Takes one step.
    async fn advance(
        &self,
        watching: &Watching<H::Event>,
        sender: &mut Sender<'_, H, impl WatchSink<H::Event>>,
        granted: Option<Reservation>,
        rejected: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<(), Halt> {
        if self.host.is_removed() {
            return Err(End::Removed.into());
        }
        if self.host.is_draining() {
            return Err(End::Stopping.into());
        }
        if self.host.is_unfit() {
            return Err(End::Unfit.into());
        }
        // Events that have arrived during a wait for memory belong to the next batch.
        let batch_bytes = granted.as_ref().map_or(usize::MAX, Reservation::amount);
        let step = watching.step(batch_bytes.min(self.host.watches().sizes.batch_bytes));
        self.permit().map_err(End::Refused)?;
        match step {
            Step::Batch { events, through } => {
                if let Some(first) = events.first() {
                    let memory = self.reserve(granted, events.iter().map(|event| event.bytes).sum());
                    let memory = memory.inspect_err(|_| watching.put_back(first.revision))?;
                    let reply = sender.reply(through, events.iter().map(|event| &event.payload), false, memory);
                    // The events may be evicted from the ring during the wait, so do not hold them.
                    drop(events);
                    sender.send(reply).await?;
                }
            }
            // Boxed, like the refusal, so that an idle watch does not hold memory for it.
            Step::Disk(revisions) => Box::pin(self.send_from_disk(watching, sender, revisions, granted)).await?,
            Step::Wait { through } if sender.is_progress_due() => {
                sender.send_progress(through).await?;
            }
            Step::Wait { .. } => {
                // Changes to other keys do not wake this watch, so only the next step knows the progress.
                let (woken, due) = (pin!(watching.woken()), pin!(sender.progress_due()));
                let closed = pin!(sender.sink.closed().map(|()| End::Closed));
                let removed = rejected.map(|()| End::Removed);
                if let Either::Right((end, _)) = select(select(woken, due), select(closed, removed)).await {
                    return Err(end.factor_first().0.into());
                }
            }
        }
        Ok(())
    }

    /// Sends the next batch of these revisions.
    async fn send_from_disk(
        &self,
        watching: &Watching<H::Event>,
        sender: &mut Sender<'_, H, impl WatchSink<H::Event>>,
        revisions: RangeInclusive<u64>,
        granted: Option<Reservation>,
    ) -> Result<(), Halt> {
        let (from, last) = (ChangePosition::start_of(*revisions.start()), *revisions.end());
        let hub = self.host.watches();
        let is_plentiful = granted.is_none() && !self.account.is_contended(Resource::Events);
        let slot = is_plentiful.then(|| hub.catch_up_slot()).flatten();
        let bounds = PartBounds { bytes: hub.sizes.batch_bytes, revision_bytes: hub.sizes.revision_bytes };
        let granted = Mutex::new(granted);
        let memory = Mutex::new(Vec::new());
        let read = async |from, last, bounds| {
            let part = self.read(from, last, bounds).await?;
            let reserved = self.reserve(granted.lock().take(), part.changes.iter().map(bytes_of).sum())?;
            memory.lock().push(reserved);
            Ok::<_, Halt>(part)
        };
        let part = match slot {
            Some(_) => sender.catching_up.read(from, last, bounds, &read).await?,
            None => read(from, last, bounds).await?,
        };
        self.permit().map_err(End::Refused)?;
        if part.is_within_revision() {
            drop(slot);
            // The memory of the first part stays reserved, which limits how many watches do this at a time.
            return Ok(self.send_large_revision(watching, sender, part).await?);
        }
        let through = part.through();
        let mut changes = VecDeque::from(part.changes);
        let mut batch = self.take_batch(&mut changes);
        let deadline = self.host.now() + LARGE_PART_TIME_MAX;
        while let Some(next) = changes.front().map(|change| change.revision) {
            let mut sending = pin!(sender.send_batch(next - 1, batch, false));
            let Some(sent) = timeout(&*self.host, deadline.saturating_sub(self.host.now()), &mut sending).await else {
                drop((changes, memory, slot));
                watching.have_read(next - 1);
                return Ok(sending.await?);
            };
            sent?;
            batch = self.take_batch(&mut changes);
        }
        drop((changes, memory, slot));
        watching.have_read(through);
        if !batch.0.is_empty() || sender.is_progress_due() {
            sender.send_batch(through, batch, false).await?;
        }
        Ok(())
    }

    /// Sends the revision that begins with `part`. If the sink needs its length, the revision is read twice, so that
    /// it is never in memory as a whole.
    async fn send_large_revision(
        &self,
        watching: &Watching<H::Event>,
        sender: &mut Sender<'_, H, impl WatchSink<H::Event>>,
        mut part: Changes,
    ) -> Result<(), End> {
        let (sizes, revision) = (&self.host.watches().sizes, part.next.revision);
        let bounds = PartBounds { bytes: sizes.batch_bytes, revision_bytes: sizes.revision_bytes };
        let mut is_preview = sender.sink.needs_length();
        loop {
            self.permit().map_err(End::Refused)?;
            let next = part.is_within_revision().then_some(part.next);
            let batch = self.take_batch(&mut part.changes.into());
            if is_preview {
                sender.sink.preview(&batch.0, sender.with_previous);
                drop(batch);
                is_preview = next.is_some();
            } else if next.is_some() {
                sender.send_batch(revision - 1, batch, true).await?;
            } else {
                // The revision needs a final reply, even if no matching event is left.
                watching.have_read(revision);
                return sender.send_batch(revision, batch, false).await;
            }
            part = self.read(next.unwrap_or(ChangePosition::start_of(revision)), revision, bounds).await?;
        }
    }

    /// Reads changes from disk on a blocking thread. The turn covers their memory until the caller charges it.
    async fn read(&self, from: ChangePosition, last: u64, bounds: PartBounds) -> Result<Changes, End> {
        let turn = self.account.take(Resource::WatchReads, 1).await;
        let (reader, filter) = (self.host.state().reader(), self.filter.clone());
        // The watcher kept up, or was allowed to start here. A compaction alone does not end the watch; only
        // missing data does.
        let read =
            move || reader.recent_changes(from, last, bounds, &mut |key, is_delete| filter.interest(key, is_delete));
        self.host.read_changes(move || (read(), turn)).await.0.map_err(End::Failed)
    }

    /// Removes and encodes whole revisions until they fill a batch.
    fn take_batch(&self, changes: &mut VecDeque<Change>) -> Batch<H::Event> {
        let hub = self.host.watches();
        let (mut events, mut bytes, mut memory, mut revision) = (Vec::new(), 0, 0, 0);
        while let Some(change) = changes.pop_front_if(|it| bytes < hub.sizes.batch_bytes || it.revision == revision) {
            (bytes, revision) = (bytes + change.bytes(), change.revision);
            let (event, event_bytes) = (hub.encode)(watch_event(change));
            events.push(event);
            memory += event_bytes;
        }
        (events, self.account.charge(Resource::Events, memory))
    }
}

fn bytes_of(change: &Change) -> usize {
    change.bytes() + EVENT_OVERHEAD_BYTES
}

/// The client's stream, and when the next progress report is due.
struct Sender<'a, H, S> {
    host: &'a H,
    account: &'a Account,
    sink: &'a mut S,
    with_previous: bool,
    interval: Option<Duration>,
    next_progress: Option<Duration>,
    catching_up: CatchingUp,
}

impl<'a, H: WatchHost, S: WatchSink<H::Event>> Sender<'a, H, S> {
    /// Tells the client after which revision the watch begins.
    async fn begin(watch: &'a Watch<H>, sink: &'a mut S, revision: u64) -> Result<Sender<'a, H, S>, End> {
        let with_previous = watch.filter.previous;
        let mut sender = Sender {
            host: &*watch.host,
            account: &watch.account,
            sink,
            with_previous,
            interval: watch.progress_interval,
            next_progress: None,
            catching_up: CatchingUp::new(&watch.host.watches().sizes),
        };
        sender.send(sender.progress(revision)).await?;
        Ok(sender)
    }

    fn reply<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e H::Event> + Clone,
        is_part: bool,
        memory: Reservation,
    ) -> S::Frame {
        self.host.count(self.account, events.clone(), self.with_previous);
        self.sink.reply(through, events, self.with_previous, is_part, memory)
    }

    fn progress(&self, through: u64) -> S::Frame {
        self.reply(through, std::iter::empty(), false, self.account.charge(Resource::Events, 0))
    }

    async fn send_batch(&mut self, through: u64, (events, memory): Batch<H::Event>, is_part: bool) -> Result<(), End> {
        let reply = self.reply(through, events.iter(), is_part, memory);
        drop(events);
        self.send(reply).await
    }

    async fn send(&mut self, reply: S::Frame) -> Result<(), End> {
        self.sink.send(reply).await.map_err(End::closed)?;
        self.next_progress = self.interval.map(|interval| self.host.now() + interval);
        Ok(())
    }

    fn is_progress_due(&self) -> bool {
        self.next_progress.is_some_and(|due| due <= self.host.now())
    }

    async fn progress_due(&self) {
        match self.next_progress {
            Some(due) => self.host.sleep(due.saturating_sub(self.host.now())).await,
            None => std::future::pending().await,
        }
    }

    /// Sends a progress report, except while the node hears from no leader, so that the client then
    /// tries another node.
    async fn send_progress(&mut self, through: u64) -> Result<(), End> {
        let Some(interval) = self.interval else { return Ok(()) };
        if self.host.age().is_some_and(|age| age <= interval.max(PROGRESS_AGE_MAX)) {
            return self.send(self.progress(through)).await;
        }
        self.next_progress = Some(self.host.now() + interval);
        Ok(())
    }
}
