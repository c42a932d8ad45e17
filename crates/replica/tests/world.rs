//! A group of drivers without threads. Their hosts do the requested work immediately or not at all.

#![allow(dead_code, reason = "each test binary uses a part of it")]

use protocol::InboundPermit;
use protocol::proto::replica::{ReplicaMessage, replica_message};
use protocol::settings::{Setting, SettingValues};
use raft::{
    Changed, Config, Entry, EntryKind, Instant, LogIndex, LogPosition, Membership, Message, Node, NodeId, Restored,
    Role,
};
use raftkv_replica::cluster::directory::{DirectoryMember, MemberDirectory};
use raftkv_replica::consensus::driver::{
    ApplyEntries, ApplyJob, ChangeRefusal, ChangeReport, ChangeRequest, Driver, DriverConfig, DriverSizes,
    EarlyRenewals, EntryWaiters, FileSettings, Host, Input, Measurements, MemberEdit, PersistJob, ReadRefusal,
    ReadWaiter, RestoredDisk, SpaceLimits, StateFacts, TransferRefusal, WriteOutcome, WriteRefusal, WriteRequest,
};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use storage::format::{STATE_FORMAT, STATE_FORMAT_OLDEST};
use storage::payload::{BatchDecoder, Command, EncodedCommand, Put, StoredSettings};
use storage::state::{Outcome, Tally, Work};
use storage::wal::PurgeStep;

/// A driver's requests that have not been executed yet, and its latest reports.
#[derive(Default)]
pub(crate) struct Asked {
    persists: VecDeque<PersistJob>,
    messages: VecDeque<(NodeId, Message)>,
    /// Messages that are not part of Raft. Only a test delivers them.
    pub(crate) to_replicas: VecDeque<(NodeId, ReplicaMessage)>,
    pub(crate) applies: VecDeque<ApplyJob>,
    reads: VecDeque<ReadWaiter>,
    /// The time as of which the state is current, as last reported.
    pub(crate) fresh: Option<Instant>,
    /// The effective membership and the committed membership, as last reported.
    pub(crate) memberships: (Membership, Membership),
    /// The reading of the wall clock.
    pub(crate) wall_clock_ms: u64,
    /// Whether the driver has asked to record the end of a repair.
    pub(crate) is_repaired: bool,
    /// Set by a test that reports the steps of a snapshot itself.
    pub(crate) expects_snapshot: bool,
    pub(crate) renewals: Vec<EarlyRenewals>,
}

/// The reading of all wall clocks until a test sets them.
pub(crate) const WALL_CLOCK_MS: u64 = 1_800_000_000_000;

/// The driver's side of a host. The test uses the same data from the other side.
#[derive(Clone, Default)]
pub(crate) struct SharedHost(pub(crate) Rc<RefCell<Asked>>);

impl Host for SharedHost {
    fn persist(&mut self, job: PersistJob) {
        self.0.borrow_mut().persists.push_back(job);
    }
    fn send(&mut self, to: NodeId, message: Message, _signed_vote: bytes::Bytes) {
        self.0.borrow_mut().messages.push_back((to, message));
    }
    fn apply(&mut self, job: ApplyJob) {
        self.0.borrow_mut().applies.push_back(job);
    }
    fn load(&mut self, load: raft::Load) {
        panic!("nothing is evicted from the cache here: {load:?}");
    }
    fn serve(&mut self, reads: Vec<ReadWaiter>) {
        self.0.borrow_mut().reads.extend(reads);
    }
    fn fetch_snapshot(&mut self, fetch: raft::FetchSnapshot) {
        assert!(self.0.borrow().expects_snapshot, "nothing is compacted here: {fetch:?}");
    }
    fn install_snapshot(&mut self, install: raft::InstallSnapshot) {
        assert!(self.0.borrow().expects_snapshot, "nothing is compacted here: {install:?}");
    }
    fn compact(&mut self, position: LogPosition) {
        panic!("the log is small: {position}");
    }
    fn request_flush(&mut self) {}
    fn changed(&mut self, _changed: Changed) {}
    fn committed(&mut self, _index: LogIndex) {}
    fn fresh(&mut self, at: Instant) {
        self.0.borrow_mut().fresh = Some(at);
    }
    fn membership(&mut self, effective: &Membership, committed: &Membership) {
        self.0.borrow_mut().memberships = (effective.clone(), committed.clone());
    }
    fn wall_clock_ms(&mut self) -> u64 {
        self.0.borrow().wall_clock_ms
    }
    fn set_repair_marker(&mut self, _repair: Option<raft::RepairId>) -> bool {
        true
    }

    fn sign_vote(&mut self, _vote: proof::Vote) -> Option<proof::SignedVote> {
        None
    }

    fn abandon_snapshot(&mut self) {}

    fn purge_log(&mut self, _step: PurgeStep) {}

    fn measured(&mut self, _measurements: Measurements) {}

    fn report_lost_log(&mut self, _peer: NodeId, _timestamp: u64) {}

    fn send_to_replica(&mut self, to: NodeId, message: ReplicaMessage) -> bool {
        self.0.borrow_mut().to_replicas.push_back((to, message));
        true
    }

    fn unsent_bytes(&self, _to: NodeId) -> usize {
        self.0.borrow().to_replicas.iter().map(|(_, message)| prost::Message::encoded_len(message)).sum()
    }

    fn answer_renewals(&mut self, renewals: EarlyRenewals) {
        self.0.borrow_mut().renewals.push(renewals);
    }

    fn repaired(&mut self) {
        self.0.borrow_mut().is_repaired = true;
    }
}

pub(crate) struct TestNode {
    pub(crate) driver: Driver<SharedHost>,
    pub(crate) host: SharedHost,
    pub(crate) applied: Vec<Entry>,
    /// The facts that a real state machine would report.
    pub(crate) facts: StateFacts,
    pub(crate) settings: Arc<StoredSettings>,
    /// Expiry times, set by a test. Each `Expire` command removes one of them.
    ends_ms: BTreeSet<u64>,
    /// Log entries that were on disk when the node started.
    on_disk: Vec<Entry>,
}

/// The facts that an empty state machine reports.
const NEW_STATE: StateFacts = StateFacts {
    format: STATE_FORMAT_OLDEST,
    is_new: true,
    time_ms: 0,
    next_expiry_ms: None,
    rewritten_bytes: 0,
    work: Work([Tally { commands: 0, bytes: 0 }; 3]),
};

pub(crate) struct World {
    pub(crate) nodes: Vec<TestNode>,
    pub(crate) cut_off: BTreeSet<usize>,
    /// Messages to these nodes wait here.
    pub(crate) held_up: BTreeMap<usize, Vec<(NodeId, Message)>>,
    pub(crate) now: Instant,
}

/// A node's timestamp at time zero, by the node's index.
pub(crate) fn first_timestamp(node: usize) -> u64 {
    (node as u64 + 1) << 60
}

/// Returns the directory of the initial members.
fn founding(founders: u64) -> MemberDirectory {
    let member = |id| DirectoryMember {
        id,
        name: format!("n{id}"),
        peer_address: format!("host{id}:7421"),
        client_address: format!("host{id}:7420"),
        http_address: None,
    };
    MemberDirectory { id_max: founders, members: (1..=founders).map(member).collect() }
}

fn test_node(id: u64, founders: u64, lease_reads: bool, space: SpaceLimits) -> TestNode {
    start_node(id, founders, lease_reads, |config| config.space = space, Instant::ORIGIN, Vec::new(), STATE_FORMAT)
}

/// Starts a node with this log and an empty state. Its term is that of the last log entry.
fn start_node(
    id: u64,
    founders: u64,
    lease_reads: bool,
    configure: impl FnOnce(&mut DriverConfig),
    now: Instant,
    on_disk: Vec<Entry>,
    format_max: u32,
) -> TestNode {
    let is_founder = id <= founders;
    let membership = if is_founder { Membership::new((1..=founders).map(NodeId)) } else { Membership::default() };
    let host = SharedHost::default();
    host.0.borrow_mut().wall_clock_ms = WALL_CLOCK_MS;
    let core = Config { lease_reads, ..Config::new(NodeId(id)) };
    let mut restored = Restored::new(membership);
    for entry in &on_disk {
        if entry.term != restored.hard_state.term {
            restored.term_runs.push((entry.index, entry.term));
        }
        restored.hard_state.term = entry.term;
        restored.log_last = entry.index;
    }
    let node = Node::new(core, restored, now, id);
    let mut config = DriverConfig {
        log_retained_bytes: u64::MAX,
        election_timeout: core.election_timeout,
        format_max,
        founding: if is_founder { founding(founders) } else { MemberDirectory::default() },
        space: SpaceLimits::default(),
        first_timestamp: first_timestamp(id as usize - 1),
        sizes: DriverSizes::default(),
    };
    configure(&mut config);
    let disk = RestoredDisk { applied: LogIndex::ZERO, log_bytes: 0, facts: NEW_STATE };
    let driver = Driver::new(node, host.clone(), config, disk, now);
    TestNode {
        driver,
        host,
        applied: Vec::new(),
        facts: NEW_STATE,
        settings: Arc::default(),
        ends_ms: BTreeSet::new(),
        on_disk,
    }
}

impl TestNode {
    /// Updates the facts as a real state machine would when it applies this entry.
    fn follow(&mut self, entry: &Entry) {
        let batch = BatchDecoder::new(&entry.payload);
        let facts = &mut self.facts;
        facts.time_ms = facts.time_ms.max(batch.time_ms().unwrap_or(0));
        for item in batch {
            let command = item.unwrap().command;
            facts.is_new = false;
            if command == (Command::RaiseFormat { to: facts.format + 1 }) {
                facts.format += 1;
            }
            if let Command::ReplaceSettings(settings) = &command {
                self.settings = settings.clone().into();
            }
            if let Command::Expire { .. } = command {
                if self.ends_ms.first().is_some_and(|end| *end <= facts.time_ms) {
                    self.ends_ms.pop_first();
                }
                facts.next_expiry_ms = self.ends_ms.first().copied();
            }
        }
    }
}

impl World {
    /// Creates three initial members.
    pub(crate) fn new() -> World {
        World::with(3, 0)
    }

    /// Creates the initial members, and `joining` nodes that are not members yet.
    pub(crate) fn with(founders: u64, joining: u64) -> World {
        let nodes = (1..=founders + joining).map(|id| test_node(id, founders, false, SpaceLimits::default())).collect();
        World { nodes, cut_off: BTreeSet::new(), held_up: BTreeMap::new(), now: Instant::ORIGIN }
    }

    /// Creates three initial members with lease reads enabled.
    pub(crate) fn with_leases() -> World {
        let nodes = (1..=3).map(|id| test_node(id, 3, true, SpaceLimits::default())).collect();
        World { nodes, cut_off: BTreeSet::new(), held_up: BTreeMap::new(), now: Instant::ORIGIN }
    }

    /// Creates three initial members with these limits on history and on the size of the state.
    pub(crate) fn with_space(space: SpaceLimits) -> World {
        let nodes = (1..=3).map(|id| test_node(id, 3, false, space)).collect();
        World { nodes, cut_off: BTreeSet::new(), held_up: BTreeMap::new(), now: Instant::ORIGIN }
    }

    /// Creates one initial member for each of these newest formats. They have announced nothing yet.
    pub(crate) fn supporting(formats: &[u32]) -> World {
        let (founders, space) = (formats.len() as u64, SpaceLimits::default());
        let start = |(id, format): (u64, &u32)| {
            start_node(id, founders, false, |config| config.space = space, Instant::ORIGIN, Vec::new(), *format)
        };
        World { nodes: (1..).zip(formats).map(start).collect(), ..World::new() }
    }

    /// Creates three members that have had a leader for a second.
    pub(crate) fn running() -> World {
        World::with_settings(SettingValues::default())
    }

    /// Like [`running`](World::running), with these values in the members' files.
    pub(crate) fn with_settings(values: SettingValues) -> World {
        World::configured(values, DriverSizes::default())
    }

    /// Like [`running`](World::running), for drivers with these sizes.
    pub(crate) fn with_sizes(sizes: DriverSizes) -> World {
        World::configured(SettingValues::default(), sizes)
    }

    fn configured(values: SettingValues, sizes: DriverSizes) -> World {
        let (now, file) = (Instant::ORIGIN, FileSettings { values, ..FileSettings::default() });
        let start = |id| {
            let lease_reads = values.of(Setting::LeaseReads) != 0;
            let node = start_node(id, 3, lease_reads, |config| config.sizes = sizes, now, Vec::new(), STATE_FORMAT);
            TestNode { driver: node.driver.with_settings(now, file, Arc::default()), ..node }
        };
        let mut world = World { nodes: (1..=3).map(start).collect(), ..World::new() };
        world.elect();
        world.pass(Duration::from_secs(1));
        world
    }

    /// Removes the messages that are not part of Raft from a node's outbox, and drops its probes.
    pub(crate) fn take_replica_messages(&mut self, node: usize) -> Vec<(NodeId, ReplicaMessage)> {
        let mut messages = self.take_with_probes(node);
        messages.retain(|(_, message)| !matches!(message.body, Some(replica_message::Body::Probe(_))));
        messages
    }

    /// Removes all messages that are not part of Raft from a node's outbox.
    pub(crate) fn take_with_probes(&mut self, node: usize) -> Vec<(NodeId, ReplicaMessage)> {
        self.nodes[node].driver.flush(self.now);
        self.nodes[node].host.0.borrow_mut().to_replicas.drain(..).collect()
    }

    /// Passes such messages to their receivers.
    pub(crate) fn deliver_replica_messages(&mut self, from: usize, messages: &[(NodeId, ReplicaMessage)]) {
        for (to, message) in messages.iter().cloned() {
            let input = Input::Replica { from: NodeId(from as u64 + 1), message, permit: InboundPermit::unmetered() };
            self.nodes[to.0 as usize - 1].driver.handle(self.now, input);
        }
    }

    /// Replaces the driver of a node with a changed one.
    pub(crate) fn adjust(&mut self, node: usize, change: impl FnOnce(Driver<SharedHost>) -> Driver<SharedHost>) {
        let mut changed = self.nodes.remove(node);
        changed.driver = change(changed.driver);
        self.nodes.insert(node, changed);
    }

    /// Restarts all processes with their logs and with empty states, as if RocksDB had flushed
    /// nothing. All entries must have been applied before.
    pub(crate) fn restart_without_states(&mut self) {
        let founders = self.nodes.len() as u64;
        let nodes = (1..).zip(&self.nodes).map(|(id, node)| {
            assert_eq!(node.applied.last().map(|entry| entry.index), Some(node.driver.status().log_last));
            start_node(id, founders, false, |_| (), self.now, node.applied.clone(), STATE_FORMAT)
        });
        self.nodes = nodes.collect();
    }

    /// Executes requests until none are left.
    pub(crate) fn settle(&mut self) {
        let mut busy = true;
        while busy {
            busy = false;
            for node in 0..self.nodes.len() {
                self.nodes[node].driver.flush(self.now);
                busy |= self.persist(node) | self.deliver(node) | self.apply(node) | self.serve(node);
            }
        }
    }

    pub(crate) fn persist(&mut self, node: usize) -> bool {
        let job = self.nodes[node].host.0.borrow_mut().persists.pop_front();
        let Some(job) = job else { return false };
        let done = Input::Durable { mark: job.mark, hard_state_sequence: job.hard_state_sequence, log_bytes: 0 };
        self.nodes[node].driver.handle(self.now, done);
        true
    }

    pub(crate) fn deliver(&mut self, node: usize) -> bool {
        let sent = self.nodes[node].host.0.borrow_mut().messages.pop_front();
        let Some((to, message)) = sent else { return false };
        let receiver = usize::try_from(to.0).unwrap() - 1;
        if !self.cut_off.contains(&node) && !self.cut_off.contains(&receiver) {
            let from = NodeId(node as u64 + 1);
            if let Some(waiting) = self.held_up.get_mut(&receiver) {
                waiting.push((from, message));
                return true;
            }
            let arrived = Input::Message { from, message, permit: InboundPermit::unmetered() };
            self.nodes[receiver].driver.handle(self.now, arrived);
        }
        true
    }

    /// Delivers the messages that waited for a node, and runs it.
    pub(crate) fn let_through(&mut self, node: usize) {
        for (from, message) in self.held_up.remove(&node).expect("its messages are held up") {
            let arrived = Input::Message { from, message, permit: InboundPermit::unmetered() };
            self.nodes[node].driver.handle(self.now, arrived);
        }
        self.nodes[node].driver.flush(self.now);
    }

    pub(crate) fn apply(&mut self, node: usize) -> bool {
        let job = self.nodes[node].host.0.borrow_mut().applies.pop_front();
        let Some(ApplyJob { entries, waiters, forwarded }) = job else { return false };
        let entries = match entries {
            ApplyEntries::Cached(entries) => entries,
            ApplyEntries::OnDisk(range) => {
                let on_disk = self.nodes[node].on_disk.iter();
                on_disk.filter(|entry| range.first <= entry.index && entry.index <= range.last).cloned().collect()
            }
        };
        let index = entries.last().unwrap().index;
        let mut waiters: VecDeque<EntryWaiters> = waiters.into();
        for entry in &entries {
            if let Some(waiting) = waiters.pop_front_if(|waiting| waiting.position.index == entry.index) {
                answer(waiting, entry);
            }
            if let Some(forwarded) = &forwarded {
                let outcome = |_| Outcome::Put { revision: entry.index.0, previous: None };
                forwarded.answer(entry, entry.index.0, BatchDecoder::new(&entry.payload).map(outcome).collect());
            }
        }
        let node = &mut self.nodes[node];
        entries.iter().filter(|entry| entry.kind == EntryKind::Command).for_each(|entry| node.follow(entry));
        node.applied.extend(entries);
        node.driver.handle(
            self.now,
            Input::Applied { index, flushed: LogIndex::ZERO, facts: node.facts, settings: node.settings.clone() },
        );
        true
    }

    /// Sets an expiry at this time on every node, as if a lease had been granted.
    pub(crate) fn let_something_end_at(&mut self, time_ms: u64) {
        for node in &mut self.nodes {
            node.ends_ms.insert(time_ms);
            node.facts.next_expiry_ms = node.ends_ms.first().copied();
            node.driver.handle(self.now, Input::StateReplaced { facts: node.facts, settings: node.settings.clone() });
        }
    }

    fn serve(&mut self, node: usize) -> bool {
        let read = self.nodes[node].host.0.borrow_mut().reads.pop_front();
        read.map(|waiter| waiter(Ok(()))).is_some()
    }

    /// Lets time pass until `condition` holds.
    pub(crate) fn until(&mut self, what: &str, condition: impl Fn(&World) -> bool) {
        for _ in 0..10_000 {
            if condition(self) {
                return;
            }
            self.now = self.now + Duration::from_millis(10);
            self.settle();
        }
        panic!("never came: {what}");
    }

    /// A leader that is not cut off.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leads =
            |node: &usize| !self.cut_off.contains(node) && self.nodes[*node].driver.status().role == Role::Leader;
        (0..self.nodes.len()).find(leads)
    }

    pub(crate) fn elect(&mut self) -> usize {
        self.until("a leader", |world| world.leader().is_some());
        self.leader().unwrap()
    }

    pub(crate) fn write(&mut self, node: usize, key: &str) -> Receiver<Result<WriteOutcome, WriteRefusal>> {
        self.command(node, EncodedCommand::of(&Command::Put(Put::new(key.as_bytes(), b"v")), None))
    }

    pub(crate) fn command(
        &mut self,
        node: usize,
        command: EncodedCommand,
    ) -> Receiver<Result<WriteOutcome, WriteRefusal>> {
        let (answer, outcome) = channel();
        let waiter = Box::new(move |result| answer.send(result).unwrap());
        self.nodes[node].driver.handle(self.now, Input::Write(WriteRequest { command, source: None, waiter }));
        outcome
    }

    pub(crate) fn read(&mut self, node: usize) -> Receiver<Result<(), ReadRefusal>> {
        let (answer, outcome) = channel();
        self.nodes[node].driver.handle(self.now, Input::Read(Box::new(move |result| answer.send(result).unwrap())));
        outcome
    }

    pub(crate) fn lease_read(&mut self, node: usize) -> Receiver<Result<(), ReadRefusal>> {
        let (answer, outcome) = channel();
        let waiter = Box::new(move |result| answer.send(result).unwrap());
        self.nodes[node].driver.handle(self.now, Input::LeaseRead(waiter));
        outcome
    }

    /// Requests a membership change from `node`.
    pub(crate) fn change(&mut self, node: usize, changes: &[MemberEdit]) -> Receiver<ChangeOutcome> {
        self.change_request(node, changes, false)
    }

    pub(crate) fn change_request(
        &mut self,
        node: usize,
        changes: &[MemberEdit],
        dry_run: bool,
    ) -> Receiver<ChangeOutcome> {
        let (answer, outcome) = channel();
        let waiter = Box::new(move |result| answer.send(result).unwrap());
        let request = ChangeRequest { changes: changes.to_vec(), dry_run, waiter };
        self.nodes[node].driver.handle(self.now, Input::ChangeMembership(request));
        outcome
    }

    /// Requests a transfer of leadership from `node`.
    pub(crate) fn transfer(&mut self, node: usize, target: Option<u64>) -> Receiver<Result<NodeId, TransferRefusal>> {
        let (answer, outcome) = channel();
        let waiter = Box::new(move |result| answer.send(result).unwrap());
        let input = Input::TransferLeadership { target: target.map(NodeId), waiter };
        self.nodes[node].driver.handle(self.now, input);
        outcome
    }

    /// Lets this much time pass.
    pub(crate) fn pass(&mut self, time: Duration) {
        let begun = self.now;
        self.until("time", |world| world.now.since(begun) >= time);
    }
}

/// The result of a membership change.
pub(crate) type ChangeOutcome = Result<ChangeReport, ChangeRefusal>;

fn answer(waiting: EntryWaiters, entry: &Entry) {
    for waiter in waiting.waiters {
        if waiting.position == entry.position() {
            let outcome = Outcome::Put { revision: entry.index.0, previous: None };
            waiter(Ok(WriteOutcome { index: entry.index, revision: entry.index.0, outcome, work: 0 }));
        } else {
            waiter(Err(WriteRefusal::NotLeader { leader: None }));
        }
    }
}
