//! Schedules a node's steps in auditing (`replica/src/maintenance/audit/`), and serves proofs.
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
use crate::node::audit::Audit;
use raft::LogIndex;
use replica::internal::audit::{self, OwnKey};
use std::sync::Arc;

/// Signs checkpoints together with the other members, and handles audit requests.
pub(super) struct Auditor {
    pub(super) audit: Arc<Audit>,
    pub(super) peers: Peers,
}

impl audit::Auditor for Auditor {
    type Node = Peers;

    fn node(&self) -> &Peers {
        &self.peers
    }

    fn key(&self) -> &Arc<OwnKey> {
        &self.audit.key
    }

    fn applied(&self, index: LogIndex) -> impl Future<Output = ()> + Send {
        self.peers.executor.node.applied.reached(index)
    }

    async fn is_full(&self) -> bool {
        self.peers.executor.node.reporter.ask_driver().await.is_some_and(|status| status.is_full)
    }
}
