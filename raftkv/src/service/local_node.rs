//! The handles through which the service and its gate reach the running node.

use super::draining::Draining;
use super::listeners::Listeners;
use super::records::RequestTimes;
use super::settings::LiveSettings;
use super::sharing::load::LoadMeter;
use super::sharing::pressure::Pressure;
use crate::clock::Freshness;
use crate::config::MemoryPlan;
use crate::metrics::findings::Findings;
use crate::node::access_log::AccessLog;
use crate::node::applied::AppliedEntries;
use crate::node::certificates::clients::ClientCertificates;
use crate::node::failure::FailureReporter;
use crate::node::inbox::Inbox;
use crate::node::peers::removal::Removal;
use crate::node::status::StatusReporter;
use crate::node::threads::reads::ReadQueue;
use crate::node::threads::watches::WatchHub;
use backup::Inherited;
use protocol::sharing::{Account, Ledger, Reservation, Source};
use raft::{Changed, NodeId};
use replica::cluster::members::Members;
use replica::consensus::shared_state::SharedState;
use replica::errors::exit::state_is_damaged;
use replica::errors::failure::NodeFailure;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use storage::state::{ReadError, StateError};
use storage::wal::LogReader;
use tokio::sync::watch;
use transport::PathOrder;

/// The queues to the threads of this node, and what these threads publish.
pub(crate) struct LocalNode {
    /// The queue to the driver.
    pub(crate) inbox: Inbox,
    /// The queue to the read threads.
    pub(crate) reads: ReadQueue,
    /// The state in use.
    pub(crate) shared: Arc<SharedState>,
    /// The age of the state.
    pub(crate) freshness: Arc<Freshness>,
    /// Whether the state was empty or had gone back at startup, and no request has proved it current since.
    pub(crate) has_gone_back: AtomicBool,
    /// The role, term and leader of this node.
    pub(crate) role: watch::Receiver<Option<Changed>>,
    pub(crate) log: LogReader,
    pub(crate) access_log: Arc<AccessLog>,
    pub(crate) times: RequestTimes,
    pub(crate) clients: Arc<ClientCertificates>,
    pub(crate) watches: Arc<WatchHub>,
    /// Requests that wait for an entry.
    pub(crate) applied: Arc<AppliedEntries>,
    pub(crate) members: Arc<Members>,
    pub(crate) listeners: Arc<Listeners>,
    /// Whether this node has been removed from the cluster.
    pub(crate) removal: Arc<Removal>,
    /// Whether the node is shutting down.
    pub(crate) draining: Draining,
    pub(crate) reporter: Arc<StatusReporter>,
    /// Reports a failure that stops the node.
    pub(crate) failures: FailureReporter,
    /// Whether a read has reported such a failure. Its client may still wait for the error.
    pub(crate) is_stopped_by_read: AtomicBool,
    pub(crate) findings: Arc<Findings>,
    /// Whether the driver has decided that clients must use other nodes.
    pub(crate) is_unfit: Arc<AtomicBool>,
    /// How this node connects to other members.
    pub(crate) peer_paths: PathOrder,
    pub(crate) settings: LiveSettings,
    pub(crate) memory: MemoryPlan,
    pub(crate) pressure: Pressure,
    pub(crate) ledger: Arc<Ledger>,
    /// The bytes of the responses that native clients have not read.
    pub(crate) quic_responses: Arc<AtomicUsize>,
    pub(crate) load: LoadMeter,
    /// The runtime that serves clients.
    pub(crate) runtime: tokio::runtime::Handle,
}

impl LocalNode {
    /// The leader, if this node knows one.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.role.borrow().and_then(|changed| changed.leader)
    }

    /// Returns the account of a client of this node. A member has already counted the requests that it forwards.
    pub(crate) fn client_account<'s>(&'s self, source: Option<&'s Source>) -> Option<&'s Account> {
        source?.attachment().map(|_connection: &Reservation| self.ledger.account(source))
    }

    /// The restrictions in this node's files.
    pub(crate) fn inherited(&self) -> Inherited {
        Inherited { revocation_lists: self.clients.lists().pem().to_owned(), logs_writes: self.access_log.has_writes }
    }

    /// Whether the state may still be older than what this node served before it crashed.
    pub(crate) fn is_replaying(&self) -> bool {
        self.has_gone_back.load(Ordering::Acquire) && self.freshness.age().is_none()
    }

    /// Records a read of a request that has failed because of the disk.
    pub(crate) fn read_failed(&self, cause: ReadError) {
        let error: StateError = match cause {
            ReadError::Corrupt(row) => row.into(),
            ReadError::Engine(engine) if !engine.is_over_budget() => engine.into(),
            ReadError::Compacted { .. }
            | ReadError::Future { .. }
            | ReadError::TooLarge(_)
            | ReadError::GivenUp
            | ReadError::Engine(_) => return,
        };
        // Nobody can repair the only voter, so the writes that it would still accept could be lost. But once the verdict
        // has reported the damage, the operator needs the node to export the other keys.
        if state_is_damaged(&error) && !self.members.have_other_voters() && self.findings.lock().damage().is_none() {
            self.is_stopped_by_read.store(true, Ordering::Release);
            return self.failures.stop(NodeFailure::State(error));
        }
        self.findings.record(error);
    }
}
