//! The parts of a client certificate that a revocation refers to (`docs/decisions/0024-revocation.md`).
//! `storage/src/state/tables/access/revocations.rs` describes the subjects of revocations, and applies them.

use crate::{ClusterId, Identity, Subject, issue_time};
use sha2::{Digest, Sha256};
use std::time::UNIX_EPOCH;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::time::ASN1Time;

/// The end of the message for a certificate that a node no longer accepts, by which clients of version 0.3.0 recognize it.
pub const ASK_FOR_CERTIFICATE: &str = "ask an administrator for a new certificate";

/// The prefix of the subject that revokes a key.
pub const OF_KEY: &str = "key/";
/// The prefix of the subject that revokes the certificates of a user.
pub const OF_USER: &str = "user/";
/// The prefix of the subject that records the deletion of a user.
pub const OF_DELETED_USER: &str = "deleted/";
/// The number of hexadecimal digits in an ID.
pub const ID_DIGITS: usize = 16;

/// The parts of a client certificate that a revocation can refer to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The beginning of the SHA-256 of the public key. A hash of the whole certificate would not do,
    /// because anybody can turn an ECDSA signature into a second valid signature.
    pub id: String,
    /// The user's name, which is empty if the certificate names no user.
    pub user: String,
    /// When it was issued, in seconds since 1970.
    pub issued: u64,
    /// When it expires, in seconds since 1970.
    pub expires: u64,
    /// The cluster that it names, if raftkv has issued it.
    pub cluster: Option<ClusterId>,
}

/// Returns the certificates that clients can use, without the CAs that have signed them.
#[must_use]
pub fn of_clients(ders: &[impl AsRef<[u8]>]) -> Vec<ClientCertificate> {
    let is_for_client = |der: &&[u8]| {
        let Ok((_, it)) = X509Certificate::from_der(der) else { return false };
        let usage = it.extended_key_usage().ok().flatten();
        // OpenSSL marks a self-signed certificate as a CA, and such a certificate may be a client's own.
        let is_of_raftkv =
            it.subject().iter_common_name().any(|name| name.as_str().is_ok_and(|it| it.starts_with("raftkv ")));
        let is_signer = it.is_ca() && (ders.len() > 1 || is_of_raftkv || it.subject() != it.issuer());
        !is_signer && usage.is_none_or(|usage| usage.value.client_auth || usage.value.any)
    };
    ders.iter().map(AsRef::as_ref).filter(is_for_client).filter_map(ClientCertificate::parse).collect()
}

impl ClientCertificate {
    /// Reads a certificate in DER. Returns `None` if it is malformed or belongs to a node.
    #[must_use]
    pub fn parse(der: &[u8]) -> Option<ClientCertificate> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let (user, cluster) = match Identity::from_certificate(der).map(|it| (it.subject, it.cluster)) {
            Ok((Subject::Node(_), _)) => return None,
            Ok((Subject::Client(name), cluster)) => (name, Some(cluster)),
            Err(_) => {
                let name = certificate.subject().iter_common_name().last().and_then(|name| name.as_str().ok());
                (name.unwrap_or_default().to_owned(), None)
            }
        };
        let seconds = |time: ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0);
        let issued = if cluster.is_some() {
            issue_time::of(&certificate).duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
        } else {
            seconds(certificate.validity().not_before)
        };
        Some(ClientCertificate {
            id: hex::encode(&Sha256::digest(certificate.public_key().raw)[..ID_DIGITS / 2]),
            user,
            issued,
            expires: seconds(certificate.validity().not_after),
            cluster,
        })
    }
}
