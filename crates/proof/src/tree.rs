//! The Merkle tree of RFC 6962 §2.1.
//!
//! Before a checkpoint (a signed size and root hash) is made, the tree is *padded* with empty
//! leaves to the end of a *block* of 65,536 leaves. Every proof between two checkpoints then needs
//! only hashes that cover whole blocks, so a node can discard the leaves. To a verifier, the padded
//! tree is an ordinary tree.

use aws_lc_rs::digest::{Context, SHA256};
use std::ops::Range;
use std::sync::LazyLock;

/// A SHA-256 hash.
pub type Hash = [u8; 32];

/// The height of a block's subtree.
pub const BLOCK_HEIGHT: u32 = 16;
/// The number of leaves in a block.
pub const BLOCK_LEAVES: u64 = 1 << BLOCK_HEIGHT;

/// The hashes of subtrees that have only empty leaves, by height.
static EMPTY: LazyLock<Vec<Hash>> = LazyLock::new(|| {
    let hashes = std::iter::successors(Some(leaf_hash(b"")), |half| Some(node_hash(half, half)));
    hashes.take(BLOCK_HEIGHT as usize).collect()
});

/// A complete subtree, whose first leaf is `index << height`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subtree {
    /// The height, which is zero for a leaf.
    pub height: u32,
    /// The position among the subtrees of that height.
    pub index: u64,
}

/// The right edge of a tree, which is all that is needed to append leaves.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Frontier {
    size: u64,
    /// One complete subtree for each bit of `size`, the highest first.
    hashes: Vec<Hash>,
}

impl Frontier {
    /// Creates a frontier. Returns `None` if the number of hashes does not match the size.
    #[must_use]
    pub fn new(size: u64, hashes: Vec<Hash>) -> Option<Frontier> {
        (hashes.len() == size.count_ones() as usize).then_some(Frontier { size, hashes })
    }

    /// The number of leaves.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The hashes of the largest complete subtrees, from the left.
    #[must_use]
    pub fn hashes(&self) -> &[Hash] {
        &self.hashes
    }

    /// Appends a leaf. Calls `completed` for each subtree that ends with it.
    pub fn append(&mut self, leaf: &[u8], completed: impl FnMut(Subtree, &Hash)) {
        self.push(0, leaf_hash(leaf), completed);
    }

    /// Appends empty leaves up to the end of the block, in at most 16 steps.
    pub fn pad(&mut self, mut completed: impl FnMut(Subtree, &Hash)) {
        while let height = self.size.trailing_zeros()
            && height < BLOCK_HEIGHT
        {
            self.push(height, EMPTY[height as usize], &mut completed);
        }
    }

    /// The inclusion proof of the next leaf in its block, if only padding follows that leaf.
    #[must_use]
    pub fn path_of_last_in_block(&self) -> Vec<Hash> {
        let mut left = self.hashes.iter().rev();
        let sibling = |height: u32| match self.size >> height & 1 {
            0 => EMPTY[height as usize],
            _ => *left.next().expect("each bit of the size has a hash"),
        };
        (0..BLOCK_HEIGHT).map(sibling).collect()
    }

    fn push(&mut self, mut height: u32, mut hash: Hash, mut completed: impl FnMut(Subtree, &Hash)) {
        let start = self.size;
        self.size += 1 << height;
        completed(Subtree { height, index: start >> height }, &hash);
        while start >> height & 1 == 1 {
            hash = node_hash(&self.hashes.pop().expect("each bit of the size has a hash"), &hash);
            height += 1;
            completed(Subtree { height, index: start >> height }, &hash);
        }
        self.hashes.push(hash);
    }
}

/// The hashes of a tree's complete subtrees, from which its proofs are made.
pub trait Subtrees {
    /// The error returned when a hash is unavailable.
    type Error;

    /// The hash of a complete subtree.
    fn subtree(&self, subtree: Subtree) -> Result<Hash, Self::Error>;

    /// The root of the first `size` leaves. Panics if `size` is zero.
    fn root(&self, size: u64) -> Result<Hash, Self::Error> {
        range_hash(self, &(0..size))
    }

    /// The audit path from a subtree to the root (RFC 6962 §2.1.1). Panics unless the subtree is
    /// among the first `size` leaves.
    fn inclusion_proof(&self, subtree: Subtree, size: u64) -> Result<Vec<Hash>, Self::Error> {
        let leaves = subtree.index << subtree.height..(subtree.index + 1) << subtree.height;
        assert!(leaves.end <= size, "{subtree:?} is not in a tree of {size} leaves");
        let (_, siblings) = descend(size, leaves.end, |node| *node == leaves);
        siblings.iter().map(|sibling| range_hash(self, sibling)).collect()
    }

    /// Returns the proof that a smaller tree is a prefix of a larger tree (RFC 6962 §2.1.2). Panics
    /// unless `old` is in `1..=new`.
    fn consistency_proof(&self, old: u64, new: u64) -> Result<Vec<Hash>, Self::Error> {
        assert!((1..=new).contains(&old), "a tree of {old} leaves does not begin one of {new}");
        let (node, siblings) = descend(new, old, |node| node.end == old);
        // The verifier has the old root.
        let first = (node.start > 0).then_some(&node);
        first.into_iter().chain(&siblings).map(|range| range_hash(self, range)).collect()
    }
}

/// Whether the leaf is at `index` in the tree with this size and root.
#[must_use]
pub fn is_included(leaf: &[u8], index: u64, proof: &[Hash], (size, root): (u64, &Hash)) -> bool {
    if index >= size {
        return false;
    }
    let (_, siblings) = descend(size, index + 1, |node| node.end - node.start == 1);
    let climb = |hash, (sibling, other): (&Range<u64>, &Hash)| {
        if sibling.start < index { node_hash(other, &hash) } else { node_hash(&hash, other) }
    };
    siblings.len() == proof.len() && siblings.iter().zip(proof).fold(leaf_hash(leaf), climb) == *root
}

/// Whether the old tree is a prefix of the new tree. Each is given by its size and root.
#[must_use]
pub fn is_consistent((old_size, old_root): (u64, &Hash), (new_size, new_root): (u64, &Hash), proof: &[Hash]) -> bool {
    if !(1..=new_size).contains(&old_size) {
        return false;
    }
    let (node, siblings) = descend(new_size, old_size, |node| node.end == old_size);
    let split = if node.start == 0 { Some((old_root, proof)) } else { proof.split_first() };
    let Some((first, others)) = split else { return false };
    let (mut old, mut new) = (*first, *first);
    for (sibling, other) in siblings.iter().zip(others) {
        if sibling.start < old_size {
            (old, new) = (node_hash(other, &old), node_hash(other, &new));
        } else {
            new = node_hash(&new, other);
        }
    }
    siblings.len() == others.len() && old == *old_root && new == *new_root
}

/// The hash of an inner node.
#[must_use]
pub fn node_hash(left: &Hash, right: &Hash) -> Hash {
    sha256(&[&[1], left, right])
}

fn leaf_hash(leaf: &[u8]) -> Hash {
    sha256(&[&[0], leaf])
}

pub(crate) fn sha256(parts: &[&[u8]]) -> Hash {
    let mut context = Context::new(&SHA256);
    parts.iter().for_each(|part| context.update(part));
    context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Descends from the root towards the leaf before `end` until it reaches the wanted node. Returns
/// the leaf ranges of that node and of the siblings along the path, from the bottom up.
fn descend(size: u64, end: u64, is_wanted: impl Fn(&Range<u64>) -> bool) -> (Range<u64>, Vec<Range<u64>>) {
    let (mut node, mut siblings) = (0..size, Vec::new());
    while !is_wanted(&node) {
        let (left, right) = children(&node);
        let (next, sibling) = if end <= left.end { (left, right) } else { (right, left) };
        node = next;
        siblings.push(sibling);
    }
    siblings.reverse();
    (node, siblings)
}

/// Splits a node. The left child gets the largest power of two of leaves that keeps the right child
/// non-empty.
fn children(node: &Range<u64>) -> (Range<u64>, Range<u64>) {
    let middle = node.start + (1 << (node.end - node.start - 1).ilog2());
    (node.start..middle, middle..node.end)
}

fn range_hash<S: Subtrees + ?Sized>(subtrees: &S, node: &Range<u64>) -> Result<Hash, S::Error> {
    let leaves = node.end - node.start;
    if leaves.is_power_of_two() {
        return subtrees.subtree(Subtree { height: leaves.ilog2(), index: node.start / leaves });
    }
    let (left, right) = children(node);
    Ok(node_hash(&range_hash(subtrees, &left)?, &range_hash(subtrees, &right)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::convert::Infallible;

    #[derive(Default)]
    struct Tree {
        frontier: Frontier,
        hashes: BTreeMap<Subtree, Hash>,
    }

    impl Tree {
        fn append(&mut self, leaf: &[u8]) {
            self.frontier.append(leaf, |subtree, hash| assert!(self.hashes.insert(subtree, *hash).is_none()));
        }

        fn pad(&mut self) {
            self.frontier.pad(|subtree, hash| assert!(self.hashes.insert(subtree, *hash).is_none()));
        }
    }

    impl Subtrees for Tree {
        type Error = Infallible;

        fn subtree(&self, subtree: Subtree) -> Result<Hash, Infallible> {
            Ok(self.hashes[&subtree])
        }
    }

    /// The definition in RFC 6962 §2.1.
    fn defined_root(leaves: &[Vec<u8>]) -> Hash {
        if let [leaf] = leaves {
            return sha256(&[&[0], leaf]);
        }
        let (left, right) = leaves.split_at(leaves.len().next_power_of_two() / 2);
        sha256(&[&[1], &defined_root(left), &defined_root(right)])
    }

    fn tree_of(size: u8) -> (Tree, Vec<Vec<u8>>) {
        let (mut tree, leaves): (Tree, Vec<_>) = (Tree::default(), (0..size).map(|leaf| vec![leaf]).collect());
        leaves.iter().for_each(|leaf| tree.append(leaf));
        (tree, leaves)
    }

    /// Returns invalid variants of a proof: with each hash changed, with a hash missing, and with
    /// an extra hash.
    fn corrupted(proof: &[Hash]) -> Vec<Vec<Hash>> {
        let changed = |position: usize| [&proof[..position], &[[7; 32]], &proof[position + 1..]].concat();
        let shorter = proof.split_last().map(|(_, rest)| rest.to_vec());
        (0..proof.len()).map(changed).chain(shorter).chain([[proof, &[[7; 32]]].concat()]).collect()
    }

    #[test]
    fn proofs_are_those_of_the_example_in_rfc_6962() {
        let (tree, leaves) = tree_of(7);
        let of =
            |ranges: &[Range<usize>]| Ok(ranges.iter().map(|range| defined_root(&leaves[range.clone()])).collect());
        let leaf = |index| Subtree { height: 0, index };
        assert_eq!(tree.inclusion_proof(leaf(0), 7), of(&[1..2, 2..4, 4..7]));
        assert_eq!(tree.inclusion_proof(leaf(3), 7), of(&[2..3, 0..2, 4..7]));
        assert_eq!(tree.inclusion_proof(leaf(6), 7), of(&[4..6, 0..4]));
        assert_eq!(tree.consistency_proof(3, 7), of(&[2..3, 3..4, 0..2, 4..7]));
        assert_eq!(tree.consistency_proof(4, 7), Ok(vec![defined_root(&leaves[4..7])]));
        assert_eq!(tree.consistency_proof(6, 7), of(&[4..6, 6..7, 0..4]));
    }

    #[test]
    fn every_proof_in_small_trees_holds_and_no_spoiled_one() {
        let (tree, leaves) = tree_of(19);
        for size in 1..=19 {
            let root = defined_root(&leaves[..size as usize]);
            assert_eq!(tree.root(size), Ok(root));
            for (index, leaf) in (0..size).zip(&leaves) {
                let Ok(proof) = tree.inclusion_proof(Subtree { height: 0, index }, size);
                assert!(is_included(leaf, index, &proof, (size, &root)));
                assert!(!is_included(b"other", index, &proof, (size, &root)));
                assert!(!is_included(leaf, index + 1, &proof, (size, &root)));
                assert!(corrupted(&proof).iter().all(|proof| !is_included(leaf, index, proof, (size, &root))));

                let (Ok(old_root), Ok(proof)) = (tree.root(index + 1), tree.consistency_proof(index + 1, size));
                let (old, new) = ((index + 1, &old_root), (size, &root));
                assert!(is_consistent(old, new, &proof));
                assert!(
                    !is_consistent((old.0, &[7; 32]), new, &proof) && !is_consistent(old, (size, &[7; 32]), &proof)
                );
                assert!(corrupted(&proof).iter().all(|proof| !is_consistent(old, new, proof)));
            }
        }
    }

    #[test]
    fn absurd_sizes_are_refused() {
        let root = &[7; 32];
        assert!(!is_included(b"", u64::MAX, &[], (u64::MAX, root)) && !is_included(b"", 0, &[], (0, root)));
        assert!(!is_included(b"", u64::MAX - 1, &[], (u64::MAX, root)));
        assert!(!is_consistent((0, root), (0, root), &[]) && !is_consistent((2, root), (1, root), &[]));
        assert!(!is_consistent((3, root), (u64::MAX, root), &[]));
    }

    #[test]
    fn padding_is_the_same_as_empty_leaves() {
        let (mut tree, mut leaves) = tree_of(5);
        let mut path = tree.frontier.path_of_last_in_block();
        tree.append(b"last");
        tree.pad();
        tree.pad();
        leaves.push(b"last".to_vec());
        leaves.resize(BLOCK_LEAVES as usize, Vec::new());
        assert_eq!(tree.frontier.hashes(), [defined_root(&leaves)]);

        for _ in 0..2 {
            tree.append(b"later");
            tree.pad();
        }
        let size = tree.frontier.size();
        assert_eq!(size, 3 * BLOCK_LEAVES);
        let (Ok(root), Ok(rest)) =
            (tree.root(size), tree.inclusion_proof(Subtree { height: BLOCK_HEIGHT, index: 0 }, size));
        path.extend(rest);
        assert!(is_included(b"last", 5, &path, (size, &root)));
    }
}
