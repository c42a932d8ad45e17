//! The `Maintenance` service.

mod alarms;
mod snapshot;

use super::call::reply;
use super::errors::{bad_leader_transferee, invalid_downgrade_target, not_leader, stopped};
use super::kv::ranges::pairs;
use super::{API_VERSION, CLUSTER_VERSION, EtcdApi, STORAGE_VERSION, signed};
use crate::node::status::NodeStatus;
use etcd_api::etcdserverpb::downgrade_request::DowngradeAction;
use etcd_api::etcdserverpb::maintenance_server::Maintenance;
use etcd_api::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeInfo, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse,
    SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use futures_util::stream::{BoxStream, TryStreamExt};
use prost::Message;
use storage::state::Access;
use tonic::{Request, Response, Status};
use transport::proto::client as wire;
use xxhash_rust::xxh3::Xxh3;

#[tonic::async_trait]
impl Maintenance for EtcdApi {
    async fn alarm(&self, request: Request<AlarmRequest>) -> Result<Response<AlarmResponse>, Status> {
        let alarms = self.answer_alarm(request.into_inner()).await?;
        Ok(Response::new(AlarmResponse { header: Some(self.newest_header()), alarms }))
    }

    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let status = self.status_now().await?;
        let mut errors = Vec::new();
        if status.leader.is_none() {
            errors.push("etcdserver: no leader".to_owned());
        }
        for alarm in self.active_alarms(&status).await {
            errors.push(format!("memberID:{} alarm:{} ", alarm.member_id, alarm.alarm().as_str_name()));
        }
        Ok(Response::new(StatusResponse {
            header: Some(self.header(status.revision)),
            version: API_VERSION.to_owned(),
            db_size: signed(status.state_bytes),
            leader: status.leader.unwrap_or(0),
            raft_index: status.commit,
            raft_term: status.term,
            raft_applied_index: status.applied,
            errors,
            db_size_in_use: signed(status.state_bytes),
            is_learner: status.standing == "learner",
            storage_version: STORAGE_VERSION.to_owned(),
            db_size_quota: signed(status.quota_bytes.unwrap_or(0)),
            downgrade_info: Some(DowngradeInfo::default()),
        }))
    }

    /// Does nothing, because disk space is reclaimed in the background.
    async fn defragment(&self, _: Request<DefragmentRequest>) -> Result<Response<DefragmentResponse>, Status> {
        self.permit(Access::may_govern)?;
        Ok(Response::new(DefragmentResponse { header: None }))
    }

    /// Returns a hash that is equal on all members that have applied the same entries.
    async fn hash(&self, _: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        self.permit(Access::may_govern)?;
        let published = self.node().shared.published();
        Ok(Response::new(HashResponse {
            header: Some(self.header(published.revision)),
            hash: short(published.state_hash),
        }))
    }

    /// Hashes all key-value pairs at a revision. The hash is therefore equal on all members,
    /// whatever they have applied or compacted since.
    async fn hash_kv(&self, request: Request<HashKvRequest>) -> Result<Response<HashKvResponse>, Status> {
        self.permit(Access::may_govern)?;
        let revision = u64::try_from(request.into_inner().revision).ok().filter(|revision| *revision > 0);
        let all = wire::ScanRequest { revision, level: wire::ReadLevel::Stale.into(), ..wire::ScanRequest::default() };
        let mut pieces = self.pieces(all).await?;
        let (mut hash, mut newest) = (Xxh3::new(), 0);
        while let Some(piece) = pieces.try_next().await? {
            newest = piece.header.unwrap_or_default().revision;
            hash.update(&pairs(piece.kvs).encode_to_vec());
        }
        let compact_revision = self.node().shared.reader().compacted_revision();
        Ok(Response::new(HashKvResponse {
            header: Some(self.header(newest)),
            hash: short(hash.digest128().to_be_bytes()),
            // As in etcd, -1 means that nothing has been compacted yet.
            compact_revision: if compact_revision == 0 { -1 } else { signed(compact_revision) },
            hash_revision: signed(revision.unwrap_or(newest)),
        }))
    }

    type SnapshotStream = BoxStream<'static, Result<SnapshotResponse, Status>>;

    async fn snapshot(&self, _: Request<SnapshotRequest>) -> Result<Response<Self::SnapshotStream>, Status> {
        self.permit(Access::may_govern)?;
        self.stream_snapshot().await.map(Response::new)
    }

    async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> Result<Response<MoveLeaderResponse>, Status> {
        self.permit(Access::may_govern)?;
        if self.leader_id() != Some(self.member_id) {
            return Err(not_leader());
        }
        let target = request.into_inner().target_id;
        let is_voter = self.members().iter().any(|member| member.id == target && !member.is_learner);
        if !is_voter {
            return Err(bad_leader_transferee());
        }
        let transfer = wire::LeaderTransferRequest { target };
        reply!(self.call(transport::Request::LeaderTransfer(transfer)).await, LeaderTransfer)?;
        Ok(Response::new(MoveLeaderResponse { header: None }))
    }

    async fn downgrade(&self, request: Request<DowngradeRequest>) -> Result<Response<DowngradeResponse>, Status> {
        self.permit(Access::may_govern)?;
        match request.into_inner().action() {
            DowngradeAction::Cancel => {
                let header = Some(self.newest_header());
                Ok(Response::new(DowngradeResponse { header, version: CLUSTER_VERSION.to_owned() }))
            }
            DowngradeAction::Validate | DowngradeAction::Enable => Err(invalid_downgrade_target()),
        }
    }
}

impl EtcdApi {
    async fn status_now(&self) -> Result<NodeStatus, Status> {
        self.node().reporter.ask().await.ok_or_else(stopped)
    }
}

/// Truncates a hash to the 32 bits that etcd's hashes have.
fn short([first, second, third, fourth, ..]: [u8; 16]) -> u32 {
    u32::from_be_bytes([first, second, third, fourth])
}
