//! The names of accounts.

use super::source::Source;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// A caller, or a group of callers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    name: Name,
    address: Option<IpAddr>,
    pub(super) port: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    /// The handshake has not finished.
    Unidentified,
    /// A TCP connection that carries the native protocol, whose handshake happens inside.
    Tunnel,
    Anonymous,
    Known(Arc<str>),
}

impl Holder {
    /// Returns the group with this name, which an address and a port may narrow.
    #[must_use]
    pub fn new(name: Option<Arc<str>>, address: Option<IpAddr>, port: Option<u16>) -> Holder {
        Holder { name: name.map_or(Name::Anonymous, Name::Known), address: address.map(|it| it.to_canonical()), port }
    }

    pub(super) fn of(source: &Source) -> Holder {
        Holder::new(source.name().cloned(), source.address().map(|it| it.ip()), source.address().map(|it| it.port()))
    }

    /// Returns the name and the address, if the group consists of all connections from that address.
    #[must_use]
    pub fn as_host(&self) -> Option<(&str, IpAddr)> {
        let name = if let Name::Known(name) = &self.name { name } else { "" };
        self.address.filter(|_| self.port.is_none()).map(|address| (name, address))
    }

    /// Returns a caller whose handshake has not finished.
    #[must_use]
    pub fn unidentified(address: IpAddr) -> Holder {
        Holder { name: Name::Unidentified, ..Holder::new(None, Some(address), None) }
    }

    /// Returns the caller of a tunnel from this address.
    #[must_use]
    pub fn tunnel(address: IpAddr) -> Holder {
        Holder { name: Name::Tunnel, ..Holder::new(None, Some(address), None) }
    }

    /// Returns the groups of this holder, from the widest to the narrowest.
    pub(super) fn groups(&self) -> impl Iterator<Item = Holder> {
        let widest = Holder { address: None, port: None, ..self.clone() };
        let at_address = self.address.map(|_| Holder { port: None, ..self.clone() });
        [Some(widest), at_address, self.port.map(|_| self.clone())].into_iter().flatten()
    }
}

/// Returns the name that holds the most, and its count. If one address or one connection has at least half
/// of that, returns the narrower group instead. `groups` must be in ascending order.
pub fn largest_holder(groups: impl Iterator<Item = (Holder, u64)>) -> Option<(Holder, u64)> {
    let (mut largest, mut total): (Option<(Holder, u64)>, u64) = (None, 0);
    for (group, held) in groups {
        let is_larger_name = group.address.is_none() && held > total;
        if is_larger_name || (largest.as_ref().is_some_and(|(known, _)| known.name == group.name) && 2 * held >= total)
        {
            total = total.max(held);
            largest = Some((group, held));
        }
    }
    largest
}

impl fmt::Display for Holder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Name::Unidentified => formatter.write_str("a client without a finished handshake")?,
            Name::Tunnel => formatter.write_str("a native client that uses TCP")?,
            Name::Anonymous => formatter.write_str("a client without a name")?,
            // A certificate from another CA may have any characters in its name.
            Name::Known(name) => write!(formatter, "\"{}\"", name.escape_debug())?,
        }
        match (self.address, self.port) {
            (Some(address), Some(port)) => write!(formatter, " at {}", SocketAddr::new(address, port)),
            (Some(address), None) => write!(formatter, " at {address}"),
            (None, _) => Ok(()),
        }
    }
}
