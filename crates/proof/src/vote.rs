//! Signed votes, the certificate of an election, and the proof that a voter voted twice.

use crate::key::{SigningKey, is_signed};
use crate::text::{self, Lines};
use crate::{ProofError, Trust};
use bytes::Bytes;
use prost::Message;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::str::FromStr;

const VOTE_PREFIX: &[u8] = b"raftkv vote 1\n";
const DOUBLE_VOTE_MARK: &str = "raftkv double vote 1";
/// Enough for a vote in the largest membership.
const SIGNED_VOTE_BYTES_MAX: usize = 4096;
/// The maximum number of votes that a [`VoteCollector`] keeps per key, which take up to 4 MiB.
const COLLECTED_MAX: usize = 1024;

/// The statement that a voter signs. A candidate also signs a vote for itself.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Vote {
    /// The cluster's name.
    #[prost(string, tag = "1")]
    pub cluster: String,
    /// The voters of the signer's membership.
    #[prost(uint64, repeated, tag = "2")]
    pub voters: Vec<u64>,
    /// The earlier voters, while that membership is joint.
    #[prost(uint64, repeated, tag = "3")]
    pub voters_outgoing: Vec<u64>,
    /// The term of the election.
    #[prost(uint64, tag = "4")]
    pub term: u64,
    /// The node that gets the vote.
    #[prost(uint64, tag = "5")]
    pub candidate: u64,
    /// The term of the candidate's last entry.
    #[prost(uint64, tag = "6")]
    pub last_term: u64,
    /// The index of the candidate's last entry.
    #[prost(uint64, tag = "7")]
    pub last_index: u64,
    /// The signer.
    #[prost(uint64, tag = "8")]
    pub voter: u64,
}

/// An encoded vote and its signature. The bytes are kept as they were signed, because protobuf
/// encoding is not canonical.
#[derive(Clone, PartialEq, Eq, Message)]
struct Envelope {
    #[prost(bytes = "bytes", tag = "1")]
    vote: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    signature: Bytes,
}

/// A vote with a signature that has not been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedVote {
    vote: Vote,
    envelope: Envelope,
}

impl SignedVote {
    /// Signs a vote.
    #[must_use]
    pub fn new(vote: Vote, key: &SigningKey) -> SignedVote {
        let encoded = Bytes::from(vote.encode_to_vec());
        SignedVote {
            vote,
            envelope: Envelope { signature: key.sign(&[VOTE_PREFIX, &encoded].concat()), vote: encoded },
        }
    }

    /// Decodes the output of [`SignedVote::encode`]. Returns `None` if the bytes are not a vote.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<SignedVote> {
        let envelope = Envelope::decode(Some(bytes).filter(|bytes| bytes.len() <= SIGNED_VOTE_BYTES_MAX)?).ok()?;
        Some(SignedVote { vote: Vote::decode(envelope.vote.clone()).ok()?, envelope })
    }

    /// Encodes the vote for messages and for the log.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.envelope.encode_to_vec().into()
    }

    /// Returns the vote without its signature.
    #[must_use]
    pub fn vote(&self) -> &Vote {
        &self.vote
    }

    fn is_signed_by(&self, key: &[u8]) -> bool {
        is_signed(key, &[VOTE_PREFIX, &self.envelope.vote].concat(), &self.envelope.signature)
    }

    /// Finds the key that signed this vote among all keys that the voter has ever had.
    fn key<'a>(&self, trust: &'a Trust) -> Result<&'a Bytes, ProofError> {
        trust.check_cluster(&self.vote.cluster)?;
        let all = trust.sets().iter().rev().flat_map(|set| &set.voters);
        let mut keys: Vec<&Bytes> = all.filter(|it| it.node == self.vote.voter).map(|it| &it.key).collect();
        keys.dedup();
        keys.into_iter().find(|key| self.is_signed_by(key)).ok_or(ProofError::BadSignature { node: self.vote.voter })
    }
}

impl fmt::Display for SignedVote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&text::base64(self.encode()))
    }
}

impl FromStr for SignedVote {
    type Err = ProofError;

    fn from_str(line: &str) -> Result<SignedVote, ProofError> {
        let vote = text::bytes(line).and_then(|bytes| SignedVote::decode(&bytes));
        vote.ok_or(ProofError::Malformed { line: 1, expected: "a vote" })
    }
}

/// The votes for a leader: the payload of the first entry of its term.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Certificate {
    /// The votes, each encoded with [`SignedVote::encode`].
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub votes: Vec<Bytes>,
}

/// An election, as the state machine found it in the log.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Election {
    /// The new term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The term of the entry before the certificate.
    #[prost(uint64, tag = "2")]
    pub last_term: u64,
    /// The index of that entry.
    #[prost(uint64, tag = "3")]
    pub last_index: u64,
    /// The size of the tree, including the certificate.
    #[prost(uint64, tag = "4")]
    pub tree_size: u64,
    /// An encoded [`Certificate`].
    #[prost(bytes = "bytes", tag = "5")]
    pub certificate: Bytes,
}

/// The valid votes in a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tally {
    /// The candidate with the most valid votes, or `None` if no vote is valid.
    pub leader: Option<u64>,
    /// The nodes that voted for that candidate, in ascending order.
    pub voters: Vec<u64>,
    /// The size of a majority.
    pub needed: usize,
}

impl Election {
    /// Decodes an election from protobuf. Returns `None` if the bytes are not an election.
    #[must_use]
    pub fn from_bytes(bytes: Bytes) -> Option<Election> {
        Election::decode(bytes).ok()
    }

    /// Returns the votes in the certificate, one per voter, without verifying them.
    #[must_use]
    pub fn votes(&self) -> Vec<SignedVote> {
        let certificate = Certificate::decode(self.certificate.clone()).unwrap_or_default();
        let votes = certificate.votes.iter().filter_map(|vote| SignedVote::decode(vote));
        votes.map(|signed| (signed.vote.voter, signed)).collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// Counts the votes that the voters of that time have signed for this term and this log.
    #[must_use]
    pub fn tally(&self, trust: &Trust) -> Tally {
        let (set, next) = trust.sets_at(self.tree_size);
        let votes = if next.is_some_and(|next| self.term > next.term) { Vec::new() } else { self.votes() };
        let wanted = (trust.cluster(), self.term, self.last_term, self.last_index);
        let mut by_candidate = BTreeMap::<u64, Vec<u64>>::new();
        for voter in &set.voters {
            let Some(signed) = votes.iter().find(|signed| signed.vote.voter == voter.node) else { continue };
            let Vote { cluster, term, last_term, last_index, candidate, .. } = &signed.vote;
            if (cluster.as_str(), *term, *last_term, *last_index) == wanted && signed.is_signed_by(&voter.key) {
                by_candidate.entry(*candidate).or_default().push(voter.node);
            }
        }
        let (leader, voters) = by_candidate.into_iter().max_by_key(|(_, voters)| voters.len()).unzip();
        Tally { leader, voters: voters.unwrap_or_default(), needed: set.majority() }
    }
}

/// Two votes of one voter in one term. A correct node never signs both (Raft §5.2).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DoubleVote(pub [SignedVote; 2]);

impl DoubleVote {
    /// Checks that one key has signed both, for different candidates.
    pub fn verify(&self, trust: &Trust) -> Result<(), ProofError> {
        let [first, second] = &self.0;
        let is_same_voter = first.key(trust)? == second.key(trust)? && first.vote.voter == second.vote.voter;
        let contradicts = first.vote.term == second.vote.term && first.vote.candidate != second.vote.candidate;
        if is_same_voter && contradicts { Ok(()) } else { Err(ProofError::NoDoubleVote) }
    }
}

impl fmt::Display for DoubleVote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{DOUBLE_VOTE_MARK}\n{}\n{}", self.0[0], self.0[1])
    }
}

impl FromStr for DoubleVote {
    type Err = ProofError;

    fn from_str(text: &str) -> Result<DoubleVote, ProofError> {
        let mut lines = Lines::from_mark(text, DOUBLE_VOTE_MARK, "the proof of a double vote")?;
        lines.take_mark(DOUBLE_VOTE_MARK)?;
        let mut vote = || lines.take("a vote", |line| line.parse().ok());
        Ok(DoubleVote([vote()?, vote()?]))
    }
}

/// Detects double votes among the votes that are added to it.
#[derive(Debug, Default)]
pub struct VoteCollector {
    /// The votes, oldest first. They are grouped by voter and key, so that one voter cannot evict
    /// the votes of another.
    votes: BTreeMap<(u64, Bytes), VecDeque<SignedVote>>,
}

impl VoteCollector {
    /// Adds a vote, and returns the double vote that it reveals, if any. A vote is ignored unless a
    /// trusted key signed it.
    pub fn add(&mut self, signed: SignedVote, trust: &Trust) -> Option<DoubleVote> {
        let votes = self.votes.entry((signed.vote.voter, signed.key(trust).ok()?.clone())).or_default();
        if let Some(known) = votes.iter().find(|known| known.vote.term == signed.vote.term) {
            return (known.vote.candidate != signed.vote.candidate).then(|| DoubleVote([known.clone(), signed]));
        }
        votes.push_back(signed);
        if votes.len() > COLLECTED_MAX {
            votes.pop_front();
        }
        None
    }
}
