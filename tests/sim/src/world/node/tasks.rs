//! Runs the `async` functions of the production code in simulated time.
//!
//! A task waits through the process's [`SimServiceHost`], which turns each wait into an [`Effect`] on the
//! world. Tasks are polled in the order in which they were woken, so a run stays deterministic.

use crate::environment::network::Delivery;
use crate::world::node::service::SimServiceHost;
use crate::world::node::{Outbox, Process, index_of};
use crate::world::{AtNode, Event, InProcess, World};
use bytes::Bytes;
use futures_channel::oneshot;
use protocol::proto::admin::request::Kind;
use protocol::proto::client::Member;
use protocol::{Request, Response};
use raft::NodeId;
use replica::maintenance::Maintainer;
use replica::serving::access::Permissions;
use replica::serving::runtime::Runtime;
use replica::serving::service::Service;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

/// How long work on another thread takes.
const WORK_TIME: (Duration, Duration) = (Duration::from_micros(5), Duration::from_millis(20));
/// How long it takes to notice that a member does not respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Something that a task does to the world. The second argument is the task's node.
pub(crate) type Effect = Box<dyn FnOnce(&mut World, usize) + Send>;

/// The tasks of one process.
#[derive(Default)]
pub(crate) struct Tasks {
    running: BTreeMap<u64, Pin<Box<dyn Future<Output = ()>>>>,
    woken: Outbox<u64>,
    count: u64,
}

struct TaskWaker {
    id: u64,
    woken: Outbox<u64>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.woken.put(self.id);
    }
}

impl Tasks {
    fn poll_woken(&mut self) {
        for id in self.woken.take() {
            let Some(task) = self.running.get_mut(&id) else { continue };
            let waker = Waker::from(Arc::new(TaskWaker { id, woken: self.woken.clone() }));
            if task.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                self.running.remove(&id);
            }
        }
    }
}

impl SimServiceHost {
    /// Acts on the world as soon as the current task waits.
    pub(crate) fn in_world(&self, effect: impl FnOnce(&mut World, usize) + Send + 'static) {
        self.effects.put(Box::new(effect));
    }

    /// Acts on the world, and returns the result.
    pub(crate) async fn ask_world<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&mut World, usize) -> T + Send + 'static,
    ) -> T {
        let (sender, answer) = oneshot::channel();
        self.in_world(|world, node| drop(sender.send(ask(world, node))));
        answer.await.expect("a task ends with its process")
    }

    pub(crate) fn count(&self, what: &'static str) {
        self.in_world(move |world, _| world.counters.count(what));
    }

    /// Waits for as long as `choose` says.
    pub(crate) async fn wait(&self, choose: impl FnOnce(&mut World, usize) -> Duration + Send + 'static) {
        let (done, waiting) = oneshot::channel::<()>();
        self.in_world(|world, node| {
            let delay = choose(world, node);
            world.later(node, delay, InProcess::Run(Box::new(|_, _| drop(done))));
        });
        let _dropped = waiting.await;
    }

    /// Waits for as long as a step of another thread takes.
    pub(crate) async fn pause(&self) {
        self.wait(|world, node| world.random.latency(WORK_TIME.0, WORK_TIME.1) * world.nodes[node].slowness).await;
    }
}

impl Runtime for SimServiceHost {
    fn now(&self) -> Duration {
        self.clocks.lock().monotonic
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        self.wait(move |_, _| duration)
    }

    async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.pause().await;
        let output = work();
        self.pause().await;
        output
    }
}

/// The handle of a task to its process.
#[derive(Clone)]
pub(crate) struct TaskNode(pub(crate) Arc<Service<SimServiceHost>>);

impl Maintainer for TaskNode {
    type Host = SimServiceHost;

    fn service(&self) -> &Service<SimServiceHost> {
        &self.0
    }

    fn call_here(&self, sender: Permissions, request: Request) -> impl Future<Output = Response> + Send {
        self.call_for_promotion(sender, request)
    }

    async fn request(&self, member: &Member, kind: Kind) -> Result<Bytes, String> {
        let (sender, reply) = oneshot::channel();
        let peer = index_of(NodeId(member.id));
        self.host().in_world(move |world, node| world.send_maintenance(node, peer, kind, sender));
        reply.await.unwrap_or_else(|_| Err("it does not respond".to_owned()))
    }
}

type ReplySender = oneshot::Sender<Result<Bytes, String>>;

impl World {
    /// Starts a task in a node's process, if the node is running.
    pub(crate) fn spawn<F: Future<Output = ()> + 'static>(&mut self, node: usize, task: impl FnOnce(TaskNode) -> F) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let tasks = &mut process.tasks;
        tasks.count += 1;
        tasks.running.insert(tasks.count, Box::pin(task(TaskNode(process.service.clone()))));
        tasks.woken.put(tasks.count);
        self.run_tasks_soon(node);
    }

    pub(crate) fn run_tasks_soon(&mut self, node: usize) {
        self.later(node, Duration::ZERO, InProcess::Run(Box::new(|_, _| {})));
    }

    /// Polls the tasks that were woken, and carries out their effects.
    pub(crate) fn run_tasks(&mut self, node: usize) {
        let has_work =
            |process: &Process| !process.tasks.woken.is_empty() || !process.service.host().effects.is_empty();
        while self.nodes[node].process.as_ref().is_some_and(has_work) {
            self.read_clocks(node);
            let process = self.nodes[node].process.as_mut().expect("the node is running");
            process.tasks.poll_woken();
            for effect in process.service.host().effects.take() {
                if self.nodes[node].process.is_some() {
                    effect(self, node);
                }
            }
        }
    }

    fn send_maintenance(&mut self, node: usize, peer: usize, kind: Kind, sender: ReplySender) {
        let Some(delay) = self.delay_between(node, peer) else {
            return self.later(node, REQUEST_TIMEOUT, InProcess::Run(Box::new(|_, _| drop(sender))));
        };
        let answer: Effect = Box::new(move |world, peer| {
            let from = world.nodes[node].id;
            let is_diverged = world.nodes[peer].damage.is_diverged;
            world.spawn(peer, |this| async move {
                let reply = this.answer(from, kind, is_diverged).await;
                this.host().in_world(move |world, peer| {
                    let delay = world.delay_between(peer, node);
                    let deliver: Effect = Box::new(move |_, _| drop(delay.map(|_| sender.send(reply))));
                    let what = AtNode::Run(deliver);
                    world.schedule.after(delay.unwrap_or(REQUEST_TIMEOUT), Event::Node { node, what });
                });
            });
        });
        self.schedule.after(delay, Event::Node { node: peer, what: AtNode::Run(answer) });
    }

    /// Returns how long a request or its reply takes, or `None` if the connection fails.
    fn delay_between(&mut self, from: usize, to: usize) -> Option<Duration> {
        match self.network.delivery(from, to) {
            Delivery::Sent(copy) | Delivery::Twice(copy, _) if !copy.late => Some(copy.delay),
            Delivery::Cut | Delivery::Lost | Delivery::Sent(_) | Delivery::Twice(..) => None,
        }
    }
}
