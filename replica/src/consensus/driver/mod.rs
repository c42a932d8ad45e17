//! The driver owns a node's protocol state.
//!
//! It feeds events to the Raft core ([`raft::Node`]) and passes the resulting actions to a
//! [`Host`], which owns the threads, sockets and disks. The driver is synchronous, reads no clock
//! and does no I/O, so the simulator can run the same code.
//!
//! Writes are batched by draining the inbox. The caller passes all pending inputs
//! to [`Driver::handle`], then calls [`Driver::flush`], which proposes all collected writes as one
//! entry and requests one read index for all collected reads. More requests arrive while the log
//! thread is busy with an fdatasync, so batches grow with the load. Some batches also wait briefly
//! for further commands (`limits/batching.rs`).
//!
//! Invariants:
//! - A write's *waiter*, the callback that responds to the client, is called exactly once. Either
//!   the apply thread calls it with the result, or the driver calls it. The driver reports a
//!   rejection if the write certainly did not enter the log, and "outcome unknown" otherwise.
//! - Entries with waiters have ascending indexes. A new proposal replaces older proposals at the
//!   same or a higher index.
//! - At most one apply job is in progress, and each job starts where the previous job ended.
//! - A read is served only after its read index is applied.

mod audit;
mod expiry;
mod facts;
mod format;
mod freshness;
mod input;
mod jobs;
mod limits;
mod lost_logs;
mod membership;
mod time;
mod timestamp_echoes;
mod waiting;
mod writes;

pub use audit::{AuditEdit, AuditRefusal, AuditWaiter, RecordWaiter};
pub use facts::StateFacts;
pub use format::{FormatHolder, FormatPending};
pub use input::{Input, WriteRequest};
pub use jobs::{ApplyEntries, ApplyJob, EntryWaiters, PersistJob};
pub use limits::compaction::{SpaceLimits, SpaceSample};
pub use limits::cost_limits::Cost;
pub use membership::{
    ChangeBusy, ChangeRefusal, ChangeReport, ChangeRequest, ChangeWaiter, MemberEdit, NewMember, Quorum,
    TransferRefusal, TransferWaiter,
};
pub use waiting::{ReadRefusal, ReadWaiter, WriteOutcome, WriteRefusal, WriteWaiter};
pub use writes::forwarding::PendingWrites;

use crate::cluster::directory::MemberDirectory;
use audit::votes::Votes;
use bytes::Bytes;
use expiry::LeaseExpiry;
use format::Formats;
use freshness::{FreshnessTracker, LeaderCommit};
use limits::admission::Admission;
use limits::backlog::Backlogs;
use limits::batching::BatchTimer;
use limits::compaction::Space;
use limits::cost_limits::CostLimits;
use limits::log_retention::LogRetention;
use membership::MembershipChanges;
use protocol::internal::replica::{ReplicaMessage, replica_message};
use raft::{
    Actions, Changed, DropReason, Event, Instant, LogIndex, LogPosition, LogRange, Membership, Message, Node, NodeId,
    PeerProgress, RepairId, Role, Term,
};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use storage::internal::BatchEncoder;
use time::ClusterClock;
use timestamp_echoes::TimestampEchoes;
use writes::forwarding::{Incoming, Outgoing};

/// How long a write may wait on a node that lost leadership before its outcome is reported as
/// unknown.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the driver does its housekeeping when nothing else happens.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(500);

/// Performs the I/O that the driver requests. Only one method may block.
pub trait Host {
    /// Writes to the log, and reports with [`Input::Durable`]. Jobs must be written in order.
    fn persist(&mut self, job: PersistJob);
    /// Sends a message with its entries attached. If the host drops the message, it reports
    /// [`Input::Unreachable`].
    fn send(&mut self, to: NodeId, message: Message);
    /// Applies entries, calls their waiters, and reports with [`Input::Applied`]. Jobs must be
    /// applied in order.
    fn apply(&mut self, job: ApplyJob);
    /// Reads entries from disk; report with [`Input::Loaded`].
    fn load(&mut self, load: raft::Load);
    /// Serves reads whose index is applied.
    fn serve(&mut self, reads: Vec<ReadWaiter>);
    /// Fetches a snapshot; report with [`Input::SnapshotFetched`] or [`Input::SnapshotFailed`].
    fn fetch_snapshot(&mut self, fetch: raft::FetchSnapshot);
    /// Switches to the fetched snapshot after all jobs under way, then resets the log; report with
    /// [`Input::SnapshotInstalled`].
    fn install_snapshot(&mut self, install: raft::InstallSnapshot);
    /// Drops the log up to `position`; report with [`Input::Compacted`].
    fn compact(&mut self, position: LogPosition);
    /// Asks RocksDB to flush in the background, and reports the flushed index with
    /// [`Input::Flushed`].
    fn request_flush(&mut self);
    /// Called when the role, the term or the leader has changed.
    fn changed(&mut self, changed: Changed);
    /// Called when the commit index has advanced.
    fn committed(&mut self, index: LogIndex);
    /// Reports that the state includes everything that was committed at this instant.
    fn fresh(&mut self, at: Instant);
    /// The membership in effect, and the newest one known to be committed. Called when the driver
    /// is created and whenever either changes. The node keeps links to the members of both.
    fn membership(&mut self, effective: &Membership, committed: &Membership);
    /// Returns the wall clock time in milliseconds since 1970. It may be wrong and may jump. It
    /// only initializes the time of a cluster that has none yet.
    fn wall_clock_ms(&mut self) -> u64;
    /// Durably records that this node is repaired, and reports with [`Input::Repaired`].
    fn repaired(&mut self);
    /// Durably writes or removes the repair marker, and waits for the disk, because the node must not
    /// vote in the meantime. After a failure, the host returns false and stops the node.
    fn set_repair_marker(&mut self, repair: Option<RepairId>) -> bool;
    /// Fills in the cluster name and signs the vote, if this node has a signing key.
    fn sign_vote(&mut self, vote: proof::Vote) -> Option<proof::SignedVote>;
    /// Like [`send`](Host::send), with this node's signed vote, which reaches the peer's driver as
    /// [`Input::SignedVote`].
    fn send_signed(&mut self, to: NodeId, message: Message, signed_vote: Bytes);
    /// Sends [`Input::LostLog`] to a peer that has lost entries that it had acknowledged. The host may
    /// drop the notice, because it is repeated.
    fn report_lost_log(&mut self, peer: NodeId, timestamp: u64);
    /// Sends a message that reaches the peer's driver as [`Input::Replica`], unless it is lost. Returns
    /// false if it was certainly not sent.
    fn send_to_replica(&mut self, to: NodeId, message: ReplicaMessage) -> bool;
    /// Reports that a client of this follower waits until the follower knows that `index` is committed.
    fn awaited(&mut self, _follower: NodeId, _index: LogIndex) {}
}

/// Settings of the driver.
#[derive(Debug, Clone)]
pub struct DriverConfig {
    /// When the log on disk exceeds this size in bytes, its flushed part is dropped.
    pub log_retained_bytes: u64,
    /// The core's election timeout. A voter that has been silent for longer is not reachable.
    pub election_timeout: Duration,
    /// The newest format that this node supports: see `driver/format.rs`.
    pub format_max: u32,
    /// Names and addresses of the members, until the membership has its own.
    pub founding: MemberDirectory,
    /// Limits on history and on the size of the state.
    pub space: SpaceLimits,
    /// A random value for each run of the process: see `driver/timestamp_echoes.rs`.
    pub first_timestamp: u64,
}

/// The amounts that the driver handles at a time.
#[derive(Debug, Clone, Copy)]
pub struct DriverSizes {
    /// The size of one proposed entry. A single larger command still gets an entry of its own.
    pub entry_bytes_max: usize,
    /// The most entries in one apply job.
    pub apply_entries_max: u64,
    /// The age of a follower's unapplied entries from which the leader slows down.
    pub backlog_tolerated: Duration,
    /// How long a batch may wait for the commit of the previous entry: see `limits/batching.rs`.
    pub batch_wait_max: Duration,
    /// How much the core's cache keeps of the entries that no node is known to need.
    pub spare_cache_bytes: usize,
}

impl DriverSizes {
    /// Returns the sizes of a server. With the default sizes, which `compat` uses, every flush
    /// proposes its batch, and only the core's limit evicts entries.
    #[must_use]
    pub fn of_server() -> DriverSizes {
        DriverSizes { batch_wait_max: Duration::from_millis(2), spare_cache_bytes: 1 << 20, ..DriverSizes::default() }
    }
}

impl Default for DriverSizes {
    fn default() -> DriverSizes {
        DriverSizes {
            entry_bytes_max: 1 << 20,
            apply_entries_max: 4096,
            backlog_tolerated: Duration::from_millis(200),
            batch_wait_max: Duration::ZERO,
            spare_cache_bytes: usize::MAX,
        }
    }
}

/// The state of the disk at startup, apart from the values that the core restores.
#[derive(Debug, Clone, Copy)]
pub struct RestoredDisk {
    /// The state machine has durably applied everything up to this index.
    pub applied: LogIndex,
    /// Bytes of log on disk.
    pub log_bytes: u64,
    /// The driver's view of the state.
    pub facts: StateFacts,
}

/// Owns the Raft core of one node, batches its writes and reads, and passes its actions to the
/// host.
pub struct Driver<H> {
    node: Node,
    host: H,
    config: DriverConfig,
    sizes: DriverSizes,
    actions: Actions,
    batch: BatchEncoder,
    batch_timer: BatchTimer,
    batch_waiters: Vec<WriteWaiter>,
    /// See [`EntryWaiters::repeatable`].
    batch_repeatable: Vec<usize>,
    /// The cost of the batched commands, for admission control.
    batch_cost: Cost,
    /// How many values these commands may hold in memory when they are applied.
    batch_values_in_memory: u32,
    proposed: VecDeque<EntryWaiters>,
    batched_reads: Vec<ReadWaiter>,
    batched_lease_reads: Vec<ReadWaiter>,
    reads_awaiting_index: BTreeMap<u64, Vec<ReadWaiter>>,
    reads_awaiting_apply: BTreeMap<LogIndex, Vec<ReadWaiter>>,
    read_token: u64,
    apply_waiting: LogRange,
    apply_in_flight: bool,
    /// The cost of the writes with waiters in the current apply job.
    applying_cost: Cost,
    applied: LogIndex,
    flushed: LogIndex,
    log_bytes: u64,
    compacting: bool,
    retention: LogRetention,
    housekeeping_at: Instant,
    dropped_messages: u64,
    freshness: FreshnessTracker,
    timestamp_echoes: TimestampEchoes,
    membership_changes: MembershipChanges,
    formats: Formats,
    votes: Votes,
    space: Space,
    /// The facts of the state as of `applied`.
    facts: StateFacts,
    clock: ClusterClock,
    expiry: LeaseExpiry,
    admission: Admission,
    cost_limits: CostLimits,
    overload_logged_at: Option<Instant>,
    backlogs: Backlogs,
    outgoing: Outgoing,
    incoming: Incoming,
    /// See [`Input::Draining`].
    is_draining: bool,
    /// See [`Driver::with_limits_digest`].
    limits_digest: u64,
    /// Set until the membership in effect is known to be committed.
    membership_open: bool,
    /// When this node last accepted a notice that it has lost entries.
    loss_noticed_at: Option<Instant>,
}

/// The driver's part of a node's status.
#[derive(Debug, Clone)]
pub struct DriverStatus {
    /// This node.
    pub id: NodeId,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The leader it follows, or itself.
    pub leader: Option<NodeId>,
    /// The first index in its log.
    pub log_first: LogIndex,
    /// The last index in its log.
    pub log_last: LogIndex,
    /// The commit index.
    pub commit: LogIndex,
    /// The last applied index.
    pub applied: LogIndex,
    /// The last index that RocksDB has flushed.
    pub flushed: LogIndex,
    /// Bytes of log on disk.
    pub log_bytes: u64,
    /// Messages from peers that were invalid and dropped.
    pub dropped_messages: u64,
    /// The membership in effect.
    pub membership: Membership,
    /// Set while the node has lost its log or vote and is not repaired yet.
    pub repair: Option<RepairId>,
    /// The format in effect.
    pub format: u32,
    /// The quota for the state's size.
    pub quota_bytes: Option<u64>,
    /// Whether the state has reached its quota, so that a leader rejects writes that add data.
    pub is_full: bool,
    /// A leader's view of its peers; empty on other nodes.
    pub peers: Vec<PeerProgress>,
}

impl<H: Host> Driver<H> {
    /// Creates a driver around `node`, with the state of the disk.
    pub fn new(node: Node, host: H, config: DriverConfig, restored: RestoredDisk, now: Instant) -> Driver<H> {
        let timestamp_echoes = TimestampEchoes::new(config.first_timestamp);
        let RestoredDisk { applied, log_bytes, facts } = restored;
        let formats = Formats::new(config.format_max, facts.format);
        let space = Space::new(config.space);
        let outgoing = Outgoing::new(config.first_timestamp);
        let mut driver = Driver {
            node,
            host,
            config,
            sizes: DriverSizes::default(),
            actions: Actions::default(),
            batch: BatchEncoder::new(),
            batch_timer: BatchTimer::default(),
            batch_waiters: Vec::new(),
            batch_repeatable: Vec::new(),
            batch_cost: Cost::default(),
            batch_values_in_memory: 0,
            proposed: VecDeque::new(),
            batched_reads: Vec::new(),
            batched_lease_reads: Vec::new(),
            reads_awaiting_index: BTreeMap::new(),
            reads_awaiting_apply: BTreeMap::new(),
            read_token: 0,
            apply_waiting: LogRange { first: applied.next(), last: applied },
            apply_in_flight: false,
            applying_cost: Cost::default(),
            applied,
            flushed: applied,
            log_bytes,
            compacting: false,
            retention: LogRetention::default(),
            housekeeping_at: now + HOUSEKEEPING_INTERVAL,
            dropped_messages: 0,
            freshness: FreshnessTracker::default(),
            timestamp_echoes,
            membership_changes: MembershipChanges::default(),
            formats,
            votes: Votes::default(),
            space,
            facts,
            clock: ClusterClock::new(facts.time_ms),
            expiry: LeaseExpiry::default(),
            admission: Admission::new(now),
            cost_limits: CostLimits::new(),
            overload_logged_at: None,
            backlogs: Backlogs::default(),
            outgoing,
            incoming: Incoming::default(),
            is_draining: false,
            limits_digest: 0,
            membership_open: false,
            loss_noticed_at: None,
        };
        driver.publish_membership(true);
        driver
    }

    /// Replaces the default sizes.
    #[must_use]
    pub fn with_sizes(self, sizes: DriverSizes) -> Driver<H> {
        Driver { sizes, ..self }
    }

    /// Sets a digest of this node's limits on requests. A leader declines the encoded commands of
    /// followers with another digest.
    #[must_use]
    pub fn with_limits_digest(self, limits_digest: u64) -> Driver<H> {
        Driver { limits_digest, ..self }
    }

    /// When [`Driver::flush`] must be called even if nothing arrives.
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        let deadlines = [
            self.node.next_deadline(),
            self.next_expiry(),
            self.backlogs.next_deadline(),
            self.batch_due(),
            self.outgoing.due(),
        ];
        deadlines.into_iter().flatten().fold(self.housekeeping_at, Instant::min)
    }

    /// Handles one event. Writes and reads are only collected: [`Driver::flush`] starts them.
    pub fn handle(&mut self, now: Instant, input: Input) {
        match input {
            Input::Message { from, message, permit: _permit } => self.on_message(now, from, message),
            Input::Unreachable { peer } => self.step(now, Event::Unreachable { peer }),
            Input::Write(request) => self.on_write(now, request),
            Input::ForwardableWrite(request) => self.on_forwardable(now, request),
            Input::Replica { from, message, permit: _permit } => self.on_replica_message(now, from, message),
            Input::Read(waiter) => self.batched_reads.push(waiter),
            Input::LeaseRead(waiter) => self.batched_lease_reads.push(waiter),
            Input::Durable { mark, hard_state_sequence, log_bytes } => {
                self.log_bytes = log_bytes;
                self.step(now, Event::Durable { mark, hard_state_sequence });
            }
            Input::Applied { index, flushed, facts } => self.on_applied(now, index, flushed, facts),
            Input::Flushed { index } => self.flushed = self.flushed.max(index),
            Input::Loaded { peer, entries } => self.step(now, Event::Loaded { peer, entries }),
            Input::SnapshotSent { peer, position } => self.step(now, Event::SnapshotSent { peer, position }),
            Input::SnapshotFetched { position, membership } => {
                self.step(now, Event::SnapshotFetched { position, membership });
            }
            Input::SnapshotFailed => self.step(now, Event::SnapshotFailed),
            Input::SnapshotInstalled { position, log_bytes } => self.on_installed(now, position, log_bytes),
            Input::Compacted { position, log_bytes } => {
                self.compacting = false;
                self.log_bytes = log_bytes;
                // While a snapshot replaces the log, the core's log does not change. It starts
                // after the snapshot anyway.
                if !self.node.status().installing_snapshot {
                    self.step(now, Event::Compacted { position });
                }
            }
            Input::TransferLeadership { target, waiter } => self.on_transfer_request(now, target, waiter),
            Input::ChangeMembership(request) => self.on_change_request(now, request),
            Input::PeerFormat { peer, format_max } => self.formats.record_peer_format(peer, format_max),
            Input::StateReplaced { facts } => self.update_facts(now, facts),
            Input::Space(sample) => self.on_space(now, sample),
            Input::Draining => self.is_draining = true,
            Input::Repaired => self.step(now, Event::Repaired),
            Input::LostLog { timestamp, repair } => self.on_lost_log(now, timestamp, repair),
            Input::AllMembersAreNew => self.on_all_members_new(),
            Input::SignedVote { from, vote } => self.hear_vote(from, &vote),
            Input::OwnDiskRoom(bytes) => self.space.quota.own_room = bytes,
            Input::OthersDiskRoom(bytes) => self.space.quota.others_room = bytes,
            Input::RetainLog(bytes) => self.retain_log_up_to(bytes),
            Input::ChangeAudit { edit, waiter } => self.on_audit_edit(now, *edit, waiter),
            Input::ProposeRecord { payload, waiter } => waiter(self.propose_record(now, payload)),
            Input::Status(answer) => answer(self.status()),
        }
    }

    /// Starts the collected writes and reads, and everything that is due.
    pub fn flush(&mut self, now: Instant) {
        self.clock.advance(now);
        self.forward_collected(now);
        self.admit_queued(now);
        self.propose_if_due(now);
        self.report_declined();
        self.apply_more(now);
        self.report_backlog(now);
        self.expire_due(now);
        if !self.batched_reads.is_empty() {
            let reads = std::mem::take(&mut self.batched_reads);
            let token = self.register_reads(reads);
            self.step(now, Event::Read { token });
        }
        if !self.batched_lease_reads.is_empty() {
            let reads = std::mem::take(&mut self.batched_lease_reads);
            let token = self.register_reads(reads);
            self.step(now, Event::LeaseRead { token });
        }
        if self.node.next_deadline().is_some_and(|deadline| deadline <= now) {
            self.step(now, Event::Wake);
        }
        self.record_own_commit(now);
        if let Some(at) = self.freshness.fresh_at() {
            self.host.fresh(at);
        }
        if self.housekeeping_at <= now {
            self.housekeeping_at = now + HOUSEKEEPING_INTERVAL;
            self.fail_orphaned_writes(now);
            self.check_forwarded(now);
            self.complete_membership_changes(now);
            self.raise_format(now);
            self.compact_log();
        }
    }

    /// The driver's part of the node's status.
    #[must_use]
    pub fn status(&self) -> DriverStatus {
        let status = self.node.status();
        DriverStatus {
            id: status.id,
            role: status.role,
            term: status.term,
            leader: status.leader,
            log_first: status.log_first,
            log_last: status.log_last,
            commit: status.commit,
            applied: self.applied,
            flushed: self.flushed,
            log_bytes: self.log_bytes,
            dropped_messages: self.dropped_messages,
            membership: status.membership.clone(),
            repair: status.repair,
            format: self.formats.in_effect,
            quota_bytes: self.space.quota.bytes_max(),
            is_full: self.space.quota.refusal().is_some(),
            peers: self.node.peer_progress().collect(),
        }
    }

    /// Whether writes have been admitted that are not in the log yet.
    #[must_use]
    pub fn has_batch(&self) -> bool {
        !self.batch.is_empty()
    }

    /// The core, for inspection.
    #[must_use]
    pub fn core(&self) -> &Node {
        &self.node
    }

    /// See [`Node::cancel_repair`].
    pub(crate) fn cancel_repair(&mut self) {
        self.node.cancel_repair();
    }

    /// Fails all pending requests. Call this before dropping the driver.
    pub fn close(&mut self) {
        self.outgoing.close();
        for waiter in self.batch_waiters.drain(..) {
            waiter(Err(WriteRefusal::Stopping));
        }
        while let Some(request) = self.cost_limits.pop() {
            (request.waiter)(Err(WriteRefusal::Stopping));
        }
        for entry in self.proposed.drain(..) {
            for waiter in entry.waiters {
                waiter(Err(WriteRefusal::OutcomeUnknown));
            }
        }
        let asked = std::mem::take(&mut self.reads_awaiting_index).into_values();
        let indexed = std::mem::take(&mut self.reads_awaiting_apply).into_values();
        for waiter in
            asked.chain(indexed).flatten().chain(self.batched_reads.drain(..)).chain(self.batched_lease_reads.drain(..))
        {
            waiter(Err(ReadRefusal::Stopping));
        }
        self.close_membership_changes();
    }

    fn on_message(&mut self, now: Instant, from: NodeId, message: Message) {
        let Message { term, marks: timestamps, .. } = message;
        let sent_after = self.timestamp_echoes.on_timestamps(now, from, timestamps);
        let (mut announced, mut is_reply) = (None, false);
        if let raft::Body::Append { commit, .. } = &message.body {
            // The leader's uncertainty can exceed the time for which this node's clock has run.
            let at = sent_after.and_then(|at| at.as_nanos().checked_sub(timestamps.doubt_nanos));
            announced = at.map(|at| LeaderCommit { at: Instant::from_nanos(at), term, commit: *commit });
        } else if let raft::Body::AppendReply { repair, .. } = &message.body {
            // A peer that lost its log or vote may have followed another leader before.
            is_reply = repair.is_none_or(|report| report.done);
        }
        let is_refusal = matches!(
            message.body,
            raft::Body::AppendReply { outcome: raft::AppendOutcome::Mismatch { .. }, repair, .. } if repair.is_none_or(|report| report.done)
        );
        self.record_vote_request(from, &message);
        self.step(now, Event::Receive { from, message });
        if is_refusal {
            self.report_if_lost(from, timestamps.sent);
        }
        if let Some(at) = sent_after.filter(|_| is_reply) {
            self.timestamp_echoes.record_response(from, term, at);
        }
        if let Some(announced) = announced {
            let status = self.node.status();
            if status.leader == Some(from) && status.term == announced.term {
                self.freshness.on_leader_commit(announced, self.applied, self.node.log());
            }
        }
    }

    fn on_replica_message(&mut self, now: Instant, from: NodeId, message: ReplicaMessage) {
        let term = Term(message.term);
        match message.body {
            Some(replica_message::Body::Writes(writes)) => self.on_forwarded(now, from, term, &writes),
            Some(replica_message::Body::Declined(declined)) => self.on_declined(term, &declined),
            Some(replica_message::Body::Backlog(backlog)) => self.on_backlog(now, from, backlog),
            None => self.dropped_messages += 1,
        }
    }

    /// Returns the last instant at which this node was certainly the leader, or `None` if it is not
    /// the leader.
    fn last_confirmed_leadership(&self, now: Instant) -> Option<Instant> {
        let status = self.node.status();
        if status.role != Role::Leader {
            return None;
        }
        self.timestamp_echoes.last_confirmed_leadership(now, status.id, status.term, status.membership)
    }

    /// How long this node may have been deposed without knowing.
    fn leadership_uncertainty(&self, now: Instant) -> Duration {
        self.last_confirmed_leadership(now).map_or(Duration::MAX, |led| now.since(led))
    }

    /// Records a leader's own commit index, as of the last instant at which it was certainly the
    /// leader.
    fn record_own_commit(&mut self, now: Instant) {
        if let Some(at) = self.last_confirmed_leadership(now) {
            let status = self.node.status();
            let announced = LeaderCommit { at, term: status.term, commit: status.commit };
            self.freshness.on_leader_commit(announced, self.applied, self.node.log());
        }
    }

    /// Stores the waiters of the next read index under a new token.
    fn register_reads(&mut self, reads: Vec<ReadWaiter>) -> u64 {
        self.read_token += 1;
        self.reads_awaiting_index.insert(self.read_token, reads);
        self.read_token
    }

    fn step(&mut self, now: Instant, event: Event) {
        let mut actions = std::mem::take(&mut self.actions);
        self.node.step(now, event, &mut actions);
        self.dispatch(now, &mut actions);
        self.actions = actions;
    }

    fn dispatch(&mut self, now: Instant, actions: &mut Actions) {
        for send in actions.send.drain(..) {
            self.send(now, send);
        }
        if let Some(persist) = actions.persist.take() {
            let entries =
                self.cached(persist.entries).expect("entries to persist are in the core's cache until durable");
            self.host.persist(PersistJob {
                hard_state: persist.hard_state,
                hard_state_sequence: persist.hard_state_sequence,
                entries,
                mark: persist.mark,
            });
        }
        if let Some(changed) = actions.changed.take() {
            self.on_role_change(changed);
            self.begin_certificate(changed);
            self.host.changed(changed);
        }
        if let Some(answer) = actions.proposal.take() {
            self.on_proposal(now, answer);
        }
        if let Some(index) = actions.committed.take() {
            self.host.committed(index);
        }
        if let Some(range) = actions.apply.take() {
            assert_eq!(range.first, self.apply_waiting.last.next(), "apply ranges are consecutive");
            self.apply_waiting.last = range.last;
            self.backlogs.on_committed(now);
            self.apply_more(now);
        }
        for ready in actions.reads.drain(..) {
            self.on_read_index(ready);
        }
        for token in actions.reads_refused.drain(..) {
            let leader = self.node.status().leader;
            for waiter in self.reads_awaiting_index.remove(&token).unwrap_or_default() {
                waiter(Err(ReadRefusal::NotLeader { leader }));
            }
        }
        for load in actions.load.drain(..) {
            self.host.load(load);
        }
        if let Some(fetch) = actions.fetch_snapshot.take() {
            self.host.fetch_snapshot(fetch);
        }
        if let Some(install) = actions.install_snapshot.take() {
            // The snapshot has everything that was committed and not applied yet.
            self.apply_waiting.last = self.apply_waiting.first.previous();
            self.backlogs.on_replaced();
            self.host.install_snapshot(install);
        }
        if let Some(reason) = actions.dropped.take() {
            self.dropped_messages += 1;
            if let DropReason::LostLog { peer } = reason {
                tracing::warn!(
                    %peer,
                    "a node rejects entries that it had acknowledged: that node has lost its log without noticing, so its acknowledgements no longer count; that node is told to begin a repair"
                );
            }
            tracing::debug!(?reason, "a peer's message was dropped");
        }
        self.dispatch_membership(now, actions);
    }

    /// Handles the membership actions. They come last in a step, because the messages of the step
    /// use the links to the previous members.
    fn dispatch_membership(&mut self, now: Instant, actions: &mut Actions) {
        if let Some(answer) = actions.membership_proposal.take() {
            self.on_change_proposed(now, answer);
        }
        if let Some(answer) = actions.transfer.take() {
            self.on_transfer_result(now, answer);
        }
        self.publish_membership(actions.membership_changed);
        if actions.repaired {
            self.host.repaired();
        }
        self.complete_membership_changes(now);
    }

    fn send(&mut self, now: Instant, send: raft::Send) {
        let raft::Send { to, mut message, entries } = send;
        if !entries.is_empty()
            && let raft::Body::Append { entries: attached, .. } = &mut message.body
        {
            *attached = self
                .cached(entries)
                .expect("the core names only cached entries; loaded ones are in the message already");
        }
        // A leader that steps down sends its last appends when it is no longer the leader.
        let is_append = matches!(message.body, raft::Body::Append { .. });
        message.marks = self.timestamp_echoes.of_message(
            now,
            to,
            if is_append { self.leadership_uncertainty(now) } else { Duration::ZERO },
        );
        match self.signed_vote_for(to, &message) {
            Some(signed_vote) => self.host.send_signed(to, message, signed_vote),
            None => self.host.send(to, message),
        }
    }

    fn cached(&self, range: LogRange) -> Option<Vec<raft::Entry>> {
        if range.is_empty() {
            return Some(Vec::new());
        }
        self.node.log().entries(range).map(|entries| entries.cloned().collect())
    }

    fn on_read_index(&mut self, ready: raft::ReadReady) {
        let Some(waiters) = self.reads_awaiting_index.remove(&ready.token) else { return };
        if ready.index <= self.applied {
            self.host.serve(waiters);
        } else {
            self.reads_awaiting_apply.entry(ready.index).or_default().extend(waiters);
        }
    }

    fn on_applied(&mut self, now: Instant, index: LogIndex, flushed: LogIndex, facts: StateFacts) {
        assert!(index >= self.applied, "applied index went back from {} to {index}", self.applied);
        self.applied = index;
        let work = facts.work.since(self.facts.work);
        let cost = std::mem::take(&mut self.applying_cost);
        self.admission.on_completed(now, cost.total(), cost.actual_total(work));
        self.cost_limits.on_finished(cost);
        self.cost_limits.observe(now, work);
        self.freshness.applied(index, self.node.log());
        self.flushed = self.flushed.max(flushed);
        self.apply_in_flight = false;
        self.refuse_outdated();
        self.backlogs.on_job_done(now, self.sizes.backlog_tolerated);
        self.apply_more(now);
        let later = self.reads_awaiting_apply.split_off(&index.next());
        for waiters in std::mem::replace(&mut self.reads_awaiting_apply, later).into_values() {
            self.host.serve(waiters);
        }
        self.step(now, Event::Applied { index });
        self.update_facts(now, facts);
        let needless = self.node.peer_progress().map(|peer| peer.matched).fold(index, LogIndex::min);
        self.node.shrink_cache(needless, self.sizes.spare_cache_bytes);
    }

    /// Called when the state has changed or was replaced.
    fn update_facts(&mut self, now: Instant, facts: StateFacts) {
        let before = std::mem::replace(&mut self.facts, facts);
        // The counter of a replaced state restarts from zero.
        let rewritten = facts.rewritten_bytes.saturating_sub(before.rewritten_bytes);
        self.space.quota.add_usage(rewritten);
        self.clock.applied(now, facts.time_ms);
        let status = self.node.status();
        if status.role == Role::Leader && self.node.log().term(self.applied) == Some(status.term) {
            self.clock.lead(now, status.term, self.host.wall_clock_ms());
        }
        if facts.format > self.formats.in_effect {
            self.formats.in_effect = facts.format;
            self.raise_format(now);
        }
    }

    fn on_role_change(&mut self, changed: Changed) {
        // A new leader knows the time once its state has an entry of its own term.
        if changed.role != Role::Leader {
            self.clock.deposed();
            self.release_repeatable();
        }
        self.outgoing.release_renewals();
        self.backlogs.forget_followers();
        if changed.role == Role::Leader {
            self.begin_accepting(changed.term);
        }
    }

    fn on_installed(&mut self, now: Instant, position: LogPosition, log_bytes: u64) {
        assert!(position.index >= self.applied, "a snapshot at {position} was installed over {}", self.applied);
        self.applied = position.index;
        self.flushed = position.index;
        self.log_bytes = log_bytes;
        self.apply_waiting = LogRange { first: position.index.next(), last: position.index };
        self.forget_installed(now, position.index);
        self.outgoing.forget_all();
        self.step(now, Event::SnapshotInstalled { position });
    }

    fn apply_more(&mut self, now: Instant) {
        if self.apply_in_flight || self.apply_waiting.is_empty() || self.backlogs.is_paused(now) {
            return;
        }
        let first = self.apply_waiting.first;
        let last = self.apply_waiting.last.min(LogIndex(first.0 + self.sizes.apply_entries_max - 1));
        let range = LogRange { first, last };
        let entries = self.cached(range).map_or(ApplyEntries::OnDisk(range), ApplyEntries::Cached);
        let mut waiters = Vec::new();
        while self.proposed.front().is_some_and(|entry| entry.position.index <= last) {
            let entry = self.proposed.pop_front().expect("the front was just looked at");
            self.applying_cost += entry.cost;
            waiters.push(entry);
        }
        self.apply_waiting.first = last.next();
        self.apply_in_flight = true;
        self.backlogs.on_job_started(now, !self.apply_waiting.is_empty());
        self.host.apply(ApplyJob { entries, waiters, forwarded: self.outgoing.pending() });
    }
}
