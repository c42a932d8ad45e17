//! The identity by which a node tells its callers apart, even if they share a user or have none.

use super::{Account, Holder};
use std::any::Any;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

/// One name on one connection.
#[derive(Debug)]
pub struct Source {
    name: Option<Arc<str>>,
    address: Option<SocketAddr>,
    key: CallerKey,
    wants_forwarding: bool,
    acts_as: Option<Arc<str>>,
    pub(super) account: OnceLock<Account>,
    /// A node attaches the reservation that counts the connection, and the certificate.
    attachments: [OnceLock<Box<dyn Any + Send + Sync>>; 2],
}

/// The hashes of a caller's three nested groups: its name, that name at its IP address, and its connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CallerKey(pub [u32; CallerKey::LEVELS]);

impl CallerKey {
    /// The number of groups.
    pub const LEVELS: usize = 3;
}

impl Source {
    /// Creates the source of a client with the name of its user or certificate, and its end of the connection.
    #[must_use]
    pub fn new(name: Option<Arc<str>>, address: Option<SocketAddr>) -> Source {
        let address = address.map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
        let mut hasher = DefaultHasher::new();
        let of_name = extend(&mut hasher, &name);
        let of_address = extend(&mut hasher, &address.map(|address| address.ip()));
        let of_connection = extend(&mut hasher, &address.map(|address| address.port()));
        let key = CallerKey([of_name, of_address, of_connection]);
        Source {
            name,
            address,
            key,
            wants_forwarding: false,
            acts_as: None,
            account: OnceLock::new(),
            attachments: Default::default(),
        }
    }

    /// Records whether a native client has asked followers to forward its writes.
    #[must_use]
    pub fn with_forwarding(self, wants_forwarding: bool) -> Source {
        Source { wants_forwarding, ..self }
    }

    /// See [`with_forwarding`](Source::with_forwarding).
    #[must_use]
    pub fn wants_forwarding(&self) -> bool {
        self.wants_forwarding
    }

    /// Records the user that a native client has asked to act as. Only a node may do that.
    #[must_use]
    pub fn acting_as(self, user: Option<&str>) -> Source {
        Source { acts_as: user.map(Arc::from), ..self }
    }

    /// See [`acting_as`](Source::acting_as).
    #[must_use]
    pub fn acts_as(&self) -> Option<&Arc<str>> {
        self.acts_as.as_ref()
    }

    /// Returns the name of the user, or the name in the certificate.
    #[must_use]
    pub fn name(&self) -> Option<&Arc<str>> {
        self.name.as_ref()
    }

    /// Returns the client's end of the connection.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Returns the hashes by which callers share a resource.
    #[must_use]
    pub fn key(&self) -> CallerKey {
        self.key
    }

    /// Keeps a value for as long as this source exists, unless it already has two values.
    pub fn attach(&self, value: impl Any + Send + Sync) {
        if let Some(free) = self.attachments.iter().find(|slot| slot.get().is_none()) {
            free.get_or_init(|| Box::new(value));
        }
    }

    /// Returns the attached value of this type.
    #[must_use]
    pub fn attachment<T: Any>(&self) -> Option<&T> {
        self.attachments.iter().find_map(|slot| slot.get()?.downcast_ref())
    }
}

impl fmt::Display for Source {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        Holder::of(self).fmt(formatter)
    }
}

fn extend(hasher: &mut DefaultHasher, part: &impl Hash) -> u32 {
    part.hash(hasher);
    u32::try_from(hasher.finish() >> 32).expect("32 bits are left")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_share_the_groups_that_enclose_both() {
        let key = |name: &str, address: &str| Source::new(Some(name.into()), address.parse().ok()).key().0;
        let shared = |other: [u32; 3]| key("ann", "10.0.0.1:1").iter().zip(other).filter(|(a, b)| *a == b).count();
        assert_eq!(shared(key("ann", "[::ffff:10.0.0.1]:1")), 3);
        assert_eq!(shared(key("ann", "10.0.0.1:2")), 2);
        assert_eq!(shared(key("ann", "10.0.0.2:1")), 1);
        assert_eq!(shared(key("bob", "10.0.0.1:1")), 0);
    }
}
