//! The simulated nodes' side of client requests: the production service, surrounded by queues.

use crate::check::OperationId;
use crate::clients::Reply;
use crate::environment::schedule::Time;
use crate::settings::Settings;
use crate::workload::ClientRequest;
use crate::workload::{LIMITS, user_name};
use crate::world::node::engine::SimEngine;
use crate::world::node::tasks::Effect;
use crate::world::node::{Outbox, Pending, StateJob};
use crate::world::{AtClient, Event, InProcess, World};
use parking_lot::Mutex;
use protocol::proto::client as wire;
use protocol::sharing::{Ledger, Plan, Reservation, Resource, Source};
use protocol::{Reception, Request, Response};
use replica::cluster::members::{Members, Standing};
use replica::cluster::removal;
use replica::consensus::driver::{Input, ReadWaiter};
use replica::consensus::shared_state::SharedState;
use replica::gate::{Api, Caller, Gate, Intent, Principal};
use replica::maintenance::audit::OwnKey;
use replica::serving::access::Permissions;
use replica::serving::refusal::Refusal;
use replica::serving::requests::{Capacity, Query, QueryError, ReadLevel, Refused, ScanReplies, read_failed};
use replica::serving::runtime::Runtime;
use replica::serving::service::{Answer, Interest, Service, ServiceHost};
use replica::serving::watch::WatchHub;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use storage::state::{ReadError, StateMachine};
use wire::ErrorCode;

/// How long a read waits for its thread.
const READ_TIME: (Duration, Duration) = (Duration::from_micros(2), Duration::from_millis(2));

/// The service's requests to its process. The world executes them in simulated time.
pub(crate) struct SimServiceHost {
    inputs: Outbox<Input>,
    reads: Outbox<ReadWaiter>,
    pub(crate) state: SharedState<SimEngine>,
    pub(crate) members: Arc<Members>,
    pub(crate) effects: Outbox<Effect>,
    pub(crate) clocks: Mutex<Clocks>,
    pub(crate) watches: Arc<WatchHub<wire::WatchEvent>>,
    pub(crate) ledger: Ledger,
    pub(crate) is_draining: AtomicBool,
    pub(crate) has_gone_back: AtomicBool,
    pub(crate) is_unfit: AtomicBool,
    /// The leader, or the time since which the process has known none.
    pub(crate) leader: Mutex<Result<raft::NodeId, Duration>>,
    pub(crate) election_timeout: Duration,
    pub(crate) key: Arc<OwnKey>,
    pub(crate) reception: Mutex<Reception>,
    /// The reading of the monotonic clock at the start.
    pub(crate) started: Duration,
    /// See [`Settings::gets_per_shortage`].
    gets_per_shortage: Option<u64>,
    gets: AtomicU64,
}

/// The readings of a node's clocks when its service last ran.
#[derive(Default)]
pub(crate) struct Clocks {
    pub(crate) monotonic: Duration,
    wall_ms: u64,
    /// An upper bound on the state's age.
    age: Option<Duration>,
}

impl SimServiceHost {
    /// Creates the service of a process that has just started.
    pub(crate) fn open(
        now: Time,
        members: Members,
        machine: &StateMachine<SimEngine>,
        key: Arc<OwnKey>,
        has_gone_back: bool,
        settings: &Settings,
    ) -> Arc<Service<SimServiceHost>> {
        let plan = Plan::of(256 << 20)
            .with_limit(Resource::NativeWatches, settings.watches_max)
            .with_limit(Resource::Events, settings.event_bytes_max);
        let service_host = SimServiceHost {
            ledger: Ledger::new(plan, ()),
            inputs: Outbox::default(),
            reads: Outbox::default(),
            state: SharedState::of(machine),
            members: Arc::new(members),
            effects: Outbox::default(),
            clocks: Mutex::default(),
            watches: Arc::new(WatchHub::new(machine.revision(), settings.watch_sizes, |event| {
                let bytes = prost::Message::encoded_len(&event);
                (event, bytes)
            })),
            is_draining: AtomicBool::new(false),
            has_gone_back: has_gone_back.into(),
            is_unfit: AtomicBool::new(false),
            leader: Mutex::new(Err(now.since(Time::START))),
            election_timeout: settings.raft.election_timeout,
            key,
            reception: Mutex::default(),
            started: now.since(Time::START),
            gets_per_shortage: settings.gets_per_shortage,
            gets: AtomicU64::new(1),
        };
        let small = Capacity { transaction_delete_keys_max: 2, keys_with_ttl_max: 2 };
        let capacity = if settings.delete_keys_max < 10 { small } else { Capacity::UNLIMITED };
        let service = Service::new(settings.limits, capacity, Arc::new(service_host));
        Arc::new(service.with_delete_keys_max(settings.delete_keys_max))
    }

    fn lacks_memory(&self) -> bool {
        self.gets_per_shortage.is_some_and(|period| self.gets.fetch_add(1, Ordering::Relaxed).is_multiple_of(period))
    }
}

impl ServiceHost for SimServiceHost {
    type Engine = SimEngine;

    fn submit(&self, input: Input) {
        self.inputs.put(input);
    }

    fn serve(&self, read: ReadWaiter) {
        self.reads.put(read);
    }

    fn state(&self) -> &SharedState<SimEngine> {
        &self.state
    }

    fn age(&self) -> Option<Duration> {
        self.clocks.lock().age
    }

    fn has_gone_back(&self) -> bool {
        self.has_gone_back.load(Ordering::Relaxed)
    }

    fn is_unfit(&self) -> bool {
        self.is_unfit.load(Ordering::Relaxed)
    }

    fn members(&self) -> &Arc<Members> {
        &self.members
    }

    fn is_removed(&self) -> bool {
        removal::standing(&self.members, &self.reception.lock()) == Standing::Removed
    }

    fn when_settled(&self, then: impl FnOnce() + Send + 'static) {
        if self.is_settled() {
            return then();
        }
        self.in_world(|world, node| {
            world.spawn(node, |this| async move {
                this.0.host().wait_until_settled().await;
                then();
            });
        });
    }

    fn wall_clock_ms(&self) -> u64 {
        self.clocks.lock().wall_ms
    }

    fn at_wall_clock(&self, _time_ms: u64, then: impl FnOnce() + Send + 'static) {
        then();
    }

    fn read_failed(&self, cause: ReadError) {
        let is_refusal =
            matches!(cause, ReadError::Compacted { .. } | ReadError::Future { .. } | ReadError::TooLarge(_));
        assert!(is_refusal, "a state in memory cannot be read: {cause}");
    }

    fn answer_query(&self, question: Query, sender: Permissions, answer: impl Answer) {
        let answered = question.answer(&LIMITS, &self.state.reader(), &sender);
        answer.send(answered.unwrap_or_else(|error| Response::Error(*refusal_of(error))));
    }

    fn expects_large_get(&self, _answer: &impl Answer) -> bool {
        self.lacks_memory()
    }

    fn answer_large_get(
        &self,
        response: Option<Response>,
        read: impl Fn() -> Response + Send + Sync + 'static,
        answer: impl Answer,
    ) {
        match response {
            Some(response) if !self.lacks_memory() => return answer.send(response),
            Some(_) => self.count("client: a large get was dropped and read again"),
            None => self.count("client: a get waited for memory"),
        }
        self.in_world(|world, node| {
            world.spawn(node, |this| async move { answer.send(this.0.host().blocking(read).await) });
        });
    }

    fn answer_status(&self, _request: wire::StatusRequest, _answer: impl Answer) {
        unreachable!("simulated clients do not ask for the status");
    }

    fn node_config(&self, _request: wire::NodeConfigRequest) -> Response {
        unreachable!("simulated operators write configurations themselves");
    }

    fn hash_password(&self, _password: String, _then: impl FnOnce(Result<String, Refused>) + Send + 'static) {
        unreachable!("simulated users have no passwords");
    }

    fn check_password(
        &self,
        _password: String,
        _hash: Option<String>,
        _then: impl FnOnce(Result<bool, Refused>) + Send + 'static,
    ) {
        unreachable!("simulated users have no passwords");
    }
}

/// Pairs of clients share a name, and some pairs share an address too. A third of the clients are of an older version.
pub(super) fn source_of(client: usize) -> Arc<Source> {
    let port = u8::try_from(client).expect("there are few clients");
    let address = SocketAddr::from(([10, 0, 0, port / 3], port.into()));
    Arc::new(Source::new(Some(user_name(client / 2).into()), Some(address)).with_forwarding(client % 3 != 1))
}

fn refusal_of(error: QueryError) -> Refused {
    match error {
        QueryError::Refused(refused) => refused,
        QueryError::Read(cause) => read_failed(&cause),
    }
}

/// Receives the response to one request, under the request's ID.
struct ResponseSender {
    number: u64,
    source: Arc<Source>,
    answers: Outbox<(u64, Reply)>,
}

impl Answer for ResponseSender {
    fn respond(self, outcome: Result<Response, Refusal>, _memory: Option<Reservation>) {
        self.answers.put((self.number, Reply::Call(outcome.unwrap_or_else(Response::from))));
    }

    fn interest(&self) -> Interest {
        Arc::new(|| true)
    }

    fn source(&self) -> Option<Arc<Source>> {
        Some(self.source.clone())
    }
}

impl World {
    /// Handles a client's request that arrives at a node.
    pub(crate) fn asked(&mut self, node: usize, operation: OperationId, pending: Pending) {
        let is_cut = self.network.is_client_cut(pending.client, node);
        let Some(process) = self.nodes[node].process.as_mut().filter(|_| !is_cut) else { return };
        let forwarded = match &pending.ask {
            ClientRequest::Call(request)
                if self.clients[pending.client].is_forwarded && pending.ask.purpose().is_write() =>
            {
                Some(request.clone())
            }
            ClientRequest::Call(_) | ClientRequest::Scan(_) => None,
        };
        if process.refuses_all() || (forwarded.is_some() && process.refuses_forwarding()) {
            let number = process.register(pending);
            self.send_answer(
                node,
                number,
                Reply::Call(Response::error(ErrorCode::Unavailable, "the node is stopping")),
            );
        } else if let Some(request) = forwarded {
            let number = process.register(pending);
            self.forward(node, number, operation, request);
        } else {
            self.accept(node, pending);
        }
    }

    /// Lets the node's service see the current time.
    pub(crate) fn read_clocks(&mut self, node: usize) {
        let (now, state) = (self.schedule.now(), &mut self.nodes[node]);
        let wall_ms = state.wall_clock_ms(now);
        let Some(process) = &state.process else { return };
        *process.service.host().clocks.lock() =
            Clocks { monotonic: now.since(Time::START), wall_ms, age: process.host.age(state.clock.read(now)) };
    }

    /// Hands a request to the node's service.
    pub(crate) fn accept(&mut self, node: usize, pending: Pending) {
        self.read_clocks(node);
        let process = self.nodes[node].process.as_mut().expect("the request has just arrived");
        let (client, ask) = (pending.client, pending.ask.clone());
        // Only the sessions of forwarding nodes reach the small limit on stored responses.
        let may_forward =
            self.settings.limits == LIMITS && pending.forwarder.is_some_and(|waiter| waiter.may_forward_from(node));
        let api = if may_forward { Api::Grpc } else { pending.forwarder.map_or(Api::Native, |_| Api::Forwarded) };
        let number = process.register(pending);
        let level = level_of(&ask);
        if level == ReadLevel::Lease && self.settings.raft.lease_reads && process.role == raft::Role::Leader {
            self.counters.count("client: lease read at a leader");
        }
        let answers = process.answers.clone();
        let service_host = process.service.host().clone();
        let source = source_of(client);
        let caller =
            Caller { source: Some(source.clone()), ..Caller::new(Principal::User(user_name(client).into()), api) };
        match ask {
            ClientRequest::Call(request) => {
                Gate::new(process.service.clone()).call(&caller, request, ResponseSender { number, source, answers })
            }
            ClientRequest::Scan(scan) => {
                let chunk_pairs_max = self.settings.chunk_pairs_max;
                let respond = move |scanned: Result<_, Refusal>| {
                    answers.put((number, scanned.map_or_else(|refusal| Reply::Call(refusal.into()), Reply::Scan)))
                };
                self.spawn(node, move |this| async move {
                    let sender = match this.gate().enter(caller, Intent::Scan(&scan)).await {
                        Ok(ticket) => ticket.permissions(),
                        Err(refusal) => return respond(Err(refusal)),
                    };
                    let host = this.0.host().clone();
                    this.0.when_readable(level, scan.revision_min, move |allowed| {
                        let range = scan.range.clone().unwrap_or_default();
                        let read = || {
                            let replies = ScanReplies::of_sender(&host.state.reader(), &sender, &range, &scan)?;
                            Ok(replies.with_chunk_pairs_max(chunk_pairs_max).collect::<Result<Vec<_>, _>>()?)
                        };
                        respond(allowed.and_then(|()| Ok(read().map_err(refusal_of)?)));
                    });
                });
                self.run_tasks(node);
            }
        }
        if let ReadLevel::Stale { .. } = level {
            let is_served = !service_host.reads.is_empty();
            let (applied, before) = (service_host.state.published().applied.index, self.nodes[node].applied_ever);
            assert!(
                !is_served || applied >= before || !self.settings.ages_hold() || self.nodes[node].damage.reinstalled,
                "node {}: a stale read goes back to entry {applied}, after the node had applied {before}",
                node + 1
            );
            self.check_refused_node(node, is_served);
            self.counters.count(if is_served {
                "client: stale read"
            } else {
                "client: stale read rejected, the state is too old"
            });
        }
        self.forward_answers(node);
    }

    /// Serves reads whose index has been applied, as a read thread does.
    pub(crate) fn serve(&mut self, node: usize, reads: Vec<ReadWaiter>) {
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let is_applying = process.state_busy && matches!(process.state_jobs.front(), Some(StateJob::Apply(_)));
        for read in reads {
            if process.role != raft::Role::Leader {
                self.counters.count("client: read served by a follower");
            }
            if is_applying && self.random.chance(500) {
                process.reading.push(read);
            } else {
                read(Ok(()));
            }
        }
        self.forward_answers(node);
    }

    /// Sends waiting responses, and schedules the reads and inputs that the service has submitted.
    pub(crate) fn forward_answers(&mut self, node: usize) {
        self.run_tasks(node);
        let Some(process) = &self.nodes[node].process else { return };
        let (answers, reads) = (process.answers.take(), process.service.host().reads.take());
        // A change of users submits its write only after its read.
        for input in process.service.host().inputs.take() {
            self.push(node, input);
        }
        if !reads.is_empty() {
            let delay = self.random.latency(READ_TIME.0, READ_TIME.1);
            self.later_at_its_speed(node, delay, InProcess::Serve(reads));
        }
        for (number, reply) in answers {
            self.send_answer(node, number, reply);
        }
    }

    /// Lets reads in progress see the state after the next batch is written, but before it is
    /// published.
    pub(crate) fn read_before_publish(&mut self, node: usize) {
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let reads = std::mem::take(&mut process.reading);
        self.counters.add("client: read between a write and its publication", reads.len() as u64);
        if !reads.is_empty() {
            let engine = process.machine.reader().engine().clone();
            engine.before_publish(Box::new(move || reads.into_iter().for_each(|read| read(Ok(())))));
        }
    }

    pub(crate) fn send_answer(&mut self, node: usize, number: u64, reply: Reply) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let Pending { client, attempt, ask, forwarder } =
            process.requests.remove(&number).expect("a request is answered once");
        if let Reply::Call(Response::Error(error)) = &reply {
            let is_good = !matches!(error.code(), ErrorCode::Invalid | ErrorCode::Internal | ErrorCode::Unsupported);
            assert!(is_good, "node {}: a valid request was rejected: {ask:?}: {error:?}", node + 1);
            let frees_space =
                matches!(ask, ClientRequest::Call(Request::Delete(_) | Request::Compact(_) | Request::LeaseRevoke(_)));
            let lacks_space = error.code() == ErrorCode::NoSpace || error.reason() == wire::ErrorReason::QuotaExceeded;
            assert!(!frees_space || !lacks_space, "node {}: needs space for {ask:?}", node + 1);
            self.counters.add("memory: a key with a TTL was refused", error.message.contains("has memory for").into());
        }
        if let Reply::Scan(replies) = &reply
            && replies.iter().map(|reply| reply.kvs.len()).sum::<usize>() > self.settings.thresholds.part_rows_max
        {
            self.counters.count("client: scan in several parts");
        }
        if let Some(waiter) = forwarder {
            let Reply::Call(response) = reply else { unreachable!("scans are not forwarded") };
            self.respond_to_member(node, waiter, Ok(response));
        } else if let Some(delay) = self.network.client_delay(client, node) {
            let delay = delay * self.nodes[node].slowness;
            let what = AtClient::Answered { attempt, node, reply };
            self.schedule.after(delay, Event::Client { client, what });
        }
    }
}

/// The read level of a request.
fn level_of(ask: &ClientRequest) -> ReadLevel {
    let freshness = ask.freshness().unwrap_or_default();
    ReadLevel::of(freshness.level, freshness.age_ms_max)
        .unwrap_or_else(|error| panic!("a valid read was rejected: {error:?}"))
}
