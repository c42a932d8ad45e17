//! Takes the slots that an operation holds, within the shared limits and the quotas of its user.

use super::{Api, Caller, Gate, GateHost, Refusal, Slot};
use crate::consensus::shared_state::SharedState;
use protocol::proto::control::QuotaKind;
use protocol::sharing::{Reservation, Resource, Source};
use storage::state::Engine;

/// A slot of a shared limit, and the count of a watch. They are boxed because most requests have neither.
pub(super) type Slots = Option<Box<(Reservation, Option<Reservation>)>>;

impl<H: GateHost> Gate<H> {
    /// Counts the connection of a client for as long as its source exists.
    ///
    /// # Errors
    /// When its user has reached its quota.
    pub fn connect(&self, source: &Source) -> Result<(), Refusal> {
        let state = self.host().state();
        // Root must be able to connect in order to change the quota.
        let is_root = source.name().is_some_and(|name| state.is_guarded() && state.reader().access().is_root(name));
        let quota = (!is_root).then_some(QuotaKind::Connections);
        self.count_within(quota, source, Resource::Connections).map(|counted| source.attach(counted))
    }

    pub(super) fn reserve(&self, caller: &Caller, slot: Slot) -> Result<Slots, Refusal> {
        let (resource, refusal): (_, fn(String) -> Refusal) = match slot {
            Slot::Nothing => return Ok(None),
            Slot::Watches if caller.api.is_etcd() => (Resource::EtcdWatches, Refusal::ShareUsedUp),
            Slot::Watches if caller.api == Api::Http => (Resource::HttpWatches, Refusal::ShareUsedUp),
            Slot::Watches => (Resource::NativeWatches, Refusal::ShareUsedUp),
            Slot::Observations | Slot::Streams => (Resource::EtcdStreams, Refusal::ShareUsedUp),
            Slot::DeniedStreams => (Resource::DeniedStreams, Refusal::ShareUsedUp),
            Slot::EventStreams => (Resource::EventStreams, Refusal::ShareUsedUp),
            Slot::Logins => (Resource::Logins, Refusal::ShareUsedUp),
            Slot::HealthChecks => (Resource::HealthChecks, Refusal::Busy),
            Slot::Inspections => (Resource::Inspections, Refusal::Busy),
        };
        let watcher = caller.source.as_deref().filter(|_| matches!(slot, Slot::Watches | Slot::Observations));
        let counted =
            watcher.map(|it| self.count_within(Some(QuotaKind::Watches), it, Resource::Watches)).transpose()?;
        let ledger = self.host().ledger();
        let slot = ledger.admit(ledger.account(caller.source.as_deref()), resource);
        Ok(Some(Box::new((slot.map_err(|used_up| refusal(used_up.to_string()))?, counted))))
    }

    fn count_within(&self, quota: Option<QuotaKind>, source: &Source, of: Resource) -> Result<Reservation, Refusal> {
        let account = self.host().ledger().account(Some(source));
        match quota.and_then(|kind| user_quota(self.host().state(), kind, source)) {
            Some((max, exceeded)) => account.count_up_to(of, max).ok_or_else(exceeded),
            None => Ok(account.charge(of, 1)),
        }
    }
}

/// Returns the maximum that a quota allows to the user of a connection, and makes the refusal for exceeding it.
pub fn user_quota<'s, E: Engine>(
    state: &SharedState<E>,
    kind: QuotaKind,
    source: &'s Source,
) -> Option<(u64, impl FnOnce() -> Refusal + use<'s, E>)> {
    let name = source.name()?.as_bytes();
    let max = state.with_settings(|settings| settings.quotas.max(storage::payload::QuotaKind(kind as u8), name))?;
    Some((max, move || Refusal::Quota(kind.exceeded(name, max))))
}
