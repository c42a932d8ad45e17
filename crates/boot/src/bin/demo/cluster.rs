//! Machines on a private network, and a client for them.
//!
//! The network's hub is a QEMU process that emulates no machine. The machines connect to the hub
//! through Unix sockets. The hub's user-mode network acts as the DHCP server, and forwards ports on
//! the host's loopback interface to the machines. With `restrict=on`, the machines can reach
//! nothing else.

use crate::Result;
use crate::qemu::{Qemu, drive};
use crate::wait::{self, WAIT_TIMEOUT, ensure};
use raftkv_boot::disk::DISK_BYTES;
use raftkv_boot::log::Log;
use raftkv_boot::protocol::CLIENT_PORT;
use raftkv_boot::settings::Identity;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};

/// This member has a static address. The others use DHCP.
const FIXED_NODE: u8 = 3;

/// The hub, and the machines that are powered on.
pub struct Cluster {
    image: PathBuf,
    members: u8,
    pub machines: BTreeMap<u8, Machine>,
    hub: Qemu,
}

/// One member.
pub struct Machine {
    pub qemu: Qemu,
    /// The port on the host's loopback interface that is forwarded to this machine.
    pub port: u16,
}

impl Cluster {
    /// Starts the hub.
    pub fn new(image: &Path, members: u8) -> Result<Cluster> {
        let mut options = String::from(
            "-machine none -netdev user,id=user,restrict=on,ipv6=off -netdev hubport,id=port0,hubid=0,netdev=user",
        );
        for node in 1..=members {
            options += &format!(" -netdev stream,id=cable{node},server=on,{}", cable(members, node));
            options += &format!(" -netdev hubport,id=port{node},hubid=0,netdev=cable{node}");
        }
        let hub = Qemu::start("hub", options.split(' '))?;
        Ok(Cluster { image: image.into(), members, machines: BTreeMap::new(), hub })
    }

    /// Starts a member on its disk, and waits until it has an address.
    pub fn power_on(&mut self, node: u8) -> Result {
        let (ip, source) = if node == FIXED_NODE { ("10.0.2.100/24", ", fixed") } else { ("dhcp", ", from DHCP") };
        let devices = format!(
            "{} -netdev stream,id=net,server=off,{} \
             -device virtio-net-pci,netdev=net,romfile=,mac=52:54:00:00:00:0{node}",
            drive(&disk_file(node)),
            cable(self.members, node)
        );
        let command_line = format!("{} ip={ip}", identity(node, self.members));
        let qemu = Qemu::boot(&format!("node{node}"), &self.image, &command_line, &devices)?;
        let line = qemu.show(source)?;
        let address = line.split_once("address ").and_then(|it| it.1.split_once('/')).ok_or("no address")?.0;
        // Another program may take the free port first.
        let port = wait::until("a free port", || {
            let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
            let output = self.hub.monitor(&format!("hostfwd_add user tcp:127.0.0.1:{port}-{address}:{CLIENT_PORT}"))?;
            ensure(!output.contains("Could not"), output).map(|()| port)
        })?;
        self.machines.insert(node, Machine { qemu, port });
        Ok(())
    }

    /// Returns the QEMU process of a member that is powered on.
    pub fn qemu(&mut self, node: u8) -> &mut Qemu {
        &mut self.machines.get_mut(&node).expect("the machine is powered on").qemu
    }

    /// Sends one request, and returns the response.
    pub fn ask(&self, node: u8, request: &str) -> Result<String> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.machines[&node].port))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT / 4))?;
        stream.write_all(format!("{request}\n").as_bytes())?;
        let mut answer = String::new();
        BufReader::new(stream).read_line(&mut answer)?;
        Ok(answer.strip_suffix('\n').ok_or("the connection was closed without a response")?.to_owned())
    }

    /// Waits until one of these members leads and the others follow it, and returns the leader's
    /// ID.
    pub fn leader(&self, nodes: &[u8]) -> Result<u8> {
        wait::until("a leader", || {
            let leader = field(&self.ask(nodes[0], "status")?, "leader")? as u8;
            ensure(nodes.contains(&leader), format!("node {leader} is still reported as the leader"))?;
            for node in nodes {
                let (status, role) = (self.ask(*node, "status")?, if *node == leader { "leader" } else { "follower" });
                ensure(
                    status.contains(&format!("role={role} ")) && field(&status, "leader")? == leader.into(),
                    status,
                )?;
            }
            Ok(leader)
        })
    }

    /// Writes through the leader, starting at `node` and following redirects.
    pub fn write(&self, mut node: u8, request: &str) -> Result {
        wait::until(request, || {
            let answer = self.ask(node, request)?;
            println!("   node{node}: {request} -> {answer}");
            if let Some(leader) = answer.strip_prefix("redirect ") {
                node = leader.split(' ').next().unwrap_or_default().parse()?;
            }
            ensure(answer.starts_with("ok "), answer)
        })
    }

    /// Reads a key. Only refusals are retried: a stale value is a failure.
    pub fn expect(&self, node: u8, key: &str, expected: &str) -> Result {
        let answer = wait::until("a read", || {
            let answer = self.ask(node, &format!("get {key}"))?;
            ensure(!answer.starts_with("refused"), &answer).map(|()| answer)
        })?;
        println!("   node{node}: get {key:.20} -> {answer:.40}");
        ensure(answer == expected, format!("expected `{expected}`"))
    }
}

/// Returns the identity of a member of the demo's cluster.
pub fn identity(node: u8, members: u8) -> Identity {
    Identity { cluster: "demo".into(), node, members }
}

/// Returns the name of a member's disk.
pub fn disk_file(node: u8) -> String {
    format!("node{node}.disk")
}

/// Returns the disk image of an initial member of a new cluster.
pub fn initial_member_disk(node: u8, members: u8) -> Result<Vec<u8>> {
    let mut disk = vec![0; DISK_BYTES];
    Log::found(&mut disk[..], &identity(node, members))?;
    Ok(disk)
}

/// Returns the number after `name=` in a line.
pub fn field(line: &str, name: &str) -> Result<u64> {
    let value = line.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('=')?.parse().ok());
    Ok(value.ok_or_else(|| format!("no {name} in `{line}`"))?)
}

fn cable(members: u8, node: u8) -> String {
    format!("addr.type=unix,addr.path=cable{node}of{members}")
}
