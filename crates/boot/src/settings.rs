//! The kernel command line: `cluster=NAME node=N members=N [ip=dhcp|ADDRESS/PREFIX]`.

use alloc::string::String;
use bytes::{Buf, BufMut};
use core::fmt;
use core::net::Ipv4Addr;
use raft::{Membership, NodeId};

/// The maximum number of members in a cluster.
pub const MEMBERS_MAX: u8 = 7;
/// The maximum length of a cluster name.
pub const CLUSTER_BYTES_MAX: usize = 32;

/// Everything that the command line sets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The identity of this machine.
    pub identity: Identity,
    /// The static address and its prefix length. With `None`, the machine uses DHCP.
    pub address: Option<(Ipv4Addr, u8)>,
}

/// One member of one cluster. It is written on the disk and in every datagram.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The name of the cluster.
    pub cluster: String,
    /// The ID of this member, from 1 to `members`.
    pub node: u8,
    /// The number of members.
    pub members: u8,
}

/// Why a command line is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum SettingsError {
    #[error("`{word}` is not a setting")]
    Unknown { word: String },
    #[error("`{key}` is given twice")]
    Repeated { key: &'static str },
    #[error("`{key}` is missing")]
    Missing { key: &'static str },
    #[error("`{key}` must be {expected}")]
    Invalid { key: &'static str, expected: &'static str },
}

impl Settings {
    /// A valid command line, for error messages.
    pub const EXAMPLE: &str = "cluster=demo node=1 members=3 ip=dhcp";

    /// Parses a command line.
    pub fn parse(line: &str) -> Result<Settings, SettingsError> {
        let mut values = ["cluster", "node", "members", "ip"].map(|key| (key, None));
        for word in line.split_ascii_whitespace() {
            let unknown = || SettingsError::Unknown { word: word.into() };
            let (name, text) = word.split_once('=').ok_or_else(unknown)?;
            let (key, value) = values.iter_mut().find(|(key, _)| *key == name).ok_or_else(unknown)?;
            if value.replace(text).is_some() {
                return Err(SettingsError::Repeated { key });
            }
        }
        let [cluster, node, members, ip] = values;
        let cluster = required(cluster, "1 to 32 letters, digits or hyphens", |text| is_name(text).then_some(text))?;
        let members = required(members, "a number from 1 to 7", |text| number(text, MEMBERS_MAX))?;
        let node = required(node, "a number from 1 to `members`", |text| number(text, members))?;
        let address = match ip.1 {
            None | Some("dhcp") => None,
            Some(_) => Some(required(ip, "dhcp, or a host's address such as 10.0.2.100/24", address)?),
        };
        Ok(Settings { identity: Identity { cluster: cluster.into(), node, members }, address })
    }
}

impl Identity {
    /// Returns this member's ID in the core.
    pub fn id(&self) -> NodeId {
        NodeId(self.node.into())
    }

    /// Returns the initial membership of the cluster.
    pub fn founders(&self) -> Membership {
        Membership::new((1..=self.members).map(|node| NodeId(node.into())))
    }

    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        out.put_slice(&[self.node, self.members, self.cluster.len() as u8]);
        out.put_slice(self.cluster.as_bytes());
    }

    pub(crate) fn decode(input: &mut &[u8]) -> Option<Identity> {
        let (node, members) = (input.try_get_u8().ok()?, input.try_get_u8().ok()?);
        let length = usize::from(input.try_get_u8().ok()?);
        let cluster = str::from_utf8(input.split_off(..length)?).ok()?;
        let is_valid = is_name(cluster) && members <= MEMBERS_MAX && (1..=members).contains(&node);
        is_valid.then(|| Identity { cluster: cluster.into(), node, members })
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster={} node={} members={}", self.cluster, self.node, self.members)
    }
}

fn required<'a, T>(
    (key, text): (&'static str, Option<&'a str>),
    expected: &'static str,
    parse: impl FnOnce(&'a str) -> Option<T>,
) -> Result<T, SettingsError> {
    parse(text.ok_or(SettingsError::Missing { key })?).ok_or(SettingsError::Invalid { key, expected })
}

fn is_name(text: &str) -> bool {
    (1..=CLUSTER_BYTES_MAX).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-')
}

fn number(text: &str, max: u8) -> Option<u8> {
    text.parse().ok().filter(|number| (1..=max).contains(number))
}

fn address(text: &str) -> Option<(Ipv4Addr, u8)> {
    let (address, prefix) = text.split_once('/')?;
    let (address, prefix): (Ipv4Addr, u8) = (address.parse().ok()?, number(prefix, 30)?);
    // The first and the last address of a subnet belong to no host.
    let host_mask = u32::MAX >> prefix;
    let is_host = (1..host_mask).contains(&(address.to_bits() & host_mask));
    (is_host && !address.is_multicast() && !address.is_loopback()).then_some((address, prefix))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn member(node: u8, members: u8) -> Identity {
        Identity { cluster: "test".into(), node, members }
    }

    #[test]
    fn address_is_fixed_or_from_dhcp() {
        let parse = |ip| Settings::parse(&format!(" members=3  node=2 cluster=test {ip}"));
        assert_eq!(parse(""), Ok(Settings { identity: member(2, 3), address: None }));
        assert_eq!(parse("ip=dhcp"), parse(""));
        assert_eq!(parse("ip=10.1.2.3/8").map(|it| it.address), Ok(Some((Ipv4Addr::new(10, 1, 2, 3), 8))));
        assert!(Settings::parse(Settings::EXAMPLE).is_ok());
    }

    #[test]
    fn mistakes_are_named() {
        for (line, message) in [
            ("", "`cluster` is missing"),
            ("cluster=a members=3", "`node` is missing"),
            ("quiet", "`quiet` is not a setting"),
            ("nodes=3", "`nodes=3` is not a setting"),
            ("node=1 node=1", "`node` is given twice"),
            ("cluster= node=1 members=1", "`cluster` must be"),
            ("cluster=a node=1 members=8", "`members` must be"),
            ("cluster=a node=4 members=3", "`node` must be"),
            ("cluster=a node=0 members=3", "`node` must be"),
        ] {
            let error = Settings::parse(line).expect_err(line).to_string();
            assert!(error.starts_with(message), "{line}: {error}");
        }
    }

    #[test]
    fn only_addresses_of_hosts_are_taken() {
        for text in ["10.0.0.1", "10.0.0.1/0", "10.0.0.1/32", "10.0.0.0/24", "10.0.0.255/24", "224.0.0.1/24", "a/8"] {
            assert_eq!(address(text), None, "{text}");
        }
    }
}
