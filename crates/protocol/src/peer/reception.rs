//! Tracks whether the peers consider this node a member.
//!
//! A node that was down while it was removed cannot learn of the removal from its own log. It finds
//! out when it dials its former peers: they refuse the connection, because the node is not a
//! member. A member's ID is never reused, so the refusal is final.
//!
//! For a few seconds after the removal, the peers still accept the connection and report the
//! removal in their reply to the Hello.
//!
//! A peer that has not learned of the removal yet still considers the node a member. The node
//! therefore considers itself removed as soon as a single peer reports the removal. The node
//! remembers each peer's latest response for as long as it has a link to that peer.

use raft::NodeId;
use std::collections::BTreeMap;

/// The latest responses of the peers that this node dialled.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reception {
    /// Peers that have not responded yet have no entry.
    by_peer: BTreeMap<NodeId, PeerResponse>,
}

/// How a peer responded to this node's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerResponse {
    /// The peer accepts this node as a member.
    Member,
    /// The peer accepts the connection, but reports that this node was just removed.
    Removed,
    /// The peer refuses the connection: this node was removed, or never added.
    Refused,
}

impl Reception {
    /// Returns whether any peer has responded yet.
    #[must_use]
    pub fn is_known(&self) -> bool {
        !self.by_peer.is_empty()
    }

    /// Returns a peer that does not consider this node a member, because this node was removed or
    /// never added.
    #[must_use]
    pub fn turned_away_by(&self) -> Option<NodeId> {
        self.by_peer.iter().find(|(_, response)| **response != PeerResponse::Member).map(|(peer, _)| *peer)
    }

    /// Returns a peer that refuses this node's connections.
    #[must_use]
    pub fn refused_by(&self) -> Option<NodeId> {
        self.by_peer.iter().find(|(_, response)| **response == PeerResponse::Refused).map(|(peer, _)| *peer)
    }

    /// Returns whether the latest response of `peer` accepted this node as a member.
    #[must_use]
    pub fn is_accepted_by(&self, peer: NodeId) -> bool {
        self.by_peer.get(&peer) == Some(&PeerResponse::Member)
    }

    /// Records a refusal from before this node started. A newer response takes precedence.
    pub fn recall_refusal(&mut self, peer: NodeId) {
        self.by_peer.entry(peer).or_insert(PeerResponse::Refused);
    }

    /// Records the latest response of `peer`. Returns whether anything changed.
    pub fn record(&mut self, peer: NodeId, response: PeerResponse) -> bool {
        self.by_peer.insert(peer, response) != Some(response)
    }

    /// Forgets a peer that no longer has a link. Returns whether anything changed.
    pub fn forget(&mut self, peer: NodeId) -> bool {
        self.by_peer.remove(&peer).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_peer_that_knows_of_the_removal_is_enough() {
        let mut reception = Reception::default();
        assert!(!reception.is_known());
        assert!(
            reception.record(NodeId(1), PeerResponse::Member) && !reception.record(NodeId(1), PeerResponse::Member)
        );
        assert_eq!((reception.is_known(), reception.turned_away_by()), (true, None));
        assert!(reception.record(NodeId(2), PeerResponse::Refused));
        assert_eq!(reception.turned_away_by(), Some(NodeId(2)));
        assert!(reception.forget(NodeId(2)) && !reception.forget(NodeId(2)));
        assert_eq!(reception.turned_away_by(), None);
        assert!(reception.record(NodeId(1), PeerResponse::Removed));
        assert_eq!(reception.turned_away_by(), Some(NodeId(1)), "it was let in and told");
    }
}
