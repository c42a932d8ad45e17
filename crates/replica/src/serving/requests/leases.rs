//! Requests about leases.
//!
//! Granting, keeping alive and revoking go through the log. Queries read the state at a read index,
//! like any linearizable read. A lease's remaining time is computed from the time of the last
//! applied batch. That batch is at most about a second old while there are leases. The reported
//! time may therefore be slightly too long, but never too short.

use super::writes::{Asked, Write, lease_unknown, session_call};
use super::{QueryError, Refused, RequestLimits, error};
use crate::serving::access::Permissions;
use bytes::Bytes;
use protocol::Response;
use protocol::proto::client as wire;
use storage::payload::{Command, EncodedCommand, LeaseLimits};
use storage::state::{Access, Denied, Engine, LeaseStatus, Right, StateReader};
use wire::ErrorCode;

/// The shortest time to live: several times the length of an election with default timeouts.
pub const LEASE_TTL_MS_MIN: u64 = 1_000;
/// The longest time to live: 285 years, as in etcd.
pub const LEASE_TTL_MS_MAX: u64 = 9_000_000_000_000;
/// The highest lease ID that a client may choose: etcd's IDs are signed.
const LEASE_ID_MAX: u64 = i64::MAX as u64;
/// The maximum number of leases in one reply. Clients request the next page after the last lease.
const LEASES_PER_REPLY: usize = 10_000;
/// The maximum bytes of keys in one reply. A lease with more can only be shown without its keys.
const LEASE_KEYS_BYTES_MAX: usize = 32 << 20;

impl RequestLimits {
    /// The command for granting a lease.
    ///
    /// # Errors
    /// When the request is invalid.
    pub fn lease_grant(&self, request: &wire::LeaseGrantRequest) -> Result<Write, Refused> {
        self.check_lease_ttl(request.ttl_ms)?;
        if request.id > LEASE_ID_MAX {
            let message = format!("{} is not a valid lease ID; use an ID from 1 to {LEASE_ID_MAX}", request.id);
            return Err(error(ErrorCode::Invalid, message));
        }
        let limits = LeaseLimits { leases_max: self.leases_max, keys_max: self.lease_keys_max };
        let command = Command::GrantLease { id: request.id, ttl_ms: request.ttl_ms, limits };
        let session = session_call(request.session.as_ref())?;
        Ok(Write { command: EncodedCommand::of(&command, session), asked: Asked::Lease })
    }

    /// The command for keeping a lease alive.
    ///
    /// # Errors
    /// When the request is invalid.
    pub fn lease_keep_alive(&self, request: wire::LeaseKeepAliveRequest) -> Result<Write, Refused> {
        let command = Command::KeepLeaseAlive { id: checked_id(request.id)? };
        Ok(Write { command: EncodedCommand::of(&command, None), asked: Asked::Lease })
    }

    /// The command for revoking a lease.
    ///
    /// # Errors
    /// When the request is invalid.
    pub fn lease_revoke(&self, request: &wire::LeaseRevokeRequest) -> Result<Write, Refused> {
        let command = Command::RevokeLease { id: checked_id(request.id)? };
        let session = session_call(request.session.as_ref())?;
        Ok(Write { command: EncodedCommand::of(&command, session), asked: Asked::Lease })
    }

    /// Checks the time to live of a lease or a key.
    pub(super) fn check_lease_ttl(&self, ttl_ms: u64) -> Result<(), Refused> {
        if (LEASE_TTL_MS_MIN..=LEASE_TTL_MS_MAX).contains(&ttl_ms) {
            return Ok(());
        }
        let message = format!(
            "a time to live of {ttl_ms} ms is out of range; {LEASE_TTL_MS_MIN} ms (a second) to {LEASE_TTL_MS_MAX} ms (285 years) are allowed"
        );
        Err(error(ErrorCode::Invalid, message))
    }
}

pub(super) fn checked_id(id: u64) -> Result<u64, Refused> {
    if id == 0 { Err(error(ErrorCode::Invalid, "lease IDs start at 1")) } else { Ok(id) }
}

/// Executes a query about one lease.
pub(super) fn show<E: Engine>(
    reader: &StateReader<E>,
    sender: &Permissions,
    request: &wire::LeaseShowRequest,
) -> Result<Response, QueryError> {
    let id = checked_id(request.id)?;
    sender.check(reader, Access::may_ask)?;
    let time_ms = reader.time_ms();
    let (revision, status, keys) = if request.keys {
        let found = reader.lease_with_keys(id, LEASE_KEYS_BYTES_MAX)?.ok_or_else(|| lease_unknown(id))?;
        let keys = found.keys.ok_or_else(|| keys_too_large(id))?;
        check_readable(reader, sender, id, &keys)?;
        (found.revision, found.status, keys)
    } else {
        let revision = reader.revision();
        (revision, reader.lease(id)?.ok_or_else(|| lease_unknown(id))?, Vec::new())
    };
    let header = Some(wire::Header { revision, index: 0 });
    Ok(Response::LeaseShow(wire::LeaseShowReply { header, lease: Some(lease(&status, time_ms)), keys }))
}

fn check_readable<E: Engine>(
    reader: &StateReader<E>,
    sender: &Permissions,
    id: u64,
    keys: &[Bytes],
) -> Result<(), Refused> {
    sender.check(reader, |access, user| {
        let is_readable = keys.iter().all(|key| access.may_use(user, Right::Read, key).is_ok());
        if is_readable { Ok(()) } else { Err(Denied::Lease { user: user.to_owned(), id }) }
    })
}

fn keys_too_large(id: u64) -> Refused {
    let message = format!(
        "the keys of lease {id} have more than {LEASE_KEYS_BYTES_MAX} bytes, too many for one response; ask for the lease without its keys"
    );
    let mut refused = error(ErrorCode::TooLarge, message);
    refused.limit = LEASE_KEYS_BYTES_MAX as u64;
    refused
}

/// Executes a query for the leases whose keys the sender may read.
pub(super) fn list<E: Engine>(
    reader: &StateReader<E>,
    sender: &Permissions,
    request: &wire::LeaseListRequest,
) -> Result<Response, QueryError> {
    sender.check(reader, Access::may_ask)?;
    let asked = usize::try_from(request.limit).unwrap_or(usize::MAX);
    let limit = if asked == 0 { LEASES_PER_REPLY } else { asked.min(LEASES_PER_REPLY) };
    let header = Some(wire::Header { revision: reader.revision(), index: 0 });
    let time_ms = reader.time_ms();
    let sees_all = sender.check(reader, Access::may_govern).is_ok();
    let is_visible = |status: &LeaseStatus| -> Result<bool, QueryError> {
        if sees_all || status.keys == 0 {
            return Ok(true);
        }
        let keys = reader.lease_with_keys(status.id, LEASE_KEYS_BYTES_MAX)?.and_then(|lease| lease.keys);
        Ok(keys.is_some_and(|keys| check_readable(reader, sender, status.id, &keys).is_ok()))
    };
    // One lease beyond the limit shows whether there are more.
    let mut found = Vec::new();
    let mut after = Some(request.after);
    while let Some(id) = after.filter(|_| found.len() <= limit) {
        let page = reader.leases(id, limit + 1)?;
        after = page.get(limit).map(|last| last.id);
        for status in page {
            found.extend(is_visible(&status)?.then_some(status));
        }
    }
    sender.check(reader, Access::may_ask)?;
    let more = found.len() > limit;
    found.truncate(limit);
    let leases = found.iter().map(|status| lease(status, time_ms)).collect();
    Ok(Response::LeaseList(wire::LeaseListReply { header, leases, more }))
}

fn lease(status: &LeaseStatus, time_ms: u64) -> wire::Lease {
    wire::Lease {
        id: status.id,
        ttl_ms: status.ttl_ms,
        // The state may have advanced since the time was read.
        remaining_ms: status.ends_at_ms.saturating_sub(time_ms).min(status.ttl_ms),
        key_count: status.keys.into(),
        of_one_key: status.of_one_key,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;
    use transport::{ClientLimits, REPLY_BYTES_MAX};

    #[test]
    fn the_longest_list_of_leases_fits_a_reply() {
        let most = u64::MAX;
        let status = LeaseStatus { id: most, ttl_ms: most, ends_at_ms: most, keys: u32::MAX, of_one_key: true };
        let leases = vec![lease(&status, 0); LEASES_PER_REPLY];
        let header = Some(wire::Header { revision: most, index: most });
        let length = wire::LeaseListReply { header, leases, more: true }.encoded_len();
        assert!(length <= REPLY_BYTES_MAX && length <= ClientLimits::default().reply_bytes_max, "{length} bytes");
    }

    /// The most keys that the highest setting allows, with the most bytes that are shown.
    #[test]
    fn the_keys_of_the_largest_lease_fit_a_reply() {
        let keys = vec![Bytes::from(vec![b'k'; LEASE_KEYS_BYTES_MAX / 100_000]); 100_000];
        let length = wire::LeaseShowReply { header: None, lease: None, keys }.encoded_len();
        assert!(length <= REPLY_BYTES_MAX && length <= ClientLimits::default().reply_bytes_max, "{length} bytes");
    }

    #[test]
    fn what_is_left_of_a_lease_is_counted_by_the_clusters_time_and_never_more_than_all_of_it() {
        let status = LeaseStatus { id: 1, ttl_ms: 5_000, ends_at_ms: 12_000, keys: 2, of_one_key: false };
        let remaining: Vec<u64> =
            [6_000, 7_000, 11_999, 12_000, 99_000].map(|now| lease(&status, now).remaining_ms).into();
        assert_eq!(remaining, [5_000, 5_000, 1, 0, 0]);
    }
}
