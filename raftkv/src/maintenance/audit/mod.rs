//! A node's role in auditing (`docs/decisions/0017-audit.md`): it holds a signing key, signs the
//! statements that its own state confirms, and serves proofs.
//!
//! | file | contents |
//! |---|---|
//! | `requests` | responses to auditors, to clients that request a receipt, and to the leader |
//! | `leader` | the leader's task: checkpoints, members' keys, endorsements |

mod leader;
mod requests;

pub(super) use leader::lead;
pub(super) use requests::answer;

use super::peers::Peers;
use crate::node::applied::AppliedEntries;
use crate::node::audit::Audit;
use crate::node::blocking::blocking;
use crate::node::failure::FailureReporter;
use crate::node::inbox::Inbox;
use crate::node::status::StatusReporter;
use crate::service::{ServerHost, report_damage};
use raft::LogIndex;
use replica::internal::driver::{AuditEdit, AuditRefusal, ChangeRefusal, Input};
use replica::internal::requests::{Refused, change_refused, error, read_failed};
use replica::internal::service::Service;
use replica::internal::shared_state::SharedState;
use std::sync::Arc;
use std::time::Duration;
use storage::state::{AuditLog, AuditRecord, AuditSettings, ReadError, RocksEngine, StateReader};
use tokio::sync::oneshot;
use tokio::time::timeout;
use transport::proto::client::ErrorCode;

/// How long a node waits for an entry to be applied, or for another member.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Signs checkpoints together with the other members, and handles audit requests.
pub(super) struct Auditor {
    pub(super) audit: Arc<Audit>,
    /// Executes linearizable reads, and checks the limits and permissions of requests.
    pub(super) service: Arc<Service<ServerHost>>,
    pub(super) peers: Peers,
    pub(super) state: Arc<SharedState>,
    pub(super) applied: Arc<AppliedEntries>,
    /// Sends audit records and changes of the settings to the driver.
    pub(super) inbox: Inbox,
    /// Reports whether the store is full.
    pub(super) reporter: Arc<StatusReporter>,
    pub(super) failures: FailureReporter,
}

/// Converts a failed read into an error for the client. Stops the node if the read found corruption.
fn refuse_read(auditor: &Auditor, cause: ReadError) -> Refused {
    let refused = read_failed(&cause);
    report_damage(cause, &auditor.failures);
    refused
}

/// Reads from the state on a thread that may block on the disk.
async fn read<T: Send + 'static>(
    auditor: &Auditor,
    work: impl FnOnce(&StateReader) -> Result<T, ReadError> + Send + 'static,
) -> Result<T, Refused> {
    let reader = auditor.state.reader();
    blocking(move || work(&reader)).await.map_err(|cause| refuse_read(auditor, cause))
}

/// Reads from the audit tree on a thread that may block on the disk.
async fn read_log<T: Send + 'static>(
    auditor: &Auditor,
    work: impl FnOnce(&AuditLog<'_, RocksEngine>) -> Result<T, ReadError> + Send + 'static,
) -> Result<T, Refused> {
    let found = read(auditor, |reader| reader.audit_log()?.map(|log| work(&log)).transpose()).await?;
    found.ok_or_else(|| error(ErrorCode::Unavailable, "this node has not yet learned that auditing is enabled"))
}

/// The settings that this node has applied, if auditing is on.
async fn settings(auditor: &Auditor) -> Result<Option<AuditSettings>, Refused> {
    let membership = read(auditor, StateReader::changed_membership).await?;
    Ok(membership.as_ref().and_then(AuditSettings::of).filter(AuditSettings::is_on))
}

async fn wait_until_applied(auditor: &Auditor, index: LogIndex) -> Result<(), Refused> {
    let late = |_| error(ErrorCode::Unavailable, format!("entry {index} was not applied in time"));
    timeout(WAIT_TIMEOUT, auditor.applied.reached(index)).await.map_err(late)
}

/// Proposes a record, and waits until its index is applied. The entry at that index may come from
/// another leader, so the caller must check the state.
async fn propose(auditor: &Auditor, record: AuditRecord<'_>) -> Result<LogIndex, Refused> {
    let (answer, proposed) = oneshot::channel();
    let waiter = Box::new(move |position| {
        // The caller may have stopped waiting.
        let _ = answer.send(position);
    });
    auditor.inbox.push(Input::ProposeRecord { payload: record.encode(), waiter });
    let refused = || error(ErrorCode::Unavailable, "this node is not the leader or is overloaded");
    let index = proposed.await.ok().flatten().ok_or_else(refused)?.index;
    wait_until_applied(auditor, index).await.map(|()| index)
}

/// Changes the audit settings in the membership, and waits until the change is applied.
async fn change_settings(auditor: &Auditor, edit: AuditEdit) -> Result<(), Refused> {
    let (answer, changed) = oneshot::channel();
    // The caller may have stopped waiting.
    let waiter = Box::new(move |outcome| drop(answer.send(outcome)));
    auditor.inbox.push(Input::ChangeAudit { edit: Box::new(edit), waiter });
    let report = changed.await.unwrap_or(Err(AuditRefusal::Change(ChangeRefusal::Stopping)));
    let report = report.map_err(|refusal| match refusal {
        AuditRefusal::FormatPending(pending) => error(ErrorCode::Unavailable, pending.to_string()),
        AuditRefusal::Change(refusal) => change_refused(&refusal, &auditor.peers.members),
    })?;
    wait_until_applied(auditor, report.index.unwrap_or_default()).await
}
