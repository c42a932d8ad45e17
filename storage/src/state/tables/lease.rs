//! Leases: their time to live, their expiry, and the number of keys that are bound to them.
//!
//! All leases are held in memory, indexed by ID and by expiry. Applying a command therefore needs
//! no engine look-up to find a lease, or to find the leases that are due. The keys bound to a lease
//! are on disk only. The rows in `meta` are written once, at the end of each run:
//!
//! | key | value |
//! |---|---|
//! | `lease/`, ID (8) | the lease |
//! | `lease-key/`, ID (8), the user's key | empty |
//! | `lease-next` | the next ID to assign (8); missing until the first ID is assigned |
//!
//! A lease is encoded as format (1), flags (1; bit 0: single-key lease), time to live in ms (8),
//! expiry (8), number of keys (4), and maximum number of keys (4).
//!
//! A key's record names its lease, so a delete or an overwrite knows which lease to unbind. A put
//! with a time to live creates a *single-key lease*. No other key can be bound to such a lease. The
//! lease is removed when its key is deleted or is no longer bound to it.
//!
//! Invariants:
//!
//! - A record names a lease if and only if the lease exists and has a `lease-key/` row for the
//!   record's key.
//! - A lease's count of keys is the number of its `lease-key/` rows.
//! - The index `expiries` contains each lease exactly once.
//!
//! Each lease takes about 200 bytes of memory. The command that grants a lease carries the maximum
//! number of leases. A put with a time to live may create a lease only while there are fewer than
//! [`LEASES_MAX`] leases.
//!
//! Changes by the current command can be rolled back ([`Leases::roll_back`]), because a transaction
//! may be refused at its last operation.

use super::layout::LayoutError;
use super::meta;
use crate::payload::{LeaseBinding, LeaseLimits};
use crate::state::engine::{Batch, Cursor, Engine, Snapshot, Table};
use crate::state::error::{CorruptRow, StateError};
use crate::state::outcome::Outcome;
use std::collections::{BTreeMap, BTreeSet};

/// Puts with a time to live are rejected while there are this many leases. This constant is part of
/// format 4, because it affects outcomes.
pub const LEASES_MAX: u32 = 1 << 20;

/// The expiry of a lease that a cut-over keeps from expiring. It is part of format 7.
const HELD: u64 = u64::MAX;

pub(crate) const LEASE_PREFIX: &[u8] = b"lease/";
const KEY_PREFIX: &[u8] = b"lease-key/";
pub(crate) const NEXT: &[u8] = b"lease-next";

const ROW_FORMAT: u8 = 1;
const ROW_BYTES: usize = 26;
const FLAG_SINGLE_KEY: u8 = 1 << 0;

/// A lease, as of the newest published revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseStatus {
    /// The lease ID.
    pub id: u64,
    /// Its time to live in milliseconds, which each keep-alive restarts.
    pub ttl_ms: u64,
    /// When it expires, in milliseconds of the cluster's time: see
    /// [`StateReader::time_ms`](crate::state::StateReader::time_ms).
    pub ends_at_ms: u64,
    /// The number of keys bound to it.
    pub keys: u32,
    /// Whether a put with a time to live created it, for that key alone.
    pub of_one_key: bool,
}

/// A lease in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) ttl_ms: u64,
    pub(crate) ends_at_ms: u64,
    pub(crate) keys: u32,
    pub(crate) keys_max: u32,
    pub(crate) of_one_key: bool,
}

impl Lease {
    fn encode(&self) -> [u8; ROW_BYTES] {
        let mut row = [0; ROW_BYTES];
        row[0] = ROW_FORMAT;
        row[1] = if self.of_one_key { FLAG_SINGLE_KEY } else { 0 };
        row[2..10].copy_from_slice(&self.ttl_ms.to_be_bytes());
        row[10..18].copy_from_slice(&self.ends_at_ms.to_be_bytes());
        row[18..22].copy_from_slice(&self.keys.to_be_bytes());
        row[22..].copy_from_slice(&self.keys_max.to_be_bytes());
        row
    }

    fn decode(row: &[u8]) -> Result<Lease, LayoutError> {
        let row: &[u8; ROW_BYTES] = row.try_into().map_err(|_| LayoutError::Short { bytes: row.len() })?;
        if row[0] != ROW_FORMAT {
            return Err(LayoutError::Format { found: row[0] });
        }
        let u64_at = |at: usize| u64::from_be_bytes(row[at..at + 8].try_into().expect("eight bytes of the row"));
        let u32_at = |at: usize| u32::from_be_bytes(row[at..at + 4].try_into().expect("four bytes of the row"));
        Ok(Lease {
            ttl_ms: u64_at(2),
            ends_at_ms: u64_at(10),
            keys: u32_at(18),
            keys_max: u32_at(22),
            of_one_key: row[1] & FLAG_SINGLE_KEY != 0,
        })
    }
}

/// Decodes the row of a lease.
pub(crate) fn decode_status(row_key: &[u8], row: &[u8]) -> Result<LeaseStatus, CorruptRow> {
    let decode = || {
        let id = meta::number_after(LEASE_PREFIX, row_key)?;
        let Lease { ttl_ms, ends_at_ms, keys, of_one_key, .. } = Lease::decode(row)?;
        Ok(LeaseStatus { id, ttl_ms, ends_at_ms, keys, of_one_key })
    };
    decode().map_err(|cause| CorruptRow::new(Table::Meta, row_key, cause))
}

/// The key of a lease's row.
pub(crate) fn lease_row(id: u64) -> Vec<u8> {
    meta::numbered(LEASE_PREFIX, id)
}

/// The prefix of the rows of a lease's keys. The user's key follows it.
pub(crate) fn key_rows(id: u64) -> Vec<u8> {
    meta::numbered(KEY_PREFIX, id)
}

/// All leases.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    leases: BTreeMap<u64, Lease>,
    /// The expiry and the ID of each lease.
    expiries: BTreeSet<(u64, u64)>,
    /// The next ID to assign, unless it is in use.
    next: u64,
    /// The leases that the current command has changed, with their old values.
    before: Vec<(u64, Option<Lease>)>,
    next_before: u64,
    /// Leases whose rows must be written at the end of the run.
    changed: BTreeSet<u64>,
    /// Keys that the run has bound to a lease (`true`) or unbound from it (`false`).
    bound: BTreeMap<(u64, Vec<u8>), bool>,
    next_written: u64,
}

impl Leases {
    /// The leases of a new state: none.
    pub(crate) fn new() -> Leases {
        Leases { next: 1, next_before: 1, next_written: 1, ..Leases::default() }
    }

    /// Loads all leases from their rows.
    pub(crate) fn load<E: Engine>(engine: &E) -> Result<Leases, StateError> {
        let mut leases = Leases::new();
        if let Some(row) = engine.load(Table::Meta, NEXT)? {
            leases.next = meta::decode_u64(NEXT, &row)?;
            (leases.next_before, leases.next_written) = (leases.next, leases.next);
        }
        let snapshot = engine.snapshot();
        let mut cursor = snapshot.cursor(Table::Meta, LEASE_PREFIX, Some(&meta::after(LEASE_PREFIX)));
        cursor.seek_first();
        while let Some((row_key, row)) = cursor.item() {
            let decode = || Ok((meta::number_after(LEASE_PREFIX, row_key)?, Lease::decode(row)?));
            let (id, lease) = decode().map_err(|cause| CorruptRow::new(Table::Meta, row_key, cause))?;
            leases.replace(id, Some(lease));
            cursor.next();
        }
        cursor.check()?;
        Ok(leases)
    }

    pub(crate) fn lease(&self, id: u64) -> Option<&Lease> {
        self.leases.get(&id)
    }

    /// The time at which the next lease expires.
    pub(crate) fn next_expiry_ms(&self) -> Option<u64> {
        self.expiries.first().map(|(ends_at_ms, _)| *ends_at_ms).filter(|ends_at_ms| *ends_at_ms != HELD)
    }

    /// The lease that has been due for the longest time.
    pub(crate) fn first_due(&self, now_ms: u64) -> Option<(u64, Lease)> {
        let (_, id) = self.expiries.first().filter(|(ends_at_ms, _)| *ends_at_ms <= now_ms)?;
        Some((*id, *self.leases.get(id).expect("every end belongs to a lease")))
    }

    /// Creates a lease. If `id` is zero, assigns the next free ID.
    pub(crate) fn grant(&mut self, id: u64, ttl_ms: u64, limits: LeaseLimits, now_ms: u64) -> Result<u64, Outcome> {
        if self.leases.contains_key(&id) {
            return Err(Outcome::LeaseExists { id });
        }
        let LeaseLimits { leases_max, keys_max } = limits;
        if self.leases.len() as u64 >= u64::from(leases_max) {
            return Err(Outcome::LeasesFull { leases_max });
        }
        let id = if id == 0 { self.next_free_id() } else { id };
        let ends_at_ms = now_ms.saturating_add(ttl_ms);
        self.set(id, Some(Lease { ttl_ms, ends_at_ms, keys: 0, keys_max, of_one_key: false }));
        Ok(id)
    }

    pub(crate) fn len(&self) -> usize {
        self.leases.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Creates a lease that a migration has copied, or changes its time to live.
    pub(crate) fn copy(&mut self, id: u64, ttl_ms: u64, keys_max: u32, now_ms: u64) {
        let keys = self.leases.get(&id).map_or(0, |lease| lease.keys);
        let ends_at_ms = now_ms.saturating_add(ttl_ms);
        self.set(id, Some(Lease { ttl_ms, ends_at_ms, keys, keys_max, of_one_key: false }));
    }

    /// Renews every lease.
    pub(crate) fn keep_all_alive(&mut self, now_ms: u64) {
        for (id, lease) in self.leases.clone() {
            self.set(id, Some(Lease { ends_at_ms: now_ms.saturating_add(lease.ttl_ms), ..lease }));
        }
    }

    /// Keeps the existing leases from expiring until [`release`](Leases::release) is called.
    pub(crate) fn hold_all(&mut self) {
        for (id, lease) in self.leases.clone() {
            self.set(id, Some(Lease { ends_at_ms: HELD, ..lease }));
        }
    }

    /// Restarts the held leases at their full time to live.
    pub(crate) fn release(&mut self, now_ms: u64) {
        for (id, lease) in self.leases.clone().into_iter().filter(|(_, lease)| lease.ends_at_ms == HELD) {
            self.set(id, Some(Lease { ends_at_ms: now_ms.saturating_add(lease.ttl_ms), ..lease }));
        }
    }

    /// Renews a lease, and returns its time to live.
    pub(crate) fn keep_alive(&mut self, id: u64, now_ms: u64) -> Result<u64, Outcome> {
        let lease = *self.leases.get(&id).ok_or(Outcome::LeaseUnknown { id })?;
        // A holder that has renewed the lease here may send its next keep-alive to etcd again.
        let ends_at_ms = if lease.ends_at_ms == HELD { HELD } else { now_ms.saturating_add(lease.ttl_ms) };
        self.set(id, Some(Lease { ends_at_ms, ..lease }));
        Ok(lease.ttl_ms)
    }

    /// Removes a lease whose keys have been deleted.
    pub(crate) fn end(&mut self, id: u64) {
        if let Some(lease) = self.leases.get(&id) {
            assert!(lease.keys == 0, "lease {id} ends while it has {} keys", lease.keys);
            self.set(id, None);
        }
    }

    /// Changes the lease of a key from `old` to the lease that `binding` names, and returns the new
    /// lease ID. Zero stands for no lease.
    pub(crate) fn rebind(&mut self, old: u64, binding: LeaseBinding, now_ms: u64) -> Result<u64, Outcome> {
        let new = match binding {
            LeaseBinding::None => 0,
            LeaseBinding::Keep => old,
            LeaseBinding::Lease(id) => {
                let lease = self.leases.get(&id).ok_or(Outcome::LeaseUnknown { id })?;
                if id != old && lease.keys >= lease.keys_max {
                    return Err(Outcome::LeaseFull { id, keys_max: lease.keys_max });
                }
                id
            }
            LeaseBinding::TimeToLive { ttl_ms } => {
                if self.leases.len() as u64 >= u64::from(LEASES_MAX) {
                    return Err(Outcome::LeasesFull { leases_max: LEASES_MAX });
                }
                let id = self.next_free_id();
                let ends_at_ms = now_ms.saturating_add(ttl_ms);
                self.set(id, Some(Lease { ttl_ms, ends_at_ms, keys: 0, keys_max: 1, of_one_key: true }));
                id
            }
        };
        if new != old {
            if old != 0 {
                self.unbind(old);
            }
            if new != 0 {
                let lease = *self.leases.get(&new).expect("the new lease was just looked up or made");
                self.set(new, Some(Lease { keys: lease.keys + 1, ..lease }));
            }
        }
        Ok(new)
    }

    /// Unbinds one key from a lease.
    pub(crate) fn unbind(&mut self, id: u64) {
        let lease = *self.leases.get(&id).expect("the lease of a record exists");
        assert!(lease.keys > 0, "a key is unbound from lease {id}, which has none");
        let rest = Lease { keys: lease.keys - 1, ..lease };
        self.set(id, (!lease.of_one_key).then_some(rest));
    }

    /// Records that a key's lease has changed from `old` to `new`, so that the rows are updated at
    /// the end of the run. Zero stands for no lease.
    pub(crate) fn moved(&mut self, key: &[u8], old: u64, new: u64) {
        for (id, is_bound) in [(old, false), (new, true)] {
            if id != 0 {
                self.bound.insert((id, key.to_vec()), is_bound);
            }
        }
    }

    /// The keys bound to a lease, in order, including the changes of the run so far.
    pub(crate) fn keys<E: Engine>(&self, engine: &E, id: u64) -> Result<Vec<Vec<u8>>, StateError> {
        let prefix = key_rows(id);
        let snapshot = engine.snapshot();
        let mut cursor = snapshot.cursor(Table::Meta, &prefix, Some(&meta::after(&prefix)));
        cursor.seek_first();
        let mut keys = BTreeSet::new();
        while let Some((row_key, _)) = cursor.item() {
            keys.insert(row_key[prefix.len()..].to_vec());
            cursor.next();
        }
        cursor.check()?;
        for ((_, key), is_bound) in self.bound.range((id, Vec::new())..).take_while(|((lease, _), _)| *lease == id) {
            if *is_bound {
                keys.insert(key.clone());
            } else {
                keys.remove(key);
            }
        }
        Ok(keys.into_iter().collect())
    }

    /// Commits the changes of the current command. Calls `hash` for each lease that the command has
    /// changed, in ascending order, with its ID, the row's key and the row, or `None` for a lease that was
    /// removed.
    pub(crate) fn commit(&mut self, mut hash: impl FnMut(u64, &[u8], Option<&[u8]>)) {
        self.next_before = self.next;
        if self.before.is_empty() {
            return;
        }
        let mut changed: Vec<u64> = self.before.drain(..).map(|(id, _)| id).collect();
        changed.sort_unstable();
        changed.dedup();
        for id in &changed {
            let row = self.leases.get(id).map(Lease::encode);
            hash(*id, &lease_row(*id), row.as_ref().map(|row| &row[..]));
        }
        self.changed.extend(changed);
    }

    /// Undoes the changes of the current command.
    pub(crate) fn roll_back(&mut self) {
        self.next = self.next_before;
        while let Some((id, before)) = self.before.pop() {
            self.replace(id, before);
        }
    }

    /// Writes the rows that the run has changed.
    pub(crate) fn write(&mut self, batch: &mut impl Batch) {
        assert!(self.before.is_empty(), "a run ends in the middle of a command");
        for id in std::mem::take(&mut self.changed) {
            match self.leases.get(&id) {
                Some(lease) => batch.put(Table::Meta, &lease_row(id), &lease.encode()),
                None => batch.delete(Table::Meta, &lease_row(id)),
            }
        }
        for ((id, key), is_bound) in std::mem::take(&mut self.bound) {
            let row_key = [&key_rows(id)[..], &key].concat();
            if is_bound {
                batch.put(Table::Meta, &row_key, b"");
            } else {
                batch.delete(Table::Meta, &row_key);
            }
        }
        if self.next != self.next_written {
            batch.put(Table::Meta, NEXT, &self.next.to_be_bytes());
            self.next_written = self.next;
        }
    }

    /// Writes the row of every lease as if it had just been kept alive.
    pub(crate) fn write_restarted(&self, batch: &mut impl Batch, now_ms: u64) {
        for (id, lease) in &self.leases {
            let restarted = Lease { ends_at_ms: now_ms.saturating_add(lease.ttl_ms), ..*lease };
            batch.put(Table::Meta, &lease_row(*id), &restarted.encode());
        }
    }

    fn next_free_id(&mut self) -> u64 {
        while self.leases.contains_key(&self.next) {
            self.next += 1;
        }
        self.next += 1;
        self.next - 1
    }

    fn set(&mut self, id: u64, lease: Option<Lease>) {
        let before = self.replace(id, lease);
        if self.before.last().is_none_or(|(last, _)| *last != id) {
            self.before.push((id, before));
        }
    }

    fn replace(&mut self, id: u64, lease: Option<Lease>) -> Option<Lease> {
        let before = match lease {
            Some(lease) => self.leases.insert(id, lease),
            None => self.leases.remove(&id),
        };
        let end = |lease: Option<Lease>| lease.map(|lease| lease.ends_at_ms);
        if end(before) != end(lease) {
            if let Some(ended_at_ms) = end(before) {
                self.expiries.remove(&(ended_at_ms, id));
            }
            if let Some(ends_at_ms) = end(lease) {
                self.expiries.insert((ends_at_ms, id));
            }
        }
        before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: LeaseLimits = LeaseLimits { leases_max: 3, keys_max: 2 };

    fn all(leases: &Leases) -> Vec<(u64, Lease)> {
        leases.leases.iter().map(|(id, lease)| (*id, *lease)).collect()
    }

    #[test]
    fn a_rolled_back_command_leaves_no_trace_in_the_leases() {
        let mut leases = Leases::new();
        leases.grant(7, 1_000, LIMITS, 0).unwrap();
        leases.rebind(0, LeaseBinding::Lease(7), 0).unwrap();
        leases.commit(|_, _, _| {});
        let (before, expiries, next) = (all(&leases), leases.expiries.clone(), leases.next);
        let own = leases.rebind(7, LeaseBinding::TimeToLive { ttl_ms: 5 }, 10).unwrap();
        leases.keep_alive(7, 20).unwrap();
        leases.rebind(own, LeaseBinding::None, 20).unwrap();
        assert!(leases.lease(own).is_none(), "a lease of one key ends with its key");
        leases.end(7);
        assert_ne!(all(&leases), before);
        leases.roll_back();
        assert_eq!((all(&leases), leases.expiries.clone(), leases.next), (before, expiries, next));
    }

    #[test]
    fn numbers_in_use_are_skipped_and_none_is_assigned_twice() {
        let mut leases = Leases::new();
        leases.grant(2, 1, LIMITS, 0).unwrap();
        assert_eq!(leases.grant(0, 1, LIMITS, 0).unwrap(), 1);
        assert_eq!(leases.grant(0, 1, LIMITS, 0).unwrap(), 3);
        assert_eq!(leases.grant(0, 1, LIMITS, 0), Err(Outcome::LeasesFull { leases_max: 3 }));
        leases.end(3);
        assert_eq!(leases.grant(0, 1, LIMITS, 0).unwrap(), 4);
        assert_eq!(leases.grant(4, 1, LIMITS, 0), Err(Outcome::LeaseExists { id: 4 }));
    }

    #[test]
    fn a_put_with_a_time_to_live_is_refused_while_there_are_too_many_leases() {
        let mut leases = Leases::new();
        let limits = LeaseLimits { leases_max: u32::MAX, keys_max: 1 };
        for id in 1..=u64::from(LEASES_MAX) {
            leases.grant(id, 1, limits, 0).unwrap();
        }
        let full = Outcome::LeasesFull { leases_max: LEASES_MAX };
        assert_eq!(leases.rebind(0, LeaseBinding::TimeToLive { ttl_ms: 1 }, 0), Err(full));
        leases.end(7);
        // The first free ID, which was never assigned automatically.
        assert_eq!(leases.rebind(0, LeaseBinding::TimeToLive { ttl_ms: 1 }, 0), Ok(7));
    }

    #[test]
    fn the_row_encoding_is_fixed_and_a_truncated_row_is_refused() {
        let lease = Lease { ttl_ms: 1, ends_at_ms: 0x0102, keys: 3, keys_max: 4, of_one_key: true };
        let row = lease.encode();
        let expected = [&[1, 1][..], &[0, 0, 0, 0, 0, 0, 0, 1], &[0, 0, 0, 0, 0, 0, 1, 2], &[0, 0, 0, 3, 0, 0, 0, 4]];
        assert_eq!(row[..], expected.concat());
        assert_eq!(Lease::decode(&row), Ok(lease));
        for length in 0..ROW_BYTES {
            assert_eq!(Lease::decode(&row[..length]), Err(LayoutError::Short { bytes: length }));
        }
        assert_eq!(lease_row(1), b"lease/\0\0\0\0\0\0\0\x01");
    }
}
