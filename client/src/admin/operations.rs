//! The requests of `crates/protocol/proto/operations.proto`. They are not part of the public API.

use super::status::{Member, MemberStatus, PROBE_TIMEOUT, Status};
use crate::client::{Client, unexpected_response};
use crate::error::Error;
use crate::routing::policy::Purpose;
use prost::Message;
use protocol::Response;
use protocol::proto::client as wire;
use protocol::proto::operations::*;
use tokio::task::JoinSet;

#[doc(hidden)]
impl Client {
    /// Sends a request to the node at this address.
    pub async fn operate<T: Message + Default>(&self, address: &str, kind: request::Kind) -> Result<T, Error> {
        let is_change = matches!(kind, request::Kind::LogLevel(LogLevelChange { filter: Some(_), .. }));
        let request = &Request { kind: Some(kind) };
        if is_change {
            self.change_at(address, request, self.timeout()).await
        } else {
            self.control_at(address, request).await
        }
    }

    /// Returns the next sizes of the folders below a prefix.
    pub async fn folders(&self, request: FoldersRequest) -> Result<Folders, Error> {
        let (address, _) =
            self.call(Purpose::StaleRead, protocol::Request::Status(wire::StatusRequest::default())).await?;
        self.operate(&address, request::Kind::Folders(request)).await
    }

    /// Returns the settings of the leader, or those of another node if the leader does not respond. The
    /// second result says whether they are the leader's.
    pub async fn settings(&self) -> Result<(Settings, bool), Error> {
        let (address, response) =
            self.call(Purpose::StaleRead, protocol::Request::Status(wire::StatusRequest::default())).await?;
        let Response::Status(status) = response else { return Err(unexpected_response(Purpose::Read, &address)) };
        let ask = async |address: &str| self.operate(address, request::Kind::Settings(Empty {})).await;
        if let Some(leader) = status.members.iter().find(|it| it.id == status.leader && it.id != status.node)
            && let Ok(Ok(settings)) = tokio::time::timeout(PROBE_TIMEOUT, ask(&leader.client_address)).await
        {
            return Ok((settings, true));
        }
        Ok((ask(&address).await?, status.leader == status.node))
    }

    /// Completes the result of [`cluster_status`](Client::cluster_status) with the reports of the nodes.
    pub async fn observe_nodes(&self, nodes: &[MemberStatus]) -> Vec<Observation> {
        let (mut all, mut reports) = (Vec::new(), JoinSet::new());
        for (position, node) in nodes.iter().enumerate() {
            all.push(observation(node));
            if node.status.is_ok() {
                let (client, address) = (self.clone(), node.address.clone());
                reports.spawn(async move {
                    let report = client.operate(&address, request::Kind::Report(Empty {}));
                    (position, tokio::time::timeout(PROBE_TIMEOUT, report).await.ok().and_then(Result::ok))
                });
            }
        }
        for (position, report) in reports.join_all().await {
            all[position].report = report;
        }
        all
    }

    /// Returns the revision at a time, and the times of revisions.
    pub async fn times(&self, request: TimesRequest) -> Result<Times, Error> {
        if !request.is_stale {
            return self.operate_at_leader(&request::Kind::Times(request)).await;
        }
        let (address, _) =
            self.call(Purpose::StaleRead, protocol::Request::Status(wire::StatusRequest::default())).await?;
        self.operate(&address, request::Kind::Times(request)).await
    }

    /// Sends a request to the leader, and repeats it if the leader changes.
    pub async fn operate_at_leader<T: Message + Default>(&self, kind: &request::Kind) -> Result<T, Error> {
        self.at_leader(|address| async move { self.operate(&address, kind.clone()).await }).await
    }

    /// Tells the first of these nodes that responds that a backup is safely stored. That node tells the other members.
    pub async fn record_backup(&self, addresses: &[String]) {
        for address in addresses {
            let recorded = self.operate::<Empty>(address, request::Kind::BackupStored(Empty {}));
            if let Ok(Ok(_)) = tokio::time::timeout(PROBE_TIMEOUT, recorded).await {
                return;
            }
        }
        // The backup is good even if no node records it.
        tracing::debug!("the time of the backup was not recorded");
    }
}

fn observation(node: &MemberStatus) -> Observation {
    let error = node.status.as_ref().err();
    Observation {
        member: node.member.as_ref().map(member),
        address: node.address.clone(),
        status: node.status.as_ref().ok().map(status),
        failure: error.map(Error::detail).unwrap_or_default(),
        is_refused: error.is_some_and(Error::is_permission),
        report: None,
    }
}

fn member(member: &Member) -> wire::Member {
    let Member { id, name, peer_address, client_address, kind, under_repair } = member.clone();
    wire::Member { id, name, peer_address, client_address, kind, under_repair }
}

/// Converts the fields that the verdict depends on.
fn status(status: &Status) -> wire::StatusReply {
    wire::StatusReply {
        node: status.node,
        name: status.name.clone(),
        role: status.role.clone(),
        term: status.term,
        leader: status.leader.unwrap_or(0),
        commit: status.commit,
        applied: status.applied,
        log_last: status.log_last,
        revision: status.revision,
        state_hash: status.state_hash.clone().into(),
        members: status.members.iter().map(member).collect(),
        state_bytes: status.state_bytes,
        under_repair: status.under_repair,
        quota_bytes: status.quota_bytes.unwrap_or(0),
        full: status.full,
        uptime_ms: u64::try_from(status.uptime.as_millis()).unwrap_or(u64::MAX),
        background_errors: status.background_errors,
        ..wire::StatusReply::default()
    }
}
