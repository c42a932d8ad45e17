//! UDP to the other members.
//!
//! A socket sends in order, and waits while ARP resolves the receiver's address. There is therefore
//! one sending socket per member, so that a dead member does not delay the others. If a socket's
//! buffer is full, the datagram is dropped. Raft tolerates such losses.

use alloc::collections::BTreeMap;
use alloc::vec;
use core::net::Ipv4Addr;
use raft::{Instant, Message, NodeId};
use raftkv_boot::peers::{HELLO_INTERVAL, Peers, Sender};
use raftkv_boot::settings::Identity;
use raftkv_boot::wire::{self, DATAGRAM_BYTES_MAX, PEER_PORT};
use smoltcp::iface::{SocketHandle, SocketSet};
use smoltcp::socket::udp::{PacketBuffer, PacketMetadata, Socket};
use smoltcp::wire::IpAddress;

const QUEUE_DATAGRAMS: usize = 64;
/// The sockets for sending use another port, so that they receive nothing.
const SOURCE_PORT: u16 = PEER_PORT + 1;

/// The sockets for members, and their addresses.
pub struct Links {
    own: Identity,
    peers: Peers,
    /// Receives everything, and sends the broadcasts.
    listener: SocketHandle,
    senders: BTreeMap<NodeId, SocketHandle>,
    hello_at: Instant,
    has_reported_conflict: bool,
}

impl Links {
    /// Opens the sockets.
    pub fn new(own: Identity, sockets: &mut SocketSet<'static>) -> Links {
        let buffer = |count| PacketBuffer::new(vec![PacketMetadata::EMPTY; count], vec![0; count * DATAGRAM_BYTES_MAX]);
        let mut listener = Socket::new(buffer(QUEUE_DATAGRAMS), buffer(2));
        listener.bind(PEER_PORT).expect("the socket is new");
        let founders = own.founders();
        let others = founders.members().filter(|id| *id != own.id());
        Links {
            listener: sockets.add(listener),
            senders: others.map(|id| (id, sockets.add(Socket::new(buffer(0), buffer(QUEUE_DATAGRAMS))))).collect(),
            peers: Peers::new(own.clone()),
            own,
            hello_at: Instant::ORIGIN,
            has_reported_conflict: false,
        }
    }

    /// Returns the address of a member, if it is known.
    pub fn address(&self, now: Instant, id: NodeId) -> Option<Ipv4Addr> {
        self.peers.address(now, id)
    }

    /// Returns the next message from a member. Other datagrams are dropped.
    pub fn receive(&mut self, now: Instant, sockets: &mut SocketSet<'_>) -> Option<(NodeId, Message)> {
        loop {
            let (datagram, source) = sockets.get_mut::<Socket>(self.listener).recv().ok()?;
            let Some((from, message)) = wire::decode(datagram) else { continue };
            let IpAddress::Ipv4(address) = source.endpoint.addr;
            match self.peers.hear(now, &from, address) {
                Sender::Known => {}
                Sender::Found => {
                    print_line!("found node {} at {address}", from.node);
                    // Closing drops the datagrams that were queued for an earlier address.
                    let socket = sockets.get_mut::<Socket>(self.senders[&from.id()]);
                    socket.close();
                    socket.bind(SOURCE_PORT).expect("the socket is closed");
                }
                Sender::Stranger => continue,
                Sender::Conflict => {
                    if !core::mem::replace(&mut self.has_reported_conflict, true) {
                        print_line!("conflict: ignoring {address}, which has {from}. Compare the command lines.");
                    }
                    continue;
                }
            }
            if let Some(message) = message {
                return Some((from.id(), message));
            }
        }
    }

    /// Queues a message, if its receiver has an address.
    pub fn send(&self, now: Instant, sockets: &mut SocketSet<'_>, to: NodeId, message: &Message) {
        let (Some(address), Some(handle)) = (self.address(now, to), self.senders.get(&to)) else { return };
        for datagram in wire::encode(&self.own, message) {
            let _ = sockets.get_mut::<Socket>(*handle).send_slice(&datagram, (address, PEER_PORT));
        }
    }

    /// Broadcasts a hello when one is due.
    pub fn send_hellos(&mut self, now: Instant, sockets: &mut SocketSet<'_>) {
        if now < self.hello_at {
            return;
        }
        self.hello_at = now + HELLO_INTERVAL;
        let hello = wire::hello(&self.own);
        let _ = sockets.get_mut::<Socket>(self.listener).send_slice(&hello, (Ipv4Addr::BROADCAST, PEER_PORT));
        for (id, handle) in &self.senders {
            let socket = sockets.get_mut::<Socket>(*handle);
            match self.peers.address(now, *id) {
                // This keeps the ARP cache filled, so an election between followers need not wait.
                Some(address) => _ = socket.send_slice(&hello, (address, PEER_PORT)),
                // The stack sends only one ARP request per second. A dead member must not use up
                // that budget.
                None => socket.close(),
            }
        }
    }
}
