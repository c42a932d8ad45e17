//! Issues certificates: a cluster's own authority, and the certificates that it signs.
//!
//! A node's certificate is valid for both ends of a connection. A client's certificate is valid for
//! the dialling end only, so its holder cannot pose as a server, even to a program that does not
//! check the identity in the certificate. Node and client certificates contain their holder's
//! identity ([`crate::identity`]) as their only URI. They have no DNS names and no addresses.
//!
//! The certificates for the HTTPS port have DNS names and addresses but no identity, so the QUIC
//! ports do not accept them.

use crate::certificate::Certificate;
use crate::identity::{ClusterId, Identity, IdentityError};
use crate::issue_time;
use crate::key::{Algorithm, PrivateKey, PublicKey};
use raft::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyUsagePurpose, PublicKeyData, SanType, SigningKey,
};
use std::net::IpAddr;
use std::time::{Duration, SystemTime};
use time::OffsetDateTime;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Validity of an authority's certificate: ten years.
pub const AUTHORITY_VALIDITY: Duration = Duration::from_secs(3650 * DAY.as_secs());

/// Default validity of a node's or client's certificate: two years.
pub const LEAF_VALIDITY: Duration = Duration::from_secs(730 * DAY.as_secs());

/// Certificates are valid from this long before they are issued, so that machines whose clocks are
/// slightly behind accept them.
pub const BACKDATED_BY: Duration = Duration::from_secs(60 * 60);

/// The host names and addresses under which a machine reaches itself.
const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A certificate with its private key, both in PEM. The key is PKCS#8. Write it only to a file that
/// nobody but its owner can read.
#[derive(Clone)]
pub struct IssuedCertificate {
    /// The certificate.
    pub certificate_pem: String,
    /// The private key.
    pub key_pem: String,
}

impl std::fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IssuedCertificate").field("certificate_pem", &self.certificate_pem).finish_non_exhaustive()
    }
}

/// The period in which a certificate is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// Not valid before this time.
    pub from: SystemTime,
    /// Not valid after this time.
    pub until: SystemTime,
}

impl Validity {
    /// Returns a period that starts slightly before the current time and ends `duration` after it.
    #[must_use]
    pub fn lasting(duration: Duration) -> Validity {
        let issued = SystemTime::now();
        Validity { from: issued - BACKDATED_BY, until: issued + duration }
    }
}

/// The holder of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Holder {
    /// A node, for both ends of a connection.
    Node(NodeId),
    /// A client with this name, for the dialling end only.
    Client(String),
    /// An HTTPS port with these host names and addresses.
    Https(Vec<String>),
    /// An issuer (an intermediate CA), which signs the other three kinds on behalf of the
    /// authority.
    Issuer,
}

impl Holder {
    /// Returns the holder for an HTTPS port that is reached by this host name or address, and from
    /// its own machine by the loopback names.
    #[must_use]
    pub fn https(host: &str) -> Holder {
        let local = LOCAL_HOSTS.into_iter().filter(|local| *local != host);
        Holder::Https(std::iter::once(host).chain(local).map(str::to_owned).collect())
    }
}

/// A cluster's certificate authority, or an issuer below it.
pub struct Authority {
    cluster: ClusterId,
    certificate_pem: String,
    certificate: Certificate,
    issuer: Issuer<'static, PrivateKey>,
}

impl Authority {
    /// Creates an authority with a new ECDSA key, valid for [`AUTHORITY_VALIDITY`].
    ///
    /// # Errors
    /// When the cryptographic library cannot create or use a key.
    pub fn create(cluster: &ClusterId, algorithm: Algorithm) -> Result<Authority, PkiError> {
        let key = PrivateKey::generate(algorithm)?;
        let params = signer_params(AUTHORITY_COMMON_NAME, cluster, 1, Validity::lasting(AUTHORITY_VALIDITY));
        Authority::load(&params.self_signed(&key).map_err(PkiError::Issue)?.pem(), key.pem())
    }

    /// Loads an authority created by [`Authority::create`], or an issuer. The cluster's name is in
    /// its certificate.
    ///
    /// # Errors
    /// When either text is not PEM, the certificate is not a raftkv CA certificate, or the key does
    /// not belong to it.
    pub fn load(certificate_pem: &str, key_pem: &str) -> Result<Authority, PkiError> {
        let key = PrivateKey::from_pem(key_pem).ok_or(PkiError::AuthorityKey)?;
        let certificate = Certificate::first(certificate_pem).ok_or(PkiError::AuthorityCertificate)?;
        let cluster = authority_cluster(&certificate, &key)?;
        let issuer = Issuer::from_ca_cert_der(certificate.der(), key).map_err(|_| PkiError::AuthorityCertificate)?;
        Ok(Authority { cluster, certificate_pem: certificate_pem.to_owned(), certificate, issuer })
    }

    /// Returns its own certificate.
    #[must_use]
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// Returns the algorithm of the keys that it generates.
    #[must_use]
    pub fn algorithm(&self) -> Algorithm {
        self.certificate.key().kind().unwrap_or_default()
    }

    /// Returns the cluster that it signs for.
    #[must_use]
    pub fn cluster(&self) -> &ClusterId {
        &self.cluster
    }

    /// Returns its own certificate in PEM, which all nodes and clients of the cluster trust.
    #[must_use]
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Returns its private key in PKCS#8 PEM. Anyone who holds this key can impersonate any node.
    #[must_use]
    pub fn key_pem(&self) -> String {
        self.issuer.key().pem().to_owned()
    }

    /// Issues a node's certificate, for both ends of a connection.
    ///
    /// # Errors
    /// When the cryptographic library fails.
    pub fn issue_node(&self, id: NodeId, validity: Validity) -> Result<IssuedCertificate, PkiError> {
        self.issue(&Holder::Node(id), validity)
    }

    /// Issues a client's certificate, for the dialling end only.
    ///
    /// # Errors
    /// When `name` is not a client name, or the cryptographic library fails.
    pub fn issue_client(&self, name: &str, validity: Validity) -> Result<IssuedCertificate, PkiError> {
        self.issue(&Holder::Client(name.to_owned()), validity)
    }

    /// Issues the certificate of an HTTPS port that is reached by this host name or address, and
    /// from its own machine by the loopback names.
    ///
    /// # Errors
    /// When `host` is not a valid host name or address, or the cryptographic library fails.
    pub fn issue_https(&self, host: &str, validity: Validity) -> Result<IssuedCertificate, PkiError> {
        self.issue(&Holder::https(host), validity)
    }

    /// Issues a certificate with a new key.
    ///
    /// # Errors
    /// As [`certify`](Authority::certify).
    pub fn issue(&self, holder: &Holder, validity: Validity) -> Result<IssuedCertificate, PkiError> {
        let key = PrivateKey::generate(self.algorithm())?;
        let certificate_pem = self.certify(holder, key.public(), validity)?;
        Ok(IssuedCertificate { certificate_pem, key_pem: key.pem().to_owned() })
    }

    /// Issues a certificate in PEM for a key whose private half is held elsewhere. An issuer
    /// appends its own certificate. An issuer expires with its authority, and the certificates that
    /// it issues expire no later than it does.
    ///
    /// # Errors
    /// When a name of the holder is not valid, or the cryptographic library fails.
    pub fn certify(&self, holder: &Holder, key: &PublicKey, validity: Validity) -> Result<String, PkiError> {
        self.certify_as_of(holder, key, validity, SystemTime::now())
    }

    /// Like [`certify`](Authority::certify), for the key of `old`. The new certificate keeps the time
    /// of issue, so that a renewal does not undo a revocation.
    ///
    /// # Errors
    /// The same as for `certify`.
    pub fn renew(&self, holder: &Holder, old: &Certificate, validity: Validity) -> Result<String, PkiError> {
        self.certify_as_of(holder, old.key(), validity, issue_time::of(&old.parsed()))
    }

    fn certify_as_of(
        &self,
        holder: &Holder,
        key: &PublicKey,
        mut validity: Validity,
        issued: SystemTime,
    ) -> Result<String, PkiError> {
        use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
        let (own_expiry, is_issuer) =
            (self.certificate.validity().until, self.certificate.holder() == Some(Holder::Issuer));
        if is_issuer {
            validity.until = validity.until.min(own_expiry);
        }
        let of_identity = |identity: Identity, usages| {
            let uri = identity.to_string();
            let name = SanType::URI(uri.clone().try_into().map_err(PkiError::Issue)?);
            Ok::<_, PkiError>(leaf_params(&uri, vec![name], usages, validity))
        };
        let cluster = self.cluster.clone();
        let mut params = match holder {
            Holder::Node(id) => of_identity(Identity::node(cluster, *id), vec![ServerAuth, ClientAuth])?,
            Holder::Client(name) => of_identity(Identity::client(cluster, name)?, vec![ClientAuth])?,
            Holder::Https(hosts) => {
                let names = hosts.iter().map(|host| host_name(host)).collect::<Result<_, _>>()?;
                leaf_params(hosts.first().map_or("", String::as_str), names, vec![ServerAuth], validity)
            }
            Holder::Issuer => {
                signer_params(ISSUER_COMMON_NAME, &cluster, 0, Validity { until: own_expiry, ..validity })
            }
        };
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(issue_time::serial_number(issued).into());
        let certificate = params.signed_by(key, &self.issuer).map_err(PkiError::Issue)?.pem();
        Ok(if is_issuer { certificate + &self.certificate.pem() } else { certificate })
    }

    /// Signs an order to a node (`crates/protocol/proto/admin.proto`).
    ///
    /// # Errors
    /// When the cryptographic library fails.
    pub fn sign_order(&self, order: &[u8]) -> Result<Vec<u8>, PkiError> {
        self.issuer.key().sign(&[ORDER_CONTEXT, order].concat()).map_err(PkiError::Issue)
    }
}

fn host_name(host: &str) -> Result<SanType, PkiError> {
    // An IPv6 address may have brackets, as in a URL.
    Ok(match host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        Ok(address) => SanType::IpAddress(address),
        Err(_) => SanType::DnsName(host.try_into().map_err(PkiError::Issue)?),
    })
}

/// Returns the parameters of a leaf certificate. Programs read the alternative names; `subject` is
/// only for display.
fn leaf_params(
    subject: &str,
    names: Vec<SanType>,
    usages: Vec<ExtendedKeyUsagePurpose>,
    validity: Validity,
) -> CertificateParams {
    // A common name has at most 64 characters.
    let mut params = params(&subject.chars().take(64).collect::<String>(), validity);
    params.subject_alt_names = names;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = usages;
    params
}

fn signer_params(common_name: &str, cluster: &ClusterId, issuers_below: u8, validity: Validity) -> CertificateParams {
    let mut params = params(common_name, validity);
    params.distinguished_name.push(DnType::OrganizationName, cluster.as_str());
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(issuers_below));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn params(common_name: &str, validity: Validity) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    // The default is a hash of the key, and a key may be certified twice.
    params.serial_number = Some(rand::random::<[u8; 16]>().to_vec().into());
    params.not_before = OffsetDateTime::from(validity.from);
    params.not_after = OffsetDateTime::from(validity.until);
    params
}

pub(crate) const AUTHORITY_COMMON_NAME: &str = "raftkv authority";
pub(crate) const ISSUER_COMMON_NAME: &str = "raftkv issuer";
/// A prefix that prevents the signature of an order from being accepted as the signature of a
/// certificate.
pub(crate) const ORDER_CONTEXT: &[u8] = b"raftkv order 1\n";

fn authority_cluster(certificate: &Certificate, key: &PrivateKey) -> Result<ClusterId, PkiError> {
    let certificate = certificate.parsed();
    if !certificate.is_ca() {
        return Err(PkiError::AuthorityCertificate);
    }
    if certificate.public_key().subject_public_key.data.as_ref() != key.der_bytes() {
        return Err(PkiError::AuthorityKeyMismatch);
    }
    let cluster = certificate.subject().iter_organization().next().and_then(|name| name.as_str().ok());
    Ok(ClusterId::new(cluster.ok_or(PkiError::AuthorityCertificate)?)?)
}

/// Why a certificate could not be issued, or an authority could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// The authority's key is not a private key in PEM.
    #[error("the authority's key is not a PKCS#8 private key in PEM; if it is encrypted, decrypt it first")]
    AuthorityKey,
    /// The authority's certificate is not a raftkv CA certificate in PEM.
    #[error("the authority's certificate is not a raftkv certificate authority in PEM")]
    AuthorityCertificate,
    /// The key and the certificate do not belong together.
    #[error(
        "the authority's key does not belong to its certificate: use the key and the certificate that were created together"
    )]
    AuthorityKeyMismatch,
    /// A name is not a valid identity.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The cryptographic library failed.
    #[error("the certificate could not be created: {0}")]
    Issue(#[source] rcgen::Error),
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::KeyPair;
    use x509_parser::prelude::{FromDer, X509Certificate};

    #[test]
    fn an_authority_survives_being_written_and_loaded() {
        let made = Authority::create(&ClusterId::new("a".repeat(63)).unwrap(), Algorithm::default()).unwrap();
        let loaded = Authority::load(made.certificate_pem(), &made.key_pem()).unwrap();
        assert_eq!(loaded.cluster(), made.cluster());
        let issued = loaded.issue_node(NodeId(7), Validity::lasting(LEAF_VALIDITY)).unwrap();
        let (_, pem) = x509_parser::pem::parse_x509_pem(issued.certificate_pem.as_bytes()).unwrap();
        let identity = Identity::from_certificate(&pem.contents).unwrap();
        assert_eq!(identity, Identity::node(made.cluster().clone(), NodeId(7)));
    }

    #[test]
    fn key_of_another_authority_is_refused() {
        let one = Authority::create(&ClusterId::new("one").unwrap(), Algorithm::default()).unwrap();
        let other = Authority::create(&ClusterId::new("one").unwrap(), Algorithm::default()).unwrap();
        assert!(matches!(
            Authority::load(one.certificate_pem(), &other.key_pem()),
            Err(PkiError::AuthorityKeyMismatch)
        ));
    }

    #[test]
    fn a_leaf_certificate_is_not_an_authority() {
        let authority = Authority::create(&ClusterId::new("one").unwrap(), Algorithm::default()).unwrap();
        let leaf = authority.issue_client("admin", Validity::lasting(LEAF_VALIDITY)).unwrap();
        assert!(matches!(Authority::load(&leaf.certificate_pem, &leaf.key_pem), Err(PkiError::AuthorityCertificate)));
    }

    #[test]
    fn a_certificate_for_https_has_hosts_and_no_identity() {
        let authority = Authority::create(&ClusterId::new("one").unwrap(), Algorithm::default()).unwrap();
        let issued = authority.issue_https("kv1.example", Validity::lasting(DAY)).unwrap();
        let (_, pem) = x509_parser::pem::parse_x509_pem(issued.certificate_pem.as_bytes()).unwrap();
        assert_eq!(Identity::from_certificate(&pem.contents), Err(IdentityError::Missing));
        let (_, certificate) = X509Certificate::from_der(&pem.contents).unwrap();
        let names = &certificate.subject_alternative_name().unwrap().unwrap().value.general_names;
        let shown: Vec<String> = names.iter().map(ToString::to_string).collect();
        assert_eq!(shown.len(), 4, "{shown:?}");
        assert!(shown[0].contains("kv1.example"), "{shown:?}");
        for host in ["10.0.0.1", "[2001:db8::1]", "::1"] {
            assert!(authority.issue_https(host, Validity::lasting(DAY)).is_ok(), "{host}");
        }
    }

    #[test]
    fn two_identities_in_one_certificate_are_refused() {
        let mut params = params("two", Validity::lasting(DAY));
        let uri = |text: &str| SanType::URI(text.to_owned().try_into().unwrap());
        params.subject_alt_names = vec![uri("raftkv://a/node/1"), uri("raftkv://a/node/2")];
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        assert_eq!(Identity::from_certificate(certificate.der()), Err(IdentityError::Several));
    }
}
