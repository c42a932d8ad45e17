//! Checks whether nodes that have applied the same entries have the same state.
//!
//! The state hash covers everything that was ever applied. Once two nodes diverge, their hashes
//! therefore stay different, and an occasional comparison detects the divergence. Each node
//! remembers the hash that it had after each of the most recent batches that it applied. The leader
//! asks the other nodes for their applied index and hash (`maintenance/consistency.rs`), and looks
//! up its own hash at that index.
//!
//! Caveat: each node divides the log into batches independently. Under load, the leader may have no
//! hash at a peer's index, in which case that peer is not checked until a later comparison.

use parking_lot::Mutex;
use raft::NodeId;
use replica::consensus::shared_state::Published;
use std::collections::{BTreeMap, VecDeque};

/// The number of hashes to remember. Under full load, a node applies a few thousand batches per
/// second, and a response takes milliseconds.
const REMEMBERED: usize = 1024;

/// This node's recent state hashes, and the results of comparing them with each peer.
#[derive(Debug, Default)]
pub(crate) struct StateHashes {
    /// This node's hashes, in ascending order of index.
    own: Mutex<VecDeque<Published>>,
    /// The result of the latest comparison of chained hashes with each peer.
    differs: Mutex<BTreeMap<NodeId, bool>>,
    /// The result for each peer of the latest round in which all keys and values were read.
    differed_in_round: Mutex<BTreeMap<NodeId, bool>>,
}

impl StateHashes {
    /// Remembers the hash after this node has applied a batch.
    pub(crate) fn remember(&self, state: Published) {
        let mut own = self.own.lock();
        if own.len() == REMEMBERED {
            own.pop_front();
        }
        own.push_back(state);
    }

    pub(crate) fn remembered(&self) -> VecDeque<Published> {
        self.own.lock().clone()
    }

    pub(crate) fn note_round(&self, peer: NodeId, differs: bool) {
        self.differed_in_round.lock().insert(peer, differs);
    }

    /// Compares a peer's hash at the index `applied`. Returns whether a new divergence was found.
    pub(crate) fn compare(&self, peer: NodeId, applied: u64, state_hash: &[u8]) -> bool {
        let own = {
            let own = self.own.lock();
            let position = own.binary_search_by_key(&applied, |state| state.applied.index.0);
            position.map(|position| own[position].state_hash)
        };
        let Ok(own) = own else { return false };
        let differs = own != state_hash;
        self.differs.lock().insert(peer, differs) != Some(true) && differs
    }

    /// Whether a peer's state differs, or `None` if the states were never compared.
    pub(crate) fn differs(&self, peer: NodeId) -> Option<bool> {
        self.differs.lock().get(&peer).max(self.differed_in_round.lock().get(&peer)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::{LogIndex, LogPosition, Term};

    const PEER: NodeId = NodeId(2);

    fn state(index: u64) -> Published {
        let applied = LogPosition { term: Term(1), index: LogIndex(index) };
        Published { applied, revision: index, state_hash: [7; 16] }
    }

    #[test]
    fn states_are_compared_only_at_the_same_index_and_a_difference_is_news_once() {
        let hashes = StateHashes::default();
        for number in 0..2 * REMEMBERED as u64 {
            hashes.remember(state(2 * number));
        }
        let newest = 4 * REMEMBERED as u64 - 2;
        assert!(!hashes.compare(PEER, newest - 1, &[8; 16]), "there is no hash to compare with");
        assert!(!hashes.compare(PEER, 2, &[8; 16]), "that is too long ago");
        assert_eq!(hashes.differs(PEER), None);
        assert!(!hashes.compare(PEER, newest, &[7; 16]));
        assert!(hashes.compare(PEER, newest - 10, &[8; 16]));
        assert!(!hashes.compare(PEER, newest, &[8; 16]));
        assert_eq!(hashes.differs(PEER), Some(true));
    }
}
