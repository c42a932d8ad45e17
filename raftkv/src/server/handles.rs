//! Creates the handles that the threads and the APIs of a node share.

use crate::clock::{Clock, Freshness};
use crate::config::{Configuration, MemoryPlan};
use crate::metrics::Metrics;
use crate::node::access_log::AccessLog;
use crate::node::applied::AppliedEntries;
use crate::node::certificates::Certificates;
use crate::node::certificates::clients::ClientCertificates;
use crate::node::disk::data_directory::Recovered;
use crate::node::failure::FailureReporter;
use crate::node::inbox::Inbox;
use crate::node::peers::commit_notifications::CommitNotifications;
use crate::node::peers::removal::Removal;
use crate::node::status::StatusReporter;
use crate::node::threads::inline::InlineJobs;
use crate::node::threads::reads::ReadQueue;
use crate::node::threads::watches::new_hub;
use crate::service::ServerHost;
use crate::service::draining::Draining;
use crate::service::health::Health;
use crate::service::leader_wait::LeaderWait;
use crate::service::long_reads::LongReads;
use crate::service::passwords::Passwords;
use crate::service::request_times::RequestTimes;
use crate::service::runtime::WATCH_READS_MAX;
use crate::service::scans::ScanSlots;
use raft::{Changed, NodeId};
use replica::internal::directory::MemberDirectory;
use replica::internal::members::Members;
use replica::internal::service::Service;
use std::sync::Arc;
use tokio::sync::watch;
use transport::Credentials;

/// The handles that more than one startup step needs.
pub(super) struct Handles {
    pub(super) clock: Clock,
    pub(super) first_timestamp: u64,
    pub(super) metrics: Arc<Metrics>,
    /// The role, term and leader of this node.
    pub(super) role: watch::Receiver<Option<Changed>>,
    pub(super) inline: InlineJobs,
    pub(super) service: Arc<Service<ServerHost>>,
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
        let (inbox, leader_wait) = (Inbox::default(), LeaderWait::new(role.clone()));
        let freshness = Arc::new(Freshness::new(clock));
        // This is the membership in the state. The driver reports newer memberships when it starts.
        let membership = &recovered.restored.membership;
        let members = Arc::new(Members::with_moves(
            NodeId(config.node.id),
            MemberDirectory::founding(config),
            membership,
            recovered.moves.clone(),
        ));
        let removal = Arc::new(Removal::new(members.clone()));
        let reporter = Arc::new(StatusReporter::new(
            config,
            certificates.credentials().clone(),
            removal.clone(),
            inbox.clone(),
            reads.clone(),
            recovered.shared.clone(),
        ));
        let watches = Arc::new(new_hub(&recovered.shared));
        let runtime = tokio::runtime::Handle::current();
        let long_reads = LongReads::new(config.requests(), recovered.shared.clone(), failures.clone(), runtime.clone());
        let host = ServerHost {
            inbox,
            reads: reads.clone(),
            shared: recovered.shared.clone(),
            freshness: freshness.clone(),
            has_gone_back: recovered.has_gone_back,
            scans: ScanSlots::default(),
            watches: watches.clone(),
            watch_reads: Arc::new(tokio::sync::Semaphore::new(WATCH_READS_MAX)),
            applied: Arc::new(AppliedEntries::new(recovered.shared.clone())),
            members: members.clone(),
            removal: removal.clone(),
            draining: Draining::default(),
            reporter,
            leader_wait,
            commit_notifications: CommitNotifications::default(),
            failures,
            passwords: Passwords::default(),
            request_times: RequestTimes::new(),
            cluster: config.cluster.clone(),
            certificates,
            clients: Arc::new(ClientCertificates::new(recovered.shared.clone(), access_log.clone())),
            access_log,
            health: Health::new(metrics.clone(), recovered.disk.clone()),
            memory,
            runtime,
            long_reads: Arc::new(long_reads),
        };
        let service = Arc::new(Service::new(config.requests(), Arc::new(host)));
        Handles { clock, first_timestamp, metrics, role, inline: InlineJobs::default(), service }
    }

    pub(super) fn host(&self) -> &Arc<ServerHost> {
        self.service.host()
    }

    pub(super) fn credentials(&self) -> &Credentials {
        self.host().certificates.credentials()
    }
}
