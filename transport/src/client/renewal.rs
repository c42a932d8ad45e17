//! Issues the certificates of a renewal. The CLI signs them with the CA's key, and a leader signs
//! them with its issuing certificate (`docs/decisions/0014-certificates.md`).

use bytes::Bytes;
use pki::{Authority, Holder, LEAF_VALIDITY, PkiError, PublicKey, Validity};
use protocol::proto::admin::{Certificates, PublicKeys};
use raft::NodeId;
use std::time::Duration;

/// One change to a node's certificates, which the node applies atomically.
pub struct Renewal<'a> {
    /// The CA that signs the order and the certificates. The node must already trust it.
    pub authority: &'a Authority,
    /// The CAs to trust from then on, in PEM.
    pub trusted: Option<String>,
    /// Renews the node's own certificates, with this lifetime.
    pub leaves: Option<Duration>,
    /// Gives a voter a new issuer, if the authority allows one.
    pub issuer: bool,
}

impl Renewal<'_> {
    /// Signs the certificates for a node's keys.
    ///
    /// # Errors
    /// When a key or a host name is malformed.
    pub fn certify(&self, node: u64, keys: PublicKeys) -> Result<Certificates, PkiError> {
        let node = NodeId(node);
        let validity = Validity::lasting(self.leaves.unwrap_or(LEAF_VALIDITY));
        let certify = |holder: Holder, key: Option<Bytes>, is_wanted: bool| {
            let key = key.filter(|_| is_wanted);
            key.map(|key| self.authority.certify(&holder, &PublicKey::from_der(&key)?, validity)).transpose()
        };
        let has_issuer = self.issuer && self.authority.certificate().allows_issuers();
        Ok(Certificates {
            authorities: self.trusted.clone(),
            node: certify(Holder::Node(node), Some(keys.node), self.leaves.is_some())?,
            api: certify(Holder::Https(keys.api_hosts), keys.api, self.leaves.is_some())?,
            issuer: certify(Holder::Issuer, keys.issuer, has_issuer)?,
        })
    }
}
