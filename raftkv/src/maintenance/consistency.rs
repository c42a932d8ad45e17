//! Schedules the comparisons of this node's state with the other members' states
//! (`crates/replica/src/maintenance/consistency.rs`).
//!
//! Any node can start a round of comparisons, and does so when its check interval has elapsed. A
//! node that is asked for its hashes joins the round, asks the other nodes for their hashes, and
//! decides whether its own state has diverged. Each node therefore reads its state once per round.

use crate::metrics::Metrics;
use crate::node::failure::FailureReporter;
use crate::node::status::StatusReporter;
use crate::service::executor::Executor;
use futures_util::future::join_all;
use parking_lot::Mutex;
use protocol::proto::admin::{HashRound, Hashes};
use protocol::proto::client::ErrorCode;
use raft::NodeId;
use replica::consensus::shared_state::SharedState;
use replica::disk::marker::Marker;
use replica::maintenance::Maintainer;
use replica::maintenance::consistency::{self, own_hashes, record_divergence};
use replica::serving::refusal::Refusal;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The minimum time from startup, or from the previous round, to the next round.
const INTERVAL_MIN: Duration = Duration::from_secs(15);
/// The pause after a round, as a multiple of the time that it took to read the state.
const PAUSE_FACTOR: u32 = 200;
/// The estimated read throughput, for a state that has grown or has not been read yet.
const BYTES_PER_SECOND: f64 = 50e6;
/// How often the leader compares only the chained hashes.
const CHAINED_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node may take to respond.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of concurrent rounds, and of rounds whose hashes are kept.
const ROUNDS_MAX: usize = 8;

/// Compares the state of this node with the states of the other members.
pub(super) struct Checker {
    pub(super) comparisons: Comparisons,
    pub(super) executor: Arc<Executor>,
    pub(super) state: Arc<SharedState>,
    pub(super) reporter: Arc<StatusReporter>,
    pub(super) failures: FailureReporter,
    pub(super) metrics: Arc<Metrics>,
    /// Keeps the node from starting again after its state was found to differ.
    pub(super) diverged: Marker,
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
    pub(super) async fn join_round(&self, round: HashRound) -> Result<Hashes, Refusal> {
        let hashes = self.enter(round).wait_for(Option::is_some).await.ok().and_then(|hashes| hashes.clone());
        hashes.ok_or_else(|| Refusal::new(ErrorCode::Unavailable, "this node cannot read that revision"))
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
        let others = if checker.executor.leads() { checker.executor.others() } else { continue };
        let differences = others.iter().map(async |member| {
            // Other metrics report a member that does not respond.
            let Ok(status) = checker.executor.status_of(member, WAIT_TIMEOUT).await else { return false };
            checker.metrics.state_hashes.compare(NodeId(member.id), status.applied, &status.state_hash)
        });
        if join_all(differences).await.contains(&true) {
            begin_round(&checker);
        }
    }
}

/// Runs one round. Returns how long this node took to read its state.
async fn compare(checker: Arc<Checker>, round: HashRound, sender: watch::Sender<Option<Hashes>>) -> Duration {
    let host = checker.executor.host();
    let mut took = Duration::ZERO;
    let own = async {
        let sender = sender;
        let hashes;
        (hashes, took) = own_hashes(host, round.revision, || checker.metrics.state_hashes.remembered().into()).await?;
        sender.send_replace(Some(hashes.clone()));
        Some(hashes)
    };
    let Some(comparison) = consistency::compare(&*checker.executor, round, own).await else { return Duration::ZERO };
    for (member, differs) in comparison.differs {
        checker.metrics.state_hashes.note_round(NodeId(member.id), differs);
        if differs {
            tracing::error!(
                node = member.id,
                name = member.name,
                revision = round.revision,
                "a member's state differs from this node's state; see \"Nodes hold different states\" in docs/operations/troubleshooting.md"
            );
        }
    }
    if comparison.has_diverged {
        checker.failures.report(record_divergence(host, checker.diverged.clone(), round.revision).await);
    }
    took
}
