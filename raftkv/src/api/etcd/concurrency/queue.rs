//! The queues of keys on which etcd builds locks and elections. Each key is `NAME/LEASE`, with the
//! lease ID in hexadecimal. The owner of the key that was created first holds the lock, or is the
//! leader of the election.

use crate::api::etcd::errors::{lease_not_found, status_of, stopped};
use crate::api::etcd::kv::ranges::range_of;
use crate::api::etcd::{EtcdApi, signed};
use crate::node::watch_event::SharedEvent;
use crate::service::gate::{Intent, Operation, Refusal};
use bytes::Bytes;
use etcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use etcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use etcd_api::etcdserverpb::request_op::Request as OpRequest;
use etcd_api::etcdserverpb::response_op::Response as OpResponse;
use etcd_api::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader,
    TxnRequest, TxnResponse,
};
use etcd_api::mvccpb::KeyValue;
use protocol::proto::client as wire;
use protocol::sharing::Reservation;
use replica::serving::watch::WatchSink;
use std::time::Duration;
use tokio::sync::oneshot;
use tonic::Status;
use wire::ErrorCode;

/// The TTL in seconds of the lease that is granted when the caller provides none.
const TTL: i64 = 60;
/// How often a watch checks whether its caller is still waiting.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A caller's entry in a queue.
#[derive(Debug, Clone)]
pub(crate) struct QueueEntry {
    pub(crate) key: Bytes,
    /// The revision at which the key was created.
    pub(crate) created: i64,
    pub(crate) lease: i64,
    /// Whether the caller provided the lease, and so can find this entry again through another
    /// member.
    is_resumable: bool,
}

/// The prefix of a queue's keys.
pub(crate) fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// The end of the range of keys with this prefix.
pub(crate) fn after(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end.into();
        }
    }
    Bytes::from_static(&[0])
}

pub(crate) fn operation(request: OpRequest) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Returns a comparison that succeeds if the key was created at this revision. Revision zero means
/// that the key does not exist.
pub(crate) fn created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        range_end: Bytes::new(),
    }
}

pub(crate) fn get(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..RangeRequest::default() }
}

impl EtcdApi {
    /// Appends an entry to the queue, or finds the lease's existing entry. Returns the entry and
    /// its value.
    pub(crate) async fn join(&self, name: &[u8], lease: i64, value: Bytes) -> Result<(QueueEntry, Bytes), Status> {
        let is_resumable = lease != 0;
        let lease = if lease == 0 {
            let grant = LeaseGrantRequest { ttl: TTL, id: 0 };
            self.lease_grant(grant).await?.id
        } else {
            lease
        };
        let key = Bytes::from([&prefix(name)[..], format!("{lease:x}").as_bytes()].concat());
        let put = PutRequest { key: key.clone(), value: value.clone(), lease, ..PutRequest::default() };
        let joined = self
            .transact(TxnRequest {
                compare: vec![created_at(&key, 0)],
                success: vec![operation(OpRequest::RequestPut(put))],
                failure: vec![operation(OpRequest::RequestRange(get(&key)))],
            })
            .await?;
        if joined.succeeded {
            let created = joined.header.unwrap_or_default().revision;
            return Ok((QueueEntry { key, created, lease, is_resumable }, value));
        }
        let existing = first_key(joined).ok_or_else(lease_not_found)?;
        Ok((QueueEntry { key, created: existing.create_revision, lease, is_resumable }, existing.value))
    }

    /// Waits until all earlier keys are gone. Returns the header of the read that proves it, or
    /// `None` if the caller's own key is gone too, because its lease has expired. If the caller
    /// cancels, its key is deleted.
    pub(crate) async fn wait_for_turn(
        &self,
        name: &[u8],
        entry: &QueueEntry,
    ) -> Result<Option<ResponseHeader>, Status> {
        let mut waiting = Waiting { api: self, key: Some(entry.key.clone()), is_resumable: entry.is_resumable };
        let key = Bytes::from(prefix(name));
        loop {
            let last_before = RangeRequest {
                range_end: after(&key),
                key: key.clone(),
                limit: 1,
                sort_order: SortOrder::Descend.into(),
                sort_target: SortTarget::Create.into(),
                max_create_revision: entry.created - 1,
                keys_only: true,
                ..RangeRequest::default()
            };
            let before = self.answer_range(last_before).await?;
            let Some(last) = before.kvs.into_iter().next() else { break };
            let revision = before.header.unwrap_or_default().revision;
            let only = range_of(last.key, Bytes::new())?;
            self.wait_for_change(only, revision, EventFilter::Delete).await?;
        }
        let own = self.answer_range(get(&entry.key)).await?;
        waiting.key = None;
        // A key that was created again belongs to a later call, which has its own turn.
        Ok(own.header.filter(|_| own.kvs.first().is_some_and(|kv| kv.create_revision == entry.created)))
    }

    /// Waits until a key in this range changes after this revision. Returns the revision of the
    /// change, or 0 (meaning the latest) if the changes were compacted in the meantime.
    pub(crate) async fn wait_for_change(
        &self,
        range: wire::KeyRange,
        after: i64,
        wanted: EventFilter,
    ) -> Result<i64, Status> {
        let (changed, wait) = oneshot::channel();
        let watch = wire::WatchRequest {
            range: Some(range),
            from_revision: Some(after.unsigned_abs() + 1),
            no_puts: wanted == EventFilter::Delete,
            ..wire::WatchRequest::default()
        };
        let ticket = self.ticket.part(Intent::Route(Operation::AwaitChange)).await.map_err(status_of)?;
        tokio::spawn(ticket.serve_watch(watch, FirstEvent(Some(changed))));
        match wait.await {
            Ok(Ok(revision)) => Ok(signed(revision)),
            Ok(Err(error)) if error.code() == ErrorCode::Compacted => Ok(0),
            Ok(Err(error)) => Err(status_of(error)),
            Err(_) => Err(stopped()),
        }
    }
}

/// A caller that waits for its turn. Dropping it deletes the caller's key, unless the turn has
/// come.
struct Waiting<'a> {
    api: &'a EtcdApi,
    key: Option<Bytes>,
    is_resumable: bool,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let Some(key) = self.key.take() else { return };
        // The caller will retry on another member. A late delete could remove its key after it has
        // been given its turn there.
        if self.is_resumable && (self.api.gate.draining.has_begun() || self.api.gate.is_removed()) {
            return;
        }
        let api = self.api.clone();
        self.api.gate.runtime.spawn(async move {
            let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
            // If the delete fails, the key is removed when its lease expires.
            let _ = api.delete_keys(delete).await;
        });
    }
}

/// The kind of event to wait for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EventFilter {
    Change,
    Delete,
}

/// A watch sink that reports the revision of the first event.
struct FirstEvent(Option<oneshot::Sender<Result<u64, Refusal>>>);

impl WatchSink<SharedEvent> for FirstEvent {
    /// The revision of the first event.
    type Frame = Option<u64>;
    type Closed = &'static str;

    fn reply<'e>(
        &self,
        _through: u64,
        mut events: impl Iterator<Item = &'e SharedEvent> + Clone,
        _with_previous: bool,
        _is_part: bool,
        _memory: Reservation,
    ) -> Option<u64> {
        events.next().map(SharedEvent::revision)
    }

    async fn send(&mut self, revision: Option<u64>) -> Result<(), &'static str> {
        if let Some(revision) = revision
            && let Some(wait) = self.0.take()
        {
            // The receiver may have been dropped.
            let _ = wait.send(Ok(revision));
        }
        if self.0.is_some() { Ok(()) } else { Err("the first event was enough") }
    }

    async fn closed(&self) {
        // An occasional check is enough, because an idle watch costs almost nothing.
        while self.0.as_ref().is_some_and(|wait| !wait.is_closed()) {
            tokio::time::sleep(CANCEL_CHECK_INTERVAL).await;
        }
    }

    async fn refuse(mut self, refusal: Refusal) {
        if let Some(wait) = self.0.take() {
            // The receiver may have been dropped.
            let _ = wait.send(Err(refusal));
        }
    }
}

/// Returns the key-value pair that the transaction's only read found.
fn first_key(answer: TxnResponse) -> Option<KeyValue> {
    match answer.responses.into_iter().next()?.response? {
        OpResponse::ResponseRange(RangeResponse { kvs, .. }) => kvs.into_iter().next(),
        OpResponse::ResponsePut(_) | OpResponse::ResponseDeleteRange(_) | OpResponse::ResponseTxn(_) => None,
    }
}
