//! The semantics of range reads and compares: which key-value pairs a read returns, in which order
//! and how many, and whether a compare holds. These are pure functions over any source of pairs. So
//! a transaction gives the same result whether it goes through the log or is served as a read
//! without the log.
//!
//! As in etcd, a read first applies the filters on revisions, then sorts the pairs, and then
//! applies the limit. The flag `more` says that the limit left pairs out. The count covers the
//! whole range, regardless of the filters and the limit. Counting has to read the whole range, so
//! it is done only on request.
//!
//! A [`RangeSelection`] is offered the pairs one by one, in any order or in the requested order,
//! and keeps those that will be returned. With a limit it keeps only the pairs that sort first
//! among those offered so far: selecting the first ten of a million pairs by value needs memory for
//! only ten. Its memory is also bounded in bytes, because a read that is not sorted by key must see
//! all pairs before it can return the first pair.
//!
//! | offered | requested by key, with a limit, without a count | otherwise |
//! |---|---|---|
//! | in the requested order | stops at the first pair beyond the limit | reads all |
//! | in any order | reads all | reads all |
//!
//! Large ranges in key order need no such selection: a [`Scan`](super::Scan) streams them.

use super::outcome::RangeOutcome;
use super::tables::layout::{KeyValue, RecordHeader};
use crate::payload::{Compare, CompareTarget, RangeRead, SortBy};
use bytes::Bytes;
use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;
use thiserror::Error;

/// Approximate memory overhead per key-value pair.
const PAIR_OVERHEAD_BYTES: u64 = 128;

/// A borrowed key with its header and value.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pair<'p> {
    pub(super) key: &'p [u8],
    pub(super) header: RecordHeader,
    pub(super) value: &'p [u8],
}

impl<'p> Pair<'p> {
    pub(super) fn of(kv: &'p KeyValue) -> Pair<'p> {
        let KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
        let header = RecordHeader {
            mod_revision: *mod_revision,
            create_revision: *create_revision,
            version: *version,
            lease: *lease,
        };
        Pair { key, header, value }
    }

    /// Copies the pair, with or without its value.
    pub(super) fn copy(self, with_value: bool) -> KeyValue {
        let value = if with_value { Bytes::copy_from_slice(self.value) } else { Bytes::new() };
        KeyValue::new(Bytes::copy_from_slice(self.key), self.header, value)
    }
}

/// Whether a compare holds for a key. `None` stands for a key that does not exist: its version,
/// revisions and lease are zero.
pub(super) fn compare_holds(compare: &Compare<'_>, pair: Option<Pair<'_>>) -> bool {
    let number = |of: fn(&RecordHeader) -> u64| pair.as_ref().map_or(0, |pair| of(&pair.header));
    let ordering = match compare.target {
        CompareTarget::Version(version) => number(|header| header.version).cmp(&version),
        CompareTarget::CreateRevision(revision) => number(|header| header.create_revision).cmp(&revision),
        CompareTarget::ModRevision(revision) => number(|header| header.mod_revision).cmp(&revision),
        CompareTarget::Lease(lease) => number(|header| header.lease).cmp(&lease),
        // A key that does not exist has no value to compare.
        CompareTarget::Value(value) => match pair {
            Some(pair) => pair.value.cmp(value),
            None => return false,
        },
    };
    compare.relation.holds(ordering)
}

/// The revisions that a pair may have, both ends inclusive; `None` means no bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RevisionFilter {
    /// Leaves out keys last written before this revision.
    pub mod_revision_min: Option<u64>,
    /// Leaves out keys last written after this revision.
    pub mod_revision_max: Option<u64>,
    /// Leaves out keys created before this revision.
    pub create_revision_min: Option<u64>,
    /// Leaves out keys created after this revision.
    pub create_revision_max: Option<u64>,
}

impl RevisionFilter {
    /// Whether a pair with these revisions passes the filter.
    #[must_use]
    pub fn admits(&self, mod_revision: u64, create_revision: u64) -> bool {
        let within = |revision: u64, least: Option<u64>, most: Option<u64>| {
            least.is_none_or(|least| revision >= least) && most.is_none_or(|most| revision <= most)
        };
        within(mod_revision, self.mod_revision_min, self.mod_revision_max)
            && within(create_revision, self.create_revision_min, self.create_revision_max)
    }
}

impl From<&RangeRead<'_>> for RevisionFilter {
    fn from(read: &RangeRead<'_>) -> RevisionFilter {
        RevisionFilter {
            mod_revision_min: read.mod_revision_min,
            mod_revision_max: read.mod_revision_max,
            create_revision_min: read.create_revision_min,
            create_revision_max: read.create_revision_max,
        }
    }
}

/// The order in which pairs are offered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Offered {
    /// By key. Descending only if the read is by key and descending; otherwise ascending.
    InOrder,
    /// In no particular order.
    InAnyOrder,
}

/// The pairs to keep would take more memory than allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the result would take more than {bytes_max} bytes of memory; set a limit, or sort by key")]
pub struct SelectionTooLarge {
    /// The bound, in bytes: keys, values, and the overhead of each pair.
    pub bytes_max: u64,
}

/// The state of a range read: the pairs to return so far.
#[derive(Debug)]
pub(super) struct RangeSelection {
    filter: RevisionFilter,
    order: Order,
    keys_only: bool,
    count_only: bool,
    /// The maximum number of key-value pairs to keep.
    limit: Option<usize>,
    offered: Offered,
    /// Whether every key must be counted, regardless of the cost.
    count_all: bool,
    bytes_max: u64,
    bytes: u64,
    /// The pairs to return so far, with the last one in the requested order on top.
    kept: BinaryHeap<Ranked>,
    count: u64,
    more: bool,
}

/// The requested order of pairs.
#[derive(Debug, Clone, Copy)]
struct Order {
    by: SortBy,
    descending: bool,
}

/// A key-value pair to return, ordered by its position in the requested order.
#[derive(Debug)]
struct Ranked {
    pair: KeyValue,
    order: Order,
}

/// The result of offering a pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Offer {
    /// Whether the pair passed the filters and, in a read in key order, came before the limit was
    /// reached.
    pub(super) is_candidate: bool,
    /// Break if no further pair can change the result.
    pub(super) flow: ControlFlow<()>,
}

impl Offer {
    const SKIPPED: Offer = Offer { is_candidate: false, flow: ControlFlow::Continue(()) };
    const CANDIDATE: Offer = Offer { is_candidate: true, flow: ControlFlow::Continue(()) };
}

impl RangeSelection {
    /// Creates a selection for `read` that keeps at most `bytes_max` bytes. With `count_all`, every
    /// pair of the range must be offered, and is counted.
    pub(super) fn new(read: &RangeRead<'_>, offered: Offered, count_all: bool, bytes_max: u64) -> RangeSelection {
        RangeSelection {
            filter: RevisionFilter::from(read),
            order: Order { by: read.sort_by, descending: read.descending },
            keys_only: read.keys_only,
            count_only: read.count_only,
            limit: read.limit.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX)),
            offered,
            count_all,
            bytes_max,
            bytes: 0,
            kept: BinaryHeap::new(),
            count: 0,
            more: false,
        }
    }

    /// Whether values are kept. Sorting by value needs them even if only keys are returned.
    pub(super) fn keeps_values(&self) -> bool {
        !self.keys_only || self.order.by == SortBy::Value
    }

    /// Offers the next key-value pair of the range. `copy` copies the pair, with or without its
    /// value.
    ///
    /// # Errors
    /// When the pairs to keep take too much memory. The selection must not be used any more.
    pub(super) fn offer(
        &mut self,
        pair: Pair<'_>,
        copy: impl FnOnce(bool) -> KeyValue,
    ) -> Result<Offer, SelectionTooLarge> {
        self.count += 1;
        if self.count_only || !self.filter.admits(pair.header.mod_revision, pair.header.create_revision) {
            return Ok(Offer::SKIPPED);
        }
        let is_full = self.limit.is_some_and(|limit| self.kept.len() >= limit);
        self.more |= is_full;
        if is_full && self.offered == Offered::InOrder && self.order.by == SortBy::Key {
            let flow = if self.count_all { ControlFlow::Continue(()) } else { ControlFlow::Break(()) };
            return Ok(Offer { is_candidate: false, flow });
        }
        if is_full {
            let is_better =
                self.kept.peek().is_some_and(|worst| self.order.compare(pair, Pair::of(&worst.pair)).is_lt());
            if !is_better {
                return Ok(Offer::CANDIDATE);
            }
            let worst = self.kept.pop().expect("a worse one was just looked at");
            self.bytes -= bytes_of(&worst.pair);
        }
        let pair = copy(self.keeps_values());
        self.bytes += bytes_of(&pair);
        if self.bytes > self.bytes_max {
            return Err(SelectionTooLarge { bytes_max: self.bytes_max });
        }
        self.kept.push(Ranked { pair, order: self.order });
        Ok(Offer::CANDIDATE)
    }

    /// Like [`offer`](RangeSelection::offer), for a pair that can be kept without copying.
    pub(super) fn offer_owned(&mut self, kv: &KeyValue) -> Result<Offer, SelectionTooLarge> {
        self.offer(Pair::of(kv), |with_value| {
            let value = if with_value { kv.value.clone() } else { Bytes::new() };
            KeyValue { key: kv.key.clone(), value, ..*kv }
        })
    }

    /// How many pairs were offered.
    pub(super) fn offered(&self) -> u64 {
        self.count
    }

    /// How many pairs are kept, and the bytes of their keys and values.
    pub(super) fn kept(&self) -> (u64, u64) {
        let keys = self.kept.len() as u64;
        (keys, self.bytes - keys * PAIR_OVERHEAD_BYTES)
    }

    /// Returns the result of the read. The count covers all pairs if that was requested, otherwise
    /// only the returned ones.
    pub(super) fn finish(self) -> RangeOutcome {
        let keys_only = self.keys_only;
        let count = if self.count_all || self.count_only { self.count } else { self.kept.len() as u64 };
        let in_order = self.kept.into_sorted_vec().into_iter();
        let pairs = in_order.map(|Ranked { pair, .. }| {
            let value = if keys_only { Bytes::new() } else { pair.value };
            KeyValue { value, ..pair }
        });
        RangeOutcome { pairs: pairs.collect(), count, more: self.more }
    }
}

fn bytes_of(pair: &KeyValue) -> u64 {
    (pair.key.len() + pair.value.len()) as u64 + PAIR_OVERHEAD_BYTES
}

impl Order {
    fn compare(self, a: Pair<'_>, b: Pair<'_>) -> Ordering {
        let ordering = match self.by {
            SortBy::Key => a.key.cmp(b.key),
            SortBy::Version => a.header.version.cmp(&b.header.version),
            SortBy::CreateRevision => a.header.create_revision.cmp(&b.header.create_revision),
            SortBy::ModRevision => a.header.mod_revision.cmp(&b.header.mod_revision),
            SortBy::Value => a.value.cmp(b.value),
        };
        let ordering = if self.descending { ordering.reverse() } else { ordering };
        ordering.then_with(|| a.key.cmp(b.key))
    }
}

impl Ord for Ranked {
    fn cmp(&self, other: &Ranked) -> Ordering {
        self.order.compare(Pair::of(&self.pair), Pair::of(&other.pair))
    }
}

impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Ranked) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ranked {
    fn eq(&self, other: &Ranked) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Ranked {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payload::KeyRange;
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    const PLENTY: u64 = 1 << 40;

    fn pair(key: u8, version: u64, create_revision: u64, mod_revision: u64, value: u8) -> KeyValue {
        let (key, value) = (Bytes::copy_from_slice(&[key]), Bytes::copy_from_slice(&[value]));
        KeyValue { key, value, create_revision, mod_revision, version, lease: 0 }
    }

    fn select(read: &RangeRead<'_>, offered: Offered, count_all: bool, pairs: &[KeyValue]) -> RangeOutcome {
        let mut selection = RangeSelection::new(read, offered, count_all, PLENTY);
        for pair in pairs {
            if selection.offer_owned(pair).unwrap().flow.is_break() {
                break;
            }
        }
        selection.finish()
    }

    /// The expected result: sorts everything, as etcd does.
    fn naive(read: &RangeRead<'_>, pairs: &[KeyValue]) -> RangeOutcome {
        let count = pairs.len() as u64;
        if read.count_only {
            return RangeOutcome { count, ..RangeOutcome::default() };
        }
        let filter = RevisionFilter::from(read);
        let mut chosen: Vec<KeyValue> =
            pairs.iter().filter(|pair| filter.admits(pair.mod_revision, pair.create_revision)).cloned().collect();
        chosen
            .sort_by(|a, b| Order { by: read.sort_by, descending: read.descending }.compare(Pair::of(a), Pair::of(b)));
        let limit = read.limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap());
        let more = chosen.len() > limit;
        chosen.truncate(limit);
        if read.keys_only {
            chosen.iter_mut().for_each(|pair| pair.value = Bytes::new());
        }
        RangeOutcome { pairs: chosen, count, more }
    }

    fn pairs() -> impl Strategy<Value = Vec<KeyValue>> {
        let one = (0u8..40, 1u64..4, 1u64..9, 1u64..9, 0u8..4);
        prop::collection::btree_map(0u8..40, one, 0..20).prop_map(|chosen| {
            let pairs = chosen.into_iter();
            pairs
                .map(|(key, (_, version, create, modified, value))| pair(key, version, create, modified, value))
                .collect()
        })
    }

    fn reads() -> impl Strategy<Value = RangeRead<'static>> {
        let sort_by = prop::sample::select(vec![
            SortBy::Key,
            SortBy::Version,
            SortBy::CreateRevision,
            SortBy::ModRevision,
            SortBy::Value,
        ]);
        let bound = || prop::option::of(0u64..10);
        let flags = (any::<bool>(), any::<bool>(), prop::bool::weighted(0.1));
        (sort_by, flags, prop::option::of(1u64..8), bound(), bound(), bound(), bound()).prop_map(
            |(sort_by, (descending, keys_only, count_only), limit, min, max, create_min, create_max)| RangeRead {
                limit,
                sort_by,
                descending,
                keys_only,
                count_only,
                mod_revision_min: min,
                mod_revision_max: max,
                create_revision_min: create_min,
                create_revision_max: create_max,
                ..RangeRead::all_of(KeyRange::ALL)
            },
        )
    }

    proptest! {
        #![proptest_config(Config { cases: 3000, rng_seed: RngSeed::Fixed(3), failure_persistence: None, ..Config::default() })]

        #[test]
        fn keeping_the_best_is_the_same_as_sorting_everything(pairs in pairs(), read in reads(), turned in 0usize..20) {
            let expected = naive(&read, &pairs);
            let mut in_order = pairs.clone();
            if read.sort_by == SortBy::Key && read.descending {
                in_order.reverse();
            }
            prop_assert_eq!(&select(&read, Offered::InOrder, true, &in_order), &expected);
            let mut mixed = pairs.clone();
            mixed.rotate_left(turned % pairs.len().max(1));
            prop_assert_eq!(&select(&read, Offered::InAnyOrder, true, &mixed), &expected);
            let uncounted = select(&read, Offered::InOrder, false, &in_order);
            prop_assert_eq!((&uncounted.pairs, uncounted.more), (&expected.pairs, expected.more));
        }
    }

    #[test]
    fn a_limit_in_key_order_ends_the_read() {
        let read = RangeRead { limit: Some(2), ..RangeRead::all_of(KeyRange::ALL) };
        let mut selection = RangeSelection::new(&read, Offered::InOrder, false, PLENTY);
        let flows: Vec<bool> =
            (0..3).map(|key| selection.offer_owned(&pair(key, 1, 1, 1, 0)).unwrap().flow.is_break()).collect();
        assert_eq!(flows, [false, false, true]);
    }

    #[test]
    fn the_best_ten_take_the_memory_of_ten() {
        let read = RangeRead { limit: Some(10), sort_by: SortBy::Value, ..RangeRead::all_of(KeyRange::ALL) };
        let room_for_ten = 10 * (PAIR_OVERHEAD_BYTES + 2);
        let offer_all = |bytes_max| {
            let mut selection = RangeSelection::new(&read, Offered::InAnyOrder, true, bytes_max);
            (0..200).try_for_each(|key| selection.offer_owned(&pair(key, 1, 1, 1, 200 - key)).map(|_| ()))?;
            Ok(selection.finish().pairs.len())
        };
        assert_eq!(offer_all(room_for_ten), Ok(10));
        assert_eq!(offer_all(room_for_ten - 1), Err(SelectionTooLarge { bytes_max: room_for_ten - 1 }));
    }
}
