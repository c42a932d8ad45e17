//! Jobs that take simulated time: writing the log, applying entries and transferring snapshots.
//! When a job's simulated duration has elapsed, the simulator runs the production code that does
//! the work.

use crate::faults::FaultKind;
use crate::world::node::engine::SimEngine;
use crate::world::node::{LogJob, LogWork, Node, Process, StateJob, run_bounds};
use crate::world::{InProcess, World};
use raft::{FetchSnapshot, InstallSnapshot, Load};
use replica::consensus::driver::{ApplyEntries, ApplyJob, Input, StateFacts};
use replica::consensus::log_worker;
use replica::errors::failure::NodeFailure;
use replica::startup::data_loss::{DamageNote, Loss};
use std::sync::Arc;
use std::time::Duration;
use storage::state::StateMachine;

/// The duration of an apply job.
const APPLY_TIME: (Duration, Duration) = (Duration::from_micros(10), Duration::from_millis(2));
/// The duration of a snapshot transfer.
const TRANSFER_TIME: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(3));
/// The pause before a failed transfer is reported.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(1);

impl World {
    pub(crate) fn add_log_job(&mut self, node: usize, job: LogJob) {
        let Some(process) = &mut self.nodes[node].process else { return };
        process.log_jobs.push_back(job);
        self.start_log_work(node);
    }

    fn start_log_work(&mut self, node: usize) {
        let now = self.schedule.now();
        let delay = self.random.latency(self.settings.flush_time.0, self.settings.flush_time.1);
        let stall = self.nodes[node].stalled_until.since(now);
        let Some(process) = &mut self.nodes[node].process else { return };
        if process.log_work.is_none() && process.take_log_work().is_some() {
            let delay = delay * self.nodes[node].slowness;
            self.later(node, delay + stall, InProcess::LogDone);
        }
    }

    pub(crate) fn log_done(&mut self, node: usize) {
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let work = process.log_work.take().expect("work is in progress");
        let replaces = self.note_log_work(node, &work);
        let installed = matches!(work, LogWork::Install(_));
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let done = process.do_log_work(work);
        if replaces {
            self.counters.count("log: entries replaced by a new leader");
        }
        match done {
            Ok(input) => {
                if installed {
                    self.note_install(node);
                }
                self.push(node, input);
                self.start_log_work(node);
            }
            Err(error) => self.fail(node, &NodeFailure::Log(error)),
        }
    }

    /// Records the data that is about to be on the disk. Returns whether it replaces entries.
    pub(crate) fn note_log_work(&mut self, node: usize, work: &LogWork) -> bool {
        let process = self.nodes[node].process.as_mut().expect("the node is running");
        let mut replaces = false;
        match work {
            LogWork::Write(gathered) => {
                for entries in gathered.iter().map(|job| &job.entries).filter(|entries| !entries.is_empty()) {
                    let (previous, replaced) = process.note_written(entries);
                    self.checks.written(node, previous, entries);
                    replaces |= replaced;
                }
            }
            LogWork::Compact(position) => {
                self.counters.count("log: compacted");
                self.trace.line(self.schedule.now(), format_args!("node {}: log compacted up to {position}", node + 1));
            }
            LogWork::Purge(_) => {}
            LogWork::Install(install) => process.note_installed(install),
        }
        replaces
    }

    fn note_install(&mut self, node: usize) {
        self.counters.count("snapshot: installed");
        if self.network.is_partitioned() {
            self.counters.count("snapshot: installed during a partition");
        }
        self.trace_line(format_args!("node {}: a snapshot is installed", node + 1));
    }

    pub(crate) fn add_state_job(&mut self, node: usize, job: StateJob) {
        let Some(process) = &mut self.nodes[node].process else { return };
        process.state_jobs.push_back(job);
        self.start_state_job(node);
    }

    fn start_state_job(&mut self, node: usize) {
        let delay = self.random.latency(APPLY_TIME.0, APPLY_TIME.1);
        let Some(process) = &mut self.nodes[node].process else { return };
        if !process.state_busy && !process.state_jobs.is_empty() {
            process.state_busy = true;
            let stall = self.nodes[node].state_stalled_until.since(self.schedule.now());
            self.later(node, delay * self.nodes[node].slowness + stall, InProcess::StateDone);
        }
    }

    pub(crate) fn state_done(&mut self, node: usize) {
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        process.state_busy = false;
        let job = process.state_jobs.pop_front().expect("a job is in progress");
        let done = match job {
            StateJob::Apply(job) => self.apply(node, job),
            StateJob::Install(install) => self.switch_state(node, install),
        };
        if let Err(error) = done {
            return self.fail(node, &error);
        }
        self.forward_answers(node);
        if self.is_removed(node) {
            self.shut_down(node);
        }
        self.start_state_job(node);
    }

    /// Whether the applied membership has removed the node.
    pub(crate) fn is_removed(&self, node: usize) -> bool {
        let Some(process) = &self.nodes[node].process else { return false };
        process.service.host().members.removes_this_node(process.machine.membership())
    }

    fn apply(&mut self, node: usize, job: ApplyJob) -> Result<(), NodeFailure> {
        let now = self.schedule.now();
        if matches!(job.entries, ApplyEntries::OnDisk(_)) {
            self.counters.count("log: entries to apply read from disk");
        }
        self.read_before_publish(node);
        let checks = &mut self.checks;
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let term = process.driver.core().status().term;
        let shared = &process.service.host().state;
        let (format, access) = (process.machine.format(), process.machine.access().revision());
        let index = process.apply.apply(&mut process.machine, job, |machine, entries| {
            shared.publish(machine);
            checks.applied(now, node, term, entries, machine.state_hash());
        })?;
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        if self.random.chance(300) {
            process.machine.reader().engine().flush_step();
        }
        if self.random.chance(20) {
            process.machine.flush(false).map_err(NodeFailure::State)?;
        }
        if self.random.chance(500) {
            process.flushed = process.machine.flushed().map_err(NodeFailure::State)?.index;
        }
        note_peers(process)?;
        if process.machine.access().revision() != access {
            process.service.host().watches.wake_all();
        }
        let (flushed, facts) = (process.flushed, StateFacts::of(&process.machine));
        let settings = process.machine.settings().clone();
        let applied_ever = &mut self.nodes[node].applied_ever;
        *applied_ever = (*applied_ever).max(index);
        self.trace.note(now, 2, index.0);
        if facts.format != format {
            self.counters.count("upgrade: a node applied a format upgrade");
        }
        self.push(node, Input::Applied { index, flushed, facts, settings });
        self.notify_watches(node);
        Ok(())
    }

    /// Installs the received snapshot in the state; the log comes next.
    fn switch_state(&mut self, node: usize, install: InstallSnapshot) -> Result<(), NodeFailure> {
        if install.keep_suffix {
            self.counters.count("snapshot: installed over a log that holds its last entry");
        }
        let Node { disks, process, id, format_max, .. } = &mut self.nodes[node];
        let process = process.as_mut().expect("events of earlier generations are dropped");
        if let Err(source) = process.intent.begin(install.position) {
            let path = process.intent.path();
            return Err(NodeFailure::Install(replica::errors::failure::InstallError::Intent { path, source }));
        }
        let received = process.received.take().expect("the core installs only a received snapshot");
        let mut machine = StateMachine::open_existing(received.clone()).map_err(NodeFailure::State)?;
        machine.bound_runs(run_bounds(*id));
        machine.set_thresholds(self.settings.thresholds);
        machine
            .hold_format(*format_max)
            .map_err(|error| NodeFailure::Install(replica::errors::failure::InstallError::Format(error)))?;
        assert_eq!(
            machine.applied(),
            install.position,
            "node {id}: the installed snapshot must be the verified snapshot"
        );
        self.checks.state(node, install.position, machine.state_hash());
        disks.engine = received;
        process.machine = machine;
        process.service.host().state.replace(&process.machine);
        process.service.host().watches.wake_all();
        process.flushed = install.position.index;
        note_peers(process)?;
        let facts = StateFacts::of(&process.machine);
        let settings = process.machine.settings().clone();
        self.push(node, Input::StateReplaced { facts, settings });
        self.notify_watches(node);
        self.add_log_job(node, LogJob::Install(install));
        Ok(())
    }

    pub(crate) fn loaded(&mut self, node: usize, load: Load) {
        self.counters.count("log: entries for a follower read from disk");
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        match log_worker::load(&process.log_reader, load, process.machine.applied().index) {
            Ok(inputs) => inputs.into_iter().for_each(|input| self.push(node, input)),
            Err(error) => self.fail(node, &NodeFailure::Log(error)),
        }
    }

    pub(crate) fn flush_state(&mut self, node: usize) {
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let flushed = process.machine.flush(self.random.chance(700)).map_err(NodeFailure::State);
        match flushed.and_then(|()| process.machine.flushed().map_err(NodeFailure::State)) {
            Ok(position) => self.push(node, Input::Flushed { index: position.index }),
            Err(error) => self.fail(node, &error),
        }
    }

    /// Handles a failed fetch, unless the fetch was already abandoned.
    pub(crate) fn snapshot_failed(&mut self, node: usize, fetch: u64) {
        if self.takes_fetch(node, fetch) {
            self.later(node, SNAPSHOT_RETRY, InProcess::Input(Input::SnapshotFailed));
        }
    }

    pub(crate) fn abandon_snapshot(&mut self, node: usize) {
        if let Some(fetch) = self.nodes[node].process.as_ref().and_then(|process| process.fetching) {
            self.counters.count("snapshot: a former leader's transfer was abandoned");
            self.snapshot_failed(node, fetch);
        }
    }

    /// Whether a node still waits for this fetch. Ends the wait.
    fn takes_fetch(&mut self, node: usize, fetch: u64) -> bool {
        let process = self.nodes[node].process.as_mut();
        process.is_some_and(|process| process.fetching.take_if(|current| *current == fetch).is_some())
    }

    /// Handles a peer's snapshot request by sending a copy of the state.
    pub(crate) fn open_snapshot(
        &mut self,
        node: usize,
        peer: usize,
        peer_generation: u64,
        fetch: FetchSnapshot,
        number: u64,
    ) {
        let at_least = fetch.at_least;
        if self.nodes[peer].generation != peer_generation {
            return;
        }
        let given = self.nodes[node].process.as_ref().and_then(|process| {
            (process.machine.applied() >= at_least).then(|| process.machine.reader().engine().fork())
        });
        let from_generation = self.nodes[node].generation;
        match given {
            Some(engine) => {
                let delay = self.random.latency(TRANSFER_TIME.0, TRANSFER_TIME.1);
                let what = InProcess::SnapshotArrived { fetch: number, from: node, from_generation, engine };
                self.later(peer, delay, what);
            }
            None => self.snapshot_failed(peer, number),
        }
    }

    pub(crate) fn snapshot_arrived(
        &mut self,
        node: usize,
        fetch: u64,
        from: usize,
        from_generation: u64,
        engine: SimEngine,
    ) {
        let fails = self.settings.faults.is_on(FaultKind::SnapshotFailures) && self.random.chance(300);
        let gone = self.nodes[from].generation != from_generation || self.nodes[from].process.is_none();
        if fails {
            self.counters.count("snapshot: transfer interrupted");
        }
        // The receiver does not learn of a cut link, so the transfer hangs.
        if self.network.is_cut(from, node) {
            return;
        }
        if fails || gone {
            self.counters.count("snapshot: transfer failed partway");
            return self.snapshot_failed(node, fetch);
        }
        if !self.takes_fetch(node, fetch) {
            return;
        }
        let machine = StateMachine::open_existing(engine.clone()).expect("a copy of a valid state can be opened");
        let (position, membership) = (machine.applied(), machine.membership().clone());
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        process.received = Some(engine);
        self.trace_line(format_args!("node {}: a snapshot at {position} has arrived from node {}", node + 1, from + 1));
        self.push(node, Input::SnapshotFetched { position, membership });
    }

    /// Records that the node has been repaired.
    pub(crate) fn repaired(&mut self, node: usize) {
        let process = self.nodes[node].process.as_ref().expect("events of earlier generations are dropped");
        if let Err(source) = process.repair.finish() {
            let path = process.repair.path();
            return self.fail(node, &NodeFailure::Marker { path, source });
        }
        self.counters.count("repair: a node was repaired");
        self.nodes[node].damage.lost = self.nodes[node].damage.hidden || self.nodes[node].damage.is_diverged;
        self.trace_line(format_args!("node {}: is repaired", node + 1));
        self.push(node, Input::Repaired);
    }

    /// Terminates the process after a fatal error. Records any damage for the next start, as the
    /// server does.
    pub(crate) fn fail(&mut self, node: usize, error: &NodeFailure) {
        self.trace_line(format_args!("node {}: stops: {error}", node + 1));
        if self.is_too_old(node, error) {
            return self.kill(node);
        }
        let damage = self.nodes[node].damage;
        assert!(damage.hidden || damage.full, "node {} stopped, but its disk was not damaged: {error:?}", node + 1);
        self.counters.count("process: stopped by a disk error");
        let process = self.nodes[node].process.as_ref();
        let has_peers = process.is_some_and(|process| process.service.host().members.have_other_voters());
        if let Some(loss) = Loss::of_failure(error).filter(|_| has_peers) {
            self.counters.count("repair: damage found while running");
            // If writing the damage marker fails too, the next start finds the damage by itself.
            let _ = DamageNote::new(Arc::new(self.nodes[node].disks.data.clone())).write(loss);
        }
        self.kill(node);
        if damage.forgotten {
            // Data that was reported as flushed is lost now.
            let disks = &self.nodes[node].disks;
            disks.log.crash(&mut self.random);
            disks.data.crash(&mut self.random);
        }
    }
}

/// Records the peers before anyone learns of the applied entries, as the apply thread does.
fn note_peers(process: &mut Process) -> Result<(), NodeFailure> {
    let noted = process.peers.follow(process.machine.applied().index, process.machine.membership());
    noted.map_err(|source| NodeFailure::Marker { path: process.peers.path(), source })
}
