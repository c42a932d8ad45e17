//! The current members, for the components outside the driver.
//!
//! The driver updates the members on every membership change. Client requests, the status and the
//! links to peers read the members from here. The members are taken from the membership in effect,
//! which may not be committed yet. However, links are also kept to the members of the committed
//! membership. The reason is that a leader that is being removed stays the leader until its removal
//! is committed, so its peers must be able to reach it until then (thesis §4.2.2).

use crate::cluster::directory::MemberDirectory;
use crate::cluster::moves::{Addresses, Move};
use parking_lot::{Mutex, MutexGuard, RwLock};
use protocol::PeerSet;
use protocol::proto::client as wire;
use raft::{Membership, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A node's membership status in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It votes.
    Voter,
    /// It receives the log and does not vote.
    Learner,
    /// It is not a member yet, as far as it knows.
    Joining,
    /// It was permanently removed.
    Removed,
}

impl Standing {
    /// The standing of `id` in `membership`, which has this directory.
    #[must_use]
    pub fn of(id: NodeId, membership: &Membership, directory: &MemberDirectory) -> Standing {
        if membership.is_voter(id) {
            Standing::Voter
        } else if membership.is_learner(id) {
            Standing::Learner
        } else if directory.is_removed(id, membership) {
            Standing::Removed
        } else {
            Standing::Joining
        }
    }

    /// Returns the name that is used in both human-readable and machine-readable output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Standing::Voter => "voter",
            Standing::Learner => "learner",
            Standing::Joining => "joining",
            Standing::Removed => "removed",
        }
    }
}

/// The members at one moment.
#[derive(Debug)]
pub struct MemberView {
    /// The members in effect by ID, in wire format.
    pub members: BTreeMap<NodeId, wire::Member>,
    /// The nodes to have links with.
    pub peers: PeerSet,
    /// This node's standing.
    pub standing: Standing,
}

impl MemberView {
    /// The members from the point of view of node `own`.
    #[must_use]
    pub fn new(own: NodeId, effective: &Membership, committed: &Membership, founding: &MemberDirectory) -> MemberView {
        let directory = MemberDirectory::of(effective, founding);
        let before = MemberDirectory::of(committed, founding);
        let mut members = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        for id in effective.members().chain(committed.members()) {
            // A joining node may learn of members before it has their names and addresses. They
            // introduce themselves when they connect.
            let Some(known) = directory.member(id).or_else(|| before.member(id)) else { continue };
            addresses.insert(id, known.peer_address.clone());
            if effective.contains(id) {
                let member = wire::Member {
                    id: id.0,
                    name: known.name.clone(),
                    peer_address: known.peer_address.clone(),
                    client_address: known.client_address.clone(),
                    kind: Standing::of(id, effective, &directory).name().to_owned(),
                    // A new learner is admitted in the same way, but no quorum has ever counted on it.
                    under_repair: effective.repair_of(id).is_some_and(|repair| repair.promote),
                };
                members.insert(id, member);
            }
        }
        let id_max = if effective.is_empty() { 0 } else { directory.id_max };
        let peers = PeerSet { id_max: NodeId(id_max), ..PeerSet::new(addresses) };
        MemberView { members, peers, standing: Standing::of(own, effective, &directory) }
    }
}

impl MemberView {
    /// Whether a node other than `own` is a voter.
    #[must_use]
    pub fn has_other_voters(&self, own: NodeId) -> bool {
        self.members.iter().any(|(id, member)| *id != own && member.kind == Standing::Voter.name())
    }

    /// Whether there is a node other than `own` to connect to.
    #[must_use]
    pub fn has_other_peers(&self, own: NodeId) -> bool {
        self.peers.members.keys().any(|id| *id != own)
    }
}

/// A shared view of the current members, which the driver updates.
pub struct Members {
    own: NodeId,
    founding: MemberDirectory,
    view: RwLock<Arc<MemberView>>,
    moves: Mutex<Moves>,
}

/// Addresses that were set offline: see [`crate::cluster::moves`].
#[derive(Debug, Clone, Default)]
pub struct Moves {
    /// The address changes that the cluster has not committed yet.
    pub open: Vec<Move>,
    /// The members whose addresses they override.
    pub overridden: Vec<NodeId>,
}

impl Moves {
    fn apply(&mut self, mut view: MemberView) -> Arc<MemberView> {
        self.overridden.clear();
        for (id, member) in &mut view.members {
            let Some(Move { to, .. }) = self.open.iter().find(|open| open.is_due_for(member)) else { continue };
            (member.client_address, member.peer_address) = (to.client.clone(), to.peer.clone());
            view.peers.members.insert(*id, to.peer.clone());
            self.overridden.push(*id);
        }
        Arc::new(view)
    }
}

impl Members {
    /// Starts with the membership from the disk and with addresses that were set offline.
    pub fn new(own: NodeId, founding: MemberDirectory, membership: &Membership, open: Vec<Move>) -> Members {
        let mut moves = Moves { open, overridden: Vec::new() };
        let view = moves.apply(MemberView::new(own, membership, membership, &founding));
        Members { own, founding, view: RwLock::new(view), moves: Mutex::new(moves) }
    }

    /// Returns the addresses that were set offline.
    pub fn moves(&self) -> Moves {
        self.lock_moves().clone()
    }

    /// Drops the address changes for unknown names. Call this once the node has caught up, when an
    /// unknown name cannot belong to a member.
    pub fn forget_moves_of_strangers(&self) {
        let mut moves = self.lock_moves();
        let view = self.view();
        moves.open.retain(|open| view.members.values().any(|member| member.name == open.name));
    }

    fn lock_moves(&self) -> MutexGuard<'_, Moves> {
        self.moves.lock()
    }

    /// This node.
    pub fn own(&self) -> NodeId {
        self.own
    }

    /// Whether another node votes.
    pub fn have_other_voters(&self) -> bool {
        self.view().has_other_voters(self.own)
    }

    /// The current members.
    pub fn view(&self) -> Arc<MemberView> {
        self.view.read().clone()
    }

    /// Updates the view after the effective or the committed membership has changed.
    pub fn follow(&self, effective: &Membership, committed: &Membership) -> Arc<MemberView> {
        let (view, mut moves) = (MemberView::new(self.own, effective, committed, &self.founding), self.lock_moves());
        moves.open.retain_mut(|open| {
            let Some(member) = view.members.values().find(|member| member.name == open.name) else { return true };
            open.from.get_or_insert_with(|| Addresses::of(member));
            open.is_due_for(member) || effective != committed
        });
        let view = moves.apply(view);
        *self.view.write() = view.clone();
        view
    }

    /// Whether a committed membership has removed this node.
    pub fn removes_this_node(&self, committed: &Membership) -> bool {
        // The first check nearly always decides, which avoids decoding the directory.
        !committed.contains(self.own)
            && Standing::of(self.own, committed, &MemberDirectory::of(committed, &self.founding)) == Standing::Removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::directory::DirectoryMember;

    fn directory(ids: &[u64], id_max: u64) -> MemberDirectory {
        let member = |id: &u64| DirectoryMember {
            id: *id,
            name: format!("n{id}"),
            peer_address: format!("host{id}:1"),
            client_address: format!("host{id}:2"),
            http_address: None,
        };
        MemberDirectory { id_max, members: ids.iter().map(member).collect() }
    }

    fn membership(ids: &[u64], id_max: u64) -> Membership {
        let context = directory(ids, id_max).to_context();
        Membership::new(ids.iter().copied().map(NodeId)).with_context(context)
    }

    fn ids<V>(members: &BTreeMap<NodeId, V>) -> Vec<u64> {
        members.keys().map(|id| id.0).collect()
    }

    #[test]
    fn a_member_on_its_way_out_keeps_its_link_and_is_not_shown() {
        let founding = directory(&[1, 2, 3], 3);
        let (before, after) = (membership(&[1, 2, 3], 3), membership(&[1, 2], 3));
        let view = MemberView::new(NodeId(1), &after, &before, &founding);
        assert_eq!((ids(&view.members), ids(&view.peers.members)), (vec![1, 2], vec![1, 2, 3]));
        let view = MemberView::new(NodeId(3), &after, &after, &founding);
        assert_eq!((ids(&view.peers.members), view.standing), (vec![1, 2], Standing::Removed));
        assert!(!view.peers.admits(NodeId(3)) && view.peers.admits(NodeId(4)));
    }

    #[test]
    fn a_joining_node_is_not_a_removed_one() {
        // Its configuration names itself and one other member; the group has used IDs up to 5.
        let founding = MemberDirectory { id_max: 0, ..directory(&[1, 6], 6) };
        let nobody = Membership::default();
        let view = MemberView::new(NodeId(6), &nobody, &nobody, &founding);
        assert_eq!((view.standing, view.members.len()), (Standing::Joining, 0));
        assert!(view.peers.admits(NodeId(1)), "whoever leads may reach it");
        let members = Members::new(NodeId(6), founding, &nobody, Vec::new());
        assert!(!members.removes_this_node(&membership(&[1, 2, 5], 5)));
        assert!(members.removes_this_node(&membership(&[1, 2, 5], 6)));
        // The initial membership has no names. The node knows the members from its configuration,
        // and the others introduce themselves.
        let initial = Membership::new([1, 2].map(NodeId));
        let view = members.follow(&initial, &initial);
        assert_eq!((ids(&view.members), view.standing), (vec![1], Standing::Joining));
        assert!(view.peers.admits(NodeId(2)));
    }
}
