//! Background tasks that maintain a node, and the requests that belong to them.
//!
//! This file only creates the tasks. Each task holds the handles that it needs.

mod addresses;
mod audit;
mod backups;
mod certificates;
mod consistency;
pub(crate) mod diagnostics;
mod health;
mod held_leases;
mod invitations;
mod lost_logs;
mod node_settings;
mod purge;
mod requests;

pub(crate) use backups::Downloads;

use crate::config::Configuration;
use crate::node::certificates::clients::ClientCertificates;
use crate::node::disk::data_directory::Recovered;
use crate::node::host::LostLog;
use crate::node::inbox::Inbox;
use crate::node::peers::removal::record_refusals;
use crate::service::executor::Executor;
use crate::service::gate::Gate;
use crate::service::local_node::LocalNode;
use crate::service::settings::LiveSettings;
use audit::Auditor;
use certificates::Renewer;
use consistency::{Checker, Comparisons};
use diagnostics::Diagnostics;
use invitations::Invitations;
use parking_lot::Mutex;
use protocol::proto::control::NodeSettings;
use purge::Purger;
use replica::cluster::moves::MovesNote;
use replica::cluster::removal::RefusalNote;
use replica::disk::marker::Marker;
use std::sync::Arc;
use storage::wal::disk::Disk;
use tokio::sync::Notify;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use transport::PeerLinks;

/// Owns the maintenance tasks of a node, and routes maintenance requests to them.
pub(crate) struct Maintenance {
    pub(crate) gate: Arc<Gate>,
    executor: Arc<Executor>,
    inbox: Inbox,
    clients: Arc<ClientCertificates>,
    live_settings: LiveSettings,
    renewer: Arc<Renewer>,
    auditor: Arc<Auditor>,
    checker: Arc<Checker>,
    pub(crate) downloads: Arc<Downloads>,
    purger: Arc<Purger>,
    invitations: Arc<Invitations>,
    monitor: Arc<health::Monitor>,
    pub(crate) diagnostics: Arc<Diagnostics>,
    /// The data directory, for marker files.
    disk: Arc<dyn Disk>,
    refusal: RefusalNote,
    /// A warning for each insecure setting.
    warnings: Vec<String>,
    settings: NodeSettings,
    /// The settings in effect, as TOML.
    configuration: String,
    /// Notified after each request of `control.proto`.
    has_controlled: Arc<Notify>,
}

impl Maintenance {
    pub(crate) fn new(
        node: &Arc<LocalNode>,
        executor: Arc<Executor>,
        recovered: &Recovered,
        diagnostics: Arc<Diagnostics>,
        config: &Configuration,
    ) -> Maintenance {
        let Diagnostics { certificates, health, metrics, .. } = &*diagnostics;
        let own = node.reporter.own();
        let downloads = Arc::new(Downloads::new(recovered.outgoing.clone(), node.findings.clone(), config));
        Maintenance {
            gate: Gate::new(node.clone(), executor.clone()),
            inbox: node.inbox.clone(),
            clients: node.clients.clone(),
            live_settings: node.settings.clone(),
            renewer: Arc::new(Renewer {
                certificates: certificates.clone(),
                executor: executor.clone(),
                configured_address: own.client.clone(),
                api_names: config.api.names.iter().filter_map(|name| crate::config::api_name(name).ok()).collect(),
            }),
            auditor: Arc::new(Auditor {
                audit: recovered.audit.clone(),
                executor: executor.clone(),
                applied: node.applied.clone(),
                reporter: node.reporter.clone(),
            }),
            checker: Arc::new(Checker {
                comparisons: Comparisons::default(),
                executor: executor.clone(),
                state: node.shared.clone(),
                reporter: node.reporter.clone(),
                failures: node.failures.clone(),
                metrics: metrics.clone(),
                diverged: Marker::diverged(recovered.disk.clone()),
            }),
            purger: Arc::new(Purger {
                state: node.shared.clone(),
                inbox: node.inbox.clone(),
                downloads: downloads.clone(),
                data_dir: recovered.directory.path().to_owned(),
                outgoing: recovered.outgoing.clone(),
                status: Mutex::default(),
                requested: Notify::new(),
            }),
            downloads,
            invitations: Arc::new(Invitations {
                executor: executor.clone(),
                certificates: certificates.clone(),
                access_log: node.access_log.clone(),
                cluster: config.cluster.id.clone(),
            }),
            monitor: Arc::new(health::Monitor {
                executor: executor.clone(),
                health: health.clone(),
                inbox: node.inbox.clone(),
                listeners: node.listeners.clone(),
                shared: Mutex::default(),
            }),
            disk: recovered.disk.clone(),
            refusal: recovered.refusal.clone(),
            warnings: config.api.warnings(),
            settings: node_settings::configured(config),
            configuration: config.text(),
            has_controlled: Arc::default(),
            executor,
            diagnostics,
        }
    }

    /// Starts the background tasks. Dropping the returned set aborts them.
    pub(crate) fn start_tasks(
        &self,
        node: &LocalNode,
        links: Arc<PeerLinks>,
        notices: mpsc::Receiver<LostLog>,
    ) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(certificates::keep_renewed(self.renewer.clone()));
        tasks.spawn(self.monitor.clone().run(links.clone()));
        tasks.spawn(self.monitor.clone().report_symptoms(links.clone()));
        tasks.spawn(lost_logs::send_notices(self.executor.clone(), notices));
        tasks.spawn(node.access_log.clone().keep_written());
        tasks.spawn(audit::lead(self.auditor.clone()));
        tasks.spawn(self.auditor.audit.votes.keep_saved());
        tasks.spawn(consistency::compare_states(self.checker.clone()));
        tasks.spawn(consistency::watch_chained_hashes(self.checker.clone()));
        tasks.spawn(backups::remove_abandoned(self.downloads.clone()));
        tasks.spawn(self.purger.clone().run());
        tasks.spawn(invitations::promote_learners(self.invitations.clone()));
        tasks.spawn(held_leases::release_when_etcd_stops(
            self.executor.clone(),
            node.shared.clone(),
            self.has_controlled.clone(),
        ));
        tasks.spawn(record_refusals(self.refusal.clone(), links.reception()));
        let note = MovesNote::new(self.disk.clone());
        tasks.spawn(addresses::commit_moves(self.executor.clone(), node.freshness.clone(), note, links));
        tasks
    }
}
