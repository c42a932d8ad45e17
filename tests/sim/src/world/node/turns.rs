//! Runs a node's Raft driver: passes inputs to the driver, and starts the work that the driver
//! requests.

use crate::environment::network::{Copy, Delivery};
use crate::environment::schedule::Time;
use crate::faults::FaultKind;
use crate::world::node::host::HostRequest;
use crate::world::node::{LogJob, Node, StateJob, index_of};
use crate::world::{AtNode, Event, InProcess, WireMessage, World};
use proof::SignedVote;
use protocol::convert::{decode_message, encode_message};
use protocol::proto::replica::ReplicaMessage;
use protocol::proto::replica::replica_message::Body;
use protocol::{InboundPermit, Verdict};
use raft::{Changed, FetchSnapshot, Message, NodeId, Role};
use replica::consensus::driver::Input;
use std::time::Duration;

/// The delay between an input and the driver's run.
const TURN_DELAY: (Duration, Duration) = (Duration::from_micros(2), Duration::from_micros(100));
/// How long a link takes to report a lost message.
pub(crate) const UNREACHABLE_DELAY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(500));
/// The timeout for fetching a snapshot.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Schedules an event for a node's current process.
    pub(crate) fn later(&mut self, node: usize, delay: Duration, what: InProcess) {
        let generation = self.nodes[node].generation;
        self.schedule.after(delay, Event::Process { node, generation, what });
    }

    /// Schedules the end of a node's own work, which takes longer on a slow node.
    pub(crate) fn later_at_its_speed(&mut self, node: usize, delay: Duration, what: InProcess) {
        let delay = delay * self.nodes[node].slowness;
        self.later(node, delay, what);
    }

    /// Adds an input for the driver.
    pub(crate) fn push(&mut self, node: usize, input: Input) {
        let Some(process) = &mut self.nodes[node].process else { return };
        process.inbox.push_back(input);
        let delay = self.random.latency(TURN_DELAY.0, TURN_DELAY.1) * self.nodes[node].slowness;
        let at = self.schedule.now() + delay;
        self.schedule_turn(node, at);
    }

    /// Runs the driver at `at`, unless it runs earlier.
    pub(crate) fn schedule_turn(&mut self, node: usize, at: Time) {
        let generation = self.nodes[node].generation;
        let Some(process) = &mut self.nodes[node].process else { return };
        if process.turn.is_none_or(|turn| at < turn) {
            process.turn = Some(at);
            process.turn_number += 1;
            let what = InProcess::Turn { number: process.turn_number };
            self.schedule.at(at, Event::Process { node, generation, what });
        }
    }

    /// Reschedules the driver after a change of the clock, which may have moved its deadline.
    pub(crate) fn reschedule_turn(&mut self, node: usize) {
        if let Some(process) = &mut self.nodes[node].process {
            process.turn = None;
            let now = self.schedule.now();
            self.schedule_turn(node, now);
        }
    }

    pub(crate) fn turn(&mut self, node: usize, number: u64) {
        let now = self.schedule.now();
        let drain_max = self.settings.drain_max;
        let wall_ms = self.nodes[node].wall_clock_ms(now);
        let Node { clock, process, generation, .. } = &mut self.nodes[node];
        let process = process.as_mut().expect("events of earlier generations are dropped");
        if process.turn_number != number {
            return;
        }
        process.turn = None;
        let local = clock.read(now);
        process.host.set_wall_clock(wall_ms);
        process.host.set_reader(process.machine.reader());
        process.host.set_disconnected(self.network.settings.loss > 0 && self.random.chance(100));
        let mut full_in = process.leads_with_full_disk();
        let mut taken = 0;
        while taken < drain_max {
            let Some(mut input) = process.inbox.pop_front() else { break };
            if let Input::Write(request) | Input::ForwardableWrite(request) = &mut input {
                self.checks.receives(process.driver.core(), request, self.settings.may_overflow_core());
            }
            if process.note_disk_room(&input) {
                full_in = full_in.filter(|_| process.leads_with_full_disk().is_some());
            }
            process.driver.handle(local, input);
            taken += 1;
        }
        process.driver.flush(local);
        self.counters.add("admission: writes waited for the window", process.driver.has_queued_writes().into());
        let due = clock.when(process.driver.next_deadline());
        let more = !process.inbox.is_empty();
        self.trace.note(now, 1, node as u64);
        self.checks.stepped(node, *generation, process.driver.core());
        let host = process.host.clone();
        if self.settings.faults.is_on(FaultKind::SettingChanges) {
            self.check_lease_bound();
        }
        while let Some(request) = host.next().filter(|_| self.nodes[node].process.is_some()) {
            if let (HostRequest::Persist(job), Some(term)) = (&request, full_in) {
                self.check_no_growth(node, term, &job.entries);
            }
            if let HostRequest::Persist(job) = &request {
                self.checks.proposed(now, &job.entries);
            }
            self.execute_request(node, request);
        }
        self.forward_answers(node);
        // If the clock has stopped, the driver must not run in a tight loop.
        let soonest = now + Duration::from_micros(1);
        self.schedule_turn(node, if more { soonest } else { due.max(soonest) });
    }

    fn execute_request(&mut self, node: usize, request: HostRequest) {
        match request {
            HostRequest::Persist(job) => self.add_log_job(node, LogJob::Persist(job)),
            HostRequest::Compact(position) => self.add_log_job(node, LogJob::Compact(position)),
            HostRequest::Purge(step) => self.add_log_job(node, LogJob::Purge(step)),
            HostRequest::Apply(job) => self.add_state_job(node, StateJob::Apply(job)),
            HostRequest::InstallSnapshot(install) => self.add_state_job(node, StateJob::Install(install)),
            HostRequest::Send(to, message, signed_vote) => self.send(node, to, message, &signed_vote),
            HostRequest::SendToReplica(to, message) => self.send_to_replica(node, to, message),
            HostRequest::Load(load) => {
                let delay = self.random.latency(Duration::from_micros(20), Duration::from_millis(5));
                self.later_at_its_speed(node, delay, InProcess::Loaded(load));
            }
            HostRequest::Serve(reads) => {
                let delay = self.random.latency(Duration::from_micros(2), Duration::from_millis(2));
                self.later_at_its_speed(node, delay, InProcess::Serve(reads));
            }
            HostRequest::Flush => {
                let delay = self.random.latency(Duration::from_millis(1), Duration::from_millis(200));
                self.later_at_its_speed(node, delay, InProcess::Flush);
            }
            HostRequest::FetchSnapshot(fetch) => self.fetch_snapshot(node, fetch),
            HostRequest::AbandonSnapshot => self.abandon_snapshot(node),
            HostRequest::LeaseRead => self.counters.count("lease: a renewal was considered for an early response"),
            HostRequest::Measured(measurements) => self.measured(node, measurements),
            HostRequest::Changed(changed) => self.changed(node, changed),
            HostRequest::Membership { effective, committed } => self.follow_members(node, &effective, &committed),
            HostRequest::ReportLostLog { peer, timestamp } => self.report_lost_log(node, peer, timestamp),
            HostRequest::RepairMarked { has_begun, result } => self.repair_marked(node, has_begun, result),
            HostRequest::Repaired => {
                let delay = self.random.latency(Duration::from_micros(100), Duration::from_millis(10));
                self.later_at_its_speed(node, delay, InProcess::Repaired);
            }
        }
    }

    fn changed(&mut self, node: usize, changed: Changed) {
        let Changed { role, term, leader } = changed;
        let id = self.nodes[node].id;
        self.trace_line(format_args!("node {id}: {role:?} in term {term}, leader {:?}", leader.map(|leader| leader.0)));
        if let Some(process) = &mut self.nodes[node].process {
            process.role = role;
            let mut known = process.service.host().leader.lock();
            *known = leader.ok_or(known.err().unwrap_or(self.schedule.now().since(Time::START)));
        }
        if let Some(leader) = leader {
            self.leader_replaced(node, index_of(leader));
        }
        if role == Role::Leader {
            self.counters.count("elections: a leader changed");
        }
    }

    fn send(&mut self, from: usize, to: NodeId, message: Message, signed_vote: &[u8]) {
        if !self.accepts_peer(from, to) {
            return self.push(from, Input::Unreachable { peer: to });
        }
        let to = index_of(to);
        if self.is_withheld(from, to, &message) {
            return;
        }
        self.trace_line(format_args!("{} → {}: {message:?}", from + 1, to + 1));
        let vote = (!signed_vote.is_empty()).then(|| self.check_vote(from, signed_vote));
        match self.network.delivery(from, to) {
            Delivery::Cut => {
                if self.random.chance(300) {
                    let delay = self.random.duration(UNREACHABLE_DELAY.0, UNREACHABLE_DELAY.1);
                    let peer = self.nodes[to].id;
                    self.later(from, delay, InProcess::Input(Input::Unreachable { peer }));
                }
            }
            Delivery::Lost => self.counters.count("network: loss"),
            Delivery::Sent(copy) => self.dispatch(from, to, message, vote, copy),
            Delivery::Twice(first, second) => {
                self.counters.count("network: duplicate");
                self.dispatch(from, to, message.clone(), vote.clone(), first);
                self.dispatch(from, to, message, vote, second);
            }
        }
    }

    fn send_to_replica(&mut self, from: usize, to: NodeId, message: ReplicaMessage) {
        self.counters.count(match &message.body {
            Some(Body::Writes(writes)) if writes.batch.is_empty() => "forwarding: a follower asked about its commands",
            Some(Body::Writes(_)) => "forwarding: a batch of commands was sent",
            Some(Body::Declined(_)) => "forwarding: the leader declined commands",
            Some(Body::Probe(_) | Body::ProbeReply(_)) => "leadership: a probe or its reply was sent",
            Some(Body::Promised(_)) => "commit: the leader sent a promise",
            Some(Body::Backlog(_)) | None => "admission: a follower reported its backlog",
        });
        let (is_linked, to) = (self.accepts_peer(from, to), index_of(to));
        self.trace_line(format_args!("{} → {}: {message:?}", from + 1, to + 1));
        let copies = match self.network.delivery(from, to) {
            Delivery::Cut | Delivery::Lost => [None, None],
            Delivery::Sent(copy) => [Some(copy), None],
            Delivery::Twice(first, second) => [Some(first), Some(second)],
        };
        for Copy { delay, late } in copies.into_iter().flatten().filter(|_| is_linked) {
            let (from_generation, to_generation) = (self.nodes[from].generation, self.nodes[to].generation);
            let message = WireMessage::Replica(Box::new(message.clone()));
            let what = AtNode::Deliver { from, from_generation, to_generation, message, vote: None, late };
            self.schedule.after(delay, Event::Node { node: to, what });
        }
    }

    fn check_vote(&mut self, from: usize, encoded: &[u8]) -> Box<SignedVote> {
        let signed = SignedVote::decode(encoded).expect("a signed vote can be decoded");
        let process = self.nodes[from].process.as_ref().expect("its driver has just run");
        let key = process.service.host().key.existing().expect("it has signed");
        self.checks.votes.sent(signed.vote(), key.public_key());
        self.counters.count("audit: a vote was signed");
        Box::new(signed)
    }

    fn dispatch(&mut self, from: usize, to: usize, message: Message, vote: Option<Box<SignedVote>>, copy: Copy) {
        let Copy { delay, late } = copy;
        if late {
            self.counters.count("network: long delay");
        }
        let message = if self.network.settings.encoded {
            self.counters.count("network: messages in their encoded form");
            WireMessage::Encoded(encode_message(message))
        } else {
            WireMessage::Value(Box::new(message))
        };
        if self.network.overtakes(from, to, self.schedule.now() + delay) {
            self.counters.count("network: a message overtook another");
        }
        let (from_generation, to_generation) = (self.nodes[from].generation, self.nodes[to].generation);
        let what = AtNode::Deliver { from, from_generation, to_generation, message, vote, late };
        self.schedule.after(delay, Event::Node { node: to, what });
    }

    pub(crate) fn deliver(
        &mut self,
        node: usize,
        from: usize,
        generations: (u64, u64),
        message: WireMessage,
        vote: Option<Box<SignedVote>>,
        late: bool,
    ) {
        if !self.network.arrives(from, node, late) {
            return;
        }
        let (from_generation, to_generation) = generations;
        let Some(process) = &self.nodes[node].process else { return };
        // As in the transport, a node that a peer refuses takes no part in elections or replication.
        if process.service.host().reception.lock().refused_by().is_some() {
            return;
        }
        if !self.accepts_peer(node, self.nodes[from].id) {
            return self.counters.count("membership: a message from a removed node was rejected");
        }
        if self.judge(node, from, from_generation).is_none_or(|verdict| verdict == Verdict::Replaced) {
            return;
        }
        if from_generation != self.nodes[from].generation {
            self.counters.count("network: message sent before its sender restarted");
        }
        if to_generation != self.nodes[node].generation {
            self.counters.count("network: message sent before its receiver restarted");
        }
        let message = match message {
            WireMessage::Value(message) => *message,
            WireMessage::Encoded(body) => decode_message(body).expect("an encoded message can be decoded"),
            WireMessage::Replica(message) => {
                let (from, permit) = (self.nodes[from].id, InboundPermit::unmetered());
                return self.push(node, Input::Replica { from, message: *message, permit });
            }
        };
        self.receive_format(node, from, from_generation);
        if self.is_withheld(from, node, &message) {
            return;
        }
        let from = self.nodes[from].id;
        if let Some(vote) = vote {
            self.push(node, Input::SignedVote { from, vote });
        }
        self.push(node, Input::Message { from, message, permit: InboundPermit::unmetered() });
    }

    /// Delivers the formats that a peer announces when it connects, once in each generation of its
    /// process.
    fn receive_format(&mut self, node: usize, from: usize, from_generation: u64) {
        let (peer, format_max) = (self.nodes[from].id, self.nodes[from].format_max);
        let is_present = self.nodes[from].generation == from_generation;
        let Some(process) = &mut self.nodes[node].process else { return };
        if is_present && process.connected.insert(peer, from_generation) != Some(from_generation) {
            self.push(node, Input::PeerFormat { peer, format_max });
        }
    }

    fn fetch_snapshot(&mut self, node: usize, fetch: FetchSnapshot) {
        let FetchSnapshot { from, at_least } = fetch;
        let Some(process) = &mut self.nodes[node].process else { return };
        process.fetches += 1;
        let number = process.fetches;
        process.fetching = Some(number);
        let source = index_of(from);
        let id = self.nodes[node].id;
        self.trace_line(format_args!("node {id}: fetches a snapshot from node {from}, at least {at_least}"));
        match self.network.delivery(node, source) {
            // A transfer that takes minutes is abandoned, because the fetch has a timeout.
            Delivery::Cut
            | Delivery::Lost
            | Delivery::Sent(Copy { late: true, .. })
            | Delivery::Twice(Copy { late: true, .. }, _) => {
                self.snapshot_failed(node, number);
            }
            Delivery::Sent(copy) | Delivery::Twice(copy, _) => {
                let what =
                    AtNode::OpenSnapshot { peer: node, peer_generation: self.nodes[node].generation, fetch, number };
                self.schedule.after(copy.delay, Event::Node { node: source, what });
                self.later(node, FETCH_TIMEOUT, InProcess::FetchTimedOut { number });
            }
        }
    }
}
