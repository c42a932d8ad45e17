//! What an admitted request can do.

use super::{CALL_TIMEOUT, Caller, Gate, Intent, Operation, Principal, Refusal};
use crate::clock::wall_clock_ms;
use crate::node::status::NodeStatus;
use crate::service::executor::Outcome;
use crate::service::host::ServerHost;
use crate::service::listeners::Listeners;
use prost::Message;
use protocol::Request;
use protocol::formats::printable;
use protocol::proto::client::{ErrorCode, Member, StatusReply};
use protocol::proto::control;
use protocol::proto::control::request::Kind as Control;
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{Empty, Load, Settings, Times, TimesRequest};
use protocol::sharing::{Account, Resource};
use raft::{LogIndex, NodeId};
use replica::cluster::members::Members;
use replica::consensus::driver::DriverStatus;
use replica::consensus::shared_state::SharedState;
use replica::gate::{self, RETRY_INTERVAL, Record};
use replica::serving::requests::ReadLevel;
use std::sync::Arc;
use std::time::Duration;
use storage::wal::LogReader;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use transport::AdminError;

/// Anybody can send a name with a login, so the access log shortens it.
const LOGGED_NAME_MAX: usize = 128;
/// The leader's status is needed most when the leader hangs, so nobody waits long for it.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// The only way in which an API reaches the state, the log or other members. Clones share the slot.
#[derive(Clone)]
pub(crate) struct Ticket {
    pub(crate) admitted: Arc<gate::Ticket<ServerHost>>,
    pub(super) gate: Arc<Gate>,
}

impl Ticket {
    pub(super) fn new(admitted: gate::Ticket<ServerHost>, gate: &Arc<Gate>) -> Ticket {
        Ticket { admitted: Arc::new(admitted), gate: gate.clone() }
    }

    pub(crate) fn caller(&self) -> &Caller {
        self.admitted.caller()
    }

    pub(crate) fn account(&self) -> &Account {
        self.admitted.account()
    }

    /// Admits a part of this request.
    pub(crate) async fn part(&self, intent: Intent<'_>) -> Result<Ticket, Refusal> {
        Ok(Ticket::new(self.admitted.part(intent).await?, &self.gate))
    }

    /// Records the outcome of the request.
    pub(crate) fn finish<T>(&self, outcome: Result<T, Refusal>) -> Result<T, Refusal> {
        self.admitted.record().finish(outcome.as_ref().map(|_| None));
        outcome
    }

    /// Records that the request has failed.
    pub(crate) fn fail(&self, refusal: Refusal) -> Refusal {
        self.admitted.record().finish(Err(&refusal));
        refusal
    }

    /// Executes a request of the service, here or at the leader.
    pub(crate) fn call(&self, request: Request) -> impl Future<Output = Outcome> {
        self.execute(request, true)
    }

    /// Like [`call`](Ticket::call). Without `may_forward`, this node must be the leader.
    pub(crate) async fn execute(&self, request: Request, may_forward: bool) -> Outcome {
        let record = self.admitted.begin(&request).await?;
        let outcome = self.gate.executor.execute(&self.admitted, request, may_forward).await;
        record.finish(outcome.as_ref().map(Some));
        outcome
    }

    /// Like [`call`](Ticket::call), for a request of `control.proto`.
    pub(crate) async fn control(&self, request: Control) -> Result<control::Reply, Refusal> {
        let part = self.part(Intent::Control(&request)).await?;
        let deadline = Instant::now() + CALL_TIMEOUT;
        let mut doubt = None;
        loop {
            let late = |_| Err(Refusal::new(ErrorCode::Timeout, "the leader has not responded in time"));
            let outcome = timeout_at(deadline, part.attempt_control(&request)).await.unwrap_or_else(late);
            match outcome {
                Err(lost) if lost.code() == ErrorCode::OutcomeUnknown && Instant::now() < deadline => {
                    doubt = Some(lost)
                }
                Err(refusal) if refusal.is_transient() && Instant::now() + RETRY_INTERVAL < deadline => {}
                Ok(_) | Err(_) => return part.finish(outcome.map_err(|refusal| doubt.unwrap_or(refusal))),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn attempt_control(&self, request: &Control) -> Result<control::Reply, Refusal> {
        let sender = self.admitted.permissions();
        let Some(leader) = self.gate.executor.other_leader() else {
            return replica::serving::control::execute(&self.gate.executor.service, &sender, request).await;
        };
        let user = Some(sender.user().unwrap_or_default().to_owned());
        let credential = sender.credential().bytes().clone();
        match self.gate.executor.ask(&leader, &control::Request { kind: Some(request.clone()), user, credential }).await
        {
            Ok(reply) => Message::decode(reply).map_err(|cause| Refusal::new(ErrorCode::Internal, cause.to_string())),
            Err(AdminError::Node(refused)) => Err(refused.into()),
            Err(AdminError::Broken(cause)) => Err(Refusal::new(ErrorCode::OutcomeUnknown, cause)),
        }
    }

    /// Finds the revision at a time, and the times of revisions.
    pub(crate) async fn times(&self, request: TimesRequest) -> Result<Times, Refusal> {
        let _part = self.admitted.part(Intent::Route(Operation::Times)).await?;
        replica::serving::history::times(&self.gate.executor.service, request).await
    }

    /// Exchanges a password for a token.
    pub(crate) async fn log_in(&self, name: String, password: String) -> Result<String, Refusal> {
        // Logins wait here, so that no hash is computed for a client that disconnects in the meantime.
        let turn = self.account().take(Resource::LoginTurns, 1).await;
        let logged_name = printable(name.as_bytes(), LOGGED_NAME_MAX);
        let (sender, token) = oneshot::channel();
        // The client may have disconnected.
        self.gate
            .executor
            .service
            .log_in(name, password, wall_clock_ms(), move |token| drop((turn, sender.send(token))));
        let token = token.await.unwrap_or(Err(Refusal::Stopping));
        if let Some(denial) = token.as_ref().err().filter(|it| it.code() == ErrorCode::Permission) {
            let address = self.caller().source.as_ref().and_then(|source| source.address());
            let action = Operation::LogIn.row().action;
            self.gate.node.access_log.denied(Some(&logged_name), address, action, &denial.to_string());
        }
        token
    }

    /// Waits until the state is as fresh as the request asks for.
    pub(crate) async fn readable(&self, level: ReadLevel) -> Result<(), Refusal> {
        self.gate.executor.service.readable(level, None).await
    }

    /// Waits until this node has applied an entry, or will never do so. Returns false if that takes too long.
    pub(crate) async fn applied(&self, index: LogIndex) -> bool {
        let node = &self.gate.node;
        // A removed member receives no more entries, but the write is still committed.
        let waited = || async move {
            tokio::select! {
                biased;
                reached = timeout(CALL_TIMEOUT, node.applied.reached(index)) => reached.is_ok(),
                true = async { node.draining.begun().await; node.removal.is_known() } => true,
                // This member was too far behind to find its removal in its own log.
                () = node.removal.rejected_by_peer() => true,
            }
        };
        node.applied.has_reached(index) || Box::pin(waited()).await
    }

    pub(crate) fn state(&self) -> &SharedState {
        &self.gate.node.shared
    }

    pub(crate) fn log(&self) -> LogReader {
        self.gate.node.log.clone()
    }

    pub(crate) fn members(&self) -> &Members {
        &self.gate.node.members
    }

    pub(crate) fn inherited(&self) -> backup::Inherited {
        self.gate.node.inherited()
    }

    pub(crate) fn listeners(&self) -> &Listeners {
        &self.gate.node.listeners
    }

    pub(crate) fn settings(&self) -> Settings {
        self.gate.node.settings.list()
    }

    pub(crate) async fn status(&self) -> Result<NodeStatus, Refusal> {
        self.gate.node.reporter.ask().await.ok_or(Refusal::Stopping)
    }

    /// Returns only the driver's status, which is cheap to get.
    pub(crate) async fn driver_status(&self) -> Result<DriverStatus, Refusal> {
        self.gate.node.reporter.ask_driver().await.ok_or(Refusal::Stopping)
    }

    pub(crate) async fn status_of(&self, member: &Member, wait: Duration) -> Result<StatusReply, String> {
        self.gate.executor.status_of(member, wait).await
    }

    pub(crate) fn quotas(&self) -> control::Quotas {
        self.gate.node.quotas()
    }

    /// Measures the load of this node for a second.
    pub(crate) async fn load(&self) -> Load {
        let node = &self.gate.node;
        node.load.measure(&node.ledger, &node.shared.reader()).await
    }

    /// Measures the load of a member for a second.
    pub(crate) async fn load_of(&self, member: &Member, wait: Duration) -> Option<Load> {
        if member.id == self.members().own().0 {
            return Some(self.load().await);
        }
        self.gate.executor.operate(member, Kind::Load(Empty {}), wait).await
    }

    /// Returns the leader if it refuses writes for lack of space. The sizes of the members' states
    /// differ, so this node speaks for itself only if no other leader responds.
    pub(crate) async fn full_member(&self, own: &NodeStatus) -> Option<u64> {
        let leader = own.leader.filter(|leader| *leader != own.node);
        let leader = leader.and_then(|leader| self.members().view().members.get(&NodeId(leader)).cloned());
        if let Some(leader) = leader
            && let Ok(status) = self.status_of(&leader, LEADER_TIMEOUT).await
        {
            return status.full.then_some(leader.id);
        }
        own.full.then_some(own.node)
    }

    /// Whether the caller may learn who holds the most of a shared limit. Anybody on the machine can read the status page.
    pub(crate) fn may_see_holders(&self) -> bool {
        let principal = &self.caller().principal;
        let is_root = !matches!(principal, Principal::Local) && self.admitted.would_permit(Operation::MeasureLoad);
        is_root || matches!(principal, Principal::Monitor(_))
    }
}
