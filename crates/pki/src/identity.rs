//! Identities: the cluster, the role, and the node or client.
//!
//! An identity is one URI among a certificate's subject alternative names:
//! `raftkv://<cluster>/<role>/<id>`. Addresses and DNS names are not part of the identity, so a
//! node may move to another address. A certificate must have exactly one such URI. A certificate is
//! refused if it has no such URI, several such URIs, or a URI that does not parse. A certificate
//! that can be read in two ways would undermine every identity check.
//!
//! Each identity has only one spelling, so two identities are equal exactly when their texts are
//! equal. Node IDs have no sign and no leading zeros, and the name of a client is percent-encoded in one way only.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use raft::NodeId;
use std::fmt;
use std::str::FromStr;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

const SCHEME: &str = "raftkv://";

/// The user of the client certificate that a new cluster gets. It has the role `root`.
pub const FIRST_USER: &str = "admin";

/// The longest name of a cluster, in bytes.
const NAME_BYTES_MAX: usize = 63;
/// The longest name of a client, which is also that of a user.
const CLIENT_BYTES_MAX: usize = 256;
/// The bytes of a client's name that its URI escapes.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'@');

/// The name of a cluster: 1 to 63 characters of `a`–`z`, `0`–`9` and `-`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(String);

impl ClusterId {
    /// Checks and wraps a name.
    ///
    /// # Errors
    /// When it is empty, too long, or has a character outside the set.
    pub fn new(name: impl Into<String>) -> Result<ClusterId, IdentityError> {
        let name = name.into();
        if is_name(&name) { Ok(ClusterId(name)) } else { Err(IdentityError::ClusterName { name }) }
    }

    /// Returns the name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for ClusterId {
    type Err = IdentityError;

    fn from_str(name: &str) -> Result<ClusterId, IdentityError> {
        ClusterId::new(name)
    }
}

/// The role that a certificate gives its holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// A member of the cluster. Serves clients and talks to other nodes.
    Node,
    /// A user of the cluster. May connect to the client port only.
    Client,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Node => "node",
            Role::Client => "client",
        })
    }
}

/// The node or client within the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Subject {
    /// The node with this ID.
    Node(NodeId),
    /// The client with the name of this user.
    Client(String),
}

/// A complete identity, as in a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Identity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node or client within it.
    pub subject: Subject,
}

impl Identity {
    /// Returns the identity of a node.
    #[must_use]
    pub fn node(cluster: ClusterId, id: NodeId) -> Identity {
        Identity { cluster, subject: Subject::Node(id) }
    }

    /// Returns the identity of a client.
    ///
    /// # Errors
    /// When `name` is empty, is longer than 256 bytes, or has a control character.
    pub fn client(cluster: ClusterId, name: impl Into<String>) -> Result<Identity, IdentityError> {
        let name = name.into();
        if (1..=CLIENT_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control) {
            Ok(Identity { cluster, subject: Subject::Client(name) })
        } else {
            Err(IdentityError::ClientName { name })
        }
    }

    /// Returns the role.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.subject {
            Subject::Node(_) => Role::Node,
            Subject::Client(_) => Role::Client,
        }
    }

    /// Returns the node's ID; `None` for a client.
    #[must_use]
    pub fn node_id(&self) -> Option<NodeId> {
        match self.subject {
            Subject::Node(id) => Some(id),
            Subject::Client(_) => None,
        }
    }

    /// Reads the identity from a certificate.
    ///
    /// # Errors
    /// When the certificate does not parse, does not have exactly one `raftkv://` URI, or the URI
    /// is malformed.
    pub fn from_certificate(der: &[u8]) -> Result<Identity, IdentityError> {
        let (_, certificate) = X509Certificate::from_der(der).map_err(|_| IdentityError::Certificate)?;
        let names = certificate.subject_alternative_name().map_err(|_| IdentityError::Certificate)?;
        let mut uris = names.iter().flat_map(|extension| &extension.value.general_names).filter_map(uri_of);
        let uri = uris.next().ok_or(IdentityError::Missing)?;
        if uris.next().is_some() {
            return Err(IdentityError::Several);
        }
        uri.parse()
    }
}

fn uri_of<'a>(name: &GeneralName<'a>) -> Option<&'a str> {
    if let GeneralName::URI(uri) = name { uri.starts_with(SCHEME).then_some(*uri) } else { None }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.subject {
            Subject::Node(id) => write!(f, "{SCHEME}{}/node/{id}", self.cluster),
            Subject::Client(name) => {
                write!(f, "{SCHEME}{}/client/{}", self.cluster, utf8_percent_encode(name, ESCAPED))
            }
        }
    }
}

impl FromStr for Identity {
    type Err = IdentityError;

    fn from_str(uri: &str) -> Result<Identity, IdentityError> {
        let malformed = || IdentityError::Uri { uri: uri.to_owned() };
        let mut parts = uri.strip_prefix(SCHEME).ok_or_else(malformed)?.split('/');
        let (Some(cluster), Some(role), Some(id), None) = (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(malformed());
        };
        let cluster = ClusterId::new(cluster)?;
        match role {
            "node" => {
                let number: u64 = id.parse().map_err(|_| malformed())?;
                // `parse` also accepts "+7" and "007", which are not the canonical spelling.
                if number == 0 || number.to_string() != id {
                    return Err(malformed());
                }
                Ok(Identity::node(cluster, NodeId(number)))
            }
            "client" => {
                let identity = Identity::client(cluster, percent_decode_str(id).decode_utf8_lossy())?;
                if identity.to_string() == uri { Ok(identity) } else { Err(malformed()) }
            }
            _ => Err(malformed()),
        }
    }
}

fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
}

/// Why a text or certificate has no valid identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// Not a valid cluster name.
    #[error("\"{name}\" is not a cluster name: use 1 to 63 characters of a-z, 0-9 and -")]
    ClusterName {
        /// The name.
        name: String,
    },
    /// Not a valid client name.
    #[error("{name:?} is not a client name: use 1 to 256 bytes without control characters")]
    ClientName {
        /// The name.
        name: String,
    },
    /// A `raftkv://` URI that does not parse.
    #[error(
        "\"{uri}\" is not an identity: expected raftkv://<cluster>/node/<number> or raftkv://<cluster>/client/<name>"
    )]
    Uri {
        /// The URI.
        uri: String,
    },
    /// The certificate itself does not parse.
    #[error("the certificate is malformed")]
    Certificate,
    /// The certificate has no identity.
    #[error("the certificate carries no raftkv:// identity")]
    Missing,
    /// The certificate has more than one identity.
    #[error("the certificate carries more than one raftkv:// identity")]
    Several,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_survive_a_round_trip_through_text() {
        for uri in [
            "raftkv://main/node/1",
            "raftkv://main/node/18446744073709551615",
            "raftkv://a-9/client/admin",
            "raftkv://main/client/Ann.Lee@example.com",
            "raftkv://main/client/a%2Fb%20%C3%A4",
        ] {
            assert_eq!(uri.parse::<Identity>().unwrap().to_string(), uri);
        }
    }

    #[test]
    fn other_spellings_are_refused() {
        for uri in [
            "",
            "raftkv://",
            "raftkv://main",
            "raftkv://main/node",
            "raftkv://main/node/",
            "raftkv://main/node/0",
            "raftkv://main/node/01",
            "raftkv://main/node/+1",
            "raftkv://main/node/-1",
            "raftkv://main/node/18446744073709551616",
            "raftkv://main/node/1/",
            "raftkv://main/node/1?x",
            "raftkv://Main/node/1",
            "raftkv://main/Node/1",
            "raftkv://main/root/1",
            "raftkv://main/client/",
            "raftkv://main/client/a b",
            "raftkv://main/client/%61dmin",
            "raftkv://main/client/%c3%a4",
            "raftkv://main/client/%FF",
            "raftkv://main/client/%0A",
            "raftkv:///node/1",
            "https://main/node/1",
            " raftkv://main/node/1",
        ] {
            assert!(uri.parse::<Identity>().is_err(), "{uri:?} was taken for an identity");
        }
    }

    #[test]
    fn names_have_a_maximum_length() {
        assert!(ClusterId::new("a".repeat(63)).is_ok());
        assert!(ClusterId::new("a".repeat(64)).is_err());
        assert!(ClusterId::new("").is_err());
    }
}
