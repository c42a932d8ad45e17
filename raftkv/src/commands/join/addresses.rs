//! Finds this machine's address, and explains why the members cannot be reached from it.
//!
//! A member advertises an address that was chosen on its own machine. `raftkv run` chooses the host
//! name, which another machine may not know, or may resolve to itself.

use anyhow::{Context, anyhow};
use raftkv::launch::ports::free_runs_of_three;
use raftkv::provision::DEFAULT_CLIENT_PORT;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};

const USE_OTHER_ADDRESS: &str = "correct the name in DNS or /etc/hosts, or give that member an address that this \
    machine can reach, and create a new token:\n  raftkv-cli member update NAME --client IP:7420 --peer IP:7421";

/// The advertised addresses of the members, as this machine resolves them.
pub(super) struct MemberAddresses<'a>(Vec<(&'a str, Vec<SocketAddr>)>);

impl MemberAddresses<'_> {
    pub(super) fn resolve(advertised: &[String]) -> MemberAddresses<'_> {
        let resolve = |address: &String| address.to_socket_addrs().map(Iterator::collect).unwrap_or_default();
        MemberAddresses(advertised.iter().map(|address| (address.as_str(), resolve(address))).collect())
    }

    /// Fails if no name resolves. A load balancer may still accept the token, but the new node could
    /// never connect to its peers.
    pub(super) fn check_resolved(&self) -> anyhow::Result<()> {
        if self.resolved().next().is_some() {
            return Ok(());
        }
        Err(anyhow!("this machine cannot resolve the address of any member ({}); {USE_OTHER_ADDRESS}", self.list()))
    }

    /// Returns the address from which this machine reaches the members. No packet is sent.
    pub(super) fn own_address(&self) -> anyhow::Result<(String, u16)> {
        let towards = |remote: &SocketAddr| {
            let socket = UdpSocket::bind(if remote.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
            socket.connect(remote).and_then(|()| socket.local_addr()).ok()
        };
        let found = self.resolved().find_map(towards);
        let ip = found.with_context(|| format!("this machine has no route to {}", self.list()))?.ip();
        // On loopback, the members share one machine, so the default port may be in use.
        let port = if ip.is_loopback() { free_runs_of_three(1)?[0] } else { DEFAULT_CLIENT_PORT };
        Ok((if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() }, port))
    }

    /// Returns the next steps after no member has responded.
    pub(super) fn advice(&self) -> String {
        let is_name = |(advertised, _): &&(&str, _)| advertised.parse::<SocketAddr>().is_err();
        let mut advice = "Check that the members are running, and that no firewall blocks their ports.".to_owned();
        for (name, found) in self.0.iter().filter(is_name) {
            advice.extend(found.first().map(|address| format!("\nOn this machine, {name} resolves to {address}.")));
        }
        if self.resolved().any(|address| address.ip().is_loopback()) {
            advice.push_str("\nA loopback address works only if the cluster runs on this machine.");
        }
        format!("{advice}\nIf a member's address is wrong here, {USE_OTHER_ADDRESS}")
    }

    fn resolved(&self) -> impl Iterator<Item = &SocketAddr> {
        self.0.iter().flat_map(|(_, found)| found)
    }

    fn list(&self) -> String {
        self.0.iter().map(|(advertised, _)| *advertised).collect::<Vec<_>>().join(", ")
    }
}
