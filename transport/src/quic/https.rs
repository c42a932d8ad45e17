//! TLS for a node's HTTPS port, over TCP.
//!
//! Its clients are programs like `curl`, which compare the host name with the server's certificate.
//! So the port has a certificate of its own ([`Authority::issue_https`](pki::Authority)), with
//! host names and without a raftkv identity. That certificate may also come from a CA other than
//! the cluster's.
//!
//! Clients present the same certificate as on the QUIC client port. The HTTPS port also accepts a
//! certificate with only a common name, as used by programs written for etcd; the QUIC ports do
//! not. Clients without a certificate may connect, because health checks have no certificate; the
//! server decides what such clients may do.

use crate::quic::etcd_clients::EtcdClientVerifier;
use crate::quic::tls::{CredentialPaths, certificates, certified_key, root_store};
use crate::trust::Trust;
use pki::{ClusterId, CredentialsError, Identity, IdentityError, Subject, may_sign, provider};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use rustls::version::{TLS12, TLS13};
use std::path::Path;
use std::sync::Arc;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The ALPN protocols in order of preference: HTTP/2, then HTTP/1.1.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];
/// A common name has at most 64 characters (RFC 5280, `ub-common-name`).
const COMMON_NAME_BYTES_MAX: usize = 256;

/// The older kinds of clients that the HTTPS port accepts. By default it accepts none of them.
#[derive(Debug, Clone, Copy, Default)]
pub struct HttpsOptions {
    /// Whether clients may use TLS 1.2.
    pub tls12: bool,
    /// Whether clients may present an X.509 version 1 certificate that one of the additional CAs has signed directly.
    pub x509_v1: bool,
}

/// Returns the configuration for listening, from the contents of the files at `paths`: `authority` signs the
/// clients' certificates, and `certificate` and `key` are the server's own. It also accepts clients of the
/// authorities in the file `others`, unless their certificate has an identity in `cluster`. The second value
/// repeats its check of clients.
///
/// # Errors
/// When a file cannot be used. Each error names the file and the next step.
pub fn https_config(
    cluster: &ClusterId,
    paths: &CredentialPaths,
    [authority, certificate, key]: [&[u8]; 3],
    others: Option<(&Path, &[u8])>,
    options: HttpsOptions,
) -> Result<(Arc<ServerConfig>, Trust), CredentialsError> {
    let own_roots = root_store(&paths.authority, authority)?;
    let mut roots = own_roots.clone();
    let mut listed = Vec::new();
    if let Some((path, others)) = others {
        // This reports a certificate that cannot be parsed.
        root_store(path, others)?;
        listed = certificates(path, others)?;
        Arc::make_mut(&mut roots).add_parsable_certificates(listed.iter().filter(|it| may_sign(it)).cloned());
    }
    let chain = certificates(&paths.certificate, certificate)?;
    let certified = certified_key(paths, chain, key)?;
    let [own, others] = [own_roots, roots].map(|roots| {
        let builder = WebPkiClientVerifier::builder_with_provider(roots, provider().into());
        builder.allow_unauthenticated().build().expect("the store holds at least one authority")
    });

    let verifier = Arc::new(EtcdClientVerifier::new(others, (cluster.clone(), own), listed, options.x509_v1));
    let versions: &[_] = if options.tls12 { &[&TLS13, &TLS12] } else { &[&TLS13] };
    let mut config = ServerConfig::builder_with_provider(provider().into())
        .with_protocol_versions(versions)
        .expect("the provider has both versions")
        .with_client_cert_verifier(verifier.clone())
        .with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(certified)));
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
    // As on the QUIC ports, the certificate is checked on every connection.
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok((Arc::new(config), Trust::new(verifier)))
}

/// Returns the name of the client that presented these certificates: the name in its identity, or
/// its common name if it has no identity. Returns `None` if there are no certificates, or if they
/// belong to a node or to another cluster.
#[must_use]
pub fn https_client(certificates: Option<&[CertificateDer<'_>]>, cluster: &ClusterId) -> Option<String> {
    let certificate = certificates?.first()?;
    match Identity::from_certificate(certificate) {
        Ok(Identity { cluster: own, subject: Subject::Client(name) }) if own == *cluster => Some(name),
        Err(IdentityError::Missing) => common_name(certificate),
        Ok(_) | Err(_) => None,
    }
}

/// Whether the client presented a certificate that has neither an identity nor a usable common
/// name. etcd admits such a client, but does not treat it as a user.
#[must_use]
pub fn is_unnamed_https_client(certificates: Option<&[CertificateDer<'_>]>) -> bool {
    certificates.and_then(<[_]>::first).is_some_and(|certificate| {
        matches!(Identity::from_certificate(certificate), Err(IdentityError::Missing))
            && common_name(certificate).is_none()
    })
}

/// Returns the certificate's common name. If there are several, returns the last one, as etcd does.
fn common_name(der: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let name = certificate.subject().iter_common_name().last()?.as_str().ok()?;
    (1..=COMMON_NAME_BYTES_MAX).contains(&name.len()).then(|| name.to_owned())
}
