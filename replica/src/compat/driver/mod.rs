//! The driver, which owns a node's protocol state.

mod input;
mod writes;

pub use crate::consensus::driver::{
    ApplyEntries, ChangeBusy, ChangeRefusal, ChangeReport, ChangeRequest, ChangeWaiter, Cost, DriverConfig,
    DriverStatus, FormatHolder, FormatPending, MemberEdit, NewMember, PersistJob, Quorum, ReadRefusal, ReadWaiter,
    RestoredDisk, SpaceLimits, SpaceSample, StateFacts, TransferRefusal, TransferWaiter,
};
pub use input::{Input, WriteRequest};
pub use writes::{ApplyJob, EntryWaiters, WriteOutcome, WriteRefusal, WriteWaiter};

use crate::consensus::driver as current;
use bytes::Bytes;
use proof::SignedVote;
use protocol::internal::replica::ReplicaMessage;
use raft::{Changed, Instant, LogIndex, LogPosition, Membership, Message, Node, NodeId, RepairId};
use storage::state::AuditSettings;
use writes::{waiter_to_current, waiter_to_released};

/// Performs the I/O that the driver requests. No method may block.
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
    /// Fills in the cluster name and signs the vote, if this node has a signing key.
    fn sign_vote(&mut self, _vote: proof::Vote) -> Option<proof::SignedVote> {
        None
    }
    /// Like [`send`](Host::send), with this node's signed vote. The receiver passes the vote to
    /// [`Driver::hear_vote`] before it handles the message.
    fn send_signed(&mut self, to: NodeId, message: Message, _signed_vote: Bytes) {
        self.send(to, message);
    }
}

/// Owns the Raft core of one node, batches its writes and reads, and passes its actions to the
/// host.
pub struct Driver<H>(pub(super) current::Driver<Adapter<H>>);

impl<H: Host> Driver<H> {
    /// Creates a driver around `node`, with the state of the disk.
    pub fn new(node: Node, host: H, config: DriverConfig, restored: RestoredDisk, now: Instant) -> Driver<H> {
        Driver(current::Driver::new(node, Adapter(host), config, restored, now))
    }

    /// When [`Driver::flush`] must be called even if nothing arrives.
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        self.0.next_deadline()
    }

    /// Handles one event. Writes and reads are only collected: [`Driver::flush`] starts them.
    pub fn handle(&mut self, now: Instant, input: Input) {
        self.0.handle(now, input.into_current());
    }

    /// Starts the collected writes and reads, and everything that is due.
    pub fn flush(&mut self, now: Instant) {
        self.0.flush(now);
    }

    /// The driver's part of the node's status.
    #[must_use]
    pub fn status(&self) -> DriverStatus {
        self.0.status()
    }

    /// The core, for inspection.
    #[must_use]
    pub fn core(&self) -> &Node {
        self.0.core()
    }

    /// Fails all pending requests. Call this before dropping the driver.
    pub fn close(&mut self) {
        self.0.close();
    }

    /// Records a peer's signed vote.
    pub fn hear_vote(&mut self, from: NodeId, signed: &SignedVote) {
        self.0.hear_vote(from, signed);
    }

    /// Proposes a membership with changed audit settings. `edit` receives the settings in effect.
    ///
    /// # Errors
    /// While the format in effect is too old. Otherwise the waiter is called, as for any change.
    pub fn change_audit(
        &mut self,
        now: Instant,
        edit: impl FnOnce(&mut AuditSettings),
        waiter: ChangeWaiter,
    ) -> Result<(), FormatPending> {
        let mut settings = self.0.audit_settings()?;
        edit(&mut settings);
        self.0.propose_audit_settings(now, settings, waiter);
        Ok(())
    }

    /// Proposes an encoded [`AuditRecord`](storage::state::AuditRecord) as an entry of its own.
    /// Returns its position; `None` if it is refused.
    pub fn propose_record(&mut self, now: Instant, payload: Bytes) -> Option<LogPosition> {
        self.0.propose_record(now, payload)
    }
}

pub(super) struct Adapter<H>(H);

impl<H: Host> current::Host for Adapter<H> {
    fn apply(&mut self, job: current::ApplyJob) {
        self.0.apply(ApplyJob::of(job));
    }

    fn persist(&mut self, job: PersistJob) {
        self.0.persist(job);
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.0.send(to, message);
    }

    fn load(&mut self, load: raft::Load) {
        self.0.load(load);
    }

    fn serve(&mut self, reads: Vec<ReadWaiter>) {
        self.0.serve(reads);
    }

    fn fetch_snapshot(&mut self, fetch: raft::FetchSnapshot) {
        self.0.fetch_snapshot(fetch);
    }

    fn install_snapshot(&mut self, install: raft::InstallSnapshot) {
        self.0.install_snapshot(install);
    }

    fn compact(&mut self, position: LogPosition) {
        self.0.compact(position);
    }

    fn request_flush(&mut self) {
        self.0.request_flush();
    }

    fn changed(&mut self, changed: Changed) {
        self.0.changed(changed);
    }

    fn committed(&mut self, index: LogIndex) {
        self.0.committed(index);
    }

    fn fresh(&mut self, at: Instant) {
        self.0.fresh(at);
    }

    fn membership(&mut self, effective: &Membership, committed: &Membership) {
        self.0.membership(effective, committed);
    }

    fn wall_clock_ms(&mut self) -> u64 {
        self.0.wall_clock_ms()
    }

    fn repaired(&mut self) {
        self.0.repaired();
    }

    fn sign_vote(&mut self, vote: proof::Vote) -> Option<proof::SignedVote> {
        self.0.sign_vote(vote)
    }

    fn send_signed(&mut self, to: NodeId, message: Message, signed_vote: Bytes) {
        self.0.send_signed(to, message, signed_vote);
    }

    fn set_repair_marker(&mut self, _repair: Option<RepairId>) -> bool {
        unreachable!("no released input changes the marker")
    }

    fn answer_renewals(&mut self, _renewals: current::EarlyRenewals) {}

    fn report_lost_log(&mut self, _peer: NodeId, _timestamp: u64) {}

    fn send_to_replica(&mut self, _to: NodeId, _message: ReplicaMessage) -> bool {
        false
    }
}
