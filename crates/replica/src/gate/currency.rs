//! Waits until the state is current enough to decide about a request.
//!
//! A state that is empty or has gone back may show access control as disabled, and a state that is behind
//! may show a role that has been revoked. A linearizable read proves that neither is the case.

use super::{
    Api, Caller, Currency, Gate, GateHost, Intent, Operation, Permission, Principal, RateClass, Refusal, Repeat, Row,
};
use crate::serving::requests::{ReadLevel, not_leader};
use crate::serving::runtime::timeout;
use crate::serving::service::is_replaying;
use protocol::proto::client as wire;
use std::time::Duration;

/// How long a request to the HTTPS port waits for a leader, and a write for a majority.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(7);
/// The delay before retrying a request that no node has accepted.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How often a request looks whether a new cluster has decided about access control, which takes one commit.
const FOUNDING_INTERVAL: Duration = Duration::from_millis(5);
/// As in etcd, a node counts as cut off after this many election timeouts without a leader.
pub const ELECTION_TIMEOUTS: u32 = 3;

impl<H: GateHost> Gate<H> {
    /// Whether the present state is enough to admit a request.
    pub(super) fn is_permitted_now(&self, caller: &Caller, row: &Row, keys: Option<&wire::KeyRange>) -> bool {
        let may_need_name = matches!(caller.principal, Principal::Unnamed) && row.permission != Permission::Anybody;
        let must_wait = self.needs_leader(caller.api, row) || (may_need_name && is_replaying(self.host()));
        !must_wait && !self.is_unfit_for(row) && self.check(caller, row, keys).is_ok()
    }

    /// An unfit node still describes itself to operators, and lets the requests finish that it has begun.
    pub(super) fn is_unfit_for(&self, row: &Row) -> bool {
        self.host().is_unfit()
            && row.rate != RateClass::Parts
            && (row.permission == Permission::Roles || row.state == Currency::Current)
    }

    pub(super) fn send_elsewhere(&self, api: Api) -> Refusal {
        if api.is_http() {
            return Refusal::Unfit;
        }
        // Native clients of all versions follow a redirect.
        let mut redirect = not_leader(self.host().leader().ok(), &self.host().members().view().members);
        redirect.message = Refusal::Unfit.to_string();
        redirect.into()
    }

    /// Brings the state up to date, and decides. A denial is confirmed in this way too, because another
    /// member may have just granted the permission.
    pub(super) async fn wait_and_check(
        &self,
        caller: &Caller,
        intent: Intent<'_>,
        row: &Row,
        keys: Option<&wire::KeyRange>,
    ) -> Result<(), Refusal> {
        // The route of a transaction does not tell yet whether it writes, or only reads stale data.
        let is_write = matches!(intent, Intent::Request(_)) && self.needs_leader(caller.api, row);
        if row.state == Currency::Current || is_write || (row.state == Currency::Recovered && is_replaying(self.host()))
        {
            self.make_current(caller.api, intent).await?;
        } else if let Err(behind) = self.settle().await {
            // Even a state that is behind can deny a request.
            return Err(self.check(caller, row, keys).err().filter(|it| *it != Refusal::Recovering).unwrap_or(behind));
        }
        self.check(caller, row, keys)
    }

    /// Whether even a recovered state should ask the leader first. In format 8, only this node checks the credential
    /// of a write that it forwards, so it must have caught up once since its start. That must not cost a client its lease.
    /// A native write need not wait, because the driver forwards it only on a recent state, and redirects it otherwise.
    pub(super) fn needs_leader(&self, api: Api, row: &Row) -> bool {
        let may_be_forwarded = api.is_http() && matches!(row.repeat, Repeat::InSession | Repeat::Never);
        row.state >= Currency::Recent || (may_be_forwarded && self.host().age().is_none())
    }

    /// Waits for a bounded time until the state is current.
    pub(super) async fn make_current(&self, api: Api, intent: Intent<'_>) -> Result<(), Refusal> {
        let row = intent.row();
        let members = self.host().members();
        let redirect = |leader| Err(not_leader(leader, &members.view().members).into());
        let is_write = row.repeat != Repeat::Read;
        let is_native = matches!(api, Api::Native | Api::Forwarded);
        let better_node = self.host().leader().ok().filter(|it| is_native && is_write && *it != members.own());
        if better_node.is_some() && is_replaying(self.host()) {
            return redirect(better_node);
        }
        // A lease that outlasts an election must also outlast this wait and the move to another node.
        let may_renew = matches!(intent, Intent::Route(Operation::RenewLease | Operation::EtcdStream));
        let usual_wait = if is_native { self.election_time() } else { CALL_TIMEOUT };
        let wait_max = if may_renew { self.host().election_timeout() / 2 } else { usual_wait };
        let may_retry = || api.is_http() && (row.permission == Permission::Roles || !self.is_cut_off());
        match timeout(self.host(), wait_max, self.catch_up(may_retry)).await {
            Some(Err(refusal)) if intent.is_stale_read() && refusal.is_transient() => Err(Refusal::Recovering),
            Some(outcome) => outcome,
            None if better_node.is_some() => redirect(better_node),
            None if self.host().leader().is_ok() => Err(Refusal::Behind),
            None if is_replaying(self.host()) && row.repeat != Repeat::InSession => Err(Refusal::Recovering),
            None => redirect(None),
        }
    }

    /// Waits until the state is current, or until it is clear that no leader can make it so.
    ///
    /// # Errors
    /// When there is a leader, and the node does not catch up with it in time.
    pub async fn settle(&self) -> Result<(), Refusal> {
        let outcome = timeout(self.host(), self.election_time(), self.catch_up(|| !self.is_cut_off())).await;
        if self.host().leader().is_err() { Ok(()) } else { outcome.unwrap_or(Err(Refusal::Behind)) }
    }

    /// Waits until the state has every write that was acknowledged before this call.
    async fn catch_up(&self, may_retry: impl Fn() -> bool) -> Result<(), Refusal> {
        while let Err(refusal) = self.0.readable(ReadLevel::Linearizable, None).await {
            if refusal == Refusal::Stopping || !refusal.is_transient() || !may_retry() {
                return Err(refusal);
            }
            self.host().sleep(RETRY_INTERVAL).await;
        }
        // The first entry of a leader precedes the entry that decides about the access control of a new cluster.
        while self.host().state().is_new() {
            self.host().sleep(FOUNDING_INTERVAL).await;
        }
        self.host().note_recovered();
        Ok(())
    }

    /// Whether the node has lost touch with the leader, so that a request may wait while a revocation is applied.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        self.host().age().is_none_or(|age| age > self.host().election_timeout())
    }

    fn is_cut_off(&self) -> bool {
        self.host().leader().is_err_and(|time_without| time_without >= self.election_time())
    }

    fn election_time(&self) -> Duration {
        ELECTION_TIMEOUTS * self.host().election_timeout()
    }
}
