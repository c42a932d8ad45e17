//! Private and public keys of certificates.

use crate::authority::PkiError;
use crate::crypto::provider;
use aws_lc_rs::digest::{SHA256, digest};
use rcgen::{KeyPair, PublicKeyData, SignatureAlgorithm, SigningKey, SubjectPublicKeyInfo};
use rustls::SignatureScheme;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use std::fmt;
use std::str::FromStr;
use x509_parser::prelude::FromDer;

/// The algorithm of new keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Algorithm {
    /// ECDSA on the curve P-256, which every TLS library supports.
    #[default]
    EcdsaP256,
    /// ML-DSA-65 (FIPS 204), which withstands quantum computers.
    MlDsa65,
}

impl fmt::Display for Algorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Algorithm::EcdsaP256 => "ecdsa-p256",
            Algorithm::MlDsa65 => "ml-dsa-65",
        })
    }
}

impl FromStr for Algorithm {
    type Err = String;

    fn from_str(name: &str) -> Result<Algorithm, String> {
        let mut known = [Algorithm::EcdsaP256, Algorithm::MlDsa65].into_iter();
        known
            .find(|known| known.to_string().eq_ignore_ascii_case(name))
            .ok_or_else(|| "the supported algorithms are ecdsa-p256 and ml-dsa-65".to_owned())
    }
}

/// A public key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicKey {
    algorithm: &'static SignatureAlgorithm,
    raw: Vec<u8>,
}

impl PublicKey {
    /// Reads a SubjectPublicKeyInfo (RFC 5280 §4.1).
    ///
    /// # Errors
    /// When the key is malformed or uses an unknown algorithm.
    pub fn from_der(der: &[u8]) -> Result<PublicKey, PkiError> {
        if let Ok(key) = SubjectPublicKeyInfo::from_der(der) {
            return Ok(PublicKey::of(&key));
        }
        // rcgen writes ML-DSA keys, but does not read them.
        let raw = x509_parser::x509::SubjectPublicKeyInfo::from_der(der).ok();
        let raw = raw.map(|(_, key)| key.subject_public_key.data.to_vec());
        raw.map(|raw| PublicKey { algorithm: &rcgen::PKCS_ML_DSA_65, raw })
            .filter(|key| key.to_der() == der)
            .ok_or(PkiError::Issue(rcgen::Error::UnsupportedSignatureAlgorithm))
    }

    /// Returns the key as a SubjectPublicKeyInfo.
    #[must_use]
    pub fn to_der(&self) -> Vec<u8> {
        self.subject_public_key_info()
    }

    /// Returns the SHA-256 of its SubjectPublicKeyInfo.
    #[must_use]
    pub fn sha256(&self) -> Vec<u8> {
        digest(&SHA256, &self.to_der()).as_ref().to_vec()
    }

    /// Returns the key's algorithm, or `None` if raftkv does not generate keys with that algorithm.
    #[must_use]
    pub fn kind(&self) -> Option<Algorithm> {
        if self.algorithm == &rcgen::PKCS_ML_DSA_65 {
            return Some(Algorithm::MlDsa65);
        }
        (self.algorithm == &rcgen::PKCS_ECDSA_P256_SHA256).then_some(Algorithm::EcdsaP256)
    }

    pub(crate) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        let algorithms = provider().signature_verification_algorithms.all;
        algorithms.iter().any(|algorithm| algorithm.verify_signature(&self.raw, message, signature).is_ok())
    }

    fn of(key: &impl PublicKeyData) -> PublicKey {
        PublicKey { algorithm: key.algorithm(), raw: key.der_bytes().to_vec() }
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.raw
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

/// A private key.
pub struct PrivateKey {
    pem: String,
    public: PublicKey,
    signer: Signer,
}

enum Signer {
    Rcgen(Box<KeyPair>),
    /// The signer for ML-DSA keys that were loaded from a file.
    Rustls(Box<dyn rustls::sign::Signer>),
}

impl PrivateKey {
    /// Generates a new key.
    ///
    /// # Errors
    /// When the cryptographic library fails.
    pub fn generate(algorithm: Algorithm) -> Result<PrivateKey, PkiError> {
        let algorithm = match algorithm {
            Algorithm::EcdsaP256 => &rcgen::PKCS_ECDSA_P256_SHA256,
            Algorithm::MlDsa65 => &rcgen::PKCS_ML_DSA_65,
        };
        KeyPair::generate_for(algorithm).map(PrivateKey::of).map_err(PkiError::Issue)
    }

    /// Reads the first key of a PEM text, if there is a usable one.
    #[must_use]
    pub fn from_pem(pem: &str) -> Option<PrivateKey> {
        let der = PrivateKeyDer::from_pem_slice(crate::crypto::without_bom(pem.as_bytes())).ok()?;
        if let Ok(pair) = KeyPair::try_from(&der) {
            // rcgen would write every form under the label of PKCS#8.
            let label = if let PrivateKeyDer::Sec1(_) = der {
                "EC "
            } else if let PrivateKeyDer::Pkcs1(_) = der {
                "RSA "
            } else {
                ""
            };
            let pem = crate::certificate::pem(&format!("{label}PRIVATE KEY"), der.secret_der());
            return Some(PrivateKey { pem, ..PrivateKey::of(pair) });
        }
        let pem = crate::certificate::pem("PRIVATE KEY", der.secret_der());
        let key = provider().key_provider.load_private_key(der).ok()?;
        let public = PublicKey::from_der(&key.public_key()?).ok()?;
        let signer = Signer::Rustls(key.choose_scheme(&[SignatureScheme::ML_DSA_65])?);
        Some(PrivateKey { pem, public, signer })
    }

    /// Returns the key in PEM.
    #[must_use]
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns the corresponding public key.
    #[must_use]
    pub fn public(&self) -> &PublicKey {
        &self.public
    }

    fn of(pair: KeyPair) -> PrivateKey {
        PrivateKey { pem: pair.serialize_pem(), public: PublicKey::of(&pair), signer: Signer::Rcgen(Box::new(pair)) }
    }
}

impl PublicKeyData for PrivateKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public.raw
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.public.algorithm
    }
}

impl SigningKey for PrivateKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        match &self.signer {
            Signer::Rcgen(pair) => pair.sign(message),
            Signer::Rustls(signer) => signer.sign(message).map_err(|_| rcgen::Error::RemoteKeyError),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_both_algorithms_sign_after_they_were_stored() {
        for algorithm in [Algorithm::EcdsaP256, Algorithm::MlDsa65] {
            let made = PrivateKey::generate(algorithm).unwrap();
            let signature = PrivateKey::from_pem(made.pem()).unwrap().sign(b"text").unwrap();
            let public = PublicKey::from_der(&made.public().to_der()).unwrap();
            assert_eq!(public.kind(), Some(algorithm));
            assert!(public.has_signed(b"text", &signature));
            assert!(!public.has_signed(b"test", &signature));
            assert!(!PrivateKey::generate(algorithm).unwrap().public().has_signed(b"text", &signature));
        }
    }
}
