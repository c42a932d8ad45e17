//! Measurements of the node's threads, for `/metrics`.
//!
//! The threads record only values that cannot be queried later: durations, batch sizes and errors.
//! All other values are read at scrape time (`maintenance/diagnostics/metrics.rs`). Recording does not
//! allocate, and takes no lock that another thread holds for long.

pub(crate) mod findings;
mod histogram;
pub(crate) mod process;
mod proposals;
mod round_trips;
mod state_hashes;
pub(crate) mod vitals;

pub(crate) use histogram::Histogram;
pub(crate) use proposals::Proposals;

use crate::clock::Clock;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry};
use round_trips::RoundTrips;
use state_hashes::StateHashes;

/// The prefix of every metric name.
pub(crate) const PREFIX: &str = "raftkv";

/// The labels that distinguish the series of one metric.
pub(crate) type Labels = Vec<(&'static str, String)>;

/// The histograms, counters and gauges that a node's threads update.
pub(crate) struct Metrics {
    registry: Registry,
    /// The time from this leader's proposal of an entry until a majority has it on disk.
    pub(crate) commit_seconds: Histogram,
    /// The duration of each write to the log, including its fdatasync.
    pub(crate) log_write_seconds: Histogram,
    /// The number of entries in each write to the log.
    pub(crate) log_write_entries: Histogram,
    /// Entries that the log thread has not written yet.
    pub(crate) log_waiting: Gauge,
    /// The time to apply each batch of entries to the state.
    pub(crate) apply_seconds: Histogram,
    /// The number of entries in each applied batch.
    pub(crate) apply_entries: Histogram,
    /// The duration of each step that reclaims the disk space of compacted data.
    pub(crate) reclaim_seconds: Histogram,
    /// Seconds in which RocksDB slowed writes down or stopped them.
    pub(crate) rocksdb_stalled_seconds: Counter,
    /// The number of terms whose leader this node has seen.
    pub(crate) leader_changes: Counter,
    /// Snapshots that other nodes have begun to fetch.
    pub(crate) snapshots_sent: Counter,
    /// The total size of the snapshots that other nodes have begun to fetch.
    pub(crate) snapshot_sent_bytes: Counter,
    /// Snapshots that this node has fetched.
    pub(crate) snapshots_received: Counter,
    /// The snapshot bytes received, excluding bytes that were kept from an earlier attempt.
    pub(crate) snapshot_received_bytes: Counter,
    /// The round-trip times to the other nodes.
    pub(crate) round_trips: RoundTrips,
    /// The messages that could not be sent to each peer.
    pub(crate) send_failures: Family<PeerLabel, Counter>,
    /// Whether the other nodes have the same state.
    pub(crate) state_hashes: StateHashes,
    /// The condition of the disk, and of snapshot transfers.
    pub(crate) vitals: vitals::Vitals,
}

impl Metrics {
    /// Creates the metrics for a driver with this clock and this first timestamp.
    pub(crate) fn new(clock: Clock, first_timestamp: u64) -> Metrics {
        let mut registry = Registry::with_prefix(PREFIX);
        let mut seconds = |name, help| registered(&mut registry, name, help, Histogram::of_durations());
        let commit_seconds =
            seconds("commit_seconds", "Time from proposing an entry until it is committed, measured on the leader");
        let log_write_seconds = seconds("log_write_seconds", "Duration of each write to the log, including fdatasync");
        let apply_seconds = seconds("apply_seconds", "Time to apply a batch of committed entries to the state");
        let reclaim_seconds =
            seconds("reclaim_seconds", "Duration of each step that frees the disk space of compacted revisions");
        let mut entries = |name, help| registered(&mut registry, name, help, Histogram::of_counts());
        let log_write_entries = entries("log_write_entries", "Number of entries in each write to the log");
        let apply_entries = entries("apply_entries", "Number of entries in each applied batch");
        let mut counter = |name, help| registered(&mut registry, name, help, Counter::default());
        Metrics {
            commit_seconds,
            log_write_seconds,
            log_write_entries,
            log_waiting: Gauge::default(),
            apply_seconds,
            apply_entries,
            reclaim_seconds,
            rocksdb_stalled_seconds: counter(
                "rocksdb_stalled_seconds",
                "Time during which RocksDB slowed down or stopped writes",
            ),
            leader_changes: counter("leader_changes", "Number of leader changes that this node has seen"),
            snapshots_sent: counter("snapshots_sent", "Number of snapshots that other nodes have started to fetch"),
            snapshot_sent_bytes: counter(
                "snapshot_sent_bytes",
                "Total size of the snapshots that other nodes have started to fetch",
            ),
            snapshots_received: counter("snapshots_received", "Number of snapshots that this node has fetched"),
            snapshot_received_bytes: counter(
                "snapshot_received_bytes",
                "Number of snapshot bytes that this node has received",
            ),
            round_trips: RoundTrips::new(clock, first_timestamp),
            send_failures: Family::default(),
            state_hashes: StateHashes::default(),
            vitals: vitals::Vitals::default(),
            registry,
        }
    }

    /// The recorded metrics.
    pub(crate) fn registry(&self) -> &Registry {
        &self.registry
    }
}

/// The label with which etcd's metrics name a peer. The ID is decimal.
pub(crate) type PeerLabel = [(&'static str, u64); 1];

pub(crate) fn peer_label(peer: raft::NodeId) -> PeerLabel {
    [("To", peer.0)]
}

fn registered<M: Metric + Clone>(registry: &mut Registry, name: &str, help: &str, metric: M) -> M {
    registry.register(name, help, metric.clone());
    metric
}
