//! A node's decisions in auditing (`docs/decisions/0017-audit.md`): it holds a signing key, signs the
//! statements that its own state confirms, and as the leader collects the signatures of the others.
//!
//! | file | contents |
//! |---|---|
//! | `key` | the node's signing key |
//! | `signing` | responses to the leader's requests for keys and signatures |
//! | `leader` | the leader's steps: settings, checkpoints, members' keys, endorsements |
//! | `receipts` | attestations of writes |

mod key;
mod leader;
mod receipts;
mod signing;

pub use key::{CreateSeed, KEY_FILE, OwnKey};
pub use leader::{checkpoint, commit_keys, endorse_key_sets, set_auditing};
pub use receipts::{attest, receipt};
pub use signing::{cosign, endorse, is_sealed, public_key, unsealed};

use super::Maintainer;
use crate::consensus::driver::{AuditEdit, ChangeRefusal, Input};
use crate::serving::refusal::Refusal;
use crate::serving::requests::change_refused;
use crate::serving::runtime::{Runtime, timeout};
use crate::serving::service::{ServiceHost, read_failed};
use futures_channel::oneshot;
use protocol::proto::client::{self as wire, ErrorCode};
use raft::LogIndex;
use std::sync::Arc;
use std::time::Duration;
use storage::state::{AuditLog, AuditRecord, AuditSettings, ReadError, StateReader};

/// How long a node waits for an entry to be applied, or for another member.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A node that takes part in auditing.
pub trait Auditor: Sync {
    /// The part of the node that sends requests.
    type Node: Maintainer;

    /// The handle for requests to this node and to other members.
    fn node(&self) -> &Self::Node;
    /// The node's signing key.
    fn key(&self) -> &Arc<OwnKey>;
    /// Waits until the entry at `index` has been applied.
    fn applied(&self, index: LogIndex) -> impl Future<Output = ()> + Send;
    /// Whether the state has reached its quota.
    fn is_full(&self) -> impl Future<Output = bool> + Send;

    /// The node's host.
    fn host(&self) -> &<Self::Node as Maintainer>::Host {
        self.node().host()
    }
}

type EngineOf<A> = <<<A as Auditor>::Node as Maintainer>::Host as ServiceHost>::Engine;

/// Reads from the state on a thread that may block on the disk.
///
/// # Errors
/// When the read fails. The node then stops if the read has found corruption.
pub async fn read<A: Auditor, T: Send + 'static>(
    auditor: &A,
    work: impl FnOnce(&StateReader<EngineOf<A>>) -> Result<T, ReadError> + Send + 'static,
) -> Result<T, Refusal> {
    let host = auditor.host();
    let reader = host.state().reader();
    host.blocking(move || work(&reader)).await.map_err(|cause| read_failed(host, cause).into())
}

/// Reads from the audit tree on a thread that may block on the disk.
///
/// # Errors
/// When the read fails, or auditing was never enabled.
pub async fn read_log<A: Auditor, T: Send + 'static>(
    auditor: &A,
    work: impl FnOnce(&AuditLog<'_, EngineOf<A>>) -> Result<T, ReadError> + Send + 'static,
) -> Result<T, Refusal> {
    let found = read(auditor, |reader| reader.audit_log()?.map(|log| work(&log)).transpose()).await?;
    found.ok_or_else(|| unavailable("this node has not yet learned that auditing is enabled"))
}

/// The settings that this node has applied, if auditing is on.
///
/// # Errors
/// When the read fails.
pub async fn settings(auditor: &impl Auditor) -> Result<Option<AuditSettings>, Refusal> {
    let membership = read(auditor, StateReader::changed_membership).await?;
    Ok(membership.as_ref().and_then(AuditSettings::of).filter(AuditSettings::is_on))
}

async fn wait_until_applied(auditor: &impl Auditor, index: LogIndex) -> Result<(), Refusal> {
    let applied = timeout(auditor.host(), WAIT_TIMEOUT, auditor.applied(index)).await;
    applied.ok_or_else(|| unavailable(format!("entry {index} was not applied in time")))
}

/// Proposes a record, and waits until its index is applied. The entry at that index may come from
/// another leader, so the caller must check the state.
async fn propose(auditor: &impl Auditor, record: AuditRecord<'_>) -> Result<LogIndex, Refusal> {
    let (answer, proposed) = oneshot::channel();
    let waiter = Box::new(move |position| {
        // The caller may have stopped waiting.
        let _ = answer.send(position);
    });
    auditor.host().submit(Input::ProposeRecord { payload: record.encode(), waiter });
    let position = proposed.await.ok().flatten();
    let index = position.ok_or_else(|| unavailable("this node is not the leader or is overloaded"))?.index;
    wait_until_applied(auditor, index).await.map(|()| index)
}

/// Changes the audit settings in the membership, and waits until the change is applied.
async fn change_settings(auditor: &impl Auditor, edit: AuditEdit) -> Result<(), Refusal> {
    let (answer, changed) = oneshot::channel();
    // The caller may have stopped waiting.
    let waiter = Box::new(move |outcome| drop(answer.send(outcome)));
    auditor.host().submit(Input::ChangeAudit { edit: Box::new(edit), waiter });
    let report = changed.await.unwrap_or(Err(ChangeRefusal::Stopping));
    let report = report.map_err(|refusal| change_refused(&refusal, auditor.host().members()))?;
    let unknown = |late| Refusal::Coded(Box::new(wire::Error::unconfirmed(late)));
    wait_until_applied(auditor, report.index.unwrap_or_default()).await.map_err(unknown)
}

fn unavailable(message: impl Into<String>) -> Refusal {
    Refusal::new(ErrorCode::Unavailable, message)
}
