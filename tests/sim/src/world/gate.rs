//! What the production gate needs from a simulated process, and a guest who tries to get past it.

use crate::world::World;
use crate::world::node::service::SimServiceHost;
use crate::world::node::tasks::TaskNode;
use protocol::Response;
use protocol::proto::client::ErrorCode;
use protocol::sharing::Ledger;
use raft::NodeId;
use replica::gate::{Api, Caller, Gate, GateHost, Intent, Operation, Principal, Record, Row};
use replica::serving::refusal::Refusal;
use replica::serving::runtime::Runtime;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Operations that need the role root, and whether a node may admit them without a leader. This list does not
/// come from the gate's table, so that it notices a wrong row.
const FOR_ROOT: [(Operation, bool); 8] = [
    (Operation::RaiseAlarm, false),
    (Operation::OpenSnapshot, false),
    (Operation::Compact, false),
    (Operation::Purge, false),
    (Operation::ChangeMembers, false),
    (Operation::OpenStaleSnapshot, true),
    (Operation::LogLevel, true),
    (Operation::TransferLeader, true),
];

impl World {
    /// Lets a guest without a role ask a node for an operation that needs root.
    pub(crate) fn send_guest(&mut self, node: usize) {
        let (operation, works_alone) = *self.random.pick(&FOR_ROOT);
        let api = *self.random.pick(&[Api::Maintenance, Api::Grpc]);
        let can_know = self.settings.ages_hold() && !self.nodes[node].damage.reinstalled;
        let own_latest = if can_know { self.nodes[node].applied_ever.0 } else { 0 };
        let needed = if works_alone { own_latest } else { self.checks.applied_last().0 };
        let begins_guarded = self.settings.begins_guarded;
        self.spawn(node, move |this| async move {
            let host = this.0.host();
            let guest = Caller::new(Principal::User("guest".into()), api);
            match this.gate().enter(guest, Intent::Route(operation)).await {
                Ok(_) => {
                    let applied = host.state.published().applied.index.0;
                    assert!(!host.state.is_guarded(), "node {}: a guest is admitted to {operation:?}", node + 1);
                    let was_opened = !begins_guarded || host.state.reader().access().revision() > 1;
                    assert!(
                        was_opened,
                        "node {}: a guest is admitted, although nobody has opened the cluster",
                        node + 1
                    );
                    assert!(
                        applied >= needed.max(1),
                        "node {}: admits {operation:?} by the state at entry {applied}, before entry {needed}",
                        node + 1
                    );
                }
                Err(Refusal::Recovering) => host.count("gate: a state that had gone back decided nothing"),
                Err(refusal) if refusal.code() == ErrorCode::Permission => host.count("gate: a guest was denied"),
                Err(_) => {}
            }
        });
    }
}

/// Simulated nodes have neither metrics nor an access log.
pub(crate) struct Unrecorded;

impl Record for Unrecorded {
    fn finish(&self, _outcome: Result<Option<&Response>, &Refusal>) {}
}

impl TaskNode {
    pub(crate) fn gate(&self) -> Gate<SimServiceHost> {
        Gate::new(self.0.clone())
    }
}

impl GateHost for SimServiceHost {
    type Record = Unrecorded;

    fn record(&self, _caller: &Caller, _intent: Intent<'_>, _row: &Row) -> Unrecorded {
        Unrecorded
    }

    fn charge(&self, _caller: &Caller, _may_overdraw: bool) -> Result<(), Refusal> {
        Ok(())
    }

    async fn charge_in_turn(&self, _caller: &Caller) -> Result<(), Refusal> {
        Ok(())
    }

    fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    fn cluster(&self) -> &str {
        "simulated"
    }

    fn leader(&self) -> Result<NodeId, Duration> {
        self.leader.lock().map_err(|lost_at| self.now().saturating_sub(lost_at))
    }

    fn election_timeout(&self) -> Duration {
        self.election_timeout
    }

    fn note_recovered(&self) {
        self.has_gone_back.store(false, Ordering::Relaxed);
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.in_world(|world, node| world.spawn(node, |_| task));
    }
}
