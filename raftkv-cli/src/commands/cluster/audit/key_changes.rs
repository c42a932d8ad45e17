//! Follows the changes of a cluster's signing keys, starting from the keys that are already
//! trusted.

use super::{RETRY_INTERVAL, nodes};
use crate::failure::{Code, Failure};
use crate::formats::proof_files::invalid;
use client::audit::KeySets;
use client::proof::{MemberKey, Trust};
use serde::Serialize;
use std::fmt;
use std::time::{Duration, Instant};

const TRUST_AGAIN_HINT: &str =
    "if you know the cause, such as a recovery, trust the cluster again: raftkv-cli receipt keys > NEW-KEYS";

/// A summary of a key set. It is shown to the user, because a leader can change voters and keys on
/// its own.
#[derive(Serialize)]
#[serde(tag = "kind", rename = "keys")]
pub(crate) struct KeyChange {
    voters: Vec<u64>,
    revision: u64,
    /// The voters that had a different key in the previous set.
    replaced: Vec<u64>,
}

impl KeyChange {
    pub(crate) fn of(trust: &Trust, number: usize) -> KeyChange {
        let (set, before) = (&trust.sets()[number], &trust.sets()[number.saturating_sub(1)]);
        let is_replaced = |new: &&MemberKey| before.voters.iter().any(|old| old.node == new.node && old.key != new.key);
        KeyChange {
            voters: set.voters.iter().map(|voter| voter.node).collect(),
            revision: set.revision,
            replaced: set.voters.iter().filter(is_replaced).map(|voter| voter.node).collect(),
        }
    }
}

impl fmt::Display for KeyChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "keys of voters {} since revision {}", nodes(&self.voters), self.revision)?;
        self.replaced.iter().try_for_each(|node| write!(f, "; node {node} has a new key"))
    }
}

/// Extends `trust` with the later key sets, which `fetch` returns starting at a given index. Each
/// set needs an endorsement. The endorsement is written shortly after its set, so this function
/// waits up to `timeout` for a missing endorsement.
pub(crate) async fn extend_trust<F: Future<Output = Result<KeySets, client::Error>>>(
    trust: &mut Trust,
    timeout: Duration,
    fetch: impl Fn(u64) -> F,
) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let KeySets { cluster, sets, .. } = fetch(trust.sets().len() as u64 - 1).await?;
        trust.check_cluster(&cluster).map_err(|cause| invalid("the node's response", &cause))?;
        let mut sets = sets.into_iter();
        if sets.next().is_none_or(|(set, _)| set != *trust.newest()) {
            let cause = "the cluster's key history does not extend the trusted keys: the history was rewritten";
            return Err(Failure::new(Code::Corruption, cause).with_next(TRUST_AGAIN_HINT));
        }
        let unendorsed = sets.find_map(|(set, endorsement)| {
            let voters: Vec<u64> = set.voters.iter().map(|voter| voter.node).collect();
            trust.extend(set, &endorsement).err().map(|cause| format!("new voters {}: {cause}", nodes(&voters)))
        });
        match unendorsed {
            None => return Ok(()),
            Some(cause) if began.elapsed() >= timeout => {
                let next = format!("start the previous voters that are down; or, {TRUST_AGAIN_HINT}");
                return Err(Failure::new(Code::Corruption, cause).with_next(next));
            }
            Some(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}
