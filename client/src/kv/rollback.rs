//! The decisions of `raftkv-cli diff` and `rollback`: which keys differ between two revisions, and the
//! transaction that restores them. They need no I/O, so that the simulator runs them too.

use bytes::Bytes;
use protocol::kv::{Compare, Delete, KeyValue, Operation, Put, Transaction};

/// A key whose value differs between an earlier and a later revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The key.
    pub key: Bytes,
    /// The key at the earlier revision, unless it was added since.
    pub then: Option<KeyValue>,
    /// The key at the later revision, unless it was deleted.
    pub now: Option<KeyValue>,
}

impl Difference {
    /// The number of compares and operations that restoring one key takes.
    pub const TRANSACTION_PARTS: usize = 2;

    /// Compares two versions of one key. Returns `None` if the values are equal, or the key is the cluster's own.
    #[must_use]
    pub fn between(then: Option<KeyValue>, now: Option<KeyValue>) -> Option<Difference> {
        let key = then.as_ref().or(now.as_ref())?.key.clone();
        let differs = then.as_ref().map(|kv| &kv.value) != now.as_ref().map(|kv| &kv.value);
        differs.then_some(Difference { key, then, now })
    }

    /// Whether either version has a lease. Such a key may be a lock, so it is never restored.
    #[must_use]
    pub fn has_lease(&self) -> bool {
        self.then.iter().chain(&self.now).any(|kv| kv.lease.is_some())
    }

    /// Returns by how many keys and bytes restoring this key changes the size of its prefixes. The two figures never
    /// have opposite signs, so a rollback that shrinks first stays within every quota that both states fit.
    #[must_use]
    pub fn growth(&self) -> (i64, i64) {
        let bytes =
            |kv: &Option<KeyValue>| kv.as_ref().map_or(0, |kv| ((kv.key.len() + kv.value.len()) as u64).cast_signed());
        (i64::from(self.then.is_some()) - i64::from(self.now.is_some()), bytes(&self.then) - bytes(&self.now))
    }

    /// Returns a copy with only what [`restore`] needs. The original keeps whole responses in memory.
    #[must_use]
    pub fn detached(&self) -> Difference {
        let key = Bytes::copy_from_slice(&self.key);
        let copy = |kv: &KeyValue, value: &[u8]| KeyValue {
            key: key.clone(),
            value: Bytes::copy_from_slice(value),
            ..kv.clone()
        };
        let (then, now) = (self.then.as_ref().map(|kv| copy(kv, &kv.value)), self.now.as_ref().map(|kv| copy(kv, &[])));
        Difference { key, then, now }
    }

    /// The approximate size of the key in a transaction that restores it.
    #[must_use]
    pub fn transaction_bytes(&self) -> usize {
        4 * self.key.len() + self.then.as_ref().map_or(0, |kv| kv.value.len()) + 64
    }
}

/// Returns a transaction that restores these keys, and that fails if any of them has changed since the later
/// revision.
///
/// # Panics
/// If a key has a lease.
#[must_use]
pub fn restore(differences: &[Difference]) -> Transaction {
    differences.iter().fold(Transaction::new(), |transaction, difference| {
        let Difference { key, then, now } = difference;
        assert!(!difference.has_lease(), "a key with a lease is never restored");
        let is_unchanged = Compare::mod_revision(key.clone()).equals(now.as_ref().map_or(0, |kv| kv.mod_revision));
        transaction.when(is_unchanged).then(match then {
            Some(kv) => Operation::put(Put::new(key.clone(), kv.value.clone())),
            None => Operation::delete(Delete::key(key.clone())),
        })
    })
}
