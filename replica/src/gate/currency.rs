//! Waits until the state is current enough to decide about a request.
//!
//! A state that is empty or has gone back may show access control as disabled, and a state that is behind
//! may show a role that has been revoked. A linearizable read proves that neither is the case.

use super::{Api, Caller, Currency, Gate, GateHost, Intent, Permission, Principal, Refusal, Repeat, Row};
use crate::serving::requests::{ReadLevel, not_leader};
use crate::serving::runtime::timeout;
use crate::serving::service::is_replaying;
use protocol::proto::client as wire;
use std::time::Duration;

/// How long a request to the HTTPS port waits for a leader, and a write for a majority.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(7);
/// The delay before retrying a request that no node has accepted.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// As in etcd, a node counts as cut off after this many election timeouts without a leader.
pub const ELECTION_TIMEOUTS: u32 = 3;

impl<H: GateHost> Gate<H> {
    /// Whether the present state is enough to admit a request.
    pub(super) fn is_permitted_now(&self, caller: &Caller, row: &Row, keys: Option<&wire::KeyRange>) -> bool {
        let may_need_name = matches!(caller.principal, Principal::Unnamed) && row.permission != Permission::Anybody;
        let must_wait = row.state >= Currency::Recent || (may_need_name && is_replaying(self.host()));
        !must_wait && self.check(caller, row, keys).is_ok()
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
        if matches!(row.state, Currency::Recovered | Currency::Current) && is_replaying(self.host()) {
            self.recover(caller.api, intent).await?;
        } else if row.state == Currency::Current {
            self.catch_up(|| caller.api.is_http() && !self.is_cut_off()).await?;
        } else if let Err(behind) = self.settle().await {
            // Even a state that is behind can deny a request.
            return Err(self.check(caller, row, keys).err().filter(|it| *it != Refusal::Recovering).unwrap_or(behind));
        }
        // The connection was accepted by an earlier state, and may not have been closed yet.
        self.host()
            .revocation(caller)
            .map_or_else(|| self.check(caller, row, keys), |why| Err(Refusal::Unauthenticated(why)))
    }

    /// Waits for a bounded time until a state that has gone back is current.
    pub(super) async fn recover(&self, api: Api, intent: Intent<'_>) -> Result<(), Refusal> {
        let members = self.host().members();
        let is_write = intent.row().repeat != Repeat::Read;
        let other_leader = self.host().leader().ok().filter(|leader| *leader != members.own());
        if other_leader.is_some() && matches!(api, Api::Native | Api::Forwarded) && is_write {
            // This would also be the response after the wait.
            return Err(not_leader(other_leader, &members.view().members).into());
        }
        let wait_max = if api.is_http() { CALL_TIMEOUT } else { self.election_time() };
        match timeout(self.host(), wait_max, self.catch_up(|| api.is_http())).await {
            Some(Err(refusal)) if intent.is_stale_read() && refusal.is_transient() => Err(Refusal::Recovering),
            Some(outcome) => outcome,
            None if self.host().leader().is_ok() => Err(Refusal::Behind),
            None if is_write => Err(not_leader(None, &members.view().members).into()),
            None => Err(Refusal::Recovering),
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
    pub(super) async fn catch_up(&self, may_retry: impl Fn() -> bool) -> Result<(), Refusal> {
        while let Err(refusal) = self.0.readable(ReadLevel::Linearizable, None).await {
            if refusal == Refusal::Stopping || !refusal.is_transient() || !may_retry() {
                return Err(refusal);
            }
            self.host().sleep(RETRY_INTERVAL).await;
        }
        self.host().note_recovered();
        Ok(())
    }

    pub(super) fn is_cut_off(&self) -> bool {
        self.host().leader().is_err_and(|time_without| time_without >= self.election_time())
    }

    fn election_time(&self) -> Duration {
        ELECTION_TIMEOUTS * self.host().election_timeout()
    }
}
