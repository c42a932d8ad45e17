//! Checks that the node can bind its ports, or already holds them.

use super::RunningNode;
use super::report::Section;
use anyhow::anyhow;
use procfs::net::TcpState;
use procfs::process::{FDTarget, Process};
use raftkv::Configuration;
use raftkv::config::listeners::{api_listeners, overlap};
use rustix::io::Errno;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Udp,
    Tcp,
}

/// A row of the kernel's table of sockets (proc_net(5)).
struct Socket {
    address: SocketAddr,
    user: u32,
    inode: u64,
}

pub(super) fn check(config: &Configuration, running: Option<RunningNode>, section: &mut Section<'_>) {
    let (later, at_start): (Vec<_>, Vec<_>) = api_listeners(config).into_iter().partition(|it| it.is_after_migration);
    let mut ports = vec![
        ("node.listen_client, UDP", Protocol::Udp, Some(config.listen_client())),
        ("node.listen_peer, UDP", Protocol::Udp, Some(config.listen_peer())),
        ("node.listen_http, TCP", Protocol::Tcp, config.node.listen_http),
    ];
    ports.extend(at_start.iter().map(|listener| (listener.origin, Protocol::Tcp, Some(listener.address))));
    for (position, &(key, protocol, address)) in ports.iter().enumerate() {
        let Some(address) = address else { continue };
        let mut earlier = ports[..position].iter();
        if let Some((other, ..)) = earlier.find(|it| it.1 == protocol && it.2.is_some_and(|it| overlap(it, address))) {
            section.error(anyhow!("{address} ({key}) is also the port of ({other}); give each its own port"));
            continue;
        }
        match bind(protocol, address) {
            Ok(()) => section.ok(format!("{address} ({key}) is free")),
            Err(error)
                if error.kind() != ErrorKind::AddrNotAvailable
                    && running.is_some_and(|node| holds(node, &config.node.data_dir, protocol, address)) =>
            {
                section.ok(format!("{address} ({key}) is held by the running node"));
            }
            Err(error) => section.error(anyhow!("cannot listen on {address} ({key}): {error}; {}", advice(&error))),
        }
    }
    for (address, key) in later.iter().map(|listener| (listener.address, listener.origin)) {
        // Listening here, even for a moment, could keep etcd from starting.
        match bind(Protocol::Tcp, (address.ip(), 0).into()) {
            Ok(()) => section.ok(format!("{address} ({key}) is an address of this machine")),
            Err(error) => section.error(anyhow!("cannot listen on {address} ({key}): {error}; {}", advice(&error))),
        }
    }
    let peer = config.listen_peer();
    if running.is_none() && bind(Protocol::Tcp, peer).is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
        section.warning(format!("the TCP port {peer} is in use, so other members could reach this node only over UDP"));
    }
}

fn advice(error: &io::Error) -> &'static str {
    if error.kind() == ErrorKind::AddrInUse {
        "stop the process that uses the port, which `ss -lntup` shows, or choose another port"
    } else if error.kind() == ErrorKind::PermissionDenied {
        "choose a port above 1023, or give the node the capability CAP_NET_BIND_SERVICE"
    } else {
        "use an address of this machine, which `ip address` shows"
    }
}

/// As in the server, `[::]` falls back to IPv4 on a machine without IPv6.
fn bind(protocol: Protocol, address: SocketAddr) -> io::Result<()> {
    let bind = |address: SocketAddr| match protocol {
        Protocol::Udp => UdpSocket::bind(address).map(drop),
        Protocol::Tcp => TcpListener::bind(address).map(drop),
    };
    match bind(address) {
        Err(error) if address.ip().is_unspecified() && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) => {
            bind((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        bound => bound,
    }
}

/// Whether all sockets that are in the way of `address` belong to the node. The configuration may
/// have changed since the node started, so a running node is not proof enough.
fn holds(node: RunningNode, data_dir: &Path, protocol: Protocol, address: SocketAddr) -> bool {
    let Ok(lock) = data_dir.join("LOCK").canonicalize() else { return false };
    let open = node
        .process
        .map(open_files)
        .filter(|open| open.iter().any(|file| matches!(file, FDTarget::Path(path) if *path == lock)));
    let is_own = |socket: &Socket| match &open {
        Some(open) => open.iter().any(|file| matches!(file, FDTarget::Socket(inode) if *inode == socket.inode)),
        // The sandbox of the systemd unit and PID namespaces hide the node's files. The user who
        // has opened a socket is still visible.
        None => lock.metadata().is_ok_and(|lock| lock.uid() == socket.user),
    };
    let mut in_the_way = sockets(protocol);
    in_the_way.retain(|socket| overlap(socket.address, address));
    !in_the_way.is_empty() && in_the_way.iter().all(is_own)
}

fn open_files(process: u32) -> Vec<FDTarget> {
    let descriptors = Process::new(process.cast_signed()).and_then(|process| process.fd());
    descriptors.into_iter().flatten().flatten().map(|descriptor| descriptor.target).collect()
}

/// Lists the bound UDP sockets or the listening TCP sockets of this network namespace.
fn sockets(protocol: Protocol) -> Vec<Socket> {
    let Ok(own) = Process::myself() else { return Vec::new() };
    if protocol == Protocol::Udp {
        let bound = [own.udp(), own.udp6()].into_iter().flatten().flatten();
        bound.map(|it| Socket { address: it.local_address, user: it.uid, inode: it.inode }).collect()
    } else {
        let listening =
            [own.tcp(), own.tcp6()].into_iter().flatten().flatten().filter(|it| it.state == TcpState::Listen);
        listening.map(|it| Socket { address: it.local_address, user: it.uid, inode: it.inode }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_whose_files_are_hidden_is_recognized_by_its_user() {
        let (folder, socket) = (tempfile::tempdir().unwrap(), UdpSocket::bind("127.0.0.1:0").unwrap());
        std::fs::write(folder.path().join("LOCK"), "").unwrap();
        let (node, address) = (RunningNode { process: None }, socket.local_addr().unwrap());
        assert!(holds(node, folder.path(), Protocol::Udp, address));
        assert!(!holds(node, folder.path(), Protocol::Udp, SocketAddr::new([127, 0, 0, 2].into(), address.port())));
    }
}
