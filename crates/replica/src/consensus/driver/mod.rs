//! The driver owns a node's protocol state.
//!
//! It feeds events to the Raft core ([`raft::Node`]) and passes the resulting actions to a
//! [`Host`], which owns the threads, sockets and disks. The driver is synchronous, reads no clock
//! and does no I/O, so the simulator can run the same code.
//!
//! Writes are batched by draining the inbox. The caller passes all pending inputs
//! to [`Driver::handle`], then calls [`Driver::flush`], which proposes all collected writes as one
//! entry and requests one read index for all collected reads. More requests arrive while the log
//! thread is busy with an fdatasync, so batches grow with the load.
//!
//! The driver keeps its state in parts, such as `Proposals`, `Reads`, `Applying` and `LogSpace`. A part has
//! private fields and never sees the driver, which passes the results of one part to the next.
//!
//! Invariants:
//! - A write's *waiter*, the callback that responds to the client, is called exactly once. Either
//!   the apply thread calls it with the result, or the driver calls it. The driver reports a
//!   rejection if the write certainly did not enter the log, and "outcome unknown" otherwise.
//! - A read is served only after its read index is applied.

mod applying;
mod audit;
mod expiry;
mod format;
mod freshness;
mod interface;
mod limits;
mod lost_logs;
mod membership;
mod messages;
mod reads;
mod time;
mod timestamp_echoes;
mod writes;

pub use audit::{AuditEdit, RecordWaiter};
pub use interface::config::{DriverConfig, DriverSizes, RestoredDisk};
pub use interface::facts::StateFacts;
pub use interface::host::Host;
pub use interface::input::{Input, WriteRequest};
pub use interface::jobs::{ApplyEntries, ApplyJob, EntryWaiters, PersistJob};
pub use interface::status::{DriverStatus, Measurements};
pub use interface::waiting::{ReadRefusal, ReadWaiter, WriteOutcome, WriteRefusal, WriteWaiter};
pub use limits::compaction::{SpaceLimits, SpaceSample};
pub use limits::log_purge::PurgeWaiter;
pub use limits::scheduler::Cost;
pub use limits::settings::{FileSettings, SettingsEdit, SettingsRefusal, SettingsWaiter};
pub use membership::fitness::{Readiness, Symptoms};
pub use membership::{
    ChangeBusy, ChangeRefusal, ChangeReport, ChangeRequest, ChangeWaiter, MemberEdit, NewMember, Quorum,
    TransferRefusal, TransferWaiter,
};
pub use writes::early_renewals::EarlyRenewals;
pub use writes::forwarding::PendingWrites;

use applying::progress::Applying;
use audit::votes::Votes;
use expiry::LeaseExpiry;
use format::Formats;
use freshness::FreshnessTracker;
use limits::backlog::Backlogs;
use limits::compaction::Space;
use limits::log_purge::LogPurge;
use limits::log_space::LogSpace;
use limits::scheduler::Scheduler;
use limits::settings::Settings;
use membership::MembershipChanges;
use membership::fitness::OwnFitness;
use membership::placement::Placement;
use membership::probes::Probes;
use membership::repair_turn::RepairTurn;
use membership::snapshot_sender::SnapshotSender;
use raft::{Actions, Changed, DropReason, Event, Instant, LogRange, Node, Role};
use reads::Reads;
use std::time::Duration;
use time::ClusterClock;
use time::wall_clock::WallClocks;
use timestamp_echoes::TimestampEchoes;
use writes::early_renewals::Renewals;
use writes::forwarding::{Incoming, Outgoing};
use writes::promises::OpenPromises;
use writes::proposals::Proposals;

/// How long a write may wait on a node that lost leadership before its outcome is reported as
/// unknown.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the driver does its housekeeping when nothing else happens.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(500);

/// Owns the Raft core of one node, batches its writes and reads, and passes its actions to the
/// host.
pub struct Driver<H> {
    node: Node,
    host: H,
    config: DriverConfig,
    sizes: DriverSizes,
    actions: Actions,
    proposals: Proposals,
    reads: Reads,
    applying: Applying,
    log_space: LogSpace,
    log_purge: LogPurge,
    housekeeping_at: Instant,
    dropped_messages: u64,
    freshness: FreshnessTracker,
    promises: OpenPromises,
    timestamp_echoes: TimestampEchoes,
    membership_changes: MembershipChanges,
    formats: Formats,
    votes: Votes,
    space: Space,
    /// The facts of the state as of the last applied entry.
    facts: StateFacts,
    clock: ClusterClock,
    wall_clocks: WallClocks,
    expiry: LeaseExpiry,
    scheduler: Scheduler<WriteRequest>,
    renewals: Renewals,
    overload_logged_at: Option<Instant>,
    backlogs: Backlogs,
    outgoing: Outgoing,
    incoming: Incoming,
    /// See [`Input::Draining`].
    is_draining: bool,
    settings: Settings,
    probes: Probes,
    fitness: OwnFitness,
    repair_turn: RepairTurn,
    snapshot_sender: Option<SnapshotSender>,
    placement: Placement,
    /// Set until the membership in effect is known to be committed.
    membership_open: bool,
    /// When this node last accepted a notice that it has lost entries.
    loss_noticed_at: Option<Instant>,
}

impl<H: Host> Driver<H> {
    /// Creates a driver around `node`, with the state of the disk.
    pub fn new(node: Node, host: H, config: DriverConfig, restored: RestoredDisk, now: Instant) -> Driver<H> {
        let timestamp_echoes = TimestampEchoes::new(config.first_timestamp);
        let RestoredDisk { applied, log_bytes, facts } = restored;
        let formats = Formats::new(config.format_max);
        let space = Space::new(config.space);
        let outgoing = Outgoing::new(config.first_timestamp);
        let log_space = LogSpace::new(log_bytes, &config);
        let sizes = config.sizes;
        let mut driver = Driver {
            node,
            host,
            config,
            sizes,
            actions: Actions::default(),
            proposals: Proposals::default(),
            reads: Reads::default(),
            applying: Applying::new(applied),
            log_space,
            log_purge: LogPurge::default(),
            housekeeping_at: now + HOUSEKEEPING_INTERVAL,
            dropped_messages: 0,
            freshness: FreshnessTracker::default(),
            promises: OpenPromises::default(),
            timestamp_echoes,
            membership_changes: MembershipChanges::default(),
            formats,
            votes: Votes::default(),
            space,
            facts,
            clock: ClusterClock::new(facts.time_ms),
            wall_clocks: WallClocks::default(),
            expiry: LeaseExpiry::default(),
            scheduler: Scheduler::new(sizes.window_bytes_min, sizes.window_bytes_max, sizes.queue_bytes_max),
            renewals: Renewals::default(),
            overload_logged_at: None,
            backlogs: Backlogs::default(),
            outgoing,
            incoming: Incoming::default(),
            is_draining: false,
            settings: Settings::default(),
            probes: Probes::default(),
            fitness: OwnFitness::default(),
            repair_turn: RepairTurn::default(),
            snapshot_sender: None,
            placement: Placement::default(),
            membership_open: false,
            loss_noticed_at: None,
        };
        driver.node.use_shortcuts(true);
        driver.publish_membership(true);
        driver
    }

    /// When [`Driver::flush`] must be called even if nothing arrives.
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        let deadlines = [
            self.node.next_deadline(),
            self.next_expiry(),
            self.backlogs.next_deadline(),
            self.outgoing.due(),
            self.early_renewals_due(),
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
            Input::Read(waiter) => self.reads.collect(waiter),
            Input::LeaseRead(waiter) => self.reads.collect_for_lease(waiter),
            Input::Durable { mark, hard_state_sequence, log_bytes } => {
                self.log_space.on_resized(log_bytes);
                self.step(now, Event::Durable { mark, hard_state_sequence });
            }
            Input::Applied { index, flushed, facts, settings } => {
                self.follow_settings(now, settings);
                self.on_applied(now, index, flushed, facts);
            }
            Input::Flushed { index } => self.applying.on_flushed(index),
            Input::Loaded { peer, entries } => self.step(now, Event::Loaded { peer, entries }),
            Input::SnapshotSent { peer, position } => self.step(now, Event::SnapshotSent { peer, position }),
            Input::SnapshotFetched { position, membership } => {
                self.snapshot_sender = None;
                self.step(now, Event::SnapshotFetched { position, membership });
            }
            Input::SnapshotFailed => {
                self.snapshot_sender = None;
                self.step(now, Event::SnapshotFailed);
            }
            Input::SnapshotInstalled { position, log_bytes } => self.on_installed(now, position, log_bytes),
            Input::Compacted { position, log_bytes } => {
                self.log_space.on_compacted(log_bytes);
                // While a snapshot replaces the log, the core's log does not change. It starts
                // after the snapshot anyway.
                if !self.node.status().installing_snapshot {
                    self.step(now, Event::Compacted { position });
                }
            }
            Input::TransferLeadership { target, waiter } => self.on_transfer_request(now, target, waiter),
            Input::ChangeMembership(request) => self.on_change_request(now, request),
            Input::ChangeSettings { edit, waiter } => self.on_settings_edit(now, edit, waiter),
            Input::PeerFormat { peer, format_max } => {
                self.formats.record_peer_format(peer, format_max);
                self.probes.forget_report(peer);
            }
            Input::PeerFile { peer, file } => drop(self.settings.peer_files.insert(peer, *file)),
            Input::StateReplaced { facts, settings } => {
                self.follow_settings(now, settings);
                self.update_facts(now, facts);
            }
            Input::Space(sample) => self.on_space(now, sample),
            Input::Draining => self.is_draining = true,
            Input::Repaired => self.step(now, Event::Repaired),
            Input::LostLog { timestamp, repair } => self.on_lost_log(now, timestamp, repair),
            Input::AllMembersAreNew => self.on_all_members_new(),
            Input::SignedVote { from, vote } => self.hear_vote(from, &vote),
            Input::OwnDiskRoom(bytes) => self.space.quota.own_room = bytes,
            Input::OthersDiskRoom(bytes) => self.space.quota.others_room = bytes,
            Input::LowDisks(needs) => self.space.low_disks = needs,
            Input::History(holds, size) => self.space.on_history(holds, size),
            Input::ClockLead(waiter) => waiter(self.clock_lead_ms(now)),
            Input::FreeSpace(waiter) => waiter(self.space.quota.free_bytes()),
            Input::Symptoms(symptoms) => self.on_symptoms(now, *symptoms),
            Input::LogDamaged => self.on_damaged_log(),
            Input::RetainLog(bytes) => self.log_space.retain_up_to(bytes),
            Input::KeepLog { backup, index, waiter } => {
                waiter(self.log_space.keep_for_backup(now, backup, index, &self.node))
            }
            Input::PurgeLog(waiter) => self.on_purge_request(waiter),
            Input::PurgeStepDone { log_bytes } => self.on_purge_step(log_bytes),
            Input::ChangeAudit { edit, waiter } => self.on_audit_edit(now, *edit, waiter),
            Input::ProposeRecord { payload, waiter } => waiter(self.propose_record(now, payload)),
            Input::Status(answer) => answer(self.status()),
        }
    }

    /// Starts the collected writes and reads, and everything that is due.
    pub fn flush(&mut self, now: Instant) {
        self.clock.advance(now);
        self.follow_wall_clock(now);
        self.forward_collected(now);
        self.admit_queued(now);
        self.propose_batch(now);
        self.report_declined();
        self.apply_more(now);
        self.report_backlog(now);
        self.answer_renewals_early(now);
        self.expire_due(now);
        if let Some(token) = self.reads.start() {
            self.step(now, Event::Read { token });
        }
        if let Some(token) = self.reads.start_for_lease() {
            // Another voter may already use a lower election timeout than this node knows of.
            self.step(
                now,
                if self.has_settled_settings() { Event::LeaseRead { token } } else { Event::Read { token } },
            );
        }
        if self.node.next_deadline().is_some_and(|deadline| deadline <= now) {
            self.step(now, Event::Wake);
        }
        self.send_promises(now);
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
            self.advance_purge(now);
            let is_short_of_disk = !self.space.low_disks.is_empty();
            self.log_space.compact_if_large(now, &self.node, &self.applying, is_short_of_disk, &mut self.host);
            self.compare_fitness(now);
            self.follow_repair_turn(now);
            self.check_snapshot_sender(now);
            self.send_probes(now);
            self.place_leader(now);
            self.refuse_overdue(now);
            self.host.measured(self.measurements(now));
        }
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
        for request in self.scheduler.drain() {
            (request.waiter)(Err(WriteRefusal::Stopping));
        }
        self.proposals.close();
        self.reads.close();
        self.close_membership_changes();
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
        let changed = actions.changed.take();
        if let Some(changed) = changed {
            self.placement.on_leader(now, changed.leader);
            self.on_role_change(changed);
            self.begin_certificate(changed);
            self.host.changed(changed);
        }
        if let Some(answer) = actions.proposal.take() {
            self.on_proposal(now, answer);
        }
        if let Some(index) = actions.committed.take() {
            self.promises.on_committed(index);
            self.host.committed(index);
        }
        if let Some(range) = actions.apply.take() {
            self.applying.on_committed(range);
            self.backlogs.on_committed(now);
            self.apply_more(now);
        }
        for ready in actions.reads.drain(..) {
            if let Some(waiters) = self.reads.on_index(ready, self.applying.applied()) {
                self.host.serve(waiters);
            }
        }
        for token in actions.reads_refused.drain(..) {
            self.reads.refuse(token, ReadRefusal::NotLeader { leader: self.node.status().leader });
        }
        if changed.is_some() {
            // A read index may have been a promise, and the next leader's log may never reach it.
            let status = self.node.status();
            self.reads.refuse_after(status.commit, ReadRefusal::NotLeader { leader: status.leader });
        }
        for load in actions.load.drain(..) {
            self.host.load(load);
        }
        if let Some(fetch) = actions.fetch_snapshot.take() {
            self.snapshot_sender = Some(SnapshotSender::new(fetch.from));
            self.host.fetch_snapshot(fetch);
        }
        if let Some(install) = actions.install_snapshot.take() {
            self.applying.on_installing();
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

    fn cached(&self, range: LogRange) -> Option<Vec<raft::Entry>> {
        if range.is_empty() {
            return Some(Vec::new());
        }
        self.node.log().entries(range).map(|entries| entries.cloned().collect())
    }

    fn on_role_change(&mut self, changed: Changed) {
        // A new leader knows the time once its state has an entry of its own term.
        if changed.role != Role::Leader {
            self.clock.deposed();
            self.proposals.release_repeatable();
        }
        self.outgoing.release_renewals();
        self.renewals.on_role_change();
        self.promises = OpenPromises::default();
        self.backlogs.forget_followers();
        if changed.role == Role::Leader {
            self.begin_accepting(changed.term);
        }
    }
}
