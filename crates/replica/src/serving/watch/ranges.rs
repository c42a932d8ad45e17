//! Ranges of keys, and a search for the ranges that contain a given key.
//!
//! The ranges form a search tree that is ordered by their start keys. Each tree node stores the
//! greatest end key in its subtree. A search skips subtrees that start after the key or end before
//! it, so its cost is the tree's depth plus the number of ranges found. Random priorities balance
//! the tree (a treap). The priorities come from a fixed sequence, so the same insertions build the
//! same tree in every simulation.
//!
//! Each distinct range is stored once, with all its watchers.
//!
//! The depth has no hard bound. With a thousand ranges, a depth of more than sixty levels is as
//! likely as losing fifty coin tosses in a row.

use super::WatcherId;
use bytes::Bytes;
use std::cmp::Ordering;

/// A half-open range of keys. Without an end it goes to the last key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct WatchedRange {
    /// The first key, inclusive.
    pub start: Bytes,
    /// The end, exclusive.
    pub end: Option<Bytes>,
}

impl WatchedRange {
    /// Whether the range contains the key.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        *key >= self.start[..] && self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    /// The key, if the range can contain only one.
    pub(super) fn single_key(&self) -> Option<&Bytes> {
        let (last, key) = self.end.as_ref()?.split_last()?;
        (*last == 0 && *key == self.start[..] && !self.start.is_empty()).then_some(&self.start)
    }
}

/// An interval tree of the watched ranges and their watchers.
#[derive(Debug, Default)]
pub(super) struct RangeTree {
    root: Subtree,
    random: u64,
}

type Subtree = Option<Box<Node>>;

#[derive(Debug)]
struct Node {
    range: WatchedRange,
    watchers: Vec<WatcherId>,
    priority: u64,
    /// The greatest end in this subtree; `None` if a range has no end.
    end_max: Option<Bytes>,
    left: Subtree,
    right: Subtree,
}

impl RangeTree {
    /// Adds a watcher of a range.
    pub(super) fn insert(&mut self, range: &WatchedRange, watcher: WatcherId) {
        if let Some(watchers) = watchers_of(&mut self.root, range) {
            return watchers.push(watcher);
        }
        self.random = scramble(self.random);
        let (range, end_max) = (range.clone(), range.end.clone());
        let node = Node { range, watchers: vec![watcher], priority: self.random, end_max, left: None, right: None };
        let (left, right) = split(self.root.take(), &node.range);
        self.root = join(join(left, Some(Box::new(node))), right);
    }

    /// Removes a watcher of a range.
    pub(super) fn remove(&mut self, range: &WatchedRange, watcher: WatcherId) {
        let Some(watchers) = watchers_of(&mut self.root, range) else { return };
        watchers.retain(|known| *known != watcher);
        if watchers.is_empty() {
            self.root = without(self.root.take(), range);
        }
    }

    /// Calls `found` for every watcher of a range that contains the key.
    pub(super) fn for_each_match(&self, key: &[u8], found: &mut impl FnMut(WatcherId)) {
        for_each_match(self.root.as_deref(), key, found);
    }
}

fn for_each_match(subtree: Option<&Node>, key: &[u8], found: &mut impl FnMut(WatcherId)) {
    let Some(node) = subtree else { return };
    if node.end_max.as_ref().is_some_and(|end_max| &end_max[..] <= key) {
        return;
    }
    for_each_match(node.left.as_deref(), key, found);
    // If this range starts after the key, so do all on its right.
    if node.range.start[..] <= *key {
        if node.range.contains(key) {
            node.watchers.iter().for_each(|watcher| found(*watcher));
        }
        for_each_match(node.right.as_deref(), key, found);
    }
}

fn watchers_of<'a>(subtree: &'a mut Subtree, range: &WatchedRange) -> Option<&'a mut Vec<WatcherId>> {
    let node = subtree.as_deref_mut()?;
    match order(range, &node.range) {
        Ordering::Less => watchers_of(&mut node.left, range),
        Ordering::Equal => Some(&mut node.watchers),
        Ordering::Greater => watchers_of(&mut node.right, range),
    }
}

/// Splits a tree into the ranges before and after `range`, which is not in it.
fn split(subtree: Subtree, range: &WatchedRange) -> (Subtree, Subtree) {
    let Some(mut node) = subtree else { return (None, None) };
    if order(&node.range, range).is_lt() {
        let (left, right) = split(node.right.take(), range);
        node.right = left;
        (Some(with_end_max(node)), right)
    } else {
        let (left, right) = split(node.left.take(), range);
        node.left = right;
        (left, Some(with_end_max(node)))
    }
}

/// Joins two trees. All of the first must come before all of the second.
fn join(left: Subtree, right: Subtree) -> Subtree {
    match (left, right) {
        (None, other) | (other, None) => other,
        (Some(mut left), Some(right)) if left.priority >= right.priority => {
            left.right = join(left.right.take(), Some(right));
            Some(with_end_max(left))
        }
        (Some(left), Some(mut right)) => {
            right.left = join(Some(left), right.left.take());
            Some(with_end_max(right))
        }
    }
}

fn without(subtree: Subtree, range: &WatchedRange) -> Subtree {
    let mut node = subtree?;
    match order(range, &node.range) {
        Ordering::Less => node.left = without(node.left.take(), range),
        Ordering::Equal => return join(node.left.take(), node.right.take()),
        Ordering::Greater => node.right = without(node.right.take(), range),
    }
    Some(with_end_max(node))
}

fn with_end_max(mut node: Box<Node>) -> Box<Node> {
    let mut end_max = node.range.end.clone();
    for child in [&node.left, &node.right].into_iter().flatten() {
        end_max = match (end_max, &child.end_max) {
            (Some(own), Some(other)) => Some(own.max(other.clone())),
            (None, _) | (_, None) => None,
        };
    }
    node.end_max = end_max;
    node
}

/// Orders by start, then by end; ranges without an end come last.
fn order(a: &WatchedRange, b: &WatchedRange) -> Ordering {
    a.start.cmp(&b.start).then_with(|| match (&a.end, &b.end) {
        (Some(a), Some(b)) => a.cmp(b),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (None, None) => Ordering::Equal,
    })
}

/// The next number of a pseudorandom sequence (SplitMix64).
fn scramble(state: u64) -> u64 {
    let mut z = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    fn keys() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(prop::sample::select(vec![0u8, b'a', b'b', 0xff]), 0..4).prop_map(Bytes::from)
    }

    fn depth(subtree: &Subtree) -> usize {
        subtree.as_ref().map_or(0, |node| 1 + depth(&node.left).max(depth(&node.right)))
    }

    proptest! {
        #![proptest_config(Config { cases: 500, rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Config::default() })]

        #[test]
        fn a_search_finds_exactly_the_ranges_around_a_key(
            ranges in prop::collection::vec((keys(), prop::option::of(keys())), 1..40),
            removed in prop::collection::vec(any::<prop::sample::Index>(), 0..30),
            searched in prop::collection::vec(keys(), 1..20),
        ) {
            let mut tree = RangeTree::default();
            let mut known: Vec<(WatchedRange, WatcherId)> = Vec::new();
            for (number, (start, end)) in (0..).zip(ranges) {
                let (range, watcher) = (WatchedRange { start, end }, WatcherId(number));
                tree.insert(&range, watcher);
                known.push((range, watcher));
            }
            for index in removed {
                if !known.is_empty() {
                    let (range, watcher) = known.swap_remove(index.index(known.len()));
                    tree.remove(&range, watcher);
                }
            }
            for key in searched {
                let mut found = Vec::new();
                tree.for_each_match(&key, &mut |watcher| found.push(watcher));
                found.sort();
                let mut expected: Vec<WatcherId> =
                    known.iter().filter(|(range, _)| range.contains(&key)).map(|(_, watcher)| *watcher).collect();
                expected.sort();
                prop_assert_eq!(found, expected, "around {:?}", key);
            }
        }
    }

    #[test]
    fn ranges_in_ascending_order_do_not_make_a_list_of_the_tree() {
        let mut tree = RangeTree::default();
        for number in 0..4096u64 {
            let start = Bytes::copy_from_slice(&number.to_be_bytes());
            tree.insert(&WatchedRange { start, end: None }, WatcherId(number));
        }
        assert!(depth(&tree.root) < 60, "{} levels", depth(&tree.root));
    }

    #[test]
    fn a_range_of_one_key_is_told_from_others() {
        let range = |start: &'static str, end: Option<&'static str>| WatchedRange {
            start: start.into(),
            end: end.map(Bytes::from),
        };
        assert_eq!(range("k", Some("k\0")).single_key().map(|key| &key[..]), Some(&b"k"[..]));
        for other in [range("k", Some("l")), range("k", None), range("", Some("\0")), range("k", Some("j\0"))] {
            assert_eq!(other.single_key(), None, "{other:?}");
        }
    }
}
