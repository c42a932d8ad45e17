//! Checks that the nodes can take over every address on which etcd serves clients, each with the security that it
//! has in etcd.

use super::configuration::Configuration;
use super::{Node, Preflight};
use crate::etcd::migrate::Plan;
use crate::etcd::{Etcd, format_names};
use hyper::Uri;
use protocol::proto::control::Listener;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use tokio::net::lookup_host;

/// An address of etcd.
struct Url {
    text: String,
    is_plaintext: bool,
    /// A name such as `localhost` can have several addresses, of which etcd binds one.
    addresses: Vec<SocketAddr>,
}

impl Url {
    async fn resolve(text: &str) -> Option<Url> {
        let uri = text.parse::<Uri>().ok().filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")))?;
        let addresses = lookup_host((uri.host()?.trim_matches(['[', ']']), uri.port_u16()?)).await.ok()?.collect();
        Some(Url { text: text.to_owned(), is_plaintext: uri.scheme_str() == Some("http"), addresses })
    }

    async fn resolve_all(texts: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<Url> {
        let mut urls = Vec::new();
        for text in texts {
            urls.extend(Url::resolve(text.as_ref()).await);
        }
        urls
    }

    fn any(&self, is_match: impl Fn(IpAddr) -> bool) -> bool {
        self.addresses.iter().any(|address| is_match(address.ip()))
    }

    fn has_port(&self, port: u16) -> bool {
        self.addresses.iter().any(|it| it.port() == port)
    }

    /// Whether a listener has the port and the scheme of this URL.
    fn fits(&self, listener: &Listener) -> bool {
        self.has_port(address_of(listener).port()) && (listener.allows_plaintext || !self.is_plaintext)
    }

    fn is_served_by(&self, listener: &Listener) -> bool {
        self.fits(listener) && self.any(|ip| covers(address_of(listener).ip(), ip))
    }

    /// The form in which `api.listeners_after_migration` accepts this URL.
    fn as_listener(&self) -> String {
        let prefix = if self.is_plaintext && !self.any(|ip| ip.is_loopback()) { "insecure-" } else { "" };
        format_names(&[format!("{prefix}{}", self.text)])
    }
}

impl Preflight {
    pub(super) async fn check_listeners(&mut self, etcd: &Etcd, plan: &Plan, nodes: &[Node], known: &Configuration) {
        let listed = known.listen_urls().unwrap_or_default();
        let listening = Url::resolve_all(&listed).await;
        let advertised = self.source.members.iter().flat_map(|member| member.client_urls.clone());
        let reached = Url::resolve_all(advertised.chain(etcd.targets().map(|it| it.url())).collect::<Vec<_>>()).await;
        if self.needs_certificate {
            self.check_plaintext(plan, nodes, listening.iter().chain(&reached).collect());
        }
        let taking_over: Vec<&Node> = nodes.iter().filter(|it| it.settings.port_after_migration.is_some()).collect();
        if taking_over.is_empty() {
            return;
        }
        let others: Vec<&&str> = listed.iter().filter(|text| listening.iter().all(|url| url.text != **text)).collect();
        if !others.is_empty() {
            self.warning(format!(
                "no node takes over these listeners of etcd, which are not TCP addresses: {}",
                format_names(&others)
            ));
        }
        for node in &taking_over {
            let is_of_etcd = |it: &Listener| {
                let mut addresses = listening.iter().chain(&reached).flat_map(|url| &url.addresses);
                listening.is_empty() || addresses.any(|address| address.port() == address_of(it).port())
            };
            self.check_addresses(node, is_of_etcd);
        }
        let mut machines: BTreeMap<Option<IpAddr>, Vec<&Node>> = BTreeMap::new();
        for node in &taking_over {
            let own = lookup_host(&node.member.client_address).await.ok().and_then(|mut all| all.next());
            machines.entry(own.map(|it| it.ip()).filter(|ip| !ip.is_loopback())).or_default().push(node);
            self.check_inherited(plan, node, own.map(|it| it.ip()), &reached, &listening);
        }
        // With fewer nodes than members, the operator has chosen to drop addresses, which has its own warning.
        let is_shrinking = taking_over.len() < self.source.members.len();
        // In a container, etcd may be reached through other ports than those on which it listens.
        let is_reached = |url: &Url| reached.iter().flat_map(|it| &it.addresses).any(|it| url.has_port(it.port()));
        if !listening.is_empty() && !listening.iter().any(is_reached) {
            let text =
                "etcd is reached through other ports than it listens on, so check yourself that the nodes take over";
            return self.warning(format!("{text} every address that leads to {}", format_names(&listed)));
        }
        for url in &listening {
            if url.any(|ip| ip.is_unspecified()) || url.any(|ip| ip.is_loopback()) && !machines.contains_key(&None) {
                machines.values().for_each(|nodes| self.check_served(plan, url, nodes));
            } else if !is_shrinking {
                self.check_served(plan, url, &taking_over);
            }
        }
    }

    /// Checks that a node could bind its addresses once etcd has released them.
    fn check_addresses(&mut self, node: &Node, is_of_etcd: impl Fn(&Listener) -> bool) {
        let name = &node.member.name;
        for listener @ Listener { address, .. } in &node.settings.listeners {
            if let Some(obstacle) = &listener.obstacle {
                self.error(format!(
                    "{name} cannot take over {address}: {obstacle}; correct the address in its configuration"
                ));
            } else if listener.is_in_use && !is_of_etcd(listener) {
                self.error(format!("{name} cannot take over {address}, because a program other than etcd uses that port; stop the program, or correct the port"));
            }
        }
    }

    /// Checks the advertised URLs on a node's own address, because only one member's listeners are known, if any.
    fn check_inherited(&mut self, plan: &Plan, node: &Node, own: Option<IpAddr>, reached: &[Url], listening: &[Url]) {
        let mut successors = self.source.members.iter().filter_map(|member| member.successor.as_ref());
        let inherited = successors.find(|it| it.id == node.member.id).map(|it| it.client_urls.clone());
        for text in inherited.into_iter().flatten().filter(|text| listening.iter().all(|url| url.text != *text)) {
            if let Some(url) = reached.iter().find(|url| url.text == text && url.any(|ip| Some(ip) == own)) {
                self.check_served(plan, url, &[node]);
            }
        }
    }

    /// Checks that one of these nodes serves a URL.
    fn check_served(&mut self, plan: &Plan, url: &Url, nodes: &[&Node]) {
        let listeners = || nodes.iter().flat_map(|node| &node.settings.listeners);
        if listeners().any(|listener| url.is_served_by(listener)) {
            return;
        }
        let names: Vec<&String> = nodes.iter().map(|node| &node.member.name).collect();
        let text = format!(
            "etcd serves clients at {}, but no listener of {} does; add {} to api.listeners_after_migration",
            format_names(&[&url.text]),
            format_names(&names),
            url.as_listener()
        );
        // Programs do not necessarily use every address that a wildcard includes.
        let is_narrowed = url.any(|ip| ip.is_unspecified()) && listeners().any(|listener| url.fits(listener));
        if is_narrowed { self.warning(text) } else { self.lock_out(plan, &text) }
    }

    /// A listener without TLS needs no certificate, so it may exist only where etcd has such a listener.
    fn check_plaintext(&mut self, plan: &Plan, nodes: &[Node], urls: Vec<&Url>) {
        for Node { member, settings } in nodes {
            // With node.api_plaintext, the operator has opened the node to its own machine regardless of etcd.
            if !settings.allows_plaintext && settings.listeners.first().is_some_and(|it| it.allows_plaintext) {
                continue;
            }
            let is_wider = |listener: &&Listener| {
                let own = address_of(listener).ip();
                let includes = |ip: IpAddr| covers(ip, own) || ip.is_loopback() && own.is_loopback();
                // A firewall may guard only the port on which etcd has no TLS.
                let is_alike = |url: &&Url| url.has_port(address_of(listener).port()) || own.is_loopback();
                listener.allows_plaintext
                    && !urls.iter().any(|url| url.is_plaintext && url.any(includes) && is_alike(url))
            };
            let wider: Vec<&String> = settings.listeners.iter().filter(is_wider).map(|it| &it.address).collect();
            if !wider.is_empty() {
                self.exposure(plan, &format!(
                    "etcd requires a client certificate, but {} serves clients without TLS at {}, where etcd is not known to do so; allow that only for etcd's own http:// addresses",
                    member.name,
                    format_names(&wider)
                ));
            }
        }
    }
}

fn address_of(listener: &Listener) -> SocketAddr {
    listener.address.parse().unwrap_or(([0, 0, 0, 0], 0).into())
}

/// Whether a socket that is bound to `wide` gets the connections to `narrow`. Go's `0.0.0.0` includes IPv6, so the
/// families of wildcards are not distinguished.
fn covers(wide: IpAddr, narrow: IpAddr) -> bool {
    wide.is_unspecified() || wide.to_canonical() == narrow.to_canonical()
}
