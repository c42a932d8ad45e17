//! Background tasks that maintain a node, and the requests that belong to them
//! (`protocol/proto/admin.proto`).
//!
//! Maintenance requests concern one node and its files. They therefore bypass the
//! [service](replica::internal::service), and most of them work without a majority. This file only creates
//! the tasks and routes requests to them. Each task holds the handles that it needs.

mod access;
mod addresses;
mod audit;
mod backups;
mod certificates;
mod consistency;
mod control;
mod health;
mod held_leases;
mod invitations;
mod lost_logs;
mod peers;
mod purge;
mod records;

pub(crate) use access::{check_root, pending_record};
pub(crate) use backups::Downloads;

use crate::config::Configuration;
use crate::config::cluster_settings::RecordedSettings;
use crate::metrics::Metrics;
use crate::node::blocking::blocking;
use crate::node::certificates::Certificates;
use crate::node::disk::data_directory::Recovered;
use crate::node::host::LostLog;
use crate::node::peers::removal::record_refusals;
use crate::service::caller::Caller;
use crate::service::health::Health;
use crate::service::pipeline::Pipeline;
use audit::Auditor;
use bytes::Bytes;
use certificates::Renewer;
use consistency::{Checker, Comparisons};
use invitations::Invitations;
use peers::Peers;
use prost::Message;
use protocol::internal::Source;
use protocol::internal::control::NodeSettings;
use protocol::internal::health::Observation;
use protocol::internal::maintenance::unsupported;
use protocol::internal::operations::{LogPart, LogRequest};
use purge::Purger;
use raft::{LogRange, NodeId, RepairId};
use replica::internal::driver::Input;
use replica::internal::marker::Marker;
use replica::internal::moves::MovesNote;
use replica::internal::removal::RefusalNote;
use replica::internal::requests::{ReadLevel, Refused, error};
use std::net::SocketAddr;
use std::sync::Arc;
use storage::wal::LogReader;
use storage::wal::LogStore;
use storage::wal::disk::Disk;
use tokio::sync::Notify;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use transport::proto::admin::{self as wire, request::Kind};
use transport::proto::client::ErrorCode;
use transport::{Identity, PeerLinks};

/// Owns the maintenance tasks of a node, and routes maintenance requests to them.
pub(crate) struct Maintenance {
    caller: Arc<Caller>,
    peers: Peers,
    renewer: Arc<Renewer>,
    auditor: Arc<Auditor>,
    checker: Arc<Checker>,
    downloads: Arc<Downloads>,
    pub(crate) purger: Arc<Purger>,
    invitations: Arc<Invitations>,
    monitor: Arc<health::Monitor>,
    log: LogReader,
    /// The data directory, for marker files.
    disk: Arc<dyn Disk>,
    refusal: RefusalNote,
    /// A warning for each insecure setting.
    warnings: Vec<String>,
    settings: NodeSettings,
    /// Notified after each request of `control.proto`.
    has_controlled: Arc<Notify>,
}

impl Maintenance {
    pub(crate) fn new(
        caller: Caller,
        recovered: &Recovered,
        certificates: Arc<Certificates>,
        health: Arc<Health>,
        metrics: Arc<Metrics>,
        config: &Configuration,
    ) -> Maintenance {
        let caller = Arc::new(caller);
        let node = caller.node();
        let (peers, own) = (Peers::new(node.members.clone(), caller.clone()), node.reporter.own());
        let downloads = Arc::new(Downloads::new(
            recovered.outgoing.clone(),
            node.shared.clone(),
            node.failures.clone(),
            RecordedSettings::of(config),
            own.name.clone(),
        ));
        Maintenance {
            renewer: Arc::new(Renewer {
                certificates: certificates.clone(),
                peers: peers.clone(),
                configured_address: own.client.clone(),
                api_names: config.api.names.iter().filter_map(|name| crate::config::api_name(name).ok()).collect(),
            }),
            auditor: Arc::new(Auditor { audit: recovered.audit.clone(), peers: peers.clone() }),
            checker: Arc::new(Checker {
                comparisons: Comparisons::default(),
                peers: peers.clone(),
                state: node.shared.clone(),
                reporter: node.reporter.clone(),
                metrics,
                diverged: Marker::diverged(recovered.disk.clone()),
                failures: node.failures.clone(),
            }),
            purger: Arc::new(Purger::new(
                node.clone(),
                downloads.clone(),
                recovered.directory.path(),
                &recovered.outgoing,
            )),
            downloads,
            invitations: Arc::new(Invitations {
                caller: caller.clone(),
                peers: peers.clone(),
                certificates: certificates.clone(),
                cluster: config.cluster.id.clone(),
            }),
            monitor: Arc::new(health::Monitor::new(caller.clone(), peers.clone(), health)),
            log: recovered.log.reader(),
            disk: recovered.disk.clone(),
            refusal: recovered.refusal.clone(),
            warnings: config.api.warnings(),
            settings: control::node_settings(config),
            has_controlled: Arc::default(),
            peers,
            caller,
        }
    }

    /// Starts the background tasks. Dropping the returned set aborts them.
    pub(crate) fn start_tasks(&self, links: Arc<PeerLinks>, notices: mpsc::Receiver<LostLog>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(certificates::keep_renewed(self.renewer.clone()));
        tasks.spawn(self.monitor.clone().run(links.clone()));
        tasks.spawn(lost_logs::send_notices(self.peers.clone(), notices));
        tasks.spawn(self.pipeline().access_log().clone().keep_written());
        tasks.spawn(audit::lead(self.auditor.clone()));
        tasks.spawn(self.auditor.audit.votes.keep_saved());
        tasks.spawn(consistency::compare_states(self.checker.clone()));
        tasks.spawn(consistency::watch_chained_hashes(self.checker.clone()));
        tasks.spawn(backups::remove_abandoned(self.downloads.clone()));
        tasks.spawn(self.purger.clone().run());
        tasks.spawn(invitations::promote_learners(self.invitations.clone()));
        tasks.spawn(held_leases::release_when_etcd_stops(self.caller.clone(), self.has_controlled.clone()));
        tasks.spawn(record_refusals(self.refusal.clone(), links.reception()));
        let (members, freshness) = (self.peers.members.clone(), self.caller.node().freshness.clone());
        let note = MovesNote::new(self.disk.clone());
        tasks.spawn(addresses::commit_moves(self.caller.clone(), members, freshness, note, links));
        tasks
    }

    pub(crate) async fn answer(
        self: Arc<Self>,
        client: Identity,
        source: Arc<Source>,
        request: wire::Request,
    ) -> Result<Bytes, Refused> {
        let (action, details) = records::of_admin(request.kind.as_ref());
        let record = pending_record(self.pipeline(), &client, &source, action, details);
        let result = self.route(client, request).await;
        record.iter().for_each(|record| record.finish_with(&result));
        result
    }

    /// Accepts the leader's observations of the members.
    pub(crate) fn accept_observations(&self, sender: &Identity, all: &[Observation]) -> Result<(), Refused> {
        self.monitor.accept(sender, all)
    }

    /// Accepts a leader's notice that this node has lost its log.
    pub(crate) fn accept_lost_log(&self, sender: &Identity, timestamp: u64) -> Result<(), Refused> {
        // The membership on a reverted disk may not include the leader yet.
        if !sender.node_id().is_some_and(|id| self.peers.members.view().peers.admits(id)) {
            self.peers.member(sender)?;
        }
        self.caller.node().inbox.push(Input::LostLog { timestamp, repair: RepairId(rand::random()) });
        Ok(())
    }

    async fn route(self: Arc<Self>, client: Identity, request: wire::Request) -> Result<Bytes, Refused> {
        let reply = match request.kind.ok_or_else(unsupported)? {
            Kind::Certificates(_) => {
                let warnings = self.warnings.clone();
                [
                    self.renewer.certificates.status().encode_to_vec(),
                    wire::SecurityWarnings { warnings }.encode_to_vec(),
                ]
                .concat()
            }
            Kind::Order(order) => self.renewer.execute(order).await?.encode_to_vec(),
            Kind::Renew(keys) => self.renewer.sign_for(NodeId(self.peers.member(&client)?.id), keys)?.encode_to_vec(),
            Kind::Issuer(_) => self.renewer.issuer_for(&self.peers.member(&client)?)?.encode_to_vec(),
            Kind::OpenSnapshot(options) => self.open_snapshot(&client, options).await?.encode_to_vec(),
            Kind::ReadSnapshot(block) => {
                check_root(self.pipeline(), &client)?;
                blocking(move || self.downloads.read(block)).await?
            }
            Kind::CloseSnapshot(id) => {
                check_root(self.pipeline(), &client)?;
                blocking(move || self.downloads.close(id)).await;
                Vec::new()
            }
            Kind::Hash(round) => {
                self.peers.member(&client)?;
                self.checker.comparisons.join_round(round).await?.encode_to_vec()
            }
            Kind::LogEnd(_) => self.log_end().await?.encode_to_vec(),
            Kind::Audit(request) => {
                audit::answer(self.auditor.clone(), &client, request.kind.ok_or_else(unsupported)?).await?
            }
        };
        Ok(reply.into())
    }

    /// Handles a request about alarms, settings or the migration from etcd.
    pub(crate) async fn control(
        self: Arc<Self>,
        client: Identity,
        source: Arc<Source>,
        request: Bytes,
    ) -> Result<Bytes, Refused> {
        let reply = control::answer(self.pipeline(), self.settings, &client, &source, request).await?;
        self.has_controlled.notify_one();
        Ok(reply.into())
    }

    /// Returns entries for a continuous backup.
    pub(crate) async fn log_part(&self, request: LogRequest) -> Result<LogPart, Refused> {
        let part = replica::internal::history::log_part(self.caller.service(), self.log.clone(), request).await?;
        Ok(LogPart { cluster: self.caller.node().reporter.cluster().to_owned(), ..part })
    }

    pub(crate) fn downloads(&self) -> Arc<Downloads> {
        self.downloads.clone()
    }

    /// Issues certificates in exchange for a token, or has the leader issue them.
    pub(crate) async fn enrol(
        self: Arc<Self>,
        address: SocketAddr,
        request: wire::EnrolRequest,
    ) -> Result<Bytes, Refused> {
        match invitations::forward(&self.invitations, &request).await {
            Some(result) => result,
            None => self.enrol_here(Some(address), request).await,
        }
    }

    /// Handles an enrolment that another member has forwarded. It is not forwarded again.
    pub(crate) async fn enrol_for_member(
        &self,
        sender: &Identity,
        source: &Source,
        request: Bytes,
    ) -> Result<Bytes, Refused> {
        self.peers.member(sender)?;
        let request = Message::decode(request).map_err(|cause| error(ErrorCode::Invalid, cause.to_string()))?;
        self.enrol_here(source.address(), request).await
    }

    async fn enrol_here(&self, address: Option<SocketAddr>, request: wire::EnrolRequest) -> Result<Bytes, Refused> {
        let result = invitations::enrol(&self.invitations, address, request).await;
        result.inspect_err(|error| self.pipeline().log_if_denied(None, address, "use_token", error))
    }

    fn pipeline(&self) -> &Pipeline {
        self.caller.pipeline()
    }

    async fn open_snapshot(
        &self,
        client: &Identity,
        options: wire::SnapshotOptions,
    ) -> Result<wire::Snapshot, Refused> {
        let level = if options.stale { ReadLevel::Stale { age_max: None } } else { ReadLevel::Linearizable };
        self.caller.service().readable(level, None).await?;
        check_root(self.pipeline(), client)?;
        let downloads = self.downloads.clone();
        let snapshot = blocking(move || downloads.open(options.check)).await?;
        tracing::info!(%client, blocks = snapshot.blocks, "a snapshot is being downloaded");
        Ok(snapshot)
    }

    async fn log_end(self: Arc<Self>) -> Result<wire::LogEnd, Refused> {
        let busy = || error(ErrorCode::Unavailable, "the log is being written");
        let last = self.caller.node().reporter.ask_driver().await.ok_or_else(busy)?.log_last;
        let applied = self.caller.node().shared.published().applied;
        let term = if applied.index == last {
            applied.term
        } else {
            let entries = blocking(move || self.log.entries(LogRange { first: last, last }, 0)).await;
            entries.ok().and_then(|entries| Some(entries.first()?.term)).ok_or_else(busy)?
        };
        Ok(wire::LogEnd { term: term.0, index: last.0 })
    }
}
