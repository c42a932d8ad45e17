//! Discovers the addresses of the other members. Every member broadcasts a hello message, and a
//! receiver learns the sender's address from the source address of any datagram. No address has to
//! be known in advance, and DHCP may change an address.

use crate::settings::Identity;
use alloc::collections::BTreeMap;
use core::net::Ipv4Addr;
use core::time::Duration;
use raft::{Instant, NodeId};

/// The time between two hellos.
pub const HELLO_INTERVAL: Duration = Duration::from_millis(500);
/// The address of a member that is silent for this long is forgotten. Nothing is sent to the member
/// until it is heard from again.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The members that this machine has heard from.
#[derive(Debug)]
pub struct Peers {
    own: Identity,
    heard: BTreeMap<NodeId, (Ipv4Addr, Instant)>,
}

/// The kind of machine that sent a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sender {
    /// A member at its known address.
    Known,
    /// A member whose address was not known.
    Found,
    /// A member of a cluster with another name, which may share the network.
    Stranger,
    /// A machine of this cluster with a different number of members, or with an ID that is already
    /// in use.
    Conflict,
}

impl Peers {
    /// Creates the table of member `own`.
    pub fn new(own: Identity) -> Peers {
        Peers { own, heard: BTreeMap::new() }
    }

    /// Records the sender of a datagram. Only messages from members may reach the core.
    pub fn hear(&mut self, now: Instant, from: &Identity, address: Ipv4Addr) -> Sender {
        if from.cluster != self.own.cluster {
            return Sender::Stranger;
        }
        let known = self.address(now, from.id());
        if from.members != self.own.members || from.node == self.own.node || known.is_some_and(|it| it != address) {
            return Sender::Conflict;
        }
        self.heard.insert(from.id(), (address, now));
        if known.is_some() { Sender::Known } else { Sender::Found }
    }

    /// Returns the address of a member that was heard recently.
    pub fn address(&self, now: Instant, id: NodeId) -> Option<Ipv4Addr> {
        self.heard.get(&id).filter(|(_, heard_at)| now.since(*heard_at) < SILENCE_MAX).map(|(address, _)| *address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::tests::member;

    const START: Instant = Instant::ORIGIN;
    const HERE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
    const THERE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

    #[test]
    fn member_moves_only_after_its_old_address_is_silent() {
        let mut peers = Peers::new(member(1, 3));
        assert_eq!(peers.hear(START, &member(2, 3), HERE), Sender::Found);
        assert_eq!(peers.hear(START, &member(2, 3), HERE), Sender::Known);
        assert_eq!(peers.hear(START, &member(2, 3), THERE), Sender::Conflict);
        assert_eq!(peers.hear(START + SILENCE_MAX, &member(2, 3), THERE), Sender::Found);
        assert_eq!(peers.address(START + SILENCE_MAX, NodeId(2)), Some(THERE));
    }

    #[test]
    fn others_are_not_taken_for_members() {
        let mut peers = Peers::new(member(1, 3));
        assert_eq!(peers.hear(START, &Identity { cluster: "other".into(), ..member(2, 3) }, HERE), Sender::Stranger);
        assert_eq!(peers.hear(START, &member(2, 5), HERE), Sender::Conflict);
        assert_eq!(peers.hear(START, &member(1, 3), HERE), Sender::Conflict);
        assert_eq!(peers.address(START, NodeId(2)), None);
    }
}
