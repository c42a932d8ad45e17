//! Distinguishes a new member from a reinstalled member, which has forgotten what it acknowledged.
//!
//! A provisioned data directory gets a random ID at its first start. Peers record this ID, and
//! reject the node if it returns with a different ID. With [`Bootstrap::Unanimous`], a member with
//! an empty directory counts as new only if all other initial members are new too.
//! `docs/decisions/0018-incarnations.md` has the reasons and the limits.

use crate::disk::marker::Marker;
use protocol::Verdict;
use raft::{NodeId, RepairId, Restored, Term};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use storage::durable::{seal_with, unseal_with};
use storage::wal::disk::Disk;

/// How an initial member with an empty data directory learns that its cluster is new.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bootstrap {
    /// From the file `FIRST_START`. A majority of the initial members is enough to start.
    #[default]
    Marker,
    /// From all other initial members, which must be empty too. `FIRST_START` is ignored. A
    /// cluster with one initial member needs the marker all the same.
    Unanimous,
}

/// Where a data directory comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The directory is from an older version or has been under repair, so it cannot be a copy.
    Established,
    /// Provisioning vouches for it. It has this incarnation ID.
    Provisioned(u64),
    /// It was empty at a start with [`Bootstrap::Unanimous`], and began the repair with this ID.
    Empty(RepairId),
    /// A peer knows the node with another directory. The next start discards this one.
    Replaced,
}

/// The file `INCARNATIONS`: the origin of this data directory, and the first ID of each peer.
pub struct Incarnations {
    marker: Marker,
    origin: Origin,
    peers: BTreeMap<NodeId, Option<u64>>,
    /// Whether the node had never taken part in a cluster when it started.
    was_new: bool,
    /// The term at the start.
    term: Term,
}

impl Incarnations {
    /// Reads the file after the recovery.
    ///
    /// # Errors
    /// When the file cannot be read or written.
    pub fn open(data_dir: Arc<dyn Disk>, restored: &Restored) -> io::Result<Incarnations> {
        let mut incarnations = Incarnations::read(data_dir)?;
        incarnations.term = restored.hard_state.term;
        if restored.repair.is_some_and(|id| incarnations.origin != Origin::Empty(id)) {
            incarnations.set_origin(Origin::Established)?;
        } else {
            incarnations.was_new = restored.hard_state.term == Term(0);
        }
        Ok(incarnations)
    }

    /// Reads the file. A damaged file is treated as missing: the node then has no ID, and knows no
    /// peers.
    pub(crate) fn read(data_dir: Arc<dyn Disk>) -> io::Result<Incarnations> {
        let marker = Marker::new(data_dir, "INCARNATIONS");
        let found = marker.read()?.and_then(|text| decode(&text));
        let (origin, peers) = found.unwrap_or((Origin::Established, BTreeMap::new()));
        Ok(Incarnations { marker, origin, peers, was_new: false, term: Term(0) })
    }

    /// Returns the path of the file, for messages.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.marker.path()
    }

    /// Returns the ID that this node shows its peers.
    #[must_use]
    pub fn own(&self) -> Option<u64> {
        if let Origin::Provisioned(id) = self.origin { Some(id) } else { None }
    }

    /// Returns whether this node would recognize a reinstalled `peer`.
    #[must_use]
    pub fn knows(&self, peer: NodeId) -> bool {
        self.peers.contains_key(&peer)
    }

    /// Checks the incarnation of a peer that connects while this node is in `term`. The peer's ID
    /// is durable when this returns.
    ///
    /// # Errors
    /// When the file cannot be written. The peer's messages must not be accepted then.
    pub fn judge(&mut self, peer: NodeId, incarnation: Option<u64>, term: Term) -> io::Result<Verdict> {
        // Before the first election, a peer that has waited for a repair may still get its marker.
        let is_first_id = incarnation.is_some() && self.term.max(term) == Term(0);
        match self.peers.get(&peer).filter(|known| known.is_some() || !is_first_id) {
            Some(known) if incarnation.is_some() && incarnation != *known => return Ok(Verdict::Replaced),
            Some(_) => {}
            None => {
                let mut peers = self.peers.clone();
                peers.insert(peer, incarnation);
                self.marker.write(&encode(self.origin, &peers))?;
                self.peers = peers;
            }
        }
        Ok(if self.was_new && term == Term(0) { Verdict::AcceptedByNewNode } else { Verdict::Accepted })
    }

    /// Records the verdict [`Verdict::Replaced`] on this node, which must then restart.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn note_replaced(&mut self) -> io::Result<()> {
        self.set_origin(Origin::Replaced)
    }

    /// Returns the confirmations that this node waits for, if it may be part of a new cluster.
    #[must_use]
    pub fn confirmations(&self, own: NodeId, restored: &Restored) -> Option<Confirmations> {
        let missing = restored.membership.members().filter(|id| *id != own).collect();
        (self.was_new && restored.repair.is_some()).then_some(Confirmations { missing })
    }

    pub(crate) fn origin(&self) -> Origin {
        self.origin
    }

    pub(crate) fn set_origin(&mut self, origin: Origin) -> io::Result<()> {
        if origin != self.origin {
            self.marker.write(&encode(origin, &self.peers))?;
            self.origin = origin;
        }
        Ok(())
    }
}

/// The initial members that have not confirmed since this node's start that they are new.
pub struct Confirmations {
    missing: BTreeSet<NodeId>,
}

impl Confirmations {
    /// Records the verdict [`Verdict::AcceptedByNewNode`] of a peer. Returns whether that was the last
    /// missing confirmation, which the driver must learn of.
    pub fn is_completed_by(&mut self, peer: NodeId) -> bool {
        self.missing.remove(&peer) && self.missing.is_empty()
    }
}

fn encode(origin: Origin, peers: &BTreeMap<NodeId, Option<u64>>) -> String {
    let mut text = match origin {
        Origin::Established => "established -\n".to_owned(),
        Origin::Provisioned(id) => format!("provisioned {id:016x}\n"),
        Origin::Empty(RepairId(id)) => format!("empty {id:016x}\n"),
        Origin::Replaced => "replaced -\n".to_owned(),
    };
    for (peer, id) in peers {
        text += &id.map_or_else(|| format!("{peer} -\n"), |id| format!("{peer} {id:016x}\n"));
    }
    seal_with(&text, "")
}

fn decode(text: &str) -> Option<(Origin, BTreeMap<NodeId, Option<u64>>)> {
    let mut lines = unseal_with(text, "")?
        .lines()
        .filter_map(|line| line.split_once(' '))
        .map(|(word, id)| (word, u64::from_str_radix(id, 16).ok()));
    let origin = match lines.next()? {
        ("established", None) => Origin::Established,
        ("provisioned", Some(id)) => Origin::Provisioned(id),
        ("empty", Some(id)) => Origin::Empty(RepairId(id)),
        ("replaced", None) => Origin::Replaced,
        _ => return None,
    };
    let peers = lines.map(|(peer, id)| Some((NodeId(peer.parse().ok()?), id))).collect::<Option<_>>()?;
    Some((origin, peers))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::{HardState, Membership};
    use storage::wal::disk::RealDisk;

    #[test]
    fn only_a_node_that_never_took_part_confirms_a_new_cluster() -> io::Result<()> {
        let new = Restored::new(Membership::new([1, 2, 3].map(NodeId)));
        let has_voted = Restored { hard_state: HardState { term: Term(1), vote: None }, ..new.clone() };
        let has_lost_its_log = Restored { repair: Some(RepairId(7)), ..new.clone() };
        for (restored, term, verdict) in [
            (&new, Term(0), Verdict::AcceptedByNewNode),
            (&new, Term(1), Verdict::Accepted),
            // The driver has not reported the restored term yet.
            (&has_voted, Term(0), Verdict::Accepted),
            (&has_lost_its_log, Term(0), Verdict::Accepted),
        ] {
            let directory = tempfile::tempdir()?;
            let mut incarnations = Incarnations::open(Arc::new(RealDisk::create(directory.path())?), restored)?;
            assert_eq!(incarnations.judge(NodeId(2), None, term)?, verdict, "{restored:?} in term {term}");
        }
        Ok(())
    }

    #[test]
    fn the_file_keeps_its_format_and_damage_is_noticed() {
        let peers = BTreeMap::from([(NodeId(2), Some(0xab)), (NodeId(10), None)]);
        let lines = "provisioned 0000000000000007\n2 00000000000000ab\n10 -\n";
        let text = format!("{lines}{:08x}\n", crc32c::crc32c(lines.as_bytes()));
        assert_eq!(decode(&text), Some((Origin::Provisioned(7), peers.clone())));
        assert_eq!(decode(&text.replace("ab", "ac")), None);
        for origin in [Origin::Established, Origin::Empty(RepairId(9)), Origin::Replaced] {
            assert_eq!(decode(&encode(origin, &peers)), Some((origin, peers.clone())));
        }
    }
}
