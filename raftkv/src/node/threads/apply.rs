//! The worker that writes to the state machine.
//!
//! `replica::consensus::apply_worker` does the work, and this worker then notifies the driver. It also
//! installs snapshots, so an installation never happens in the middle of a job.

use crate::metrics::Metrics;
use crate::node::applied::AppliedEntries;
use crate::node::certificates::clients::ClientCertificates;
use crate::node::disk::state::NodeState;
use crate::node::failure::FailureReporter;
use crate::node::inbox::Inbox;
use crate::node::threads::watches::WatchNotifier;
use crate::node::threads::worker::Worker;
use flume::Receiver;
use raft::{Entry, LogIndex, LogPosition};
use replica::cluster::members::Members;
use replica::consensus::apply_worker::ApplyWorker;
use replica::consensus::driver::{ApplyJob, Input, StateFacts};
use replica::consensus::log_worker;
use replica::consensus::shared_state::{Published, SharedState};
use replica::errors::failure::NodeFailure;
use replica::startup::peers::PeersNote;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use storage::state::StateMachine;
use storage::wal::LogReader;

/// How often RocksDB is asked for its flushed position.
const FLUSHED_INTERVAL: Duration = Duration::from_millis(250);

/// Work for the state machine, in order.
pub(crate) enum StateJob {
    /// Apply entries.
    Apply(ApplyJob),
    /// Install the received snapshot.
    Install {
        /// The snapshot's log position.
        position: LogPosition,
        /// Called when the installation is durable.
        done: Box<dyn FnOnce() + Send>,
    },
}

/// Owns the state machine.
pub(crate) struct StateWriter {
    /// The state machine and the readers' view of it.
    pub(crate) state: NodeState,
    /// Applies jobs and calls their waiters.
    pub(crate) worker: ApplyWorker,
    /// The driver.
    pub(crate) driver: Inbox,
    /// Reports a failure that stops the node.
    pub(crate) failures: FailureReporter,
    /// Notifies watchers.
    pub(crate) watches: WatchNotifier,
    /// Wakes requests that wait for an entry.
    pub(crate) applied: Arc<AppliedEntries>,
    /// Ends the connections of revoked certificates.
    pub(crate) clients: Arc<ClientCertificates>,
    /// Tells whether the applied membership removes this node.
    pub(crate) members: Arc<Members>,
    /// Records whether other members could repair this node.
    pub(crate) peers: PeersNote,
    /// Counts and times the jobs.
    pub(crate) metrics: Arc<Metrics>,
    /// The last flushed entry, and when RocksDB was asked for it.
    pub(crate) flushed: Option<(LogIndex, Instant)>,
    /// Whether the removal of this node has been reported.
    pub(crate) is_removed: bool,
}

impl Worker<StateJob> for StateWriter {
    fn work(&mut self, jobs: &mut VecDeque<StateJob>) -> Result<(), NodeFailure> {
        for job in jobs.drain(..) {
            match job {
                StateJob::Apply(job) => self.apply(job)?,
                StateJob::Install { position, done } => self.install(position, done)?,
            }
            // The removal is reported only once it is in the state, so that the next start sees it
            // too.
            if !self.is_removed && self.members.removes_this_node(self.state.machine().membership()) {
                self.is_removed = true;
                self.failures.report(NodeFailure::Removed { node: self.members.own() });
            }
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), NodeFailure> {
        self.state.machine().flush(true).map_err(NodeFailure::State)
    }
}

impl StateWriter {
    fn install(&mut self, position: LogPosition, done: Box<dyn FnOnce() + Send>) -> Result<(), NodeFailure> {
        self.state.switch_to_received(position).map_err(NodeFailure::Install)?;
        self.note_peers()?;
        let machine = self.state.machine();
        self.driver.push(Input::StateReplaced { facts: StateFacts::of(machine), settings: machine.settings().clone() });
        self.watches.notify();
        self.applied.notify();
        self.watches.access_changed();
        self.clients.follow_state();
        done();
        Ok(())
    }

    fn apply(&mut self, job: ApplyJob) -> Result<(), NodeFailure> {
        let (machine, shared) = self.state.parts();
        let (began, before) = (Instant::now(), machine.applied().index);
        let format = machine.format();
        let mut access = machine.access().clone();
        let (watches, applied, metrics, clients) = (&self.watches, &self.applied, &self.metrics, &self.clients);
        let publish = |machine: &StateMachine, _: &[Entry]| {
            shared.publish(machine);
            clients.follow_state();
            metrics.state_hashes.remember(Published::of(machine));
            watches.notify();
            applied.notify();
            applied.follow_deletes(&machine.reader());
            if !Arc::ptr_eq(machine.access(), &access) {
                access = machine.access().clone();
                watches.access_changed();
            }
        };
        let index = self.worker.apply(machine, job, publish)?;
        let flushed = match self.flushed.filter(|(_, asked)| asked.elapsed() < FLUSHED_INTERVAL) {
            Some((flushed, _)) => flushed,
            None => {
                self.flushed
                    .insert((self.state.machine().flushed().map_err(NodeFailure::State)?.index, Instant::now()))
                    .0
            }
        };
        self.metrics.apply_seconds.observe_since(began);
        self.metrics.apply_entries.observe_count((index.0 - before.0) as usize);
        self.note_peers()?;
        let facts = StateFacts::of(self.state.machine());
        if facts.format != format {
            tracing::info!(format = facts.format, "the format was raised");
        }
        self.driver.push(Input::Applied { index, flushed, facts, settings: self.state.machine().settings().clone() });
        Ok(())
    }

    /// Records whether other members could repair this node. This must happen before the driver
    /// learns of applied entries, because the driver may then discard that part of the log.
    fn note_peers(&mut self) -> Result<(), NodeFailure> {
        let machine = self.state.machine();
        let noted = self.peers.follow(machine.applied().index, machine.membership());
        noted.map_err(|source| NodeFailure::Marker { path: self.peers.path(), source })
    }
}

/// Reads entries for followers that are behind the core's cache. Runs until the channel is closed.
pub(crate) fn run_loader(
    log: &LogReader,
    state: &SharedState,
    loads: &Receiver<raft::Load>,
    driver: &Inbox,
    failures: &FailureReporter,
) {
    for load in loads {
        match log_worker::load(log, load, state.published().applied.index) {
            Ok(inputs) => inputs.into_iter().for_each(|input| driver.push(input)),
            Err(error) => return failures.report(NodeFailure::Log(error)),
        }
    }
}
