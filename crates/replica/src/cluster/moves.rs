//! New addresses that an operator set while the node was stopped.
//!
//! Addresses are replicated, and changing them needs a majority. If all machines have moved, there
//! is no majority until the nodes find each other. Each node therefore keeps the new addresses in
//! the file `ADDRESSES`, and uses them in place of the replicated addresses until the replicated
//! addresses match the file.

use crate::disk::marker::Marker;
use protocol::proto::client as wire;
use std::io;
use std::sync::Arc;
use storage::wal::disk::Disk;

/// The name of the file in the data directory.
pub const FILE_NAME: &str = "ADDRESSES";

/// The addresses of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addresses {
    /// The address for clients.
    pub client: String,
    /// The address for peers.
    pub peer: String,
}

impl Addresses {
    pub(crate) fn of(member: &wire::Member) -> Addresses {
        Addresses { client: member.client_address.clone(), peer: member.peer_address.clone() }
    }
}

/// The new addresses of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The member's name.
    pub name: String,
    /// The new addresses.
    pub to: Addresses,
    /// The previous addresses, so that a later change by the cluster takes precedence. `None` until
    /// the node has started and knows the member.
    pub from: Option<Addresses>,
}

impl Move {
    /// Whether the replicated addresses are still the old ones.
    pub(crate) fn is_due_for(&self, member: &wire::Member) -> bool {
        let replicated = Addresses::of(member);
        self.name == member.name && self.to != replicated && self.from.as_ref().is_none_or(|from| *from == replicated)
    }

    fn line(&self) -> String {
        let from = self.from.as_ref().map(|from| format!(" {} {}", from.client, from.peer)).unwrap_or_default();
        format!("{} {} {}{from}\n", self.name, self.to.client, self.to.peer)
    }

    fn parse(line: &str) -> Option<Move> {
        let mut words = line.split_ascii_whitespace().map(str::to_owned);
        let name = words.next()?;
        let mut addresses = || Some(Addresses { client: words.next()?, peer: words.next()? });
        Some(Move { name, to: addresses()?, from: addresses() })
    }
}

/// The file that stores the address changes.
#[derive(Clone)]
pub struct MovesNote(Marker);

impl MovesNote {
    /// Returns the file of a data directory.
    pub fn new(data_dir: Arc<dyn Disk>) -> MovesNote {
        MovesNote(Marker::new(data_dir, FILE_NAME))
    }

    /// Reads the address changes. The list is empty if the file does not exist.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn read(&self) -> io::Result<Vec<Move>> {
        Ok(self.0.read()?.unwrap_or_default().lines().filter_map(Move::parse).collect())
    }

    /// Replaces the address changes. They are durable when this returns.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn write(&self, moves: &[Move]) -> io::Result<()> {
        if moves.is_empty() { self.0.remove() } else { self.0.write(&moves.iter().map(Move::line).collect::<String>()) }
    }
}
