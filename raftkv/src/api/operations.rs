//! Handles the requests of `protocol/proto/operations.proto`.

use crate::api::diagnostics::Diagnostics;
use crate::api::folders;
use crate::api::http::metrics_page;
use crate::api::quic::requester;
use crate::clock::wall_clock_ms;
use crate::config::check_address;
use crate::log_output;
use crate::maintenance::{Maintenance, check_root, pending_record};
use crate::node::certificates::clients::ClientCertificates;
use crate::service::pipeline::Sender;
use axum::http::HeaderMap;
use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use protocol::internal::Source;
use protocol::internal::operations::request::Kind;
use protocol::internal::operations::{self as wire};
use replica::internal::history;
use replica::internal::requests::{Refused, error};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use transport::Identity;
use transport::internal::check_link;
use transport::proto::client::{ErrorCode, Member};

/// The metrics come from the disk in part, and the disk may be the problem.
const METRICS_TIMEOUT: Duration = Duration::from_secs(3);

/// Reports on the node's health, load, settings and quotas, tests its links, lists the certificates of its clients, and
/// changes its log level.
pub(crate) struct Operations {
    pub(crate) clients: Arc<ClientCertificates>,
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) diagnostics: Arc<Diagnostics>,
    /// The settings in effect, as TOML.
    pub(crate) configuration: String,
}

impl Operations {
    pub(crate) async fn answer(
        self: Arc<Self>,
        client: Identity,
        source: Arc<Source>,
        request: Kind,
    ) -> Result<Bytes, Refused> {
        let Diagnostics { pipeline, health, .. } = &*self.diagnostics;
        // The links must be diagnosed without a majority too, and their state is no secret.
        if matches!(request, Kind::Diagnose(_)) && pipeline.node().is_replaying() {
            let links = self.diagnose().await.links;
            return Ok(wire::Diagnosis { links, ..wire::Diagnosis::default() }.encode_to_vec().into());
        }
        if !matches!(
            request,
            Kind::Report(_)
                | Kind::Settings(_)
                | Kind::Folders(_)
                | Kind::Times(_)
                | Kind::Share(_)
                | Kind::Enrol(_)
                | Kind::LostLog(_)
        ) {
            let allowed = check_root(pipeline, &client);
            pending_record(pipeline, &client, &source, "maintain", None).iter().for_each(|it| it.finish_with(&allowed));
            allowed?;
        }
        let reply = match request {
            Kind::Report(_) => {
                let stopping = || error(ErrorCode::Unavailable, "the node is stopping");
                let mut report = health.report().await.ok_or_else(stopping)?;
                if check_root(pipeline, &client).is_err() {
                    report.shortages.iter_mut().for_each(|shortage| shortage.holder = None);
                }
                report.encode_to_vec()
            }
            Kind::Share(observations) => {
                self.maintenance.accept_observations(&client, &observations.all)?;
                Vec::new()
            }
            Kind::LostLog(timestamp) => {
                self.maintenance.accept_lost_log(&client, timestamp)?;
                Vec::new()
            }
            Kind::Settings(_) => pipeline.node().settings.list().encode_to_vec(),
            Kind::LogLevel(change) => {
                let details =
                    change.filter.as_ref().map(|it| json!({ "level": it, "duration_ms": change.duration_ms }));
                let record = pending_record(pipeline, &client, &source, "change_log_level", details);
                let result = log_output::level::change(change);
                record.iter().for_each(|record| record.finish_with(&result));
                result?.encode_to_vec()
            }
            Kind::Quotas(_) => pipeline.node().accounts.quotas().encode_to_vec(),
            Kind::Load(_) => pipeline.node().measure_load().await.encode_to_vec(),
            Kind::Folders(request) => {
                let sender = Sender { requester: requester(&client), source: Some(&source) };
                folders::page(pipeline, sender, &request).await?.encode_to_vec()
            }
            Kind::Diagnose(_) => self.diagnose().await.encode_to_vec(),
            Kind::BackupStored(_) => {
                health.record_backup(wall_clock_ms() / 1000);
                Vec::new()
            }
            Kind::Times(request) => history::times(pipeline.service(), request).await?.encode_to_vec(),
            Kind::Log(request) => {
                let part = self.maintenance.log_part(request).await?;
                // The node may have learned only now that the user has lost the role.
                check_root(pipeline, &client)?;
                part.encode_to_vec()
            }
            Kind::ChangesStored(through_ms) => {
                health.record_backed_up(through_ms.min(wall_clock_ms()) / 1000);
                Vec::new()
            }
            Kind::Purge(index) => self.maintenance.purger.request(index).encode_to_vec(),
            Kind::ClientCertificates(_) => self.clients.list().encode_to_vec(),
            Kind::Enrol(request) => return self.maintenance.enrol_for_member(&client, &source, request).await,
        };
        Ok(reply.into())
    }

    async fn diagnose(&self) -> wire::Diagnosis {
        let (node, headers) = (self.diagnostics.pipeline.node(), HeaderMap::new());
        let view = node.members.view();
        let check = async |member: &Member| {
            // The HTTPS port usually has the number of the client port.
            let tcp_port = check_address(&member.client_address).ok().map(|(_, port)| port);
            check_link(
                &member.name,
                Some(member.id),
                &member.peer_address,
                tcp_port,
                self.diagnostics.certificates.credentials(),
            )
            .await
        };
        let mut checks = Vec::new();
        for member in view.members.values() {
            if member.id != node.members.own().0 {
                checks.push(check(member));
            }
        }
        let (links, metrics) =
            tokio::join!(join_all(checks), timeout(METRICS_TIMEOUT, metrics_page(&self.diagnostics, &headers, true)));
        let metrics = metrics.ok().flatten().map(|(_, text)| text).unwrap_or_default();
        wire::Diagnosis { links, configuration: self.configuration.clone(), metrics }
    }
}
