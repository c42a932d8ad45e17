//! Tracks the nodes with which this node keeps peer connections (*links*): all members, and
//! recently removed members.
//!
//! For one election timeout after a removal, the Raft core keeps notifying the removed member, so
//! the link to that member must last that long. Each removed member keeps its link for
//! [`REMOVED_LINK_GRACE`], counted from its own removal.

use protocol::PeerSet;
use raft::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a removed member keeps its link.
pub const REMOVED_LINK_GRACE: Duration = Duration::from_secs(5);

/// The links to members and to recently removed members. Times count from any fixed instant.
#[derive(Debug)]
pub struct LinkedMembers {
    members: PeerSet,
    /// Removed members with their addresses, and when their links end.
    leaving: BTreeMap<NodeId, (String, Duration)>,
}

impl LinkedMembers {
    /// Starts with these members.
    #[must_use]
    pub fn new(members: PeerSet) -> LinkedMembers {
        LinkedMembers { members, leaving: BTreeMap::new() }
    }

    /// Sets the members. Returns whether a member was removed, in which case
    /// [`LinkedMembers::links`] changes again after [`REMOVED_LINK_GRACE`].
    pub fn follow(&mut self, members: PeerSet, now: Duration) -> bool {
        let before = std::mem::replace(&mut self.members, members).members;
        let gone: Vec<(NodeId, String)> =
            before.into_iter().filter(|(id, _)| !self.members.members.contains_key(id)).collect();
        let has_removals = !gone.is_empty();
        self.leaving.extend(gone.into_iter().map(|(id, address)| (id, (address, now + REMOVED_LINK_GRACE))));
        has_removals
    }

    /// Returns the nodes with which this node should have links at `now`.
    pub fn links(&mut self, now: Duration) -> PeerSet {
        let members = &self.members.members;
        self.leaving.retain(|id, (_, until)| *until > now && !members.contains_key(id));
        let mut links = self.members.clone();
        links.members.extend(self.leaving.iter().map(|(id, (address, _))| (*id, address.clone())));
        links.leaving = self.leaving.keys().copied().collect();
        links
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(ids: &[u64]) -> PeerSet {
        PeerSet::new(ids.iter().map(|id| (NodeId(*id), format!("host{id}:1"))))
    }

    fn linked(links: &mut LinkedMembers, now: Duration) -> Vec<u64> {
        links.links(now).members.keys().map(|id| id.0).collect()
    }

    #[test]
    fn each_removed_member_keeps_its_link_for_the_same_time() {
        let (begun, second) = (Duration::ZERO, Duration::from_secs(1));
        let mut links = LinkedMembers::new(members(&[1, 2, 3, 4]));
        assert!(links.follow(members(&[1, 2, 3]), begun));
        assert!(links.follow(members(&[1, 2]), begun + 3 * second));
        assert!(!links.follow(members(&[1, 2]), begun + 4 * second));
        assert_eq!(linked(&mut links, begun + 4 * second), [1, 2, 3, 4]);
        // The end of the first link does not shorten the second.
        assert_eq!(linked(&mut links, begun + REMOVED_LINK_GRACE), [1, 2, 3]);
        assert_eq!(linked(&mut links, begun + 3 * second + REMOVED_LINK_GRACE), [1, 2]);
    }

    #[test]
    fn a_membership_that_is_taken_back_leaves_nobody_behind() {
        let now = Duration::ZERO;
        let mut links = LinkedMembers::new(members(&[1, 2, 3]));
        assert!(links.follow(members(&[1, 2]), now));
        assert!(!links.follow(members(&[1, 2, 3]), now));
        assert_eq!(linked(&mut links, now + REMOVED_LINK_GRACE), [1, 2, 3]);
    }
}
