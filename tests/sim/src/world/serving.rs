//! Runs the clients' operations: their attempts, the responses, and the next steps.

use crate::clients::{Reply, Step, address_of};
use crate::environment::schedule::Time;
use crate::workload::{ClientRequest, is_read_transaction};
use crate::world::node::Pending;
use crate::world::{AtClient, AtNode, Event, World};
use client::Error;
use client::routing::policy::{FIND_LEADER_AFTER, Failure, Purpose, dial_timeout, silence_timeout};
use protocol::proto::client as wire;
use protocol::{Request, Response};
use std::time::Duration;
use transport::ConnectError;

/// A client that is looking for a new leader finds it within this time.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

impl World {
    pub(crate) fn at_client(&mut self, client: usize, what: AtClient) {
        match what {
            AtClient::Begin => self.begin_operation(client),
            AtClient::Continue => self.continue_operation(client),
            AtClient::Failed { attempt, failure } => {
                if self.clients[client].attempts == attempt && self.clients[client].current.is_some() {
                    if matches!(failure, Failure::Silent(_)) {
                        self.counters.count("client: an attempt got no response");
                        self.connections.retain(|(of, _), _| *of != client);
                    }
                    self.attempt_failed(client, failure);
                }
            }
            AtClient::FindLeader { attempt } => {
                if self.clients[client].attempts == attempt && self.clients[client].current.is_some() {
                    self.look_for_leader(client, attempt);
                }
            }
            AtClient::Answered { attempt, node, reply } => {
                if self.clients[client].attempts == attempt && self.clients[client].current.is_some() {
                    self.attempt_answered(client, node, reply);
                }
            }
        }
    }

    fn begin_operation(&mut self, client: usize) {
        let now = self.schedule.now();
        if self.awaits_migration() {
            return self.operation_over(client);
        }
        let state = &mut self.clients[client];
        if state.stopped {
            return;
        }
        let ask = state.draw(now);
        let operation = self.checks.invoked(client, now, &ask);
        self.trace.line(now, format_args!("client {client}: {operation:?}: {ask:?}"));
        state.begin(now, ask, self.settings.client_timeout);
        self.operations.insert(client, operation);
        self.continue_operation(client);
    }

    fn continue_operation(&mut self, client: usize) {
        let now = self.schedule.now();
        if self.clients[client].current.is_none() {
            return;
        }
        match self.clients[client].step(now, self.settings.client_timeout) {
            Step::Pause(pause) => self.schedule.after(pause, Event::Client { client, what: AtClient::Continue }),
            Step::Over(error) => self.operation_failed(client, &error),
            Step::Send { node, timeout } => self.attempt(client, node, timeout),
        }
    }

    /// Makes one attempt at one node, over the existing connection or a new connection.
    fn attempt(&mut self, client: usize, node: usize, timeout: Duration) {
        let now = self.schedule.now();
        let state = &self.clients[client];
        let attempt = state.attempts;
        let current = state.current.as_ref().expect("an operation is in progress");
        let remaining = current.deadline.since(now);
        let (purpose, round) = (current.ask.purpose(), current.route.round());
        let dial_timeout = dial_timeout(round, remaining);
        if current.attempts > 1 && purpose == Purpose::RepeatableWrite {
            self.counters.count("client: write retried");
        }
        let ask = current.ask.clone();
        let generation = self.nodes[node].generation;
        let connected = self.connections.get(&(client, node)) == Some(&generation);
        let address = address_of(node);
        let fail = |world: &mut World, after: Duration, failure: Failure| {
            world.schedule.after(after, Event::Client { client, what: AtClient::Failed { attempt, failure } });
        };
        let Some(delay) = self.network.client_delay(client, node) else {
            // A broken connection loses the request. A new connection cannot be established.
            return if connected {
                let noticed = if purpose == Purpose::Write { timeout } else { timeout.min(silence_timeout(round)) };
                fail(self, noticed, Failure::Silent(noticed));
            } else {
                self.look_later(client, attempt, FIND_LEADER_AFTER);
                fail(self, dial_timeout, Failure::Connect(ConnectError::TimedOut { address, after: dial_timeout }));
            };
        };
        let down = self.nodes[node].process.is_none();
        if down && self.random.chance(500) {
            let reason = "nobody listens".to_owned();
            return fail(self, delay * 2, Failure::Connect(ConnectError::Unreachable { address, reason }));
        } else if down {
            self.look_later(client, attempt, FIND_LEADER_AFTER);
            return fail(self, dial_timeout, Failure::Connect(ConnectError::TimedOut { address, after: dial_timeout }));
        }
        // Connecting costs three more message delays.
        let delay = if connected { delay } else { delay * 4 };
        self.connections.insert((client, node), generation);
        let (operation, pending) = (self.operations[&client], Pending { client, attempt, ask, forwarder: None });
        self.schedule.after(delay, Event::Node { node, what: AtNode::ClientRequest { operation, pending } });
        fail(self, timeout, Failure::Silent(timeout));
    }

    fn look_later(&mut self, client: usize, attempt: u64, after: Duration) {
        self.schedule.after(after, Event::Client { client, what: AtClient::FindLeader { attempt } });
    }

    /// Simulates `find_leader.rs` of the client library: if a node does not respond, the client
    /// goes to a node that says that it is the leader.
    fn look_for_leader(&mut self, client: usize, attempt: u64) {
        let current = self.clients[client].current.as_ref().expect("an operation is in progress");
        if current.ask.purpose() == Purpose::StaleRead {
            return;
        }
        let leads = |node: &usize| {
            let process = self.nodes[*node].process.as_ref();
            process.is_some_and(|process| process.role == raft::Role::Leader)
                && !self.network.is_client_cut(client, *node)
        };
        match (0..self.nodes.len()).find(leads) {
            Some(node) => {
                self.counters.count("client: found a leader while it waited for another node");
                self.attempt_failed(
                    client,
                    Failure::LeaderElsewhere { leader: address_of(node), after: FIND_LEADER_AFTER },
                );
            }
            None => self.look_later(client, attempt, LOOK_INTERVAL),
        }
    }

    fn attempt_failed(&mut self, client: usize, failure: Failure) {
        let now = self.schedule.now();
        self.trace_line(format_args!("client {client}: attempt failed: {failure:?}"));
        if let Failure::Node(error) = &failure
            && error.code() == wire::ErrorCode::NoSpace
        {
            let is_quota = error.limit > 0;
            self.counters.count(if is_quota {
                "space: write rejected, quota exceeded"
            } else {
                "space: write rejected for a disk or an alarm"
            });
            self.is_over_quota = true;
        }
        if let Failure::Node(error) = &failure
            && error.code() == wire::ErrorCode::NotLeader
        {
            let known = error.leader.is_some();
            self.counters.count("client: write rejected, not the leader");
            if known {
                self.counters.count("client: redirected to the leader");
            }
        }
        match self.clients[client].failed(now, failure) {
            Some(error) => self.operation_failed(client, &error),
            None => self.continue_operation(client),
        }
    }

    fn attempt_answered(&mut self, client: usize, node: usize, reply: Reply) {
        if self.network.is_client_cut(client, node) {
            return;
        }
        if let Reply::Call(Response::Error(error)) = reply {
            return self.attempt_failed(client, Failure::Node(error));
        }
        let now = self.schedule.now();
        let current = self.clients[client].answered(now);
        let operation = self.operations.remove(&client).expect("an operation is in progress");
        self.trace.line(now, format_args!("client {client}: {operation:?}: answered by node {}: {reply:?}", node + 1));
        self.trace.note(now, 3, client as u64);
        self.checks.answered(operation, now, &reply);
        self.operations_done += 1;
        self.learn(client, &current.ask, &reply, current.invoked);
        self.clients[client].over(None, now);
        if self.is_over_quota && matches!(current.ask, ClientRequest::Call(Request::Put(_))) {
            self.is_over_quota = false;
            self.counters.count("space: writes accepted again");
        }
        if current.ask.purpose().is_write() {
            self.acknowledged_since = self.acknowledged_since.max(Some(current.invoked));
        }
        self.operation_over(client);
    }

    /// Updates the client's knowledge of keys, for later conditions, and counts events.
    fn learn(&mut self, client: usize, ask: &ClientRequest, reply: &Reply, invoked: Time) {
        if let Reply::Call(response) = reply
            && let Some(header) = crate::workload::header_of(response)
        {
            self.clients[client].workload.saw_revision(header.revision);
        }
        if let (ClientRequest::Call(Request::SessionOpen(_)), Reply::Call(Response::SessionOpen(reply))) = (ask, reply)
        {
            self.counters.count("client: session opened");
            self.clients[client].session_opened(reply, invoked);
        }
        let workload = &mut self.clients[client].workload;
        let mut see = |kv: &wire::KeyValue| workload.saw(&kv.key, kv.mod_revision, &kv.value);
        match (ask, reply) {
            (ClientRequest::Call(Request::Put(put)), Reply::Call(Response::Put(reply))) => {
                if reply.succeeded {
                    let revision = reply.header.map_or(0, |header| header.revision);
                    workload.saw(&put.key, revision, &put.value);
                } else {
                    self.counters.count("client: condition failed");
                }
            }
            (_, Reply::Call(Response::Get(reply))) => reply.kv.iter().for_each(&mut see),
            (_, Reply::Call(Response::LeaseGrant(reply))) => workload.has_lease(reply.id),
            (ClientRequest::Call(request), Reply::Call(Response::Transaction(_))) if is_read_transaction(request) => {
                self.counters.count("client: read-only transaction");
            }
            (_, Reply::Call(Response::Transaction(_))) => self.counters.count("client: transaction"),
            (_, Reply::Call(Response::Compact(_))) => self.counters.count("client: compaction"),
            (_, Reply::Call(Response::LeaseShow(_))) => self.counters.count("client: lease shown"),
            (_, Reply::Call(Response::LeaseList(_))) => self.counters.count("client: leases listed"),
            (_, Reply::Call(Response::AccessShow(_))) => self.counters.count("client: access shown"),
            (_, Reply::Scan(replies)) => {
                replies.iter().flat_map(|reply| &reply.kvs).for_each(&mut see);
                self.counters.count(if replies.len() > 1 { "client: scan in several chunks" } else { "client: scan" });
            }
            (_, Reply::Call(Response::Delete(reply))) if reply.deleted > 1 => {
                self.counters.count("client: range deleted");
            }
            (_, Reply::Call(_)) => {}
        }
    }

    fn operation_failed(&mut self, client: usize, error: &Error) {
        let now = self.schedule.now();
        let operation = self.operations.remove(&client).expect("an operation is in progress");
        self.trace.line(now, format_args!("client {client}: {operation:?}: failed: {error}"));
        if !error.is_certainly_not_applied() {
            self.counters.count("client: outcome unknown");
        }
        self.checks.failed(operation, now, error);
        self.clients[client].over(Some(error), now);
        self.operation_over(client);
    }

    fn operation_over(&mut self, client: usize) {
        let state = &mut self.clients[client];
        let pause = if state.random.chance(300) {
            Duration::ZERO
        } else {
            state.random.latency(Duration::ZERO, self.settings.think_time_max)
        };
        self.schedule.after(pause, Event::Client { client, what: AtClient::Begin });
    }
}
