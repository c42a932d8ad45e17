//! The stream `LeaseKeepAlive`.
//!
//! Some clients renew thousands of leases on one stream, and others open a stream for each renewal.
//! Both a burst of requests and a new stream must therefore be cheap.

use super::lease_id;
use crate::api::etcd::call::{is_error, reply};
use crate::api::etcd::{EtcdApi, signed};
use etcd_api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use futures_util::future::{BoxFuture, FutureExt, OptionFuture, ready};
use futures_util::stream::{BoxStream, Stream, StreamExt, iter, once, poll_fn};
use protocol::proto::client as wire;
use protocol::sharing::{Account, Reservation, Resource};
use std::collections::{HashMap, HashSet};
use std::task::Poll;
use tonic::Status;
use wire::ErrorCode;

/// The maximum number of concurrent renewals per stream. Responses keep the order of the requests.
const KEEP_ALIVES_MAX: usize = 1024;
/// The maximum number of requests in a batch. Within a batch, each lease is renewed only once.
const BATCH_MAX: usize = 1 << 18;
/// A batch up to this length does not count against the budget for requests, so every stream makes progress.
const FREE_BATCH: usize = 16;
/// An estimate of the memory for a renewal in progress, or for [`WAITING_PER_RENEWAL`] requests that wait.
const RENEWAL_BYTES: usize = 4096;
const WAITING_PER_RENEWAL: usize = 64;

/// The lease IDs of requests that have arrived together.
struct Batch {
    ids: Vec<i64>,
    memory: Vec<Reservation>,
}

impl Batch {
    /// Reserves the memory for one more request.
    fn reserve(&mut self, account: &Account) -> bool {
        match self.ids.len() {
            ..FREE_BATCH => true,
            BATCH_MAX.. => false,
            count @ KEEP_ALIVES_MAX.. if count % WAITING_PER_RENEWAL != 0 => true,
            _ => account.try_take(Resource::Requests, RENEWAL_BYTES).map(|more| self.memory.push(more)).is_some(),
        }
    }
}

fn batches(
    requests: impl Stream<Item = Result<LeaseKeepAliveRequest, Status>> + Unpin,
    account: Account,
) -> impl Stream<Item = Result<Batch, Status>> {
    let (mut requests, mut failure) = (requests.fuse(), None);
    poll_fn(move |context| {
        let mut batch = Batch { ids: Vec::new(), memory: Vec::new() };
        while failure.is_none() && batch.reserve(&account) {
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
    /// Responds to requests until they end, one of them fails, or `ended` returns an error.
    pub(in crate::api::etcd) fn keep_alives<R>(
        &self,
        requests: R,
        mut ended: BoxFuture<'static, Status>,
    ) -> impl Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Unpin + use<R>
    where
        R: Stream<Item = Result<LeaseKeepAliveRequest, Status>> + Unpin,
    {
        let api = self.clone();
        let mut answers = batches(requests, self.ticket.account().clone()).flat_map(move |batch| match batch {
            Ok(batch) => api.clone().keep_all_alive(batch),
            Err(error) => once(ready(Err(error))).boxed(),
        });
        let mut has_failed = false;
        poll_fn(move |context| {
            if has_failed {
                return Poll::Ready(None);
            }
            let answer = match ended.poll_unpin(context) {
                Poll::Ready(end) => Poll::Ready(Some(Err(end))),
                Poll::Pending => answers.poll_next_unpin(context),
            };
            has_failed = matches!(answer, Poll::Ready(Some(Err(_))));
            answer
        })
    }

    /// Responds to each ID in order, but renews each lease once. The Go client repeats every
    /// unanswered keep-alive twice a second, so a backlog would otherwise keep growing.
    fn keep_all_alive(
        self,
        Batch { ids, memory }: Batch,
    ) -> BoxStream<'static, Result<LeaseKeepAliveResponse, Status>> {
        // Read the revision before the renewals, because the leases are known to be alive then.
        let header = Some(self.newest_header());
        if let [id] = ids[..] {
            return once(async move { Ok(LeaseKeepAliveResponse { header, id, ttl: self.keep_alive(id).await? }) })
                .boxed();
        }
        let (mut asked, mut ttls) = (HashSet::new(), HashMap::new());
        let renewals = iter(ids).map(move |id| {
            let api = asked.insert(id).then(|| self.clone());
            async move { (id, OptionFuture::from(api.as_ref().map(|api| api.keep_alive(id))).await) }
        });
        let respond = move |(id, renewed): (i64, Option<Result<i64, Status>>)| {
            let _held_until_the_last_response = &memory;
            let ttl = ttls.entry(id).or_insert_with(|| renewed.expect("the first request for a lease renews it"));
            Ok(LeaseKeepAliveResponse { header, id, ttl: ttl.clone()? })
        };
        renewals.buffered(KEEP_ALIVES_MAX).map(respond).boxed()
    }

    /// Renews a lease, and returns its time to live.
    async fn keep_alive(&self, id: i64) -> Result<i64, Status> {
        let request = wire::LeaseKeepAliveRequest { id: lease_id(id) };
        let response = self.call(protocol::Request::LeaseKeepAlive(request)).await;
        // A TTL of zero means that the lease does not exist.
        let is_unknown = is_error(&response, ErrorCode::LeaseUnknown);
        Ok(if is_unknown { 0 } else { signed(reply!(response, LeaseKeepAlive)?.ttl_ms / 1000) })
    }
}
