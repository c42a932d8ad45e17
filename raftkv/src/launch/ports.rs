//! Finds free ports on loopback, for the demo and for tests.
//!
//! A port is unbound from the moment it is chosen until its node starts, and again while the node
//! restarts. So that no other raftkv process chooses it meanwhile, each process takes its ports from
//! blocks that it has claimed.

use parking_lot::Mutex;
use rand::seq::SliceRandom;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The blocks end below the kernel's ephemeral port range, so no outgoing socket takes a port first.
const FIRST_PORT: u16 = 10_000;
const BLOCKS: u16 = 366;
const PORTS_PER_BLOCK: u16 = 60;

static CLAIMS: Mutex<Claims> = Mutex::new(Claims::new());

/// The blocks of ports that belong to one process.
struct Claims {
    /// Each claim is an abstract Unix socket. Like a port, it belongs to a network namespace, and the
    /// kernel releases it when the process ends.
    sockets: Vec<UnixDatagram>,
    /// The first port of each run of three that has not been handed out.
    unused: Vec<u16>,
}

impl Claims {
    const fn new() -> Claims {
        Claims { sockets: Vec::new(), unused: Vec::new() }
    }

    fn next_free_run(&mut self) -> io::Result<u16> {
        loop {
            match self.unused.pop() {
                Some(port) if is_free_run_of_three(port) => return Ok(port),
                Some(_) => {}
                None => self.claim_block()?,
            }
        }
    }

    fn claim_block(&mut self) -> io::Result<()> {
        let start = rand::random_range(0..BLOCKS);
        for block in (start..BLOCKS).chain(0..start) {
            let first = FIRST_PORT + block * PORTS_PER_BLOCK;
            match UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(format!("raftkv-ports-{first}"))?) {
                Ok(socket) => {
                    self.sockets.push(socket);
                    self.unused.extend((first..first + PORTS_PER_BLOCK).step_by(3));
                    // The nodes of a process that has ended may be stopped, and still own some of these ports.
                    self.unused.shuffle(&mut rand::rng());
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::new(ErrorKind::AddrInUse, "no free ports found on loopback"))
    }
}

/// Finds `count` ranges of three consecutive free ports (clients, peers, status page), and returns
/// the first port of each range.
///
/// Until this process ends, this function does not return these ports again, in any process. An
/// unrelated program may still take a port before it is used, in which case binding it fails.
///
/// # Errors
/// Fails if no free range is found, because most ports are in use.
pub fn free_runs_of_three(count: u16) -> io::Result<Vec<u16>> {
    let mut claims = CLAIMS.lock();
    (0..count).map(|_| claims.next_free_run()).collect()
}

/// Whether these ports are currently free: `port` for clients (UDP) and HTTPS (TCP), and the next
/// two ports for peers and the status page.
///
/// # Panics
/// Panics if `port + 2` is not a valid port.
#[must_use]
pub fn is_free_run_of_three(port: u16) -> bool {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, port))
        .and_then(|_clients| TcpListener::bind((Ipv4Addr::LOCALHOST, port)))
        .and_then(|_api| UdpSocket::bind((Ipv4Addr::LOCALHOST, port + 1)))
        .and_then(|_peers| TcpListener::bind((Ipv4Addr::LOCALHOST, port + 1)))
        .and_then(|_peers| TcpListener::bind((Ipv4Addr::LOCALHOST, port + 2)))
        .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn two_processes_never_choose_the_same_port() {
        let mut processes = [Claims::new(), Claims::new()];
        let mut chosen = BTreeSet::new();
        for _ in 0..1_000 {
            for claims in &mut processes {
                let first = claims.next_free_run().unwrap();
                assert!((first..first + 3).all(|port| chosen.insert(port)), "{first} was chosen twice");
            }
        }
    }
}
