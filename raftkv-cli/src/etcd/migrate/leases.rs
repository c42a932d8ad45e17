//! Gives this cluster the leases that etcd has.
//!
//! Leases do not expire here during a migration. When a lease expires in etcd, the deletion of its
//! keys is replayed like any other change.
//!
//! A program can revoke a lease and grant its ID again, with another time to live. The revocation
//! deletes the lease's keys. So a time to live is certain only if the lease has keys, and none of them
//! was written after the time to live was fetched.

use super::destination::Destination;
use crate::etcd::Etcd;
use crate::etcd::leases::{for_each_lease, granted_ttl, list, local_lease_id};
use crate::failure::{Code, Failure};
use client::{Client, LEASE_TTL_MIN, Range};
use protocol::proto::control::{Lease, Pair, UpdateLeases, step};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of leases that one step creates or removes.
const STEP_LEASES_MAX: usize = 10_000;

/// The leases that this process has created.
#[derive(Default)]
pub(super) struct Leases {
    /// The time to live that each lease has here.
    copied: BTreeMap<u64, Duration>,
    /// The leases with a key that was written since the last synchronization.
    written: BTreeSet<u64>,
}

impl Leases {
    /// Returns the leases that must be created before these keys are written.
    pub(super) async fn needed_by(&mut self, etcd: &Etcd, pairs: &[Pair]) -> Result<Vec<Lease>, Failure> {
        let ids = pairs.iter().map(|pair| pair.lease).filter(|id| *id != 0);
        self.written.extend(ids.clone());
        let fetched = fetch(etcd, ids.filter(|id| !self.copied.contains_key(id)).collect()).await?;
        // A lease that has ended in etcd is still needed until the deletion of its keys is replayed.
        Ok(fetched.into_iter().filter_map(|(id, ttl)| self.set(id, ttl.unwrap_or(LEASE_TTL_MIN))).collect())
    }

    /// Creates the leases that have no keys, corrects times to live, and removes the leases that have
    /// ended. With `is_final`, the result is exact if etcd does not change meanwhile.
    pub(super) async fn synchronize(
        &mut self,
        etcd: &Etcd,
        range: &Range,
        destination: &mut Destination,
        is_final: bool,
    ) -> Result<(), Failure> {
        let (here, listed) = tokio::try_join!(key_counts(&destination.client), list_latest(etcd, range))?;
        let has_no_keys = |id: &u64| here.get(id).is_none_or(|keys| *keys == 0);
        let is_listed = listed.is_some();
        let mut in_etcd = listed.unwrap_or_else(|| here.keys().copied().collect());
        let written = std::mem::take(&mut self.written);
        let is_uncertain = |id: &u64| {
            !self.copied.contains_key(id) || written.contains(id) || (has_no_keys(id) && (is_final || !is_listed))
        };
        let mut changed = Vec::new();
        for (id, ttl) in fetch(etcd, in_etcd.iter().copied().filter(is_uncertain).collect()).await? {
            match ttl {
                Some(ttl) => changed.extend(self.set(id, ttl)),
                None => drop(in_etcd.remove(&id)),
            }
        }
        let removed: Vec<u64> = here.keys().copied().filter(|id| has_no_keys(id) && !in_etcd.contains(id)).collect();
        for id in &removed {
            self.copied.remove(id);
        }
        for leases in changed.chunks(STEP_LEASES_MAX) {
            destination.apply(step::Kind::UpdateLeases(UpdateLeases::default()), leases.to_vec()).await?;
        }
        for ids in removed.chunks(STEP_LEASES_MAX) {
            destination.apply(step::Kind::UpdateLeases(UpdateLeases { removed: ids.to_vec() }), Vec::new()).await?;
        }
        Ok(())
    }

    /// Returns the lease to send, unless it already has this time to live here.
    fn set(&mut self, id: u64, ttl: Duration) -> Option<Lease> {
        (self.copied.insert(id, ttl) != Some(ttl)).then(|| lease(id, ttl))
    }
}

/// Returns the number of keys of each lease in this cluster.
pub(super) async fn key_counts(client: &Client) -> Result<BTreeMap<u64, u64>, Failure> {
    let mut counts = BTreeMap::new();
    loop {
        let page = client.list_leases(counts.last_key_value().map_or(0, |(id, _)| *id)).await?;
        counts.extend(page.leases.iter().map(|lease| (lease.id, lease.key_count)));
        if !page.more {
            return Ok(counts);
        }
    }
}

/// A member lists the leases that it has applied, so the same member must first serve a linearizable read.
async fn list_latest(etcd: &Etcd, range: &Range) -> Result<Option<BTreeSet<u64>>, Failure> {
    for _ in 0..3 {
        etcd.revision(range).await.map_err(|status| etcd.failure(&status))?;
        let failovers = etcd.failovers();
        let listed = list(etcd).await?;
        if etcd.failovers() == failovers {
            return Ok(listed.map(|ids| ids.into_iter().filter_map(local_lease_id).collect()));
        }
    }
    Err(Failure::new(Code::Unavailable, "etcd's members keep failing")
        .with_next("check that etcd is running, then retry"))
}

async fn fetch(etcd: &Etcd, ids: BTreeSet<u64>) -> Result<Vec<(u64, Option<Duration>)>, Failure> {
    for_each_lease(ids, |id| granted_ttl(etcd.clone(), id)).await
}

fn lease(id: u64, ttl: Duration) -> Lease {
    Lease { id, ttl_ms: u64::try_from(ttl.as_millis()).expect("a time to live is at most LEASE_TTL_MAX") }
}
