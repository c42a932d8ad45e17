//! One simulated node: its process, and the parts of the node that survive when the process exits.
//!
//! The process runs the production code. Job queues replace the worker threads that serve the Raft
//! driver. Each queued job also runs production code, in a single step at the simulated moment at
//! which the job completes.

pub(crate) mod disks;
pub(crate) mod engine;
pub(crate) mod forwarding;
pub(crate) mod host;
pub(crate) mod introductions;
pub(crate) mod lifecycle;
pub(crate) mod links;
pub(crate) mod service;
pub(crate) mod shutdown;
pub(crate) mod space;
pub(crate) mod tasks;
pub(crate) mod turns;
pub(crate) mod watching;
pub(crate) mod work;

use crate::clients::Reply;
use crate::environment::clock::Clock;
use crate::environment::disk::SimDisk;
use crate::environment::random::Random;
use crate::environment::schedule::{EPOCH_MS, Time};
use crate::settings::{CLUSTER, Settings};
use crate::workload::ClientRequest;
use crate::world::Event;
use crate::world::node::disks::{Disks, SimStorage};
use crate::world::node::engine::SimEngine;
use crate::world::node::forwarding::{Forwarding, Waiter};
use crate::world::node::host::SimHost;
use crate::world::node::service::SimServiceHost;
use crate::world::node::shutdown::Shutdown;
use crate::world::node::tasks::Tasks;
use crate::world::node::watching::Watches;
use parking_lot::Mutex;
use protocol::PeerSet;
use raft::{Entry, InstallSnapshot, LogIndex, LogPosition, MembershipChange, NodeId, RepairId, Role, Term};
use replica::cluster::linked_members::LinkedMembers;
use replica::cluster::members::Members;
use replica::cluster::removal::RefusalNote;
use replica::consensus::apply_worker::ApplyWorker;
use replica::consensus::driver::{
    ApplyJob, Driver, DriverConfig, Input, PersistJob, ReadWaiter, RestoredDisk, StateFacts,
};
use replica::consensus::log_worker::LogWorker;
use replica::disk::marker::{FIRST_START, InstallIntent, Marker};
use replica::disk::shutdown_note::ShutdownNote;
use replica::errors::error::StartError;
use replica::maintenance::audit::{KEY_FILE, OwnKey};
use replica::serving::service::Service;
use replica::startup::data_loss::{Loss, RepairMarker};
use replica::startup::incarnation::{self, Confirmations, Incarnations};
use replica::startup::peers::PeersNote;
use replica::startup::recovery::{Opened, recover};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use storage::format::STATE_FORMAT;
use storage::state::{Bootstrap, RunBounds, StateMachine};
use storage::wal::disk::Disk;
use storage::wal::{LogConfig, LogError, LogReader, LogStore, Preparation, PurgeStep, SegmentedLog};

/// A simulated node, with its disks, its clock and its running process, if any. Nodes are indexed
/// from zero, and the [`NodeId`] is the index plus one.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) disks: Disks,
    pub(crate) presence: Presence,
    /// The operator has set `joining = true`, because the node has lost data and believes that it
    /// is the only voter.
    pub(crate) configured_to_join: bool,
    /// The newest format that the node's version supports.
    pub(crate) format_max: u32,
    /// The free space, while another program has filled most of its volume.
    pub(crate) free_bytes: Option<u64>,
    /// The damage to its disk.
    pub(crate) damage: Damage,
    /// The generation of the node's process, which is the number of starts so far.
    pub(crate) generation: u64,
    /// The incarnation ID that the node presented in each generation.
    pub(crate) incarnations: BTreeMap<u64, Option<u64>>,
    pub(crate) process: Option<Process>,
    pub(crate) clock: Clock,
    pub(crate) drift: i64,
    /// The error of its wall clock, in milliseconds.
    pub(crate) wall_offset_ms: i64,
    /// The process is paused until this time.
    pub(crate) paused_until: Option<Time>,
    /// Events that arrived during the pause.
    pub(crate) deferred: Vec<Event>,
    /// All work takes this many times longer.
    pub(crate) slowness: u32,
    /// The disk blocks all requests until this time.
    pub(crate) stalled_until: Time,
    /// No job of the state machine ends before this time.
    pub(crate) state_stalled_until: Time,
    /// The greatest index that any of its processes applied.
    pub(crate) applied_ever: LogIndex,
    /// The peers whose refusals the node must remember.
    pub(crate) refused_by: BTreeSet<NodeId>,
}

/// Whether a machine runs the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The node has never run.
    Spare,
    /// The node is running, or is down and will run again.
    Active,
    /// The node was removed from the cluster, has learned of it, and never runs again.
    Removed,
}

/// The damage to a node's disk, as the simulator knows it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Damage {
    /// The node may have lost its vote or acknowledged entries, and is not repaired yet.
    pub(crate) lost: bool,
    /// Damage is hidden or about to happen, so the process may exit at any moment, and a start may
    /// fail.
    pub(crate) hidden: bool,
    /// A flush falsely reported success. Its data is lost at the next power cut.
    pub(crate) forgotten: bool,
    /// The power failed, and the node has not started since: its high-water mark is a lower bound.
    pub(crate) lost_power: bool,
    /// The node has lost its disk, and has not noticed because it was provisioned again.
    pub(crate) reinstalled: bool,
    /// The disk is full.
    pub(crate) full: bool,
    /// A scan of its whole state reads other bytes than on the other nodes.
    pub(crate) is_diverged: bool,
    /// The log was deleted while the node was running.
    pub(crate) is_deleted: bool,
    /// The term in which the disk was reverted to an earlier copy, until the node knows that.
    pub(crate) reverted_in: Option<Term>,
}

/// A running process.
pub(crate) struct Process {
    pub(crate) driver: Driver<SimHost>,
    pub(crate) host: SimHost,
    pub(crate) inbox: VecDeque<Input>,
    /// When the driver runs next, and the number of that event.
    pub(crate) turn: Option<Time>,
    pub(crate) turn_number: u64,
    pub(crate) log: LogWorker<SegmentedLog>,
    pub(crate) log_reader: LogReader,
    pub(crate) log_jobs: VecDeque<LogJob>,
    pub(crate) log_work: Option<LogWork>,
    /// The terms of the entries in the log on disk, and of the entry before them, as far as known.
    pub(crate) log_terms: BTreeMap<LogIndex, Term>,
    pub(crate) machine: StateMachine<SimEngine>,
    pub(crate) apply: ApplyWorker,
    pub(crate) state_jobs: VecDeque<StateJob>,
    pub(crate) state_busy: bool,
    pub(crate) flushed: LogIndex,
    pub(crate) intent: InstallIntent,
    /// A complete snapshot that waits to be installed.
    pub(crate) received: Option<SimEngine>,
    /// The number of snapshot requests, and the ID of the request in progress.
    pub(crate) fetches: u64,
    pub(crate) fetching: Option<u64>,
    /// Clients' unanswered requests, by ID.
    pub(crate) requests: BTreeMap<u64, Pending>,
    pub(crate) request_number: u64,
    pub(crate) answers: Outbox<(u64, Reply)>,
    /// Reads in progress on a read thread. They may see the state between writing a batch and
    /// publishing it.
    pub(crate) reading: Vec<ReadWaiter>,
    pub(crate) service: Arc<Service<SimServiceHost>>,
    pub(crate) tasks: Tasks,
    /// The room on its own disk and on the disks of the other voters, as the driver knows them.
    pub(crate) disk_rooms: [Option<u64>; 2],
    pub(crate) is_short_of_space: bool,
    pub(crate) forwarding: Forwarding,
    pub(crate) shutdown: Option<Shutdown>,
    pub(crate) role: Role,
    pub(crate) repair: RepairMarker,
    pub(crate) peers: PeersNote,
    pub(crate) incarnations: Incarnations,
    /// For each peer, the first incarnation that this process has accepted.
    pub(crate) accepted_incarnations: BTreeMap<NodeId, u64>,
    pub(crate) confirmations: Option<Confirmations>,
    /// A membership change that an operator waits for.
    pub(crate) change_asked: Option<MembershipChange>,
    /// For each peer, the generation of its process that last connected.
    pub(crate) connected: BTreeMap<NodeId, u64>,
    /// The watchers.
    pub(crate) watches: Watches,
    pub(crate) linked: LinkedMembers,
    /// The latest result of `linked`.
    pub(crate) links: PeerSet,
    pub(crate) refusal: RefusalNote,
}

/// A client's request at a node.
pub(crate) struct Pending {
    pub(crate) client: usize,
    pub(crate) attempt: u64,
    pub(crate) ask: ClientRequest,
    /// Set if the response goes to a member that forwards the request, which may be this node.
    pub(crate) forwarder: Option<Waiter>,
}

/// A queue for callbacks' results.
pub(crate) struct Outbox<T>(Arc<Mutex<Vec<T>>>);

impl<T> Clone for Outbox<T> {
    fn clone(&self) -> Outbox<T> {
        Outbox(self.0.clone())
    }
}

impl<T> Default for Outbox<T> {
    fn default() -> Outbox<T> {
        Outbox(Arc::default())
    }
}

impl<T> Outbox<T> {
    pub(crate) fn put(&self, item: T) {
        self.0.lock().push(item);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(crate) fn take(&self) -> Vec<T> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// Work for a server's log thread.
pub(crate) enum LogJob {
    Persist(PersistJob),
    Compact(LogPosition),
    Purge(PurgeStep),
    Install(InstallSnapshot),
}

/// The log work in progress.
pub(crate) enum LogWork {
    Write(Vec<PersistJob>),
    Compact(LogPosition),
    Purge(PurgeStep),
    Install(InstallSnapshot),
}

/// Work for a server's apply thread.
pub(crate) enum StateJob {
    Apply(ApplyJob),
    Install(InstallSnapshot),
}

/// The findings of a start.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Found {
    pub(crate) torn_tail: bool,
    pub(crate) unfinished_install: bool,
    pub(crate) log_last: LogIndex,
    pub(crate) applied: LogIndex,
    /// The node is under repair.
    pub(crate) under_repair: bool,
    /// The loss that this start found.
    pub(crate) lost: Option<Loss>,
}

/// Memory limits for applying entries. Every second node gets very small limits, so that it often
/// writes history early and reads values again.
pub(crate) fn run_bounds(id: NodeId) -> RunBounds {
    if id.0.is_multiple_of(2) {
        RunBounds { held_bytes_max: 0, history_bytes_max: 300, kept_bytes_max: 200 }
    } else {
        RunBounds::default()
    }
}

pub(crate) fn index_of(id: NodeId) -> usize {
    usize::try_from(id.0).expect("few nodes").checked_sub(1).expect("nodes are numbered from 1")
}

impl Node {
    pub(crate) fn new(index: usize, founders: usize, random: &mut Random) -> Node {
        let (log, data) = (SimDisk::new(random.next()), SimDisk::new(random.next()));
        if index < founders {
            let provisioned =
                data.create(FIRST_START).and_then(|file| file.sync()).and_then(|()| data.sync_directory());
            provisioned.expect("a new disk works");
        }
        Node {
            id: NodeId(index as u64 + 1),
            disks: Disks {
                log,
                data,
                engine: SimEngine::new(),
                has_log_directory: false,
                has_state: false,
                has_configuration: false,
            },
            presence: if index < founders { Presence::Active } else { Presence::Spare },
            configured_to_join: false,
            format_max: STATE_FORMAT,
            free_bytes: None,
            // An empty directory without the marker of a new node counts as lost.
            damage: Damage { lost: index >= founders, ..Damage::default() },
            generation: 0,
            incarnations: BTreeMap::new(),
            process: None,
            clock: Clock::new(Time::START, 0),
            drift: 0,
            wall_offset_ms: 0,
            paused_until: None,
            deferred: Vec::new(),
            slowness: 1,
            stalled_until: Time::START,
            state_stalled_until: Time::START,
            applied_ever: LogIndex::ZERO,
            refused_by: BTreeSet::new(),
        }
    }

    /// Starts the process: the production recovery, then the driver.
    pub(crate) fn start(
        &mut self,
        now: Time,
        settings: &Settings,
        bootstrap: incarnation::Bootstrap,
        seed: u64,
    ) -> Result<Found, StartError> {
        assert!(self.process.is_none(), "node {} runs already", self.id);
        let provisioned = settings.provisioned(self.id, self.configured_to_join);
        let node_storage = SimStorage {
            format_max: self.format_max,
            run_bounds: run_bounds(self.id),
            log_config: LogConfig {
                segment_bytes: settings.segment_bytes,
                record_bytes_max: settings.record_bytes_max,
                recycled_segments_max: settings.recycled_segments_max,
                preparation: Preparation::Inline,
                ..LogConfig::default()
            },
            bootstrap: Bootstrap { cluster: CLUSTER.to_owned(), membership: provisioned.membership.clone() },
            disks: RefCell::new(&mut self.disks),
            set_aside: Cell::new(None),
            torn_tail: Cell::new(false),
        };
        let intent = InstallIntent::new(Arc::new(node_storage.disks.borrow().data.clone()));
        let unfinished_install = matches!(intent.unfinished(), Ok(Some(_)));
        let mut numbers = Random::new(seed);
        let opened = recover(&node_storage, &provisioned, bootstrap, &mut || RepairId(numbers.next()))?;
        let (lost, torn_tail) = (node_storage.set_aside.get(), node_storage.torn_tail.get());
        let Opened { log, state: mut machine, restored, intent, repair, peers } = opened;
        machine.set_thresholds(settings.thresholds);
        let found = Found {
            torn_tail,
            unfinished_install,
            log_last: restored.log_last,
            applied: restored.applied,
            under_repair: restored.repair.is_some(),
            lost,
        };
        let data: Arc<dyn Disk> = Arc::new(self.disks.data.clone());
        let unusable = |source| StartError::Directory { path: "/simulated".into(), source };
        let has_gone_back = ShutdownNote::new(data.clone()).take(&restored).map_err(unusable)?;
        let incarnations = Incarnations::open(data.clone(), &restored).map_err(unusable)?;
        let confirmations = incarnations.confirmations(self.id, &restored);
        self.incarnations.insert(self.generation, incarnations.own());
        let key = Arc::new(open_key(data.clone(), found.under_repair, numbers).map_err(unusable)?);
        let refusal = RefusalNote::open(data).map_err(unusable)?;
        let members = Members::new(self.id, provisioned.directory.clone(), &restored.membership, Vec::new());
        let links = members.view().peers.clone();
        let service = SimServiceHost::open(now, members, &machine, key.clone(), has_gone_back, settings);
        self.clock = Clock::new(now, self.drift);
        let local = self.clock.read(now);
        let host = SimHost::new(repair.clone(), key);
        let config = raft::Config { id: self.id, ..settings.raft };
        let facts = StateFacts::of(&machine);
        let on_disk = RestoredDisk { applied: restored.applied, log_bytes: log.bytes(), facts };
        let core = raft::Node::new(config, restored, local, seed);
        let log_terms = terms_of(&core);
        let driver_config = DriverConfig {
            log_retained_bytes: settings.log_retained_bytes,
            election_timeout: settings.raft.election_timeout,
            format_max: self.format_max,
            founding: provisioned.directory,
            space: settings.space,
            // This value differs in each generation.
            first_timestamp: seed.rotate_left(32),
            sizes: settings.driver_sizes,
        };
        let log_reader = log.reader();
        self.process = Some(Process {
            driver: Driver::new(core, host.clone(), driver_config, on_disk, local).with_settings(
                local,
                settings.in_file(),
                machine.settings().clone(),
            ),
            host,
            inbox: VecDeque::new(),
            turn: None,
            turn_number: 0,
            log: LogWorker::new(log),
            apply: ApplyWorker::new(log_reader.clone()).reading_up_to(settings.driver_sizes.entry_bytes_max),
            log_reader,
            log_jobs: VecDeque::new(),
            log_work: None,
            log_terms,
            machine,
            state_jobs: VecDeque::new(),
            state_busy: false,
            flushed: found.applied,
            intent,
            received: None,
            fetches: 0,
            fetching: None,
            requests: BTreeMap::new(),
            request_number: 0,
            answers: Outbox::default(),
            reading: Vec::new(),
            forwarding: Forwarding::default(),
            shutdown: None,
            role: Role::Follower,
            repair,
            peers,
            incarnations,
            accepted_incarnations: BTreeMap::new(),
            confirmations,
            change_asked: None,
            connected: BTreeMap::new(),
            service,
            tasks: Tasks::default(),
            disk_rooms: [None; 2],
            is_short_of_space: false,
            watches: Watches::default(),
            linked: LinkedMembers::new(links.clone()),
            links,
            refusal,
        });
        Ok(found)
    }

    pub(crate) fn wall_clock_ms(&self, now: Time) -> u64 {
        (EPOCH_MS + protocol::kv::milliseconds(now.since(Time::START))).saturating_add_signed(self.wall_offset_ms)
    }

    pub(crate) fn leads(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.driver.core().status().role == Role::Leader)
    }
}

/// Opens the signing key. Its seed is a text, so that a marker can store it.
fn open_key(data: Arc<dyn Disk>, is_under_repair: bool, mut random: Random) -> std::io::Result<OwnKey> {
    let file = Marker::new(data.clone(), KEY_FILE);
    let create_seed = Box::new(move || {
        let seed = format!("{:032x}", random.next());
        file.write(&seed).map(|()| seed.as_bytes().try_into().expect("a seed has 32 bytes"))
    });
    OwnKey::open(CLUSTER, data, is_under_repair, create_seed)
}

/// The terms of the entries in a node's log at its start.
fn terms_of(core: &raft::Node) -> BTreeMap<LogIndex, Term> {
    let (log, last) = (core.log(), core.status().log_last);
    let indexes = (log.first_index().previous().0..=last.0).map(LogIndex);
    indexes.filter_map(|index| Some((index, log.term(index)?))).collect()
}

impl Process {
    /// Keeps a request until it is answered. Returns its ID.
    pub(crate) fn register(&mut self, pending: Pending) -> u64 {
        self.request_number += 1;
        self.requests.insert(self.request_number, pending);
        self.request_number
    }

    /// Records that entries were written to the log. Returns the position before them, if known,
    /// and whether they replaced others.
    pub(crate) fn note_written(&mut self, entries: &[Entry]) -> (Option<LogPosition>, bool) {
        let first = entries[0].index;
        let replaces = !self.log_terms.split_off(&first).is_empty();
        let before = first.previous();
        let previous = self.log_terms.get(&before).map(|term| LogPosition { term: *term, index: before });
        self.log_terms.extend(entries.iter().map(|entry| (entry.index, entry.term)));
        (previous, replaces)
    }

    /// Records that a snapshot has replaced the log.
    pub(crate) fn note_installed(&mut self, install: &InstallSnapshot) {
        if !install.keep_suffix {
            self.log_terms.clear();
        }
        self.log_terms.insert(install.position.index, install.position.term);
    }

    /// Takes the next work for the log: all waiting writes together, or one other job.
    pub(crate) fn take_log_work(&mut self) -> Option<&LogWork> {
        assert!(self.log_work.is_none(), "the log does one thing at a time");
        let work = match self.log_jobs.pop_front()? {
            LogJob::Compact(position) => LogWork::Compact(position),
            LogJob::Purge(step) => LogWork::Purge(step),
            LogJob::Install(install) => LogWork::Install(install),
            LogJob::Persist(first) => {
                let mut gathered = vec![first];
                while let Some(LogJob::Persist(_)) = self.log_jobs.front() {
                    if let Some(LogJob::Persist(job)) = self.log_jobs.pop_front() {
                        gathered.push(job);
                    }
                }
                LogWork::Write(gathered)
            }
        };
        self.log_work = Some(work);
        self.log_work.as_ref()
    }

    /// Does the work, as the log thread does.
    pub(crate) fn do_log_work(&mut self, work: LogWork) -> Result<Input, LogError> {
        match work {
            LogWork::Write(mut gathered) => self.log.write(&mut gathered),
            LogWork::Compact(position) => self.log.compact(position),
            LogWork::Purge(step) => self.log.purge(step),
            LogWork::Install(install) => {
                let input = self.log.start_after(install)?;
                // If the marker stays, the next start removes it.
                let _ = self.intent.finish();
                Ok(input)
            }
        }
    }
}
