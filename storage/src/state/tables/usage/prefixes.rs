//! Counts the keys and bytes under each prefix that has a quota.
//!
//! Only current keys and values count, and not their history. In a format that keeps records in keys,
//! those keys do not count, so that no quota keeps an operator from creating a token.

use crate::payload::{QuotaKind, Quotas};
use crate::state::engine::{Batch, Engine, Table};
use crate::state::error::StateError;
use crate::state::outcome::Outcome;
use crate::state::tables::access::OWN_KEYS;
use crate::state::tables::meta::take_u64;
use crate::state::tables::restrictions::load_rows;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{AddAssign, Bound, Sub};

const ROWS: &[u8] = b"usage/";

/// An amount of data, or the difference between two amounts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// The number of keys.
    pub keys: i64,
    /// The length of those keys and of their values.
    pub bytes: i64,
}

impl Size {
    /// Returns what a key counts for. A key without a value does not exist.
    pub(crate) fn of(key: &[u8], value_bytes: Option<usize>, reserves_own_keys: bool) -> Size {
        let is_reserved = reserves_own_keys && OWN_KEYS.contains(key);
        let Some(value_bytes) = value_bytes.filter(|_| !is_reserved) else { return Size::default() };
        Size { keys: 1, bytes: i64::try_from(key.len() + value_bytes).expect("a value has at most 4 GiB") }
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

impl Sub for Size {
    type Output = Size;

    fn sub(self, other: Size) -> Size {
        Size { keys: self.keys - other.keys, bytes: self.bytes - other.bytes }
    }
}

/// The size of each prefix that has a quota.
#[derive(Debug, Default)]
pub struct PrefixUsage {
    sizes: BTreeMap<Bytes, Size>,
    /// The prefixes whose rows must be written or removed at the end of the run.
    changed: BTreeSet<Bytes>,
}

impl PrefixUsage {
    pub(super) fn load(engine: &impl Engine) -> Result<PrefixUsage, StateError> {
        let decode = |mut row: &[u8]| {
            Ok(Size { keys: take_u64(&mut row)?.cast_signed(), bytes: take_u64(&mut row)?.cast_signed() })
        };
        let sizes = load_rows(engine, ROWS, decode)?.into_iter().map(|(prefix, size)| (prefix.into(), size));
        Ok(PrefixUsage { sizes: sizes.collect(), changed: BTreeSet::new() })
    }

    /// Returns the size of a prefix, if it has a quota.
    #[must_use]
    pub fn size(&self, prefix: &[u8]) -> Option<Size> {
        self.sizes.get(prefix).copied()
    }

    /// Starts to count a prefix that has this size now.
    pub(crate) fn insert(&mut self, prefix: Bytes, size: Size) {
        self.changed.insert(prefix.clone());
        self.sizes.insert(prefix, size);
    }

    /// Stops counting the prefixes that have no quota.
    pub(crate) fn retain(&mut self, quotas: &Quotas) {
        let kept: BTreeSet<&Bytes> = quotas.prefixes().collect();
        self.changed.extend(self.sizes.extract_if(.., |prefix, _| !kept.contains(prefix)).map(|(prefix, _)| prefix));
    }

    /// Records that a key has grown or shrunk.
    pub(crate) fn add(&mut self, key: &[u8], growth: Size) {
        let prefixes: Vec<Bytes> = self.prefixes_of(key).cloned().collect();
        for prefix in prefixes {
            *self.sizes.get_mut(&prefix).expect("the prefix was just found") += growth;
            self.changed.insert(prefix);
        }
    }

    /// Checks the changes of one command together. A figure that does not grow passes even above its quota.
    pub(crate) fn check<'k>(
        &self,
        quotas: &Quotas,
        changes: impl Iterator<Item = (&'k [u8], Size)>,
    ) -> Result<(), Outcome> {
        let mut growths: BTreeMap<&Bytes, Size> = BTreeMap::new();
        for (key, growth) in changes {
            self.prefixes_of(key).for_each(|prefix| *growths.entry(prefix).or_default() += growth);
        }
        for (prefix, growth) in growths {
            let size = self.sizes[prefix];
            for (kind, used, added) in
                [(QuotaKind::BYTES, size.bytes, growth.bytes), (QuotaKind::KEYS, size.keys, growth.keys)]
            {
                if let Some(max) =
                    quotas.max(kind, prefix).filter(|max| added > 0 && (used + added).cast_unsigned() > *max)
                {
                    return Err(Outcome::QuotaExceeded { kind, subject: prefix.clone(), max });
                }
            }
        }
        Ok(())
    }

    /// Writes the rows that the run has changed. They follow from the keys, so the state hash omits them.
    pub(crate) fn write(&mut self, batch: &mut impl Batch) {
        while let Some(prefix) = self.changed.pop_first() {
            let row_key = [ROWS, &prefix].concat();
            match self.sizes.get(&prefix) {
                Some(size) => {
                    batch.put(Table::Meta, &row_key, [size.keys, size.bytes].map(i64::to_be_bytes).as_flattened())
                }
                None => batch.delete(Table::Meta, &row_key),
            }
        }
    }

    /// Returns the counted prefixes of a key, the longest first.
    fn prefixes_of<'s>(&'s self, key: &[u8]) -> impl Iterator<Item = &'s Bytes> {
        let mut rest = Some(key);
        std::iter::from_fn(move || {
            loop {
                let start = rest?;
                let (nearest, _) =
                    self.sizes.range::<[u8], _>((Bound::Unbounded, Bound::Included(start))).next_back()?;
                // Every further prefix of the key is also a prefix of its nearest predecessor.
                let common = nearest.iter().zip(start).take_while(|(a, b)| a == b).count();
                if common == nearest.len() {
                    rest = common.checked_sub(1).map(|shorter| &start[..shorter]);
                    return Some(nearest);
                }
                rest = Some(&start[..common]);
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_counts_for_exactly_the_prefixes_that_it_begins_with() {
        let all = ["", "a", "a/", "a/b", "a/b/c", "a/c", "ab", "b/", "\u{7f}"];
        let mut usage = PrefixUsage::default();
        all.iter().for_each(|prefix| usage.insert(Bytes::from_static(prefix.as_bytes()), Size::default()));
        for key in all.into_iter().chain(["a/b/d", "a/d", "aa", "b", "b/x", "c"]) {
            let found: Vec<&[u8]> = usage.prefixes_of(key.as_bytes()).map(|prefix| &prefix[..]).collect();
            let expected: Vec<&[u8]> =
                all.iter().rev().filter(|it| key.starts_with(**it)).map(|it| it.as_bytes()).collect();
            assert_eq!(found, expected, "{key}");
        }
    }
}
