//! Runs a cluster from beginning to end: the event loop, and the phases of a run.
//!
//! ```text
//!   checks.rs           reports events to the checkers
//!   serving.rs          runs the clients' attempts and handles the responses
//!   watchers.rs         clients that watch
//!   administrator/      alarms, revocations, and migrations from a model of etcd
//!   maintenance/        auditing, credentials, and the promotion of learners
//!   pods.rs             nodes that decide whether to create or join the cluster
//!   node/
//!     turns.rs          runs a driver and executes its requests
//!     host.rs           records the driver's requests
//!     work.rs           log, state machine and snapshot jobs, which take simulated time
//!     disks.rs          a node's disks
//!     engine.rs         a node's in-memory storage engine
//!     lifecycle.rs      starts, crashes and pauses
//!     shutdown.rs       graceful shutdowns
//!     service.rs        the service for client requests
//!     forwarding.rs     forwards writes to the leader
//!     space.rs          samples the size of the state and drops old revisions
//!     watching.rs       the streams of watches
//!     tasks.rs          runs the `async` functions of the production code
//!     introductions.rs  incarnations and reinstalled nodes
//!     links.rs          links to peers, and their reports of a removal
//!   disruptions/
//!     injection.rs      injects faults
//!     damage.rs         disks that lose data
//!     divergence.rs     states that differ, and their comparison
//!     operator.rs       membership changes
//!     settings.rs       changes of settings and leader priorities
//!     sickness.rs       disks and links that half work
//!     upgrade.rs        rolling upgrades and downgrades
//! ```
//!
//! A run has these phases:
//!
//! - *Faulty*: faults start and end according to the plan, until the clients have completed enough
//!   operations. Under some plans the clients make almost no progress. The faults then end early,
//!   and the clients complete the remaining operations in the *calm* phase.
//! - *Progress*: the faults of a majority of the nodes are healed, and the other nodes are cut off.
//!   A write must be acknowledged within a time limit.
//! - *Agreement*: everything is healed, and the clients finish their operations. All nodes must
//!   reach the same state within a time limit.
//! - *Sickness*, in some runs: one disk or link half works, and the cluster must get around it.

pub(crate) mod administrator;
pub(crate) mod checks;
pub(crate) mod disruptions;
mod gate;
pub(crate) mod maintenance;
#[cfg(test)]
mod new_cluster;
pub(crate) mod node;
mod pods;
#[cfg(test)]
mod round_trips;
pub(crate) mod serving;
pub(crate) mod watchers;

use crate::check::OperationId;
use crate::clients::{Client, Reply};
use crate::counters::Counters;
use crate::environment::network::Network;
use crate::environment::random::Random;
use crate::environment::schedule::{Schedule, Time};
use crate::faults::FaultKind;
use crate::settings::Settings;
use crate::trace::{Sink, Trace};
use crate::world::administrator::Administrator;
use crate::world::checks::Checks;
use crate::world::disruptions::sickness::Episode;
use crate::world::node::engine::SimEngine;
use crate::world::node::forwarding::{Attempted, Waiter};
use crate::world::node::tasks::Effect;
use crate::world::node::{Node, Pending, index_of};
use crate::world::watchers::{AtWatcher, Watcher};
use bytes::Bytes;
use client::routing::policy::Failure;
use protocol::proto::client as wire;
use protocol::proto::operations::LogPlace;
use raft::{FetchSnapshot, Load, Message};
use replica::consensus::driver::{Input, ReadWaiter};
use replica::startup::incarnation::Bootstrap;
use std::collections::BTreeMap;
use std::time::Duration;

/// Faults end after this time, even if the clients have not done enough operations. Under some
/// plans the clients make almost no progress.
const FAULTY_BOUND: Duration = Duration::from_secs(600);
/// A healed majority must acknowledge a write within this time.
const PROGRESS_BOUND: Duration = Duration::from_secs(30);
/// A healed cluster must reach one state within this time.
const AGREEMENT_BOUND: Duration = Duration::from_secs(60);
/// The time for one round trip with a write to the log, on the slowest network and disk.
const APPEND_TIME_MAX: Duration = Duration::from_millis(100);
/// How often the run checks whether a phase is over.
const PHASE_INTERVAL: Duration = Duration::from_millis(50);
/// A run that takes longer than this is considered stuck.
const RUN_BOUND: Duration = Duration::from_secs(1200);

/// The results of a run.
#[derive(Debug, Clone)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// Simulated time.
    pub simulated: Duration,
    /// The number of client operations that got a response. All of them were verified.
    pub operations: u64,
    /// The number of events.
    pub events: u64,
    /// The number of times that each counted event happened.
    pub counters: Counters,
    /// The hash of the trace.
    pub trace_hash: u64,
}

/// A scheduled event.
pub(crate) enum Event {
    /// An event at a node.
    Node { node: usize, what: AtNode },
    /// An event in one generation of a node's process. Later generations ignore it.
    Process { node: usize, generation: u64, what: InProcess },
    /// An event at a client.
    Client { client: usize, what: AtClient },
    /// An event at a watcher.
    Watcher { watcher: usize, what: AtWatcher },
    /// The administrator sends the next request.
    Administer,
    /// A fault of this kind begins.
    Fault(FaultKind),
    /// A fault ends.
    FaultEnd(FaultEnd),
    /// Checks whether a phase is over.
    Phase,
}

/// An event at a node, whichever generation of its process receives it.
pub(crate) enum AtNode {
    Start,
    Resume,
    /// A request or a reply of another node's task arrives.
    Run(Effect),
    /// A peer's message arrives. `from_generation` and `to_generation` identify the two processes
    /// at the time when it was sent.
    Deliver {
        from: usize,
        from_generation: u64,
        to_generation: u64,
        message: WireMessage,
        vote: Option<Box<proof::SignedVote>>,
        late: bool,
    },
    /// A leader's notice arrives that the node has lost its log.
    LostLog {
        timestamp: u64,
    },
    /// A client's request arrives.
    ClientRequest {
        operation: OperationId,
        pending: Pending,
    },
    /// A request arrives from another member, which has connected to this generation of the node's
    /// process.
    Forwarded {
        generation: u64,
        pending: Pending,
    },
    /// A watcher opens a stream.
    Watch {
        watcher: usize,
        stream: u64,
        request: wire::WatchRequest,
    },
    /// A watcher closes its stream.
    Unwatch {
        watcher: usize,
        stream: u64,
    },
    /// A peer requests a snapshot.
    OpenSnapshot {
        peer: usize,
        peer_generation: u64,
        fetch: FetchSnapshot,
        number: u64,
    },
}

/// An event in one generation of a process.
pub(crate) enum InProcess {
    Turn {
        number: u64,
    },
    LogDone,
    StateDone,
    Loaded(Load),
    Serve(Vec<ReadWaiter>),
    Flush,
    Repaired,
    Space,
    Run(Effect),
    Input(Input),
    Attempted(Waiter, Box<Attempted>),
    Shutdown,
    /// Fetching a snapshot has taken too long.
    FetchTimedOut {
        number: u64,
    },
    /// A complete snapshot has arrived.
    SnapshotArrived {
        fetch: u64,
        from: usize,
        from_generation: u64,
        engine: SimEngine,
    },
}

/// An event at a client.
pub(crate) enum AtClient {
    /// The client begins its next operation.
    Begin,
    /// The client continues after a pause.
    Continue,
    /// An attempt has failed.
    Failed { attempt: u64, failure: Failure },
    /// The client has waited for a connection for a while, and also asks the other nodes for the
    /// leader.
    FindLeader { attempt: u64 },
    /// An attempt was answered.
    Answered { attempt: u64, node: usize, reply: Reply },
}

/// The end of a fault.
pub(crate) enum FaultEnd {
    Links(Vec<(usize, usize)>),
    ClientLinks(Vec<(usize, usize)>),
    Slow(usize),
    Full(usize),
    Crowded(usize),
    /// The process is killed, so that its next start checks the disk.
    Restart(usize),
    /// The disks are replaced by a copy that was made in this generation of the process.
    Revert {
        node: usize,
        generation: u64,
        copy: Box<node::disks::Disks>,
    },
    RemoveRevertedLog(usize),
}

/// A message in transit.
pub(crate) enum WireMessage {
    Value(Box<Message>),
    Encoded(Bytes),
    Replica(Box<protocol::proto::replica::ReplicaMessage>),
}

/// The phase of a run, which determines whether faults are injected and which progress is required.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Faulty,
    /// Faults have ended, and clients do the remaining operations.
    Calm,
    /// A majority has been healed since this time.
    Progress(Time),
    /// Everything has been healed since this time, and clients finish their operations.
    Agreement(Time),
    /// All nodes have agreed at this time, and an episode of sickness follows.
    Sickness(Time),
    Over,
}

/// The whole state of one run: the nodes, the clients, the network, the schedule and the checks.
pub(crate) struct World {
    pub(crate) settings: Settings,
    pub(crate) bootstrap: Bootstrap,
    /// Whether the nodes are the pods of a StatefulSet.
    pub(crate) has_pods: bool,
    /// Whether a leader has been asked to change the members.
    pub(crate) was_scaled: bool,
    /// The size of the tree that must be signed before the run ends.
    pub(crate) checkpoint_due: u64,
    pub(crate) random: Random,
    pub(crate) schedule: Schedule<Event>,
    pub(crate) network: Network,
    pub(crate) nodes: Vec<Node>,
    pub(crate) clients: Vec<Client>,
    pub(crate) watchers: Vec<Watcher>,
    pub(crate) administrator: Administrator,
    /// Each client's current operation, by its ID in the checks.
    pub(crate) operations: BTreeMap<usize, u64>,
    /// The number of answered operations.
    pub(crate) operations_done: u64,
    /// The latest invocation time of any acknowledged write.
    pub(crate) acknowledged_since: Option<Time>,
    /// Whether a write was rejected because the state was too large, and no put has succeeded
    /// since.
    pub(crate) is_over_quota: bool,
    /// The last entry that a continuous backup has received.
    pub(crate) backup_place: Option<LogPlace>,
    pub(crate) phase: Phase,
    pub(crate) episode: Option<Episode>,
    pub(crate) checks: Checks,
    pub(crate) counters: Counters,
    pub(crate) trace: Trace,
    /// For each client and node, the generation of the node's process to which the client is
    /// connected.
    pub(crate) connections: BTreeMap<(usize, usize), u64>,
}

/// Runs one seed.
///
/// # Panics
/// Panics if a check fails; see `checks`.
#[must_use]
pub fn run(seed: u64, sink: Option<Sink>) -> Report {
    let mut random = Random::new(seed);
    let mut world = World::new(Settings::draw(&mut random), random, sink);
    world.begin();
    let mut events = 0;
    while world.phase != Phase::Over {
        let due = world.schedule.go_on().expect("something is always due");
        events += 1;
        world.handle_event(due);
        let now = world.schedule.now();
        assert!(now < Time::START + RUN_BOUND, "the run does not end: {:?} at {now}", world.phase);
    }
    for node in &world.nodes {
        node.disks.log.statistics().count(&mut world.counters);
        node.disks.data.statistics().count(&mut world.counters);
    }
    world.checks.count(&mut world.counters);
    world.checks.check_times(&world.settings, &mut world.counters);
    Report {
        seed,
        simulated: world.schedule.now().since(Time::START),
        operations: world.checks.finish() as u64,
        events,
        trace_hash: world.trace.hash(),
        counters: world.counters,
    }
}

impl World {
    fn new(settings: Settings, mut random: Random, sink: Option<Sink>) -> World {
        let network = Network::new(settings.network.clone(), random.fork(), settings.nodes(), settings.clients);
        let is_unanimous = settings.founders > 1 && random.chance(250);
        let bootstrap = if is_unanimous { Bootstrap::Unanimous } else { Bootstrap::Marker };
        let mut nodes: Vec<Node> =
            (0..settings.nodes()).map(|index| Node::new(index, settings.founders, &mut random)).collect();
        // With a unanimous bootstrap, the nodes start under repair.
        nodes.iter_mut().for_each(|node| node.damage.lost |= is_unanimous);
        let origin = std::time::Instant::now();
        let clients = (0..settings.clients)
            .map(|number| {
                let users = settings.access.then_some(settings.clients);
                Client::new(number, settings.founders, settings.keys, users, random.fork(), origin)
            })
            .collect();
        let watchers = (0..settings.watchers).map(|_| Watcher::new(&settings, &mut random)).collect();
        World {
            watchers,
            administrator: Administrator::new(&settings, random.fork()),
            bootstrap,
            has_pods: is_unanimous && random.chance(600),
            was_scaled: false,
            checkpoint_due: 0,
            random,
            schedule: Schedule::new(),
            network,
            nodes,
            clients,
            operations: BTreeMap::new(),
            operations_done: 0,
            acknowledged_since: None,
            is_over_quota: false,
            backup_place: None,
            phase: Phase::Faulty,
            episode: None,
            checks: Checks::new(&settings),
            settings,
            counters: Counters::default(),
            trace: Trace::new(sink),
            connections: BTreeMap::new(),
        }
    }

    fn begin(&mut self) {
        let now = self.schedule.now();
        let settings = format!("{:?}", self.settings);
        self.trace.line(now, format_args!("{settings}"));
        self.install_versions();
        self.nodes[0].wall_offset_ms = self.settings.wall_clock_error_ms;
        for node in 0..self.nodes.len() {
            if self.settings.faults.is_on(FaultKind::ClockDrift) {
                self.counters.count("clock: drift");
                self.nodes[node].drift = i64::try_from(self.random.below(100_001)).expect("small") - 50_000;
            }
            self.schedule.after(
                self.random.duration(Duration::ZERO, Duration::from_millis(50)),
                Event::Node { node, what: AtNode::Start },
            );
        }
        for client in 0..self.clients.len() {
            let delay = self.random.duration(Duration::ZERO, Duration::from_secs(1));
            self.schedule.after(delay, Event::Client { client, what: AtClient::Begin });
        }
        self.begin_watches();
        if self.settings.administers {
            self.schedule.after(Duration::ZERO, Event::Administer);
        }
        for kind in self.settings.faults.kinds().to_vec() {
            self.counters.count(kind.counted_as());
            self.schedule_fault(kind);
        }
        self.schedule.after(PHASE_INTERVAL, Event::Phase);
    }

    fn handle_event(&mut self, due: Event) {
        match due {
            Event::Node { node, what } => self.at_node(node, what),
            Event::Process { node, generation, what } => self.in_process(node, generation, what),
            Event::Client { client, what } => self.at_client(client, what),
            Event::Watcher { watcher, what } => self.at_watcher(watcher, what),
            Event::Administer => self.administer(),
            Event::Fault(kind) => self.inject(kind),
            Event::FaultEnd(end) => self.end_fault(end),
            Event::Phase => self.check_phase(),
        }
    }

    /// Writes a line of the trace.
    pub(crate) fn trace_line(&mut self, line: std::fmt::Arguments<'_>) {
        let now = self.schedule.now();
        self.trace.line(now, line);
    }

    fn check_phase(&mut self) {
        let now = self.schedule.now();
        match self.phase {
            Phase::Faulty | Phase::Calm => {
                let enough = self.operations_done >= self.settings.operations;
                let is_busy = self.is_change_queued() || self.checks.model().restrictions.is_migrating();
                if enough && now >= Time::START + self.settings.duration && !is_busy {
                    self.heal_majority();
                    self.phase = Phase::Progress(now);
                } else if self.phase == Phase::Faulty && now >= Time::START + FAULTY_BOUND {
                    self.counters.count("client: too many faults to finish the workload");
                    self.end_faults();
                    self.update_client_endpoints();
                    self.phase = Phase::Calm;
                }
            }
            Phase::Progress(since) => {
                if self.acknowledged_since.is_some_and(|invoked| invoked >= since) {
                    self.heal_all();
                    self.checkpoint_due = self.tree_size_due();
                    self.phase = Phase::Agreement(now);
                } else {
                    let waited = now.since(since);
                    assert!(
                        waited <= PROGRESS_BOUND,
                        "no progress: a majority has been healed since {since}, but no write invoked since then was acknowledged by {now}\n{}",
                        self.describe()
                    );
                }
            }
            Phase::Agreement(since) => {
                let unfinished = self.unfinished();
                if unfinished.is_none() {
                    self.trace_line(format_args!("all nodes agree"));
                    self.phase = if self.may_fall_sick() && self.random.chance(500) {
                        Phase::Sickness(now)
                    } else {
                        Phase::Over
                    };
                } else {
                    assert!(
                        now.since(since) <= AGREEMENT_BOUND + self.replay_time(),
                        "no agreement: everything has been healed since {since}, but at {now} {}\n{}",
                        unfinished.unwrap_or_default(),
                        self.describe()
                    );
                }
            }
            Phase::Sickness(agreed) => {
                if self.advance_episode(agreed) {
                    self.phase = Phase::Over;
                }
            }
            Phase::Over => {}
        }
        self.schedule.after(PHASE_INTERVAL, Event::Phase);
    }

    /// Returns how long a node without data may need to receive the whole log. This matters only if
    /// few appends may be in flight. The result is capped, because a log may never stop growing.
    fn replay_time(&self) -> Duration {
        let processes = self.nodes.iter().filter_map(|node| node.process.as_ref());
        let entries = processes.map(|process| process.driver.core().status().commit.0).max().unwrap_or(0);
        let round_trips = entries / self.settings.raft.inflight_messages_max as u64;
        APPEND_TIME_MAX.saturating_mul(u32::try_from(round_trips).unwrap_or(u32::MAX)).min(AGREEMENT_BOUND)
    }

    /// Whether the clients still begin operations.
    pub(crate) fn has_clients(&self) -> bool {
        !matches!(self.phase, Phase::Agreement(_) | Phase::Sickness(_))
    }

    /// Returns what a healed cluster has not achieved yet.
    fn unfinished(&self) -> Option<&'static str> {
        let goals: [(&dyn Fn() -> bool, _); 9] = [
            (&|| self.agrees(), "the nodes still have different states"),
            (&|| self.watchers_have_all(), "a watcher still misses events"),
            (&|| self.are_ledgers_balanced(), "a watch still holds memory"),
            (&|| self.has_space(), "writes are still refused for disk space"),
            (&|| !self.must_find_divergence(), "a diverged node still runs"),
            (&|| self.is_audit_complete(), "a key or a checkpoint is still missing"),
            (&|| !self.awaits_promotion(), "a learner is still not promoted"),
            (&|| self.knows_removals(), "a node is still wrong about its removal"),
            (&|| self.is_leader_placed(), "a voter with a higher priority is still not the leader"),
        ];
        goals.into_iter().find(|(is_reached, _)| !is_reached()).map(|(_, failure)| failure)
    }

    /// Whether clients have finished, all members have the same state, and no repair or membership
    /// change is pending.
    fn agrees(&self) -> bool {
        let membership = self.checks.membership();
        let mut states = membership.members().map(|id| {
            let node = &self.nodes[index_of(id)];
            let process = node.process.as_ref()?;
            let status = process.driver.core().status();
            let applied = process.machine.applied();
            let settled = status.log_last == applied.index && status.commit == applied.index && status.repair.is_none();
            settled.then(|| (applied, process.machine.state_hash()))
        });
        let first = states.next().flatten();
        let in_between = membership.is_joint() || !membership.repairs().is_empty();
        self.operations.is_empty() && !in_between && first.is_some() && states.all(|state| state == first)
    }

    /// Describes the state of all nodes, for failure messages.
    fn describe(&self) -> String {
        let mut lines = Vec::new();
        for node in &self.nodes {
            let Some(process) = &node.process else {
                lines.push(format!(
                    "  node {}: {:?}, down, generation {}, {:?}",
                    node.id, node.presence, node.generation, node.damage
                ));
                continue;
            };
            let status = process.driver.core().status();
            lines.push(format!(
                "  node {}: {:?}, generation {}, {:?} in term {}, leader {:?}, vote {:?}, log {}..={}, durable {}, commit {}, applied {}, hash {:02x?}, paused until {:?}, log jobs {}, state jobs {}, installing {}, membership {:?}, repair {:?}, next turn {:?}, its deadline {:?} by its clock {:?}, links {:?}, {:?}",
                node.id,
                node.damage,
                node.generation,
                status.role,
                status.term,
                status.leader.map(|leader| leader.0),
                status.vote.map(|vote| vote.0),
                status.log_first,
                status.log_last,
                status.durable,
                status.commit,
                process.machine.applied(),
                &process.machine.state_hash()[..4],
                node.paused_until,
                process.log_jobs.len() + usize::from(process.log_work.is_some()),
                process.state_jobs.len() + usize::from(process.state_busy),
                status.installing_snapshot,
                status.membership,
                status.repair,
                process.turn,
                process.driver.next_deadline(),
                node.clock,
                process.links,
                process.service.host().reception.lock(),
            ));
        }
        lines.push(format!("  watchers: {}", self.describe_watchers()));
        lines.push(format!("  operations in progress: {:?}", self.operations));
        lines.join("\n")
    }
}
