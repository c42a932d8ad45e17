//! The row `audit/head`: four counts (8 bytes each), a flag (1 byte), and the hashes of the Merkle
//! tree's frontier (the complete subtrees that together cover all leaves).

use crate::state::tables::layout::LayoutError;
use crate::state::tables::meta::take_u64;
use proof::tree::{BLOCK_LEAVES, Frontier};

/// The current extent of the Merkle tree, and the counts of its records.
#[derive(Debug, Clone, Default)]
pub(super) struct Head {
    pub(super) frontier: Frontier,
    /// The size in the newest signed checkpoint.
    pub(super) signed: u64,
    pub(super) key_sets: u64,
    pub(super) elections: u64,
    /// Whether there are leaves after the last padding, other than those of audit records. Without
    /// this distinction, each checkpoint would trigger another checkpoint.
    pub(super) has_news: bool,
}

impl Head {
    /// The number of leaves in complete blocks.
    pub(super) fn sealed(&self) -> u64 {
        self.frontier.size() / BLOCK_LEAVES * BLOCK_LEAVES
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let counts = [self.frontier.size(), self.signed, self.key_sets, self.elections].map(u64::to_be_bytes);
        [counts.as_flattened(), &[self.has_news.into()], self.frontier.hashes().as_flattened()].concat()
    }

    pub(super) fn decode(mut row: &[u8]) -> Result<Head, LayoutError> {
        let short = LayoutError::Short { bytes: row.len() };
        let mut count = || take_u64(&mut row);
        let (size, signed, key_sets, elections) = (count()?, count()?, count()?, count()?);
        let (has_news, hashes) = row.split_first().ok_or(short)?;
        let frontier = Frontier::new(size, hashes.as_chunks().0.to_vec()).filter(|_| key_sets > 0).ok_or(short)?;
        Ok(Head { frontier, signed, key_sets, elections, has_news: *has_news != 0 })
    }
}
