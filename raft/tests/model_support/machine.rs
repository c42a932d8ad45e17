//! The inputs that the model checker gives to one machine, and the effect of each input.
//!
//! A machine's state is identified by its *print*: the Debug form of the node and of the disk, with
//! two changes. Past instants become ages, limited to the election timeout, because the core does
//! not distinguish older ones. Future instants become "later", because each kind has a fixed
//! distance and a clock only moves past it. Random numbers, which only spread timeouts, and
//! counters that only distinguish moments, are omitted.

use super::world::{Bounds, DiskBehaviour};
use crate::common::machine::{self, Disk};
use raftkv_raft::{
    Actions, Config, Entry, Event, Instant, MemberRole, Membership, MembershipChange, Message, NodeId, Promise,
    ReadReady, RepairId, Status,
};
use std::collections::VecDeque;
use std::fmt::Write;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(3);
const HEARTBEAT: Duration = Duration::from_secs(1);

/// The shared machine, with its own clock.
#[derive(Debug, Clone)]
pub(crate) struct Machine {
    inner: machine::Machine,
    now: Instant,
    /// The disk as it was before each write that a lying disk has reported too early, oldest first.
    /// A crash can return to any of these states.
    unsynced: VecDeque<Disk>,
    pub(crate) applied: Vec<Entry>,
    /// The reads that have got their index in the last step.
    pub(crate) reads: Vec<ReadReady>,
}

/// What one node sends to another.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Mail {
    Message(Message),
    Promise(Promise),
}

/// An event for a machine.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Input {
    Receive(NodeId, Mail),
    /// More than its election timeout passes.
    Timeout,
    /// A heartbeat interval passes.
    Heartbeat,
    Propose,
    Change(super::world::Change),
    /// A read with this token begins.
    Read(u8),
    Transfer,
    /// The process ends, and starts again with an empty disk, which it notices.
    LoseDisk,
    /// The oldest pending write finishes.
    Written,
    /// The process ends and starts again. This many of its pending writes are on the disk.
    Crash(u64),
}

/// The messages sent by a step.
pub(crate) type Sent = Vec<(NodeId, Mail)>;

impl Machine {
    pub(crate) fn new(id: NodeId, voters: &Membership, bounds: &Bounds) -> Machine {
        let lease_reads = bounds.lease_reads;
        let config =
            Config { election_timeout: TIMEOUT, heartbeat_interval: HEARTBEAT, lease_reads, ..Config::new(id) };
        let known = if voters.contains(id) { voters.clone() } else { Membership::default() };
        let mut inner = machine::Machine::new(config, Disk::new(known), Instant::ORIGIN, id.0);
        // A node that joins later starts without a membership, and restarts with the initial voters.
        inner.disk = Disk::new(voters.clone());
        inner.uses_shortcuts = id.0 <= bounds.shortcuts;
        // With lease reads, a node votes only an election timeout after its start.
        let now = if lease_reads { Instant::ORIGIN + TIMEOUT } else { Instant::ORIGIN };
        Machine { inner, now, unsynced: VecDeque::new(), applied: Vec::new(), reads: Vec::new() }
    }

    pub(crate) fn status(&self) -> Status<'_> {
        self.inner.node.as_ref().expect("a crashed node restarts at once").status()
    }

    pub(crate) fn log(&self) -> Vec<&Entry> {
        self.inner.log().collect()
    }

    /// Returns the data that is certain to survive a crash.
    pub(crate) fn durable(&self) -> &Disk {
        self.unsynced.front().unwrap_or(&self.inner.disk)
    }

    pub(crate) fn writes_under_way(&self) -> u64 {
        self.inner.writes_under_way() + self.unsynced.len() as u64
    }

    /// Returns the state after `input`, and the messages sent.
    pub(crate) fn after(&self, input: &Input, disk: DiskBehaviour) -> (Machine, Sent) {
        let mut next = Machine { reads: Vec::new(), ..self.clone() };
        let event = match input {
            Input::Receive(from, Mail::Message(message)) => Event::Receive { from: *from, message: message.clone() },
            Input::Receive(_, Mail::Promise(promise)) => {
                next.inner.node.iter_mut().for_each(|node| node.on_promise(*promise));
                Event::Wake
            }
            Input::Read(token) => {
                // This is long enough for a confirmation to overlap the previous one.
                next.now = next.now + HEARTBEAT / 100;
                Event::Read { token: (*token).into() }
            }
            Input::Transfer => Event::TransferLeadership { target: None },
            Input::LoseDisk => {
                next.inner.crash(0);
                next.inner.disk = Disk { repair: Some(RepairId(1)), ..next.inner.disk.wiped() };
                next.restart();
                return (next, Vec::new());
            }
            Input::Timeout => {
                next.now = next.now + 3 * TIMEOUT;
                Event::Wake
            }
            Input::Heartbeat => {
                next.now = next.now + HEARTBEAT;
                Event::Wake
            }
            Input::Propose => Event::Propose { payload: bytes::Bytes::from(format!("by node {}", self.status().id)) },
            Input::Change(change) => Event::ChangeMembership { change: change.of(self.status().membership) },
            Input::Written if disk == DiskBehaviour::Lies => {
                next.unsynced.pop_front();
                return (next, Vec::new());
            }
            Input::Written => next.inner.finish_writes(1).pop().expect("a write is under way"),
            Input::Crash(kept) => {
                next.crash(*kept, disk);
                return (next, Vec::new());
            }
        };
        let sent = next.step(event, disk);
        (next, sent)
    }

    /// Handles an event. Only writes can stay pending; all other work finishes at once.
    fn step(&mut self, event: Event, disk: DiskBehaviour) -> Sent {
        let mut events = VecDeque::from([event]);
        let mut actions = Actions::default();
        let mut sent = Vec::new();
        while let Some(event) = events.pop_front() {
            let orders = self.inner.step(self.now, event, &mut actions);
            sent.extend(orders.messages.into_iter().map(|(to, message)| (to, Mail::Message(message))));
            sent.extend(orders.promises.into_iter().map(|(to, promise)| (to, Mail::Promise(promise))));
            self.reads.extend(&actions.reads);
            events.extend(self.inner.finish_apply(|entry| self.applied.push(entry.clone())));
            events.extend(orders.events);
            if disk == DiskBehaviour::Lies && !orders.writes.is_empty() {
                self.unsynced.push_back(self.inner.disk.clone());
            }
            if disk != (DiskBehaviour::Honest { at_once: false }) {
                events.extend(self.inner.finish_writes(u64::MAX));
            }
        }
        sent
    }

    fn crash(&mut self, kept: u64, disk: DiskBehaviour) {
        if let Some(survivor) = self.unsynced.drain(..).nth(usize::try_from(kept).unwrap()) {
            self.inner.disk = survivor;
        }
        self.inner.crash(kept);
        if disk == DiskBehaviour::ForgetsVotes {
            self.inner.disk.hard_state.vote = None;
        }
        self.restart();
    }

    fn restart(&mut self) {
        self.now = self.now + 3 * TIMEOUT;
        // Each run numbers its read requests differently. A node crashes only once in a configuration with reads.
        self.inner.start(self.now, self.inner.config.id.0 + 3);
        // The state machine is never flushed, so it applies the whole log again.
        self.applied.clear();
    }

    /// Returns the text that identifies this state: see the module.
    pub(crate) fn print(&self, has_reads: bool) -> String {
        let machine::Machine { node, disk, writes, .. } = &self.inner;
        let Machine { unsynced, applied, reads, .. } = self;
        relative(&format!("{node:?} {disk:?} {writes:?} {unsynced:?} {applied:?} {reads:?}"), self.now, has_reads)
    }
}

/// Replaces instants by their distance from `now`, and omits random numbers and counters.
fn relative(text: &str, now: Instant, has_reads: bool) -> String {
    const INSTANT: &str = "Instant { nanos: ";
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find(INSTANT) {
        out.push_str(&rest[..at]);
        rest = &rest[at + INSTANT.len()..];
        let end = rest.find(' ').expect("a closing brace follows");
        let nanos: u64 = rest[..end].parse().expect("a number of nanoseconds");
        rest = &rest[end..];
        if nanos > now.as_nanos() {
            out.push_str("later");
        } else {
            let age = Duration::from_nanos(now.as_nanos() - nanos).min(TIMEOUT);
            write!(out, "{}", age.as_secs()).unwrap();
        }
    }
    out.push_str(rest);
    // The numbers of read requests matter only if there are reads, and would otherwise tell a node's runs apart.
    for counter in ["Random { state: ", "version: "].into_iter().chain((!has_reads).then_some("request: ")) {
        let mut from = 0;
        while let Some(at) = out[from..].find(counter) {
            let start = from + at + counter.len();
            let digits = out[start..].bytes().take_while(u8::is_ascii_digit).count();
            out.replace_range(start..start + digits, "");
            from = start;
        }
    }
    out
}

impl super::world::Change {
    /// Returns the change for the core.
    fn of(self, membership: &Membership) -> MembershipChange {
        let (node, role) = match self {
            super::world::Change::Add => (NodeId(3), MemberRole::Voter),
            super::world::Change::RemoveLast => {
                (*membership.voters().last().expect("there are voters"), MemberRole::Removed)
            }
        };
        MembershipChange { roles: vec![(node, role)], context: None }
    }
}
