//! A gate in front of a real service and state machine. A test scripts the leader, the limits and the time.

use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use protocol::proto::client as wire;
use protocol::sharing::{Kind, Ledger, Plan, Reservation, Resource, Source};
use protocol::{Request, Response};
use raft::{Entry, EntryKind, LogIndex, Membership, NodeId, Term};
use raftkv_replica::cluster::directory::{DirectoryMember, MemberDirectory};
use raftkv_replica::cluster::members::Members;
use raftkv_replica::consensus::driver::{Input, ReadRefusal, ReadWaiter, WriteOutcome};
use raftkv_replica::consensus::shared_state::SharedState;
use raftkv_replica::gate::{Api, Caller, Gate, GateHost, Intent, Operation, Record, Row, Ticket};
use raftkv_replica::serving::access::Permissions;
use raftkv_replica::serving::login;
use raftkv_replica::serving::refusal::Refusal;
use raftkv_replica::serving::requests::{Capacity, Query, Refused, RequestLimits};
use raftkv_replica::serving::runtime::Runtime;
use raftkv_replica::serving::service::{Answer, Interest, Service, ServiceHost};
use std::mem::take;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use storage::format::{STATE_FORMAT, STATE_FORMAT_OLDEST};
use storage::payload::{
    AccessChange, AccessRow, BatchEncoder, Certificate, Command, Credential, EncodedCommand, EncodedCredential, User,
};
use storage::state::{Bootstrap, MemoryEngine, Outcome, ReadError, StateMachine};

const LEADER: NodeId = NodeId(2);
const LIMITS: RequestLimits = RequestLimits {
    key_bytes_max: 64,
    value_bytes_max: 64,
    transaction_operations_max: 9,
    leases_max: 9,
    lease_keys_max: 9,
    sessions_max: 9,
    session_answers_max: 9,
};

/// How the node's linearizable reads fare.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Leader {
    /// A read applies everything that is committed.
    #[default]
    Confirms,
    /// A leader is known, but reads are refused.
    Refuses,
    /// A leader is known, but reads never complete.
    FarAhead,
    /// No leader has been known since time zero.
    Unknown,
}

/// The conditions that a test sets, and the accounts that it examines.
#[derive(Default)]
pub(super) struct Script {
    pub(super) now: Duration,
    pub(super) wall_clock_ms: u64,
    pub(super) leader: Leader,
    /// The rate is exceeded before this time.
    pub(super) rate_exceeded_until: Duration,
    /// The node has started after a graceful shutdown, and has not heard from a leader yet.
    pub(super) has_just_started: bool,
    pub(super) charges: usize,
    pub(super) records: usize,
    has_gone_back: bool,
    access_revision: u64,
    unapplied: Vec<EncodedCommand>,
    stalled_reads: Vec<ReadWaiter>,
    tasks: Vec<BoxFuture<'static, ()>>,
}

/// Member 1 of three. In its cluster, `admin` has the role root, and `guest` has no role.
pub(super) struct Node {
    pub(super) gate: Gate<Host>,
    host: Arc<Host>,
}

impl Node {
    /// Creates a node whose state is current.
    pub(super) fn new() -> Node {
        let node = Node::crashed(Leader::Confirms);
        node.catch_up();
        node.host.note_recovered();
        node
    }

    /// Creates a node whose state has gone back to before access control was enabled.
    pub(super) fn crashed(leader: Leader) -> Node {
        let membership = Membership::new([1, 2, 3].map(NodeId));
        let members = (1..=3).map(|id| DirectoryMember { id, ..DirectoryMember::default() }).collect();
        let members =
            Arc::new(Members::new(NodeId(1), MemberDirectory { id_max: 3, members }, &membership, Vec::new()));
        let bootstrap = Bootstrap { cluster: "test".to_owned(), membership };
        let machine = StateMachine::open(MemoryEngine::new(), &bootstrap).unwrap();
        let script = Mutex::new(Script { leader, has_gone_back: true, ..Script::default() });
        let ledger = Ledger::new(Plan::of(1 << 30), ());
        let host =
            Arc::new(Host { state: SharedState::of(&machine), machine: Mutex::new(machine), members, script, ledger });
        for to in STATE_FORMAT_OLDEST + 1..=STATE_FORMAT {
            host.apply(&EncodedCommand::of(&Command::RaiseFormat { to }, None));
        }
        let node = Node { gate: Gate::new(Arc::new(Service::new(LIMITS, Capacity::UNLIMITED, host.clone()))), host };
        node.commit_user("admin", &["root"]);
        node.commit_user("guest", &[]);
        node
    }

    pub(super) fn script(&self) -> MutexGuard<'_, Script> {
        self.host.script.lock()
    }

    /// Commits a command of `admin` in the cluster. This node applies it only when it catches up.
    pub(super) fn commit(&self, command: &Command<'_>) {
        self.script()
            .unapplied
            .push(EncodedCommand::of(command, None).sent_by(Some("admin"), &EncodedCredential::default()));
    }

    /// Like [`commit`](Node::commit), for a user with exactly these roles.
    pub(super) fn commit_user(&self, name: &str, roles: &[&str]) {
        let roles = roles.iter().map(|role| (*role).to_owned()).collect();
        let rows = vec![AccessRow::User(name.to_owned(), Some(User { password: Some("$hash".to_owned()), roles }))];
        let seen = self.script().access_revision;
        self.script().access_revision += 1;
        self.commit(&Command::ChangeAccess(AccessChange { seen, is_on: true, rows }));
    }

    /// Like [`commit`](Node::commit), for the revocation of a certificate. Returns its holder, who is `admin`.
    pub(super) fn commit_revocation(&self, api: Api) -> Caller {
        self.commit(&Command::RevokeCertificates { subject: b"user/admin", time: 1 });
        let certificate = Some(Certificate { id: 1, issued: 1, is_own: true, user: "admin" });
        Caller { credential: Credential { certificate, ..Credential::default() }.encode(), ..super::user("admin", api) }
    }

    pub(super) fn catch_up(&self) {
        self.host.catch_up();
    }

    /// Issues a login token at time zero.
    pub(super) fn login_token(&self, user: &str) -> String {
        login::token(self.host.machine.lock().access(), user, 0).unwrap()
    }

    /// The number of slots that tickets hold.
    pub(super) fn slots(&self) -> usize {
        Resource::ALL.into_iter().filter(|it| it.kind() != Kind::Count).map(|it| self.host.ledger.used(it)).sum()
    }

    /// Uses up all limits and their reserves.
    pub(super) fn take_all_slots(&self) -> Vec<Reservation> {
        let ledger = &self.host.ledger;
        Resource::ALL.map(|it| ledger.account(None).charge(it, ledger.plan().capacity(it))).into()
    }

    pub(super) fn enter(&self, caller: Caller, operation: Operation) -> Result<Ticket<Host>, Refusal> {
        self.run(self.gate.enter(caller, Intent::Route(operation)))
    }

    pub(super) fn call(&self, caller: &Caller, request: Request) -> Result<Response, Refusal> {
        let (sender, response) = oneshot::channel();
        self.gate.call(caller, request, Reply(sender));
        self.run(response).unwrap()
    }

    pub(super) fn call_batch(&self, caller: &Caller, gets: Vec<wire::GetRequest>) -> Vec<Result<Response, Refusal>> {
        let (senders, responses): (Vec<_>, Vec<_>) = gets.iter().map(|_| oneshot::channel()).unzip();
        self.gate.call_batch(caller, gets.into_iter().zip(senders.into_iter().map(Reply)));
        responses.into_iter().map(|response| self.run(response).unwrap()).collect()
    }

    /// Polls a future and the gate's tasks, and lets time pass while they wait.
    pub(super) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        for _ in 0..1_200 {
            let mut tasks = take(&mut self.script().tasks);
            tasks.retain_mut(|task| task.now_or_never().is_none());
            self.script().tasks.append(&mut tasks);
            if let Some(output) = future.as_mut().now_or_never() {
                return output;
            }
            self.script().now += Duration::from_millis(50);
        }
        panic!("the gate has not decided within a minute");
    }
}

pub(super) struct Host {
    machine: Mutex<StateMachine<MemoryEngine>>,
    state: SharedState<MemoryEngine>,
    members: Arc<Members>,
    script: Mutex<Script>,
    ledger: Ledger,
}

impl Host {
    fn catch_up(&self) {
        let mut script = self.script.lock();
        for command in take(&mut script.unapplied) {
            let outcome = self.apply(&command).outcome;
            assert!(
                matches!(
                    outcome,
                    Outcome::AccessChanged { .. } | Outcome::RecordChanged | Outcome::CertificatesRevoked
                ),
                "{outcome:?}"
            );
        }
    }

    fn apply(&self, command: &EncodedCommand) -> WriteOutcome {
        let mut machine = self.machine.lock();
        let mut batch = BatchEncoder::new();
        batch.append_encoded(command);
        let index = LogIndex(machine.applied().index.0 + 1);
        let entry = Entry { term: Term(1), index, kind: EntryKind::Command, payload: batch.take(None) };
        let mut outcomes = Vec::new();
        machine.apply_all(&[entry], &mut outcomes).unwrap();
        self.state.publish(&machine);
        WriteOutcome { index, revision: machine.revision(), outcome: outcomes.remove(0).results.remove(0), work: 0 }
    }
}

impl GateHost for Host {
    type Record = Unrecorded;

    fn record(&self, _caller: &Caller, _intent: Intent<'_>, _row: &Row) -> Unrecorded {
        self.script.lock().records += 1;
        Unrecorded
    }

    fn charge(&self, _caller: &Caller, may_overdraw: bool) -> Result<(), Refusal> {
        let mut script = self.script.lock();
        if script.now < script.rate_exceeded_until && !may_overdraw {
            return Err(Refusal::Quota(Box::default()));
        }
        script.charges += 1;
        Ok(())
    }

    async fn charge_in_turn(&self, caller: &Caller) -> Result<(), Refusal> {
        self.sleep(Duration::from_secs(1)).await;
        self.charge(caller, false)
    }

    fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    fn cluster(&self) -> &str {
        "test"
    }

    fn leader(&self) -> Result<NodeId, Duration> {
        let script = self.script.lock();
        if script.leader == Leader::Unknown { Err(script.now) } else { Ok(LEADER) }
    }

    fn election_timeout(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn note_recovered(&self) {
        self.script.lock().has_gone_back = false;
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.script.lock().tasks.push(task.boxed());
    }
}

impl Runtime for Host {
    fn now(&self) -> Duration {
        self.script.lock().now
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        let end = self.now() + duration;
        std::future::poll_fn(move |_| if self.now() < end { Poll::Pending } else { Poll::Ready(()) })
    }

    async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        work()
    }
}

impl ServiceHost for Host {
    type Engine = MemoryEngine;

    fn submit(&self, input: Input) {
        let leader = self.script.lock().leader;
        if leader == Leader::Confirms {
            self.catch_up();
        }
        match (input, leader) {
            (Input::Read(waiter), Leader::Confirms) => waiter(Ok(())),
            (Input::Read(waiter), Leader::FarAhead) => self.script.lock().stalled_reads.push(waiter),
            (Input::Read(waiter), _) => waiter(Err(ReadRefusal::NotLeader { leader: self.leader().ok() })),
            (Input::Write(write), Leader::Confirms) => (write.waiter)(Ok(self.apply(&write.command))),
            _ => panic!("an unexpected request has reached the driver"),
        }
    }

    fn serve(&self, read: ReadWaiter) {
        read(Ok(()));
    }

    fn state(&self) -> &SharedState<MemoryEngine> {
        &self.state
    }

    fn age(&self) -> Option<Duration> {
        (!self.has_gone_back() && !self.script.lock().has_just_started).then_some(Duration::ZERO)
    }

    fn is_unfit(&self) -> bool {
        false
    }

    fn when_settled(&self, then: impl FnOnce() + Send + 'static) {
        then();
    }

    fn expects_large_get(&self, _answer: &impl Answer) -> bool {
        false
    }

    fn answer_large_get(
        &self,
        response: Option<Response>,
        read: impl Fn() -> Response + Send + Sync + 'static,
        answer: impl Answer,
    ) {
        answer.send(response.unwrap_or_else(read));
    }

    fn has_gone_back(&self) -> bool {
        self.script.lock().has_gone_back
    }

    fn members(&self) -> &Arc<Members> {
        &self.members
    }

    fn wall_clock_ms(&self) -> u64 {
        self.script.lock().wall_clock_ms
    }

    fn at_wall_clock(&self, _time_ms: u64, then: impl FnOnce() + Send + 'static) {
        then();
    }

    fn read_failed(&self, cause: ReadError) {
        panic!("a state in memory cannot be read: {cause}");
    }

    fn answer_query(&self, _query: Query, _sender: Permissions, _answer: impl Answer) {
        unreachable!("no test executes a query");
    }

    fn answer_status(&self, _request: wire::StatusRequest, _answer: impl Answer) {
        unreachable!("no test reads the status");
    }

    fn node_config(&self, _request: wire::NodeConfigRequest) -> Response {
        unreachable!("no test reads a configuration");
    }

    fn hash_password(&self, _password: String, _then: impl FnOnce(Result<String, Refused>) + Send + 'static) {
        unreachable!("no test sends a password");
    }

    fn check_password(&self, _: String, _: Option<String>, _: impl FnOnce(Result<bool, Refused>) + Send + 'static) {
        unreachable!("no test sends a password");
    }
}

pub(super) struct Unrecorded;

impl Record for Unrecorded {
    fn finish(&self, _outcome: Result<Option<&Response>, &Refusal>) {}
}

struct Reply(oneshot::Sender<Result<Response, Refusal>>);

impl Answer for Reply {
    fn respond(self, outcome: Result<Response, Refusal>, _memory: Option<Reservation>) {
        self.0.send(outcome).unwrap();
    }

    fn source(&self) -> Option<Arc<Source>> {
        None
    }

    fn interest(&self) -> Interest {
        Arc::new(|| true)
    }
}
