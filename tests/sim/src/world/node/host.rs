//! The simulator's host for the Raft driver, that is, the driver's interface to its environment.
//! The host records the driver's requests, and the world executes them in simulated time.

use crate::world::node::engine::SimEngine;
use bytes::Bytes;
use protocol::proto::replica::ReplicaMessage;
use raft::{
    Changed, FetchSnapshot, InstallSnapshot, Instant, Load, LogIndex, LogPosition, Membership, Message, NodeId,
    RepairId,
};
use replica::consensus::driver::{ApplyJob, EarlyRenewals, Host, Measurements, PersistJob, ReadWaiter};
use replica::maintenance::audit::OwnKey;
use replica::startup::data_loss::RepairMarker;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use storage::state::StateReader;
use storage::wal::PurgeStep;

/// One request of a driver.
pub(crate) enum HostRequest {
    Persist(PersistJob),
    /// A message, and the signed vote that travels with it, if that is not empty.
    Send(NodeId, Message, Bytes),
    SendToReplica(NodeId, ReplicaMessage),
    Apply(ApplyJob),
    Load(Load),
    Serve(Vec<ReadWaiter>),
    FetchSnapshot(FetchSnapshot),
    AbandonSnapshot,
    InstallSnapshot(InstallSnapshot),
    Compact(LogPosition),
    Purge(PurgeStep),
    Flush,
    /// The driver has asked for early responses to renewals. It is only counted.
    LeaseRead,
    Changed(Changed),
    Measured(Measurements),
    Membership {
        effective: Membership,
        committed: Membership,
    },
    Repaired,
    ReportLostLog {
        peer: NodeId,
        timestamp: u64,
    },
    RepairMarked {
        has_begun: bool,
        result: io::Result<()>,
    },
}

/// A queue of requests, shared between the driver and the world.
#[derive(Clone)]
pub(crate) struct SimHost(Rc<Shared>);

struct Shared {
    repair: RepairMarker,
    key: Arc<OwnKey>,
    requests: RefCell<VecDeque<HostRequest>>,
    wall_clock_ms: Cell<u64>,
    fresh_at: Cell<Option<Instant>>,
    is_disconnected: Cell<bool>,
    reader: RefCell<Option<StateReader<SimEngine>>>,
}

impl SimHost {
    pub(crate) fn new(repair: RepairMarker, key: Arc<OwnKey>) -> SimHost {
        let (requests, wall_clock_ms, fresh_at, is_disconnected, reader) = Default::default();
        SimHost(Rc::new(Shared { repair, key, requests, wall_clock_ms, fresh_at, is_disconnected, reader }))
    }

    /// The next request.
    pub(crate) fn next(&self) -> Option<HostRequest> {
        self.0.requests.borrow_mut().pop_front()
    }

    /// Sets the wall clock.
    pub(crate) fn set_wall_clock(&self, now_ms: u64) {
        self.0.wall_clock_ms.set(now_ms);
    }

    /// Sets whether the links refuse the messages that are not part of Raft.
    pub(crate) fn set_disconnected(&self, is_disconnected: bool) {
        self.0.is_disconnected.set(is_disconnected);
    }

    /// Returns an upper bound on the state's age, or `None` if the node has not heard from a leader
    /// yet.
    pub(crate) fn age(&self, now: Instant) -> Option<Duration> {
        self.0.fresh_at.get().map(|at| now.since(at))
    }

    pub(crate) fn set_reader(&self, reader: StateReader<SimEngine>) {
        self.0.reader.replace(Some(reader));
    }

    fn request(&self, request: HostRequest) {
        self.0.requests.borrow_mut().push_back(request);
    }
}

impl Host for SimHost {
    fn persist(&mut self, job: PersistJob) {
        self.request(HostRequest::Persist(job));
    }

    fn apply(&mut self, job: ApplyJob) {
        self.request(HostRequest::Apply(job));
    }

    fn load(&mut self, load: Load) {
        self.request(HostRequest::Load(load));
    }

    fn serve(&mut self, reads: Vec<ReadWaiter>) {
        self.request(HostRequest::Serve(reads));
    }

    fn fetch_snapshot(&mut self, fetch: FetchSnapshot) {
        self.request(HostRequest::FetchSnapshot(fetch));
    }

    fn abandon_snapshot(&mut self) {
        self.request(HostRequest::AbandonSnapshot);
    }

    fn install_snapshot(&mut self, install: InstallSnapshot) {
        self.request(HostRequest::InstallSnapshot(install));
    }

    fn compact(&mut self, position: LogPosition) {
        self.request(HostRequest::Compact(position));
    }

    fn purge_log(&mut self, step: PurgeStep) {
        self.request(HostRequest::Purge(step));
    }

    fn request_flush(&mut self) {
        self.request(HostRequest::Flush);
    }

    fn changed(&mut self, changed: Changed) {
        self.request(HostRequest::Changed(changed));
    }

    fn measured(&mut self, measurements: Measurements) {
        self.request(HostRequest::Measured(measurements));
    }

    fn committed(&mut self, _index: LogIndex) {}

    fn fresh(&mut self, at: Instant) {
        self.0.fresh_at.set(Some(at));
    }

    fn membership(&mut self, effective: &Membership, committed: &Membership) {
        self.request(HostRequest::Membership { effective: effective.clone(), committed: committed.clone() });
    }

    fn wall_clock_ms(&mut self) -> u64 {
        self.0.wall_clock_ms.get()
    }

    /// Each link has a backlog for a tenth of the time.
    fn unsent_bytes(&self, _to: NodeId) -> usize {
        if self.0.wall_clock_ms.get() % 200 < 20 { usize::MAX } else { 0 }
    }

    fn send_to_replica(&mut self, to: NodeId, message: ReplicaMessage) -> bool {
        let is_connected = !self.0.is_disconnected.get();
        if is_connected {
            self.request(HostRequest::SendToReplica(to, message));
        }
        is_connected
    }

    fn report_lost_log(&mut self, peer: NodeId, timestamp: u64) {
        self.request(HostRequest::ReportLostLog { peer, timestamp });
    }

    fn set_repair_marker(&mut self, repair: Option<RepairId>) -> bool {
        let result = repair.map_or_else(|| self.0.repair.finish(), |id| self.0.repair.begin(id));
        let is_marked = result.is_ok();
        self.request(HostRequest::RepairMarked { has_begun: repair.is_some(), result });
        is_marked
    }

    fn sign_vote(&mut self, vote: proof::Vote) -> Option<proof::SignedVote> {
        self.0.key.sign_vote(vote)
    }

    fn send(&mut self, to: NodeId, message: Message, signed_vote: Bytes) {
        self.request(HostRequest::Send(to, message, signed_vote));
    }

    fn answer_renewals(&mut self, renewals: EarlyRenewals) {
        let Some(reader) = self.0.reader.borrow().clone() else { return };
        self.request(HostRequest::LeaseRead);
        self.serve(vec![Box::new(move |_| renewals.answer(&reader))]);
    }

    fn repaired(&mut self) {
        self.request(HostRequest::Repaired);
    }
}
