//! Starts, stops and pauses processes.

use crate::clients::address_of;
use crate::environment::schedule::Time;
use crate::world::node::turns::UNREACHABLE_DELAY;
use crate::world::node::{Found, LogWork, Presence, Process, StateJob};
use crate::world::{AtClient, AtNode, Event, InProcess, World};
use client::routing::policy::Failure;
use raft::Role;
use replica::consensus::driver::Input;
use replica::errors::error::StartError;
use std::time::Duration;
use storage::state::{StateError, StoreError};
use storage::wal::disk::Disk;

/// How long a node is down.
const DOWN_TIME: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(15));

impl World {
    pub(crate) fn at_node(&mut self, node: usize, what: AtNode) {
        if self.nodes[node].paused_until.is_some() && !matches!(what, AtNode::Resume | AtNode::Start) {
            return self.nodes[node].deferred.push(Event::Node { node, what });
        }
        match what {
            AtNode::Start => self.start(node),
            AtNode::Resume => self.resume(node),
            AtNode::Run(effect) => {
                effect(self, node);
                self.forward_answers(node);
            }
            AtNode::Deliver { from, from_generation, to_generation, message, vote, late } => {
                self.deliver(node, from, (from_generation, to_generation), message, vote, late);
            }
            AtNode::LostLog { timestamp } => self.hear_of_lost_log(node, timestamp),
            AtNode::ClientRequest { operation, pending } => self.asked(node, operation, pending),
            AtNode::Forwarded { generation, pending } => self.forwarded(node, generation, pending),
            AtNode::Watch { watcher, stream, request } => self.watch_asked(node, watcher, stream, &request),
            AtNode::Unwatch { watcher, stream } => self.unwatch(node, watcher, stream),
            AtNode::OpenSnapshot { peer, peer_generation, fetch, number } => {
                self.open_snapshot(node, peer, peer_generation, fetch, number);
            }
        }
    }

    pub(crate) fn in_process(&mut self, node: usize, generation: u64, what: InProcess) {
        if self.nodes[node].generation != generation || self.nodes[node].process.is_none() {
            return;
        }
        if self.nodes[node].paused_until.is_some() {
            return self.nodes[node].deferred.push(Event::Process { node, generation, what });
        }
        match what {
            InProcess::Turn { number } => self.turn(node, number),
            InProcess::LogDone => self.log_done(node),
            InProcess::StateDone => self.state_done(node),
            InProcess::Loaded(load) => self.loaded(node, load),
            InProcess::Serve(reads) => self.serve(node, reads),
            InProcess::Flush => self.flush_state(node),
            InProcess::Repaired => self.repaired(node),
            InProcess::Space => {
                self.sample_space(node);
                self.introduce(node);
                self.check_files(node);
                self.request_progress(node);
                self.compare_states(node);
                self.maintain(node);
                self.undo_and_back_up(node);
                if self.settings.access && self.has_clients() {
                    self.send_guest(node);
                }
            }
            InProcess::Run(effect) => {
                effect(self, node);
                self.forward_answers(node);
            }
            InProcess::Input(input) => self.push(node, input),
            InProcess::Attempted(waiter, result) => self.attempted(waiter, *result),
            InProcess::Shutdown => self.continue_shutdown(node),
            InProcess::FetchTimedOut { number } => self.snapshot_failed(node, number),
            InProcess::SnapshotArrived { fetch, from, from_generation, engine } => {
                self.snapshot_arrived(node, fetch, from, from_generation, engine);
            }
        }
    }

    fn start(&mut self, node: usize) {
        if self.nodes[node].process.is_some() || self.nodes[node].presence != Presence::Active {
            return;
        }
        self.repair_if_diverged(node);
        if !self.prepare_pod(node) {
            return;
        }
        let now = self.schedule.now();
        // The start is interrupted. The next start must still succeed.
        let hidden = self.nodes[node].damage.hidden && !self.nodes[node].damage.forgotten;
        let cut_short = self.crashes_are_on() && !hidden && self.random.chance(100);
        if cut_short {
            let after = u32::try_from(self.random.below(12)).expect("small");
            self.nodes[node].disks.log.cut_power_after(after);
            self.nodes[node].disks.data.cut_power_after(after);
        }
        self.choose_version(node);
        self.nodes[node].generation += 1;
        let seed = self.random.next();
        let started = self.nodes[node].start(now, &self.settings, self.bootstrap, seed);
        if let Err(StartError::Removed { .. }) = started {
            return self.leave(node);
        }
        if cut_short {
            self.counters.count("process: crash in the middle of recovery");
            self.trace_line(format_args!("node {}: power cut while it starts", node + 1));
            self.end(node, true);
            return self.schedule_start(node);
        }
        let found = match started {
            Ok(found) => found,
            Err(StartError::Store(StoreError::State { source: StateError::UnknownFormat { .. }, .. })) => {
                self.counters.count("upgrade: the old version refused to start on a newer state");
                self.install_newest(node);
                self.end(node, false);
                return self.schedule_start(node);
            }
            Err(error) if self.believes_it_is_alone(node, &error) => {
                self.counters.count("recovery: an operator configured a node to join");
                self.trace_line(format_args!("node {}: does not start: {error}", node + 1));
                self.configure_joining(node);
                self.end(node, false);
                return self.schedule_start(node);
            }
            Err(error) => {
                let damage = self.nodes[node].damage;
                assert!(
                    damage.hidden || damage.full,
                    "node {} fails to start in generation {}: {error:?}: {error}",
                    node + 1,
                    self.nodes[node].generation
                );
                self.counters.count("recovery: a start failed on a failing disk");
                self.trace_line(format_args!("node {}: does not start: {error}", node + 1));
                self.end(node, false);
                return self.schedule_start(node);
            }
        };
        let generation = self.nodes[node].generation;
        self.trace_line(format_args!("node {}: generation {generation} starts: {found:?}", node + 1));
        self.note_found(node, found);
        self.settle_damage(node, found);
        if let Some(process) = &self.nodes[node].process {
            self.checks.state(node, process.machine.applied(), process.machine.state_hash());
        }
        self.recall_refusal(node);
        self.schedule_turn(node, now);
        let delay = self.random.latency(Duration::from_millis(1), Duration::from_millis(200));
        self.later(node, delay, InProcess::Run(Box::new(World::introduce)));
        let delay = self.random.duration(Duration::ZERO, Duration::from_secs(1));
        self.later(node, delay, InProcess::Space);
    }

    /// Whether a node refuses to start because it has lost data and believes that it is the only
    /// voter: an initial member that lost its disk, or a node that had not applied the membership
    /// change that added others. The simulator knows that there are others.
    fn believes_it_is_alone(&self, node: usize, error: &StartError) -> bool {
        let is_alone = matches!(error, StartError::NeverStarted { .. } | StartError::NoPeers { .. });
        is_alone && self.nodes[node].damage.lost
    }

    /// Configures the node to join, as an operator who follows the error's advice would.
    fn configure_joining(&mut self, node: usize) {
        let joins = self.settings.provisioned(self.nodes[node].id, self.nodes[node].configured_to_join).joining;
        let state = &mut self.nodes[node];
        state.configured_to_join = true;
        if joins {
            let data = &state.disks.data;
            let removed = data.remove("PEERS").and_then(|()| data.sync_directory());
            removed.expect("only the PEERS file can make a joined node believe that it is alone");
        }
    }

    fn note_found(&mut self, node: usize, found: Found) {
        if found.torn_tail {
            self.counters.count("recovery: torn tail dropped");
        }
        if found.unfinished_install {
            self.counters.count("recovery: interrupted snapshot installation completed");
        }
        if found.log_last > found.applied {
            self.counters.count("recovery: log extends beyond the applied index");
        }
        if found.lost.is_none() && !found.under_repair && found.applied < self.nodes[node].applied_ever {
            self.counters.count("recovery: state lost in a crash was replayed from the log");
        }
    }

    /// Simulates `kill -9`, which the kernel's page cache survives.
    pub(crate) fn kill(&mut self, node: usize) {
        self.counters.count("process: kill -9");
        self.stop(node, false);
        self.schedule_start(node);
    }

    /// Cuts the power.
    pub(crate) fn cut_power(&mut self, node: usize) {
        self.counters.count("process: power cut");
        self.stop(node, true);
        self.schedule_start(node);
    }

    pub(crate) fn schedule_start(&mut self, node: usize) {
        let delay = self.random.latency(DOWN_TIME.0, DOWN_TIME.1);
        self.schedule.after(delay, Event::Node { node, what: AtNode::Start });
    }

    fn stop(&mut self, node: usize, power: bool) {
        if self.nodes[node].process.is_none() {
            return;
        }
        let leads = self.nodes[node].leads();
        if leads {
            self.counters.count("process: leader crashed");
        }
        let under_way = self.nodes[node].process.as_ref().is_some_and(|process| process.log_work.is_some());
        if under_way && leads {
            self.counters.count("process: leader crashed during a log write");
        }
        if under_way && self.random.chance(700) {
            self.counters.count("process: crash in the middle of a log write");
            let after = u32::try_from(self.random.below(8)).expect("small");
            self.nodes[node].disks.log.cut_power_after(after);
            let process = self.nodes[node].process.as_mut().expect("checked above");
            let work = process.log_work.take().expect("checked above");
            // All of the work may have reached the disk, including a membership entry.
            self.note_log_work(node, &work);
            // Nobody learns whether the write succeeded.
            let process = self.nodes[node].process.as_mut().expect("checked above");
            let _ = process.do_log_work(work);
        }
        self.interrupt_install(node);
        self.trace_line(format_args!("node {}: {}", node + 1, if power { "power cut" } else { "kill -9" }));
        self.end(node, power);
        if self.nodes[node].damage.lost && leads {
            self.counters.count("process: leader with a damaged disk crashed");
        }
        if self.active_nodes().all(|node| self.nodes[node].process.is_none()) {
            self.counters.count("process: all nodes down at once");
        }
    }

    /// Interrupts a snapshot installation in progress, so that the state may have been switched
    /// while the log has not.
    fn interrupt_install(&mut self, node: usize) {
        let installing = self.nodes[node].process.as_ref().and_then(|process| match process.state_jobs.front() {
            Some(StateJob::Install(install)) if process.state_busy => Some(*install),
            _ => None,
        });
        if let Some(install) = installing
            && self.random.chance(700)
        {
            let crate::world::node::Node { disks, process, .. } = &mut self.nodes[node];
            let process = process.as_mut().expect("it is installing");
            disks.data.cut_power_after(u32::try_from(self.random.below(8)).expect("small"));
            if process.intent.begin(install.position).is_ok() {
                disks.engine = process.received.take().expect("the core installs only a received snapshot");
                if self.random.chance(500) {
                    let _ = process.do_log_work(LogWork::Install(install));
                }
            }
        }
    }

    /// Terminates the process. A power cut also loses data that was not flushed.
    pub(crate) fn end(&mut self, node: usize, power: bool) {
        let process = self.nodes[node].process.take();
        let state = &mut self.nodes[node];
        state.damage.lost_power |= power;
        for disk in [&state.disks.log, &state.disks.data] {
            if power {
                disk.crash(&mut self.random);
            } else {
                disk.kill();
            }
        }
        if state.disks.engine.is_flushing() {
            self.counters.count("disk: crash during the flush of a layer");
        }
        state.disks.engine.crash();
        self.wake(node);
        if let Some(process) = process {
            self.break_connections(node, process);
            // The machine is still up, so it reports that the port is closed.
            for other in (0..self.nodes.len()).filter(|_| !power) {
                if self.nodes[other].process.is_some() && !self.network.is_cut(node, other) {
                    let (delay, peer) =
                        (self.random.duration(UNREACHABLE_DELAY.0, UNREACHABLE_DELAY.1), self.nodes[node].id);
                    self.later(other, delay, InProcess::Input(Input::Unreachable { peer }));
                }
            }
        }
    }

    /// Breaks the client connections. Clients either notice that their requests are lost, or time
    /// out.
    fn break_connections(&mut self, node: usize, process: Process) {
        for pending in process.requests.values() {
            if let Some(waiter) = pending.forwarder {
                self.lose_forwarded(node, waiter);
                continue;
            }
            let Some(delay) = self.network.client_delay(pending.client, node) else { continue };
            if self.random.chance(700) {
                let failure = Failure::Lost(format!("the connection to {} broke", address_of(node)));
                let what = AtClient::Failed { attempt: pending.attempt, failure };
                self.schedule.after(delay, Event::Client { client: pending.client, what });
            }
        }
    }

    /// Pauses the process for a while.
    pub(crate) fn pause(&mut self, node: usize, pause: Duration) {
        let leads = self.nodes[node].leads();
        if self.nodes[node].process.is_none() || self.nodes[node].paused_until.is_some() {
            return;
        }
        self.counters.count("process: pause");
        if leads {
            self.counters.count("process: leader paused");
        }
        let until = self.schedule.now() + pause;
        self.trace_line(format_args!("node {}: is paused until {until}", node + 1));
        self.nodes[node].paused_until = Some(until);
        self.schedule.at(until, Event::Node { node, what: AtNode::Resume });
    }

    fn resume(&mut self, node: usize) {
        let now = self.schedule.now();
        if self.nodes[node].paused_until.is_some_and(|until| until <= now) {
            self.wake(node);
        }
    }

    /// Resumes a paused process, which receives everything that arrived in the meantime.
    fn wake(&mut self, node: usize) {
        let now = self.schedule.now();
        self.nodes[node].paused_until = None;
        for event in std::mem::take(&mut self.nodes[node].deferred) {
            self.schedule.at(now, event);
        }
    }

    /// Restores the disks and the normal speed of the nodes in `which`, and starts or resumes them.
    pub(crate) fn heal_nodes(&mut self, which: &[usize]) {
        let now: Time = self.schedule.now();
        for node in which {
            self.restore_disk(*node);
            let state = &mut self.nodes[*node];
            state.slowness = 1;
            state.stalled_until = now;
            state.state_stalled_until = now;
            if state.paused_until.is_some() {
                state.paused_until = Some(now);
                self.schedule.at(now, Event::Node { node: *node, what: AtNode::Resume });
            }
            if state.process.is_none() {
                self.schedule.at(now, Event::Node { node: *node, what: AtNode::Start });
            }
        }
    }

    /// The leader in the highest term, if any.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leaders = self.nodes.iter().enumerate().filter_map(|(index, node)| {
            let status = node.process.as_ref()?.driver.core().status();
            (status.role == Role::Leader).then_some((status.term, index))
        });
        leaders.max().map(|(_, index)| index)
    }
}
