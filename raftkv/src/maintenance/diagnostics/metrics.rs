//! `/metrics`: the node's metrics for Prometheus. `docs/metrics.md` lists them.

use super::Diagnostics;
use super::etcd_metrics;
use crate::metrics::process::ProcessFacts;
use crate::metrics::{Labels, Metrics, PREFIX};
use crate::node::blocking::blocking;
use crate::node::status::NodeStatus;
use crate::service::gate::{Refusal, Ticket};
use crate::service::local_node::LocalNode;
use crate::service::sharing::usage::LimitUse;
use axum::http::{HeaderMap, HeaderName, header};
use prometheus_client::encoding::prometheus_text;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use protocol::proto::operations::LinkInUse;
use protocol::sharing::{Kind, Resource};
use raft::Role;
use replica::consensus::driver::DriverStatus;
use serde_json::json;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use storage::state::{Cursor, Engine, RocksStatistics, Snapshot, StateReader, Table};
use transport::PeerCounts;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The key ranges of the lease and session rows, with exclusive ends. See `docs/formats.md`.
const LEASES: [&[u8]; 2] = [b"lease/", b"lease0"];
const SESSIONS: [&[u8]; 2] = [b"session/", b"session0"];
/// The maximum number of rows that are counted, which takes about 10 ms.
const COUNTED_MAX: u64 = 100_000;

/// A response with all metrics.
pub(crate) type MetricsPage = ([(HeaderName, &'static str); 1], String);

/// Collects the current metrics.
pub(crate) async fn metrics_page(
    diagnostics: &Diagnostics,
    ticket: &Ticket,
    headers: HeaderMap,
) -> Result<MetricsPage, Refusal> {
    let node = &diagnostics.local_node;
    let status = ticket.status().await?;
    let driver = ticket.driver_status().await?;
    let (shared, ports) = (node.shared.clone(), diagnostics.udp_ports);
    let disk = blocking(move || FromDisk::read(&shared.reader(), &ports)).await;

    let mut scrape = Scrape(Registry::with_prefix(PREFIX));
    scrape.of_raft(&driver);
    scrape.of_peers(&driver, &diagnostics.metrics);
    scrape.of_links(&diagnostics.links.counts());
    scrape.of_connections(&diagnostics.links.in_use());
    scrape.of_requests(diagnostics, &driver);
    scrape.of_limits(&node.limit_uses(driver.role == Role::Leader), ticket.may_see_holders());
    scrape.of_state(&status, &disk);
    scrape.of_rocksdb(&disk.rocks);
    scrape.of_health(diagnostics);
    scrape.of_memory(node, &diagnostics.metrics, &disk);
    if let Some(dropped) = disk.process.dropped_datagrams {
        scrape.counter("dropped_datagrams", "Number of datagrams dropped because a UDP buffer was full", dropped);
    }
    scrape.counter(
        "dropped_log_lines",
        "Number of log lines dropped because standard error was blocked or could not be written",
        crate::log_output::dropped_lines(),
    );
    scrape.gauge("uptime_seconds", "Time since the node started", status.uptime_ms / 1000);
    let expiry = diagnostics.certificates.status().certificates.into_iter().map(|it| (it.name, it.expires as f64));
    scrape.gauges(
        "certificate_expiry_timestamp_seconds",
        "Expiry time of each certificate, as a Unix timestamp",
        "certificate",
        expiry,
    );
    let for_etcd = diagnostics.grpc.as_ref().map(|grpc| etcd_metrics::collect(diagnostics, grpc, &status, &driver));
    // This is a gauge, because parsers of Prometheus's text format reject the type `info`.
    let about = Family::<Labels, Gauge>::default();
    about.get_or_create(&vec![("version", status.version), ("cluster", status.cluster), ("node", status.name)]).set(1);
    scrape.0.register("node_info", "Version of raftkv, name of the cluster and name of this node", about);

    let process = of_process(&disk.process);
    let registries = [diagnostics.metrics.registry(), &scrape.0, &process].into_iter().chain(&for_etcd);
    // Collectors for etcd expect its format by default.
    Ok(encode(registries, prefers_open_metrics(&headers).unwrap_or(for_etcd.is_none())))
}

fn encode<'a>(mut registries: impl Iterator<Item = &'a Registry>, is_open_metrics: bool) -> MetricsPage {
    let mut text = String::new();
    let (content_type, written) = if is_open_metrics {
        let written = registries.try_for_each(|registry| encode_registry(&mut text, registry));
        (OPEN_METRICS, written.and_then(|()| encode_eof(&mut text)))
    } else {
        (
            prometheus_text::CONTENT_TYPE,
            registries.try_for_each(|registry| prometheus_text::encode(&mut text, registry)),
        )
    };
    written.expect("writing to a string cannot fail");
    ([(header::CONTENT_TYPE, content_type)], text)
}

/// Whether the `Accept` header prefers OpenMetrics to Prometheus's text format. Returns `None` if it
/// names neither.
fn prefers_open_metrics(headers: &HeaderMap) -> Option<bool> {
    let ranges =
        headers.get_all(header::ACCEPT).into_iter().flat_map(|value| value.to_str().unwrap_or_default().split(','));
    let mut weights = [None::<f32>; 2];
    for range in ranges {
        let mut parts = range.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let weight = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0_f32);
        for (known, best) in ["application/openmetrics-text", "text/plain"].into_iter().zip(&mut weights) {
            if name.eq_ignore_ascii_case(known) {
                *best = Some(weight.max(best.unwrap_or(0.0)));
            }
        }
    }
    match weights {
        [None, None] => None,
        [Some(open_metrics), text] => Some(open_metrics > 0.0 && open_metrics >= text.unwrap_or(0.0)),
        [None, Some(text)] => Some(text <= 0.0),
    }
}

/// Returns the process metrics, under Prometheus's standard names.
fn of_process(process: &ProcessFacts) -> Registry {
    let mut scrape = Scrape(Registry::with_prefix("process"));
    scrape.0.register(
        "cpu_seconds",
        "CPU time that the process has used",
        ConstCounter::new(process.cpu_time.as_secs_f64()),
    );
    scrape.some_gauge("open_fds", "Number of open file descriptors", process.open_files);
    scrape.some_gauge("resident_memory_bytes", "Resident memory of the process", process.resident_bytes);
    scrape.0
}

/// The encoder writes label values as they are, and a certificate may have any characters in its name.
fn label_value(text: &str) -> String {
    text.chars().filter(|it| !matches!(it, '"' | '\\') && !it.is_control()).collect()
}

/// The values whose collection may block on the disk.
struct FromDisk {
    rocks: RocksStatistics,
    block_cache_bytes: u64,
    process: ProcessFacts,
    leases: Option<u64>,
    sessions: Option<u64>,
}

impl FromDisk {
    fn read(reader: &StateReader, udp_ports: &[u16]) -> FromDisk {
        FromDisk {
            rocks: reader.statistics().unwrap_or_default(),
            block_cache_bytes: reader.block_cache_bytes(),
            process: ProcessFacts::read(udp_ports),
            leases: count(reader, LEASES),
            sessions: count(reader, SESSIONS),
        }
    }
}

/// Counts rows of the state.
fn count(reader: &StateReader, [first, end]: [&[u8]; 2]) -> Option<u64> {
    let snapshot = reader.engine().snapshot();
    let mut cursor = snapshot.cursor(Table::Meta, first, Some(end));
    let mut rows = 0;
    cursor.seek_first();
    while rows < COUNTED_MAX && cursor.item().is_some() {
        rows += 1;
        cursor.next();
    }
    cursor.check().ok().map(|()| rows)
}

/// A registry of the values that are sampled for one scrape.
pub(super) struct Scrape(pub(super) Registry);

impl Scrape {
    pub(super) fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.0.register(name, help, ConstGauge::new(value));
    }

    fn some_gauge(&mut self, name: &str, help: &str, value: Option<u64>) {
        if let Some(value) = value {
            self.gauge(name, help, value);
        }
    }

    /// Registers a gauge with one value for each value of `label`.
    fn gauges(&mut self, name: &str, help: &str, label: &'static str, values: impl Iterator<Item = (String, f64)>) {
        let family = Family::<Labels, Gauge<f64, AtomicU64>>::default();
        for (of, value) in values {
            family.get_or_create(&vec![(label, of)]).set(value);
        }
        self.0.register(name, help, family);
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.0.register(name, help, ConstCounter::new(value));
    }

    fn of_raft(&mut self, driver: &DriverStatus) {
        self.gauge("is_leader", "1 if this node is the leader", (driver.role == Role::Leader).into());
        self.gauge("has_leader", "1 if this node knows which node is the leader", driver.leader.is_some().into());
        self.gauge("term", "Current Raft term", driver.term.0);
        self.gauge("log_last_index", "Index of the last entry in the log", driver.log_last.0);
        self.gauge("commit_index", "Index of the last entry that is known to be committed", driver.commit.0);
        self.gauge("applied_index", "Index of the last entry applied to the state", driver.applied.0);
        self.gauge("log_bytes", "Size of the log on disk", driver.log_bytes);
        self.gauge("voters", "Number of voting members", driver.membership.voters().len() as u64);
        self.gauge("under_repair", "1 while the other members are repairing this node", driver.repair.is_some().into());
        self.counter(
            "dropped_messages",
            "Number of messages from other nodes that were dropped as outdated or invalid",
            driver.dropped_messages,
        );
    }

    /// Only a leader has peers.
    fn of_peers(&mut self, driver: &DriverStatus, metrics: &Metrics) {
        let peers = || driver.peers.iter().map(|peer| (peer.id.to_string(), peer));
        let lag = peers().map(|(id, peer)| (id, driver.log_last.0.saturating_sub(peer.matched.0) as f64));
        self.gauges("peer_lag_entries", "Number of entries that a peer has not acknowledged", "peer", lag);
        let silence = peers().map(|(id, peer)| (id, peer.silent_for.as_secs_f64()));
        self.gauges("peer_silence_seconds", "Time since the last response from a peer", "peer", silence);
        let trips = peers().filter_map(|(id, peer)| Some((id, metrics.round_trips.of(peer.id)?.as_secs_f64())));
        self.gauges("peer_round_trip_seconds", "Smoothed round-trip time to a peer", "peer", trips);
        let differs = peers().filter_map(|(id, peer)| Some((id, metrics.state_hashes.differs(peer.id)?.into())));
        self.gauges(
            "peer_state_differs",
            "1 if a peer's state differs from the leader's after applying the same entries",
            "peer",
            differs,
        );
    }

    fn of_links(&mut self, links: &PeerCounts) {
        self.counter("peer_messages_sent", "Number of messages sent to other nodes", links.sent);
        self.counter("peer_messages_received", "Number of messages received from other nodes", links.received);
        self.counter(
            "peer_messages_refused",
            "Number of messages not sent to other nodes because the send queue was full",
            links.refused_full,
        );
        self.counter(
            "peer_messages_lost",
            "Number of messages to other nodes that were lost because the connection broke",
            links.lost,
        );
    }

    fn of_connections(&mut self, links: &[LinkInUse]) {
        let each = |value: fn(&LinkInUse) -> f64| {
            links.iter().filter(|it| it.round_trip_us.is_some()).map(move |it| (it.to.to_string(), value(it)))
        };
        let round_trips = each(|it| it.round_trip_us.unwrap_or(0) as f64 / 1e6);
        self.gauges("link_round_trip_seconds", "Round-trip time of the connection to a peer", "peer", round_trips);
        let losses = each(|it| it.loss_per_mille as f64 / 1e3);
        self.gauges(
            "link_loss_ratio",
            "Share of the packets to a peer that were lost in the last 10 s",
            "peer",
            losses,
        );
        self.gauges("link_over_tcp", "1 if the connection to a peer uses TCP", "peer", each(|it| it.is_tcp.into()));
    }

    fn of_requests(&mut self, diagnostics: &Diagnostics, driver: &DriverStatus) {
        let (node, metrics) = (&diagnostics.local_node, &diagnostics.metrics);
        node.times.register(&mut self.0);
        let queues = [
            ("driver", node.inbox.len() as f64),
            ("log", metrics.log_waiting.get() as f64),
            ("apply", (driver.commit.0 - driver.applied.0) as f64),
            ("reads", node.reads.len() as f64),
        ];
        let queues = queues.into_iter().map(|(name, length)| (name.to_owned(), length));
        self.gauges("queue_length", "Number of items waiting in each internal queue", "queue", queues);
        self.gauge("watchers", "Number of watches that this node serves", node.watches.watchers() as u64);
        self.gauge(
            "watch_backlog_revisions",
            "Number of revisions by which the slowest watch is behind",
            node.watches.backlog(node.shared.reader().revision()),
        );
    }

    fn of_limits(&mut self, limits: &[LimitUse], names_holders: bool) {
        let each = |value: fn(&LimitUse) -> u64| limits.iter().map(move |it| (it.name.to_owned(), value(it) as f64));
        self.gauges("shared_limit_max", "Each limit that the callers of the node share", "limit", each(|it| it.limit));
        self.gauges("shared_limit_used", "The part of each shared limit that is in use", "limit", each(|it| it.used));
        let (refusals, holders) =
            (Family::<Labels, Counter>::default(), Family::<Labels, Gauge<u64, AtomicU64>>::default());
        for limit in limits {
            let label = ("limit", limit.name.to_owned());
            if let Some((holder, held)) = limit.largest.as_ref().filter(|_| names_holders) {
                holders.get_or_create(&vec![label.clone(), ("holder", label_value(&holder.to_string()))]).set(*held);
            }
            if let Some(count) = limit.refusals {
                refusals.get_or_create(&vec![label]).inc_by(count);
            }
        }
        self.0.register("shared_limit_refusals", "Number of refusals because a caller had used up its share", refusals);
        self.0.register("shared_limit_largest_holder", "What the largest holder has of a nearly used limit", holders);
    }

    fn of_state(&mut self, status: &NodeStatus, disk: &FromDisk) {
        self.gauge("revision", "Latest revision of the state", status.revision);
        self.gauge("compacted_revision", "Oldest revision that can be read", status.compacted);
        self.gauge(
            "state_bytes",
            "Size of the state, including data in memory that has not been flushed to disk",
            status.state_bytes,
        );
        self.gauge(
            "quota_bytes",
            "Quota for the size of the state, or 0 if there is no quota",
            status.quota_bytes.unwrap_or(0),
        );
        self.gauge("full", "1 if writes that add data are refused because of the quota or a disk", status.full.into());
        self.gauge("disk_free_bytes", "Free space on the data directory's file system", status.disk_free_bytes);
        self.some_gauge("leases", "Number of leases, capped at 100,000", disk.leases);
        self.some_gauge("sessions", "Number of client sessions, capped at 100,000", disk.sessions);
    }

    fn of_health(&mut self, diagnostics: &Diagnostics) {
        let metrics = &diagnostics.metrics;
        let room = metrics.vitals.disk.lock().room_bytes;
        self.some_gauge("disk_room_bytes", "Free disk space above the reserve", room);
        self.gauge(
            "last_backup_timestamp_seconds",
            "Time of the latest backup as a Unix timestamp, or 0 if there is none",
            diagnostics.health.last_backup().unwrap_or(0),
        );
        self.gauge(
            "backed_up_through_timestamp_seconds",
            "Time up to which a continuous backup has all changes as a Unix timestamp, or 0 if there is none",
            diagnostics.health.backed_up_through().unwrap_or(0),
        );
        let verified_at = diagnostics.local_node.findings.lock().verified_at;
        self.gauge(
            "last_scrub_timestamp_seconds",
            "Start of the latest scrub that found the state intact as a Unix timestamp, or 0 if there is none",
            verified_at.map_or(0, |at| (crate::clock::wall_clock_ms() / 1000).saturating_sub(at.elapsed().as_secs())),
        );
        let dropped = diagnostics.local_node.access_log.dropped_lines();
        self.counter("dropped_access_log_lines", "Number of lines that are missing from the access log", dropped);
        let assessment = diagnostics.health.assessment();
        let verdict = assessment.as_ref().map(|assessment| &assessment.verdict);
        let level = verdict.map(|verdict| verdict.level as u64);
        self.some_gauge("health_level", "The verdict: 0 ok, 1 warning, 2 degraded, 3 failed", level);
        let working = verdict.map(|verdict| verdict.working as u64);
        self.some_gauge("working_voters", "Number of voters that can acknowledge a write now", working);
        let problems = Family::<Labels, Gauge>::default();
        for problem in verdict.into_iter().flat_map(|verdict| &verdict.problems) {
            let name = |name: serde_json::Value| name.as_str().unwrap_or_default().to_owned();
            let member = problem.node.map(|id| id.to_string()).unwrap_or_default();
            let labels =
                vec![("kind", name(json!(problem.kind))), ("level", name(json!(problem.level))), ("member", member)];
            problems.get_or_create(&labels).set(1);
        }
        self.0.register("health_problem", "1 for each problem in the verdict", problems);
    }

    fn of_memory(&mut self, node: &LocalNode, metrics: &Metrics, disk: &FromDisk) {
        let plan = &node.memory;
        self.gauge("memory_bytes", "The memory that the node plans with", plan.total as u64);
        let ledger = &node.ledger;
        let capacity = |resource: Resource| ledger.plan().capacity(resource) * resource.unit_bytes();
        let (lasting, others): (Vec<_>, Vec<_>) = Resource::ALL.into_iter().partition(|it| it.kind() == Kind::Lasting);
        let lasting_max = ledger.plan().lasting_bytes().min(lasting.into_iter().map(capacity).sum());
        let mut parts = vec![
            ("block_cache", plan.block_cache, disk.block_cache_bytes),
            ("write_buffers", 2 * plan.write_buffer, disk.rocks.memtable_bytes),
            ("watch_events", plan.watch_events, node.watches.buffered_bytes() as u64),
            ("unapplied_writes", plan.window, metrics.vitals.of_driver.lock().window_bytes),
            ("quic_responses", plan.in_flight, node.quic_responses.load(Relaxed) as u64),
            ("connections_and_watches", lasting_max, ledger.used_bytes(|kind| kind == Kind::Lasting) as u64),
        ];
        let others = others.into_iter().filter(|it| it.unit_bytes() > 0);
        parts.extend(others.map(|it| (it.label(), capacity(it), (ledger.used(it) * it.unit_bytes()) as u64)));
        let limits = parts.iter().map(|&(name, limit, _)| (name.to_owned(), limit as f64));
        self.gauges("memory_part_bytes", "The limit of each part of the node's memory", "part", limits);
        let uses = parts.iter().map(|&(name, _, used)| (name.to_owned(), used as f64));
        self.gauges("memory_part_used_bytes", "The use of each part of the node's memory", "part", uses);
    }

    fn of_rocksdb(&mut self, rocks: &RocksStatistics) {
        self.gauge(
            "rocksdb_pending_compaction_bytes",
            "Size of the data waiting for RocksDB compaction",
            rocks.compaction_pending_bytes,
        );
        self.gauge(
            "rocksdb_level0_files",
            "Number of level-0 files waiting for RocksDB compaction; writes slow down at 24 files",
            rocks.level0_files_max,
        );
        self.gauge("rocksdb_write_stopped", "1 while RocksDB does not accept writes", rocks.write_stopped.into());
        self.counter("background_errors", "Number of failed RocksDB flushes and compactions", rocks.background_errors);
    }
}
