//! Nodes that shut down gracefully, for a restart or after their removal.
//!
//! [`replica::consensus::shutdown`] decides the order. This module executes the steps.

use crate::environment::schedule::Time;
use crate::environment::task::{Port, Task};
use crate::world::node::{Node, Process};
use crate::world::{InProcess, World};
use raft::Role;
use replica::consensus::driver::Input;
use replica::consensus::shutdown::{ShuttingDown, shut_down};
use replica::disk::shutdown_note::ShutdownNote;
use replica::errors::failure::NodeFailure;
use replica::serving::service::ServiceHost;
use std::cell::Cell;
use std::ops::ControlFlow::{Break, Continue};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// How often a node checks whether its current step is done.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// How long open requests may take.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(8);

/// A shutdown in progress.
pub(crate) struct Shutdown {
    /// Returns whether the state is complete.
    task: Task<Step, (), bool>,
    view: Rc<Cell<View>>,
    /// The current step, and its deadline.
    waiting: Option<(Step, Time)>,
    refuses_forwarding: bool,
    refuses_all: bool,
}

#[derive(Clone, Copy)]
enum Step {
    HandOver,
    DrainForwarding,
    DrainAll,
}

#[derive(Clone, Copy, Default)]
struct View {
    leads: bool,
    is_replaying: bool,
}

struct Stopping {
    port: Rc<Port<Step, ()>>,
    view: Rc<Cell<View>>,
}

impl ShuttingDown for Stopping {
    type Outcome = bool;

    fn leads(&self) -> bool {
        self.view.get().leads
    }

    fn is_replaying(&self) -> bool {
        self.view.get().is_replaying
    }

    async fn hand_over(&mut self) {
        self.port.request(Step::HandOver).await;
    }

    async fn drain_forwarding(&mut self) {
        self.port.request(Step::DrainForwarding).await;
    }

    async fn drain_all(&mut self) {
        self.port.request(Step::DrainAll).await;
    }

    async fn stop(self, is_complete: bool) -> bool {
        is_complete
    }
}

impl Process {
    /// Whether the node rejects watches, and requests that it would have to forward.
    pub(crate) fn refuses_forwarding(&self) -> bool {
        self.shutdown.as_ref().is_some_and(|shutdown| shutdown.refuses_forwarding)
    }

    pub(crate) fn refuses_all(&self) -> bool {
        self.shutdown.as_ref().is_some_and(|shutdown| shutdown.refuses_all)
    }
}

impl World {
    /// Restarts a node, as an operator would. During planned maintenance, all other nodes must be
    /// running.
    pub(crate) fn restart(&mut self, node: usize) {
        let serves = |node: &Node| node.process.as_ref().is_some_and(|process| process.shutdown.is_none());
        if !self.settings.faults.is_maintenance() || self.active_nodes().all(|node| serves(&self.nodes[node])) {
            self.shut_down(node);
        }
    }

    /// Begins a graceful shutdown, unless one is in progress.
    pub(crate) fn shut_down(&mut self, node: usize) {
        let Some(process) = self.nodes[node].process.as_mut().filter(|process| process.shutdown.is_none()) else {
            return;
        };
        let view = Rc::<Cell<View>>::default();
        let task = Task::new(|port| shut_down(Stopping { port, view: view.clone() }));
        process.shutdown = Some(Shutdown { task, view, waiting: None, refuses_forwarding: false, refuses_all: false });
        self.trace_line(format_args!("node {}: shuts down", node + 1));
        self.later(node, Duration::ZERO, InProcess::Shutdown);
    }

    /// Advances to the next step if the current step is done or has timed out.
    pub(crate) fn continue_shutdown(&mut self, node: usize) {
        let now = self.schedule.now();
        let local = self.nodes[node].clock.read(now);
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let shutdown = process.shutdown.as_mut().expect("the shutdown has begun");
        let leads = process.role == Role::Leader;
        let is_waiting = shutdown.waiting.is_some_and(|(step, until)| {
            now < until
                && match step {
                    Step::HandOver => leads,
                    Step::DrainForwarding => !process.forwarding.is_idle(),
                    Step::DrainAll => !process.requests.is_empty(),
                }
        });
        if !is_waiting {
            let is_replaying = process.service.host().has_gone_back() && process.host.age(local).is_none();
            shutdown.view.set(View { leads, is_replaying });
            match shutdown.task.resume(shutdown.waiting.map(drop)) {
                Break(is_complete) => return self.stop_gracefully(node, is_complete),
                Continue(step) => self.begin_step(node, step),
            }
        }
        self.later(node, CHECK_INTERVAL, InProcess::Shutdown);
    }

    fn begin_step(&mut self, node: usize, step: Step) {
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let shutdown = process.shutdown.as_mut().expect("the shutdown has begun");
        let limit = if let Step::HandOver = step {
            2 * process.driver.core().timing().election_timeout
        } else {
            DRAIN_TIME_MAX
        };
        shutdown.waiting = Some((step, self.schedule.now() + limit));
        match step {
            Step::HandOver => {
                self.counters.count("shutdown: a leader transferred leadership");
                self.push(node, Input::TransferLeadership { target: None, waiter: Box::new(drop) });
            }
            Step::DrainForwarding => {
                shutdown.refuses_forwarding = true;
                self.end_watches(node);
            }
            Step::DrainAll => {
                shutdown.refuses_all = true;
                self.counters.add("shutdown: an open request was awaited", process.requests.len() as u64);
                self.push(node, Input::Draining);
            }
        }
    }

    fn stop_gracefully(&mut self, node: usize, is_complete: bool) {
        let is_removed = self.is_removed(node);
        let Node { process, disks, damage, .. } = &mut self.nodes[node];
        let process = process.as_mut().expect("events of earlier generations are dropped");
        if self.settings.faults.is_maintenance() {
            let open = process.requests.values().map(|pending| &pending.ask).find(|ask| ask.purpose().is_write());
            assert!(
                open.is_none(),
                "node {}: planned maintenance leaves a write without an outcome: {open:?}",
                node + 1
            );
        }
        if is_removed {
            return self.leave(node);
        }
        // Such damage takes effect in a power cut: see `world/disruptions/damage.rs`.
        if damage.forgotten {
            return self.cut_power(node);
        }
        if let Err(error) = process.machine.flush(true) {
            return self.fail(node, &NodeFailure::State(error));
        }
        if is_complete {
            // Without the shutdown marker, the next start assumes a crash.
            let _ = ShutdownNote::new(Arc::new(disks.data.clone())).write(process.machine.applied().index);
        } else {
            self.counters.count("shutdown: before the state had caught up after a crash");
        }
        self.counters.count("shutdown: a node was restarted");
        self.end(node, false);
        self.schedule_start(node);
    }
}
