//! A simulated client, which runs one operation at a time. It uses the production client library's
//! directory of nodes, its routing of requests and its retry policy.

use crate::environment::random::Random;
use crate::environment::schedule::Time;
use crate::workload::{ClientRequest, Workload, is_read_transaction};
use client::Error;
use client::routing::directory::{Address, Directory};
use client::routing::policy::{Failure, judge};
use client::routing::route::Route;
use protocol::Response;
use protocol::proto::client as wire;
use protocol::session::{Number, Sessions, Standing, WINDOW};
use std::time::Duration;

/// A node's response.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(crate) enum Reply {
    Call(Response),
    Scan(Vec<wire::ScanReply>),
}

/// A simulated client, with its session and its operation in progress.
pub(crate) struct Client {
    pub(crate) random: Random,
    pub(crate) workload: Workload,
    pub(crate) directory: Directory,
    pub(crate) current: Option<Current>,
    /// The number of the current attempt.
    pub(crate) attempts: u64,
    /// Whether the client has stopped starting new operations.
    pub(crate) stopped: bool,
    /// Whether the client behaves like an etcd client, which has no session and relies on nodes to
    /// forward its writes.
    pub(crate) is_forwarded: bool,
    /// The client's session state, or `None` if the client uses no sessions.
    sessions: Option<Sessions>,
    /// The current operation's sequence number in the session.
    number: Option<Number>,
    /// Whether the current operation opens the session.
    opens_session: bool,
    /// The standard library's time that represents the start of the run.
    origin: std::time::Instant,
}

/// The operation in progress.
pub(crate) struct Current {
    pub(crate) ask: ClientRequest,
    pub(crate) route: Route,
    pub(crate) deadline: Time,
    pub(crate) invoked: Time,
    /// The address of the current attempt.
    pub(crate) address: Option<Address>,
    /// Attempts of this operation so far.
    pub(crate) attempts: u32,
}

/// A client's next step.
pub(crate) enum Step {
    /// Send to this node, and wait this long for the response.
    Send { node: usize, timeout: Duration },
    /// Wait, then continue.
    Pause(Duration),
    /// The operation has failed.
    Over(Error),
}

/// The address of a node.
pub(crate) fn address_of(node: usize) -> String {
    format!("n{}:1", node + 1)
}

/// The node at an address.
pub(crate) fn node_at(address: &str) -> usize {
    let number =
        address.strip_prefix('n').and_then(|rest| rest.strip_suffix(":1")).and_then(|number| number.parse().ok());
    let number: usize = number.expect("addresses are made by address_of");
    number - 1
}

impl Client {
    pub(crate) fn new(
        number: usize,
        nodes: usize,
        keys: u64,
        users: Option<usize>,
        mut random: Random,
        origin: std::time::Instant,
    ) -> Client {
        let mut known: Vec<usize> = (0..nodes).collect();
        random.shuffle(&mut known);
        known.truncate(1 + random.index(nodes));
        let directory = Directory::new(known.into_iter().map(|node| address_of(node).into()).collect());
        let sessions = random.chance(600).then(|| Sessions::new(WINDOW));
        Client {
            is_forwarded: sessions.is_none() && number.is_multiple_of(2),
            sessions,
            number: None,
            opens_session: false,
            workload: Workload::new(number, keys, users.filter(|_| number < 2)),
            random,
            directory,
            current: None,
            attempts: 0,
            stopped: false,
            origin,
        }
    }

    /// Gives the client the addresses of these nodes.
    pub(crate) fn learn_nodes(&mut self, nodes: &[usize]) {
        if !nodes.is_empty() {
            self.directory = Directory::new(nodes.iter().map(|node| address_of(*node).into()).collect());
        }
    }

    /// Draws the next operation. A client that needs a session opens the session first.
    pub(crate) fn draw(&mut self, now: Time) -> ClientRequest {
        let std_now = self.std_time(now);
        let mut ask = self.workload.draw(&mut self.random);
        let (Some(sessions), ClientRequest::Call(request)) = (&mut self.sessions, &mut ask) else { return ask };
        if is_read_transaction(request) {
            return ask;
        }
        let Some(session_field) = request.session_mut() else { return ask };
        match sessions.standing(std_now) {
            Standing::Without => {}
            Standing::ToOpen => {
                self.opens_session = true;
                ask = self.workload.open_session(&mut self.random).map_or(ask, ClientRequest::Call);
            }
            Standing::Ready => {
                let number = sessions.take(std_now);
                *session_field = sessions.call(number);
                self.number = Some(number);
            }
            Standing::Full => unreachable!("one operation at a time"),
        }
        ask
    }

    /// Records that a session was opened.
    pub(crate) fn session_opened(&mut self, reply: &wire::SessionOpenReply, invoked: Time) {
        let invoked = self.std_time(invoked);
        self.workload.has_session(reply.session);
        if let Some(sessions) = self.sessions.as_mut().filter(|_| self.opens_session) {
            sessions.opened(reply.session, Duration::from_millis(reply.ttl_ms), invoked);
        }
    }

    /// Updates the session after an operation has completed with a response or with `error`.
    pub(crate) fn over(&mut self, error: Option<&Error>, now: Time) {
        let std_now = self.std_time(now);
        let (number, was_opening) = (self.number.take(), std::mem::take(&mut self.opens_session));
        let Some(sessions) = &mut self.sessions else { return };
        if let (true, Some(error)) = (was_opening, error) {
            sessions.refused(error, std_now);
        }
        let Some(number) = number else { return };
        // A slot is always free, because a client runs one operation at a time.
        let _has_free_slot = sessions.release(number);
        if matches!(error, Some(Error::SessionUnknown { .. })) {
            sessions.forget(number.session());
        }
    }

    /// Begins an operation.
    pub(crate) fn begin(&mut self, now: Time, ask: ClientRequest, timeout: Duration) {
        assert!(self.current.is_none(), "one operation at a time");
        let route = Route::new(ask.purpose());
        let deadline = now + timeout;
        self.current = Some(Current { ask, route, deadline, invoked: now, address: None, attempts: 0 });
    }

    /// Returns the next step, as the library's `Client::run` would choose it.
    pub(crate) fn step(&mut self, now: Time, timeout: Duration) -> Step {
        let std_now = self.std_time(now);
        let current = self.current.as_mut().expect("an operation is in progress");
        let remaining = current.deadline.since(now);
        if current.route.is_too_late(remaining, timeout) {
            let current = self.current.take().expect("an operation is in progress");
            return Step::Over(current.route.give_up(&self.directory, timeout));
        }
        let Some(address) = current.route.next(&self.directory, std_now) else {
            let jitter = self.random.below(1 << 20) as f64 / f64::from(1 << 20);
            return match current.route.end_round(jitter) {
                Ok(pause) => Step::Pause(pause.min(remaining)),
                Err(error) => {
                    self.current = None;
                    Step::Over(error)
                }
            };
        };
        self.attempts += 1;
        let timeout = client::routing::policy::attempt_timeout(current.ask.purpose(), remaining);
        let node = node_at(&address);
        current.address = Some(address);
        current.attempts += 1;
        Step::Send { node, timeout }
    }

    /// Handles a failed attempt. Returns the error if the operation is not retried.
    pub(crate) fn failed(&mut self, now: Time, failure: Failure) -> Option<Error> {
        let std_now = self.std_time(now);
        let current = self.current.as_mut().expect("an operation is in progress");
        let address = current.address.take().expect("an attempt is in progress");
        let verdict = judge(current.ask.purpose(), &address, failure);
        self.attempts += 1;
        current.route.failed(&mut self.directory, &address, verdict, std_now).err().inspect(|_| self.current = None)
    }

    /// Handles a response, which completes the operation.
    pub(crate) fn answered(&mut self, now: Time) -> Current {
        let std_now = self.std_time(now);
        let current = self.current.take().expect("an operation is in progress");
        let address = current.address.as_ref().expect("an attempt is in progress");
        let purpose = current.ask.purpose();
        if !self.directory.is_settled(purpose, address) {
            self.directory.answered(purpose, address, std_now);
        }
        self.attempts += 1;
        current
    }

    /// Converts a simulated time for the library.
    pub(crate) fn std_time(&self, now: Time) -> std::time::Instant {
        self.origin + Duration::from_nanos(now.0)
    }
}
