//! The `KV` service: single reads and writes, and compaction. Ranges and transactions have their
//! own modules.

pub(crate) mod page_counts;
pub(crate) mod ranges;
pub(crate) mod transactions;

use super::call::reply;
use super::errors::{compacted, empty_key, lease_provided, value_provided};
use super::{EtcdApi, signed};
use crate::api::etcd::kv::ranges::range_of;
use etcd_api::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
};
use etcd_api::mvccpb;
use protocol::proto::client as wire;
use tonic::Status;

impl EtcdApi {
    pub(super) async fn compact(&self, request: CompactionRequest) -> Result<CompactionResponse, Status> {
        // Disk space is reclaimed in the background, so `physical` has nothing to wait for.
        let revision = request.revision;
        let revision = u64::try_from(revision).ok().filter(|revision| *revision > 0).ok_or_else(compacted)?;
        let compact = wire::CompactRequest { revision };
        let reply = reply!(self.call(protocol::Request::Compact(compact)).await, Compact)?;
        Ok(CompactionResponse { header: Some(self.applied(reply.header).await?) })
    }

    pub(super) async fn put_key(&self, request: PutRequest) -> Result<PutResponse, Status> {
        let put = put(request)?;
        let reply = reply!(self.call(protocol::Request::Put(put)).await, Put)?;
        let header = Some(self.applied(reply.header).await?);
        Ok(PutResponse { header, prev_kv: reply.previous.map(key_value) })
    }

    pub(super) async fn delete_keys(&self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Status> {
        let delete = delete(request)?;
        let reply = reply!(self.call(protocol::Request::Delete(delete)).await, Delete)?;
        Ok(DeleteRangeResponse {
            header: Some(self.applied(reply.header).await?),
            deleted: signed(reply.deleted),
            prev_kvs: reply.previous.into_iter().map(key_value).collect(),
        })
    }
}

/// Converts a put request, on its own or within a transaction.
pub(super) fn put(put: PutRequest) -> Result<wire::PutRequest, Status> {
    if put.key.is_empty() {
        return Err(empty_key());
    }
    if put.ignore_value && !put.value.is_empty() {
        return Err(value_provided());
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(lease_provided());
    }
    let lease = if put.ignore_lease {
        Some(wire::put_request::Lease::KeepLease(true))
    } else {
        // A negative ID maps to `u64::MAX`, which no lease has either.
        let id = u64::try_from(put.lease).unwrap_or(u64::MAX);
        (id > 0).then_some(wire::put_request::Lease::LeaseId(id))
    };
    Ok(wire::PutRequest {
        key: put.key,
        value: put.value,
        previous: put.prev_kv,
        lease,
        keep_value: put.ignore_value,
        ..wire::PutRequest::default()
    })
}

/// Converts a delete request, on its own or within a transaction.
pub(super) fn delete(delete: DeleteRangeRequest) -> Result<wire::DeleteRequest, Status> {
    let range = Some(range_of(delete.key, delete.range_end)?);
    Ok(wire::DeleteRequest { range, previous: delete.prev_kv, session: None })
}

/// Converts a key-value pair to etcd's form.
pub(super) fn key_value(kv: wire::KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: signed(kv.create_revision),
        mod_revision: signed(kv.mod_revision),
        version: signed(kv.version),
        value: kv.value,
        lease: signed(kv.lease),
    }
}
