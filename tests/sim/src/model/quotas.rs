//! Quotas and the reserves of leases and sessions, computed from all keys and all owners each time.

use super::{Model, OWN_KEYS, Refusal};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use storage::payload::{KeyRange, Owner, QuotaKind};
use storage::state::{Outcome, Size};

/// The size of each prefix that has a quota.
pub(crate) type Sizes = BTreeMap<Bytes, Size>;

impl Model {
    pub(crate) fn sizes(&self) -> Sizes {
        let prefixes: BTreeSet<&Bytes> = self.settings.quotas.prefixes().collect();
        let size = |prefix: &Bytes| {
            let mut pairs = self.pairs(KeyRange::ALL);
            pairs.retain(|kv| kv.key.starts_with(prefix) && (self.format >= 9 || !kv.key.starts_with(OWN_KEYS)));
            let bytes: usize = pairs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
            Size { keys: (pairs.len() as u64).cast_signed(), bytes: (bytes as u64).cast_signed() }
        };
        prefixes.into_iter().map(|prefix| (prefix.clone(), size(prefix))).collect()
    }

    /// Runs a command that may add data, and refuses it if a figure has grown beyond its quota.
    pub(super) fn within_quotas(
        &mut self,
        run: impl FnOnce(&mut Model) -> Result<Outcome, Refusal>,
    ) -> Result<Outcome, Refusal> {
        let (before, revision) = (self.sizes(), self.revision);
        let outcome = run(self)?;
        for ((subject, new), old) in self.sizes().into_iter().zip(before.into_values()) {
            for (kind, old, new) in [(QuotaKind::BYTES, old.bytes, new.bytes), (QuotaKind::KEYS, old.keys, new.keys)] {
                if let Some(max) =
                    self.settings.quotas.max(kind, &subject).filter(|max| new > old && new.cast_unsigned() > *max)
                {
                    self.revision = revision;
                    return Err(Outcome::QuotaExceeded { kind, subject, max });
                }
            }
        }
        Ok(outcome)
    }

    pub(super) fn check_lease_quota(&self, owner: Option<&Owner>) -> Result<(), Refusal> {
        let Some(Owner { name, .. }) = owner else { return Ok(()) };
        let (kind, subject) = (QuotaKind::LEASES, Bytes::copy_from_slice(name.as_bytes()));
        let held = self.leases.owners().into_iter().flatten().filter(|other| other.name == *name).count();
        let exceeded = self.settings.quotas.max(kind, &subject).filter(|max| held as u64 >= *max);
        exceeded.map_or(Ok(()), |max| Err(Outcome::QuotaExceeded { kind, subject, max }))
    }
}

/// Whether `owner` gets another lease or session. `all` has the owner of each existing one.
pub(super) fn has_capacity(all: &[Option<&Owner>], owner: Option<&Owner>, limit: u32) -> bool {
    let limit = u64::from(limit);
    let Some(owner) = owner.filter(|_| all.len() as u64 >= limit) else { return (all.len() as u64) < limit };
    let count = |is_alike: &dyn Fn(&Owner) -> bool| all.iter().flatten().filter(|other| is_alike(other)).count() as u64;
    let excess = count(&|_| true).saturating_sub(limit);
    let of_name = count(&|other| other.name == owner.name);
    let of_address = count(&|other| other.name == owner.name && other.address == owner.address);
    let of_connection = count(&|other| other == owner);
    let reaches = |reach: u64, held: u64, enclosing: u64| {
        2 * held < enclosing && excess * enclosing < reach * (enclosing - 2 * held)
    };
    reaches(limit / 4, of_name, all.len() as u64)
        || (owner.address.is_some()
            && (reaches(limit * 3 / 16, of_address, of_name) || reaches(limit / 8, of_connection, of_address)))
}
