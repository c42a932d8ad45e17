//! Stops this node if its state differs from that of a majority
//! (`docs/decisions/0015-backup-and-recovery.md`).
//!
//! Two hashes are compared. The *chained* hash covers everything that was applied and costs nothing
//! to obtain, but it does not detect a stored value that was corrupted later. The *content* hash
//! detects such corruption: it reads all keys and values at one revision, which also makes RocksDB
//! verify their checksums.

use super::{Maintainer, ask, is_voter};
use crate::consensus::shared_state::Published;
use crate::disk::marker::Marker;
use crate::errors::failure::{Diverged, NodeFailure};
use crate::serving::runtime::{Runtime, timeout};
use crate::serving::service::ServiceHost;
use bytes::Bytes;
use futures_util::future::{join, join_all};
use protocol::proto::admin::{HashRound, Hashes, request::Kind};
use protocol::proto::client::Member;
use std::sync::{Arc, Weak};
use std::time::Duration;
use storage::state::{Engine, PIN_TIME_MAX, ReadError, ScanOptions, StateReader};
use xxhash_rust::xxh3::Xxh3;

/// How long a node may take to reach a round's revision.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The result of one round.
#[derive(Debug)]
pub struct Comparison {
    /// The members that have responded, and whether their states differ from this node's state.
    pub differs: Vec<(Member, bool)>,
    /// Whether a majority of the voters agrees on another state.
    pub has_diverged: bool,
}

/// Asks the other members for their hashes while `own` computes this node's hashes. Returns `None` if
/// this node cannot read the round's revision.
pub async fn compare(
    node: &impl Maintainer,
    round: HashRound,
    own: impl Future<Output = Option<Hashes>>,
) -> Option<Comparison> {
    let view = node.host().members().view();
    let voters = view.members.values().filter(|member| is_voter(member)).count();
    let others: Vec<&Member> =
        view.members.values().filter(|member| member.id != node.host().members().own().0).collect();
    let mut asked = Vec::new();
    for member in &others {
        asked.push(timeout(node.host(), PIN_TIME_MAX, ask::<Hashes>(node, member, Kind::Hash(round))));
    }
    let (own, answers) = join(own, join_all(asked)).await;
    let own = own?;
    let (mut differs, mut of_voters) = (Vec::new(), Vec::new());
    for (member, hashes) in others.into_iter().zip(answers) {
        let Some(Ok(hashes)) = hashes else { continue };
        differs.push((member.clone(), is_outvoted(&own, std::slice::from_ref(&hashes), 1)));
        of_voters.extend(is_voter(member).then_some(hashes));
    }
    Some(Comparison { differs, has_diverged: is_outvoted(&own, &of_voters, voters / 2 + 1) })
}

/// Writes the marker that keeps the node from starting again, and returns the failure that stops it.
pub async fn record_divergence(runtime: &impl Runtime, marker: Marker, revision: u64) -> NodeFailure {
    let finding =
        format!("the state of this node differs from that of a majority of the voters at revision {revision}");
    let (path, text) = (marker.path(), finding.clone());
    if let Err(error) = runtime.blocking(move || marker.write(&text)).await {
        tracing::error!(%error, "cannot record that the state differs; do not start this node before it is repaired");
    }
    // Give the other members time to receive this node's hashes, which their alerts need.
    runtime.sleep(10 * POLL_INTERVAL).await;
    NodeFailure::Diverged { path, cause: Diverged { finding } }
}

/// Computes this node's hashes at a revision, and returns how long it took to read the state.
/// `remembered` returns the chained hashes after recent entries.
pub async fn own_hashes(
    host: &(impl ServiceHost + Runtime),
    revision: u64,
    remembered: impl FnOnce() -> Vec<Published>,
) -> Option<(Hashes, Duration)> {
    let (shared, deadline) = (host.state(), host.now() + WAIT_TIMEOUT);
    while shared.published().revision < revision && host.now() < deadline {
        host.sleep(POLL_INTERVAL).await;
    }
    let remembered = remembered().into_iter().chain([shared.published()]);
    let chained = remembered.map(|state| (state.applied.index.0, state.state_hash.to_vec().into())).collect();
    let (reader, began, waiting) = (shared.reader(), host.now(), Arc::new(()));
    let is_wanted = Arc::downgrade(&waiting);
    // While a migration copies keys, members hold different keys at the same revision.
    if reader.revision() < revision || reader.restrictions().is_incomplete() {
        return None;
    }
    let hashed = reader.clone();
    let content = host.blocking(move || hash_content(&hashed, revision, &is_wanted)).await;
    let content = content.map_err(|cause| host.read_failed(cause)).ok()?;
    // A copy may have started meanwhile, at this revision or at a later one.
    let is_valid = !reader.restrictions().is_incomplete() && reader.copied_revision() <= revision;
    is_valid.then(|| (Hashes { content, chained }, host.now() - began))
}

/// Hashes all keys and values at `revision`. The hash is part of the protocol, so all versions must
/// compute the same result.
fn hash_content(reader: &StateReader<impl Engine>, revision: u64, is_wanted: &Weak<()>) -> Result<Bytes, ReadError> {
    let mut hasher = Xxh3::new();
    for pair in reader.scan(ScanOptions { revision: Some(revision), ..ScanOptions::default() })? {
        if is_wanted.strong_count() == 0 {
            return Err(ReadError::GivenUp);
        }
        let pair = pair?;
        let (key_bytes, value_bytes) = (pair.key.len() as u64, pair.value.len() as u64);
        let numbers = [key_bytes, value_bytes, pair.create_revision, pair.mod_revision, pair.version, pair.lease];
        hasher.update(numbers.map(u64::to_be_bytes).as_flattened());
        hasher.update(&pair.key);
        hasher.update(&pair.value);
    }
    Ok(hasher.digest128().to_be_bytes().to_vec().into())
}

/// Whether `needed` of the other nodes agree on a hash that differs from this node's hash. Among
/// the chained hashes, only the newest agreed hash counts, because a snapshot may have replaced a
/// state since an older hash was computed.
fn is_outvoted(own: &Hashes, others: &[Hashes], needed: usize) -> bool {
    let agreed = |hashes: Vec<&Bytes>| {
        hashes.iter().find(|hash| hashes.iter().filter(|it| it == hash).count() >= needed).map(|hash| (*hash).clone())
    };
    let chained = own.chained.iter().filter_map(|(index, hash)| {
        Some((index, agreed(others.iter().filter_map(|it| it.chained.get(index)).collect())? != hash))
    });
    chained.max().is_some_and(|(_, differs)| differs)
        || agreed(others.iter().map(|it| &it.content).collect()).is_some_and(|hash| hash != own.content)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hashes(content: &'static str, chained: &[(u64, &'static str)]) -> Hashes {
        Hashes {
            content: content.into(),
            chained: chained.iter().map(|(index, hash)| (*index, (*hash).into())).collect(),
        }
    }

    #[test]
    fn only_a_majority_that_agrees_outvotes_a_node() {
        let own = hashes("a", &[(1, "x"), (2, "y")]);
        for (others, expected) in [
            (vec![hashes("b", &[]), hashes("b", &[])], true),
            (vec![hashes("b", &[]), hashes("c", &[])], false),
            (vec![hashes("b", &[]), hashes("a", &[])], false),
            (vec![hashes("b", &[])], false),
            (vec![hashes("a", &[(2, "z")]); 2], true),
            (vec![hashes("a", &[(3, "z")]); 2], false),
            (vec![hashes("a", &[(1, "z"), (2, "y")]); 2], false),
        ] {
            assert_eq!(is_outvoted(&own, &others, 2), expected, "{others:?}");
        }
    }
}
