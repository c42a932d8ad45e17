//! Clients that watch. Their streams have a delay, deliver in order, and can break.
//!
//! Each reply is compared with the log at once, so a missed event is detected in the first reply
//! that covers its revision. An event that never arrives is detected at the end, when every watcher
//! must have received all its events.

use crate::environment::random::Random;
use crate::environment::schedule::Time;
use crate::settings::Settings;
use crate::world::node::index_of;
use crate::world::{AtNode, Event, Phase, World};
use bytes::Bytes;
use client::kv::position::WatchPosition;
use protocol::kv::successor;
use protocol::proto::client as wire;
use std::time::Duration;
use wire::ErrorCode;

/// How often a node reports progress on a silent watch, in milliseconds.
const PROGRESS_INTERVAL_MS: u64 = 1000;
/// How long a watcher waits for a reply.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The pause before a watcher tries the next node.
const RETRY: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// A client that watches.
pub(crate) struct Watcher {
    /// The client whose links it uses.
    pub(crate) client: usize,
    request: wire::WatchRequest,
    position: WatchPosition,
    /// The ID of its current stream.
    stream: u64,
    node: usize,
    /// When the last reply arrived.
    heard: Time,
    /// Whether the watcher is a slow consumer.
    pub(crate) is_slow: bool,
    /// The events that have arrived so far of a revision that is sent in parts.
    parts: Vec<wire::WatchEvent>,
}

impl Watcher {
    pub(crate) fn new(settings: &Settings, random: &mut Random) -> Watcher {
        let key = |random: &mut Random| Bytes::from(format!("k{:02}", random.below(settings.keys)));
        let start = key(random);
        let range = match random.below(4) {
            0 => wire::KeyRange { start: Bytes::new(), end: None },
            1 => wire::KeyRange { end: Some(successor(&start)), start },
            2 => wire::KeyRange { start, end: None },
            _ => wire::KeyRange { start: Bytes::new(), end: Some(start) },
        };
        let only = random.below(6);
        let request = wire::WatchRequest {
            range: Some(range),
            previous: random.chance(500),
            no_puts: only == 0,
            no_deletes: only == 1,
            progress_interval_ms: PROGRESS_INTERVAL_MS,
            ..wire::WatchRequest::default()
        };
        Watcher {
            client: random.index(settings.clients),
            request,
            position: WatchPosition::new(random.between(1, 20)),
            stream: 0,
            node: 0,
            heard: Time::START,
            parts: Vec::new(),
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
        if !self.has_clients() {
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
        state.parts.clear();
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
            Ok(reply) if reply.part => {
                self.counters.count("watch: a revision was sent in parts");
                return state.parts.extend(reply.events);
            }
            Ok(reply) => {
                wire::WatchReply { events: [std::mem::take(&mut state.parts), reply.events].concat(), ..reply }
            }
            Err(error) if error.code() != ErrorCode::Compacted => {
                self.counters.count(if error.code() == ErrorCode::Permission {
                    "watch: ended without permission"
                } else if error.code() == ErrorCode::TooMany {
                    "watch: refused, its share is used up"
                } else if error.code() == ErrorCode::NotLeader {
                    "watch: ended by a removed node"
                } else {
                    assert_eq!(error.code(), ErrorCode::Unavailable, "a watch was rejected: {error:?}");
                    "watch: ended by a shutdown or a copy"
                });
                return self.close_stream(watcher);
            }
            Err(error) => {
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
