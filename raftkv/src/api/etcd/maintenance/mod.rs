//! The `Maintenance` service.

mod alarms;
mod snapshot;

use super::call::reply;
use super::errors::{bad_leader_transferee, invalid_downgrade_target, not_leader, status_of};
use super::kv::ranges::pairs;
use super::{API_VERSION, CLUSTER_VERSION, EtcdApi, STORAGE_VERSION, signed};
use etcd_api::etcdserverpb::downgrade_request::DowngradeAction;
use etcd_api::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeInfo, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse,
    StatusRequest, StatusResponse,
};
use futures_util::stream::TryStreamExt;
use prost::Message;
use protocol::proto::client as wire;
use tonic::Status;
use xxhash_rust::xxh3::Xxh3;

impl EtcdApi {
    pub(super) async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Status> {
        let alarms = self.answer_alarm(request).await?;
        Ok(AlarmResponse { header: Some(self.newest_header()), alarms })
    }

    pub(super) async fn status(&self, _: StatusRequest) -> Result<StatusResponse, Status> {
        let status = self.ticket.status().await.map_err(status_of)?;
        let mut errors = Vec::new();
        if status.leader.is_none() {
            errors.push("etcdserver: no leader".to_owned());
        }
        for alarm in self.active_alarms(&status).await {
            errors.push(format!("memberID:{} alarm:{} ", alarm.member_id, alarm.alarm().as_str_name()));
        }
        Ok(StatusResponse {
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
        })
    }

    /// Does nothing, because disk space is reclaimed in the background.
    pub(super) async fn defragment(&self, _: DefragmentRequest) -> Result<DefragmentResponse, Status> {
        Ok(DefragmentResponse { header: None })
    }

    /// Returns a hash that is equal on all members that have applied the same entries.
    pub(super) async fn hash(&self, _: HashRequest) -> Result<HashResponse, Status> {
        let published = self.ticket.state().published();
        Ok(HashResponse { header: Some(self.header(published.revision)), hash: short(published.state_hash) })
    }

    /// Hashes all key-value pairs at a revision. The hash is therefore equal on all members,
    /// whatever they have applied or compacted since.
    pub(super) async fn hash_kv(&self, request: HashKvRequest) -> Result<HashKvResponse, Status> {
        let revision = u64::try_from(request.revision).ok().filter(|revision| *revision > 0);
        let all = wire::ScanRequest { revision, level: wire::ReadLevel::Stale.into(), ..wire::ScanRequest::default() };
        let mut pieces = self.pieces(all).await?;
        let (mut hash, mut newest) = (Xxh3::new(), 0);
        while let Some(piece) = pieces.try_next().await? {
            newest = piece.header.unwrap_or_default().revision;
            hash.update(&pairs(piece.kvs).encode_to_vec());
        }
        let compact_revision = self.ticket.state().reader().compacted_revision();
        Ok(HashKvResponse {
            header: Some(self.header(newest)),
            hash: short(hash.digest128().to_be_bytes()),
            // As in etcd, -1 means that nothing has been compacted yet.
            compact_revision: if compact_revision == 0 { -1 } else { signed(compact_revision) },
            hash_revision: signed(revision.unwrap_or(newest)),
        })
    }

    pub(super) async fn move_leader(&self, request: MoveLeaderRequest) -> Result<MoveLeaderResponse, Status> {
        if self.ticket.driver_status().await.map_err(status_of)?.role != raft::Role::Leader {
            return Err(not_leader());
        }
        let target = request.target_id;
        let is_voter = self.members().iter().any(|member| member.id == target && !member.is_learner);
        if !is_voter {
            return Err(bad_leader_transferee());
        }
        let transfer = wire::LeaderTransferRequest { target };
        reply!(self.call(protocol::Request::LeaderTransfer(transfer)).await, LeaderTransfer)?;
        Ok(MoveLeaderResponse { header: None })
    }

    pub(super) async fn downgrade(&self, request: DowngradeRequest) -> Result<DowngradeResponse, Status> {
        match request.action() {
            DowngradeAction::Cancel => {
                let header = Some(self.newest_header());
                Ok(DowngradeResponse { header, version: CLUSTER_VERSION.to_owned() })
            }
            DowngradeAction::Validate | DowngradeAction::Enable => Err(invalid_downgrade_target()),
        }
    }
}

/// Truncates a hash to the 32 bits that etcd's hashes have.
fn short([first, second, third, fourth, ..]: [u8; 16]) -> u32 {
    u32::from_be_bytes([first, second, third, fourth])
}
