//! The parts of a TLS configuration that check the other side's certificate and choose our own.
//! They read the [`Credentials`] in each handshake, so the credentials can change while a port is
//! open.

use crate::quic::tls::Credentials;
use pki::provider;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, verify_server_cert_signed_by_trust_anchor};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, RootCertStore, SignatureScheme,
};
use std::sync::Arc;

/// Presents our current certificate.
#[derive(Debug)]
pub(crate) struct OwnCertificate(pub(crate) Credentials);

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.current().certificate.clone())
    }
}

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.current().certificate.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Checks a server's certificate. Ignores names.
#[derive(Debug)]
pub(crate) enum ServerVerifier {
    /// The certificate must chain to a trusted CA and be currently valid.
    Valid(Credentials),
    /// The certificate must chain to a trusted CA, but it may have expired.
    ValidOnce(Credentials),
    /// The server only proves that it has the key. The caller checks the chain with
    /// [`verify_server`] before it sends anything sensitive.
    Deferred,
}

/// Checks that a server's certificate chains to one of `roots`, and is valid at this time.
pub(crate) fn verify_server(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &RootCertStore,
    time: UnixTime,
) -> Result<(), Error> {
    let algorithms = provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(leaf)?,
        roots,
        intermediates,
        time,
        algorithms,
    )
}

/// The methods that are the same for both sides.
macro_rules! signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls13RequiredForQuic.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = provider().signature_verification_algorithms;
            rustls::crypto::verify_tls13_signature(message, certificate, signature, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            provider().signature_verification_algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let at =
            |credentials: &Credentials, time| verify_server(leaf, intermediates, &credentials.current().roots, time);
        match self {
            ServerVerifier::Valid(credentials) => at(credentials, now)?,
            ServerVerifier::ValidOnce(credentials) => match at(credentials, now) {
                Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
                    at(credentials, not_after)?;
                }
                verified => verified?,
            },
            ServerVerifier::Deferred => {}
        }
        if let ServerVerifier::Valid(credentials) | ServerVerifier::ValidOnce(credentials) = self {
            let presented: Vec<_> = std::iter::once(leaf).chain(intermediates).collect();
            let revocations = credentials.revocations();
            if revocations.refusal(revocations.chain(&presented).as_ref()).is_some() {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!();
}

/// Checks a client's certificate.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub(crate) credentials: Credentials,
    /// Whether a client must present a certificate. If not, the listener decides what a client
    /// without a certificate may do.
    pub(crate) is_mandatory: bool,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.credentials.current().clients.verify_client_cert(leaf, intermediates, now)
    }

    signature_checks!();
}
