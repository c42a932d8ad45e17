//! Checkpoints (c2sp.org/tlog-checkpoint) with ML-DSA-44 cosignatures (c2sp.org/tlog-cosignature).

use crate::key::{ORIGIN_PREFIX, SigningKey, is_signed, key_id, key_name};
use crate::text::{self, Lines};
use crate::tree::Hash;
use crate::{MemberKey, ProofError, Trust};
use bytes::Bytes;
use std::fmt;
use std::str::FromStr;

const LABEL: &[u8; 12] = b"subtree/v1\n\0";
const SIGNATURE_PREFIX: &str = "\u{2014} ";

/// The size and root of a cluster's tree, with signatures.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// The cluster's name.
    pub cluster: String,
    /// The number of leaves.
    pub size: u64,
    /// The root hash.
    pub root: Hash,
    /// The signatures of the voters, and possibly of other signers.
    pub signatures: Vec<Cosignature>,
}

/// One signature line.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Cosignature {
    /// The name of the key.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The key ID (4 bytes), the timestamp (8 bytes) and the signature.
    #[prost(bytes = "bytes", tag = "2")]
    pub bytes: Bytes,
}

/// A voter whose signature is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Signer {
    /// The voter.
    pub node: u64,
    /// The voter's clock in seconds since the Unix epoch, if the voter had not signed a larger tree
    /// by then.
    pub time: Option<u64>,
}

impl Checkpoint {
    /// The size and the root.
    #[must_use]
    pub fn tree(&self) -> (u64, &Hash) {
        (self.size, &self.root)
    }

    /// Returns a voter's signature for this tree.
    #[must_use]
    pub fn cosign(&self, signer: Signer, key: &SigningKey) -> Cosignature {
        let (name, time) = (key_name(&self.cluster, signer.node), signer.time.unwrap_or(0).to_be_bytes());
        let signature = key.sign(&self.message(&name, time));
        Cosignature { bytes: [&key_id(&name, &key.public_key())[..], &time, &signature].concat().into(), name }
    }

    /// Verifies one signature. Returns `None` if it was not made with this voter's key.
    pub fn verify_one(&self, signature: &Cosignature, voter: &MemberKey) -> Result<Option<Signer>, ProofError> {
        let name = key_name(&self.cluster, voter.node);
        if signature.name != name {
            return Ok(None);
        }
        let Some(rest) = signature.bytes.strip_prefix(&key_id(&name, &voter.key)) else { return Ok(None) };
        let is_valid = |(time, bytes): &(&[u8; 8], &[u8])| is_signed(&voter.key, &self.message(&name, **time), bytes);
        let (time, _) =
            rest.split_first_chunk().filter(is_valid).ok_or(ProofError::BadSignature { node: voter.node })?;
        Ok(Some(Signer { node: voter.node, time: Some(u64::from_be_bytes(*time)).filter(|time| *time > 0) }))
    }

    /// Verifies that a majority of the voters at this point in the log has signed. Other signatures
    /// are ignored, as the signed note format requires.
    pub fn verify(&self, trust: &Trust) -> Result<Vec<Signer>, ProofError> {
        trust.check_cluster(&self.cluster)?;
        let (set, _) = trust.sets_at(self.size);
        let (mut signers, mut unknown) = (Vec::<Signer>::new(), None);
        for signature in &self.signatures {
            match set.voters.iter().find_map(|voter| self.verify_one(signature, voter).transpose()).transpose()? {
                Some(Signer { node, .. }) if signers.iter().any(|signer| signer.node == node) => {
                    return Err(ProofError::RepeatedSignature { node });
                }
                Some(signer) => signers.push(signer),
                None => unknown = Some(&signature.name),
            }
        }
        match unknown {
            _ if signers.len() >= set.majority() => Ok(signers),
            Some(signer) => Err(ProofError::UnknownMembership { signer: signer.clone() }),
            None => Err(ProofError::TooFewSignatures { found: signers.len(), needed: set.majority() }),
        }
    }

    pub(crate) fn parse(lines: &mut Lines<'_>) -> Result<Checkpoint, ProofError> {
        let cluster = lines.take("`raftkv/CLUSTER`", |line| line.strip_prefix(ORIGIN_PREFIX))?.to_owned();
        let size = lines.take("the size of the tree", text::number)?;
        let root = lines.take("the root of the tree", text::hash)?;
        let mut signatures = Vec::new();
        while lines.peek().is_some() {
            signatures.push(lines.take("a signature", |line| {
                let (name, bytes) = line.strip_prefix(SIGNATURE_PREFIX)?.split_once(' ')?;
                Some(Cosignature { name: name.to_owned(), bytes: text::bytes(bytes)?.into() })
            })?);
        }
        Ok(Checkpoint { cluster, size, root, signatures })
    }

    /// Returns the `cosigned_message` of the subtree that starts at leaf 0.
    fn message(&self, name: &str, time: [u8; 8]) -> Vec<u8> {
        // A cluster's name has at most 63 bytes, so both lengths fit.
        let prefixed = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
        let origin = prefixed(&format!("{ORIGIN_PREFIX}{}", self.cluster));
        [&LABEL[..], &prefixed(name), &time, &origin, &[0; 8], &self.size.to_be_bytes(), &self.root].concat()
    }
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{ORIGIN_PREFIX}{}\n{}\n{}\n", self.cluster, self.size, text::base64(self.root))?;
        self.signatures
            .iter()
            .try_for_each(|it| writeln!(f, "{SIGNATURE_PREFIX}{} {}", it.name, text::base64(&it.bytes)))
    }
}

impl FromStr for Checkpoint {
    type Err = ProofError;

    fn from_str(text: &str) -> Result<Checkpoint, ProofError> {
        Checkpoint::parse(&mut Lines::from_mark(text, ORIGIN_PREFIX, "a checkpoint")?)
    }
}
