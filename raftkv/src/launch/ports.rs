//! Finds free ports on loopback, for the demo and for tests.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};

/// These ports are below the kernel's ephemeral port range, so no outgoing socket takes them first.
const CANDIDATES: std::ops::Range<u16> = 10_000..32_000;
const ATTEMPTS: u32 = 10_000;

/// The ports that this process has handed out, so that it does not hand out a port twice.
static TAKEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Finds `count` ranges of three consecutive free ports (clients, peers, status page), and returns
/// the first port of each range.
///
/// Another process may still take a port before it is used, in which case binding it fails.
///
/// # Errors
/// Fails if no free range is found, because most ports are in use.
pub fn free_runs_of_three(count: u16) -> std::io::Result<Vec<u16>> {
    let mut taken = TAKEN.lock();
    let mut ports = Vec::new();
    for _ in 0..ATTEMPTS {
        if ports.len() == usize::from(count) {
            return Ok(ports);
        }
        let port = rand::random_range(CANDIDATES);
        if (port..port + 3).any(|port| taken.contains(&port)) {
            continue;
        }
        if is_free_run_of_three(port) {
            taken.extend(port..port + 3);
            ports.push(port);
        }
    }
    Err(std::io::Error::new(std::io::ErrorKind::AddrInUse, "no free ports found on loopback"))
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
        .and_then(|_peers| TcpListener::bind((Ipv4Addr::LOCALHOST, port + 2)))
        .is_ok()
}
