//! Receipts: a leaf, its path in the Merkle tree, and a checkpoint, in the format of
//! c2sp.org/tlog-proof.

use crate::text::{self, Lines};
use crate::tree::{Hash, is_included};
use crate::{Attestation, Checkpoint, ProofError, Signer, Trust};
use std::fmt;
use std::str::FromStr;

const MARK: &str = "c2sp.org/tlog-proof@v1";

/// The proof that a cluster wrote a value to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    /// The leaf with the attestation.
    pub leaf: Vec<u8>,
    /// The index of the leaf in the tree.
    pub index: u64,
    /// The inclusion proof of the leaf.
    pub path: Vec<Hash>,
    /// The signed checkpoint of the tree.
    pub checkpoint: Checkpoint,
}

impl Receipt {
    /// Verifies the receipt, and returns its attestation and its signers.
    pub fn verify(&self, trust: &Trust) -> Result<(Attestation, Vec<Signer>), ProofError> {
        let signers = self.checkpoint.verify(trust)?;
        if !is_included(&self.leaf, self.index, &self.path, self.checkpoint.tree()) {
            return Err(ProofError::NotIncluded);
        }
        let attestation = Attestation::in_leaf(&self.leaf).ok_or(ProofError::NoAttestation)?;
        match trust.sets_at(self.checkpoint.size) {
            (_, Some(next)) if attestation.revision > next.revision => {
                Err(ProofError::FormerVoters { revision: attestation.revision, until: next.revision })
            }
            _ => Ok((attestation, signers)),
        }
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{MARK}\nextra {}\nindex {}", text::base64(&self.leaf), self.index)?;
        self.path.iter().try_for_each(|hash| writeln!(f, "{}", text::base64(hash)))?;
        write!(f, "\n{}", self.checkpoint)
    }
}

impl FromStr for Receipt {
    type Err = ProofError;

    fn from_str(text: &str) -> Result<Receipt, ProofError> {
        let mut lines = Lines::from_mark(text, MARK, "a receipt")?;
        lines.take_mark(MARK)?;
        let leaf = lines.take("`extra LEAF`", |line| text::bytes(line.strip_prefix("extra ")?))?;
        let index = lines.take("`index NUMBER`", |line| text::number(line.strip_prefix("index ")?))?;
        let mut path = Vec::new();
        while lines.peek().is_some_and(|line| line.ends_with('=')) {
            path.push(lines.take("a hash", text::hash)?);
        }
        Ok(Receipt { leaf, index, path, checkpoint: Checkpoint::parse(&mut lines)? })
    }
}
