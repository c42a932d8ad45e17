//! Watchers, and the nodes that send them changes. They use the production code for the table of
//! watchers, for reading changes and for tracking the position of a watch. The simulated streams
//! have a delay, deliver in order, and can break.
//!
//! Each reply is compared with the log at once, so a missed event is detected in the first reply
//! that covers its revision. An event that never arrives is detected at the end, when every watcher
//! must have received all its events.
//!
//! For progress notifications, all watches of a process count as one stream of etcd's API.

use crate::environment::network::Network;
use crate::environment::random::Random;
use crate::environment::schedule::Time;
use crate::settings::Settings;
use crate::world::node::index_of;
use crate::world::{AtNode, Event, InProcess, Phase, World};
use bytes::Bytes;
use client::internal::position::WatchPosition;
use replica::internal::requests::{error, read_failed};
use replica::internal::watch::{
    Gathered, Step, StreamProgress, WatchFilter, WatchTable, WatcherId, first_revision, watch_event, watch_filter,
};
use std::collections::BTreeMap;
use std::time::Duration;
use storage::state::{ChangePosition, PartBounds, ReadError};
use transport::proto::client as wire;
use wire::ErrorCode;

/// How often a node reports progress on a silent watch.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How long a watcher waits for a reply.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The pause before a watcher tries the next node.
const RETRY: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));
/// The duration of a watch's step, or of gathering a part.
const STEP_TIME: (Duration, Duration) = (Duration::from_micros(5), Duration::from_millis(20));
/// How long a slow client takes for a batch.
const SLOW_CONSUMER_TIME: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(20));

/// A client that watches.
pub(crate) struct Watcher {
    /// The client whose links it uses.
    client: usize,
    request: wire::WatchRequest,
    position: WatchPosition,
    /// The ID of its current stream.
    stream: u64,
    node: usize,
    /// When the last reply arrived.
    heard: Time,
    /// Whether the watcher is a slow consumer.
    is_slow: bool,
}

impl Watcher {
    pub(crate) fn new(settings: &Settings, random: &mut Random) -> Watcher {
        let key = |random: &mut Random| Bytes::from(format!("k{:02}", random.below(settings.keys)));
        let start = key(random);
        let range = match random.below(4) {
            0 => wire::KeyRange { start: Bytes::new(), end: None },
            1 => wire::KeyRange { end: Some([&start[..], &[0]].concat().into()), start },
            2 => wire::KeyRange { start, end: None },
            _ => wire::KeyRange { start: Bytes::new(), end: Some(start) },
        };
        let only = random.below(6);
        let request = wire::WatchRequest {
            range: Some(range),
            previous: random.chance(500),
            no_puts: only == 0,
            no_deletes: only == 1,
            ..wire::WatchRequest::default()
        };
        Watcher {
            client: random.index(settings.clients),
            request,
            position: WatchPosition::new(random.between(1, 20)),
            stream: 0,
            node: 0,
            heard: Time::START,
            is_slow: random.chance(300),
        }
    }
}

/// An event at a watcher.
pub(crate) enum AtWatcher {
    /// The watcher opens a stream.
    Begin { stream: u64 },
    /// The watcher checks whether a reply has arrived.
    Listen { stream: u64 },
    /// A reply arrives, or an error that ends the stream.
    Reply { stream: u64, reply: Result<wire::WatchReply, Box<wire::Error>> },
}

/// The watches of one process.
pub(crate) struct Watches {
    table: WatchTable<wire::WatchEvent>,
    streams: BTreeMap<WatcherId, Stream>,
    /// Whether a part is being gathered.
    is_gathering: bool,
    progress: StreamProgress,
    /// The highest revision of an event or a notification so far, for the check of `progress`.
    revision_sent: u64,
}

struct Stream {
    watcher: usize,
    number: u64,
    filter: WatchFilter,
    /// Its first revision.
    from: u64,
    /// Whether the stream's next step is scheduled.
    is_busy: bool,
    /// The arrival time of the last reply, which keeps the stream in order.
    arrives: Time,
    /// The events read so far of a revision that is read in parts.
    parts: Vec<wire::WatchEvent>,
}

/// The result of gathering a part.
pub(crate) enum Part {
    /// These events, up to a revision.
    Events(u64, Vec<Gathered<wire::WatchEvent>>),
    /// The revisions up to this one are compacted.
    Compacted(u64),
    /// The next revision does not fit into the ring.
    TooLarge(u64),
}

impl Watches {
    pub(crate) fn new(revision: u64, settings: &Settings) -> Watches {
        let table = WatchTable::new(revision, settings.watch_ring_bytes);
        Watches {
            table,
            streams: BTreeMap::new(),
            is_gathering: false,
            progress: StreamProgress::default(),
            revision_sent: 0,
        }
    }
}

impl World {
    pub(crate) fn begin_watches(&mut self) {
        for watcher in 0..self.watchers.len() {
            let delay = self.random.duration(Duration::ZERO, Duration::from_secs(20));
            let what = AtWatcher::Begin { stream: 0 };
            self.schedule.after(delay, Event::Watcher { watcher, what });
        }
    }

    pub(crate) fn at_watcher(&mut self, watcher: usize, what: AtWatcher) {
        let current = self.watchers[watcher].stream;
        match what {
            AtWatcher::Begin { stream } if stream == current => self.open_stream(watcher),
            AtWatcher::Listen { stream } if stream == current => {
                let silent = self.schedule.now().since(self.watchers[watcher].heard);
                match SILENCE_MAX.checked_sub(silent).filter(|left| !left.is_zero()) {
                    Some(left) => {
                        self.schedule.after(left, Event::Watcher { watcher, what: AtWatcher::Listen { stream } });
                    }
                    None => {
                        self.counters.count("watch: a stream timed out");
                        self.close_stream(watcher);
                    }
                }
            }
            AtWatcher::Reply { stream, reply } if stream == current => self.watch_replied(watcher, reply),
            // The stream was closed meanwhile.
            AtWatcher::Begin { .. } | AtWatcher::Listen { .. } | AtWatcher::Reply { .. } => {}
        }
    }

    /// Chooses a node to watch. While there are faults, this is any node, even a node that was
    /// removed or has not joined yet. At the end of the run, it is a member.
    fn node_to_watch_at(&mut self) -> usize {
        if matches!(self.phase, Phase::Agreement(_)) {
            let members: Vec<usize> = self.checks.membership().members().map(index_of).collect();
            *self.random.pick(&members)
        } else {
            self.random.index(self.nodes.len())
        }
    }

    /// Opens a stream from the watcher to a node.
    fn open_stream(&mut self, watcher: usize) {
        let now = self.schedule.now();
        let node = self.node_to_watch_at();
        let Watcher { client, position, .. } = self.watchers[watcher];
        let delay = self.network.client_delay(client, node).filter(|_| self.nodes[node].process.is_some());
        let state = &mut self.watchers[watcher];
        state.stream += 1;
        (state.node, state.heard) = (node, now);
        let stream = state.stream;
        let Some(delay) = delay else {
            let retry = self.random.duration(RETRY.0, RETRY.1);
            return self.schedule.after(retry, Event::Watcher { watcher, what: AtWatcher::Begin { stream } });
        };
        let request = wire::WatchRequest { from_revision: Some(position.next()), ..state.request.clone() };
        self.trace
            .line(now, format_args!("watcher {watcher}: asks node {} from revision {}", node + 1, position.next()));
        self.schedule.after(delay * 4, Event::Node { node, what: AtNode::Watch { watcher, stream, request } });
        self.schedule.after(SILENCE_MAX, Event::Watcher { watcher, what: AtWatcher::Listen { stream } });
    }

    /// Closes the watcher's stream, so that it tries another node. The old node is notified if it
    /// can be reached.
    fn close_stream(&mut self, watcher: usize) {
        let Watcher { client, node, .. } = self.watchers[watcher];
        let state = &mut self.watchers[watcher];
        let gone = state.stream;
        state.stream += 1;
        let stream = state.stream;
        if let Some(delay) = self.network.client_delay(client, node) {
            let what = AtNode::Unwatch { watcher, stream: gone };
            self.schedule.after(delay, Event::Node { node, what });
        }
        let retry = self.random.duration(RETRY.0, RETRY.1);
        self.schedule.after(retry, Event::Watcher { watcher, what: AtWatcher::Begin { stream } });
    }

    fn watch_replied(&mut self, watcher: usize, reply: Result<wire::WatchReply, Box<wire::Error>>) {
        let now = self.schedule.now();
        let state = &mut self.watchers[watcher];
        if self.network.is_client_cut(state.client, state.node) {
            self.counters.count("watch: a stream broke with a reply in transit");
            return self.close_stream(watcher);
        }
        state.heard = now;
        let first = state.position.next();
        let reply = match reply {
            Ok(reply) => reply,
            Err(error) if error.code() == ErrorCode::Unavailable => {
                self.counters.count("watch: ended by a shutdown");
                return self.close_stream(watcher);
            }
            Err(error) => {
                assert_eq!(error.code(), ErrorCode::Compacted, "a watch was rejected: {error:?}");
                let compacted = error.compacted.expect("the error has the compacted revision");
                self.checks.check_compacted(first, compacted);
                self.counters.count("watch: its next revision was compacted");
                // A program would read the keys at that revision, and continue from there.
                state.position = WatchPosition::new(compacted);
                return self.close_stream(watcher);
            }
        };
        let through = reply.header.map_or(0, |header| header.revision);
        self.trace.line(
            now,
            format_args!("watcher {watcher}: received {} events through revision {through}", reply.events.len()),
        );
        self.counters.add("watch: event delivered", reply.events.len() as u64);
        let with_previous = self.checks.watch_notified(&state.request, first, &reply);
        self.counters.add("watch: event delivered with its previous value", with_previous as u64);
        let taken = state.position.take(reply.clone());
        let taken = taken.unwrap_or_else(|| panic!("watcher {watcher}, at {first}: invalid reply: {reply:?}"));
        assert_eq!(taken.events.len(), reply.events.len(), "the library returns all received events");
        if self.phase == Phase::Faulty && self.random.chance(20) {
            self.counters.count("watch: a client closed its stream");
            self.close_stream(watcher);
        }
    }

    /// Handles a watch request that arrives at a node.
    pub(crate) fn watch_asked(&mut self, node: usize, watcher: usize, stream: u64, request: &wire::WatchRequest) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let (filter, _) = watch_filter(request).unwrap_or_else(|error| panic!("a valid watch was rejected: {error:?}"));
        let reader = process.machine.reader();
        let from = first_revision(request.from_revision, &reader).map_err(|cause| read_failed(&cause));
        let from = match if process.refuses_forwarding() { Err(stopping()) } else { from } {
            Ok(from) => from,
            Err(refused) => {
                let what = AtWatcher::Reply { stream, reply: Err(refused) };
                let delay = self.network.client_delay(self.watchers[watcher].client, node);
                if let Some(delay) = delay {
                    self.schedule.after(delay, Event::Watcher { watcher, what });
                }
                return;
            }
        };
        if from > reader.revision() + 1 {
            self.counters.count("watch: started at a revision that the node has not reached");
        }
        let id = process.watches.table.add(filter.clone(), from, reader.revision());
        let stream =
            Stream { watcher, number: stream, filter, from, is_busy: true, arrives: Time::START, parts: Vec::new() };
        process.watches.streams.insert(id, stream);
        self.send_events(node, id, from - 1, Vec::new());
        self.next_watch_step(node, id);
        self.later(node, PROGRESS_INTERVAL, InProcess::WatchProgress(id));
    }

    /// Removes a stream that the client has closed.
    pub(crate) fn unwatch(&mut self, node: usize, watcher: usize, number: u64) {
        let Some(process) = &self.nodes[node].process else { return };
        let mut streams = process.watches.streams.iter();
        let found = streams.find(|(_, stream)| (stream.watcher, stream.number) == (watcher, number));
        if let Some((id, _)) = found {
            let id = *id;
            self.end_stream(node, id);
        }
    }

    /// Cancels all watches of a node that shuts down, so that its watchers move to other nodes.
    pub(crate) fn end_watches(&mut self, node: usize) {
        for id in self.watches_of(node).streams.keys().copied().collect::<Vec<_>>() {
            self.send_watch(node, id, Err(stopping()));
            self.end_stream(node, id);
        }
    }

    fn watches_of(&mut self, node: usize) -> &mut Watches {
        &mut self.nodes[node].process.as_mut().expect("events of earlier generations are dropped").watches
    }

    fn end_stream(&mut self, node: usize, id: WatcherId) {
        let Some(process) = &mut self.nodes[node].process else { return };
        process.watches.table.remove(id);
        process.watches.streams.remove(&id);
    }

    /// Handles the apply thread's notification that more entries have been applied.
    pub(crate) fn notify_watches(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        if process.watches.table.watchers() > 0 && !process.watches.is_gathering {
            process.watches.is_gathering = true;
            let delay = self.random.latency(STEP_TIME.0, STEP_TIME.1);
            self.later_at_its_speed(node, delay, InProcess::GatherWatched);
        }
    }

    /// Reads the next part of the applied changes, for all watchers together.
    pub(crate) fn gather_watched(&mut self, node: usize) {
        let Settings { watch_part_bytes: part_bytes, watch_ring_bytes: ring_bytes, .. } = self.settings;
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let (reader, watches) = (process.machine.reader(), &mut process.watches);
        let Some(revisions) = watches.table.gather(reader.revision()) else {
            watches.is_gathering = false;
            return;
        };
        let (first, last) = revisions.into_inner();
        let mut interest = |key: &[u8], is_delete: bool| watches.table.interest(key, is_delete);
        let bounds = PartBounds { bytes: part_bytes, revision_bytes: ring_bytes };
        let part = match reader.gather_changes(first, last, bounds, &mut interest) {
            Ok(part) if part.is_within_revision() => Part::TooLarge(first),
            Ok(part) => {
                let through = part.through();
                let events = part.changes.into_iter().map(|change| Gathered {
                    revision: change.revision,
                    key: change.key.clone(),
                    is_delete: change.value.is_none(),
                    bytes: change.bytes(),
                    payload: watch_event(change),
                });
                Part::Events(through, events.collect())
            }
            Err(ReadError::Compacted { .. }) => Part::Compacted(last),
            Err(error) => panic!("node {}: cannot gather the applied changes: {error}", node + 1),
        };
        let delay = self.random.latency(STEP_TIME.0, STEP_TIME.1);
        self.later_at_its_speed(node, delay, InProcess::PublishWatched(part));
    }

    /// Publishes a part, notifies waiting watchers, and continues with the next part.
    pub(crate) fn publish_watched(&mut self, node: usize, part: Part) {
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let mut wake = Vec::new();
        match part {
            Part::Events(through, events) => process.watches.table.publish(through, events, &mut wake),
            Part::Compacted(through) => {
                self.counters.count("watch: changes were compacted before they were gathered");
                process.watches.table.skip(through, &mut wake);
            }
            Part::TooLarge(revision) => {
                self.counters.count("watch: a revision was too large to be gathered");
                process.watches.table.skip(revision, &mut wake);
            }
        }
        for id in wake {
            // Watchers with a scheduled step find the events then.
            let streams = &self.nodes[node].process.as_ref().expect("the node is running").watches.streams;
            if streams.get(&id).is_some_and(|stream| !stream.is_busy) {
                self.next_watch_step(node, id);
            }
        }
        self.gather_watched(node);
    }

    /// Schedules a watch's next step.
    fn next_watch_step(&mut self, node: usize, id: WatcherId) {
        let process = self.nodes[node].process.as_mut().expect("the node is running");
        let Some(stream) = process.watches.streams.get_mut(&id) else { return };
        stream.is_busy = true;
        let is_slow = self.watchers[stream.watcher].is_slow && self.phase == Phase::Faulty;
        let delay = if is_slow && self.random.chance(300) {
            self.random.duration(SLOW_CONSUMER_TIME.0, SLOW_CONSUMER_TIME.1)
        } else {
            self.random.latency(STEP_TIME.0, STEP_TIME.1)
        };
        self.later_at_its_speed(node, delay, InProcess::WatchStep(id));
    }

    /// Takes a step of a watch.
    pub(crate) fn watch_step(&mut self, node: usize, id: WatcherId) {
        let batch_bytes = self.settings.watch_part_bytes;
        let watches =
            &mut self.nodes[node].process.as_mut().expect("events of earlier generations are dropped").watches;
        let Some(stream) = watches.streams.get_mut(&id) else { return };
        match watches.table.step(id, batch_bytes) {
            Step::Batch { events, through } => {
                if !events.is_empty() {
                    let events = events.iter().map(|event| event.payload.clone()).collect();
                    self.send_events(node, id, through, events);
                }
                self.next_watch_step(node, id);
            }
            Step::Disk(revisions) => {
                self.counters.count("watch: read from disk");
                let (first, last) = revisions.into_inner();
                self.read_watched(node, id, ChangePosition::start_of(first), last);
            }
            Step::Wait { .. } => stream.is_busy = false,
        }
    }

    /// Starts reading changes that are not in the ring.
    fn read_watched(&mut self, node: usize, id: WatcherId, from: ChangePosition, last: u64) {
        let delay = self.random.latency(STEP_TIME.0, STEP_TIME.1);
        self.later_at_its_speed(node, delay, InProcess::WatchRead(id, from, last));
    }

    /// Completes a read of changes that are not in the ring.
    pub(crate) fn watch_read(&mut self, node: usize, id: WatcherId, from: ChangePosition, last: u64) {
        let batch_bytes = self.settings.watch_part_bytes;
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let Some(stream) = process.watches.streams.get_mut(&id) else { return };
        let reader = process.machine.reader();
        let mut interest = |key: &[u8], is_delete: bool| stream.filter.interest(key, is_delete);
        let bounds = PartBounds { bytes: batch_bytes, revision_bytes: batch_bytes };
        match reader.recent_changes(from, last, bounds, &mut interest) {
            Ok(part) => {
                let (next, through) = (part.next, part.through());
                let is_within_revision = part.is_within_revision();
                // The client joins the parts of a revision; here they are joined before they are
                // sent.
                stream.parts.extend(part.changes.into_iter().map(watch_event));
                if is_within_revision {
                    self.counters.count("watch: a revision was read in parts");
                    return self.read_watched(node, id, next, last);
                }
                let events = std::mem::take(&mut stream.parts);
                process.watches.table.have_read(id, through);
                if !events.is_empty() {
                    self.send_events(node, id, through, events);
                }
                self.next_watch_step(node, id);
            }
            Err(cause @ ReadError::Compacted { .. }) => {
                self.send_watch(node, id, Err(read_failed(&cause)));
                self.end_stream(node, id);
            }
            Err(error) => panic!("node {}: a watch cannot read the applied changes: {error}", node + 1),
        }
    }

    /// Reports progress on an idle watch, if the node is in contact with a leader.
    pub(crate) fn watch_progress(&mut self, node: usize, id: WatcherId) {
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let Some(stream) = process.watches.streams.get(&id) else { return };
        let hears_a_leader = process.driver.core().status().leader.is_some();
        if !stream.is_busy
            && hears_a_leader
            && let Step::Wait { through } = process.watches.table.step(id, self.settings.watch_part_bytes)
        {
            if process.watches.progress.notify(through, process.machine.revision()) {
                self.counters.count("watch: progress notification sent");
                self.send_progress(node, id, through);
            } else {
                self.counters.count("watch: an invalid progress notification was withheld");
            }
        }
        self.request_progress(node);
        self.later(node, PROGRESS_INTERVAL, InProcess::WatchProgress(id));
    }

    /// Answers a request for the progress of all watches, or sometimes makes a new request.
    fn request_progress(&mut self, node: usize) {
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let (newest, Watches { table, streams, progress, .. }) = (process.machine.revision(), &mut process.watches);
        let reached = progress.reached(streams.iter().map(|(id, stream)| (stream.from, table.taken(*id))));
        if let Some(through) = reached.filter(|through| progress.respond(*through, newest)) {
            self.counters.count("watch: a progress request was answered");
            for id in streams.keys().copied().collect::<Vec<_>>() {
                self.send_progress(node, id, through);
            }
        } else if self.random.chance(200) {
            progress.request(streams.values().map(|stream| stream.from), newest);
        }
    }

    fn send_progress(&mut self, node: usize, id: WatcherId, through: u64) {
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let (newest, watches) = (process.machine.revision(), &mut process.watches);
        let least = watches.revision_sent.max(watches.streams[&id].from - 1);
        assert!(
            (least..=newest).contains(&through),
            "node {}: a progress notification names revision {through}, which is outside {least}..={newest}",
            node + 1
        );
        watches.revision_sent = through;
        self.send_events(node, id, through, Vec::new());
    }

    fn send_events(&mut self, node: usize, id: WatcherId, through: u64, mut events: Vec<wire::WatchEvent>) {
        let watches = self.watches_of(node);
        if !events.is_empty() {
            watches.progress.events_sent(through);
            watches.revision_sent = watches.revision_sent.max(through);
        }
        // Another watcher may have wanted previous values.
        if watches.streams.get(&id).is_some_and(|stream| !stream.filter.previous) {
            events.iter_mut().for_each(|event| event.previous = None);
        }
        let header = wire::Header { revision: through, ..wire::Header::default() };
        self.send_watch(node, id, Ok(wire::WatchReply { header: Some(header), events, part: false }));
    }

    fn send_watch(&mut self, node: usize, id: WatcherId, reply: Result<wire::WatchReply, Box<wire::Error>>) {
        let now = self.schedule.now();
        let slowness = self.nodes[node].slowness;
        let Some(process) = &mut self.nodes[node].process else { return };
        let Some(stream) = process.watches.streams.get_mut(&id) else { return };
        let Some(delay) = Network::client_delay(&mut self.network, self.watchers[stream.watcher].client, node) else {
            return self.end_stream(node, id);
        };
        stream.arrives = (now + delay * slowness).max(stream.arrives + Duration::from_nanos(1));
        let (watcher, what) = (stream.watcher, AtWatcher::Reply { stream: stream.number, reply });
        let after = stream.arrives.since(now);
        self.schedule.after(after, Event::Watcher { watcher, what });
    }

    /// Whether every watcher has all its events.
    pub(crate) fn watchers_have_all(&self) -> bool {
        self.watchers.iter().all(|watcher| !self.checks.is_missing_events(&watcher.request, watcher.position.next()))
    }

    /// The watchers' positions, for messages.
    pub(crate) fn describe_watchers(&self) -> String {
        let describe = |watcher: &Watcher| {
            let is_missing = self.checks.is_missing_events(&watcher.request, watcher.position.next());
            format!("next {} at node {}, missing events: {is_missing}", watcher.position.next(), watcher.node + 1)
        };
        self.watchers.iter().map(describe).collect::<Vec<_>>().join("; ")
    }
}

fn stopping() -> Box<wire::Error> {
    error(ErrorCode::Unavailable, "the node is stopping")
}
