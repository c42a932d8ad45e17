//! Stops this node if its state differs from that of a majority
//! (`docs/decisions/0015-backup-and-recovery.md`).
//!
//! Two hashes are compared. The *chained* hash covers everything that was applied and costs nothing
//! to obtain, but it does not detect a stored value that was corrupted later. The *content* hash
//! detects such corruption: it reads all keys and values at one revision, which also makes RocksDB
//! verify their checksums.
//!
//! Any node can start a round of comparisons, and does so when its check interval has elapsed. A
//! node that is asked for its hashes joins the round, asks the other nodes for their hashes, and
//! decides whether its own state has diverged. Each node therefore reads its state once per round.

use super::peers::{Peers, is_voter};
use crate::metrics::Metrics;
use crate::node::blocking::blocking;
use crate::node::failure::FailureReporter;
use crate::node::status::StatusReporter;
use crate::service::report_damage;
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use raft::NodeId;
use replica::internal::failure::{Diverged, NodeFailure};
use replica::internal::marker::Marker;
use replica::internal::requests::{Refused, error};
use replica::internal::shared_state::SharedState;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use storage::state::{ReadError, ScanOptions, StateReader};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use transport::proto::admin::{HashRound, Hashes, request::Kind};
use transport::proto::client::ErrorCode;
use xxhash_rust::xxh3::Xxh3;

/// The minimum time from startup, or from the previous round, to the next round.
const INTERVAL_MIN: Duration = Duration::from_secs(15);
/// The pause after a round, as a multiple of the time that it took to read the state.
const PAUSE_FACTOR: u32 = 200;
/// The estimated read throughput, for a state that has grown or has not been read yet.
const BYTES_PER_SECOND: f64 = 50e6;
/// How often the leader compares only the chained hashes.
const CHAINED_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node may take to respond, or to reach a round's revision.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum number of concurrent rounds, and of rounds whose hashes are kept.
const ROUNDS_MAX: usize = 8;

/// Compares the state of this node with the states of the other members.
pub(super) struct Checker {
    pub(super) comparisons: Comparisons,
    pub(super) peers: Peers,
    pub(super) state: Arc<SharedState>,
    /// Provides the size of the state, which determines how often it is read.
    pub(super) reporter: Arc<StatusReporter>,
    pub(super) metrics: Arc<Metrics>,
    /// Keeps the node from starting again after its state was found to differ.
    pub(super) diverged: Marker,
    pub(super) failures: FailureReporter,
}

/// The rounds that this node knows of.
#[derive(Default)]
pub(super) struct Comparisons {
    rounds: Mutex<VecDeque<Round>>,
    round_added: Notify,
}

struct Round {
    asked: HashRound,
    /// Taken when hashing begins, and dropped without sending a value if hashing fails.
    sender: Option<watch::Sender<Option<Hashes>>>,
    hashes: watch::Receiver<Option<Hashes>>,
}

impl Comparisons {
    /// Joins a round, and returns this node's hashes.
    pub(super) async fn join_round(&self, round: HashRound) -> Result<Hashes, Refused> {
        let hashes = self.enter(round).wait_for(Option::is_some).await.ok().and_then(|hashes| hashes.clone());
        hashes.ok_or_else(|| error(ErrorCode::Unavailable, "this node cannot read that revision"))
    }

    fn enter(&self, asked: HashRound) -> watch::Receiver<Option<Hashes>> {
        let mut rounds = self.rounds.lock();
        if let Some(known) = rounds.iter().find(|known| known.asked == asked) {
            return known.hashes.clone();
        }
        let (sender, hashes) = watch::channel(None);
        rounds.push_front(Round { asked, sender: Some(sender), hashes: hashes.clone() });
        rounds.truncate(ROUNDS_MAX);
        self.round_added.notify_one();
        hashes
    }

    fn next(&self) -> Option<(HashRound, watch::Sender<Option<Hashes>>)> {
        let mut rounds = self.rounds.lock();
        rounds.iter_mut().find_map(|round| Some((round.asked, round.sender.take()?)))
    }
}

fn begin_round(checker: &Checker) {
    checker.comparisons.enter(HashRound { number: rand::random(), revision: checker.state.published().revision });
}

/// Starts rounds, and takes part in the rounds of other nodes. Runs until the future is dropped.
pub(super) async fn compare_states(checker: Arc<Checker>) {
    let (mut running, mut last, mut reading) = (JoinSet::new(), Instant::now(), Duration::ZERO);
    loop {
        tokio::select! {
            () = checker.comparisons.round_added.notified() => {}
            Some(Ok(took)) = running.join_next() => (last, reading) = (Instant::now(), took),
            // The delay is random, so that nodes rarely start rounds at the same time.
            () = sleep(INTERVAL_MIN.mul_f64(rand::random_range(0.1..0.3))), if running.is_empty() => {
                let bytes = checker.reporter.ask().await.map_or(0, |status| status.state_bytes);
                let cost = reading.max(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND));
                if last.elapsed() >= INTERVAL_MIN.max(PAUSE_FACTOR * cost) {
                    begin_round(&checker);
                }
            }
        }
        while running.len() < ROUNDS_MAX
            && let Some((round, sender)) = checker.comparisons.next()
        {
            running.spawn(compare(checker.clone(), round, sender));
        }
    }
}

/// On the leader, starts a round as soon as a chained hash differs. Runs until the future is
/// dropped.
pub(super) async fn watch_chained_hashes(checker: Arc<Checker>) {
    loop {
        sleep(CHAINED_INTERVAL).await;
        let others = if checker.peers.leads() { checker.peers.others() } else { continue };
        let differences = others.iter().map(async |member| {
            // Other metrics report a member that does not respond.
            let Some(status) = checker.peers.status(member, WAIT_TIMEOUT).await else { return false };
            checker.metrics.state_hashes.compare(NodeId(member.id), status.applied, &status.state_hash)
        });
        if join_all(differences).await.contains(&true) {
            begin_round(&checker);
        }
    }
}

/// Runs one round. Returns how long this node took to read its state.
async fn compare(checker: Arc<Checker>, round: HashRound, sender: watch::Sender<Option<Hashes>>) -> Duration {
    let (others, voters) =
        (checker.peers.others(), checker.peers.members.view().members.values().filter(|it| is_voter(it)).count());
    let own = async {
        let (sender, (hashes, took)) = (sender, own_hashes(&checker, round.revision).await?);
        sender.send_replace(Some(hashes.clone()));
        Some((hashes, took))
    };
    let asked =
        others.iter().map(|member| timeout(storage::state::PIN_TIME_MAX, checker.peers.ask(member, Kind::Hash(round))));
    let (own, answers) = tokio::join!(own, join_all(asked));
    let Some((own, took)) = own else { return Duration::ZERO };
    let mut of_voters = Vec::new();
    for (member, hashes) in others.iter().zip(answers) {
        let Ok(Ok(hashes)) = hashes else { continue };
        let differs = is_outvoted(&own, std::slice::from_ref(&hashes), 1);
        checker.metrics.state_hashes.note_round(NodeId(member.id), differs);
        if differs {
            tracing::error!(
                node = member.id,
                name = member.name,
                revision = round.revision,
                "a member's state differs from this node's state; see \"Nodes hold different states\" in docs/operations/troubleshooting.md"
            );
        }
        of_voters.extend(is_voter(member).then_some(hashes));
    }
    if is_outvoted(&own, &of_voters, voters / 2 + 1) {
        stop(&checker, round.revision).await;
    }
    took
}

async fn stop(checker: &Checker, revision: u64) {
    let finding =
        format!("the state of this node differs from that of a majority of the voters at revision {revision}");
    let (marker, text) = (checker.diverged.clone(), finding.clone());
    let path = marker.path();
    if let Err(error) = blocking(move || marker.write(&text)).await {
        tracing::error!(%error, "cannot record that the state differs; do not start this node before it is repaired");
    }
    // Give the other members time to receive this node's hashes, which their alerts need.
    sleep(10 * POLL_INTERVAL).await;
    checker.failures.report(NodeFailure::Diverged { path, cause: Diverged { finding } });
}

async fn own_hashes(checker: &Checker, revision: u64) -> Option<(Hashes, Duration)> {
    let (shared, asked) = (&checker.state, Instant::now());
    while shared.published().revision < revision && asked.elapsed() < WAIT_TIMEOUT {
        sleep(POLL_INTERVAL).await;
    }
    let remembered = checker.metrics.state_hashes.remembered().into_iter().chain([shared.published()]);
    let chained = remembered.map(|state| (state.applied.index.0, state.state_hash.to_vec().into())).collect();
    let (reader, began, waiting) = (shared.reader(), Instant::now(), Arc::new(()));
    let is_wanted = Arc::downgrade(&waiting);
    // While a migration copies keys, members hold different keys at the same revision.
    if reader.revision() < revision || reader.restrictions().is_incomplete() {
        return None;
    }
    let hashed = reader.clone();
    let content = blocking(move || hash_content(&hashed, revision, &is_wanted)).await;
    let content = content.map_err(|cause| report_damage(cause, &checker.failures)).ok()?;
    // A copy may have started meanwhile, at this revision or at a later one.
    let is_valid = !reader.restrictions().is_incomplete() && reader.copied_revision() <= revision;
    is_valid.then(|| (Hashes { content, chained }, began.elapsed()))
}

/// Hashes all keys and values at `revision`. The hash is part of the protocol, so all versions must
/// compute the same result.
fn hash_content(reader: &StateReader, revision: u64, is_wanted: &Weak<()>) -> Result<Bytes, ReadError> {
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
