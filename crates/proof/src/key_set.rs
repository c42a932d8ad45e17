//! Key sets, each of which holds the voters' keys for one range of the log, and how trust passes
//! from one key set to the next.

use crate::ProofError;
use crate::key::{SigningKey, is_signed, key_line, key_name, parse_key_line};
use crate::text::{self, Lines};
use bytes::Bytes;

const ENDORSEMENT_PREFIX: &str = "raftkv endorsement 1\n";

/// A member and its public key.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MemberKey {
    /// The member's node ID.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The public key. Empty if the member has not provided a key; it still counts as a voter.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
}

/// The voters of a committed membership, with their keys.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct KeySet {
    /// These voters sign trees with more leaves than this, until the next set takes over.
    #[prost(uint64, tag = "1")]
    pub since: u64,
    /// The voters, in ascending order of node ID.
    #[prost(message, repeated, tag = "2")]
    pub voters: Vec<MemberKey>,
    /// The cluster's revision at that point. Earlier voters cannot attest later writes.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    /// The term at that point. Earlier voters cannot elect later leaders.
    #[prost(uint64, tag = "4")]
    pub term: u64,
}

/// One member's part of an [`Endorsement`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MemberSignature {
    /// The member's node ID.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The signature returned by [`KeySet::endorse`].
    #[prost(bytes = "bytes", tag = "2")]
    pub signature: Bytes,
}

/// The signatures of a key set's voters for the next key set.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Endorsement {
    /// The signatures, in any order.
    #[prost(message, repeated, tag = "1")]
    pub signatures: Vec<MemberSignature>,
}

impl KeySet {
    /// The number of voters in a majority.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// The number of voters that must endorse the next set: half of them, rounded up. If a majority
    /// is honest, the endorsers include an honest voter. Enough voters also remain when one voter
    /// is removed.
    #[must_use]
    pub fn endorsers_needed(&self) -> usize {
        self.voters.len().div_ceil(2)
    }

    /// Signs the statement that `next` follows this set.
    #[must_use]
    pub fn endorse(&self, cluster: &str, next: &KeySet, key: &SigningKey) -> Bytes {
        key.sign(self.succession(cluster, next).as_bytes())
    }

    /// Checks that enough of these voters have signed for `next`.
    pub fn verify_next(&self, cluster: &str, next: &KeySet, endorsement: &Endorsement) -> Result<(), ProofError> {
        let message = self.succession(cluster, next);
        let has_signed = |voter: &&MemberKey| {
            let signed = endorsement.signatures.iter().find(|signed| signed.node == voter.node);
            signed.is_some_and(|signed| is_signed(&voter.key, message.as_bytes(), &signed.signature))
        };
        let (found, needed) = (self.voters.iter().filter(has_signed).count(), self.endorsers_needed());
        if found >= needed { Ok(()) } else { Err(ProofError::Unendorsed { found, needed }) }
    }

    /// Formats the set. The voter count reveals a truncated file, which would otherwise require a
    /// smaller majority.
    pub(crate) fn text(&self, cluster: &str) -> String {
        let lines = self.voters.iter().map(|voter| key_line(&key_name(cluster, voter.node), &voter.key) + "\n");
        let KeySet { since, voters, revision, term } = self;
        format!("voters {} since {since} revision {revision} term {term}\n{}", voters.len(), lines.collect::<String>())
    }

    pub(crate) fn parse(cluster: &str, lines: &mut Lines<'_>) -> Result<KeySet, ProofError> {
        let [count, since, revision, term] =
            lines.take("`voters COUNT since SIZE revision NUMBER term NUMBER`", |line| {
                let words: Vec<&str> = line.split(' ').collect();
                let ["voters", count, "since", since, "revision", revision, "term", term] = words[..] else {
                    return None;
                };
                let [count, since, revision, term] = [count, since, revision, term].map(text::number);
                Some([count.filter(|count| *count > 0)?, since?, revision?, term?])
            })?;
        let mut voters = Vec::<MemberKey>::new();
        for _ in 0..count {
            let ascends = |(node, _): &(u64, Bytes)| voters.last().is_none_or(|last| last.node < *node);
            let (node, key) =
                lines.take("the next voter's key", |line| parse_key_line(cluster, line).filter(ascends))?;
            voters.push(MemberKey { node, key });
        }
        Ok(KeySet { since, voters, revision, term })
    }

    fn succession(&self, cluster: &str, next: &KeySet) -> String {
        format!("{ENDORSEMENT_PREFIX}{}{}", self.text(cluster), next.text(cluster))
    }
}
