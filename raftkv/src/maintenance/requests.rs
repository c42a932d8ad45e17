//! Passes the maintenance requests of the native protocol through the gate, and on to the task that they concern.

use super::{Maintenance, audit, backups, invitations, node_settings};
use crate::clock::wall_clock_ms;
use crate::node::blocking::blocking;
use crate::service::gate::{Caller, Intent, Operation, Principal, Refusal, Ticket};
use bytes::Bytes;
use prost::Message;
use protocol::maintenance::{MaintenanceRequest, REQUEST_BYTES_MAX, unsupported};
use protocol::proto::admin::request::Kind as Admin;
use protocol::proto::client::ErrorCode;
use protocol::proto::control::request::Kind as Control;
use protocol::proto::operations::request::Kind as Operate;
use protocol::proto::operations::{self, LogPart};
use protocol::proto::{admin, control};
use raft::{LogRange, NodeId, RepairId};
use replica::consensus::driver::Input;
use replica::serving::requests::ReadLevel;
use replica::serving::{history, undo};
use std::sync::Arc;
use std::time::Instant;
use transport::AdminError;

/// An encoded reply.
type Reply = Result<Vec<u8>, Refusal>;

impl Maintenance {
    pub(crate) async fn answer(self: Arc<Self>, caller: Caller, request: MaintenanceRequest) -> Reply {
        match request {
            MaintenanceRequest::Admin(request) => {
                let request = request.kind.ok_or_else(unsupported)?;
                let ticket = self.gate.enter(caller, Intent::Admin(&request)).await?;
                ticket.finish(self.administer(ticket.clone(), request).await)
            }
            MaintenanceRequest::Control(encoded) => {
                // A list takes far more memory than its encoding, and only a migration sends long lists.
                if encoded.len() > REQUEST_BYTES_MAX {
                    self.gate.enter(caller.clone(), Intent::Route(Operation::Migrate)).await?;
                }
                let control::Request { kind, user, credential } = decode(encoded)?;
                let request = kind.ok_or_else(unsupported)?;
                let caller = self.gate.rules.on_behalf_of(caller, user.as_deref(), &credential)?;
                let ticket = self.gate.enter(caller, Intent::Control(&request)).await?;
                ticket.finish(self.control(&ticket, request).await)
            }
            MaintenanceRequest::Operation(request) => {
                match self.gate.enter(caller.clone(), Intent::Operate(&request)).await {
                    Ok(ticket) => ticket.finish(self.operate(&ticket, request).await),
                    // An operator must be able to find out why a node reaches no leader.
                    Err(Refusal::Recovering | Refusal::Behind) if matches!(request, Operate::Diagnose(_)) => {
                        let ticket = self.gate.enter(caller, Intent::Route(Operation::CheckLinks)).await?;
                        Ok(self.diagnostics.diagnose(&ticket, "").await.encode_to_vec())
                    }
                    Err(refusal) => Err(refusal),
                }
            }
        }
    }

    /// Issues certificates in exchange for a token. A newcomer behind a load balancer may be unable to reach the
    /// leader, so a follower forwards the request. If that fails, the newcomer may still try the leader itself.
    pub(crate) async fn enrol(self: Arc<Self>, caller: Caller, request: admin::EnrolRequest) -> Reply {
        let ticket = self.gate.enter(caller, Intent::Route(Operation::Enrol)).await?;
        let forwarded = operations::Request { kind: Some(Operate::Enrol(request.encode_to_vec().into())) };
        let at_leader = async { Some(self.executor.ask(&self.executor.other_leader()?, &forwarded).await) };
        ticket.finish(match at_leader.await {
            Some(Ok(reply)) => Ok(reply.into()),
            Some(Err(AdminError::Node(refused))) => Err(refused.into()),
            Some(Err(_)) | None => invitations::enrol(&self.invitations, &ticket, request).await,
        })
    }

    async fn administer(self: Arc<Self>, ticket: Ticket, request: Admin) -> Reply {
        Ok(match request {
            Admin::Certificates(_) => {
                let warnings = admin::SecurityWarnings { warnings: self.warnings.clone() };
                [self.renewer.certificates.status().encode_to_vec(), warnings.encode_to_vec()].concat()
            }
            Admin::Order(order) => self.renewer.execute(order).await?.encode_to_vec(),
            Admin::Renew(keys) => self.renewer.sign_for(sender(&ticket), keys)?.encode_to_vec(),
            Admin::Issuer(_) => self.renewer.issuer_for(sender(&ticket))?.encode_to_vec(),
            Admin::OpenSnapshot(_) => {
                // This refuses the state of a node that was removed.
                ticket.readable(ReadLevel::Stale { age_max: None }).await?;
                blocking(move || self.downloads.open(&ticket)).await?.encode_to_vec()
            }
            Admin::ReadSnapshot(block) => blocking(move || self.downloads.read(&ticket, block)).await?,
            Admin::CloseSnapshot(id) => {
                blocking(move || self.downloads.close(id)).await;
                Vec::new()
            }
            Admin::Hash(round) => self.checker.comparisons.join_round(round).await?.encode_to_vec(),
            Admin::LogEnd(_) => log_end(&ticket).await?.encode_to_vec(),
            Admin::Audit(it) => audit::answer(self.auditor.clone(), &ticket, it.kind.ok_or_else(unsupported)?).await?,
        })
    }

    async fn control(&self, ticket: &Ticket, request: Control) -> Reply {
        if matches!(request, Control::Settings(_)) {
            let capacity_bytes = ticket.status().await?.capacity_bytes();
            return Ok(node_settings::in_effect(
                self.gate.request_limits(),
                &self.live_settings.values(),
                ticket.listeners(),
                &self.diagnostics.certificates,
                capacity_bytes,
                self.settings.clone(),
            )
            .encode_to_vec());
        }
        let reply =
            replica::serving::control::execute(&self.executor.service, &ticket.admitted.permissions(), &request)
                .await?;
        self.has_controlled.notify_one();
        Ok(reply.encode_to_vec())
    }

    async fn operate(&self, ticket: &Ticket, request: Operate) -> Reply {
        let health = &self.diagnostics.health;
        Ok(match request {
            Operate::Report(_) => {
                let mut report = health.report().await.ok_or(Refusal::Stopping)?;
                if !ticket.may_see_holders() {
                    report.shortages.iter_mut().for_each(|shortage| shortage.holder = None);
                    report.expiring_certificate.iter_mut().for_each(|certificate| certificate.user = None);
                }
                report.encode_to_vec()
            }
            Operate::Share(observations) => {
                self.monitor.accept(sender(ticket), &observations.all);
                Vec::new()
            }
            Operate::LostLog(timestamp) => {
                self.inbox.push(Input::LostLog { timestamp, repair: RepairId(rand::random()) });
                Vec::new()
            }
            Operate::Settings(_) => ticket.settings().encode_to_vec(),
            Operate::LogLevel(change) => crate::log_output::level::change(change)?.encode_to_vec(),
            Operate::Quotas(_) => ticket.quotas().encode_to_vec(),
            Operate::Load(_) => ticket.load().await.encode_to_vec(),
            Operate::Folders(request) => ticket.folders(&request).await?.encode_to_vec(),
            Operate::Diagnose(_) => self.diagnostics.diagnose(ticket, &self.configuration).await.encode_to_vec(),
            Operate::BackupStored(_) => {
                health.record_backup(wall_clock_ms() / 1000);
                Vec::new()
            }
            Operate::ChangesStored(through_ms) => {
                health.record_backed_up(through_ms.min(wall_clock_ms()) / 1000);
                Vec::new()
            }
            Operate::BackupTrouble(trouble) => {
                *health.backup_trouble.lock() = Some((trouble, Instant::now()));
                Vec::new()
            }
            Operate::Hold(request) => {
                undo::hold(&self.executor.service, ticket.admitted.permissions(), request).await?;
                Vec::new()
            }
            Operate::CheckWrites(request) => {
                let quotas = ticket.quotas().quotas;
                undo::check_writes(&self.executor.service, ticket.admitted.permissions(), request, quotas)
                    .await?
                    .encode_to_vec()
            }
            Operate::Times(request) => ticket.times(request).await?.encode_to_vec(),
            Operate::Log(request) => {
                let part = history::log_part(&self.executor.service, ticket.log(), request).await?;
                // The entries may include the revocation of the caller's role.
                ticket.admitted.check(None)?;
                let lineage = backups::lineage(ticket).to_string();
                LogPart { lineage, cluster: self.invitations.cluster.clone(), ..part }.encode_to_vec()
            }
            Operate::Purge(index) => self.purger.request(index).encode_to_vec(),
            Operate::ClientCertificates(_) => self.clients.list().encode_to_vec(),
            Operate::Enrol(request) => invitations::enrol(&self.invitations, ticket, decode(request)?).await?,
        })
    }
}

fn decode<M: Message + Default>(request: Bytes) -> Result<M, Refusal> {
    M::decode(request).map_err(|it| Refusal::new(ErrorCode::Invalid, format!("the request cannot be decoded: {it}")))
}

fn sender(ticket: &Ticket) -> NodeId {
    let Principal::Member(id) = ticket.caller().principal else { unreachable!("only members get this ticket") };
    id
}

async fn log_end(ticket: &Ticket) -> Result<admin::LogEnd, Refusal> {
    let last = ticket.driver_status().await?.log_last;
    let applied = ticket.state().published().applied;
    let term = if applied.index == last {
        applied.term
    } else {
        let log = ticket.log();
        let entries = blocking(move || log.entries(LogRange { first: last, last }, 0)).await.unwrap_or_default();
        entries.first().ok_or_else(|| Refusal::new(ErrorCode::Unavailable, "the log is being written"))?.term
    };
    Ok(admin::LogEnd { term: term.0, index: last.0 })
}
