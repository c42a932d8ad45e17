//! Decides which nodes this node has links to, and which nodes may connect to this node.
//!
//! Links follow the membership while the node runs ([`Roster::set_peers`]). A new member gets a
//! link, a removed member loses its link, and a member that moves is dialled at its new address.
//!
//! **Some non-members may connect.** A voter that was offline may receive vote requests or entries
//! from a member that was added in the meantime. A joining node first hears from a leader that it
//! does not know. The voter and the joining node must both reply to these unknown senders, or the
//! cluster may be left without a leader (thesis §4.2.2). So a non-member is admitted on its
//! certificate alone if its ID is higher than any ID that this node knows. The cluster's CA vouches
//! for such a *visitor*, and the Raft core validates its messages. IDs are never reused, so any
//! other non-member must have been removed, and is refused.
//!
//! **Replies** to a visitor need a link to the visitor. The visitor's Hello contains its address.
//! For as long as the visitor's connection lasts, this node keeps a link to that address, as it
//! does for a member.
//!
//! **A member that has moved** announces the address from its own membership. A node that was down
//! or is replaying the log still has an earlier address, and cannot learn the new one before it has
//! replied. It therefore dials the announced address too; the certificate proves who responds. A
//! leader has the newest membership, so it dials no other address.
//!
//! A link that is no longer needed and a connection that is no longer allowed stay open for
//! [`LINGER`]. In that time, a node that is being removed still learns of its removal, and can
//! transfer its leadership.

use crate::peer::Shared;
use crate::peer::outgoing::{self, Outgoing};
use crate::quic::Endpoint;
use crate::quic::error::{Refusal, RefusalCode};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use protocol::PeerSet;
use protocol::proto::operations::LinkInUse;
use raft::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tracing::info;

/// How long links and connections stay open when they are no longer needed or allowed.
pub(crate) const LINGER: Duration = Duration::from_secs(2);

/// The maximum number of non-members that may be connected.
const NON_MEMBERS_MAX: usize = 16;

/// A node that is connected to us.
struct InboundPeer {
    connections: usize,
    /// Its address, from its Hello.
    address: String,
}

struct State {
    peers: PeerSet,
    /// The nodes that are connected to us. Members are included: one that leaves the membership
    /// continues as a visitor.
    inbound_peers: BTreeMap<NodeId, InboundPeer>,
    links: BTreeMap<NodeId, Arc<Outgoing>>,
    /// Permits for bytes of messages, shared by all connections of a peer.
    byte_permits: BTreeMap<NodeId, Arc<Semaphore>>,
    closed: bool,
}

/// The links and the incoming connections of one node.
pub(crate) struct Roster {
    shared: Arc<Shared>,
    endpoint: Endpoint,
    dial: quinn::ClientConfig,
    runtime: Handle,
    state: RwLock<State>,
    changes: watch::Sender<()>,
}

impl Roster {
    /// Creates a roster without members. Its links run on the current runtime.
    pub(crate) fn new(shared: Arc<Shared>, endpoint: Endpoint, dial: quinn::ClientConfig) -> Roster {
        let state = State {
            peers: PeerSet::new([]),
            inbound_peers: BTreeMap::new(),
            links: BTreeMap::new(),
            byte_permits: BTreeMap::new(),
            closed: false,
        };
        let (changes, _) = watch::channel(());
        Roster { shared, endpoint, dial, runtime: Handle::current(), state: RwLock::new(state), changes }
    }

    /// Replaces the member list.
    pub(crate) fn set_peers(&self, peers: PeerSet) {
        {
            let mut state = self.write();
            if state.peers == peers {
                return;
            }
            if let Some(own) = peers.members.get(&self.shared.id)
                && std::mem::replace(&mut *self.shared.address.lock(), own.clone()) != *own
            {
                // Only a new connection announces the new address.
                std::mem::take(&mut state.links).values().for_each(|link| self.stop_later(link));
            }
            state.peers = peers;
            state.byte_permits.retain(|_, permits| Arc::strong_count(permits) > 1);
            self.update_links(&mut state);
        }
        self.changes.send_replace(());
    }

    /// Returns the link to `peer`.
    pub(crate) fn link(&self, peer: NodeId) -> Option<Arc<Outgoing>> {
        self.read().links.get(&peer).cloned()
    }

    pub(crate) fn links_in_use(&self) -> Vec<LinkInUse> {
        let prefers_tcp = self.shared.order.prefers_tcp();
        self.read()
            .links
            .iter()
            .map(|(peer, link)| LinkInUse { to: peer.0, prefers_tcp, ..link.quality.report() })
            .collect()
    }

    /// Returns the reason if `peer` may not connect.
    pub(crate) fn refusal_for(&self, peer: NodeId) -> Option<Refusal> {
        let own = self.shared.id;
        let reason = if peer == own {
            format!("node {peer} has the same ID as the node that it dialled")
        } else if self.read().peers.admits(peer) {
            return None;
        } else {
            format!("node {peer} is not a member according to node {own}: it was removed or never added")
        };
        Some(Refusal::new(RefusalCode::WrongNode, reason))
    }

    /// Returns whether `peer` was removed and is still allowed to connect.
    pub(crate) fn is_leaving(&self, peer: NodeId) -> bool {
        self.read().peers.leaving.contains(&peer)
    }

    /// Registers a connection from `peer`. Returns the permits for bytes of its messages.
    pub(crate) fn enter(&self, peer: NodeId, address: &str) -> Result<Arc<Semaphore>, Refusal> {
        let mut state = self.write();
        let state = &mut *state;
        let is_member = |id: &NodeId| state.peers.members.contains_key(id);
        let others = state.inbound_peers.keys().filter(|id| !is_member(id) && **id != peer).count();
        if !is_member(&peer) && others >= NON_MEMBERS_MAX {
            let reason = format!(
                "too many connections from non-members: {others} nodes that are not members are already connected"
            );
            // The code is not `WrongNode`, which means "not a member": the peer may be a member
            // that this node does not know yet.
            return Err(Refusal::new(RefusalCode::NotTaken, reason));
        }
        let inbound = state.inbound_peers.entry(peer).or_insert(InboundPeer { connections: 0, address: String::new() });
        inbound.connections += 1;
        // A connection for a snapshot has no address.
        if !address.is_empty() {
            address.clone_into(&mut inbound.address);
        }
        let permits = state.byte_permits.entry(peer);
        let permits = permits.or_insert_with(|| Arc::new(Semaphore::new(self.shared.limits.inbound_bytes_max))).clone();
        self.update_links(state);
        Ok(permits)
    }

    /// Removes a connection from `peer`.
    pub(crate) fn leave(&self, peer: NodeId) {
        let mut state = self.write();
        if let Some(inbound) = state.inbound_peers.get_mut(&peer) {
            inbound.connections -= 1;
            if inbound.connections == 0 {
                state.inbound_peers.remove(&peer);
            }
        }
        self.update_links(&mut state);
    }

    /// Waits until `peer` has been barred from connecting for [`LINGER`], and returns the reason.
    pub(crate) async fn until_refused(&self, peer: NodeId) -> Refusal {
        let mut changes = self.changes.subscribe();
        loop {
            if self.refusal_for(peer).is_some() {
                tokio::time::sleep(LINGER).await;
                if let Some(refusal) = self.refusal_for(peer) {
                    return refusal;
                }
            }
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Stops every link. No link is opened afterwards.
    pub(crate) fn close(&self) {
        let mut state = self.write();
        state.closed = true;
        for link in std::mem::take(&mut state.links).into_values() {
            link.stop();
        }
    }

    /// Opens and closes links to match members and visitors.
    fn update_links(&self, state: &mut State) {
        if state.closed {
            return;
        }
        let own = self.shared.id;
        let State { peers, inbound_peers, links, .. } = state;
        let visitors = inbound_peers.iter().filter(|(id, inbound)| peers.admits(**id) && !inbound.address.is_empty());
        let mut wanted: BTreeMap<NodeId, &str> =
            visitors.map(|(id, inbound)| (*id, inbound.address.as_str())).collect();
        wanted.extend(peers.members.iter().map(|(id, address)| (*id, address.as_str())));
        wanted.remove(&own);
        links.retain(|id, link| {
            let stays = wanted.get(id).is_some_and(|address| *address == link.address());
            if !stays {
                info!(node = %own, peer = %id, address = link.address(), "closing the link to a peer");
                self.stop_later(link);
            }
            stays
        });
        for (id, address) in wanted {
            let link = links.entry(id).or_insert_with(|| {
                let link = Arc::new(Outgoing::new(id, address.to_owned()));
                let (shared, endpoint, dial) = (self.shared.clone(), self.endpoint.clone(), self.dial.clone());
                self.runtime.spawn(outgoing::run(link.clone(), shared, endpoint, dial));
                link
            });
            link.set_announced(inbound_peers.get(&id).map(|it| &*it.address).filter(|address| !address.is_empty()));
        }
    }

    fn stop_later(&self, link: &Arc<Outgoing>) {
        let link = link.clone();
        self.runtime.spawn(async move {
            tokio::time::sleep(LINGER).await;
            link.stop();
        });
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_and_new_nodes_are_admitted_and_removed_ones_are_not() {
        let peers = PeerSet { id_max: NodeId(5), ..PeerSet::new([1, 2, 4].map(|id| (NodeId(id), String::new()))) };
        let admitted: Vec<u64> = (1..=7).filter(|id| peers.admits(NodeId(*id))).collect();
        assert_eq!(admitted, [1, 2, 4, 6, 7]);
        assert!(PeerSet::new([]).admits(NodeId(1)), "who knows nobody turns nobody away");
    }
}
