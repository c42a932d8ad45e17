//! Lets a new connection replace an idle connection of the same caller (`docs/decisions/0034-fairness.md`).
//!
//! Programs with the same name and the same address count as one caller. If one of them leaks connections,
//! the reserve cannot help the others, but the leaked connections are the ones that have been idle longest.

use parking_lot::Mutex;
use protocol::sharing::{Holder, Ledger, Reservation, Resource, ShareUsedUp, Source};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use transport::Activity;

/// A connection that was used more recently is not evicted, so that a new client can send its first request.
const IDLE_TIME_MIN: Duration = Duration::from_secs(1);
/// Some clients reconnect at once, and would evict each other forever without a limit on the rate.
const EVICTIONS_PER_SECOND: u32 = 50;

/// The connections of one port.
pub(crate) struct Connections {
    pub(crate) ledger: Arc<Ledger>,
    resource: Resource,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    open: BTreeMap<(Holder, u64), (Activity, Reservation)>,
    next_number: u64,
    /// The time up to which the evictions have used up their rate.
    paid_until: Option<Instant>,
}

/// Counts a connection until it is dropped or evicted.
pub(crate) struct Admitted {
    connections: Arc<Connections>,
    id: (Holder, u64),
}

impl Connections {
    pub(crate) fn new(ledger: Arc<Ledger>, resource: Resource) -> Arc<Connections> {
        Arc::new(Connections { ledger, resource, table: Mutex::default() })
    }

    /// Admits a connection. It gives up the slot of its handshake, if it has one and is admitted.
    pub(crate) fn admit(
        self: &Arc<Self>,
        source: &Source,
        activity: &Activity,
        handshake: &mut Option<Reservation>,
    ) -> Result<Admitted, ShareUsedUp> {
        let account = self.ledger.account(Some(source)).host();
        let holder = account.holder().clone();
        let ordinary = match handshake.take_if(|slot| slot.pass_to(account)) {
            None if handshake.is_none() => account.try_take(self.resource, 1),
            passed => passed,
        };
        let mut table = self.table.lock();
        let Some(slot) = ordinary.or_else(|| table.evict(&holder, Instant::now())) else {
            drop(table);
            return Err(self.ledger.refuse(account, self.resource));
        };
        *handshake = None;
        table.next_number += 1;
        let id = (holder, table.next_number);
        table.open.insert(id.clone(), (activity.clone(), slot));
        Ok(Admitted { connections: self.clone(), id })
    }
}

impl Table {
    /// Evicts the holder's connection that has been idle longest, and returns its slot.
    fn evict(&mut self, holder: &Holder, now: Instant) -> Option<Reservation> {
        let second = Duration::from_secs(1);
        let paid_until = self.paid_until.unwrap_or(now).max(now) + second / EVICTIONS_PER_SECOND;
        if paid_until > now + second {
            return None;
        }
        let own = self.open.range((holder.clone(), 0)..=(holder.clone(), u64::MAX));
        let idle = own.filter_map(|((_, number), (activity, _))| Some((activity.idle_since()?, *number)));
        let (_, number) = idle.min().filter(|(since, _)| *since + IDLE_TIME_MIN <= now)?;
        let (activity, slot) = self.open.remove(&(holder.clone(), number))?;
        activity.evict();
        self.paid_until = Some(paid_until);
        Some(slot)
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.connections.table.lock().open.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use protocol::sharing::Plan;

    #[test]
    fn only_idle_connections_of_the_same_caller_are_evicted_and_only_at_a_limited_rate() {
        let plan = Plan::of(1 << 30).with_limit(Resource::HttpsConnections, 100);
        let connections = Connections::new(Ledger::new(plan, ()).into(), Resource::HttpsConnections);
        let holder = |name: &str| Holder::new(Some(name.into()), Some([127, 0, 0, 1].into()), None);
        let leak = Source::new(Some("leak".into()), Some(([127, 0, 0, 1], 1).into()));
        let activities: Vec<_> = (0..100).map(|_| Activity::default()).collect();
        let admit = |activity| connections.admit(&leak, activity, &mut None);
        let _admitted: Vec<_> = activities.iter().map(|activity| admit(activity).unwrap()).collect();
        let _watch = activities[0].begin();
        let evict = |name, after| connections.table.lock().evict(&holder(name), after).is_some();
        assert!(!evict("leak", activities[1].idle_since().unwrap()), "no connection has been idle for long");

        let later = Instant::now() + IDLE_TIME_MIN;
        assert!(!evict("other", later));
        assert_eq!((0..100).filter(|_| evict("leak", later)).count(), 50);
        let evicted = (0..100).filter(|number| activities[*number].evicted().now_or_never().is_some());
        assert!(evicted.eq(1..=50));
    }
}
