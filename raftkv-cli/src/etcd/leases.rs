//! Keeps the leases that were copied from etcd in sync with their originals.
//!
//! A copied lease has the ID and the time to live of its original. While the import runs, etcd's
//! clients keep the original alive, and this program keeps the copy alive.

use super::Etcd;
use super::connection::is_denied;
use crate::failure::Failure;
use bytes::Bytes;
use client::{Client, Error, LEASE_TTL_MAX, LEASE_TTL_MIN, NewLease};
use etcd_api::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The number of keep-alives per time to live. Two of them may be lost.
const KEEP_ALIVES: u32 = 3;
/// The maximum number of concurrent calls.
const CALLS_MAX: usize = 64;

pub(super) struct Leases {
    etcd: Etcd,
    client: Client,
    /// Whether leases without keys are copied too. This is false if only a part of the keys is
    /// copied.
    all: bool,
    copies: BTreeMap<u64, Copy>,
    /// Copied leases that expired in this cluster, together with their keys, because one side was
    /// unreachable for too long.
    lost: BTreeSet<u64>,
    /// The total number of leases that were copied.
    pub(super) copied: u64,
}

struct Copy {
    ttl: Duration,
    /// When the next keep-alive is due.
    due: Instant,
}

impl Copy {
    fn new(ttl: Duration) -> Copy {
        Copy { ttl, due: Instant::now() + ttl / KEEP_ALIVES }
    }
}

/// The result of a call for one lease. It is `None` if the lease no longer exists.
type Outcome = Result<Option<Duration>, Failure>;

impl Leases {
    pub(super) fn new(etcd: Etcd, client: Client, all: bool) -> Leases {
        Leases { etcd, client, all, copies: BTreeMap::new(), lost: BTreeSet::new(), copied: 0 }
    }

    /// Copies each of the given leases that still exists and has not been copied yet.
    pub(super) async fn copy(&mut self, ids: impl IntoIterator<Item = i64>) -> Result<(), Failure> {
        let ids = ids.into_iter().filter_map(local_lease_id).filter(|id| !self.copies.contains_key(id));
        let ids = ids.collect::<BTreeSet<u64>>();
        let (etcd, client) = (self.etcd.clone(), self.client.clone());
        let copied = for_each_lease(ids, move |id| create(etcd.clone(), client.clone(), id)).await?;
        for (id, ttl) in copied {
            if let Some(ttl) = ttl {
                self.copied += 1;
                self.copies.insert(id, Copy::new(ttl));
            }
        }
        Ok(())
    }

    /// Returns whether this lease has been copied, so that a key can be attached to it.
    pub(super) fn has(&self, id: u64) -> bool {
        self.copies.contains_key(&id)
    }

    /// Copies new leases, revokes the copies of leases that no longer exist in etcd, and keeps the
    /// other copies alive. Returns the keys that have to be copied again.
    pub(super) async fn synchronize(&mut self) -> Result<Vec<Bytes>, Failure> {
        let in_etcd = match list(&self.etcd).await? {
            Some(listed) => listed,
            None => self.not_known_to_have_ended().await?,
        };
        if self.all {
            self.copy(in_etcd.iter().copied()).await?;
        }
        let is_in_etcd = |id: &u64| i64::try_from(*id).is_ok_and(|id| in_etcd.contains(&id));
        let ended: BTreeSet<u64> = self.copies.keys().copied().filter(|id| !is_in_etcd(id)).collect();
        self.copies.retain(|id, _| !ended.contains(id));
        let client = self.client.clone();
        for_each_lease(ended, move |id| revoke(client.clone(), id)).await?;
        self.send_due_keep_alives().await?;
        // `self.lost` is cleared only after the keys of these leases have been fetched.
        let lost = self.lost.clone();
        self.copy(lost.iter().map(|id| id.cast_signed())).await?;
        let mut keys = Vec::new();
        for id in lost {
            let request = LeaseTimeToLiveRequest { id: id.cast_signed(), keys: true };
            let lease: Result<LeaseTimeToLiveResponse, _> = self.etcd.call("Lease/LeaseTimeToLive", request).await;
            keys.extend(lease.map_err(|status| self.etcd.failure(&status))?.keys);
        }
        self.lost.clear();
        Ok(keys)
    }

    /// Returns the copied leases, without those that are due for a keep-alive and have ended in etcd.
    async fn not_known_to_have_ended(&self) -> Result<BTreeSet<i64>, Failure> {
        let (now, etcd) = (Instant::now(), self.etcd.clone());
        let due = self.copies.iter().filter(|(_, copy)| copy.due <= now).map(|(id, _)| *id).collect();
        let mut ids: BTreeSet<i64> = self.copies.keys().map(|id| id.cast_signed()).collect();
        for (id, ttl) in for_each_lease(due, move |id| granted_ttl(etcd.clone(), id)).await? {
            if ttl.is_none() {
                ids.remove(&id.cast_signed());
            }
        }
        Ok(ids)
    }

    /// Keeps the copies alive until the future is dropped, or until this cluster fails.
    pub(super) async fn keep_alive_forever(&mut self) -> Failure {
        loop {
            if let Err(failure) = self.send_due_keep_alives().await {
                return failure;
            }
            tokio::time::sleep(LEASE_TTL_MIN / KEEP_ALIVES).await;
        }
    }

    /// Sends the keep-alives that are due.
    pub(super) async fn send_due_keep_alives(&mut self) -> Result<(), Failure> {
        let now = Instant::now();
        let due = self.copies.iter().filter(|(_, copy)| copy.due <= now);
        self.keep_alive(due.map(|(id, _)| *id).collect()).await
    }

    /// Renews all copied leases for their full time to live.
    pub(super) async fn keep_all_alive(&mut self) -> Result<(), Failure> {
        self.keep_alive(self.copies.keys().copied().collect()).await
    }

    async fn keep_alive(&mut self, ids: BTreeSet<u64>) -> Result<(), Failure> {
        let client = self.client.clone();
        for (id, ttl) in for_each_lease(ids, move |id| keep(client.clone(), id)).await? {
            if ttl.is_none() {
                self.copies.remove(&id);
                self.lost.insert(id);
            }
            if let Some(copy) = self.copies.get_mut(&id) {
                *copy = Copy::new(copy.ttl);
            }
        }
        Ok(())
    }
}

/// Converts an etcd lease ID to a lease ID of this cluster.
pub(super) fn local_lease_id(id: i64) -> Option<u64> {
    u64::try_from(id).ok().filter(|id| *id > 0)
}

/// Makes one call per lease, and runs the calls concurrently.
pub(super) async fn for_each_lease<C>(
    ids: BTreeSet<u64>,
    call: impl Fn(u64) -> C,
) -> Result<Vec<(u64, Option<Duration>)>, Failure>
where
    C: Future<Output = Outcome> + Send + 'static,
{
    let (mut calls, mut outcomes) = (JoinSet::new(), Vec::with_capacity(ids.len()));
    for id in ids {
        if calls.len() == CALLS_MAX {
            outcomes.extend(calls.join_next().await);
        }
        let call = call(id);
        calls.spawn(async move { (id, call.await) });
    }
    outcomes.extend(calls.join_all().await.into_iter().map(Ok));
    let outcomes = outcomes.into_iter().map(|ended| ended.expect("a call neither panics nor is cancelled"));
    outcomes.map(|(id, outcome)| outcome.map(|ttl| (id, ttl))).collect()
}

/// Returns the IDs of all leases in etcd, or `None` if the user may not list them.
pub(super) async fn list(etcd: &Etcd) -> Result<Option<BTreeSet<i64>>, Failure> {
    match etcd.call::<_, LeaseLeasesResponse>("Lease/LeaseLeases", LeaseLeasesRequest {}).await {
        Ok(listed) => Ok(Some(listed.leases.iter().map(|lease| lease.id).collect())),
        Err(status) if is_denied(&status) => Ok(None),
        Err(status) => Err(etcd.failure(&status)),
    }
}

/// Returns the time to live with which a lease was granted in etcd. A lease that has run out still
/// exists until etcd has deleted its keys.
pub(super) async fn granted_ttl(etcd: Etcd, id: u64) -> Outcome {
    let request = LeaseTimeToLiveRequest { id: id.cast_signed(), keys: false };
    let lease: Result<LeaseTimeToLiveResponse, _> = etcd.call("Lease/LeaseTimeToLive", request).await;
    let seconds = lease.map_err(|status| etcd.failure(&status))?.granted_ttl;
    Ok((seconds > 0).then(|| Duration::from_secs(seconds.unsigned_abs()).clamp(LEASE_TTL_MIN, LEASE_TTL_MAX)))
}

async fn create(etcd: Etcd, client: Client, id: u64) -> Outcome {
    let Some(ttl) = granted_ttl(etcd, id).await? else { return Ok(None) };
    match client.create_lease(NewLease::new(ttl).with_id(id)).await {
        Ok(_) => Ok(Some(ttl)),
        // An earlier run has already copied the lease.
        Err(Error::LeaseExists { .. }) => keep(client, id).await,
        Err(error) => Err(error.into()),
    }
}

async fn keep(client: Client, id: u64) -> Outcome {
    none_if_unknown(client.keep_lease_alive(id).await)
}

async fn revoke(client: Client, id: u64) -> Outcome {
    none_if_unknown(client.revoke_lease(id).await.map(|_| Duration::ZERO))
}

fn none_if_unknown(outcome: Result<Duration, Error>) -> Outcome {
    match outcome {
        Ok(ttl) => Ok(Some(ttl)),
        Err(Error::LeaseUnknown { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
