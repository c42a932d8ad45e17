//! Prepares a rollback: holds its revision, and tells what its sender can write (`docs/decisions/0043-holds.md`).

use super::access::Permissions;
use super::control::{refused, write};
use super::refusal::Refusal;
use super::requests::restricted;
use super::service::{Service, ServiceHost, read_failed};
use crate::consensus::driver::{Input, WriteOutcome};
use futures_channel::oneshot;
use protocol::proto::client::{self as wire, ErrorCode};
use protocol::proto::control::{Quota, QuotaKind};
use protocol::proto::operations::{HoldRequest, PrefixCapacity, WriteCapacity, WriteCheck};
use storage::payload::{AlarmKind, Command, EncodedCommand, HistoryCommand, KeyRange};
use storage::state::{Outcome, ReadError, Restriction, Right};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const TTL_MAX_MS: u64 = 3_600_000;

/// Adds, renews or ends a hold. This node must be the leader.
///
/// # Errors
/// Fails if the sender may not read the range, or if the revision is compacted.
pub async fn hold(
    service: &Service<impl ServiceHost>,
    sender: Permissions,
    request: HoldRequest,
) -> Result<(), Refusal> {
    let host = &**service.host();
    let HoldRequest { range, revision, id, ttl_ms, is_firm } = request;
    // A user who can only read must not be able to keep others from writing.
    let is_firm = may_write(service, &sender, &range.unwrap_or_default())? && is_firm;
    if ttl_ms > TTL_MAX_MS {
        return Err(Refusal::new(ErrorCode::Invalid, "a hold lasts for at most an hour; renew it instead"));
    }
    let id = xxh3_64_with_seed(&[sender.user().unwrap_or_default().as_bytes(), &revision.to_be_bytes()].concat(), id);
    let command = Command::History(HistoryCommand::Hold { id, revision, ttl_ms, is_firm });
    match write(host, EncodedCommand::of(&command, None)).await {
        Ok(WriteOutcome { outcome: Outcome::RevisionCompacted { requested, compacted }, .. }) => {
            Err(read_failed(host, ReadError::Compacted { requested, compacted }).into())
        }
        Ok(_) => Ok(()),
        Err(refusal) => Err(refused(host, &refusal)),
    }
}

/// Returns how much the sender could write within a range. `quotas` are all quotas with their usage.
///
/// # Errors
/// Fails if the sender may not read the range or write one of the keys, or if the cluster refuses all writes.
pub async fn check_writes(
    service: &Service<impl ServiceHost>,
    sender: Permissions,
    request: WriteCheck,
    quotas: Vec<Quota>,
) -> Result<WriteCapacity, Refusal> {
    let range = request.range.unwrap_or_default();
    let may_write_range = may_write(service, &sender, &range)?;
    let reader = service.host().state().reader();
    sender.check(&reader, |access, user| {
        request.keys.iter().try_for_each(|key| access.may_use(user, Right::Write, key))
    })?;
    let free_bytes = match reader.restrictions().strictest() {
        Some(Restriction::Alarm(AlarmKind::NoSpace)) => Some(0),
        Some(restriction) => return Err(restricted(restriction).into()),
        None => {
            let (waiter, free_bytes) = oneshot::channel();
            service.host().submit(Input::FreeSpace(Box::new(|bytes| waiter.send(bytes).unwrap_or(()))));
            free_bytes.await.map_err(|_| Refusal::Stopping)?
        }
    };
    let keys = KeyRange { start: &range.start, end: range.end.as_deref() };
    let overlaps = |prefix: &[u8]| keys.contains(prefix) || keys.start.starts_with(prefix);
    let relevant = quotas.into_iter().filter(|quota| quota.kind().is_of_prefix() && overlaps(&quota.subject));
    let prefixes = relevant.map(|quota| PrefixCapacity {
        counts_keys: quota.kind() == QuotaKind::Keys,
        max: quota.max(),
        used: quota.used(),
        prefix: quota.subject,
    });
    Ok(WriteCapacity { may_write_range, free_bytes, prefixes: prefixes.collect() })
}

/// Returns whether the sender may write the whole range, and fails if it may not even read it.
fn may_write(
    service: &Service<impl ServiceHost>,
    sender: &Permissions,
    range: &wire::KeyRange,
) -> Result<bool, Refusal> {
    service.check_range(range)?;
    let keys = KeyRange { start: &range.start, end: range.end.as_deref() };
    // Everybody has all permissions for an empty range.
    if keys.is_empty() {
        return Err(Refusal::new(ErrorCode::Invalid, "the range is empty"));
    }
    let reader = service.host().state().reader();
    let check = |right| sender.check(&reader, |access, user| access.may(user, right, keys));
    check(Right::Read)?;
    Ok(check(Right::Write).is_ok())
}
