//! One node with its disk, its state machine, and its pending writes.
//!
//! A machine carries out a node's actions as a driver would, and checks that no message is sent
//! before the state that it depends on is durable. It never decides when pending work finishes,
//! because that is where its users differ: the schedules draw delays from a seed, the scenarios
//! follow commands, and the model checker tries every order.

use super::checks::Checks;
use raftkv_raft::{
    Actions, AppendOutcome, Body, Config, Entry, EntryKind, Event, HardState, InstallSnapshot, Instant, LogIndex,
    LogMark, LogPosition, LogRange, Membership, Message, Node, NodeId, Persist, Promise, RepairId, Restored, Term,
};
use std::collections::{BTreeMap, VecDeque};

/// Data that survives a crash.
#[derive(Debug, Clone)]
pub struct Disk {
    pub hard_state: HardState,
    pub start: LogPosition,
    pub entries: BTreeMap<LogIndex, Entry>,
    /// The state machine is flushed up to here.
    pub flushed: LogIndex,
    /// Applied memberships, by log index. The initial membership is at index zero.
    pub memberships: BTreeMap<LogIndex, Membership>,
    /// The number of a loss that is not repaired yet.
    pub repair: Option<RepairId>,
}

impl Disk {
    pub fn new(membership: Membership) -> Disk {
        Disk {
            hard_state: HardState::default(),
            start: LogPosition::default(),
            entries: BTreeMap::new(),
            flushed: LogIndex::ZERO,
            memberships: BTreeMap::from([(LogIndex::ZERO, membership)]),
            repair: None,
        }
    }

    /// Returns the disk with which this node was set up.
    pub fn wiped(&self) -> Disk {
        Disk::new(self.memberships[&LogIndex::ZERO].clone())
    }

    pub fn last(&self) -> LogIndex {
        self.entries.keys().next_back().copied().unwrap_or(self.start.index)
    }

    pub fn term(&self, index: LogIndex) -> Option<Term> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        self.entries.get(&index).map(|entry| entry.term)
    }

    pub fn restored(&self) -> Restored {
        let mut term_runs: Vec<(LogIndex, Term)> = Vec::new();
        for entry in self.entries.values() {
            if term_runs.last().is_none_or(|run| run.1 != entry.term) {
                term_runs.push((entry.index, entry.term));
            }
        }
        Restored {
            hard_state: self.hard_state,
            membership: self.memberships.range(..=self.flushed).next_back().unwrap().1.clone(),
            log_start: self.start,
            log_last: self.last(),
            term_runs,
            applied: self.flushed,
            memberships: memberships_in(self.entries.range(self.flushed.next()..).map(|(_, entry)| entry)).collect(),
            repair: self.repair,
        }
    }

    fn write(&mut self, write: &Write) {
        match write {
            Write::Persist { persist, entries } => {
                if let Some(hard_state) = persist.hard_state {
                    assert!(hard_state.term >= self.hard_state.term, "the disk's term would go back");
                    self.hard_state = hard_state;
                }
                for entry in entries {
                    assert!(entry.index <= self.last().next(), "a hole before {}", entry.position());
                    assert!(entry.index > self.start.index, "{} is compacted away", entry.position());
                    self.entries.split_off(&entry.index);
                    self.entries.insert(entry.index, entry.clone());
                }
            }
            Write::Install(install, membership) => {
                self.memberships.insert(install.position.index, membership.clone());
                let kept = self.entries.split_off(&install.position.index.next());
                self.entries = if install.keep_suffix { kept } else { BTreeMap::new() };
                self.start = install.position;
                self.flushed = install.position.index;
            }
        }
    }
}

/// One pending write.
#[derive(Debug, Clone)]
pub enum Write {
    Persist { persist: Persist, entries: Vec<Entry> },
    Install(InstallSnapshot, Membership),
}

/// The work of a step that the caller must schedule.
#[derive(Debug, Default)]
pub struct Orders {
    pub messages: Vec<(NodeId, Message)>,
    pub promises: Vec<(NodeId, Promise)>,
    /// Numbers of the writes that were started. Writes are counted from 1.
    pub writes: Vec<u64>,
    /// Reports of work that is already finished.
    pub events: Vec<Event>,
}

/// A node with its disk and its state machine.
#[derive(Debug, Clone)]
pub struct Machine {
    pub config: Config,
    pub uses_shortcuts: bool,
    pub node: Option<Node>,
    pub disk: Disk,
    pub life: u64,
    pub applied: LogIndex,
    /// Pending writes, oldest first.
    pub writes: VecDeque<Write>,
    pub writes_finished: u64,
    newest_durable: (Option<LogMark>, u64),
    applies: VecDeque<LogRange>,
}

impl Machine {
    pub fn new(config: Config, disk: Disk, now: Instant, seed: u64) -> Machine {
        let mut machine = Machine {
            config,
            uses_shortcuts: false,
            node: None,
            disk,
            life: 0,
            applied: LogIndex::ZERO,
            writes: VecDeque::new(),
            writes_finished: 0,
            newest_durable: (None, 0),
            applies: VecDeque::new(),
        };
        machine.start(now, seed);
        machine
    }

    pub fn start(&mut self, now: Instant, seed: u64) {
        assert!(self.node.is_none(), "started twice");
        self.life += 1;
        self.node = Some(Node::new(self.config, self.disk.restored(), now, seed));
        self.applied = self.disk.flushed;
        self.newest_durable = (None, 0);
    }

    /// Stops the node at once. The state machine loses everything that it has not flushed.
    pub fn crash(&mut self, writes_surviving: u64) {
        self.node = None;
        self.finish_writes(writes_surviving);
        self.writes.clear();
        self.applies.clear();
        self.life += 1;
        self.applied = self.disk.flushed;
        self.disk.memberships.split_off(&self.applied.next());
    }

    /// Loses the log, and the state machine too if `everything`. The node notices the loss.
    pub fn lose_disk(&mut self, everything: bool, repair: RepairId, checks: &Checks) {
        let start = checks.position(if everything { LogIndex::ZERO } else { self.disk.flushed });
        self.disk.memberships.split_off(&start.index.next());
        self.disk.entries.clear();
        self.disk.hard_state = HardState { term: start.term, vote: None };
        self.disk.start = start;
        self.disk.flushed = start.index;
        self.disk.repair = Some(repair);
        self.applied = start.index;
    }

    pub fn is_up(&self) -> bool {
        self.node.is_some()
    }

    pub fn writes_under_way(&self) -> u64 {
        self.writes.len() as u64
    }

    /// Returns the log from the node's memory and its disk; for a stopped node, from its disk.
    pub fn log(&self) -> impl Iterator<Item = &Entry> {
        let log = self.node.as_ref().map(Node::log);
        let (start, last) =
            log.as_ref().map_or((self.disk.start, self.disk.last()), |log| (log.start(), log.last_index()));
        (start.index.0 + 1..=last.0).map(LogIndex).map(|index| {
            let range = LogRange { first: index, last: index };
            let in_memory = self.node.as_ref().and_then(|node| node.log().entries(range)?.next());
            in_memory.or_else(|| self.disk.entries.get(&index)).expect("the log has no holes")
        })
    }

    /// Steps the node, and starts the work that it leaves in `actions`.
    pub fn step(&mut self, now: Instant, event: Event, actions: &mut Actions) -> Orders {
        let id = self.config.id;
        let node = self.node.as_mut().expect("only running nodes are stepped");
        let fetched =
            if let Event::SnapshotFetched { membership, .. } = &event { Some(membership.clone()) } else { None };
        node.use_shortcuts(self.uses_shortcuts);
        node.step(now, event, actions);
        let mut orders = Orders { promises: std::iter::from_fn(|| node.next_promise()).collect(), ..Orders::default() };
        let persist = actions.persist.map(|persist| Write::Persist {
            persist,
            entries: node.log().entries(persist.entries).unwrap().cloned().collect(),
        });
        let install = actions
            .install_snapshot
            .map(|install| Write::Install(install, fetched.expect("only a fetched snapshot is installed")));
        for write in persist.into_iter().chain(install) {
            self.writes.push_back(write);
            orders.writes.push(self.writes_finished + self.writes.len() as u64);
        }
        for send in &actions.send {
            let mut message = send.message.clone();
            assert!(
                self.disk.repair.is_none()
                    || !matches!(message.body, Body::Vote { .. } | Body::VoteReply { granted: true }),
                "node {id} votes though it has lost what it had promised"
            );
            check_durable(id, send.to, &message, &self.disk, node);
            if let Body::Append { entries, .. } = &mut message.body
                && !send.entries.is_empty()
            {
                assert!(entries.is_empty(), "entries both attached and named");
                entries.extend(node.log().entries(send.entries).unwrap().cloned());
            }
            orders.messages.push((send.to, message));
        }
        self.applies.extend(actions.apply);
        for load in &actions.load {
            let entries = read_bounded(&self.disk, load.entries, load.bytes_max);
            orders.events.push(Event::Loaded { peer: load.peer, entries });
        }
        if actions.repaired {
            self.disk.repair = None;
            orders.events.push(Event::Repaired);
        }
        orders
    }

    /// The oldest `count` pending writes reach the disk. Several appends are reported at once.
    pub fn finish_writes(&mut self, count: u64) -> Vec<Event> {
        let mut events = Vec::new();
        let mut to_report = false;
        for _ in 0..count {
            let Some(write) = self.writes.pop_front() else { break };
            self.writes_finished += 1;
            self.disk.write(&write);
            match write {
                Write::Persist { persist, .. } => {
                    let (mark, sequence) = self.newest_durable;
                    self.newest_durable = (persist.mark.or(mark), persist.hard_state_sequence.max(sequence));
                    to_report = true;
                }
                Write::Install(install, _) => {
                    if to_report {
                        events.push(self.durable_event());
                        to_report = false;
                    }
                    self.applies.clear();
                    self.applied = self.applied.max(install.position.index);
                    events.push(Event::SnapshotInstalled { position: install.position });
                }
            }
        }
        if to_report {
            events.push(self.durable_event());
        }
        events
    }

    fn durable_event(&self) -> Event {
        Event::Durable { mark: self.newest_durable.0, hard_state_sequence: self.newest_durable.1 }
    }

    /// Applies the oldest pending range, read from the disk, and passes each entry to `on_entry`.
    pub fn finish_apply(&mut self, mut on_entry: impl FnMut(&Entry)) -> Option<Event> {
        let id = self.config.id;
        let range = self.applies.pop_front()?;
        assert_eq!(range.first, self.applied.next(), "node {id} was told to apply {range:?} after {}", self.applied);
        for index in (range.first.0..=range.last.0).map(LogIndex) {
            let entry = self.disk.entries.get(&index).expect("what is handed out for applying is on disk");
            on_entry(entry);
            self.disk.memberships.extend(memberships_in([entry]));
        }
        self.applied = range.last;
        Some(Event::Applied { index: range.last })
    }

    /// Flushes the state machine.
    pub fn flush(&mut self) {
        self.disk.flushed = self.applied;
    }

    pub fn compact(&mut self, checks: &Checks) -> Option<Event> {
        // A snapshot is about to replace the log.
        let installing = self.node.as_ref()?.status().installing_snapshot;
        if installing || self.disk.flushed <= self.disk.start.index {
            return None;
        }
        let position = checks.position(self.disk.flushed);
        assert_eq!(self.disk.term(position.index), Some(position.term), "the disk disagrees with what is committed");
        self.disk.entries = self.disk.entries.split_off(&position.index.next());
        self.disk.start = position;
        Some(Event::Compacted { position })
    }
}

/// Returns the memberships among the entries.
pub fn memberships_in<'a>(
    entries: impl IntoIterator<Item = &'a Entry>,
) -> impl Iterator<Item = (LogIndex, Membership)> {
    let memberships = entries.into_iter().filter(|entry| entry.kind == EntryKind::Membership);
    memberships.map(|entry| (entry.index, Membership::decode(&entry.payload).unwrap()))
}

fn read_bounded(disk: &Disk, range: LogRange, bytes_max: usize) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    for index in (range.first.0..=range.last.0).map(LogIndex) {
        let Some(entry) = disk.entries.get(&index) else { break };
        bytes += entry.payload.len();
        if !entries.is_empty() && bytes > bytes_max {
            break;
        }
        entries.push(entry.clone());
    }
    entries
}

/// Checks that no message is sent before the state that it depends on is durable (Raft Figure 2:
/// persistent state is updated before responding).
fn check_durable(id: NodeId, to: NodeId, message: &Message, disk: &Disk, node: &Node) {
    match &message.body {
        Body::VoteReply { granted: true } => {
            let expected = HardState { term: message.term, vote: Some(to) };
            assert_eq!(disk.hard_state, expected, "node {id} granted a vote that is not durable");
        }
        Body::Vote { .. } => {
            let expected = HardState { term: message.term, vote: Some(id) };
            assert_eq!(disk.hard_state, expected, "node {id} asked for votes before its own was durable");
        }
        Body::AppendReply { outcome: AppendOutcome::Durable { match_index }, .. } if *match_index > LogIndex::ZERO => {
            assert_eq!(disk.hard_state.term, message.term, "node {id} acknowledged in a term that is not durable");
            assert!(
                disk.last() >= *match_index,
                "node {id} acknowledged {match_index}, its disk ends at {}",
                disk.last()
            );
            if *match_index >= node.log().start().index && *match_index >= disk.start.index {
                assert_eq!(
                    disk.term(*match_index),
                    node.log().term(*match_index),
                    "node {id} acknowledged {match_index}, its disk holds another entry"
                );
            }
        }
        Body::Append { commit, previous, entries, .. } if entries.is_empty() => {
            assert!(*commit <= node.log().last_index() && previous.term <= message.term);
        }
        _ => {}
    }
}
