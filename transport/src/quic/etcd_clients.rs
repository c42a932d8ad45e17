//! Verifies two kinds of client certificates that etcd accepts and `webpki` refuses.
//!
//! **X.509 version 1.** Before version 3.2, `openssl x509 -req` wrote such a certificate unless it
//! was given extensions. The certificate has no extensions, so only its issuer, its signature and
//! its validity remain to be checked. Intermediate CAs are not followed, because that would repeat
//! `webpki`'s path validation here. `webpki` still verifies all signatures.
//!
//! **A certificate that is itself among the additional CAs**, usually a self-signed certificate from
//! `openssl req -x509`. Unless it is marked as a CA, it admits only its own holder.
//!
//! The additional CAs name a user only through a common name, as in etcd. They cannot issue an
//! identity in this cluster, because whoever requests a certificate can often choose its URIs.

use pki::{ClusterId, Identity, may_sign, provider};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme};
use std::sync::Arc;
use webpki::RawPublicKeyEntity;
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(
        "the client's certificate is of X.509 version 1; give the client a certificate of version 3, or set \
         api.allow_x509_v1"
    )]
    NotAllowed,
    #[error(
        "the client's certificate is of X.509 version 1, and no CA without name constraints in tls.api_client_ca has \
         signed it directly; add the certificate of its issuer to that file"
    )]
    UnknownIssuer,
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        CertificateError::Other(OtherError(Arc::new(refusal))).into()
    }
}

/// Verifies these two kinds of certificates, and passes all others to another verifier.
#[derive(Debug)]
pub(super) struct EtcdClientVerifier {
    others: Arc<dyn ClientCertVerifier>,
    /// The verifier for the identities of the cluster.
    own: (ClusterId, Arc<dyn ClientCertVerifier>),
    /// The additional CAs.
    authorities: Vec<CertificateDer<'static>>,
    allows_version_one: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl EtcdClientVerifier {
    pub(super) fn new(
        others: Arc<dyn ClientCertVerifier>,
        own: (ClusterId, Arc<dyn ClientCertVerifier>),
        authorities: Vec<CertificateDer<'static>>,
        allows_version_one: bool,
    ) -> EtcdClientVerifier {
        let algorithms = provider().signature_verification_algorithms;
        EtcdClientVerifier { others, own, authorities, allows_version_one, algorithms }
    }

    /// Returns the certificate if it is one of the additional CAs, and may authenticate a client.
    fn as_authority<'a>(&self, der: &'a [u8]) -> Option<X509Certificate<'a>> {
        self.authorities.iter().find(|authority| authority.as_ref() == der)?;
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let usage = certificate.extended_key_usage().ok()?;
        let is_for_clients = usage.is_none_or(|usage| usage.value.client_auth || usage.value.any);
        is_for_clients.then_some(certificate)
    }

    fn has_issued(&self, authority: &[u8], certificate: &X509Certificate<'_>) -> bool {
        let (true, Ok((_, authority))) = (may_sign(authority), X509Certificate::from_der(authority)) else {
            return false;
        };
        let (signed, signature) = (certificate.tbs_certificate.as_ref(), &certificate.signature_value.data);
        authority.subject().as_raw() == certificate.issuer().as_raw()
            && matches!(authority.name_constraints(), Ok(None))
            && has_signed(&authority, self.algorithms.all, signed, signature)
    }
}

impl ClientCertVerifier for EtcdClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.others.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.others.root_hint_subjects()
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.others.supported_verify_schemes()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let (cluster, own) = &self.own;
        if Identity::from_certificate(end_entity).is_ok_and(|identity| identity.cluster == *cluster) {
            return own.verify_client_cert(end_entity, intermediates, now);
        }
        let certificate = match parse_version_one(end_entity) {
            Some(_) if !self.allows_version_one => return Err(Refusal::NotAllowed.into()),
            Some(certificate) if self.authorities.iter().any(|ca| self.has_issued(ca, &certificate)) => certificate,
            Some(_) => return Err(Refusal::UnknownIssuer.into()),
            None => match self.as_authority(end_entity) {
                Some(certificate) => certificate,
                None => return self.others.verify_client_cert(end_entity, intermediates, now),
            },
        };
        let (now, validity) = (i128::from(now.as_secs()), certificate.validity());
        if now < validity.not_before.timestamp().into() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > validity.not_after.timestamp().into() {
            return Err(CertificateError::Expired.into());
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = parse_version_one(certificate) else {
            return self.others.verify_tls12_signature(message, certificate, signed);
        };
        let mut schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let is_valid = schemes.any(|(_, algorithms)| has_signed(&certificate, algorithms, message, signed.signature()));
        is_valid.then(HandshakeSignatureValid::assertion).ok_or(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = parse_version_one(certificate) else {
            return self.others.verify_tls13_signature(message, certificate, signed);
        };
        verify_tls13_signature_with_raw_key(message, &certificate.public_key().raw.into(), signed, &self.algorithms)
    }
}

/// Returns the certificate if it is a well-formed certificate of version 1.
fn parse_version_one(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, certificate) = X509Certificate::from_der(der).ok()?;
    let is_version_one = certificate.version() == X509Version::V1 && certificate.extensions().is_empty();
    (is_version_one && rest.is_empty()).then_some(certificate)
}

/// Whether the key of `signer` has signed the message with one of these algorithms.
fn has_signed(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
        algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
    })
}
