//! The handshake of the peer links, in which nodes verify each other's data directories.
//!
//! A node's *incarnation* is the ID of its data directory. The simulated network has no
//! connections, and therefore no handshake at the start of a connection. Instead, every message is
//! checked against the incarnation that its sender had when it sent the message. About once a
//! second, each node learns whether its peers accept its incarnation.

use crate::world::World;
use crate::world::node::Presence;
use protocol::Verdict;
use replica::consensus::driver::Input;
use replica::disk::marker::FIRST_START;
use replica::startup::incarnation::{Bootstrap, Incarnations};
use storage::wal::disk::Disk;

impl World {
    /// Lets `node` verify one generation of `peer`'s process. Returns `None` if the disk of `node`
    /// fails, which also fails the connection.
    pub(crate) fn judge(&mut self, node: usize, peer: usize, generation: u64) -> Option<Verdict> {
        let (id, incarnation) = (self.nodes[peer].id, self.nodes[peer].incarnations[&generation]);
        let process = self.nodes[node].process.as_mut()?;
        let term = process.driver.core().status().term;
        let verdict = process.incarnations.judge(id, incarnation, term).ok()?;
        // An accepted reinstallation only rarely costs a committed entry, so it is checked directly.
        if let Some(incarnation) = incarnation.filter(|_| verdict != Verdict::Replaced) {
            let first = *process.accepted_incarnations.entry(id).or_insert(incarnation);
            assert_eq!(first, incarnation, "node {}: accepts a second data directory of node {id}", node + 1);
        }
        Some(verdict)
    }

    /// Connects a node to all peers that it can reach.
    pub(crate) fn introduce(&mut self, node: usize) {
        for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
            let is_cut = self.network.is_cut(node, peer) || self.network.is_cut(peer, node);
            let responds = self.nodes[peer].process.is_some() && self.nodes[peer].paused_until.is_none();
            if self.nodes[node].process.is_none() || is_cut || !responds {
                continue;
            }
            self.dial(node, peer);
            if !self.accepts_peer(peer, self.nodes[node].id) {
                continue;
            }
            let verdict = self.judge(peer, node, self.nodes[node].generation);
            if verdict == Some(Verdict::Replaced) {
                self.learn_of_replacement(node);
            } else if verdict == Some(Verdict::AcceptedByNewNode) {
                self.confirm(node, peer);
            }
        }
    }

    fn learn_of_replacement(&mut self, node: usize) {
        assert!(self.nodes[node].damage.reinstalled, "node {}: is wrongly considered reinstalled", node + 1);
        self.counters.count("repair: a reinstalled node was recognized");
        // If the disk fails, a peer reports the replacement again after the node's next start.
        let _ = self.nodes[node].process.as_mut().expect("it has connected").incarnations.note_replaced();
        self.kill(node);
    }

    fn confirm(&mut self, node: usize, peer: usize) {
        let peer = self.nodes[peer].id;
        let process = self.nodes[node].process.as_mut().expect("it has connected");
        if process.confirmations.as_mut().is_some_and(|confirmations| confirmations.is_completed_by(peer)) {
            self.push(node, Input::AllMembersAreNew);
        }
    }

    /// Copies the marker of a new node to the wiped disk of an initial member. That is safe only if
    /// the other nodes have seen its earlier directory, so otherwise nothing is copied.
    pub(crate) fn reinstall(&mut self, node: usize) {
        let (id, founders) = (self.nodes[node].id, self.settings.founders);
        let mut others = self.nodes.iter().filter(|other| other.id != id && other.presence != Presence::Removed);
        let knows = |incarnations: &Incarnations| incarnations.knows(id);
        let is_known = others.all(|other| {
            !other.damage.lost && other.process.as_ref().is_some_and(|process| knows(&process.incarnations))
        });
        let state = &mut self.nodes[node];
        let is_safe = is_known || self.bootstrap == Bootstrap::Unanimous;
        if founders == 1 || node >= founders || state.configured_to_join || !is_safe {
            return;
        }
        let data = &state.disks.data;
        if data.create(FIRST_START).and_then(|file| file.sync()).and_then(|()| data.sync_directory()).is_ok() {
            state.damage.reinstalled = true;
            self.counters.count("disk: all lost, node reinstalled");
        }
    }
}
