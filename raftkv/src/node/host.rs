//! The driver's host in a server: threads, sockets and files.

use crate::clock::Freshness;
use crate::metrics::findings::Findings;
use crate::metrics::{Metrics, Proposals};
use crate::node::audit::Audit;
use crate::node::failure::FailureReporter;
use crate::node::inbox::Inbox;
use crate::node::observer::Observer;
use crate::node::peers::snapshots::SnapshotFetcher;
use crate::node::threads::apply::StateJob;
use crate::node::threads::log::LogJob;
use crate::node::threads::reads::ReadQueue;
use crate::node::threads::watches::WatchHub;
use crate::node::threads::worker::JobSender;
use bytes::Bytes;
use flume::Sender;
use parking_lot::Mutex;
use proof::{SignedVote, Vote};
use protocol::proto::replica::ReplicaMessage;
use raft::{
    Changed, FetchSnapshot, InstallSnapshot, Instant, Load, LogIndex, LogPosition, Membership, Message, NodeId,
    RepairId, Role, Term,
};
use replica::cluster::linked_members::{LinkedMembers, REMOVED_LINK_GRACE};
use replica::cluster::members::{Members, Standing};
use replica::consensus::driver::{
    ApplyJob, EarlyRenewals, Host, Input, Measurements, PersistJob, ReadWaiter, Readiness,
};
use replica::consensus::shared_state::SharedState;
use replica::disk::marker::InstallIntent;
use replica::errors::failure::NodeFailure;
use replica::startup::data_loss::RepairMarker;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use storage::wal::PurgeStep;
use tokio::sync::{mpsc, watch};
use transport::{PeerLinks, PeerTransport};

/// A notice for a peer that has lost entries that it had acknowledged.
pub(crate) struct LostLog {
    pub(crate) peer: NodeId,
    pub(crate) timestamp: u64,
}

/// Carries out the driver's actions by passing them to the node's threads, peer links and files.
pub(crate) struct ThreadHost {
    /// The queue of the log thread.
    pub(crate) log: Arc<JobSender<LogJob>>,
    /// The queue of the apply thread.
    pub(crate) state: JobSender<StateJob>,
    /// The queue of the loader thread.
    pub(crate) loads: Sender<Load>,
    /// The queue of the read threads.
    pub(crate) reads: ReadQueue,
    /// The state for reads.
    pub(crate) shared: Arc<SharedState>,
    /// The links to the peers.
    pub(crate) links: Arc<PeerLinks>,
    /// The driver's inbox, which receives the results.
    pub(crate) inbox: Inbox,
    /// Fetches snapshots.
    pub(crate) snapshots: SnapshotFetcher,
    /// Set while a snapshot is being installed.
    pub(crate) intent: InstallIntent,
    /// Set while this node is under repair.
    pub(crate) repair: RepairMarker,
    /// Reports a failure that stops the node.
    pub(crate) failures: FailureReporter,
    /// The embedding program's observer.
    pub(crate) observer: Box<dyn Observer>,
    /// The age of the state.
    pub(crate) freshness: Arc<Freshness>,
    /// Publishes the role, term and leader to the rest of the server.
    pub(crate) role: watch::Sender<Option<Changed>>,
    /// The nodes with which this node keeps links.
    pub(crate) linked: Arc<Mutex<LinkedMembers>>,
    /// The members, for the rest of the server.
    pub(crate) members: Arc<Members>,
    /// The newest term whose leader was reported to the observer.
    pub(crate) announced: Option<Term>,
    /// Counts and times the driver's actions.
    pub(crate) metrics: Arc<Metrics>,
    /// The entries whose commit latency is being measured.
    pub(crate) proposals: Proposals,
    /// Holds the key that signs votes.
    pub(crate) audit: Arc<Audit>,
    /// The queue of the task that sends these notices.
    pub(crate) lost_logs: mpsc::Sender<LostLog>,
    /// Tells the gate to send clients to other nodes.
    pub(crate) is_unfit: Arc<AtomicBool>,
    /// The watches, which end in that case.
    pub(crate) watches: Arc<WatchHub>,
    /// The damage for which this node may have to be repaired.
    pub(crate) findings: Arc<Findings>,
}

impl Host for ThreadHost {
    fn persist(&mut self, job: PersistJob) {
        self.proposals.begin(&job.entries);
        self.shared.reader().engine().prepare_for(&job.entries);
        self.metrics.log_waiting.inc_by(job.entries.len() as i64);
        self.log.send(LogJob::Persist(job));
    }

    fn send(&mut self, to: NodeId, message: Message, signed_vote: Bytes) {
        if let Err(error) = self.links.send(to, message, signed_vote) {
            tracing::trace!(%error, "a message was not sent");
            self.metrics.send_failures.get_or_create(&crate::metrics::peer_label(to)).inc();
            self.inbox.push(Input::Unreachable { peer: to });
        }
    }

    fn send_to_replica(&mut self, to: NodeId, message: ReplicaMessage) -> bool {
        self.links.send_to_replica(to, message).is_ok()
    }

    fn unsent_bytes(&self, to: NodeId) -> usize {
        self.links.unsent_bytes(to)
    }

    fn answer_renewals(&mut self, renewals: EarlyRenewals) {
        let reader = self.shared.reader();
        self.reads.send(vec![Box::new(move |_| renewals.answer(&reader))]);
    }

    fn measured(&mut self, measurements: Measurements) {
        let before = std::mem::replace(&mut *self.metrics.vitals.of_driver.lock(), measurements);
        if before.readiness != measurements.readiness {
            match measurements.readiness {
                Readiness::Ready => tracing::info!("this node works as well as the other voters again"),
                Readiness::Slow => {
                    tracing::warn!("another voter works better, so this node reports that it is not ready")
                }
                Readiness::Unfit => {
                    tracing::warn!("this node cannot apply or read, so it sends its clients to other nodes")
                }
            }
            self.is_unfit.store(measurements.readiness == Readiness::Unfit, Ordering::Relaxed);
            self.watches.wake_all();
        }
        if measurements.may_begin_repair
            && !before.may_begin_repair
            && let Some(failure) = self.findings.lock().failure()
        {
            self.failures.stop(failure);
        }
    }

    fn report_lost_log(&mut self, peer: NodeId, timestamp: u64) {
        // If the queue is full, the driver reports the loss again after the next heartbeat.
        let _ = self.lost_logs.try_send(LostLog { peer, timestamp });
    }

    fn sign_vote(&mut self, vote: Vote) -> Option<SignedVote> {
        self.audit.key.sign_vote(vote)
    }

    fn apply(&mut self, job: ApplyJob) {
        self.state.send(StateJob::Apply(job));
    }

    fn load(&mut self, load: Load) {
        // If the thread has exited, it has reported the reason, and the node is stopping.
        let _ = self.loads.send(load);
    }

    fn serve(&mut self, reads: Vec<ReadWaiter>) {
        self.reads.send(reads);
    }

    fn fetch_snapshot(&mut self, fetch: FetchSnapshot) {
        tracing::info!(from = %fetch.from, at_least = %fetch.at_least, "fetching a snapshot: the leader's log starts after this node's last entry");
        self.snapshots.fetch(fetch);
    }

    fn abandon_snapshot(&mut self) {
        self.snapshots.abandon.notify_one();
    }

    fn install_snapshot(&mut self, install: InstallSnapshot) {
        // The state is installed durably before the log is reset. After a crash between the two
        // steps, the next start completes the installation.
        let (log, intent) = (self.log.clone(), self.intent.clone());
        let finished = Box::new(move || {
            if let Err(error) = intent.finish() {
                // The next start removes the marker.
                tracing::warn!(%error, "cannot remove the snapshot installation marker");
            }
        });
        let findings = self.findings.clone();
        let done = Box::new(move || {
            findings.lock().corruption = None;
            log.send(LogJob::Install { install, finished });
        });
        self.state.send(StateJob::Install { position: install.position, done });
    }

    fn compact(&mut self, position: LogPosition) {
        tracing::debug!(%position, "compacting the log");
        self.log.send(LogJob::Compact(position));
    }

    fn purge_log(&mut self, step: PurgeStep) {
        self.log.send(LogJob::Purge(step));
    }

    fn request_flush(&mut self) {
        let (shared, inbox) = (self.shared.clone(), self.inbox.clone());
        // RocksDB may block the caller when it is short of space, and the apply thread must not
        // block, so a read thread does the flush.
        let flush: ReadWaiter = Box::new(move |_| {
            let reader = shared.reader();
            match reader.flush(false).and_then(|()| reader.flushed()) {
                Ok(position) => inbox.push(Input::Flushed { index: position.index }),
                Err(error) => tracing::warn!(%error, "cannot flush RocksDB"),
            }
        });
        self.reads.send(vec![flush]);
    }

    fn wall_clock_ms(&mut self) -> u64 {
        crate::clock::wall_clock_ms()
    }

    fn repaired(&mut self) {
        let (repair, inbox, failures) = (self.repair.clone(), self.inbox.clone(), self.failures.clone());
        // Remove the marker on a thread that may block on the disk.
        let note: ReadWaiter = Box::new(move |_| match repair.finish() {
            Ok(()) => {
                tracing::info!("this node has the data that it was waiting for, and acknowledges entries");
                inbox.push(Input::Repaired);
            }
            Err(source) => failures.report(NodeFailure::Marker { path: repair.path(), source }),
        });
        self.reads.send(vec![note]);
    }

    fn set_repair_marker(&mut self, repair: Option<RepairId>) -> bool {
        let changed = repair.map_or_else(|| self.repair.finish(), |id| self.repair.begin(id));
        changed.map_err(|source| self.failures.report(NodeFailure::Marker { path: self.repair.path(), source })).is_ok()
    }

    fn changed(&mut self, changed: Changed) {
        let Changed { role, term, leader } = changed;
        tracing::info!(?role, %term, leader = leader.map(|id| id.0), "role changed");
        if leader.is_none() && self.role.borrow().is_some_and(|before| before.leader.is_some()) {
            self.freshness.lose_leader();
        }
        self.links.set_leading(role == Role::Leader);
        self.role.send_replace(Some(changed));
        self.audit.changes.send_replace(());
        self.proposals.follow(role == Role::Leader);
        self.observer.state_changed(role, term, leader);
        if let Some(leader) = leader
            && self.announced.is_none_or(|announced| announced < term)
        {
            self.announced = Some(term);
            self.metrics.leader_changes.inc();
            self.observer.leader_elected(leader, term);
        }
    }

    fn committed(&mut self, index: LogIndex) {
        self.proposals.committed(index, &self.metrics.commit_seconds);
        self.observer.committed(index);
    }

    fn fresh(&mut self, at: Instant) {
        self.freshness.set(at);
    }

    fn membership(&mut self, effective: &Membership, committed: &Membership) {
        let was_learner = self.members.view().standing == Standing::Learner;
        let view = self.members.follow(effective, committed);
        if was_learner && view.standing == Standing::Voter {
            tracing::info!("this node was promoted: it votes");
        }
        self.audit.changes.send_replace(());
        let numbers = |ids: &[NodeId]| ids.iter().map(|id| id.0).collect::<Vec<_>>();
        tracing::info!(
            voters = ?numbers(effective.voters()),
            voters_outgoing = ?numbers(effective.voters_outgoing()),
            learners = ?numbers(effective.learners()),
            committed = effective == committed,
            standing = view.standing.name(),
            "current membership"
        );
        let has_removals = self.linked.lock().follow(view.peers.clone(), crate::clock::uptime());
        set_links(&self.linked, &self.links);
        if has_removals {
            let (links, linked) = (self.links.clone(), self.linked.clone());
            self.snapshots.runtime.spawn(async move {
                tokio::time::sleep(REMOVED_LINK_GRACE).await;
                set_links(&linked, &links);
            });
        }
    }
}

/// Holds the lock while it updates the links, so that the newest membership wins.
fn set_links(linked: &Mutex<LinkedMembers>, links: &PeerLinks) {
    let mut linked = linked.lock();
    links.set_peers(linked.links(crate::clock::uptime()));
}
