//! One member: the Raft core, its log and its store. The caller provides the network and the clock.
//!
//! The caller passes in the received messages and requests, sends the outgoing messages, and then
//! calls [`Replica::sync`]. One flush therefore covers many appends, and a leader writes in
//! parallel with its followers. The core holds back votes and acknowledgements until the state that
//! they confirm is durable. Every request gets exactly one response.

#[cfg(test)]
mod tests;

use crate::disk::{Disk, DiskError};
use crate::log::Log;
use crate::protocol::{Answer, Request};
use crate::store::{self, Store};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use raft::{Actions, Body, Config, Event, Instant, Load, LogIndex, LogMark, LogPosition, LogRange, Message};
use raft::{Node, NodeId, ProposeError, Role};

/// Writes are refused when the log has this many entries. The rest of the log is reserved for
/// elections and repairs, so that a cluster with a full log still serves reads.
pub const WRITES_MAX: u64 = 12_000;
/// A request waits at most this long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

const NO_LEADER: Answer = Answer::Refused("no leader: try again");

const _: () = assert!(WRITES_MAX < crate::log::ENTRIES_MAX);

/// A member of a cluster.
#[derive(Debug)]
pub struct Replica<D> {
    node: Node,
    log: Log<D>,
    store: Store,
    applied: LogIndex,
    /// The report for the core after the next sync, if writes are pending.
    unsynced: Option<(Option<LogMark>, u64)>,
    is_repair_unsynced: bool,
    waiting: Vec<Waiting>,
    next_token: u64,
    messages: Vec<(NodeId, Message)>,
    answers: Vec<(usize, Answer)>,
}

#[derive(Debug)]
struct Waiting {
    client: usize,
    deadline: Instant,
    operation: Operation,
}

#[derive(Debug)]
enum Operation {
    Write(LogPosition),
    Read { token: u64, key: Vec<u8>, index: Option<LogIndex> },
}

impl<D: Disk> Replica<D> {
    /// Starts member `id` from a log that was just opened. `seed` must differ in each run.
    pub fn new(id: NodeId, log: Log<D>, now: Instant, seed: u64) -> Replica<D> {
        let config = Config {
            // Two elections in a row still end within three seconds.
            election_timeout: Duration::from_millis(600),
            // The pending appends fit in the buffers of the sockets.
            inflight_messages_max: 8,
            append_bytes_max: 4 << 10,
            // The log has all entries in memory already.
            cache_bytes_max: 64 << 10,
            ..Config::new(id)
        };
        let restored = log.restored();
        let (mut store, applied) = (Store::default(), restored.applied);
        log.entries(LogRange { first: LogIndex(1), last: applied }).iter().for_each(|entry| store.apply(entry));
        Replica {
            node: Node::new(config, restored, now, seed),
            log,
            store,
            applied,
            unsynced: None,
            is_repair_unsynced: false,
            waiting: Vec::new(),
            next_token: 0,
            messages: Vec::new(),
            answers: Vec::new(),
        }
    }

    /// Handles a message from another member.
    pub fn receive(&mut self, now: Instant, from: NodeId, message: Message) {
        self.step(now, Event::Receive { from, message });
    }

    /// Handles a request. A client must wait for the response before it sends its next request.
    pub fn request(&mut self, now: Instant, client: usize, request: Request) {
        let deadline = now + REQUEST_TIMEOUT;
        let answer = match request {
            Request::Status => Answer::Status(format!("{} time_ms={}", self.status(), now.as_nanos() / 1_000_000)),
            Request::Invalid(reason) => Answer::Refused(reason),
            Request::Get(key) => {
                let token = self.next_token;
                self.next_token += 1;
                self.waiting.push(Waiting { client, deadline, operation: Operation::Read { token, key, index: None } });
                self.step(now, Event::Read { token });
                return;
            }
            Request::Write { .. } if self.node.status().log_last.0 >= WRITES_MAX => {
                Answer::Refused("log full: read the keys, and put them into a new cluster")
            }
            Request::Write { key, value } => {
                let payload = store::command(&key, value.as_deref());
                match self.step(now, Event::Propose { payload }).expect("a proposal is answered in its step") {
                    Ok(position) => {
                        return self.waiting.push(Waiting { client, deadline, operation: Operation::Write(position) });
                    }
                    Err(ProposeError::NotLeader { leader }) => leader.map_or(NO_LEADER, Answer::Redirect),
                    Err(ProposeError::Transferring { .. } | ProposeError::Overloaded) => {
                        Answer::Refused("busy: try again")
                    }
                }
            }
        };
        self.answers.push((client, answer));
    }

    /// Runs the timers that are due. Call it several times in each heartbeat interval.
    pub fn tick(&mut self, now: Instant) {
        if self.node.next_deadline().is_some_and(|deadline| deadline <= now) {
            self.step(now, Event::Wake);
        }
        self.answer_waiting(now);
    }

    /// Makes pending writes durable, and returns whether there were any. After an error, the
    /// machine must stop.
    pub fn sync(&mut self, clock: impl Fn() -> Instant) -> Result<bool, DiskError> {
        let (unsynced, is_repaired) = (self.unsynced.take(), core::mem::take(&mut self.is_repair_unsynced));
        if unsynced.is_none() && !is_repaired {
            return Ok(false);
        }
        self.log.sync(self.applied)?;
        if let Some((mark, hard_state_sequence)) = unsynced {
            self.step(clock(), Event::Durable { mark, hard_state_sequence });
        }
        if is_repaired {
            self.step(clock(), Event::Repaired);
        }
        Ok(true)
    }

    /// Takes the messages to send, each with its receiver.
    pub fn take_messages(&mut self) -> Vec<(NodeId, Message)> {
        core::mem::take(&mut self.messages)
    }

    /// Takes the responses, each with its client.
    pub fn take_answers(&mut self) -> Vec<(usize, Answer)> {
        core::mem::take(&mut self.answers)
    }

    /// Returns the state of this member in one line.
    pub fn status(&self) -> String {
        let raft::Status { id, role, term, commit, leader, repair, membership, .. } = self.node.status();
        let role = match role {
            _ if repair.is_some() => "repairing",
            Role::Follower if !membership.is_voter(id) => "learner",
            Role::Follower => "follower",
            Role::PreCandidate => "pre-candidate",
            Role::Candidate => "candidate",
            Role::Leader => "leader",
        };
        let leader = leader.map_or("none".into(), |leader| format!("{leader}"));
        format!("node={id} role={role} term={term} commit={commit} leader={leader} keys={}", self.store.keys())
    }

    /// Passes an event to the core, and then the events that result from it. Returns the result of
    /// a proposal.
    fn step(&mut self, now: Instant, event: Event) -> Option<Result<LogPosition, ProposeError>> {
        let (mut events, mut actions, mut proposal) = (VecDeque::from([event]), Actions::default(), None);
        while let Some(event) = events.pop_front() {
            self.node.step(now, event, &mut actions);
            proposal = proposal.or(actions.proposal);
            self.stage_writes(&actions);
            for mut send in actions.send.drain(..) {
                if let Body::Append { entries, .. } = &mut send.message.body {
                    entries.extend_from_slice(self.log.entries(send.entries));
                }
                self.messages.push((send.to, send.message));
            }
            events.extend(actions.load.iter().map(|load| self.load(load)));
            if let Some(range) = actions.apply {
                self.log.entries(range).iter().for_each(|entry| self.store.apply(entry));
                self.applied = range.last;
                events.push_back(Event::Applied { index: range.last });
            }
            self.note_reads(&actions);
        }
        self.answer_waiting(now);
        proposal
    }

    fn stage_writes(&mut self, actions: &Actions) {
        if actions.repaired {
            self.log.set_repaired();
            self.is_repair_unsynced = true;
        }
        let Some(persist) = actions.persist else { return };
        if let Some(hard_state) = persist.hard_state {
            self.log.set_hard_state(hard_state);
        }
        if !persist.entries.is_empty() {
            let entries = self.node.log().entries(persist.entries).expect("entries to persist are in memory");
            entries.for_each(|entry| self.log.append(entry.clone()));
        }
        let earlier_mark = self.unsynced.and_then(|(mark, _)| mark);
        self.unsynced = Some((persist.mark.or(earlier_mark), persist.hard_state_sequence));
    }

    fn load(&self, load: &Load) -> Event {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for entry in self.log.entries(load.entries) {
            bytes += entry.payload.len();
            if bytes > load.bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Event::Loaded { peer: load.peer, entries }
    }

    fn note_reads(&mut self, actions: &Actions) {
        self.waiting.retain_mut(|waiting| {
            let Operation::Read { token, index, .. } = &mut waiting.operation else { return true };
            if let Some(ready) = actions.reads.iter().find(|ready| ready.token == *token) {
                *index = Some(ready.index);
            }
            let is_refused = actions.reads_refused.contains(token);
            if is_refused {
                self.answers.push((waiting.client, NO_LEADER));
            }
            !is_refused
        });
    }

    fn answer_waiting(&mut self, now: Instant) {
        self.waiting.retain(|waiting| {
            let answer = match &waiting.operation {
                Operation::Write(position) if position.index <= self.applied => {
                    if self.node.log().term(position.index) == Some(position.term) {
                        Answer::Written(position.index)
                    } else {
                        Answer::Refused("the leader changed: try again")
                    }
                }
                // thesis §6.4
                Operation::Read { key, index: Some(index), .. } if *index <= self.applied => {
                    Answer::Value(self.store.value(key))
                }
                _ if now < waiting.deadline => return true,
                Operation::Write(_) => Answer::Unknown,
                Operation::Read { .. } => Answer::Refused("this member is behind: try another"),
            };
            self.answers.push((waiting.client, answer));
            false
        });
    }
}
