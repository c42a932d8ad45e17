//! The `Lease` service. All times are in seconds.

use super::call::{is_error, reply};
use super::errors::lease_ttl_too_large;
use super::{EtcdApi, signed};
use etcd_api::etcdserverpb::lease_server::Lease;
use etcd_api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use futures_util::future::{OptionFuture, ready};
use futures_util::stream::{BoxStream, Stream, StreamExt, iter, once, poll_fn, select};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::task::Poll;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Request, Response, Status, Streaming};
use transport::proto::client as wire;
use wire::ErrorCode;

/// A shorter TTL is raised to this value, as in etcd.
const TTL_MIN: i64 = 2;
const TTL_MAX: i64 = 9_000_000_000;
/// The maximum number of concurrent renewals per stream. Responses keep the order of the requests.
const KEEP_ALIVES_MAX: usize = 1024;
/// The maximum number of requests in a batch. Within a batch, each lease is renewed only once.
const BATCH_MAX: usize = 1 << 18;
/// A batch up to this length does not count against the budget of all streams, so every stream makes progress.
const FREE_BATCH: usize = 16;
/// Estimates of the memory for a renewal in progress, and for a request that waits in a batch.
const RENEWAL_BYTES: u32 = 4096;
const WAITING_BYTES: u32 = 64;

#[tonic::async_trait]
impl Lease for EtcdApi {
    async fn lease_grant(&self, request: Request<LeaseGrantRequest>) -> Result<Response<LeaseGrantResponse>, Status> {
        let LeaseGrantRequest { ttl, id: asked } = request.into_inner();
        if ttl > TTL_MAX {
            return Err(lease_ttl_too_large());
        }
        let id = u64::try_from(asked).map_err(|_| Status::invalid_argument("lease IDs start at 1"))?;
        let ttl_ms = ttl.max(TTL_MIN).unsigned_abs() * 1000;
        loop {
            // A random ID is unlikely to collide with an ID that a client chooses later.
            let id = if id == 0 { rand::random_range(1..=i64::MAX as u64) } else { id };
            let grant = wire::LeaseGrantRequest { id, ttl_ms, session: None };
            let response = self.call(transport::Request::LeaseGrant(grant)).await;
            if asked == 0 && is_error(&response, ErrorCode::LeaseExists) {
                continue;
            }
            let reply = reply!(response, LeaseGrant)?;
            return Ok(Response::new(LeaseGrantResponse {
                header: Some(self.applied(reply.header).await?),
                id: signed(reply.id),
                ttl: signed(reply.ttl_ms / 1000),
                error: String::new(),
            }));
        }
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        let revoke = wire::LeaseRevokeRequest { id: lease_id(request.into_inner().id), session: None };
        let reply = reply!(self.call(transport::Request::LeaseRevoke(revoke)).await, LeaseRevoke)?;
        Ok(Response::new(LeaseRevokeResponse { header: Some(self.applied(reply.header).await?) }))
    }

    type LeaseKeepAliveStream = BoxStream<'static, Result<LeaseKeepAliveResponse, Status>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let ended = self.end_of_stream(request.metadata().as_ref());
        let api = self.clone();
        let answers = batches(request.into_inner(), self.keep_alive_bytes.clone()).flat_map(move |batch| match batch {
            Ok(batch) => api.clone().keep_all_alive(batch).left_stream(),
            Err(error) => once(ready(Err(error))).right_stream(),
        });
        // The response stream ends when the request stream ends, or after an error.
        let answers = answers.map(Some).chain(once(async { None }));
        let lost = once(async { Some(Err(ended.await)) });
        let answers = select(answers, lost).scan(false, |has_failed, answer| {
            let answer = answer.filter(|_| !*has_failed);
            *has_failed = matches!(answer, Some(Err(_)));
            ready(answer)
        });
        Ok(Response::new(answers.boxed()))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let LeaseTimeToLiveRequest { id, keys } = request.into_inner();
        let show = wire::LeaseShowRequest { id: lease_id(id), keys };
        let response = self.call(transport::Request::LeaseShow(show)).await;
        if is_error(&response, ErrorCode::LeaseUnknown) {
            let header = Some(self.newest_header());
            return Ok(Response::new(LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() }));
        }
        let reply = reply!(response, LeaseShow)?;
        let lease = reply.lease.unwrap_or_default();
        Ok(Response::new(LeaseTimeToLiveResponse {
            header: Some(self.header(reply.header.unwrap_or_default().revision)),
            id,
            ttl: signed(lease.remaining_ms / 1000),
            granted_ttl: signed(lease.ttl_ms / 1000),
            keys: reply.keys,
        }))
    }

    async fn lease_leases(&self, _: Request<LeaseLeasesRequest>) -> Result<Response<LeaseLeasesResponse>, Status> {
        let (mut leases, mut after) = (Vec::new(), 0);
        loop {
            let list = wire::LeaseListRequest { after, limit: 0 };
            let reply = reply!(self.call(transport::Request::LeaseList(list)).await, LeaseList)?;
            after = reply.leases.last().map_or(after, |lease| lease.id);
            leases.extend(reply.leases.iter().map(|lease| LeaseStatus { id: signed(lease.id) }));
            if !reply.more {
                let header = Some(self.header(reply.header.unwrap_or_default().revision));
                return Ok(Response::new(LeaseLeasesResponse { header, leases }));
            }
        }
    }
}

/// The lease IDs of requests that have arrived together.
struct Batch {
    ids: Vec<i64>,
    memory: OwnedSemaphorePermit,
}

impl Batch {
    /// Reserves the memory for one more request.
    fn reserve(&mut self) -> bool {
        let bytes = match self.ids.len() {
            ..FREE_BATCH => return true,
            FREE_BATCH..KEEP_ALIVES_MAX => RENEWAL_BYTES,
            KEEP_ALIVES_MAX..BATCH_MAX => WAITING_BYTES,
            BATCH_MAX.. => return false,
        };
        let more = self.memory.semaphore().clone().try_acquire_many_owned(bytes);
        more.map(|more| self.memory.merge(more)).is_ok()
    }
}

fn batches(
    requests: Streaming<LeaseKeepAliveRequest>,
    budget: Arc<Semaphore>,
) -> impl Stream<Item = Result<Batch, Status>> {
    let (mut requests, mut failure) = (requests.fuse(), None);
    poll_fn(move |context| {
        let memory = budget.clone().try_acquire_many_owned(0).expect("the semaphore is never closed");
        let mut batch = Batch { ids: Vec::new(), memory };
        while failure.is_none() && batch.reserve() {
            match requests.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(request))) => batch.ids.push(request.id),
                Poll::Ready(Some(Err(error))) => failure = Some(error),
                Poll::Pending if batch.ids.is_empty() => return Poll::Pending,
                Poll::Pending | Poll::Ready(None) => break,
            }
        }
        Poll::Ready(if batch.ids.is_empty() { failure.take().map(Err) } else { Some(Ok(batch)) })
    })
}

impl EtcdApi {
    /// Responds to each ID in order, but renews each lease once. The Go client repeats every
    /// unanswered keep-alive twice a second, so a backlog would otherwise keep growing.
    fn keep_all_alive(
        self,
        Batch { ids, memory }: Batch,
    ) -> impl Stream<Item = Result<LeaseKeepAliveResponse, Status>> {
        let (mut asked, mut ttls) = (HashSet::new(), HashMap::new());
        let api = self.clone();
        let renewals = iter(ids).map(move |id| {
            let api = asked.insert(id).then(|| api.clone());
            async move { (id, OptionFuture::from(api.as_ref().map(|api| api.keep_alive(id))).await) }
        });
        // Read the revision before the renewals, because the leases are known to be alive then.
        let header = Some(self.newest_header());
        renewals.buffered(KEEP_ALIVES_MAX).map(move |(id, renewed)| {
            let _held_until_the_last_response = &memory;
            let ttl = ttls.entry(id).or_insert_with(|| renewed.expect("the first request for a lease renews it"));
            Ok(LeaseKeepAliveResponse { header, id, ttl: ttl.clone()? })
        })
    }

    /// Renews a lease, and returns its time to live.
    async fn keep_alive(&self, id: i64) -> Result<i64, Status> {
        let request = wire::LeaseKeepAliveRequest { id: lease_id(id) };
        let response = self.call(transport::Request::LeaseKeepAlive(request)).await;
        // A TTL of zero means that the lease does not exist.
        let is_unknown = is_error(&response, ErrorCode::LeaseUnknown);
        Ok(if is_unknown { 0 } else { signed(reply!(response, LeaseKeepAlive)?.ttl_ms / 1000) })
    }
}

/// Converts an etcd lease ID. An ID below 1 maps to `u64::MAX`, which no lease has either.
fn lease_id(id: i64) -> u64 {
    u64::try_from(id).ok().filter(|id| *id > 0).unwrap_or(u64::MAX)
}
