//! The gate through which every request enters a node (`docs/decisions/0038-gate.md`).
//!
//! An API finds out who the [`Caller`] is and what it asks for. The gate looks up the [`Row`] of that
//! operation, counts the request, charges its rate, reserves its slot, waits until the state is current
//! enough, and checks the permission. The result is a [`Ticket`] or a [`Refusal`].

mod caller;
mod credentials;
mod currency;
pub mod forwarding;
mod intent;
mod operations;
mod permissions;
mod slots;
mod ticket;

pub use caller::{Api, Caller, Principal};
pub use currency::{CALL_TIMEOUT, ELECTION_TIMEOUTS, RETRY_INTERVAL};
pub use intent::Intent;
pub use operations::{Currency, Logged, Operation, Permission, RateClass, Repeat, Row, Slot};
pub use slots::user_quota;
pub use ticket::{Record, Ticket};

use crate::serving::refusal::Refusal;
use crate::serving::runtime::Runtime;
use crate::serving::service::{Answer, Service, ServiceHost};
use protocol::Request;
use protocol::proto::client as wire;
use protocol::sharing::Ledger;
use raft::NodeId;
use slots::Slots;
use std::sync::Arc;
use std::time::Duration;
use ticket::Recorded;

/// The node that keeps the accounts and the records of a gate.
pub trait GateHost: ServiceHost + Runtime {
    /// What the node keeps in order to record the outcome of a request.
    type Record: Record;

    /// Counts a request, and begins its record.
    fn record(&self, caller: &Caller, intent: Intent<'_>, row: &Row) -> Self::Record;
    /// Charges a request to the rate of its user, or refuses it.
    fn charge(&self, caller: &Caller, may_overdraw: bool) -> Result<(), Refusal>;
    /// Like [`charge`](GateHost::charge), but waits for a bounded time.
    fn charge_in_turn(&self, caller: &Caller) -> impl Future<Output = Result<(), Refusal>> + Send;
    /// The accounts of the callers.
    fn ledger(&self) -> &Ledger;
    /// The name of the cluster.
    fn cluster(&self) -> &str;
    /// Returns the leader, or else the time for which this process has known none.
    fn leader(&self) -> Result<NodeId, Duration>;
    /// The election timeout in effect.
    fn election_timeout(&self) -> Duration;
    /// Records that the state has caught up with a leader, so that it no longer [has gone back](ServiceHost::has_gone_back).
    fn note_recovered(&self);
    /// Runs a task.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static);
}

/// Admits requests to a service.
pub struct Gate<H>(Arc<Service<H>>);

impl<H: GateHost> Gate<H> {
    /// Creates the gate in front of a service.
    pub fn new(service: Arc<Service<H>>) -> Gate<H> {
        Gate(service)
    }

    /// Admits a request.
    ///
    /// # Errors
    /// When a rule of the operation refuses the request. The refusal has already been recorded.
    pub async fn enter(&self, caller: Caller, intent: Intent<'_>) -> Result<Ticket<H>, Refusal> {
        self.admit(caller, intent, intent.row()).await
    }

    /// Admits a request and executes it on this node. This needs no task unless the request has to wait.
    pub fn call(&self, caller: &Caller, request: Request, answer: impl Answer) {
        let intent = Intent::Request(&request);
        let row = intent.row();
        if !self.is_permitted_now(caller, &row, None) {
            let gate = Gate(self.0.clone());
            let caller = caller.clone();
            self.host().spawn(async move {
                match gate.enter(caller, Intent::Request(&request)).await {
                    Ok(ticket) => ticket.execute(request, answer),
                    Err(refusal) => answer.refuse(refusal),
                }
            });
        } else if let Some(answer) = self.count(caller, intent, &row, answer) {
            self.dispatch(caller, request, caller.wants_forwarding(), answer);
        }
    }

    /// Like [`call`](Gate::call), for gets that have arrived together.
    pub fn call_batch(&self, caller: &Caller, gets: impl Iterator<Item = (wire::GetRequest, impl Answer)>) {
        let row = Operation::Get.row();
        if !self.is_permitted_now(caller, &row, None) {
            return gets.for_each(|(get, answer)| self.call(caller, Request::Get(get), answer));
        }
        let count = |(get, answer)| self.count(caller, Intent::Get(&get), &row, answer).map(|answer| (get, answer));
        self.0.gets(self.permissions(caller), gets.filter_map(count));
    }

    /// The waits are boxed, because their size would add to every request.
    async fn apply_rules(&self, caller: &Caller, intent: Intent<'_>, row: &Row) -> Result<Slots, Refusal> {
        self.check_credential(caller, row.permission)?;
        self.take_on(caller, row).await?;
        let slot = self.reserve(caller, row.slot)?;
        // These watches do not wait for a current state themselves, and etcd confirms a watch before it runs.
        let keys = if let Intent::Watch(watch) = intent
            && (caller.api.is_etcd() || intent.is_stale_read())
        {
            watch.range.as_ref()
        } else {
            None
        };
        if !self.is_permitted_now(caller, row, keys) {
            Box::pin(self.wait_and_check(caller, intent, row, keys)).await?;
        }
        Ok(slot)
    }

    /// Takes on the work of a request, if this node is fit for it and the caller's rate allows it.
    async fn take_on(&self, caller: &Caller, row: &Row) -> Result<(), Refusal> {
        if self.is_unfit_for(row) {
            return Err(self.send_elsewhere(caller.api));
        }
        match self.charge(caller, row) {
            // These clients take a refusal as final.
            Err(_) if matches!(caller.api, Api::Grpc | Api::Maintenance) => {
                Box::pin(self.host().charge_in_turn(caller)).await
            }
            charged => charged,
        }
    }

    /// Counts and charges a request that is permitted. Returns `None` if it has been refused.
    fn count<A: Answer>(&self, caller: &Caller, intent: Intent<'_>, row: &Row, answer: A) -> Option<Recorded<H, A>> {
        let answer = Recorded { record: self.host().record(caller, intent, row), answer };
        let Err(refusal) = self.charge(caller, row) else { return Some(answer) };
        answer.refuse(refusal);
        None
    }

    fn charge(&self, caller: &Caller, row: &Row) -> Result<(), Refusal> {
        match row.rate {
            RateClass::Counted | RateClass::Release => self.host().charge(caller, row.rate == RateClass::Release),
            RateClass::Free | RateClass::Parts => Ok(()),
        }
    }

    fn dispatch(&self, caller: &Caller, request: Request, may_forward: bool, answer: impl Answer) {
        if may_forward {
            self.0.call_or_forward(self.permissions(caller), request, answer);
        } else {
            self.0.call(self.permissions(caller), request, answer);
        }
    }

    fn host(&self) -> &H {
        self.0.host()
    }
}
