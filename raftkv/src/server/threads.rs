//! Creates the driver of a node, and starts the threads that work for it.

use super::handles::Handles;
use super::network::snapshot_client;
use crate::config::Configuration;
use crate::metrics::Proposals;
use crate::node::disk::data_directory::Recovered;
use crate::node::host::{LostLog, ThreadHost};
use crate::node::observer::Observer;
use crate::node::peers::snapshots::SnapshotFetcher;
use crate::node::threads::apply::{StateJob, StateWriter, run_loader};
use crate::node::threads::disk::DiskThread;
use crate::node::threads::file_check::FileCheck;
use crate::node::threads::log::{LogJob, LogWriter};
use crate::node::threads::scrub::Scrubber;
use crate::node::threads::space;
use crate::node::threads::watches::{WatchNotifier, gather};
use crate::node::threads::worker::{JobReceiver, queue};
use flume::{Receiver, Sender, unbounded};
use parking_lot::Mutex;
use protocol::settings::Setting;
use raft::{Changed, Load, Node};
use replica::cluster::directory::MemberDirectory;
use replica::cluster::linked_members::LinkedMembers;
use replica::consensus::apply_worker::ApplyWorker;
use replica::consensus::driver::{Driver, DriverConfig, DriverSizes, RestoredDisk};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use storage::wal::LogStore;
use tokio::sync::{mpsc, watch};
use transport::PeerLinks;

/// The running threads of a node, except for the driver's thread and the read threads.
pub(super) struct Threads {
    pub(super) handles: Vec<JoinHandle<()>>,
    /// Dropping this sender ends the threads that have no queue.
    pub(super) space: Sender<Infallible>,
}

/// The queues through which the driver gives work to the other threads.
pub(super) struct Jobs {
    log: JobReceiver<LogJob>,
    state: JobReceiver<StateJob>,
    loads: Receiver<Load>,
}

/// Creates the host through which the driver reaches the rest of the node.
pub(super) fn driver_host(
    config: &Configuration,
    recovered: &Recovered,
    handles: &Handles,
    links: &Arc<PeerLinks>,
    observer: Box<dyn Observer>,
    role: watch::Sender<Option<Changed>>,
    lost_logs: mpsc::Sender<LostLog>,
) -> (ThreadHost, Jobs) {
    let server = &handles.node;
    let (log, log_jobs) = queue(server.failures.clone());
    let (state, state_jobs) = queue(server.failures.clone());
    let (loads, load_jobs) = unbounded();
    let host = ThreadHost {
        log: Arc::new(log),
        state,
        loads,
        reads: server.reads.clone(),
        shared: recovered.shared.clone(),
        links: links.clone(),
        inbox: server.inbox.clone(),
        snapshots: SnapshotFetcher {
            runtime: tokio::runtime::Handle::current(),
            client: snapshot_client(config, handles.credentials()),
            abandon: Arc::default(),
            links: links.clone(),
            store: recovered.store.clone(),
            cluster: config.cluster.id.clone(),
            inbox: server.inbox.clone(),
            metrics: handles.metrics.clone(),
        },
        intent: recovered.intent.clone(),
        repair: recovered.repair.clone(),
        failures: server.failures.clone(),
        observer,
        freshness: server.freshness.clone(),
        role,
        announced: None,
        metrics: handles.metrics.clone(),
        proposals: Proposals::default(),
        linked: Arc::new(Mutex::new(LinkedMembers::new(server.members.view().peers.clone()))),
        members: server.members.clone(),
        audit: recovered.audit.clone(),
        is_unfit: server.is_unfit.clone(),
        watches: server.watches.clone(),
        findings: server.findings.clone(),
        lost_logs,
    };
    (host, Jobs { log: log_jobs, state: state_jobs, loads: load_jobs })
}

/// Creates the driver, and hands the log and the state to their threads.
pub(super) fn start(
    config: &Configuration,
    recovered: Recovered,
    handles: &Handles,
    host: ThreadHost,
    jobs: Jobs,
) -> io::Result<(Driver<ThreadHost>, Threads)> {
    let (Recovered { log, state, opened_state, shared, restored, peers, .. }, server, clock) =
        (recovered, &handles.node, handles.clock);
    let on_disk = RestoredDisk { applied: restored.applied, log_bytes: log.bytes(), facts: state.facts() };
    let cache_bytes_max = config.raft().cache_bytes_max.min(server.memory.log_cache);
    let node = Node::new(raft::Config { cache_bytes_max, ..config.raft() }, restored, clock.now(), rand::random());
    let sizes = DriverSizes {
        window_bytes_max: server.memory.window as u64,
        queue_bytes_max: server.memory.write_queue as u64,
        ..DriverSizes::default()
    };
    let driver = Driver::new(node, host, driver_config(config, handles.first_timestamp, sizes), on_disk, clock.now())
        .with_settings(clock.now(), server.settings.file, Arc::new(shared.with_settings(Clone::clone)));

    let failures = &server.failures;
    let reporting = || (server.inbox.clone(), failures.clone(), handles.metrics.clone());
    let mut threads = Vec::new();
    let (hub, watched, reporter) = (server.watches.clone(), server.shared.clone(), failures.clone());
    let (watches, notifications) = WatchNotifier::new(hub.clone(), watched.clone());
    threads.push(failures.spawn("watches", move || gather(&hub, &watched, &notifications, &reporter))?);
    let reader = log.reader();
    let apply = StateWriter {
        state,
        worker: ApplyWorker::new(reader.clone()),
        driver: server.inbox.clone(),
        failures: failures.clone(),
        watches,
        applied: server.applied.clone(),
        clients: handles.node.clients.clone(),
        members: server.members.clone(),
        peers,
        metrics: handles.metrics.clone(),
        flushed: None,
        is_removed: false,
    };
    threads.push(failures.spawn("apply", move || jobs.state.run(apply))?);
    let log = LogWriter::new(log, opened_state, server.inbox.clone(), handles.metrics.clone());
    threads.push(failures.spawn("log", move || jobs.log.run(log))?);
    let (space, stop) = unbounded();
    let (turn, settings) = (space::reclaim_delay(config.node.id), server.settings.clone());
    let ((inbox, reporter, metrics), state, stopped) = (reporting(), shared.clone(), stop.clone());
    let quota_bytes = move || settings.values().optional(Setting::Quota);
    let sample = move || space::run(&state, quota_bytes, &stopped, &inbox, &reporter, &metrics);
    threads.push(failures.spawn("space", sample)?);
    let disk = DiskThread {
        volume: config.volume(),
        segment_bytes: config.storage.log_segment_bytes(),
        reserve_bytes: config.resources.disk_reserve_mib.map(|mib| mib << 20),
        shared: shared.clone(),
        driver: server.inbox.clone(),
        metrics: handles.metrics.clone(),
    };
    let stopped = stop.clone();
    threads.push(failures.spawn("disk", move || disk.run(&stopped))?);
    threads.extend(start_checks(config, handles, &stop)?);
    let (_, reporter, metrics) = reporting();
    let findings = server.findings.clone();
    threads
        .push(failures.spawn("reclaim", move || space::reclaim(&shared, turn, &stop, &findings, &reporter, &metrics))?);
    let (inbox, reporter, _) = reporting();
    let state = server.shared.clone();
    threads.push(failures.spawn("loader", move || run_loader(&reader, &state, &jobs.loads, &inbox, &reporter))?);
    Ok((driver, Threads { handles: threads, space }))
}

fn start_checks(
    config: &Configuration,
    handles: &Handles,
    stop: &Receiver<Infallible>,
) -> io::Result<[JoinHandle<()>; 2]> {
    let node = &handles.node;
    let files = FileCheck::new(config, node.shared.clone(), node.findings.clone(), handles.metrics.clone());
    let scrubber = Scrubber {
        shared: node.shared.clone(),
        log: node.log.clone(),
        findings: node.findings.clone(),
        driver: node.inbox.clone(),
        metrics: handles.metrics.clone(),
        stop: stop.clone(),
    };
    let stop = stop.clone();
    Ok([
        node.failures.spawn("files", move || files.run(&stop))?,
        node.failures.spawn("scrub", move || _ = scrubber.run())?,
    ])
}

fn driver_config(config: &Configuration, first_timestamp: u64, sizes: DriverSizes) -> DriverConfig {
    DriverConfig {
        log_retained_bytes: config.storage.log_retained_mib << 20,
        election_timeout: config.raft().election_timeout,
        format_max: config.node.format_max,
        founding: MemberDirectory::founding(config),
        space: config.cluster.space_limits(),
        first_timestamp,
        sizes,
    }
}
