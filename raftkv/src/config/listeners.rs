//! The addresses on which a node serves the HTTP and etcd APIs, each with its own rule for clients without TLS.

use super::Configuration;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// A limit on `api.advertise_urls`, because every report on the node's health repeats them.
const URLS_MAX: usize = 16;
const URL_BYTES_MAX: usize = 300;

/// Which clients a listener serves without TLS. Every listener serves clients with TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Plaintext {
    /// None.
    Refused,
    /// Programs on this machine, but not the web pages that a browser on it has loaded.
    Local,
    /// Everybody who can reach the address, under any host name.
    Anybody,
}

/// An address of the HTTP and etcd APIs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listener {
    /// The key that configures it, with the protocol, as error messages show it.
    pub origin: &'static str,
    /// The address to bind.
    pub address: SocketAddr,
    /// Which clients may connect without TLS.
    pub plaintext: Plaintext,
    /// Whether the node leaves the address to etcd until a migration has finished.
    pub is_after_migration: bool,
}

impl Listener {
    fn key(&self) -> &'static str {
        self.origin.trim_end_matches(", TCP")
    }
}

/// Lists the listeners of a valid configuration. The first is `node.listen_api`.
#[must_use]
pub fn api_listeners(config: &Configuration) -> Vec<Listener> {
    parse_all(config).into_iter().flatten().collect()
}

/// Whether two sockets of the same protocol cannot have these addresses at the same time.
#[must_use]
pub fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let covers =
        |wide: IpAddr, narrow: IpAddr| wide == narrow || wide.is_unspecified() && (wide.is_ipv6() || narrow.is_ipv4());
    let (one_ip, other_ip) = (one.ip().to_canonical(), other.ip().to_canonical());
    one.port() == other.port() && one.port() != 0 && (covers(one_ip, other_ip) || covers(other_ip, one_ip))
}

pub(super) fn check(config: &Configuration) -> Result<(), (&'static str, String)> {
    let all = parse_all(config).into_iter().collect::<Result<Vec<_>, _>>()?;
    for (position, one) in all.iter().enumerate() {
        if let Some(other) = all[..position].iter().find(|other| overlap(one.address, other.address)) {
            let problem = format!(
                "{} overlaps {} in {}; list each address once, and name specific addresses instead of 0.0.0.0 or [::]",
                one.address,
                other.address,
                other.key()
            );
            return Err((one.key(), problem));
        }
    }
    let urls = &config.api.advertise_urls;
    if urls.len() > URLS_MAX {
        return Err((
            "api.advertise_urls",
            format!("there are {} URLs, but at most {URLS_MAX} are allowed", urls.len()),
        ));
    }
    urls.iter().try_for_each(|url| check_advertised(url)).map_err(|problem| ("api.advertise_urls", problem))
}

fn parse_all(config: &Configuration) -> Vec<Result<Listener, (&'static str, String)>> {
    let Configuration { node, api, .. } = config;
    let plaintext = match (api.insecure_allow_plaintext, node.api_plaintext) {
        (true, _) => Plaintext::Anybody,
        (false, true) => Plaintext::Local,
        (false, false) => Plaintext::Refused,
    };
    let addresses = [
        ("node.listen_api, TCP", node.listen_api, false),
        ("api.listen_after_migration, TCP", api.listen_after_migration, true),
    ];
    let plain = addresses.into_iter().filter_map(|(origin, address, is_after_migration)| {
        Some(Ok(Listener { origin, address: address?, plaintext, is_after_migration }))
    });
    let lists = [
        ("api.listeners, TCP", &api.listeners, false),
        ("api.listeners_after_migration, TCP", &api.listeners_after_migration, true),
    ];
    let listed = lists.into_iter().flat_map(|(origin, urls, is_after_migration)| {
        urls.iter().map(move |url| match parse(url) {
            Ok((address, plaintext)) => Ok(Listener { origin, address, plaintext, is_after_migration }),
            Err(problem) => Err((origin.trim_end_matches(", TCP"), problem)),
        })
    });
    plain.chain(listed).collect()
}

/// Parses a URL as etcd's `--listen-client-urls` has it.
fn parse(url: &str) -> Result<(SocketAddr, Plaintext), String> {
    let invalid = || {
        let examples = "https://10.0.0.1:2379 or http://127.0.0.1:2379";
        format!("`{}` is not a URL with a scheme, an IP address and a port, such as {examples}", url.escape_debug())
    };
    let (scheme, authority) = url.trim().trim_end_matches('/').split_once("://").ok_or_else(invalid)?;
    let address = match authority.strip_prefix("localhost:") {
        Some(port) => port.parse().ok().map(|port: u16| (Ipv4Addr::LOCALHOST, port).into()),
        None => authority.parse::<SocketAddr>().ok(),
    };
    let address = address.filter(|address| address.port() != 0).ok_or_else(invalid)?;
    let plaintext = match &scheme.to_ascii_lowercase()[..] {
        "https" => Plaintext::Refused,
        "http" if address.ip().is_loopback() => Plaintext::Local,
        "http" => {
            return Err(format!(
                "{url} would serve other machines without TLS and without a certificate; use https:// or a loopback \
                 address, or confirm it by writing insecure-http://{authority}"
            ));
        }
        "insecure-http" => Plaintext::Anybody,
        _ => return Err(invalid()),
    };
    Ok((address, plaintext))
}

fn check_advertised(url: &str) -> Result<(), String> {
    let is_dialable = |uri: &axum::http::Uri| {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_wildcard = host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
        matches!(uri.scheme_str(), Some("http" | "https")) && uri.port().is_some() && !host.is_empty() && !is_wildcard
    };
    match url.parse() {
        Ok(uri) if is_dialable(&uri) && uri.path() == "/" && url.len() <= URL_BYTES_MAX => Ok(()),
        _ => Err(format!(
            "`{}` is not a URL that clients can connect to, such as https://etcd1.example.com:2379",
            url.escape_debug()
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_overlaps_the_addresses_that_it_listens_on() {
        for (one, other, expected) in [
            ("[::]:1", "127.0.0.1:1", true),
            ("127.0.0.1:1", "0.0.0.0:1", true),
            ("[::ffff:127.0.0.1]:1", "127.0.0.1:1", true),
            ("0.0.0.0:1", "[::1]:1", false),
            ("127.0.0.1:1", "127.0.0.2:1", false),
            ("[::]:1", "[::]:2", false),
        ] {
            assert_eq!(overlap(one.parse().unwrap(), other.parse().unwrap()), expected, "{one} {other}");
        }
    }

    #[test]
    fn other_machines_are_served_without_tls_only_if_the_scheme_says_insecure() {
        for (url, address, plaintext) in [
            ("https://[::]:2379", "[::]:2379", Plaintext::Refused),
            ("http://localhost:2379/", "127.0.0.1:2379", Plaintext::Local),
            ("HTTP://[::1]:1", "[::1]:1", Plaintext::Local),
            ("insecure-http://10.0.0.1:1", "10.0.0.1:1", Plaintext::Anybody),
        ] {
            assert_eq!(parse(url), Ok((address.parse().unwrap(), plaintext)));
        }
        assert!(parse("http://0.0.0.0:2379").unwrap_err().ends_with("insecure-http://0.0.0.0:2379"));
        for url in ["10.0.0.1:2379", "https://etcd1:2379", "https://10.0.0.1", "https://10.0.0.1:0", "unix://socket:1"]
        {
            assert!(parse(url).unwrap_err().contains("such as"), "{url}");
        }
    }

    #[test]
    fn an_advertised_url_has_a_scheme_a_host_and_a_port() {
        for url in ["https://etcd1.example.com:2379", "http://[::1]:1"] {
            assert_eq!(check_advertised(url), Ok(()));
        }
        for url in ["etcd1:2379", "https://etcd1", "https://0.0.0.0:2379", "https://etcd1:2379/v3", "ftp://a:1", ""] {
            assert!(check_advertised(url).is_err(), "{url}");
        }
    }
}
