//! An in-memory replacement for the links between nodes, with the same trait and the same
//! callbacks, but no sockets, tasks or clock.
//!
//! A [`MemoryHub`] has one queue of messages, in the order in which they were sent. Nothing arrives
//! by itself. The owner of the hub calls [`MemoryHub::deliver_next`], and sets the state of each
//! link. The same calls in the same order always give the same deliveries, so a test or simulation
//! with a seeded random generator is reproducible.
//!
//! Until a node gets its member list ([`PeerTransport::set_peers`]), it can send to every other
//! node. After that, as with real links, it can send to the members, and to any non-member that it
//! admits and that has a link to it.
//!
//! Messages are passed as Rust values, without being encoded. The tests of `convert.rs` cover their
//! encoding.

use crate::peer::{Inbound, InboundHandler, PeerTransport, SendError};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use protocol::InboundPermit;
use protocol::PeerSet;
use raft::{Message, NodeId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The behaviour of a link, in one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Link {
    /// Delivers messages.
    #[default]
    Up,
    /// Accepts messages and loses them. The sender does not notice.
    Lossy,
    /// Disconnected: sending fails with [`SendError::NotConnected`], and messages in transit are
    /// lost.
    Down,
    /// Keeps messages until the link is up again.
    Held,
}

/// A message in transit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The message.
    pub message: Message,
    /// The sender's signed vote, or nothing.
    pub signed_vote: Bytes,
}

/// The network between nodes in one process.
#[derive(Clone)]
pub struct MemoryHub {
    state: Arc<Mutex<State>>,
}

struct State {
    handlers: BTreeMap<NodeId, InboundHandler>,
    links: BTreeMap<(NodeId, NodeId), Link>,
    /// The member lists of the nodes that have one.
    peers: BTreeMap<NodeId, PeerSet>,
    queue: VecDeque<Pending>,
    queue_max: usize,
}

impl MemoryHub {
    /// Creates a network without nodes. Each link holds up to `queue_max` messages; further
    /// messages are refused with [`SendError::Full`].
    #[must_use]
    pub fn new(queue_max: usize) -> MemoryHub {
        let state = State {
            handlers: BTreeMap::new(),
            links: BTreeMap::new(),
            peers: BTreeMap::new(),
            queue: VecDeque::new(),
            queue_max,
        };
        MemoryHub { state: Arc::new(Mutex::new(state)) }
    }

    /// Adds a node, or restarts an existing node. All nodes are notified of the connection, as with
    /// real links.
    pub fn join(&self, id: NodeId, handler: InboundHandler) -> MemoryTransport {
        let others: Vec<(NodeId, InboundHandler)> = {
            let mut state = self.lock();
            state.handlers.insert(id, handler.clone());
            state.peers.remove(&id);
            state.handlers.iter().filter(|(other, _)| **other != id).map(|(other, h)| (*other, h.clone())).collect()
        };
        for (other, other_handler) in others {
            other_handler(Inbound::Connected(id));
            handler(Inbound::Connected(other));
        }
        MemoryTransport { id, hub: self.clone() }
    }

    /// Removes a node. Messages in transit from or to it are lost.
    pub fn leave(&self, id: NodeId) {
        let others: Vec<InboundHandler> = {
            let mut state = self.lock();
            state.handlers.remove(&id);
            state.queue.retain(|pending| pending.from != id && pending.to != id);
            state.handlers.values().cloned().collect()
        };
        for handler in others {
            handler(Inbound::Disconnected(id));
        }
    }

    /// Sets the behaviour of the link from one node to another.
    pub fn set_link(&self, from: NodeId, to: NodeId, link: Link) {
        let notification = {
            let mut state = self.lock();
            let before = state.links.insert((from, to), link).unwrap_or_default();
            if link == Link::Down {
                state.queue.retain(|pending| (pending.from, pending.to) != (from, to));
            }
            let event = match (before == Link::Down, link == Link::Down) {
                (false, true) => Some(Inbound::Disconnected(to)),
                (true, false) => Some(Inbound::Connected(to)),
                _ => None,
            };
            event.and_then(|event| state.handlers.get(&from).cloned().map(|handler| (handler, event)))
        };
        if let Some((handler, event)) = notification {
            handler(event);
        }
    }

    /// Partitions the network: links inside a group are up, and links between groups are down. A
    /// node in no group is isolated.
    pub fn partition(&self, groups: &[&[NodeId]]) {
        let nodes: BTreeSet<NodeId> = self.lock().handlers.keys().copied().collect();
        for from in &nodes {
            for to in nodes.iter().filter(|to| *to != from) {
                let together = groups.iter().any(|group| group.contains(from) && group.contains(to));
                self.set_link(*from, *to, if together { Link::Up } else { Link::Down });
            }
        }
    }

    /// Brings every link up.
    pub fn heal(&self) {
        let nodes: Vec<NodeId> = self.lock().handlers.keys().copied().collect();
        self.partition(&[&nodes]);
    }

    /// Returns the messages in transit, oldest first.
    #[must_use]
    pub fn pending(&self) -> Vec<Pending> {
        self.lock().queue.iter().cloned().collect()
    }

    /// Delivers the oldest message whose link is not held. Returns whether there was one.
    pub fn deliver_next(&self) -> bool {
        let (handler, pending) = {
            let mut state = self.lock();
            let deliverable = state.queue.iter().position(|pending| state.link(pending.from, pending.to) != Link::Held);
            let Some(pending) = deliverable.and_then(|position| state.queue.remove(position)) else { return false };
            let admitted = state.admits(pending.to, pending.from);
            (state.handlers.get(&pending.to).filter(|_| admitted).cloned(), pending)
        };
        if let Some(handler) = handler {
            let permit = InboundPermit::unmetered();
            handler(Inbound::Message {
                from: pending.from,
                message: pending.message,
                signed_vote: pending.signed_vote,
                permit,
            });
        }
        true
    }

    /// Delivers messages, and the replies to them, until none is in transit or `deliveries_max` is
    /// reached. Returns the number delivered.
    pub fn deliver_all(&self, deliveries_max: usize) -> usize {
        (0..deliveries_max).take_while(|_| self.deliver_next()).count()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn link(&self, from: NodeId, to: NodeId) -> Link {
        self.links.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Returns whether `id` accepts messages from `from`.
    fn admits(&self, id: NodeId, from: NodeId) -> bool {
        self.peers.get(&id).is_none_or(|peers| peers.admits(from))
    }

    fn has_as_member(&self, id: NodeId, other: NodeId) -> bool {
        self.peers.get(&id).is_none_or(|peers| peers.members.contains_key(&other))
    }

    /// Returns whether `from` has a link to `to`: to members, and to nodes that are connected to
    /// it.
    fn has_link(&self, from: NodeId, to: NodeId) -> bool {
        let visits = self.has_as_member(to, from) && self.admits(from, to);
        self.handlers.contains_key(&to) && (self.has_as_member(from, to) || visits)
    }
}

/// One node's end of a [`MemoryHub`].
#[derive(Clone)]
pub struct MemoryTransport {
    id: NodeId,
    hub: MemoryHub,
}

impl PeerTransport for MemoryTransport {
    fn send(&self, to: NodeId, message: Message, signed_vote: Bytes) -> Result<(), SendError> {
        let mut state = self.hub.lock();
        if !state.has_link(self.id, to) {
            return Err(SendError::UnknownPeer { to });
        }
        match state.link(self.id, to) {
            Link::Down => return Err(SendError::NotConnected { to }),
            Link::Lossy => return Ok(()),
            Link::Up | Link::Held => {}
        }
        let in_transit = state.queue.iter().filter(|pending| (pending.from, pending.to) == (self.id, to)).count();
        if in_transit >= state.queue_max {
            return Err(SendError::Full { to });
        }
        state.queue.push_back(Pending { from: self.id, to, message, signed_vote });
        Ok(())
    }

    fn set_peers(&self, peers: PeerSet) {
        self.hub.lock().peers.insert(self.id, peers);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::{Body, Term};

    type Log = Arc<Mutex<Vec<String>>>;

    fn hub_of(nodes: u64, queue_max: usize) -> (MemoryHub, Vec<MemoryTransport>, Log) {
        let hub = MemoryHub::new(queue_max);
        let log: Log = Arc::default();
        let transports = (1..=nodes)
            .map(|id| {
                let log = log.clone();
                hub.join(
                    NodeId(id),
                    Arc::new(move |inbound| {
                        let line = match inbound {
                            Inbound::Message { from, message, .. } => format!("{from}>{id} t{}", message.term),
                            Inbound::Replica { .. } => panic!("the hub carries only the messages of Raft"),
                            Inbound::Connected(peer) => format!("{id} up {peer}"),
                            Inbound::Format { peer, format_max } => format!("{id} hears {peer} f{format_max}"),
                            Inbound::Disconnected(peer) => format!("{id} down {peer}"),
                        };
                        log.lock().push(line);
                    }),
                )
            })
            .collect();
        (hub, transports, log)
    }

    fn message(term: u64) -> Message {
        Message::new(Term(term), Body::TimeoutNow)
    }

    fn taken(log: &Log) -> Vec<String> {
        std::mem::take(&mut *log.lock())
    }

    #[test]
    fn messages_arrive_in_order_and_only_when_delivered() {
        let (hub, nodes, log) = hub_of(2, 10);
        assert_eq!(taken(&log), ["1 up 2", "2 up 1"]);
        nodes[0].send(NodeId(2), message(1), Bytes::new()).unwrap();
        nodes[1].send(NodeId(1), message(2), Bytes::new()).unwrap();
        nodes[0].send(NodeId(2), message(3), Bytes::new()).unwrap();
        assert!(taken(&log).is_empty());
        assert_eq!(hub.deliver_all(100), 3);
        assert_eq!(taken(&log), ["1>2 t1", "2>1 t2", "1>2 t3"]);
    }

    #[test]
    fn a_partition_cuts_both_ways_and_heals() {
        let (hub, nodes, log) = hub_of(3, 10);
        nodes[0].send(NodeId(2), message(1), Bytes::new()).unwrap();
        taken(&log);
        hub.partition(&[&[NodeId(1)], &[NodeId(2), NodeId(3)]]);
        assert_eq!(taken(&log), ["1 down 2", "1 down 3", "2 down 1", "3 down 1"]);
        assert_eq!(nodes[0].send(NodeId(2), message(2), Bytes::new()), Err(SendError::NotConnected { to: NodeId(2) }));
        nodes[1].send(NodeId(3), message(3), Bytes::new()).unwrap();
        hub.heal();
        taken(&log);
        hub.deliver_all(100);
        assert_eq!(taken(&log), ["2>3 t3"]);
    }

    #[test]
    fn one_direction_can_be_held_or_lossy() {
        let (hub, nodes, log) = hub_of(2, 10);
        taken(&log);
        hub.set_link(NodeId(1), NodeId(2), Link::Held);
        hub.set_link(NodeId(2), NodeId(1), Link::Lossy);
        nodes[0].send(NodeId(2), message(1), Bytes::new()).unwrap();
        nodes[1].send(NodeId(1), message(2), Bytes::new()).unwrap();
        assert_eq!(hub.deliver_all(100), 0);
        hub.set_link(NodeId(1), NodeId(2), Link::Up);
        assert_eq!(hub.deliver_all(100), 1);
        assert_eq!(taken(&log), ["1>2 t1"]);
    }

    #[test]
    fn links_follow_the_members() {
        let peers = |ids: &[u64]| PeerSet::new(ids.iter().map(|id| (NodeId(*id), String::new())));
        let (hub, nodes, log) = hub_of(4, 10);
        for node in &nodes[..2] {
            node.set_peers(peers(&[1, 2]));
        }
        // Node 3 is joining, and knows no members.
        nodes[2].set_peers(peers(&[]));
        taken(&log);
        assert_eq!(nodes[0].send(NodeId(3), message(1), Bytes::new()), Err(SendError::UnknownPeer { to: NodeId(3) }));
        assert_eq!(nodes[2].send(NodeId(1), message(1), Bytes::new()), Err(SendError::UnknownPeer { to: NodeId(1) }));
        nodes[0].set_peers(peers(&[1, 2, 3]));
        nodes[0].send(NodeId(3), message(2), Bytes::new()).unwrap();
        nodes[2].send(NodeId(1), message(3), Bytes::new()).expect("who is reached can answer");
        // Node 2 does not know node 3 yet.
        nodes[2].set_peers(peers(&[1, 2, 3]));
        nodes[2].send(NodeId(2), message(4), Bytes::new()).unwrap();
        nodes[1].send(NodeId(3), message(5), Bytes::new()).unwrap();
        hub.deliver_all(100);
        assert_eq!(taken(&log), ["1>3 t2", "3>1 t3", "3>2 t4", "2>3 t5"]);
        // Node 2 is removed, and nodes that know this ignore it.
        nodes[0].set_peers(peers(&[1, 3]));
        nodes[1].send(NodeId(1), message(6), Bytes::new()).unwrap();
        nodes[1].send(NodeId(3), message(7), Bytes::new()).unwrap();
        hub.deliver_all(100);
        assert_eq!(taken(&log), ["2>3 t7"]);
        assert_eq!(nodes[0].send(NodeId(2), message(8), Bytes::new()), Err(SendError::UnknownPeer { to: NodeId(2) }));
    }

    #[test]
    fn a_full_link_refuses_messages() {
        let (hub, nodes, _) = hub_of(2, 2);
        nodes[0].send(NodeId(2), message(1), Bytes::new()).unwrap();
        nodes[0].send(NodeId(2), message(1), Bytes::new()).unwrap();
        assert_eq!(nodes[0].send(NodeId(2), message(1), Bytes::new()), Err(SendError::Full { to: NodeId(2) }));
        hub.deliver_next();
        nodes[0].send(NodeId(2), message(1), Bytes::new()).unwrap();
        hub.leave(NodeId(2));
        assert_eq!(nodes[0].send(NodeId(2), message(1), Bytes::new()), Err(SendError::UnknownPeer { to: NodeId(2) }));
        assert!(hub.pending().is_empty());
    }
}
