//! Errors from parsing and verifying proofs.

/// The reason why a proof is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProofError {
    /// The text is not the expected kind of file.
    #[error("this is not {what}: no line begins with `{mark}`")]
    OtherKind {
        /// The expected kind of file.
        what: &'static str,
        /// The expected start of the first line.
        mark: &'static str,
    },
    /// A line is damaged or missing.
    #[error("it was altered or truncated: line {line} should be {expected}")]
    Malformed {
        /// The line number, starting at 1.
        line: usize,
        /// The expected contents of the line.
        expected: &'static str,
    },
    /// The proof and the trusted keys belong to different clusters.
    #[error("it is for cluster {found:?}, but the keys belong to cluster {trusted:?}")]
    OtherCluster {
        /// The cluster named in the proof.
        found: String,
        /// The cluster of the keys.
        trusted: String,
    },
    /// The signatures reach a majority only with a key that did not belong to a voter at that point
    /// in the log.
    #[error(
        "it is signed with an unknown key of {signer:?}: either the signing membership never existed, or the trusted keys are older than that membership"
    )]
    UnknownMembership {
        /// The name of one such key.
        signer: String,
    },
    /// The signers were no longer the voters when the write was made.
    #[error("it is for revision {revision}, but is signed by a membership that ended at revision {until}")]
    FormerVoters {
        /// The revision of the write.
        revision: u64,
        /// The last revision at which the signers were the voters.
        until: u64,
    },
    /// Fewer than a majority of the voters have signed.
    #[error("it has too few signatures: {found}, but a majority requires {needed}")]
    TooFewSignatures {
        /// The number of valid signatures.
        found: usize,
        /// The size of a majority.
        needed: usize,
    },
    /// A signature appears twice.
    #[error("the signature of node {node} is repeated")]
    RepeatedSignature {
        /// The signer.
        node: u64,
    },
    /// A signature does not match the signed message.
    #[error("it was altered: the signature of node {node} is wrong")]
    BadSignature {
        /// The signer.
        node: u64,
    },
    /// The path does not lead from the leaf to the signed root.
    #[error("it was altered: its entry is not in the tree that was signed")]
    NotIncluded,
    /// The leaf is in the tree, but does not attest a write to a key.
    #[error("its entry does not attest a write to a key")]
    NoAttestation,
    /// Too few of the previous voters have endorsed the next key set.
    #[error(
        "the change of the voters' keys is signed by {found} of the previous voters, but needs {needed} signatures"
    )]
    Unendorsed {
        /// The number of valid signatures.
        found: usize,
        /// The number of signatures required: half of the previous voters.
        needed: usize,
    },
    /// The two votes are valid, but do not contradict each other.
    #[error(
        "the two votes are not a double vote: a double vote has the same key, the same term and different candidates"
    )]
    NoDoubleVote,
}
