//! Counts the message delays and the syncs that each operation waits for in a healthy cluster
//! (`docs/decisions/0045-one-round-trip.md`).
//!
//! A message takes much longer than a sync, and a sync much longer than everything else, so the latency of an
//! operation shows both numbers. The clients are beside their nodes.

use super::{Event, FaultEnd, World};
use crate::environment::network::NetworkSettings;
use crate::environment::random::Random;
use crate::faults::FaultPlan;
use crate::settings::Settings;
use crate::workload::LIMITS;
use parking_lot::Mutex;
use protocol::proto::client as wire;
use protocol::sharing::{Reservation, Source};
use protocol::{Request, Response};
use raft::{NodeId, Role};
use replica::consensus::driver::{DriverSizes, SpaceLimits};
use replica::gate::{Api, Caller, Gate, Principal};
use replica::serving::refusal::Refusal;
use replica::serving::service::{Answer, Interest};
use std::sync::Arc;
use std::time::Duration;
use storage::format::STATE_FORMAT;

const DELAY: Duration = Duration::from_millis(50);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);
const SYNC: Duration = Duration::from_millis(12);
/// The cluster's own writes can get in the way of an operation, so the median of this many counts.
const SAMPLES: usize = 5;

#[derive(Debug, PartialEq, Eq)]
struct Waits {
    /// A round trip has two.
    delays: u128,
    syncs: u128,
}

#[derive(Clone, Default)]
struct Pending(Arc<Mutex<Option<Response>>>);

impl Answer for Pending {
    fn respond(self, outcome: Result<Response, Refusal>, _memory: Option<Reservation>) {
        *self.0.lock() = Some(outcome.unwrap_or_else(Response::from));
    }

    fn source(&self) -> Option<Arc<Source>> {
        None
    }

    fn interest(&self) -> Interest {
        Arc::new(|| true)
    }
}

/// Returns a cluster without faults or clients, which has not begun yet.
pub(super) fn quiet(founders: usize) -> World {
    let mut random = Random::new(1);
    let settings = Settings {
        founders,
        spares: 0,
        clients: 0,
        watchers: 0,
        raft: raft::Config {
            election_timeout: ELECTION_TIMEOUT,
            heartbeat_interval: DELAY,
            ..raft::Config::new(NodeId(1))
        },
        space: SpaceLimits::default(),
        begins_guarded: false,
        administers: false,
        migrates: false,
        undoes: false,
        wall_clock_error_ms: 0,
        gets_per_shortage: None,
        limits: LIMITS,
        driver_sizes: DriverSizes::default(),
        flush_time: (SYNC, SYNC),
        network: NetworkSettings {
            loss: 0,
            duplicates: 0,
            late: 0,
            late_max: Duration::ZERO,
            delay: (DELAY, DELAY),
            encoded: true,
        },
        faults: FaultPlan::default(),
        ..Settings::draw(&mut random)
    };
    World::new(settings, random, None)
}

/// Returns a running cluster, its leader and a follower.
fn healthy(founders: usize) -> (World, usize, usize) {
    let mut world = quiet(founders);
    world.begin();
    world.run_until(|world| world.checks.model().format == STATE_FORMAT && world.agrees());
    world.pass(ELECTION_TIMEOUT);
    let leads = |node: &usize| world.nodes[*node].process.as_ref().is_some_and(|it| it.role == Role::Leader);
    let leader = (0..founders).find(leads).expect("the format was raised");
    (world, leader, (leader + 1) % founders)
}

impl World {
    pub(super) fn run_until(&mut self, is_done: impl Fn(&World) -> bool) {
        let deadline = self.schedule.now() + Duration::from_secs(60);
        while !is_done(self) {
            assert!(self.schedule.now() < deadline, "nothing happens:\n{}", self.describe());
            let due = self.schedule.go_on().expect("something is always due");
            self.handle_event(due);
        }
    }

    pub(super) fn pass(&mut self, time: Duration) {
        let end = self.schedule.now() + time;
        // This event has no effect, but keeps the time from passing the end.
        self.schedule.at(end, Event::FaultEnd(FaultEnd::Links(Vec::new())));
        self.run_until(|world| world.schedule.now() >= end);
    }

    fn submit(&mut self, node: usize, api: Api, request: Request) -> Pending {
        self.read_clocks(node);
        let source = Some(Arc::new(Source::new(None, None).with_forwarding(true)));
        let caller = Caller { source, ..Caller::new(Principal::User("ann".into()), api) };
        let pending = Pending::default();
        let service = self.nodes[node].process.as_ref().expect("no node fails").service.clone();
        Gate::new(service).call(&caller, request, pending.clone());
        self.forward_answers(node);
        pending
    }

    pub(super) fn call(&mut self, node: usize, api: Api, request: Request) -> Response {
        let Pending(response) = self.submit(node, api, request);
        self.run_until(|_| response.lock().is_some());
        let response = response.lock().take().expect("it has just arrived");
        assert!(!matches!(response, Response::Error(_)), "{response:?}");
        response
    }

    fn revision_at(&self, node: usize) -> u64 {
        self.nodes[node].process.as_ref().expect("no node fails").machine.revision()
    }

    /// Runs an operation several times, after `disturb` has had a head start of half a message delay.
    fn waits_beside(&mut self, disturb: impl Fn(&mut World), mut operate: impl FnMut(&mut World)) -> Waits {
        let mut sample = || {
            self.pass(Duration::from_millis(1_234));
            disturb(self);
            self.pass(DELAY / 2);
            let began = self.schedule.now();
            operate(self);
            self.schedule.now().since(began)
        };
        let mut latencies: [Duration; SAMPLES] = std::array::from_fn(|_| sample());
        latencies.sort_unstable();
        let latency = latencies[SAMPLES / 2].as_micros();
        Waits { delays: latency / DELAY.as_micros(), syncs: latency % DELAY.as_micros() / SYNC.as_micros() }
    }

    /// Returns the waits of a request while an equal one is in progress at every node.
    fn waits_of(&mut self, node: usize, api: Api, request: &Request) -> Waits {
        let disturb = |world: &mut World| {
            (0..world.nodes.len()).for_each(|node| drop(world.submit(node, api, request.clone())));
        };
        self.waits_beside(disturb, |world| drop(world.call(node, api, request.clone())))
    }
}

fn get() -> Request {
    Request::Get(wire::GetRequest { key: "k".into(), ..wire::GetRequest::default() })
}

fn put(session: Option<wire::SessionCall>) -> Request {
    Request::Put(wire::PutRequest { key: "k".into(), value: "v".into(), session, ..wire::PutRequest::default() })
}

#[test]
fn with_three_voters_a_read_takes_one_round_trip_at_every_member() {
    let (mut world, leader, follower) = healthy(3);
    for node in [leader, follower] {
        assert_eq!(world.waits_of(node, Api::Grpc, &get()), Waits { delays: 2, syncs: 0 });
    }
}

#[test]
fn with_three_voters_a_write_takes_one_round_trip_and_one_sync_at_every_member() {
    let (mut world, leader, follower) = healthy(3);
    let grant = wire::LeaseGrantRequest { ttl_ms: 3_600_000, ..wire::LeaseGrantRequest::default() };
    let Response::LeaseGrant(lease) = world.call(leader, Api::Grpc, Request::LeaseGrant(grant)) else { panic!() };
    let renewal = Request::LeaseKeepAlive(wire::LeaseKeepAliveRequest { id: lease.id });
    for node in [leader, follower] {
        for api in [Api::Grpc, Api::Http, Api::Native] {
            for request in [put(None), renewal.clone()] {
                let waits = world.waits_beside(|_| {}, |world| drop(world.call(node, api, request.clone())));
                assert_eq!(waits, Waits { delays: 2, syncs: 1 }, "{api:?}: {request:?}");
            }
        }
    }
}

#[test]
fn a_session_opens_and_writes_as_quickly_through_a_follower() {
    let (mut world, _, follower) = healthy(3);
    let open_and_write = |world: &mut World| {
        let open = Request::SessionOpen(wire::SessionOpenRequest { ttl_ms: 0 });
        let Response::SessionOpen(reply) = world.call(follower, Api::Native, open) else { panic!() };
        let call = wire::SessionCall { session: reply.session, sequence: 1, oldest: 1 };
        world.call(follower, Api::Native, put(Some(call)));
    };
    assert_eq!(world.waits_beside(|_| {}, open_and_write), Waits { delays: 4, syncs: 2 });
}

#[test]
fn a_follower_applies_a_write_of_the_leader_half_a_round_trip_and_one_sync_later() {
    let (mut world, leader, follower) = healthy(3);
    let write = |world: &mut World| {
        let before = world.revision_at(follower);
        world.submit(leader, Api::Grpc, put(None));
        world.run_until(|world| world.revision_at(follower) > before);
    };
    assert_eq!(world.waits_beside(|_| {}, write), Waits { delays: 1, syncs: 1 });
}

/// The holder deletes its key. The next contender then checks that no older key is left, and that its own still exists.
#[test]
fn a_lock_is_handed_over_at_a_follower_in_three_round_trips_and_one_sync() {
    let (mut world, _, follower) = healthy(3);
    let range = Some(wire::KeyRange { start: "k".into(), end: Some("k\0".into()) });
    let delete = Request::Delete(wire::DeleteRequest { range, ..wire::DeleteRequest::default() });
    let hand_over = |world: &mut World| {
        for request in [delete.clone(), get(), get()] {
            world.call(follower, Api::Grpc, request);
        }
    };
    assert_eq!(world.waits_beside(|_| {}, hand_over), Waits { delays: 6, syncs: 1 });
}

#[test]
fn with_five_voters_a_follower_needs_two_round_trips_and_no_more() {
    let (mut world, leader, follower) = healthy(5);
    assert_eq!(world.waits_of(leader, Api::Grpc, &get()), Waits { delays: 2, syncs: 0 });
    assert_eq!(world.waits_of(follower, Api::Grpc, &get()), Waits { delays: 4, syncs: 0 });
    assert_eq!(world.waits_of(follower, Api::Grpc, &put(None)), Waits { delays: 4, syncs: 1 });
    // A later entry is in flight when the write is committed.
    let write = |world: &mut World| {
        let Pending(response) = world.submit(follower, Api::Grpc, put(None));
        world.pass(DELAY / 2);
        world.submit(follower, Api::Grpc, put(None));
        world.run_until(|_| response.lock().is_some());
    };
    assert_eq!(world.waits_beside(|_| {}, write), Waits { delays: 4, syncs: 1 });
}
