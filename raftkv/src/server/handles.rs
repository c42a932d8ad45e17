//! Creates the handles that the threads and the APIs of a node share.

use crate::clock::{Clock, Freshness};
use crate::config::{Configuration, MemoryPlan};
use crate::metrics::Metrics;
use crate::metrics::findings::Findings;
use crate::node::access_log::AccessLog;
use crate::node::applied::AppliedEntries;
use crate::node::certificates::Certificates;
use crate::node::certificates::clients::ClientCertificates;
use crate::node::disk::data_directory::Recovered;
use crate::node::disk::descriptors::Descriptors;
use crate::node::failure::FailureReporter;
use crate::node::inbox::Inbox;
use crate::node::peers::removal::Removal;
use crate::node::status::StatusReporter;
use crate::node::threads::reads::ReadQueue;
use crate::node::threads::watches::new_hub;
use crate::service::draining::Draining;
use crate::service::executor::Executor;
use crate::service::health::Health;
use crate::service::host::ServerHost;
use crate::service::listeners::Listeners;
use crate::service::local_node::LocalNode;
use crate::service::records::RequestTimes;
use crate::service::settings::LiveSettings;
use crate::service::sharing::load::LoadMeter;
use crate::service::sharing::pressure::Pressure;
use protocol::sharing::{Ledger, Plan, Resource};
use raft::{Changed, NodeId};
use replica::cluster::directory::MemberDirectory;
use replica::cluster::members::Members;
use replica::serving::service::Service;
use std::sync::Arc;
use storage::wal::LogStore;
use tokio::sync::watch;
use transport::Credentials;

/// The handles that more than one startup step needs.
pub(super) struct Handles {
    pub(super) clock: Clock,
    pub(super) first_timestamp: u64,
    pub(super) metrics: Arc<Metrics>,
    pub(super) node: Arc<LocalNode>,
    pub(super) executor: Arc<Executor>,
    pub(super) health: Arc<Health>,
    pub(super) certificates: Arc<Certificates>,
}

impl Handles {
    pub(super) fn new(
        config: &Configuration,
        memory: MemoryPlan,
        recovered: &Recovered,
        certificates: Arc<Certificates>,
        reads: ReadQueue,
        failures: FailureReporter,
        role: watch::Receiver<Option<Changed>>,
    ) -> Handles {
        let access_log = Arc::new(AccessLog::new(config));
        let (clock, first_timestamp) = (Clock::start(), rand::random());
        let metrics = Arc::new(Metrics::new(clock, first_timestamp));
        let inbox = Inbox::default();
        let freshness = Arc::new(Freshness::new(clock));
        // This is the membership in the state. The driver reports newer memberships when it starts.
        let membership = &recovered.restored.membership;
        let members = Arc::new(Members::new(
            NodeId(config.node.id),
            MemberDirectory::founding(config),
            membership,
            recovered.moves.clone(),
        ));
        let findings = Arc::new(Findings::default());
        let failures = failures.postponing_damage(findings.clone(), members.clone());
        let removal = Arc::new(Removal::new(members.clone()));
        let reporter = Arc::new(StatusReporter::new(
            config,
            certificates.credentials().clone(),
            removal.clone(),
            inbox.clone(),
            reads.clone(),
            recovered.shared.clone(),
        ));
        let descriptors = Descriptors::of_process(&config.storage).api_connections;
        let limits = Plan::of(memory.shared).within(Resource::HttpsConnections, descriptors);
        let pressure = Pressure::new(memory.kernel_limit);
        let node = Arc::new(LocalNode {
            inbox,
            reads,
            shared: recovered.shared.clone(),
            freshness,
            has_gone_back: recovered.has_gone_back.into(),
            role,
            log: recovered.log.reader().without_poisoning(),
            findings,
            is_unfit: Arc::default(),
            peer_paths: config.network.peer_paths(),
            clients: Arc::new(ClientCertificates::new(
                recovered.shared.clone(),
                access_log.clone(),
                certificates.credentials().revocations().clone(),
                certificates.trust_of_clients(),
            )),
            access_log,
            times: RequestTimes::new(),
            watches: Arc::new(new_hub(&recovered.shared, memory.watch_events)),
            applied: Arc::new(AppliedEntries::new(recovered.shared.clone())),
            members,
            listeners: Arc::new(Listeners::new(config, recovered.disk.clone())),
            removal,
            draining: Draining::default(),
            reporter,
            failures,
            is_stopped_by_read: false.into(),
            settings: LiveSettings { file: config.file_settings(), state: recovered.shared.clone() },
            ledger: Arc::new(Ledger::new(limits, pressure.clone())),
            pressure,
            quic_responses: Arc::default(),
            memory,
            load: LoadMeter::default(),
            runtime: tokio::runtime::Handle::current(),
        });
        let capacity = node.memory.capacity(config.api.delete_keys_max);
        let service = Service::new(config.requests(), capacity, Arc::new(ServerHost::new(config, node.clone())));
        let executor = Executor::new(service, node.clone(), certificates.credentials().clone());
        let is_planned = config.cluster.joining || recovered.directories.needs_confirmations();
        let started_empty = is_planned && !crate::node::disk::quarantine::is_used(&config.node.data_dir);
        let health = Arc::new(Health::new(
            node.clone(),
            metrics.clone(),
            recovered.disk.clone(),
            started_empty,
            config.api.insecure_allow_anonymous,
        ));
        Handles { clock, first_timestamp, metrics, node, executor, health, certificates }
    }

    pub(super) fn credentials(&self) -> &Credentials {
        self.certificates.credentials()
    }
}
