//! The credential with which a client has sent a command (`docs/decisions/0048-credentials.md`).
//!
//! The node that accepts a request has verified the credential. The command names it, without any secret, so that
//! the state machine can refuse the command if the credential was revoked earlier in the log.

use super::InvalidCommand;
use super::decode::Reader;
use bytes::{BufMut, Bytes, BytesMut};
use std::num::NonZeroU64;
use xxhash_rust::xxh3::xxh3_64;

const HAS_TOKEN: u8 = 1 << 0;
const HAS_PASSWORD: u8 = 1 << 1;
const HAS_CERTIFICATE: u8 = 1 << 2;
const IS_OWN_CERTIFICATE: u8 = 1 << 3;

/// Everything that a client has presented. A login with a password may need a certificate too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Credential<'a> {
    /// The ID of a bearer token.
    pub token: Option<u64>,
    /// The [`password_id`] of the password with which the user has logged in.
    pub password: Option<NonZeroU64>,
    /// The certificate of the connection.
    pub certificate: Option<Certificate<'a>>,
}

/// The parts of a client certificate that a revocation can refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Certificate<'a> {
    /// The ID of its public key.
    pub id: u64,
    /// When it was issued, in seconds since 1970.
    pub issued: u64,
    /// Whether it has a raftkv identity, unlike a certificate from the CA of an etcd cluster.
    pub is_own: bool,
    /// The name in it, which may be empty.
    pub user: &'a str,
}

/// An encoded [`Credential`], which is cheap to clone. By default it is empty, as for the node's own requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EncodedCredential(Bytes);

/// Identifies the stored hash of a password. Each hash has a random salt, which the ID does not reveal.
#[must_use]
pub fn password_id(hash: &str) -> NonZeroU64 {
    NonZeroU64::new(xxh3_64(hash.as_bytes())).unwrap_or(NonZeroU64::MIN)
}

impl<'a> Credential<'a> {
    /// Encodes the credential.
    #[must_use]
    pub fn encode(&self) -> EncodedCredential {
        if *self == Credential::default() {
            return EncodedCredential::default();
        }
        let mut out = BytesMut::new();
        out.put_u8(
            self.token.map_or(0, |_| HAS_TOKEN)
                | self.password.map_or(0, |_| HAS_PASSWORD)
                | self.certificate.map_or(0, |it| HAS_CERTIFICATE | if it.is_own { IS_OWN_CERTIFICATE } else { 0 }),
        );
        self.token.into_iter().chain(self.password.map(NonZeroU64::get)).for_each(|id| out.put_u64(id));
        if let Some(Certificate { id, issued, user, .. }) = self.certificate {
            out.put_u64(id);
            out.put_u64(issued);
            out.put_slice(user.as_bytes());
        }
        EncodedCredential(out.freeze())
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Credential<'a>, InvalidCommand> {
        let Some((&flags, bytes)) = bytes.split_first() else { return Ok(Credential::default()) };
        let mut reader = Reader { bytes };
        let has = |flag| flags & flag != 0;
        let token = has(HAS_TOKEN).then(|| reader.u64()).transpose()?;
        let password = has(HAS_PASSWORD).then(|| reader.positive("the ID of a password")).transpose()?;
        let certificate = if has(HAS_CERTIFICATE) {
            let id = reader.u64()?;
            let issued = reader.u64()?;
            let user = str::from_utf8(reader.bytes).map_err(|_| InvalidCommand::Name)?;
            Some(Certificate { id, issued, is_own: has(IS_OWN_CERTIFICATE), user })
        } else {
            reader.finish()?;
            None
        };
        Ok(Credential { token, password: password.and_then(NonZeroU64::new), certificate })
    }
}

impl EncodedCredential {
    /// Checks the credential of a request that another member has forwarded.
    ///
    /// # Errors
    /// When the bytes are malformed.
    pub fn from_bytes(bytes: &[u8]) -> Result<EncodedCredential, InvalidCommand> {
        Credential::decode(bytes).map(|credential| credential.encode())
    }

    /// The encoding.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// The parts of the credential.
    #[must_use]
    pub fn parts(&self) -> Credential<'_> {
        Credential::decode(&self.0).expect("these bytes come from `Credential::encode`")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_combination_of_parts_survives_a_round_trip() {
        let certificate = |is_own, user| Some(Certificate { id: 0, issued: 7, is_own, user });
        for token in [None, Some(0), Some(9)] {
            for password in [None, Some(password_id("$hash"))] {
                for certificate in [None, certificate(true, "änn"), certificate(false, "")] {
                    let credential = Credential { token, password, certificate };
                    assert_eq!(credential.encode().parts(), credential);
                }
            }
        }
    }

    #[test]
    fn a_malformed_credential_is_refused() {
        let token = Credential { token: Some(1), ..Credential::default() }.encode();
        let bytes = token.bytes();
        assert_eq!(EncodedCredential::from_bytes(bytes), Ok(token.clone()));
        assert!((1..bytes.len()).all(|length| EncodedCredential::from_bytes(&bytes[..length]).is_err()));
        assert!(EncodedCredential::from_bytes(&[&bytes[..], b"x"].concat()).is_err());
    }
}
