//! Credentials: how a program proves its identity, and how it checks others.
//!
//! Connections use mutual TLS 1.3, and no older version, with the aws-lc-rs provider.
//! X25519MLKEM768 is the preferred key exchange, so that a future quantum computer cannot decrypt
//! traffic recorded today. Classical curves are used only with programs that do not support it.
//!
//! The other side's certificate is checked in two steps. The handshake proves that a certificate
//! chains to the cluster's authority and has not expired. The handshake ignores host names, since
//! certificates have no DNS names. Then [`check_peer`] reads the identity and decides whether this
//! cluster and role are allowed on this connection. The second step is not part of the TLS
//! verifier, because a refusal there is an alert without a message. Closing the connection after
//! the handshake can instead deliver a reason for the other side to print.
//!
//! Session resumption is disabled on both sides, and no tickets are sent. A resumed session would
//! skip the certificate, which must be checked on *every* connection. Without resumption there is
//! no 0-RTT either.
//!
//! A node's credentials also carry its revocation lists ([`Revocations`]). The listening side applies
//! them after the handshake too, and the dialling side applies them before it presents its certificate.

use crate::quic::error::{Refusal, RefusalCode};
use crate::quic::verifier::{ClientVerifier, OwnCertificate, ServerVerifier};
use crate::revocations::Revocations;
use crate::trust::Trust;
use aws_lc_rs::hmac;
use futures_util::future::{BoxFuture, FutureExt, select};
use parking_lot::RwLock;
use pki::{Certificate, ClusterId, CredentialsError, Identity, IdentityError, Role, provider, without_bom};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use raft::NodeId;
use rustls::client::WantsClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ConfigBuilder, RootCertStore};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The name of the enrolment protocol in the ALPN extension.
pub(crate) const ENROLMENT_ALPN: &[u8] = b"raftkv-enrol/1";

/// A protocol, negotiated by TLS. Each has its own port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// Between nodes.
    Peer,
    /// From clients to nodes.
    Client,
}

impl Protocol {
    /// Returns the protocol's name in the ALPN extension.
    #[must_use]
    pub fn alpn(self) -> &'static [u8] {
        match self {
            Protocol::Peer => b"raftkv-peer/1",
            Protocol::Client => b"raftkv-client/1",
        }
    }
}

/// Paths of the three PEM files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CredentialPaths {
    /// The authority's certificate.
    pub authority: PathBuf,
    /// Our certificate.
    pub certificate: PathBuf,
    /// Our private key.
    pub key: PathBuf,
}

/// A program's certificate and key, and the authorities that it trusts. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Credentials {
    /// The current certificate, key and CAs, which all clones share.
    current: Arc<RwLock<Arc<Material>>>,
    identity: Identity,
    endpoints: EndpointSecret,
    /// The files to read again when a handshake fails.
    paths: Option<Arc<CredentialPaths>>,
    accepts_expired: bool,
    /// The user for whom a program that embeds a node sends requests.
    pub(crate) user: Option<&'static str>,
    revocations: Revocations,
    trust: Trust,
}

/// The part of [`Credentials`] that a renewal replaces.
#[derive(Debug)]
pub(crate) struct Material {
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) clients: Arc<dyn ClientCertVerifier>,
    pub(crate) certificate: Arc<CertifiedKey>,
    authorities: Vec<Certificate>,
    expires: UnixTime,
}

/// The secret from which an endpoint derives its keys for stateless resets (RFC 9000 §10.3) and
/// connection IDs. It is derived from the private key, so it survives a restart. A process that was
/// killed and started again can then reset its old connections at once. Otherwise the other sides
/// would wait for the idle timeout.
#[derive(Clone)]
struct EndpointSecret([u8; 32]);

/// The keys of one endpoint.
#[derive(PartialEq, Eq)]
struct EndpointKeys {
    resets: [u8; 32],
    connection_ids: u64,
}

impl EndpointSecret {
    fn derive(private_key: &[u8]) -> EndpointSecret {
        EndpointSecret(hmac_sha256(private_key, b"raftkv stateless reset 1"))
    }

    /// Derives the keys for one protocol. Each protocol has its own port and endpoint, and a reset
    /// token for one endpoint must not work at the other (RFC 9000 §21.11). Connection IDs reveal a
    /// weak hash of their key to everybody, so that key has no other use.
    fn keys(&self, protocol: Protocol) -> EndpointKeys {
        let derive = |purpose: &[u8]| hmac_sha256(&self.0, &[protocol.alpn(), purpose].concat());
        let [a, b, c, d, e, f, g, h, ..] = derive(b" connection ids");
        EndpointKeys {
            resets: derive(b" stateless resets"),
            connection_ids: u64::from_be_bytes([a, b, c, d, e, f, g, h]),
        }
    }
}

fn hmac_sha256(key: &[u8], message: &[u8]) -> [u8; 32] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message);
    tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

impl std::fmt::Debug for EndpointSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EndpointSecret(…)")
    }
}

impl Credentials {
    /// Reads and checks the three files. They are read again when a handshake fails, so a client
    /// picks up renewed files without a restart.
    ///
    /// # Errors
    /// When a file cannot be used. Each error names the file and the next step: see
    /// [`CredentialsError`].
    pub fn load(paths: &CredentialPaths) -> Result<Credentials, CredentialsError> {
        let authority = read(&paths.authority)?;
        let certificate = read(&paths.certificate)?;
        let key = read(&paths.key)?;
        let credentials = Credentials::check(paths, &authority, &certificate, &key)?;
        Ok(Credentials { paths: Some(Arc::new(paths.clone())), ..credentials })
    }

    /// Checks three PEM texts. Errors call them `ca`, `certificate` and `key`.
    ///
    /// # Errors
    /// As [`Credentials::load`], except for reading files.
    pub fn from_pem(authority: &str, certificate: &str, key: &str) -> Result<Credentials, CredentialsError> {
        let names = CredentialPaths { authority: "ca".into(), certificate: "certificate".into(), key: "key".into() };
        Credentials::check(&names, authority.as_bytes(), certificate.as_bytes(), key.as_bytes())
    }

    /// Returns our identity.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns our certificate's expiry time, in seconds since 1970 UTC.
    #[must_use]
    pub fn expires_unix_seconds(&self) -> u64 {
        self.current().expires.as_secs()
    }

    /// Returns the authorities that we trust.
    #[must_use]
    pub fn authorities(&self) -> Vec<Certificate> {
        self.current().authorities.clone()
    }

    /// Uses the certificate, key and authorities of `renewed` for new connections, in all clones.
    /// A node also closes the open connections whose CA it no longer trusts.
    ///
    /// # Panics
    /// If `renewed` has another identity.
    pub fn renew(&self, renewed: &Credentials) {
        assert_eq!(self.identity, renewed.identity, "a renewal keeps the identity");
        let material = renewed.current();
        *self.current.write() = material;
        self.trust.replace(&renewed.trust);
    }

    /// Allows connections to nodes whose certificates have expired. Use this only to renew those
    /// certificates.
    #[must_use]
    pub fn accepting_expired(self) -> Credentials {
        Credentials { accepts_expired: true, ..self }
    }

    /// Lets a client with the certificate of a node act as this user.
    #[doc(hidden)]
    #[must_use]
    pub fn acting_as(self, user: &'static str) -> Credentials {
        Credentials { user: Some(user), ..self }
    }

    /// Refuses the certificates that these lists revoke.
    #[doc(hidden)]
    #[must_use]
    pub fn with_revocations(self, revocations: Revocations) -> Credentials {
        Credentials { revocations, ..self }
    }

    /// Returns the revocation lists that apply to the other side.
    #[doc(hidden)]
    #[must_use]
    pub fn revocations(&self) -> &Revocations {
        &self.revocations
    }

    /// Returns the CAs that the other side's certificate must still lead to.
    #[doc(hidden)]
    #[must_use]
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// Returns a future that ends with a reason as soon as the other node's certificate is listed as revoked, or its
    /// CA is no longer trusted. If that is already the case, the first poll returns the reason.
    pub(crate) fn until_refused(&self, connection: &quinn::Connection) -> BoxFuture<'static, String> {
        let chain = chain_of(connection);
        let listed = self.revocations.until_listed(self.revocations.chain(&chain));
        select(listed, self.trust.until_lost(&chain)).map(|first| first.factor_first().0).boxed()
    }

    pub(crate) fn current(&self) -> Arc<Material> {
        self.current.read().clone()
    }

    /// Reads the files again. Returns whether their contents differ from `used`.
    pub(crate) fn reload(&self, used: &Material) -> bool {
        let loaded = self.paths.as_ref().and_then(|paths| Credentials::load(paths).ok());
        let Some(loaded) = loaded.filter(|loaded| loaded.identity == self.identity) else { return false };
        self.renew(&loaded);
        let loaded = loaded.current();
        loaded.authorities != used.authorities || loaded.certificate.cert != used.certificate.cert
    }

    /// Checks the contents of three files. Errors name `paths`.
    ///
    /// # Errors
    /// As [`Credentials::from_pem`].
    pub fn check(
        paths: &CredentialPaths,
        authority: &[u8],
        certificate: &[u8],
        key: &[u8],
    ) -> Result<Credentials, CredentialsError> {
        let roots = root_store(&paths.authority, authority)?;
        let chain = certificates(&paths.certificate, certificate)?;
        let endpoints = EndpointSecret::derive(private_key(&paths.key, key)?.secret_der());
        let certified = certified_key(paths, chain, key)?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider().into())
            .build()
            .expect("the store holds at least one authority");
        check_chain(paths, &*clients, &certified.cert)?;
        let leaf = &certified.cert[0];
        let identity = Identity::from_certificate(leaf)
            .map_err(|cause| CredentialsError::Identity { path: paths.certificate.clone(), cause })?;
        let expires = expiry(leaf).ok_or_else(|| CredentialsError::Identity {
            path: paths.certificate.clone(),
            cause: IdentityError::Certificate,
        })?;
        let authorities = Certificate::all(&String::from_utf8_lossy(authority));
        let trust = Trust::new(clients.clone());
        let material = Material { roots, clients, certificate: Arc::new(certified), authorities, expires };
        let current = Arc::new(RwLock::new(Arc::new(material)));
        Ok(Credentials {
            current,
            identity,
            endpoints,
            paths: None,
            accepts_expired: false,
            user: None,
            revocations: Revocations::default(),
            trust,
        })
    }

    /// Returns the configuration of an endpoint that, after a restart, resets the connections of
    /// the previous process.
    pub(crate) fn endpoint_config(&self, protocol: Protocol) -> quinn::EndpointConfig {
        let EndpointKeys { resets, connection_ids } = self.endpoints.keys(protocol);
        let mut config = quinn::EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &resets)));
        // An endpoint ignores packets whose connection ID was not generated with its key.
        config.cid_generator(move || Box::new(quinn_proto::HashedConnectionIdGenerator::from_key(connection_ids)));
        config
    }

    /// Returns the configuration for dialling.
    pub(crate) fn client_config(&self, protocol: Protocol) -> Arc<QuicClientConfig> {
        let verifier = if self.accepts_expired { ServerVerifier::ValidOnce } else { ServerVerifier::Valid };
        let config = dialling(verifier(self.clone())).with_client_cert_resolver(Arc::new(OwnCertificate(self.clone())));
        for_quic(config, protocol.alpn())
    }

    /// Returns the configuration for the HTTPS port of a node. Like every HTTPS client, the
    /// configuration compares the host name with the node's certificate. It offers HTTP/2.
    #[must_use]
    pub fn https_client_config(&self) -> Arc<rustls::ClientConfig> {
        let mut config = rustls::ClientConfig::builder_with_provider(provider().into())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the provider has TLS 1.3")
            .with_root_certificates(self.current().roots.clone())
            .with_client_cert_resolver(Arc::new(OwnCertificate(self.clone())));
        config.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new(config)
    }

    /// Returns the configuration for listening.
    pub(crate) fn server_config(&self, protocol: Protocol) -> Arc<QuicServerConfig> {
        // New nodes and clients enrol on the client port and have no certificate yet.
        let verifier = Arc::new(ClientVerifier { credentials: self.clone(), is_mandatory: protocol == Protocol::Peer });
        let mut config = rustls::ServerConfig::builder_with_provider(provider().into())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the provider has TLS 1.3")
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(OwnCertificate(self.clone())));
        config.alpn_protocols = vec![protocol.alpn().to_vec()];
        config.alpn_protocols.extend((protocol == Protocol::Client).then(|| ENROLMENT_ALPN.to_vec()));
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.max_early_data_size = 0;
        Arc::new(QuicServerConfig::try_from(config).expect("the provider has QUIC's initial cipher suite"))
    }
}

/// Returns the configuration for dialling without a certificate.
pub(crate) fn enrolment_config() -> Arc<QuicClientConfig> {
    for_quic(dialling(ServerVerifier::Deferred).with_no_client_auth(), ENROLMENT_ALPN)
}

fn dialling(verifier: ServerVerifier) -> ConfigBuilder<rustls::ClientConfig, WantsClientCert> {
    rustls::ClientConfig::builder_with_provider(provider().into())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
}

fn for_quic(mut config: rustls::ClientConfig, alpn: &[u8]) -> Arc<QuicClientConfig> {
    config.alpn_protocols = vec![alpn.to_vec()];
    config.resumption = rustls::client::Resumption::disabled();
    config.enable_early_data = false;
    config.enable_sni = false;
    Arc::new(QuicClientConfig::try_from(config).expect("the provider has QUIC's initial cipher suite"))
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, CredentialsError> {
    pki::small_file::read(path).map_err(|cause| {
        if cause.kind() == io::ErrorKind::NotFound {
            CredentialsError::Missing { path: path.to_owned() }
        } else {
            CredentialsError::Unreadable { path: path.to_owned(), cause }
        }
    })
}

/// Returns the CA certificates in a PEM file as a root store.
pub(crate) fn root_store(path: &Path, pem: &[u8]) -> Result<Arc<RootCertStore>, CredentialsError> {
    let mut roots = RootCertStore::empty();
    for root in certificates(path, pem)? {
        let malformed =
            |cause: rustls::Error| CredentialsError::Malformed { path: path.to_owned(), detail: cause.to_string() };
        roots.add(root).map_err(malformed)?;
    }
    Ok(Arc::new(roots))
}

fn private_key(path: &Path, pem: &[u8]) -> Result<PrivateKeyDer<'static>, CredentialsError> {
    PrivateKeyDer::from_pem_slice(without_bom(pem))
        .map_err(|_| CredentialsError::NotPem { path: path.to_owned(), expected: "PRIVATE KEY" })
}

/// Combines a certificate with its key, and checks that they belong together.
pub(crate) fn certified_key(
    paths: &CredentialPaths,
    chain: Vec<CertificateDer<'static>>,
    key: &[u8],
) -> Result<CertifiedKey, CredentialsError> {
    let key = private_key(&paths.key, key)?;
    CertifiedKey::from_der(chain, key, &provider()).map_err(|cause| {
        if matches!(cause, rustls::Error::InconsistentKeys(_)) {
            CredentialsError::KeyMismatch { key: paths.key.clone(), certificate: paths.certificate.clone() }
        } else {
            CredentialsError::Malformed { path: paths.key.clone(), detail: cause.to_string() }
        }
    })
}

pub(crate) fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    let not_pem = || CredentialsError::NotPem { path: path.to_owned(), expected: "CERTIFICATE" };
    let chain: Vec<_> =
        CertificateDer::pem_slice_iter(without_bom(pem)).collect::<Result<_, _>>().map_err(|_| not_pem())?;
    if chain.is_empty() { Err(not_pem()) } else { Ok(chain) }
}

// The other side will make the same check, but a local check lets the error name our file.
fn check_chain(
    paths: &CredentialPaths,
    verifier: &dyn ClientCertVerifier,
    chain: &[CertificateDer<'static>],
) -> Result<(), CredentialsError> {
    let path = paths.certificate.clone();
    match verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()) {
        Ok(_) => Ok(()),
        Err(rustls::Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. })) => {
            Err(CredentialsError::Expired { path })
        }
        Err(rustls::Error::InvalidCertificate(
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
        )) => Err(CredentialsError::NotYetValid { path }),
        Err(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
            Err(CredentialsError::OtherAuthority { path, authority: paths.authority.clone() })
        }
        Err(cause) => Err(CredentialsError::Malformed { path, detail: cause.to_string() }),
    }
}

fn expiry(leaf: &CertificateDer<'_>) -> Option<UnixTime> {
    let (_, certificate) = x509_parser::parse_x509_certificate(leaf).ok()?;
    let seconds = u64::try_from(certificate.validity().not_after.timestamp()).ok()?;
    Some(UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds)))
}

/// Returns the identity that the other side has proved.
pub(crate) fn identity_of(connection: &quinn::Connection) -> Result<Identity, IdentityError> {
    Identity::from_certificate(chain_of(connection).first().ok_or(IdentityError::Missing)?)
}

/// Returns the certificates that the other side has presented, beginning with its own.
pub(crate) fn chain_of(connection: &quinn::Connection) -> Vec<CertificateDer<'static>> {
    connection.peer_identity().and_then(|any| any.downcast().ok()).map(|chain| *chain).unwrap_or_default()
}

/// Checks that the other side belongs to this cluster and has one of the roles.
pub(crate) fn check_peer(
    connection: &quinn::Connection,
    cluster: &ClusterId,
    roles: &[Role],
) -> Result<Identity, Refusal> {
    if connection.peer_identity().is_none() {
        return Err(Refusal::new(RefusalCode::NoIdentity, "it presented no certificate"));
    }
    let identity = identity_of(connection).map_err(|cause| Refusal::new(RefusalCode::NoIdentity, cause.to_string()))?;
    if identity.cluster != *cluster {
        let reason = format!("the certificate {identity} belongs to another cluster; this is cluster {cluster}");
        return Err(Refusal::new(RefusalCode::WrongCluster, reason));
    }
    if !roles.contains(&identity.role()) {
        let reason = match identity.role() {
            Role::Client => format!("the client certificate {identity} may not be used on the peer port"),
            Role::Node => {
                format!("the node certificate {identity} may not be used on the client port; use a client certificate")
            }
        };
        return Err(Refusal::new(RefusalCode::WrongRole, reason));
    }
    Ok(identity)
}

/// The parameters that TLS negotiated for one connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Negotiated {
    /// The TLS version. QUIC and our configuration allow only 1.3.
    pub tls_version: &'static str,
    /// The key exchange.
    pub key_exchange: rustls::NamedGroup,
    /// The protocol from the ALPN extension.
    pub alpn: Vec<u8>,
    /// The other side's identity.
    pub peer: Identity,
}

pub(crate) fn handshake_data(connection: &quinn::Connection) -> Box<quinn::crypto::rustls::HandshakeData> {
    connection
        .handshake_data()
        .and_then(|any| any.downcast::<quinn::crypto::rustls::HandshakeData>().ok())
        .expect("a connection that is through its handshake has handshake data, and rustls made it")
}

pub(crate) fn negotiated(connection: &quinn::Connection, peer: &Identity) -> Negotiated {
    let data = handshake_data(connection);
    Negotiated {
        tls_version: "TLS 1.3",
        key_exchange: data.negotiated_key_exchange_group,
        alpn: data.protocol.unwrap_or_default(),
        peer: peer.clone(),
    }
}

/// Returns whether the identity is that of the node that was dialled.
pub(crate) fn is_node(identity: &Identity, wanted: NodeId) -> bool {
    identity.node_id() == Some(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_port_has_its_own_keys_and_keeps_them_over_restarts() {
        let secret = EndpointSecret::derive(b"a private key");
        let (peer, client) = (secret.keys(Protocol::Peer), secret.keys(Protocol::Client));
        assert!(peer.resets != client.resets, "a reset of one port would be taken at the other");
        assert!(peer.connection_ids != client.connection_ids);
        assert!(peer == EndpointSecret::derive(b"a private key").keys(Protocol::Peer));
        assert!(peer != EndpointSecret::derive(b"another").keys(Protocol::Peer));
    }
}
