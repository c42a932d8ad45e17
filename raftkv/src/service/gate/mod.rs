//! All that an API can see of its node (`docs/decisions/0038-gate.md`).
//!
//! [`replica::gate`] makes the decisions. Without a [`Ticket`], an API can only identify its
//! callers, reserve memory, and learn whether the node has a leader or is shutting down.

mod folders;
mod probe;
mod scans;
pub(crate) mod streaming;
mod ticket;
mod watches;

pub(crate) use probe::ProbeTicket;
pub(crate) use replica::gate::{Api, CALL_TIMEOUT, Caller, Intent, Operation, Principal};
pub(crate) use replica::serving::refusal::Refusal;
pub(crate) use scans::ScanSink;
pub(crate) use ticket::Ticket;

use super::draining::Draining;
use super::executor::Executor;
use super::host::ServerHost;
use super::local_node::LocalNode;
use futures_util::future::{BoxFuture, FutureExt, Shared};
use parking_lot::Mutex;
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{Empty, Report};
use protocol::sharing::{Account, Ledger, Source};
use raft::Changed;
use replica::gate::{self, ELECTION_TIMEOUTS};
use replica::serving::requests::{Refused, RequestLimits};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::timeout;

/// How long another member may take to tell its time. A client whose login has expired waits for that.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long that time is used, which extends a login by as much.
const CLOCK_AGE_MAX: Duration = Duration::from_secs(5);

/// All clients may present their tokens at once, so they share one reading.
type ClockReading = Shared<BoxFuture<'static, Option<u64>>>;

/// The entrance for requests.
pub(crate) struct Gate {
    pub(crate) rules: gate::Gate<ServerHost>,
    /// The role, term and leader of this node.
    pub(crate) role: watch::Receiver<Option<Changed>>,
    pub(crate) draining: Draining,
    pub(crate) runtime: tokio::runtime::Handle,
    node: Arc<LocalNode>,
    executor: Arc<Executor>,
    clocks: Mutex<HashMap<u64, (Instant, ClockReading)>>,
}

impl Gate {
    pub(crate) fn new(node: Arc<LocalNode>, executor: Arc<Executor>) -> Arc<Gate> {
        Arc::new(Gate {
            rules: gate::Gate::new(executor.service.clone()),
            role: node.role.clone(),
            draining: node.draining.clone(),
            runtime: node.runtime.clone(),
            node,
            executor,
            clocks: Mutex::default(),
        })
    }

    /// Admits a request.
    pub(crate) async fn enter(self: &Arc<Self>, caller: Caller, intent: Intent<'_>) -> Result<Ticket, Refusal> {
        Ok(Ticket::new(self.rules.enter(caller, intent).await?, self))
    }

    /// Reads the wall clock of another member, in milliseconds since 1970.
    pub(crate) fn clock_of(&self, member: protocol::proto::client::Member) -> ClockReading {
        let mut clocks = self.clocks.lock();
        clocks.retain(|_, (asked_at, _)| asked_at.elapsed() < CLOCK_AGE_MAX);
        let entry = clocks.entry(member.id);
        let executor = self.executor.clone();
        let report = async move { executor.operate::<Report>(&member, Kind::Report(Empty {}), CLOCK_TIMEOUT).await };
        let read = || tokio::spawn(report).map(|report| Some(report.ok()??.now_ms)).boxed().shared();
        entry.or_insert_with(|| (Instant::now(), read())).1.clone()
    }

    pub(crate) fn ledger(&self) -> &Arc<Ledger> {
        &self.node.ledger
    }

    /// Counts the connection of a client for as long as its source exists, or returns why its quota refuses it.
    pub(crate) fn connect(&self, source: &Source) -> Result<(), String> {
        let counted = self.rules.connect(source).map_err(|refusal| refusal.to_string());
        counted.inspect_err(|reason| self.note_limit(self.ledger().account(Some(source)), reason))
    }

    /// Counts and sometimes logs that a caller exceeds a limit of this node.
    pub(crate) fn note_limit(&self, account: &Account, reason: &str) {
        self.node.load.note_limit(account, reason);
    }

    pub(crate) fn request_limits(&self) -> RequestLimits {
        self.executor.service.limits()
    }

    /// Refuses a transaction with too many parts, before its API decodes them.
    pub(crate) fn check_transaction_parts(&self, parts: usize) -> Result<(), Refused> {
        self.request_limits().check_transaction_parts(parts).inspect_err(|it| self.node.times.count(it.code()))
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.node.removal.is_known()
    }

    /// Waits for an election. Returns false if the node has had no leader for too long.
    pub(crate) async fn finds_leader(&self) -> bool {
        let node = &self.node;
        let wait =
            (ELECTION_TIMEOUTS * node.settings.election_timeout()).saturating_sub(node.freshness.since_leader_lost());
        timeout(wait, self.role.clone().wait_for(has_leader)).await.is_ok_and(|found| found.is_ok())
    }

    /// Waits until the node is cut off from the cluster, so that a stream can send its client to another node.
    pub(crate) async fn cut_off(self: Arc<Self>) {
        let mut role = self.role.clone();
        while role.wait_for(|changed| !has_leader(changed)).await.is_ok() {
            let wait = ELECTION_TIMEOUTS * self.node.settings.election_timeout();
            if timeout(wait, role.wait_for(has_leader)).await.is_err() {
                return;
            }
        }
        // The node has stopped, and its streams end for that reason.
        std::future::pending().await
    }
}

pub(crate) fn has_leader(changed: &Option<Changed>) -> bool {
    changed.is_some_and(|changed| changed.leader.is_some())
}
