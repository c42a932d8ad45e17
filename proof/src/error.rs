//! Why a proof does not hold.

/// Why a proof does not hold.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProofError {
    /// The text is of another kind.
    #[error("this is not {what}: no line begins with `{mark}`")]
    OtherKind {
        /// What was expected.
        what: &'static str,
        /// The start of its first line.
        mark: &'static str,
    },
    /// A line is damaged or missing.
    #[error("it was altered or cut short: line {line} should be {expected}")]
    Malformed {
        /// The line, from 1.
        line: usize,
        /// What belongs there.
        expected: &'static str,
    },
    /// It names another cluster than the keys do.
    #[error("it is for cluster {found:?}, and the keys are those of cluster {trusted:?}")]
    OtherCluster {
        /// The cluster that it names.
        found: String,
        /// The cluster of the keys.
        trusted: String,
    },
    /// Its majority needs a key that was no voter's at that point of the log.
    #[error(
        "it is signed by a membership that the keys do not have, with an unknown key of {signer:?}: that membership never was, or the keys are older than it"
    )]
    UnknownMembership {
        /// The name of one such key.
        signer: String,
    },
    /// Its signers were no longer the voters when the write was made.
    #[error("it is for revision {revision}, and signed by a membership that ended at revision {until}")]
    FormerVoters {
        /// The revision of the write.
        revision: u64,
        /// The last revision of the signers.
        until: u64,
    },
    /// It has no majority.
    #[error("it has too few signatures: {found}, and a majority is {needed}")]
    TooFewSignatures {
        /// The number of valid signatures.
        found: usize,
        /// The number of a majority.
        needed: usize,
    },
    /// A signature is there twice.
    #[error("the signature of node {node} is repeated")]
    RepeatedSignature {
        /// The signer.
        node: u64,
    },
    /// A signature does not match what it signs.
    #[error("it was altered: the signature of node {node} is wrong")]
    BadSignature {
        /// The signer.
        node: u64,
    },
    /// The path does not lead from the leaf to the signed root.
    #[error("it was altered: its entry is not in the tree that was signed")]
    NotIncluded,
    /// The leaf is in the tree, and says nothing about a key.
    #[error("its entry attests no key")]
    NoAttestation,
    /// Too few of the earlier voters have signed for the next ones.
    #[error("the change of the voters' keys is signed by {found} of the voters before it, and needs {needed}")]
    Unendorsed {
        /// The number of valid signatures.
        found: usize,
        /// Half of the earlier voters.
        needed: usize,
    },
    /// Two valid votes that do not contradict each other.
    #[error("the two votes are not from one key in one term for different candidates")]
    NoDoubleVote,
}
