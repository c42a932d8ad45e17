//! ML-DSA-44 keys, and their names in signed notes (c2sp.org/tlog-cosignature).

use crate::text;
use crate::tree::sha256;
use aws_lc_rs::signature::{KeyPair, ML_DSA_44, ML_DSA_44_SIGNING, PqdsaKeyPair, UnparsedPublicKey};
use bytes::Bytes;

/// The length of the secret seed from which a key is derived.
pub const SEED_BYTES: usize = 32;
/// The length of a public key.
pub const PUBLIC_KEY_BYTES: usize = 1312;

/// The start of a cluster's origin line, and of the names of its keys.
pub(crate) const ORIGIN_PREFIX: &str = "raftkv/";
/// The signature type that C2SP assigns to ML-DSA-44 cosignatures.
const SIGNATURE_TYPE: u8 = 6;

/// A node's key for votes, checkpoints and endorsements. Each kind of message has its own prefix.
#[derive(Debug)]
pub struct SigningKey(PqdsaKeyPair);

impl SigningKey {
    /// Derives the key from a secret seed, which must be random.
    #[must_use]
    pub fn from_seed(seed: &[u8; SEED_BYTES]) -> SigningKey {
        SigningKey(PqdsaKeyPair::from_seed(&ML_DSA_44_SIGNING, seed).expect("every seed of this length gives a key"))
    }

    /// Returns the public key.
    #[must_use]
    pub fn public_key(&self) -> Bytes {
        Bytes::copy_from_slice(self.0.public_key().as_ref())
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Bytes {
        let mut signature = vec![0; ML_DSA_44_SIGNING.signature_len()];
        self.0.sign(message, &mut signature).expect("the buffer has the length of a signature");
        signature.into()
    }
}

pub(crate) fn is_signed(public_key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ML_DSA_44, public_key).verify(message, signature).is_ok()
}

pub(crate) fn key_name(cluster: &str, node: u64) -> String {
    format!("{ORIGIN_PREFIX}{cluster}/node/{node}")
}

pub(crate) fn key_id(name: &str, public_key: &[u8]) -> [u8; 4] {
    let [a, b, c, d, ..] = sha256(&[name.as_bytes(), &[b'\n', SIGNATURE_TYPE], public_key]);
    [a, b, c, d]
}

/// Formats a key as a verifier key (c2sp.org/signed-note), or as the name alone if the public key
/// is empty.
pub(crate) fn key_line(name: &str, public_key: &[u8]) -> String {
    if public_key.is_empty() {
        return name.to_owned();
    }
    let id = u32::from_be_bytes(key_id(name, public_key));
    format!("{name}+{id:08x}+{}", text::base64([&[SIGNATURE_TYPE], public_key].concat()))
}

/// Parses the node ID and the public key from the output of `key_line`.
pub(crate) fn parse_key_line(cluster: &str, line: &str) -> Option<(u64, Bytes)> {
    let mut parts = line.splitn(3, '+');
    let node = text::number(parts.next()?.rsplit_once('/')?.1)?;
    let public_key = match parts.nth(1) {
        Some(encoded) => Bytes::copy_from_slice(text::bytes(encoded)?.get(1..)?),
        None => Bytes::new(),
    };
    (key_line(&key_name(cluster, node), &public_key) == line).then_some((node, public_key))
}
