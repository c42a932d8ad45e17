//! Responds to the leader's requests for keys and signatures. The caller must have checked that a member
//! has sent the request.

use super::{Auditor, read_log, unavailable, wait_until_applied};
use crate::serving::refusal::Refusal;
use crate::serving::runtime::Runtime;
use crate::serving::service::ServiceHost;
use proof::tree::{BLOCK_LEAVES, Subtrees};
use proof::{Checkpoint, Cosignature, Signer, SigningKey};
use protocol::proto::admin::{AuditBytes, SignRequest};
use raft::LogIndex;

/// Whether a tree of this size can be signed, if `sealed` is the size of the largest such tree.
#[must_use]
pub fn is_sealed(size: u64, sealed: u64) -> bool {
    size.is_multiple_of(BLOCK_LEAVES) && (1..=sealed).contains(&size)
}

/// The error for a size that is not [sealed](is_sealed).
#[must_use]
pub fn unsealed(size: u64) -> Refusal {
    unavailable(format!("this node has no checkpoint with a tree of size {size}"))
}

/// Returns this node's public key, which is generated if necessary.
///
/// # Errors
/// When a new key cannot be stored.
pub async fn public_key(auditor: &impl Auditor) -> Result<AuditBytes, Refusal> {
    let key = auditor.key().clone();
    let bytes = auditor.host().blocking(move || key.existing_or_new().map(SigningKey::public_key)).await;
    Ok(AuditBytes { bytes: bytes.map_err(|cause| unavailable(format!("its signing key cannot be written: {cause}")))? })
}

/// Signs the root that this node has computed itself. The applied entries are durable in this
/// node's log.
///
/// # Errors
/// When this node has no such tree, or no key.
pub async fn cosign(auditor: &impl Auditor, request: SignRequest) -> Result<Cosignature, Refusal> {
    wait_until_applied(auditor, LogIndex(request.index)).await?;
    let size = request.number;
    let root = read_log(auditor, move |log| is_sealed(size, log.sealed()).then(|| log.root(size)).transpose());
    let root = root.await?.ok_or_else(|| unsealed(size))?;
    // A timestamp asserts that this is the largest tree, so an older tree is signed without a
    // timestamp.
    let time = auditor.key().note_signed(size).then(|| auditor.host().wall_clock_ms() / 1000);
    let signer = Signer { node: auditor.host().members().own().0, time };
    let checkpoint = Checkpoint { cluster: auditor.key().cluster().to_owned(), size, root, signatures: Vec::new() };
    Ok(checkpoint.cosign(signer, own_key(auditor)?))
}

/// Signs the statement that, in this node's own state, a key set succeeds the previous key set.
///
/// # Errors
/// When this node has no such key set, or no key.
pub async fn endorse(auditor: &impl Auditor, request: SignRequest) -> Result<AuditBytes, Refusal> {
    wait_until_applied(auditor, LogIndex(request.index)).await?;
    let number = request.number;
    let sets = read_log(auditor, move |log| {
        (1..log.key_sets()).contains(&number).then(|| Ok((log.key_set(number - 1)?, log.key_set(number)?))).transpose()
    });
    let (before, next) = sets.await?.ok_or_else(|| unavailable("this node has no such key set"))?;
    Ok(AuditBytes { bytes: before.endorse(auditor.key().cluster(), &next, own_key(auditor)?) })
}

fn own_key(auditor: &impl Auditor) -> Result<&SigningKey, Refusal> {
    auditor.key().existing().ok_or_else(|| unavailable("this node has no signing key"))
}
