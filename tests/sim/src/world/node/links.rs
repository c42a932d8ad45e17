//! The links of a node, and what it learns from its peers about its own removal.

use crate::environment::schedule::Time;
use crate::world::node::service::SimServiceHost;
use crate::world::node::{Node, index_of};
use crate::world::{InProcess, World};
use protocol::PeerResponse;
use raft::{Membership, NodeId};
use replica::cluster::linked_members::REMOVED_LINK_GRACE;
use replica::cluster::removal;
use replica::serving::runtime::Runtime;
use replica::serving::service::ServiceHost;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl SimServiceHost {
    pub(crate) fn is_settled(&self) -> bool {
        removal::is_settled(&self.members, &self.reception.lock(), self.now() - self.started)
    }

    pub(crate) async fn wait_until_settled(&self) {
        while !self.is_settled() {
            self.sleep(POLL_INTERVAL).await;
        }
    }
}

impl World {
    /// Sets the node's links to the members.
    pub(crate) fn follow_members(&mut self, node: usize, effective: &Membership, committed: &Membership) {
        let now = self.schedule.now().since(Time::START);
        let Some(process) = &mut self.nodes[node].process else { return };
        let view = process.service.host().members.follow(effective, committed);
        if process.linked.follow(view.peers.clone(), now) {
            self.later(node, REMOVED_LINK_GRACE, InProcess::Run(Box::new(World::set_links)));
        }
        self.set_links(node);
        self.trace_line(format_args!("node {}: the members are {effective:?}, committed {committed:?}", node + 1));
    }

    fn set_links(&mut self, node: usize) {
        let now = self.schedule.now().since(Time::START);
        let process = self.nodes[node].process.as_mut().expect("events of earlier generations are dropped");
        let before = std::mem::replace(&mut process.links, process.linked.links(now));
        for peer in before.members.keys().filter(|peer| !process.links.members.contains_key(peer)) {
            process.service.host().reception.lock().forget(*peer);
        }
    }

    /// Whether a node accepts connections with another: members, unknown newer nodes, and recently
    /// removed members.
    pub(crate) fn accepts_peer(&self, node: usize, other: NodeId) -> bool {
        self.nodes[node].process.as_ref().is_some_and(|process| process.links.admits(other))
    }

    /// Lets a node that has just started remember a refusal.
    pub(crate) fn recall_refusal(&mut self, node: usize) {
        let process = self.nodes[node].process.as_mut().expect("the node has just started");
        if let Some(peer) = process.refusal.refuser().filter(|peer| process.links.members.contains_key(peer)) {
            process.service.host().reception.lock().recall_refusal(peer);
            self.counters.count("removal: a refusal was recalled after a restart");
        }
        let has_forgotten = !process.service.host().is_removed() && self.must_know_refusal(node);
        assert!(!has_forgotten, "node {}: has forgotten that {:?} refused it", node + 1, self.nodes[node].refused_by);
    }

    /// Records how a running peer responds to a node that has a link to it.
    pub(crate) fn dial(&mut self, node: usize, peer: usize) {
        let id = self.nodes[node].id;
        let peer_id = self.nodes[peer].id;
        let links = &self.nodes[peer].process.as_ref().expect("the peer responds").links;
        let response = match (links.admits(id), links.leaving.contains(&id)) {
            (false, _) => PeerResponse::Refused,
            (true, true) => PeerResponse::Removed,
            (true, false) => PeerResponse::Member,
        };
        let state = &mut self.nodes[node];
        let process = state.process.as_mut().expect("the node dials");
        let host = process.service.host();
        let mut reception = host.reception.lock();
        if !process.links.members.contains_key(&peer_id) || !reception.record(peer_id, response) {
            return;
        }
        let is_noted = process.refusal.follow(&reception).is_ok();
        host.watches.wake_all();
        match response {
            PeerResponse::Refused => {
                self.counters.count("removal: a peer refused a node");
                state.refused_by.extend(is_noted.then_some(peer_id));
            }
            PeerResponse::Removed => self.counters.count("removal: a peer reported a recent removal"),
            PeerResponse::Member if state.refused_by.contains(&peer_id) => state.refused_by.clear(),
            PeerResponse::Member => {}
        }
    }

    /// Whether a peer has refused the node, and the node still considers that peer a member.
    fn must_know_refusal(&self, node: usize) -> bool {
        let Node { refused_by, process, .. } = &self.nodes[node];
        let links = &process.as_ref().expect("the node is running").links;
        !refused_by.is_empty() && refused_by.iter().all(|peer| links.members.contains_key(peer))
    }

    /// A node that a peer has refused must not serve stale reads, not even after a restart.
    pub(crate) fn check_refused_node(&mut self, node: usize, is_served: bool) {
        if self.must_know_refusal(node) {
            assert!(!is_served, "node {}: serves a stale read, although a peer has refused it", node + 1);
            self.counters.count("removal: a stale read was rejected");
        }
    }

    /// Whether no member believes that it was removed, and every removed node that reaches a member
    /// knows of its removal.
    pub(crate) fn knows_removals(&self) -> bool {
        let membership = self.checks.membership();
        self.nodes.iter().all(|node| {
            let Some(process) = &node.process else { return true };
            let refuses = |peer: &NodeId| membership.contains(*peer) && !self.accepts_peer(index_of(*peer), node.id);
            if process.service.host().is_removed() {
                !membership.contains(node.id)
            } else {
                !process.links.members.keys().any(refuses)
            }
        })
    }
}
