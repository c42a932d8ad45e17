//! Tells whether nodes that have applied the same entries have the same state.
//!
//! The state's hash covers everything that was ever applied. So nodes that differ once differ from
//! then on, and an occasional comparison finds it. Each node remembers its hashes after its newest
//! batches. The leader asks the others for their applied index and hash
//! (`divergence.rs`), and looks up its own hash at that index.
//!
//! Caveat: each node cuts the log into batches of its own. Under load the leader may have no hash
//! at that index; a later comparison has.

use raft::NodeId;
use replica::shared_state::Published;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Under full load a node applies some thousand batches a second, and an answer takes milliseconds.
const REMEMBERED: usize = 1024;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct StateHashes {
    /// This node's, by ascending index.
    own: Mutex<VecDeque<Published>>,
    /// The result of the newest comparison with each peer.
    differs: Mutex<BTreeMap<NodeId, bool>>,
    /// The same for the newest round in which keys and values were read.
    differed_in_round: Mutex<BTreeMap<NodeId, bool>>,
}

impl StateHashes {
    /// This node has applied more.
    pub(crate) fn remember(&self, state: Published) {
        let mut own = lock(&self.own);
        if own.len() == REMEMBERED {
            own.pop_front();
        }
        own.push_back(state);
    }

    pub(crate) fn remembered(&self) -> VecDeque<Published> {
        lock(&self.own).clone()
    }

    pub(crate) fn note_round(&self, peer: NodeId, differs: bool) {
        lock(&self.differed_in_round).insert(peer, differs);
    }

    /// Compares a peer's hash at this index. Returns whether a difference is news.
    pub(crate) fn compare(&self, peer: NodeId, applied: u64, state_hash: &[u8]) -> bool {
        let own = {
            let own = lock(&self.own);
            let place = own.binary_search_by_key(&applied, |state| state.applied.index.0);
            place.map(|place| own[place].state_hash)
        };
        let Ok(own) = own else { return false };
        let differs = own != state_hash;
        lock(&self.differs).insert(peer, differs) != Some(true) && differs
    }

    /// Whether a peer's state differs; `None` if they were never compared.
    pub(crate) fn differs(&self, peer: NodeId) -> Option<bool> {
        lock(&self.differs).get(&peer).max(lock(&self.differed_in_round).get(&peer)).copied()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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
