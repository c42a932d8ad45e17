//! The `Election` service.

use super::queue::{EventFilter, after, created_at, operation, prefix};
use crate::api::etcd::errors::is_compacted;
use crate::api::etcd::kv::ranges::range_of;
use crate::api::etcd::{EtcdApi, Messages};
use bytes::Bytes;
use etcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use etcd_api::etcdserverpb::request_op::Request as OpRequest;
use etcd_api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, ResponseHeader, TxnRequest};
use etcd_api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use futures_util::stream::{StreamExt, try_unfold};
use tonic::Status;

impl EtcdApi {
    pub(crate) async fn campaign(&self, request: CampaignRequest) -> Result<CampaignResponse, Status> {
        let CampaignRequest { name, lease, value } = request;
        let (entry, existing) = self.join(&name, lease, value.clone()).await?;
        let leader = LeaderKey { name: name.clone(), key: entry.key.clone(), rev: entry.created, lease: entry.lease };
        if existing != value {
            self.proclaim_as(&leader, value).await?;
        }
        let header = self.wait_for_turn(&name, &entry).await?.ok_or_else(not_leader)?;
        Ok(CampaignResponse { header: Some(header), leader: Some(leader) })
    }

    pub(crate) async fn proclaim(&self, request: ProclaimRequest) -> Result<ProclaimResponse, Status> {
        let ProclaimRequest { leader, value } = request;
        let header = self.proclaim_as(&leader.ok_or_else(no_key)?, value).await?;
        Ok(ProclaimResponse { header })
    }

    pub(crate) async fn leader(&self, request: LeaderRequest) -> Result<LeaderResponse, Status> {
        let found = self.first_in_line(&request.name, 0).await?;
        let kv = found.kvs.into_iter().next().ok_or_else(|| Status::unknown("election: no leader"))?;
        Ok(LeaderResponse { header: found.header, kv: Some(kv) })
    }

    pub(crate) async fn observe(&self, request: LeaderRequest) -> Result<Messages<LeaderResponse>, Status> {
        let ended = self.end_of_stream();
        let observer = Observer { api: self.clone(), name: request.name, seen: None, sent: 0 };
        let leaders = try_unfold((observer, ended), |(mut observer, mut ended)| async {
            let leader = tokio::select! {
                leader = observer.next() => leader?,
                end = &mut ended => return Err(end),
            };
            Ok(Some((leader, (observer, ended))))
        });
        Ok(leaders.boxed())
    }

    pub(crate) async fn resign(&self, request: ResignRequest) -> Result<ResignResponse, Status> {
        let leader = request.leader.ok_or_else(no_key)?;
        let delete = DeleteRangeRequest { key: leader.key.clone(), ..DeleteRangeRequest::default() };
        // If the key has been deleted or created again since, there is nothing to resign from.
        let resigned = self
            .transact(TxnRequest {
                compare: vec![created_at(&leader.key, leader.rev)],
                success: vec![operation(OpRequest::RequestDeleteRange(delete))],
                failure: Vec::new(),
            })
            .await?;
        Ok(ResignResponse { header: resigned.header })
    }
}

fn no_key() -> Status {
    Status::unknown("\"leader\" field must be provided")
}

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}

impl EtcdApi {
    async fn proclaim_as(&self, leader: &LeaderKey, value: Bytes) -> Result<Option<ResponseHeader>, Status> {
        let put = PutRequest { key: leader.key.clone(), value, lease: leader.lease, ..PutRequest::default() };
        let proclaimed = self
            .transact(TxnRequest {
                compare: vec![created_at(&leader.key, leader.rev)],
                success: vec![operation(OpRequest::RequestPut(put))],
                failure: Vec::new(),
            })
            .await?;
        if proclaimed.succeeded { Ok(proclaimed.header) } else { Err(not_leader()) }
    }

    /// Reads the candidate that joined first, as of `revision`. Revision 0 means the latest.
    async fn first_in_line(&self, name: &[u8], revision: i64) -> Result<RangeResponse, Status> {
        let key = Bytes::from(prefix(name));
        let first = RangeRequest {
            range_end: after(&key),
            key,
            limit: 1,
            revision,
            sort_order: SortOrder::Ascend.into(),
            sort_target: SortTarget::Create.into(),
            ..RangeRequest::default()
        };
        self.answer_range(first).await
    }
}

/// Follows an election change by change, so that the client sees every leader and every value.
struct Observer {
    api: EtcdApi,
    name: Bytes,
    /// The revision that was last read.
    seen: Option<i64>,
    /// The revision that wrote the value that was last sent.
    sent: i64,
}

impl Observer {
    /// Waits for the next leader, or the next value of the leader.
    async fn next(&mut self) -> Result<LeaderResponse, Status> {
        let key = Bytes::from(prefix(&self.name));
        let candidates = range_of(key.clone(), after(&key))?;
        loop {
            let revision = match self.seen.take() {
                Some(seen) => self.api.wait_for_change(candidates.clone(), seen, EventFilter::Change).await?,
                None => 0,
            };
            let found = match self.api.first_in_line(&self.name, revision).await {
                Err(error) if is_compacted(&error) => continue,
                found => found?,
            };
            self.seen = Some(if revision == 0 { found.header.unwrap_or_default().revision } else { revision });
            if let Some(kv) = found.kvs.into_iter().next().filter(|kv| kv.mod_revision != self.sent) {
                self.sent = kv.mod_revision;
                return Ok(LeaderResponse { header: found.header, kv: Some(kv) });
            }
        }
    }
}
