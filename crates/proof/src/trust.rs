//! The keys that a verifier trusts: all key sets of one cluster, and the file that stores them.

use crate::text::Lines;
use crate::{Endorsement, KeySet, ProofError};
use std::fmt;
use std::str::FromStr;

const MARK: &str = "raftkv keys 1";

/// The key sets of a cluster. The text form is the output of `raftkv-cli receipt keys`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trust {
    cluster: String,
    /// The key sets in log order. Never empty.
    sets: Vec<KeySet>,
}

impl Trust {
    /// Trusts a first key set.
    #[must_use]
    pub fn new(cluster: &str, first: KeySet) -> Trust {
        Trust { cluster: cluster.to_owned(), sets: vec![first] }
    }

    /// The cluster's name.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The key sets, the oldest first.
    #[must_use]
    pub fn sets(&self) -> &[KeySet] {
        &self.sets
    }

    /// The last key set.
    #[must_use]
    pub fn newest(&self) -> &KeySet {
        self.sets.last().expect("there is a first key set")
    }

    /// Trusts the next key set if the voters of the newest set have endorsed it.
    pub fn extend(&mut self, next: KeySet, endorsement: &Endorsement) -> Result<(), ProofError> {
        self.newest().verify_next(&self.cluster, &next, endorsement)?;
        self.extend_unchecked(next);
        Ok(())
    }

    /// Trusts the next key set without an endorsement. Use this only if its source is trusted.
    pub fn extend_unchecked(&mut self, next: KeySet) {
        self.sets.push(next);
    }

    /// Fails if `found` is the name of another cluster.
    pub fn check_cluster(&self, found: &str) -> Result<(), ProofError> {
        if found == self.cluster {
            return Ok(());
        }
        Err(ProofError::OtherCluster { found: found.to_owned(), trusted: self.cluster.clone() })
    }

    /// Returns the key set that signs a tree of this size, and the set after it. A forger can
    /// choose the size, so the caller must check the claimed revision or term against the later
    /// set.
    pub(crate) fn sets_at(&self, size: u64) -> (&KeySet, Option<&KeySet>) {
        let index = self.sets.iter().rposition(|set| set.since < size).unwrap_or(0);
        (&self.sets[index], self.sets.get(index + 1))
    }
}

impl fmt::Display for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{MARK}\ncluster {}", self.cluster)?;
        self.sets.iter().try_for_each(|set| write!(f, "\n{}", set.text(&self.cluster)))
    }
}

impl FromStr for Trust {
    type Err = ProofError;

    fn from_str(text: &str) -> Result<Trust, ProofError> {
        let mut lines = Lines::from_mark(text, MARK, "a file of keys")?;
        lines.take_mark(MARK)?;
        let cluster = lines.take("`cluster NAME`", |line| line.strip_prefix("cluster "))?;
        let mut trust = Trust::new(cluster, KeySet::parse(cluster, &mut lines)?);
        while lines.peek().is_some() {
            trust.extend_unchecked(KeySet::parse(cluster, &mut lines)?);
        }
        Ok(trust)
    }
}
