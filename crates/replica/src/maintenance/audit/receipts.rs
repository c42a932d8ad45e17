//! Attests a write with a leaf of its own, and completes the receipt once a checkpoint covers that leaf.

use super::{Auditor, WAIT_TIMEOUT, propose, read, read_log, settings, unavailable};
use crate::maintenance::Maintainer;
use crate::serving::access::Permissions;
use crate::serving::refusal::Refusal;
use crate::serving::requests::{ReadLevel, check_asked};
use crate::serving::runtime::{Runtime, timeout};
use crate::serving::service::{ServiceHost, read_failed};
use proof::{Attestation, Receipt};
use protocol::proto::admin::Attest;
use protocol::proto::client::ErrorCode;
use std::time::Duration;
use storage::state::{Access, AuditRecord, PendingReceipt, Right};

/// Under load, most entries are not checkpoints, so a receipt is not looked up after every entry.
const LOOKUP_PAUSE: Duration = Duration::from_millis(5);

/// Appends a leaf for the value of a key. Returns `None` if the key does not exist.
///
/// # Errors
/// When the sender may not read the key, auditing is off, or the leaf was not appended.
pub async fn attest(
    auditor: &impl Auditor,
    sender: Permissions,
    request: Attest,
) -> Result<Option<PendingReceipt>, Refusal> {
    let Attest { key, revision } = request;
    let service = auditor.node().service();
    let state = auditor.host().state();
    service.limits().check_key(&key, false).and_then(|()| check_asked(revision))?;
    service.readable(ReadLevel::Linearizable, None).await?;
    // The revision is chosen before the permission check, so that data written after a revocation
    // is never revealed.
    let revision = revision.unwrap_or_else(|| state.reader().revision());
    let asked = key.clone();
    let found = read(auditor, move |reader| Ok(reader.get_for_attestation(&asked, revision))).await?;
    let may_read = |access: &Access, user: &str| access.may_use(user, Right::Read, &key);
    sender.check(&state.reader(), may_read)?;
    if settings(auditor).await?.is_none() {
        return Err(Refusal::new(ErrorCode::Invalid, "auditing is off; enable it with `raftkv-cli audit enable`"));
    }
    let found = found.map_err(|cause| read_failed(auditor.host(), cause))?;
    let Some(written) = found.map(|pair| pair.mod_revision) else { return Ok(None) };
    if auditor.is_full().await {
        return Err(Refusal::new(ErrorCode::NoSpace, "the store is full, and a receipt needs additional space"));
    }
    let index = propose(auditor, AuditRecord::Attest { key: &key, revision }).await?;
    let is_asked_for = |pending: &PendingReceipt| {
        Attestation::in_leaf(&pending.leaf).is_some_and(|it| it.key == key && it.revision == written)
    };
    let pending = read_log(auditor, move |log| log.attestation(index)).await?.filter(is_asked_for);
    pending.map(Some).ok_or_else(|| unavailable("the leader or the key changed during the request"))
}

/// Waits for a checkpoint that covers the leaf. The caller should have requested one.
///
/// # Errors
/// When no such checkpoint is signed in time.
pub async fn receipt(auditor: &impl Auditor, pending: PendingReceipt) -> Result<Receipt, Refusal> {
    let host = auditor.host();
    let signed = async {
        loop {
            let applied = host.state().published().applied.index;
            let pending = pending.clone();
            if let Some(receipt) = read_log(auditor, move |log| log.receipt(&pending)).await? {
                return Ok(receipt);
            }
            auditor.applied(applied.next()).await;
            host.sleep(LOOKUP_PAUSE).await;
        }
    };
    let unsigned = || Err(unavailable("the checkpoint was not signed by a majority of the voters in time"));
    timeout(host, WAIT_TIMEOUT, signed).await.unwrap_or_else(unsigned)
}
