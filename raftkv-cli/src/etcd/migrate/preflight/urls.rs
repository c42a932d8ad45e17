//! Decides which of etcd's client URLs each node takes over, and checks the URLs that `MemberList` will
//! return. Many programs replace their endpoints with those URLs.

use super::clients::is_admitted;
use super::{Node, Preflight};
use crate::etcd::dial::Target;
use crate::etcd::migrate::source::address_of;
use crate::etcd::{Etcd, format_names};
use protocol::proto::control::{SourceMember, Successor};
use std::net::IpAddr;
use tokio::net::lookup_host;

impl Preflight {
    pub(super) async fn find_successors(&mut self, nodes: &[Node]) {
        let taking_over: Vec<&Node> =
            nodes.iter().filter(|node| node.settings.port_after_migration.is_some()).collect();
        let mut unmatched = Vec::new();
        'nodes: for node in &taking_over {
            let own = addresses(&node.member.client_address).await;
            for member in self.source.members.iter_mut().filter(|member| member.successor.is_none()) {
                let Some(successor) = succeed(member, node) else { continue };
                for (address, _) in successor.client_urls.iter().filter_map(|url| address_of(url)) {
                    if addresses(&address).await.iter().any(|ip| own.contains(ip)) {
                        member.successor = Some(successor);
                        continue 'nodes;
                    }
                }
            }
            unmatched.push(*node);
        }
        // etcd may advertise addresses of another network on the same machines.
        let mut rest: Vec<_> = self.source.members.iter_mut().filter(|member| member.successor.is_none()).collect();
        if rest.len() == unmatched.len() {
            rest.iter_mut().zip(unmatched).for_each(|(member, node)| member.successor = succeed(member, node));
        }
        let dropped: Vec<&String> =
            rest.iter().filter(|it| it.successor.is_none()).flat_map(|it| &it.client_urls).collect();
        if !taking_over.is_empty() && !dropped.is_empty() {
            let text = format!("no node takes over these client URLs of etcd: {}", format_names(&dropped));
            self.warning(text);
        }
    }

    /// Checks that the node's certificate covers its URLs. `reachable` is a way to connect to the node.
    pub(super) async fn check_urls(&mut self, etcd: &Etcd, node: &Node, reachable: Target) {
        let name = &node.member.name;
        let mut successors = self.source.members.iter().filter_map(|member| member.successor.as_ref());
        let inherited = successors.find(|it| it.id == node.member.id).map(|it| it.client_urls.clone());
        let mut own = reachable.clone();
        own.port = node.settings.port_after_migration.and_then(|port| port.try_into().ok()).unwrap_or(own.port);
        for url in inherited.clone().unwrap_or_else(|| vec![own.url()]) {
            let host = address_of(&url).and_then(|(address, _)| Some(address.rsplit_once(':')?.0.to_owned()));
            let covers = async |server: &Target| {
                let mut server = server.clone();
                server.name = host.as_deref().unwrap_or_default().trim_matches(['[', ']']).to_owned();
                !url.starts_with("https") || is_admitted(&etcd.at(server)).await.is_ok()
            };
            let url = format_names(&[&url]);
            if covers(&reachable).await {
                if inherited.is_some() {
                    self.ok(format!("{name} takes over the client URL {url}"));
                }
                continue;
            }
            let text = format!(
                "the member list will show {url} for {name}, but its certificate does not cover that host, so programs \
                 that follow the list will fail; add the host to tls.api_cert, or give {name} a client address that it covers"
            );
            // No program can depend on a URL that etcd's own certificate does not cover.
            let is_regression = inherited.is_none() || covers(etcd.target()).await;
            if node.settings.port_after_migration.is_some() && is_regression {
                self.error(text)
            } else {
                self.warning(text)
            }
        }
    }
}

/// Returns the node as the successor of a member that has a client URL on a port that it takes over.
fn succeed(member: &SourceMember, node: &Node) -> Option<Successor> {
    let later = node.settings.listeners.iter().filter(|listener| listener.is_after_migration);
    let ports = later.filter_map(|it| it.address.rsplit_once(':')?.1.parse().ok());
    let ports: Vec<u32> = ports.chain(node.settings.port_after_migration).collect();
    let has_port = |url: &&String| address_of(url).is_some_and(|(_, port)| ports.contains(&port.into()));
    let client_urls: Vec<String> = member.client_urls.iter().filter(has_port).cloned().collect();
    let client_address = node.member.client_address.clone();
    (!client_urls.is_empty()).then_some(Successor { id: node.member.id, client_address, client_urls })
}

async fn addresses(address: &str) -> Vec<IpAddr> {
    lookup_host(address).await.into_iter().flatten().map(|address| address.ip()).collect()
}
