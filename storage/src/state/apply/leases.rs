//! Commands on leases, and the expiry of leases and sessions.
//!
//! When a lease expires or is revoked, its keys are deleted at one revision, in key order. The
//! expiry command uses a separate revision for each lease, so that no revision holds the keys of
//! more than one lease.
//!
//! Memory use is bounded by the keys of one lease, plus the records of these keys that are held in
//! memory (see `overlay`). The command that grants a lease limits the number of its keys.

use super::super::engine::Engine;
use super::super::error::StateError;
use super::super::outcome::Outcome;
use super::Run;
use super::change::Stop;
use crate::payload::{LeaseLimits, Owner, QuotaKind};
use crate::state::tables::meta;
use crate::state::tables::usage::LEASE_OWNER;
use bytes::Bytes;
use std::borrow::Cow;

impl<E: Engine> Run<'_, E> {
    pub(super) fn grant_lease(
        &mut self,
        id: u64,
        ttl_ms: u64,
        mut limits: LeaseLimits,
        owner: Option<&Owner>,
    ) -> Result<Outcome, Stop> {
        let owners = &mut self.usage.lock().leases;
        if let Some(owner) = owner {
            let (kind, name) = (QuotaKind::LEASES, owner.name.as_bytes());
            if let Some(max) = self.settings.quotas.max(kind, name).filter(|max| owners.held_by(&owner.name) >= *max) {
                return Err(Outcome::QuotaExceeded { kind, subject: Bytes::copy_from_slice(name), max }.into());
            }
            if owners.may_use_reserve(owner, self.leases.len(), limits.leases_max) {
                limits.leases_max = u32::MAX;
            }
        }
        let id = self.leases.grant(id, ttl_ms, limits, self.cluster_meta.time_ms)?;
        if let Some(owner) = owner {
            owners.insert(id, owner);
            self.writer.meta(&meta::numbered(LEASE_OWNER, id), &owner.encode());
        }
        Ok(Outcome::LeaseGranted { id, ttl_ms })
    }

    pub(super) fn keep_lease_alive(&mut self, id: u64) -> Result<Outcome, Stop> {
        let ttl_ms = self.leases.keep_alive(id, self.cluster_meta.time_ms)?;
        Ok(Outcome::LeaseKeptAlive { ttl_ms })
    }

    pub(super) fn revoke_lease(&mut self, id: u64) -> Result<Outcome, Stop> {
        if self.leases.lease(id).is_none() {
            return Err(Outcome::LeaseUnknown { id }.into());
        }
        let deleted = self.stage_end(id)?;
        Ok(Outcome::LeaseRevoked { deleted, revision: self.staged_revision() })
    }

    /// Expires the leases and sessions that are due, starting with the most overdue.
    pub(super) fn expire(&mut self, leases_max: u32, sessions_max: u32, keys_max: u32) -> Result<Outcome, StateError> {
        let now_ms = self.cluster_meta.time_ms;
        let (mut leases, mut deleted, mut moved) = (0, 0, 0);
        while leases < u64::from(leases_max)
            && !self.restrictions.is_frozen()
            && let Some((id, lease)) = self.leases.first_due(now_ms)
            && (leases == 0 || deleted + moved + u64::from(lease.keys) <= u64::from(keys_max))
        {
            deleted += self.stage_end(id)?;
            moved += self.staged_moves();
            leases += 1;
            self.commit()?;
        }
        let mut sessions = 0;
        while sessions < u64::from(sessions_max)
            && let Some(id) = self.sessions.first_due(now_ms)
        {
            self.end_session(id);
            sessions += 1;
        }
        Ok(Outcome::Expired { leases, sessions, deleted })
    }

    /// Stages the removal of a lease and the deletion of its keys. Returns the number of keys.
    fn stage_end(&mut self, id: u64) -> Result<u64, StateError> {
        let lease = *self.leases.lease(id).expect("the caller has looked the lease up");
        let keys = self.leases.keys(self.engine, id)?;
        let (count, rows) = (u64::from(lease.keys), keys.len() as u64);
        assert!(count == rows, "lease {id} counts {count} keys and has rows of {rows}");
        let unknown: Vec<&[u8]> = keys.iter().map(|key| &key[..]).filter(|key| !self.overlay.knows(key)).collect();
        self.load(&unknown, |overlay, key, record| overlay.learn(key.to_vec(), record))?;
        for key in keys {
            let deleted = self.stage_delete(Cow::Owned(key), false)?;
            assert!(deleted.is_some(), "a key of lease {id} does not exist");
        }
        self.leases.end(id);
        Ok(count)
    }
}
