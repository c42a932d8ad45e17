//! The main loop: receive, step the replica, send, write to the disk, sleep.

use crate::block::Block;
use crate::clients::Clients;
use crate::links::Links;
use crate::network::Network;
use crate::{clock, console, interrupts};
use alloc::string::String;
use core::time::Duration;
use raft::Instant;
use raftkv_boot::replica::Replica;
use raftkv_boot::settings::Identity;

/// A serial port is slow, so the status is not shown for every commit.
const STATUS_INTERVAL: Duration = Duration::from_millis(50);

/// One member with its devices.
pub struct Machine {
    network: Network,
    links: Links,
    clients: Clients,
    replica: Replica<Block>,
    status: String,
    status_at: Instant,
}

impl Machine {
    /// Opens the sockets.
    pub fn new(identity: Identity, mut network: Network, replica: Replica<Block>) -> Machine {
        let (links, clients) = (Links::new(identity, &mut network.sockets), Clients::new(&mut network.sockets));
        Machine { network, links, clients, replica, status: String::new(), status_at: Instant::ORIGIN }
    }

    /// Runs until the machine is reset.
    pub fn run(mut self) -> ! {
        loop {
            self.receive();
            // After a response, the client's next request may be in its socket already.
            let has_answered = self.send();
            let has_written = self.replica.sync(clock::now).unwrap_or_else(|error| stop!("{error}"));
            self.show_status();
            if !has_answered && !has_written && !self.network.has_frame() {
                interrupts::sleep();
            }
        }
    }

    fn receive(&mut self) {
        self.network.receive();
        let now = clock::now();
        while let Some((from, message)) = self.links.receive(now, &mut self.network.sockets) {
            self.replica.receive(now, from, message);
        }
        for (client, request) in self.clients.receive(now, &mut self.network.sockets) {
            self.replica.request(now, client, request);
        }
        self.replica.tick(now);
    }

    /// Returns whether a response was sent to a client.
    fn send(&mut self) -> bool {
        let (now, is_up) = (clock::now(), self.network.is_up());
        let (sockets, messages) = (&mut self.network.sockets, self.replica.take_messages());
        if is_up {
            self.links.send_hellos(now, sockets);
            messages.iter().for_each(|(to, message)| self.links.send(now, sockets, *to, message));
        }
        let answers = self.replica.take_answers();
        for (client, answer) in &answers {
            self.clients.answer(sockets, *client, &answer.encode(|leader| self.links.address(now, leader)));
        }
        self.network.transmit();
        !answers.is_empty()
    }

    fn show_status(&mut self) {
        let now = clock::now();
        if now < self.status_at {
            return;
        }
        self.status_at = now + STATUS_INTERVAL;
        let status = self.replica.status();
        if status != self.status {
            console::status(&status);
            self.status = status;
        }
    }
}
