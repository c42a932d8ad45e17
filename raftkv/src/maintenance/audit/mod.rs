//! Schedules a node's steps in auditing (`crates/replica/src/maintenance/audit/`), and serves proofs.
//!
//! | file | contents |
//! |---|---|
//! | `requests` | responses to auditors, to clients that request a receipt, and to the leader |
//! | `leader` | the leader's task: checkpoints, members' keys, endorsements |

mod leader;
mod requests;

pub(super) use leader::lead;
pub(super) use requests::answer;

use crate::node::applied::AppliedEntries;
use crate::node::audit::Audit;
use crate::node::status::StatusReporter;
use crate::service::executor::Executor;
use raft::LogIndex;
use replica::maintenance::audit::{self, OwnKey};
use std::sync::Arc;

/// Signs checkpoints together with the other members, and handles audit requests.
pub(super) struct Auditor {
    pub(super) audit: Arc<Audit>,
    pub(super) executor: Arc<Executor>,
    pub(super) applied: Arc<AppliedEntries>,
    pub(super) reporter: Arc<StatusReporter>,
}

impl audit::Auditor for Auditor {
    type Node = Executor;

    fn node(&self) -> &Executor {
        &self.executor
    }

    fn key(&self) -> &Arc<OwnKey> {
        &self.audit.key
    }

    fn applied(&self, index: LogIndex) -> impl Future<Output = ()> + Send {
        self.applied.reached(index)
    }

    async fn is_full(&self) -> bool {
        self.reporter.ask_driver().await.is_some_and(|status| status.is_full)
    }
}
