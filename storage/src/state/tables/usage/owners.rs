//! Counts the leases or the sessions of each caller, and decides who may exceed their limit.
//!
//! A caller belongs to up to three nested *groups*: its name, that name at one address, and one connection.
//! Above the limit lies a reserve of another quarter. A group may use the reserve while it holds less than
//! half of what the enclosing group holds, and the closer it comes to that half, the less of the reserve
//! it reaches. A second program with a leak therefore always leaves something to later callers.
//!
//! The decision depends only on the present owners, so it is the same after a restart or a snapshot.
//! Its constants are part of format 7, because they affect outcomes.

use crate::payload::Owner;
use crate::state::engine::Table;
use crate::state::error::{CorruptRow, StateError};
use crate::state::tables::meta;
use std::collections::BTreeMap;

/// The sixteenths of the limit that a group can add at most, from the widest group to the narrowest. A
/// program can multiply its connections more easily than its addresses or its names.
const REACH_SIXTEENTHS: [u128; 3] = [4, 3, 2];

/// The owners of all leases, or of all sessions. Those from before format 7 have no owner.
#[derive(Debug, Default)]
pub struct Owners {
    by_id: BTreeMap<u64, Owner>,
    /// The number of IDs of each group that has any.
    groups: BTreeMap<Owner, u64>,
}

impl Owners {
    pub(super) fn of_rows(prefix: &[u8], rows: BTreeMap<Vec<u8>, Owner>) -> Result<Owners, StateError> {
        let mut owners = Owners::default();
        for (id, owner) in rows {
            let corrupt = |cause| CorruptRow::new(Table::Meta, &[prefix, &id].concat(), cause);
            owners.insert(meta::number_after(b"", &id).map_err(corrupt)?, &owner);
        }
        Ok(owners)
    }

    /// Returns the number of IDs that have an owner.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.by_id.len() as u64
    }

    /// Returns each group with its number of IDs. A group directly precedes the groups that it encloses.
    pub fn groups(&self) -> impl Iterator<Item = (&Owner, u64)> {
        self.groups.iter().map(|(group, held)| (group, *held))
    }

    /// Returns the number of IDs of all callers with this name.
    #[must_use]
    pub fn held_by(&self, name: &str) -> u64 {
        self.groups.get(&Owner::new(name.into(), None)).copied().unwrap_or(0)
    }

    /// Whether this owner gets another ID although `existing` has reached the `limit`.
    pub(crate) fn may_use_reserve(&self, owner: &Owner, existing: usize, limit: u32) -> bool {
        // Keys with a time to live have leases without an owner and ignore the limit, so they must not use
        // up the reserve.
        let excess = u128::from(self.total().saturating_sub(limit.into()));
        let mut enclosing = existing as u128;
        groups_of(owner).zip(REACH_SIXTEENTHS).any(|(group, sixteenths)| {
            let held = u128::from(self.groups.get(&group).copied().unwrap_or(0));
            let reach = u128::from(limit) * sixteenths / 16;
            let enclosing = std::mem::replace(&mut enclosing, held);
            excess * enclosing < reach * enclosing.saturating_sub(2 * held)
        })
    }

    pub(crate) fn insert(&mut self, id: u64, owner: &Owner) {
        // All IDs of a name share the memory of that name.
        let known = self.groups.get_key_value(&Owner::new(owner.name.clone(), None));
        let owner = Owner { name: known.map_or(&owner.name, |(group, _)| &group.name).clone(), ..*owner };
        groups_of(&owner).for_each(|group| *self.groups.entry(group).or_default() += 1);
        self.by_id.insert(id, owner);
    }

    /// Returns whether the ID had an owner.
    pub(crate) fn remove(&mut self, id: u64) -> bool {
        let Some(owner) = self.by_id.remove(&id) else { return false };
        for group in groups_of(&owner) {
            let held = self.groups.get_mut(&group).expect("every group of an owner is counted");
            *held -= 1;
            if *held == 0 {
                self.groups.remove(&group);
            }
        }
        true
    }
}

/// Returns the groups of an owner, from the widest to the narrowest.
fn groups_of(owner: &Owner) -> impl Iterator<Item = Owner> {
    let at_address = owner.address.map(|_| Owner { port: None, ..owner.clone() });
    [Some(Owner::new(owner.name.clone(), None)), at_address, owner.port.map(|_| owner.clone())].into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u32 = 1600;

    /// Takes IDs until the owner is refused, and returns their number.
    fn leak(owners: &mut Owners, name: &str, address: &str) -> u64 {
        let (owner, before) = (Owner::new(name.into(), address.parse().ok()), owners.total());
        while owners.total() < LIMIT.into() || owners.may_use_reserve(&owner, owners.by_id.len(), LIMIT) {
            owners.insert(owners.total(), &owner);
        }
        owners.total() - before
    }

    #[test]
    fn a_caller_that_is_alone_gets_the_limit_and_each_leak_leaves_something_to_the_next() {
        let mut owners = Owners::default();
        assert_eq!(leak(&mut owners, "ann", "10.0.0.1:1"), LIMIT.into());
        for (name, address) in [("ann", "10.0.0.1:2"), ("ann", "10.0.0.1:3"), ("ann", "10.0.0.2:1"), ("bob", "")] {
            assert!(leak(&mut owners, name, address) > 10, "{name} at {address}");
        }
        assert!(owners.total() <= u64::from(LIMIT + LIMIT / 4));
    }

    #[test]
    fn a_leak_with_a_connection_for_each_id_leaves_the_reserve_of_other_addresses() {
        let mut owners = Owners::default();
        let on_port = |port: u64| Owner::new("ann".into(), format!("10.0.0.1:{port}").parse().ok());
        (0..1800).for_each(|id| owners.insert(id, &on_port(id)));
        assert!(!owners.may_use_reserve(&on_port(9999), 1800, LIMIT));
        assert!(leak(&mut owners, "ann", "10.0.0.2:1") > 50);
        (0..owners.total()).for_each(|id| assert!(owners.remove(id)));
        assert_eq!(owners.groups().count(), 0);
    }
}
