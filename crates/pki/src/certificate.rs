//! Reads the contents of a certificate. The verifiers in `raftkv-transport` decide whether a
//! connection may rely on the certificate.

use crate::authority::{AUTHORITY_COMMON_NAME, BACKDATED_BY, Holder, ISSUER_COMMON_NAME, ORDER_CONTEXT, Validity};
use crate::crypto::without_bom;
use crate::identity::{Identity, Subject};
use crate::key::PublicKey;
use pem::{EncodeConfig, LineEnding, Pem};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::net::IpAddr;
use std::time::{Duration, UNIX_EPOCH};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

/// Whether a certificate in DER may sign other certificates. `webpki` assumes that of every trusted
/// certificate. As in etcd, a certificate of version 1 may sign, because it cannot say otherwise.
#[must_use]
pub fn may_sign(der: &[u8]) -> bool {
    X509Certificate::from_der(der).is_ok_and(|(_, certificate)| {
        let is_usage_allowed =
            certificate.key_usage().is_ok_and(|usage| usage.is_none_or(|it| it.value.key_cert_sign()));
        is_usage_allowed && (certificate.is_ca() || certificate.version() == X509Version::V1)
    })
}

/// A well-formed certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    der: CertificateDer<'static>,
    key: PublicKey,
}

impl Certificate {
    /// Returns the readable certificates of a PEM text, in order.
    #[must_use]
    pub fn all(pem: &str) -> Vec<Certificate> {
        let read = |der: CertificateDer<'static>| {
            let key = PublicKey::from_der(X509Certificate::from_der(&der).ok()?.1.public_key().raw).ok()?;
            Some(Certificate { der, key })
        };
        CertificateDer::pem_slice_iter(without_bom(pem.as_bytes())).map_while(Result::ok).filter_map(read).collect()
    }

    /// Returns the first readable certificate of a PEM text.
    #[must_use]
    pub fn first(pem: &str) -> Option<Certificate> {
        Certificate::all(pem).into_iter().next()
    }

    /// Returns the certificate in PEM.
    #[must_use]
    pub fn pem(&self) -> String {
        pem("CERTIFICATE", &self.der)
    }

    /// Returns the certificate's public key.
    #[must_use]
    pub fn key(&self) -> &PublicKey {
        &self.key
    }

    /// Returns the certificate's validity period.
    #[must_use]
    pub fn validity(&self) -> Validity {
        let time = |time: ASN1Time| UNIX_EPOCH + Duration::from_secs(time.timestamp().try_into().unwrap_or(0));
        let parsed = self.parsed();
        Validity { from: time(parsed.validity().not_before), until: time(parsed.validity().not_after) }
    }

    /// Returns the time from the certificate's issuance to its expiry, as in [`Validity::lasting`].
    #[must_use]
    pub fn lifetime(&self) -> Duration {
        let Validity { from, until } = self.validity();
        let whole = until.duration_since(from).unwrap_or_default();
        // Other tools do not backdate.
        if whole > BACKDATED_BY { whole - BACKDATED_BY } else { whole }
    }

    /// Returns its identity, if it has one.
    #[must_use]
    pub fn identity(&self) -> Option<Identity> {
        Identity::from_certificate(&self.der).ok()
    }

    /// Returns the certificate's holder, if raftkv issues certificates of this kind.
    #[must_use]
    pub fn holder(&self) -> Option<Holder> {
        let parsed = self.parsed();
        match self.identity().map(|identity| identity.subject) {
            Some(Subject::Node(id)) => Some(Holder::Node(id)),
            Some(Subject::Client(name)) => Some(Holder::Client(name)),
            None if parsed.is_ca() => (!self.is_signed_by(self)).then_some(Holder::Issuer),
            None => {
                let names = parsed.subject_alternative_name().ok()??;
                let hosts: Vec<String> = names.value.general_names.iter().filter_map(host_of).collect();
                (!hosts.is_empty()).then_some(Holder::Https(hosts))
            }
        }
    }

    /// Returns the cluster of the authority or issuer that the certificate names as its signer.
    #[must_use]
    pub fn signer_cluster(&self) -> Option<String> {
        self.parsed().issuer().iter_organization().next()?.as_str().ok().map(str::to_owned)
    }

    /// Returns whether the signer is not an authority or issuer of raftkv, judged by its name. Use this only to
    /// choose advice or a way of renewal, never to decide on trust.
    #[must_use]
    pub fn is_from_outside_ca(&self) -> bool {
        let parsed = self.parsed();
        let mut names = parsed.issuer().iter_common_name().filter_map(|name| name.as_str().ok());
        !names.any(|name| [AUTHORITY_COMMON_NAME, ISSUER_COMMON_NAME].contains(&name))
    }

    /// Returns whether this is an authority that may have issuers below it.
    #[must_use]
    pub fn allows_issuers(&self) -> bool {
        let parsed = self.parsed();
        let constraints = parsed.basic_constraints().ok().flatten();
        constraints.is_some_and(|constraints| constraints.value.ca && constraints.value.path_len_constraint != Some(0))
    }

    /// Returns whether the key of `signer` has signed this certificate.
    #[must_use]
    pub fn is_signed_by(&self, signer: &Certificate) -> bool {
        let parsed = self.parsed();
        signer.key.has_signed(parsed.tbs_certificate.as_ref(), &parsed.signature_value.data)
    }

    /// Checks a signature from [`Authority::sign_order`](crate::Authority::sign_order).
    #[must_use]
    pub fn has_signed_order(&self, order: &[u8], signature: &[u8]) -> bool {
        self.key.has_signed(&[ORDER_CONTEXT, order].concat(), signature)
    }

    /// The certificate in its DER encoding.
    #[must_use]
    pub fn der(&self) -> &CertificateDer<'static> {
        &self.der
    }

    pub(crate) fn parsed(&self) -> X509Certificate<'_> {
        X509Certificate::from_der(&self.der).expect("it was parsed when it was read").1
    }
}

pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

fn host_of(name: &GeneralName<'_>) -> Option<String> {
    if let GeneralName::DNSName(name) = name {
        return Some((*name).to_owned());
    }
    let GeneralName::IPAddress(bytes) = name else { return None };
    let address = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
    Some(address.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok()?.to_string())
}
