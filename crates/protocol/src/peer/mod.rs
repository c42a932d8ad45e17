//! The values that pass between a node and the layer that links it to its peers.

pub mod convert;
pub(crate) mod reception;

use raft::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

/// The members, as far as one node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerSet {
    /// The members, each with its `host:port`. Names are resolved at every dial. The node's own
    /// entry is ignored.
    pub members: BTreeMap<NodeId, String>,
    /// The highest ID that any member has ever had, as far as the node knows. A node with a higher
    /// ID may be a new member that this node does not know yet. Any other node that is not a member
    /// was removed.
    pub id_max: NodeId,
    /// Nodes in `members` that were removed and keep their links for a short time.
    pub leaving: BTreeSet<NodeId>,
}

impl PeerSet {
    /// Creates a set in which no other IDs were ever used.
    pub fn new(members: impl IntoIterator<Item = (NodeId, String)>) -> PeerSet {
        let members: BTreeMap<NodeId, String> = members.into_iter().collect();
        let id_max = members.keys().next_back().copied().unwrap_or(NodeId(0));
        PeerSet { members, id_max, leaving: BTreeSet::new() }
    }

    /// Returns whether `id` may connect.
    #[must_use]
    pub fn admits(&self, id: NodeId) -> bool {
        self.members.contains_key(&id) || id > self.id_max
    }
}

/// A node's response to the incarnation ID of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// The peer's messages are accepted.
    Accepted,
    /// The peer's messages are accepted, and the node confirms that it has never taken part in a
    /// cluster.
    AcceptedByNewNode,
    /// The node knows the peer with another data directory, and accepts no message from it.
    Replaced,
}

/// A share of the memory that is reserved for one peer's messages. Dropping it releases the share.
#[derive(Debug)]
pub struct InboundPermit {
    _share: Option<Box<dyn Debug + Send + Sync>>,
}

impl InboundPermit {
    /// Returns a permit that holds a transport's own record of the share.
    pub fn metered(share: impl Debug + Send + Sync + 'static) -> InboundPermit {
        InboundPermit { _share: Some(Box::new(share)) }
    }

    /// Returns a permit that reserves nothing, for transports that limit their queues in another
    /// way.
    #[must_use]
    pub fn unmetered() -> InboundPermit {
        InboundPermit { _share: None }
    }
}
