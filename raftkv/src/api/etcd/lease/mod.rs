//! The `Lease` service. All times are in seconds.

mod framing;
mod keep_alive;

use super::call::{is_error, reply};
use super::errors::lease_ttl_too_large;
use super::{EtcdApi, signed};
use etcd_api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use protocol::proto::client as wire;
use tonic::Status;
use wire::ErrorCode;

/// A shorter TTL is raised to this value, as in etcd.
const TTL_MIN: i64 = 2;
const TTL_MAX: i64 = 9_000_000_000;

impl EtcdApi {
    pub(super) async fn lease_grant(&self, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Status> {
        let LeaseGrantRequest { ttl, id: asked } = request;
        if ttl > TTL_MAX {
            return Err(lease_ttl_too_large());
        }
        let id = u64::try_from(asked).map_err(|_| Status::invalid_argument("lease IDs start at 1"))?;
        let ttl_ms = ttl.max(TTL_MIN).unsigned_abs() * 1000;
        loop {
            // A random ID is unlikely to collide with an ID that a client chooses later.
            let id = if id == 0 { rand::random_range(1..=i64::MAX as u64) } else { id };
            let grant = wire::LeaseGrantRequest { id, ttl_ms, session: None };
            let response = self.call(protocol::Request::LeaseGrant(grant)).await;
            if asked == 0 && is_error(&response, ErrorCode::LeaseExists) {
                continue;
            }
            let reply = reply!(response, LeaseGrant)?;
            return Ok(LeaseGrantResponse {
                header: Some(self.applied(reply.header).await?),
                id: signed(reply.id),
                ttl: signed(reply.ttl_ms / 1000),
                error: String::new(),
            });
        }
    }

    pub(super) async fn lease_revoke(&self, request: LeaseRevokeRequest) -> Result<LeaseRevokeResponse, Status> {
        let revoke = wire::LeaseRevokeRequest { id: lease_id(request.id), session: None };
        let reply = reply!(self.call(protocol::Request::LeaseRevoke(revoke)).await, LeaseRevoke)?;
        Ok(LeaseRevokeResponse { header: Some(self.applied(reply.header).await?) })
    }

    pub(super) async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Status> {
        let LeaseTimeToLiveRequest { id, keys } = request;
        let show = wire::LeaseShowRequest { id: lease_id(id), keys };
        let response = self.call(protocol::Request::LeaseShow(show)).await;
        if is_error(&response, ErrorCode::LeaseUnknown) {
            let header = Some(self.newest_header());
            return Ok(LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() });
        }
        let reply = reply!(response, LeaseShow)?;
        let lease = reply.lease.unwrap_or_default();
        Ok(LeaseTimeToLiveResponse {
            header: Some(self.header(reply.header.unwrap_or_default().revision)),
            id,
            ttl: signed(lease.remaining_ms / 1000),
            granted_ttl: signed(lease.ttl_ms / 1000),
            keys: reply.keys,
        })
    }

    pub(super) async fn lease_leases(&self, _: LeaseLeasesRequest) -> Result<LeaseLeasesResponse, Status> {
        let (mut leases, mut after) = (Vec::new(), 0);
        loop {
            let list = wire::LeaseListRequest { after, limit: 0 };
            let reply = reply!(self.call(protocol::Request::LeaseList(list)).await, LeaseList)?;
            after = reply.leases.last().map_or(after, |lease| lease.id);
            leases.extend(reply.leases.iter().map(|lease| LeaseStatus { id: signed(lease.id) }));
            if !reply.more {
                let header = Some(self.header(reply.header.unwrap_or_default().revision));
                return Ok(LeaseLeasesResponse { header, leases });
            }
        }
    }
}

/// Converts an etcd lease ID. An ID below 1 maps to `u64::MAX`, which no lease has either.
fn lease_id(id: i64) -> u64 {
    u64::try_from(id).ok().filter(|id| *id > 0).unwrap_or(u64::MAX)
}
