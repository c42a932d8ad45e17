//! Gives this cluster the leases that etcd has.
//!
//! Leases do not expire here during a migration. When a lease expires in etcd, the deletion of its
//! keys is replayed like any other change.

use super::destination::Destination;
use crate::etcd::Etcd;
use crate::etcd::leases::{for_each_lease, granted_ttl, list, local_lease_id};
use crate::failure::Failure;
use client::LEASE_TTL_MIN;
use client::admin::control::{Lease, Pair, UpdateLeases, step};
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of leases that one step creates or removes.
const STEP_LEASES_MAX: usize = 10_000;

/// The leases that this process has created with their time to live from etcd.
#[derive(Default)]
pub(super) struct Leases {
    copied: BTreeSet<u64>,
    /// The number of leases after the last synchronization.
    count: u64,
}

impl Leases {
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Returns the leases that must be created before these keys are written.
    pub(super) async fn needed_by(&mut self, etcd: &Etcd, pairs: &[Pair]) -> Result<Vec<Lease>, Failure> {
        let fetched = self.fetch(etcd, pairs.iter().map(|pair| pair.lease).filter(|id| *id != 0)).await?;
        // A lease that has ended in etcd is still needed until the deletion of its keys is replayed.
        Ok(fetched.into_iter().map(|(id, ttl)| lease(id, ttl.unwrap_or(LEASE_TTL_MIN))).collect())
    }

    /// Creates the leases that have no keys, and removes the leases that have ended.
    pub(super) async fn synchronize(&mut self, etcd: &Etcd, destination: &mut Destination) -> Result<(), Failure> {
        let (mut here, mut without_keys) = (BTreeSet::new(), BTreeSet::new());
        loop {
            let page = destination.client.list_leases(here.last().copied().unwrap_or(0)).await?;
            here.extend(page.leases.iter().map(|lease| lease.id));
            without_keys.extend(page.leases.iter().filter(|lease| lease.key_count == 0).map(|lease| lease.id));
            if !page.more {
                break;
            }
        }
        let (created, removed): (Vec<Lease>, Vec<u64>) = match list(etcd).await? {
            Some(listed) => {
                let listed: BTreeSet<u64> = listed.into_iter().filter_map(local_lease_id).collect();
                let fetched = self.fetch(etcd, listed.iter().copied()).await?;
                let created = fetched.into_iter().filter_map(|(id, ttl)| Some(lease(id, ttl?)));
                (created.collect(), without_keys.difference(&listed).copied().collect())
            }
            None => {
                let found = for_each_lease(without_keys, |id| granted_ttl(etcd.clone(), id)).await?;
                (Vec::new(), found.into_iter().filter(|(_, ttl)| ttl.is_none()).map(|(id, _)| id).collect())
            }
        };
        here.extend(created.iter().map(|lease| lease.id));
        self.count = (here.len() - removed.len()) as u64;
        for id in &removed {
            self.copied.remove(id);
        }
        for leases in created.chunks(STEP_LEASES_MAX) {
            destination.apply(step::Kind::UpdateLeases(UpdateLeases::default()), leases.to_vec()).await?;
        }
        for ids in removed.chunks(STEP_LEASES_MAX) {
            destination.apply(step::Kind::UpdateLeases(UpdateLeases { removed: ids.to_vec() }), Vec::new()).await?;
        }
        Ok(())
    }

    /// Asks etcd for the time to live of those leases that have not been copied yet.
    async fn fetch(
        &mut self,
        etcd: &Etcd,
        ids: impl Iterator<Item = u64>,
    ) -> Result<Vec<(u64, Option<Duration>)>, Failure> {
        let ids = ids.filter(|id| !self.copied.contains(id)).collect();
        let fetched = for_each_lease(ids, |id| granted_ttl(etcd.clone(), id)).await?;
        self.copied.extend(fetched.iter().filter(|(_, ttl)| ttl.is_some()).map(|(id, _)| *id));
        Ok(fetched)
    }
}

fn lease(id: u64, ttl: Duration) -> Lease {
    Lease { id, ttl_ms: u64::try_from(ttl.as_millis()).expect("a time to live is at most LEASE_TTL_MAX") }
}
