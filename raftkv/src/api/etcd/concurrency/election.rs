//! The `Election` service.

use super::queue::{EventFilter, after, created_at, operation, prefix};
use crate::api::etcd::EtcdApi;
use crate::api::etcd::errors::is_compacted;
use crate::api::etcd::kv::ranges::range_of;
use bytes::Bytes;
use etcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use etcd_api::etcdserverpb::request_op::Request as OpRequest;
use etcd_api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, ResponseHeader, TxnRequest};
use etcd_api::v3electionpb::election_server::Election;
use etcd_api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use futures_util::stream::{BoxStream, StreamExt, try_unfold};
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl Election for EtcdApi {
    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<CampaignResponse>, Status> {
        let CampaignRequest { name, lease, value } = request.into_inner();
        let (entry, existing) = self.join(&name, lease, value.clone()).await?;
        let leader = LeaderKey { name: name.clone(), key: entry.key.clone(), rev: entry.created, lease: entry.lease };
        if existing != value {
            self.proclaim_as(&leader, value).await?;
        }
        let header = self.wait_for_turn(&name, &entry).await?.ok_or_else(not_leader)?;
        Ok(Response::new(CampaignResponse { header: Some(header), leader: Some(leader) }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Result<Response<ProclaimResponse>, Status> {
        let ProclaimRequest { leader, value } = request.into_inner();
        let header = self.proclaim_as(&leader.ok_or_else(no_key)?, value).await?;
        Ok(Response::new(ProclaimResponse { header }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Result<Response<LeaderResponse>, Status> {
        let found = self.first_in_line(&request.into_inner().name, 0).await?;
        let kv = found.kvs.into_iter().next().ok_or_else(|| Status::unknown("election: no leader"))?;
        Ok(Response::new(LeaderResponse { header: found.header, kv: Some(kv) }))
    }

    type ObserveStream = BoxStream<'static, Result<LeaderResponse, Status>>;

    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        let ended = self.end_of_stream(request.metadata().as_ref());
        let observer = Observer { api: self.clone(), name: request.into_inner().name, seen: None, sent: 0 };
        let leaders = try_unfold((observer, ended), |(mut observer, mut ended)| async {
            let leader = tokio::select! {
                leader = observer.next() => leader?,
                end = &mut ended => return Err(end),
            };
            Ok(Some((leader, (observer, ended))))
        });
        Ok(Response::new(leaders.boxed()))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Result<Response<ResignResponse>, Status> {
        let leader = request.into_inner().leader.ok_or_else(no_key)?;
        let delete = DeleteRangeRequest { key: leader.key.clone(), ..DeleteRangeRequest::default() };
        // If the key has been deleted or created again since, there is nothing to resign from.
        let resigned = self
            .transact(TxnRequest {
                compare: vec![created_at(&leader.key, leader.rev)],
                success: vec![operation(OpRequest::RequestDeleteRange(delete))],
                failure: Vec::new(),
            })
            .await?;
        Ok(Response::new(ResignResponse { header: resigned.header }))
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
