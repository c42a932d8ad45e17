//! Nodes that forward writes for their clients, as they do for etcd's API.
//!
//! [`replica::gate::forwarding`] makes the decisions. This file supplies connections, timers and
//! sessions. A forwarded request always names its user, and each user has a session of its own.

use crate::check::OperationId;
use crate::clients::{Reply, node_at};
use crate::environment::network::Delivery;
use crate::environment::schedule::Time;
use crate::environment::task::{Port, Task};
use crate::workload::ClientRequest;
use crate::world::node::{Pending, Process};
use crate::world::{AtNode, Event, InProcess, World};
use protocol::proto::client as wire;
use protocol::session::{Number, Sessions, Standing, WINDOW};
use protocol::{CallError, Request, Response};
use replica::cluster::members::{self, Members};
use replica::gate::forwarding::{Forwarder, execute};
use replica::serving::refusal::Refusal;
use replica::serving::requests::removed;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::ErrorCode;

/// The pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The TTL of a forwarding session. It is short, so that sessions expire during a run.
const SESSION_TTL: Duration = Duration::from_secs(10);

/// The result of an attempt. A pause has none.
pub(crate) type Attempted = Option<Result<Response, CallError>>;

/// The requests that one process forwards.
#[derive(Default)]
pub(crate) struct Forwarding {
    /// The calls in progress, by request ID.
    calls: BTreeMap<u64, Call>,
    /// The sessions, by client.
    sessions: BTreeMap<usize, Rc<RefCell<Sessions>>>,
}

impl Forwarding {
    pub(crate) fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }
}

struct Call {
    task: Task<Action, Attempted, Response>,
    clock: Rc<Cell<Instant>>,
    deadline: Time,
    operation: OperationId,
    /// Counts the waits, so that a late result is ignored.
    wait: u64,
    /// The leader whose response is awaited only for as long as no other member leads.
    replaceable: Option<usize>,
}

/// One wait of a call, to which a response is addressed.
#[derive(Clone, Copy)]
pub(crate) struct Waiter {
    node: usize,
    generation: u64,
    request: u64,
    wait: u64,
}

impl Waiter {
    /// Whether the driver of `node` may forward the request in a batch. As in the server, this applies to
    /// most requests, but never to a request that another member has sent.
    pub(crate) fn may_forward_from(self, node: usize) -> bool {
        self.node == node && !self.request.is_multiple_of(3)
    }
}

enum Action {
    Here(Request),
    Send { leader: usize, request: Request, is_repeatable: bool },
    Pause,
}

struct SimForwarder {
    port: Rc<Port<Action, Attempted>>,
    members: Arc<Members>,
    sessions: Rc<RefCell<Sessions>>,
    clock: Rc<Cell<Instant>>,
    deadline: Instant,
}

struct Numbered(Rc<RefCell<Sessions>>, Number);

impl Drop for Numbered {
    fn drop(&mut self) {
        self.0.borrow_mut().release(self.1);
    }
}

impl Forwarder for SimForwarder {
    type Link = usize;
    type Number = Numbered;

    async fn call_here(&self, request: Request) -> Result<Response, Refusal> {
        let result = self.port.request(Action::Here(request)).await.expect("an attempt has a result");
        Refusal::decode(result.map_err(|late| Refusal::new(ErrorCode::OutcomeUnknown, late.to_string()))?)
    }

    fn may_forward(&self) -> bool {
        true
    }

    fn reason_to_stop(&self) -> Option<Refusal> {
        (self.members.view().standing == members::Standing::Removed).then(|| removed(self.members.own()).into())
    }

    async fn connect(&self, leader: &wire::Member) -> Option<usize> {
        Some(node_at(&leader.client_address))
    }

    async fn send(&self, leader: &usize, request: &Request, is_repeatable: bool) -> Result<Response, CallError> {
        let action = Action::Send { leader: *leader, request: request.clone(), is_repeatable };
        self.port.request(action).await.expect("an attempt has a result")
    }

    async fn number(&self, leader: &usize) -> ControlFlow<(), Option<(Numbered, wire::SessionCall)>> {
        let now = self.clock.get();
        if self.sessions.borrow().standing(now) == Standing::ToOpen {
            let open = Request::SessionOpen(wire::SessionOpenRequest { ttl_ms: SESSION_TTL.as_secs() * 1000 });
            match self.send(leader, &open, true).await {
                Ok(Response::SessionOpen(reply)) => self.sessions.borrow_mut().opened(reply.session, SESSION_TTL, now),
                Ok(Response::Error(error)) if error.code() == ErrorCode::NotLeader => return Break(()),
                Ok(_) => return Continue(None),
                Err(_) => return Break(()),
            }
        }
        let mut sessions = self.sessions.borrow_mut();
        let number = sessions.take(now);
        Continue(sessions.call(number).map(|call| (Numbered(self.sessions.clone(), number), call)))
    }

    fn forget_session(&self, number: Numbered) {
        self.sessions.borrow_mut().forget(number.1.session());
    }

    async fn pause(&self) -> bool {
        let has_time = self.clock.get() + RETRY_INTERVAL < self.deadline;
        if has_time {
            self.port.request(Action::Pause).await;
        }
        has_time
    }
}

impl World {
    /// Starts forwarding the client's request with this ID.
    pub(crate) fn forward(&mut self, node: usize, number: u64, operation: OperationId, request: Request) {
        // The client must still be waiting when the node gives up, or nobody would check the error.
        let deadline = self.schedule.now() + self.settings.client_timeout * 3 / 4;
        let process = self.nodes[node].process.as_mut().expect("the request has just arrived");
        let client = process.requests[&number].client;
        let clock = Rc::new(Cell::new(self.clients[client].std_time(self.schedule.now())));
        let new_sessions = || Rc::new(RefCell::new(Sessions::new(WINDOW)));
        let task = Task::new(|port| {
            let forwarder = SimForwarder {
                port,
                members: process.service.host().members.clone(),
                sessions: process.forwarding.sessions.entry(client).or_insert_with(new_sessions).clone(),
                clock: clock.clone(),
                deadline: self.clients[client].std_time(deadline),
            };
            async move { execute(&forwarder, request).await.unwrap_or_else(Response::from) }
        });
        process.forwarding.calls.insert(number, Call { task, clock, deadline, operation, wait: 0, replaceable: None });
        self.resume_call(node, number, None);
    }

    /// Completes a wait with `result`, unless the wait has already completed.
    pub(crate) fn attempted(&mut self, waiter: Waiter, result: Attempted) {
        let process = self.nodes[waiter.node].process.as_ref().expect("events of earlier generations are dropped");
        if process.forwarding.calls.get(&waiter.request).is_some_and(|call| call.wait == waiter.wait) {
            self.resume_call(waiter.node, waiter.request, Some(result));
        }
    }

    fn resume_call(&mut self, node: usize, number: u64, result: Option<Attempted>) {
        let (now, generation) = (self.schedule.now(), self.nodes[node].generation);
        let Process { forwarding, requests, .. } =
            self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let (call, client) = (forwarding.calls.get_mut(&number).expect("it is in progress"), requests[&number].client);
        call.clock.set(self.clients[client].std_time(now));
        (call.wait, call.replaceable) = (call.wait + 1, None);
        let waiter = Waiter { node, generation, request: number, wait: call.wait };
        let (to, request) = match call.task.resume(result) {
            Break(response) => {
                forwarding.calls.remove(&number);
                return self.send_answer(node, number, Reply::Call(response));
            }
            Continue(Action::Pause) => return self.end_wait(waiter, RETRY_INTERVAL, None),
            Continue(Action::Here(request)) => (node, request),
            Continue(Action::Send { leader, request, is_repeatable }) => {
                call.replaceable = is_repeatable.then_some(leader);
                (leader, request)
            }
        };
        if request.is_write() && self.checks.sent_in_session(call.operation, request.session()) {
            self.counters.count("forwarding: a write was retried in its session");
        }
        let after = call.deadline.max(now).since(now);
        self.end_wait(waiter, after, Some(Err(CallError::NoAnswer { after })));
        let pending = Pending { client, attempt: 0, ask: ClientRequest::Call(request), forwarder: Some(waiter) };
        if to == node {
            self.accept(node, pending);
        } else if self.nodes[to].process.is_none() && self.random.chance(500) {
            self.end_wait(waiter, Duration::ZERO, Some(Err(CallError::NotSent { cause: "nobody listens".to_owned() })));
        } else if let Some(delay) = self.link_delay(node, to) {
            let what = AtNode::Forwarded { generation: self.nodes[to].generation, pending };
            self.schedule.after(delay, Event::Node { node: to, what });
        }
    }

    /// Handles a request from another member, which has connected to this generation of the node's
    /// process.
    pub(crate) fn forwarded(&mut self, node: usize, generation: u64, pending: Pending) {
        let waiter = pending.forwarder.expect("a member has sent it");
        match self.nodes[node].process.as_ref().filter(|_| self.nodes[node].generation == generation) {
            None => self.lose_forwarded(node, waiter),
            Some(process) if process.refuses_all() => {
                self.respond_to_member(
                    node,
                    waiter,
                    Ok(Response::error(ErrorCode::Unavailable, "the node is stopping")),
                );
            }
            Some(_) => {
                self.counters.count("forwarding: a request reached another member");
                self.accept(node, pending);
            }
        }
    }

    /// Handles a broken connection to `node`, which the forwarding member may or may not notice.
    pub(crate) fn lose_forwarded(&mut self, node: usize, waiter: Waiter) {
        if self.random.chance(700) {
            let lost = CallError::OutcomeUnknown { cause: "the connection broke".to_owned() };
            self.respond_to_member(node, waiter, Err(lost));
        }
    }

    pub(crate) fn respond_to_member(&mut self, node: usize, waiter: Waiter, result: Result<Response, CallError>) {
        let delay = if node == waiter.node { Some(Duration::ZERO) } else { self.link_delay(node, waiter.node) };
        if let Some(delay) = delay {
            self.end_wait(waiter, delay, Some(result));
        }
    }

    /// Handles the news of a leader: the node stops waiting for other nodes if the request can be
    /// retried.
    pub(crate) fn leader_replaced(&mut self, node: usize, leader: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let generation = self.nodes[node].generation;
        let outdated =
            process.forwarding.calls.iter().filter(|(_, call)| call.replaceable.is_some_and(|to| to != leader));
        let waiters: Vec<Waiter> =
            outdated.map(|(request, call)| Waiter { node, generation, request: *request, wait: call.wait }).collect();
        for waiter in waiters {
            let replaced = CallError::OutcomeUnknown { cause: "another member has become the leader".to_owned() };
            self.end_wait(waiter, Duration::ZERO, Some(Err(replaced)));
        }
    }

    /// Returns the delay on a stream, or `None` if the stream breaks. A stream never duplicates
    /// data.
    fn link_delay(&mut self, from: usize, to: usize) -> Option<Duration> {
        match self.network.delivery(from, to) {
            Delivery::Cut | Delivery::Lost => None,
            Delivery::Sent(copy) | Delivery::Twice(copy, _) => Some(copy.delay),
        }
    }

    fn end_wait(&mut self, waiter: Waiter, delay: Duration, result: Attempted) {
        let what = InProcess::Attempted(waiter, Box::new(result));
        self.schedule.after(delay, Event::Process { node: waiter.node, generation: waiter.generation, what });
    }
}
