//! The metrics that alert rules and dashboards for etcd use, under etcd's names (`api.etcd_metrics`).

use super::metrics::Scrape;
use super::{Diagnostics, GrpcSeries};
use crate::node::status::NodeStatus;
use prometheus_client::registry::Registry;
use raft::Role;
use replica::consensus::driver::DriverStatus;
use rustix::process::{Resource, getrlimit};

pub(super) fn collect(
    diagnostics: &Diagnostics,
    grpc: &GrpcSeries,
    status: &NodeStatus,
    driver: &DriverStatus,
) -> Registry {
    let (mut scrape, metrics, links) = (Scrape(Registry::default()), &diagnostics.metrics, diagnostics.links.counts());
    let (node, requests) = (&diagnostics.local_node, &diagnostics.local_node.times);
    for (name, help, value) in [
        ("server_has_leader", "1 if this node knows the leader", driver.leader.is_some().into()),
        ("server_is_leader", "1 if this node is the leader", (driver.role == Role::Leader).into()),
        ("server_is_learner", "1 if this node is a learner", (status.standing == "learner").into()),
        ("server_proposals_committed_total", "Index of the last committed entry", driver.commit.0),
        ("server_proposals_applied_total", "Index of the last applied entry", driver.applied.0),
        ("server_proposals_pending", "Number of writes waiting for a response", requests.writes_in_progress()),
        ("server_quota_backend_bytes", "The quota, or the size at which the disk is full", status.capacity_bytes()),
        ("mvcc_db_total_size_in_bytes", "Size of the state", status.state_bytes),
        ("mvcc_db_total_size_in_use_in_bytes", "Size of the state, which needs no defragmentation", status.state_bytes),
        ("debugging_mvcc_current_revision", "Latest revision", status.revision),
        ("debugging_mvcc_compact_revision", "Oldest revision that can be read", status.compacted),
        ("debugging_mvcc_watcher_total", "Number of watches", node.watches.watchers() as u64),
    ] {
        scrape.gauge(&format!("etcd_{name}"), help, value);
    }
    for (name, help, value) in [
        ("server_leader_changes_seen", "Number of leader changes", metrics.leader_changes.get()),
        ("server_proposals_failed", "Number of requests that could not be committed", requests.uncommitted()),
        ("network_peer_sent_bytes", "Bytes sent to other nodes", links.sent_bytes),
        ("network_peer_received_bytes", "Bytes received from other nodes", links.received_bytes),
    ] {
        scrape.counter(&format!("etcd_{name}"), help, value);
    }
    if let Some(descriptors) = getrlimit(Resource::Nofile).current {
        scrape.gauge("process_max_fds", "Maximum number of open file descriptors", descriptors);
    }
    let mut registry = scrape.0;
    let disk = registry.sub_registry_with_prefix("etcd_disk");
    disk.register("wal_fsync_duration_seconds", "Duration of each write to the log", metrics.log_write_seconds.clone());
    disk.register("backend_commit_duration_seconds", "Time to apply a batch of entries", metrics.apply_seconds.clone());
    let peers = registry.sub_registry_with_prefix("etcd_network_peer");
    peers.register("sent_failures", "Number of messages that could not be sent", metrics.send_failures.clone());
    peers.register("round_trip_time_seconds", "Round-trip time to a peer", metrics.round_trips.histograms());
    grpc(&mut registry);
    registry
}
