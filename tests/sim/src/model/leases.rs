//! Leases, in the simplest possible form.

use super::Refusal;
use super::quotas::has_capacity;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use storage::payload::{LeaseBinding, LeaseLimits, Owner};
use storage::state::{LeaseStatus, Outcome};

/// The expiry of a lease that etcd may still renew.
const HELD: u64 = u64::MAX;
/// A lease that a put created holds exactly one key.
const OWN_KEYS: u32 = 1;

#[derive(Debug, Clone)]
struct Lease {
    ttl_ms: u64,
    expires_at_ms: u64,
    /// Whether a put created the lease for its key alone.
    of_one_key: bool,
    keys_max: u32,
    keys: BTreeSet<Bytes>,
    owner: Option<Owner>,
}

/// All leases.
#[derive(Debug, Clone, Default)]
pub(super) struct Leases {
    leases: BTreeMap<u64, Lease>,
    /// The highest lease ID that the state has assigned.
    id_max: u64,
}

impl Leases {
    pub(super) fn grant(
        &mut self,
        id: u64,
        ttl_ms: u64,
        limits: LeaseLimits,
        owner: Option<&Owner>,
        now_ms: u64,
    ) -> Result<Outcome, Refusal> {
        if self.leases.contains_key(&id) {
            return Err(Outcome::LeaseExists { id });
        }
        if !has_capacity(&self.owners(), owner, limits.leases_max) {
            return Err(Outcome::LeasesFull { leases_max: limits.leases_max });
        }
        let id = if id == 0 { self.next_free() } else { id };
        self.insert(id, ttl_ms, false, limits.keys_max, now_ms).owner = owner.cloned();
        Ok(Outcome::LeaseGranted { id, ttl_ms })
    }

    pub(super) fn owners(&self) -> Vec<Option<&Owner>> {
        self.leases.values().map(|lease| lease.owner.as_ref()).collect()
    }

    fn insert(&mut self, id: u64, ttl_ms: u64, of_one_key: bool, keys_max: u32, now_ms: u64) -> &mut Lease {
        let expires_at_ms = now_ms.saturating_add(ttl_ms);
        let lease = Lease { ttl_ms, expires_at_ms, of_one_key, keys_max, keys: BTreeSet::new(), owner: None };
        self.leases.entry(id).or_insert(lease)
    }

    fn next_free(&mut self) -> u64 {
        loop {
            self.id_max += 1;
            if !self.leases.contains_key(&self.id_max) {
                return self.id_max;
            }
        }
    }

    pub(super) fn keep_alive(&mut self, id: u64, now_ms: u64) -> Result<Outcome, Refusal> {
        let lease = self.leases.get_mut(&id).ok_or(Outcome::LeaseUnknown { id })?;
        lease.expires_at_ms = lease.expires_at_ms.max(now_ms.saturating_add(lease.ttl_ms));
        Ok(Outcome::LeaseKeptAlive { ttl_ms: lease.ttl_ms })
    }

    /// Attaches a key to the lease that a put requests. Returns the key's new lease ID, or zero if
    /// it has no lease.
    pub(super) fn bind(&mut self, key: &Bytes, old: u64, binding: LeaseBinding, now_ms: u64) -> Result<u64, Refusal> {
        let new = match binding {
            LeaseBinding::Keep => return Ok(old),
            LeaseBinding::None => 0,
            LeaseBinding::Lease(id) => {
                let lease = self.leases.get(&id).ok_or(Outcome::LeaseUnknown { id })?;
                if !lease.keys.contains(key) && lease.keys.len() as u64 >= u64::from(lease.keys_max) {
                    return Err(Outcome::LeaseFull { id, keys_max: lease.keys_max });
                }
                id
            }
            LeaseBinding::TimeToLive { ttl_ms } => {
                let id = self.next_free();
                self.insert(id, ttl_ms, true, OWN_KEYS, now_ms);
                id
            }
        };
        if new != old {
            self.unbind(key, old);
        }
        if let Some(lease) = self.leases.get_mut(&new) {
            lease.keys.insert(key.clone());
        }
        Ok(new)
    }

    /// Detaches the key. A lease that was created only for this key is removed.
    pub(super) fn unbind(&mut self, key: &Bytes, id: u64) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        lease.keys.remove(key);
        if lease.of_one_key {
            self.leases.remove(&id);
        }
    }

    /// Returns the keys of a lease in order, or an empty set if the lease does not exist.
    pub(super) fn keys(&self, id: u64) -> BTreeSet<Bytes> {
        self.leases.get(&id).map(|lease| lease.keys.clone()).unwrap_or_default()
    }

    /// Removes a lease and returns its keys in order.
    pub(super) fn end(&mut self, id: u64) -> Result<BTreeSet<Bytes>, Refusal> {
        let lease = self.leases.remove(&id).ok_or(Outcome::LeaseUnknown { id })?;
        Ok(lease.keys)
    }

    /// Creates a lease of etcd, or gives it a new time to live.
    pub(super) fn copy(&mut self, id: u64, ttl_ms: u64, keys_max: u32, now_ms: u64) {
        let keys = self.keys(id);
        self.leases.insert(
            id,
            Lease { ttl_ms, expires_at_ms: now_ms + ttl_ms, of_one_key: false, keys_max, keys, owner: None },
        );
    }

    pub(super) fn hold_all(&mut self) {
        self.leases.values_mut().for_each(|lease| lease.expires_at_ms = HELD);
    }

    /// Restarts the leases that are held at their full time to live.
    pub(super) fn release(&mut self, now_ms: u64) {
        for lease in self.leases.values_mut().filter(|lease| lease.expires_at_ms == HELD) {
            lease.expires_at_ms = now_ms + lease.ttl_ms;
        }
    }

    pub(super) fn next_expiry_ms(&self) -> Option<u64> {
        self.leases.values().map(|lease| lease.expires_at_ms).filter(|at_ms| *at_ms != HELD).min()
    }

    pub(super) fn all(&self) -> Vec<(LeaseStatus, Vec<Bytes>)> {
        let describe = |(&id, lease): (&u64, &Lease)| {
            let Lease { ttl_ms, expires_at_ms: ends_at_ms, of_one_key, .. } = *lease;
            let keys = u32::try_from(lease.keys.len()).expect("a lease has few keys");
            (LeaseStatus { id, ttl_ms, ends_at_ms, keys, of_one_key }, lease.keys.iter().cloned().collect())
        };
        self.leases.iter().map(describe).collect()
    }

    pub(super) fn all_keys(&self) -> BTreeMap<u64, Vec<Bytes>> {
        self.leases.iter().map(|(id, lease)| (*id, lease.keys.iter().cloned().collect())).collect()
    }

    /// The lease that expired first, and its number of keys.
    pub(super) fn due(&self, now_ms: u64) -> Option<(u64, u64)> {
        let due = self.leases.iter().filter(|(_, lease)| lease.expires_at_ms <= now_ms);
        let (id, lease) = due.min_by_key(|(id, lease)| (lease.expires_at_ms, **id))?;
        Some((*id, lease.keys.len() as u64))
    }
}
