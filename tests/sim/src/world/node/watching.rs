//! A node's side of watches: the production tasks, with simulated streams.
//!
//! For progress notifications, all watches of a process count as one stream of etcd's API.

use crate::environment::schedule::Time;
use crate::workload::user_name;
use crate::world::node::service::{SimServiceHost, source_of};
use crate::world::watchers::AtWatcher;
use crate::world::{Event, Phase, World};
use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::Shared;
use protocol::proto::client as wire;
use protocol::sharing::{Reservation, Resource};
use replica::gate::{Api, Caller, Intent, Principal};
use replica::maintenance::Maintainer;
use replica::serving::refusal::Refusal;
use replica::serving::requests::Refused;
use replica::serving::runtime::Runtime;
use replica::serving::watch::{GatheredPart, Progress, StreamProgress, WatchHost, WatchHub, WatchSink};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a client takes for a batch.
const CONSUMER_TIME: (Duration, Duration) = (Duration::from_micros(5), Duration::from_millis(20));
/// How long a slow client takes for a batch.
const SLOW_CONSUMER_TIME: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(20));

/// A watcher, and the number of one of its streams.
type StreamId = (usize, u64);

/// The watches of one process.
#[derive(Default)]
pub(crate) struct Watches {
    streams: BTreeMap<StreamId, Stream>,
    is_gathering: bool,
    progress: StreamProgress,
    /// The highest revision of an event or a notification so far, for the check of `progress`.
    revision_sent: u64,
}

struct Stream {
    /// Its first revision, once the first reply has named it.
    from: Option<u64>,
    progress: Option<Progress<wire::WatchEvent>>,
    /// Whether a revision has been sent in part.
    has_parts: bool,
    /// The arrival time of the last reply, which keeps the stream in order.
    arrives: Time,
    /// Dropping this tells the task that the client is gone.
    _open: oneshot::Sender<()>,
}

impl WatchHost for SimServiceHost {
    type Event = wire::WatchEvent;

    fn watches(&self) -> &Arc<WatchHub<wire::WatchEvent>> {
        &self.watches
    }

    fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }

    fn settled(&self) -> impl Future<Output = ()> + Send {
        self.wait_until_settled()
    }

    /// The simulator wakes all watchers instead.
    async fn rejected_by_peer(&self) {
        std::future::pending().await
    }

    async fn read_changes<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        self.count("watch: read from disk");
        self.blocking(read).await
    }
}

struct Sink {
    host: Arc<SimServiceHost>,
    id: StreamId,
    closed: Shared<oneshot::Receiver<()>>,
    /// The keys that were previewed and not sent yet. An etcd client has already been told their length.
    announced: Vec<Bytes>,
}

impl WatchSink<wire::WatchEvent> for Sink {
    type Frame = (wire::WatchReply, Reservation);
    type Closed = &'static str;

    fn reply<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e wire::WatchEvent> + Clone,
        with_previous: bool,
        is_part: bool,
        memory: Reservation,
    ) -> Self::Frame {
        let bytes: usize = events.clone().map(prost::Message::encoded_len).sum();
        assert!(memory.amount() >= bytes, "events of {bytes} bytes are charged as {memory:?}");
        // Another watcher may have wanted previous values.
        let for_client =
            |event: wire::WatchEvent| wire::WatchEvent { previous: event.previous.filter(|_| with_previous), ..event };
        (wire::WatchReply { part: is_part, ..reply_of(through, events.cloned().map(for_client).collect()) }, memory)
    }

    fn needs_length(&self) -> bool {
        self.id.1.is_multiple_of(2)
    }

    fn preview(&mut self, events: &[wire::WatchEvent], _with_previous: bool) {
        self.host.count("watch: a part of a revision was previewed");
        self.announced.extend(keys_of(events));
    }

    fn begun(&mut self, progress: Progress<wire::WatchEvent>) {
        let id = self.id;
        self.host.in_world(move |world, node| {
            if let Some(stream) = world.watches_of(node).streams.get_mut(&id) {
                stream.progress = Some(progress);
            }
        });
    }

    async fn send(&mut self, (reply, _memory): Self::Frame) -> Result<(), &'static str> {
        if !self.announced.is_empty() {
            let expected = self.announced.drain(..reply.events.len().min(self.announced.len()));
            assert!(expected.eq(keys_of(&reply.events)), "a watch sends other events than it has announced");
            assert!(reply.part || self.announced.is_empty(), "a watch omits events that it has announced");
        }
        let id = self.id;
        self.host.wait(move |world, node| world.send_reply(node, id, reply)).await;
        if self.host.ledger.account(None).is_contended(Resource::Events) {
            self.host.count("watch: waited for memory");
        }
        self.closed.clone().now_or_never().map_or(Ok(()), |_| Err("the client is gone"))
    }

    async fn closed(&self) {
        let _dropped = self.closed.clone().await;
    }

    async fn refuse(self, refusal: Refusal) {
        let id = self.id;
        self.host.in_world(move |world, node| {
            world.send_watch(node, id, Err(refusal.into_wire()));
            world.watches_of(node).streams.remove(&id);
        });
    }
}

fn keys_of(events: &[wire::WatchEvent]) -> impl Iterator<Item = Bytes> {
    events.iter().filter_map(|event| Some(event.kv.as_ref()?.key.clone()))
}

fn reply_of(through: u64, events: Vec<wire::WatchEvent>) -> wire::WatchReply {
    wire::WatchReply { header: Some(wire::Header { revision: through, index: 0 }), events, part: false }
}

impl World {
    /// Handles a watch request that arrives at a node.
    pub(crate) fn watch_asked(&mut self, node: usize, watcher: usize, stream: u64, request: &wire::WatchRequest) {
        let Some(process) = &mut self.nodes[node].process else { return };
        if request.from_revision > Some(process.machine.revision() + 1) {
            self.counters.count("watch: started at a revision that the node has not reached");
        }
        // At the end of a run, every watcher must be able to get its events.
        let user = user_name(self.watchers[watcher].client);
        let source = Some(source_of(watcher));
        let caller = if self.phase == Phase::Faulty {
            Caller { source, ..Caller::new(Principal::User(user.into()), Api::Native) }
        } else {
            Caller { source, ..Caller::local() }
        };
        let request = request.clone();
        let (id, (open, closed)) = ((watcher, stream), oneshot::channel());
        let stream = Stream { from: None, progress: None, has_parts: false, arrives: Time::START, _open: open };
        process.watches.streams.insert(id, stream);
        let mut sink =
            Sink { host: process.service.host().clone(), id, closed: closed.shared(), announced: Vec::new() };
        self.spawn(node, move |this| async move {
            let watch = async {
                let entered = this.gate().enter(caller, Intent::Watch(&request)).await;
                let ledger = &this.host().ledger;
                let used = ledger.used(Resource::NativeWatches);
                let limit = ledger.limit(Resource::NativeWatches);
                let capacity = ledger.plan().capacity(Resource::NativeWatches);
                assert!(used <= capacity, "node {}: {used} watches exceed the reserve", node + 1);
                let is_refused = matches!(entered, Err(Refusal::ShareUsedUp(_)));
                assert!(!is_refused || used >= limit, "node {}: refuses a watch below its limit", node + 1);
                if entered.is_ok() && used > limit {
                    this.host().count("watch: admitted from the reserve");
                }
                entered?.watch(request, &mut sink).await
            };
            if let Err(refusal) = watch.await {
                assert!(refusal.code() != wire::ErrorCode::Invalid, "a valid watch was rejected: {refusal}");
                sink.refuse(refusal).await;
            }
        });
    }

    /// Removes a stream that the client has closed.
    pub(crate) fn unwatch(&mut self, node: usize, watcher: usize, number: u64) {
        if let Some(process) = &mut self.nodes[node].process {
            process.watches.streams.remove(&(watcher, number));
            self.run_tasks_soon(node);
        }
    }

    /// Ends all watches of a node that shuts down, so that its watchers move to other nodes.
    pub(crate) fn end_watches(&mut self, node: usize) {
        let host = self.nodes[node].process.as_ref().expect("the node is running").service.host();
        host.is_draining.store(true, Ordering::Relaxed);
        host.watches.wake_all();
        self.run_tasks_soon(node);
    }

    /// Whether the watches have given back all their memory and turns.
    pub(crate) fn are_ledgers_balanced(&self) -> bool {
        let mut ledgers = self.nodes.iter().filter_map(|node| Some(&node.process.as_ref()?.service.host().ledger));
        ledgers.all(|ledger| ledger.used(Resource::Events) + ledger.used(Resource::WatchReads) == 0)
    }

    fn watches_of(&mut self, node: usize) -> &mut Watches {
        &mut self.nodes[node].process.as_mut().expect("events of earlier generations are dropped").watches
    }

    /// Starts gathering after entries have been applied, as the thread of a server does.
    pub(crate) fn notify_watches(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        if !process.service.host().watches.needs_gathering()
            || std::mem::replace(&mut process.watches.is_gathering, true)
        {
            return;
        }
        self.spawn(node, |this| async move {
            let host = this.host();
            host.pause().await;
            while let Some(part) = host.watches.gather(&host.state.reader()).expect("a state in memory is intact") {
                match part {
                    GatheredPart::Events(..) => {}
                    GatheredPart::TooLarge(_) => host.count("watch: a revision was too large to be gathered"),
                    GatheredPart::Unreadable(_) => {
                        host.count("watch: changes were compacted before they were gathered")
                    }
                }
                host.pause().await;
                host.watches.publish(part);
            }
            host.in_world(|world, node| world.watches_of(node).is_gathering = false);
        });
    }

    /// Sends a task's reply, and returns how long the client takes to read it.
    fn send_reply(&mut self, node: usize, id: StreamId, reply: wire::WatchReply) -> Duration {
        let process = self.nodes[node].process.as_mut().expect("its task has just run");
        let (newest, watches) = (process.machine.revision(), &mut process.watches);
        let Some(stream) = watches.streams.get_mut(&id) else { return Duration::ZERO };
        let through = reply.header.map_or(0, |header| header.revision);
        let has_events = std::mem::replace(&mut stream.has_parts, reply.part) || reply.part || !reply.events.is_empty();
        if stream.from.is_none() {
            stream.from = Some(through + 1);
            self.send_watch(node, id, Ok(reply));
        } else if has_events {
            watches.progress.events_sent(through);
            watches.revision_sent = watches.revision_sent.max(through);
            self.send_watch(node, id, Ok(reply));
        } else if watches.progress.notify(through, newest) {
            self.counters.count("watch: progress notification sent");
            self.send_progress(node, id, through);
        } else {
            self.counters.count("watch: an invalid progress notification was withheld");
        }
        let is_slow = self.watchers[id.0].is_slow && self.phase == Phase::Faulty && self.random.chance(300);
        // A slow node does not multiply the time of a slow client, which would then outlast the run.
        let ((least, most), factor) =
            if is_slow { (SLOW_CONSUMER_TIME, 1) } else { (CONSUMER_TIME, self.nodes[node].slowness) };
        self.random.latency(least, most) * factor
    }

    /// Answers a request for the progress of all watches, or sometimes makes a new request.
    pub(crate) fn request_progress(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let (newest, Watches { streams, progress, .. }) = (process.machine.revision(), &mut process.watches);
        let begun = || streams.iter().filter_map(|(id, it)| Some((*id, it.from?, it.progress.as_ref()?)));
        let reached = progress.reached(begun().map(|(_, from, progress)| (from, progress.sent())));
        if let Some(through) = reached.filter(|through| progress.respond(*through, newest)) {
            self.counters.count("watch: a progress request was answered");
            for id in begun().map(|(id, ..)| id).collect::<Vec<_>>() {
                self.send_progress(node, id, through);
            }
        } else if self.random.chance(200) {
            progress.request(begun().map(|(_, from, _)| from), newest);
        }
    }

    fn send_progress(&mut self, node: usize, id: StreamId, through: u64) {
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let (newest, watches) = (process.machine.revision(), &mut process.watches);
        let least = watches.revision_sent.max(watches.streams[&id].from.map_or(0, |from| from - 1));
        assert!(
            (least..=newest).contains(&through),
            "node {}: a progress notification names revision {through}, which is outside {least}..={newest}",
            node + 1
        );
        watches.revision_sent = through;
        self.send_watch(node, id, Ok(reply_of(through, Vec::new())));
    }

    fn send_watch(&mut self, node: usize, id: StreamId, reply: Result<wire::WatchReply, Refused>) {
        let (now, slowness, (watcher, number)) = (self.schedule.now(), self.nodes[node].slowness, id);
        let Some(delay) = self.network.client_delay(self.watchers[watcher].client, node) else {
            return self.unwatch(node, watcher, number);
        };
        let Some(stream) = self.watches_of(node).streams.get_mut(&id) else { return };
        stream.arrives = (now + delay * slowness).max(stream.arrives + Duration::from_nanos(1));
        let after = stream.arrives.since(now);
        self.schedule.after(after, Event::Watcher { watcher, what: AtWatcher::Reply { stream: number, reply } });
    }
}
