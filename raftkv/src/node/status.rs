//! A node's status, for clients, the status page and the demo.

use crate::config::volume::DataVolume;
use crate::config::{Configuration, MemberConfig};
use crate::node::inbox::Inbox;
use crate::node::peers::removal::Removal;
use crate::node::threads::reads::ReadQueue;
use protocol::proto::client as wire;
use raft::Role;
use replica::cluster::members::Standing;
use replica::consensus::driver::{DriverStatus, Input, ReadWaiter};
use replica::consensus::shared_state::SharedState;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use storage::state::RocksStatistics;
use tokio::sync::oneshot;
use transport::Credentials;

/// A node's status at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The cluster.
    pub cluster: String,
    /// The node's ID.
    pub node: u64,
    /// The node's name.
    pub name: String,
    /// The server's version.
    pub version: String,
    /// `follower`, `pre-candidate`, `candidate` or `leader`.
    pub role: String,
    /// `voter`, `learner`, `joining` (not a member yet) or `removed`.
    pub standing: String,
    /// The node's current term.
    pub term: u64,
    /// The ID of the leader, which may be this node.
    pub leader: Option<u64>,
    /// The first index in its log.
    pub log_first: u64,
    /// The last index in its log.
    pub log_last: u64,
    /// The commit index.
    pub commit: u64,
    /// The last applied index.
    pub applied: u64,
    /// The last index that RocksDB has flushed.
    pub flushed: u64,
    /// The revision of the state machine at `state_applied`.
    pub revision: u64,
    /// The oldest readable revision; zero if all are readable.
    pub compacted: u64,
    /// The oldest compacted revision that this node retains for a running scan, if any.
    #[serde(default)]
    pub held: Option<u64>,
    /// The index at which `revision` and `state_hash` were read.
    pub state_applied: u64,
    /// The hash of the state at `state_applied`, in hexadecimal.
    pub state_hash: String,
    /// The approximate size of the state on disk, in bytes.
    pub state_bytes: u64,
    /// The quota for the state's size (`cluster.quota_mib`); `None` if there is none.
    #[serde(default)]
    pub quota_bytes: Option<u64>,
    /// Whether the state has reached its quota. If so, and this node is the leader, it rejects
    /// writes that add data.
    #[serde(default)]
    pub full: bool,
    /// The number of failed RocksDB flushes and compactions since startup. The node stops after
    /// such a failure, unless a compaction only ran out of disk space, in which case RocksDB
    /// retries it.
    #[serde(default)]
    pub background_errors: u64,
    /// Bytes of log on disk.
    pub log_bytes: u64,
    /// Milliseconds since the node started.
    pub uptime_ms: u64,
    /// The number of outdated or invalid messages from peers that were dropped.
    pub dropped_messages: u64,
    /// All members, as far as this node knows.
    #[serde(default)]
    pub members: Vec<MemberConfig>,
    /// The voters, as far as this node knows. During a membership change, these are the new voters.
    pub voters: Vec<u64>,
    /// During a change of voters, the old voters, which form a joint quorum with the new voters.
    #[serde(default)]
    pub voters_outgoing: Vec<u64>,
    /// The node has lost its log or vote. It neither votes nor acknowledges until its peers have
    /// repaired it.
    pub under_repair: bool,
    /// On a leader, the members that have lost acknowledged entries without noticing. They must be
    /// restarted.
    pub lost_logs: Vec<u64>,
    /// The format in effect.
    pub format: u32,
    /// Free space on the data directory's file system, in bytes, or zero if the system does not
    /// report it.
    #[serde(default)]
    pub disk_free_bytes: u64,
    /// When the node's certificate expires, in seconds since 1970.
    #[serde(default)]
    pub certificate_expires: u64,
}

/// Called with a status.
pub(crate) type StatusCallback = Box<dyn FnOnce(NodeStatus) + Send>;

/// Collects a node's status from its parts.
pub(crate) struct StatusReporter {
    cluster: String,
    own: MemberConfig,
    volume: DataVolume,
    credentials: Credentials,
    removal: Arc<Removal>,
    inbox: Inbox,
    reads: ReadQueue,
    shared: Arc<SharedState>,
    started: std::time::Instant,
}

impl StatusReporter {
    /// A reporter for the node with this configuration.
    pub(crate) fn new(
        config: &Configuration,
        credentials: Credentials,
        removal: Arc<Removal>,
        inbox: Inbox,
        reads: ReadQueue,
        shared: Arc<SharedState>,
    ) -> StatusReporter {
        StatusReporter {
            cluster: config.cluster.id.clone(),
            own: config.own_member().clone(),
            volume: config.volume(),
            credentials,
            removal,
            inbox,
            reads,
            shared,
            started: std::time::Instant::now(),
        }
    }

    /// The cluster's name.
    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }

    /// This node.
    pub(crate) fn own(&self) -> &MemberConfig {
        &self.own
    }

    /// Calls `callback` with the status, on a thread that may block. If the node is stopping, the
    /// callback is dropped.
    pub(crate) fn report(self: &Arc<Self>, callback: StatusCallback) {
        let reporter = self.clone();
        self.inbox.push(Input::Status(Box::new(move |status| {
            // The rest of the status comes from RocksDB, and the driver must not wait for RocksDB.
            let reads = reporter.reads.clone();
            let rest: ReadWaiter = Box::new(move |_| callback(reporter.status(&status)));
            reads.send(vec![rest]);
        })));
    }

    /// Returns the status, or `None` if the node is stopping.
    pub(crate) async fn ask(self: &Arc<Self>) -> Option<NodeStatus> {
        let (answer, status) = oneshot::channel();
        self.report(Box::new(move |status| {
            // The caller may have stopped waiting.
            let _ = answer.send(status);
        }));
        status.await.ok()
    }

    /// Returns only the driver's part of the status, which is cheap, or `None` if the node is
    /// stopping.
    pub(crate) async fn ask_driver(&self) -> Option<DriverStatus> {
        let (answer, status) = oneshot::channel();
        self.inbox.push(Input::Status(Box::new(move |status| {
            // The caller may have stopped waiting.
            let _ = answer.send(status);
        })));
        status.await.ok()
    }

    fn status(&self, driver: &DriverStatus) -> NodeStatus {
        let view = self.removal.members().view();
        let member = |member: &wire::Member| MemberConfig {
            id: member.id,
            name: member.name.clone(),
            client: member.client_address.clone(),
            peer: member.peer_address.clone(),
        };
        let published = self.shared.published();
        let reader = self.shared.reader();
        let statistics = reader.statistics().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the RocksDB statistics");
            RocksStatistics::default()
        });
        NodeStatus {
            cluster: self.cluster.clone(),
            node: driver.id.0,
            name: self.own.name.clone(),
            version: crate::VERSION.to_owned(),
            role: role_name(driver.role).to_owned(),
            standing: self.removal.standing().name().to_owned(),
            term: driver.term.0,
            leader: driver.leader.map(|leader| leader.0),
            log_first: driver.log_first.0,
            log_last: driver.log_last.0,
            commit: driver.commit.0,
            applied: driver.applied.0,
            flushed: driver.flushed.0,
            revision: published.revision,
            compacted: reader.compacted_revision(),
            held: reader.pinned_revision(),
            state_applied: published.applied.index.0,
            state_hash: hex::encode(published.state_hash),
            state_bytes: statistics.disk_bytes + statistics.memtable_bytes,
            quota_bytes: driver.quota_bytes,
            full: driver.is_full,
            background_errors: statistics.background_errors,
            log_bytes: driver.log_bytes,
            uptime_ms: u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX),
            dropped_messages: driver.dropped_messages,
            members: view.members.values().map(member).collect(),
            voters: driver.membership.voters().iter().map(|id| id.0).collect(),
            voters_outgoing: driver.membership.voters_outgoing().iter().map(|id| id.0).collect(),
            under_repair: driver.repair.is_some(),
            lost_logs: driver.peers.iter().filter(|peer| peer.lost).map(|peer| peer.id.0).collect(),
            format: driver.format,
            disk_free_bytes: self.volume.space_for("").map_or(0, |space| space.free_bytes),
            certificate_expires: self.credentials.expires_unix_seconds(),
        }
    }
}

impl NodeStatus {
    /// The size that the state can reach before it fills the quota or the disk.
    pub(crate) fn capacity_bytes(&self) -> u64 {
        self.quota_bytes.unwrap_or(u64::MAX).min(self.state_bytes + self.disk_free_bytes)
    }

    /// Whether the node was removed from the cluster.
    pub(crate) fn is_removed(&self) -> bool {
        self.standing == Standing::Removed.name()
    }

    /// Converts the status to a reply of the client protocol. In the reply, a removed node has no
    /// role and is not listed as a member, even if its own log does not contain the removal.
    pub(crate) fn into_reply(self, mut members: Vec<wire::Member>) -> wire::StatusReply {
        let is_removed = self.is_removed();
        members.retain(|member| !is_removed || member.id != self.node);
        wire::StatusReply {
            state_hash: hex::decode(&self.state_hash).expect("the hash is hexadecimal").into(),
            cluster: self.cluster,
            node: self.node,
            name: self.name,
            version: self.version,
            role: if is_removed { self.standing } else { self.role },
            term: self.term,
            leader: self.leader.unwrap_or(0),
            log_first: self.log_first,
            log_last: self.log_last,
            commit: self.commit,
            applied: self.state_applied,
            revision: self.revision,
            flushed: self.flushed,
            members,
            uptime_ms: self.uptime_ms,
            state_bytes: self.state_bytes,
            log_bytes: self.log_bytes,
            under_repair: self.under_repair,
            quota_bytes: self.quota_bytes.unwrap_or(0),
            full: self.full,
            background_errors: self.background_errors,
            disk_free_bytes: self.disk_free_bytes,
            certificate_expires: self.certificate_expires,
            format: self.format,
        }
    }
}

/// Returns the name under which users see a role.
pub(crate) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Follower => "follower",
        Role::PreCandidate => "pre-candidate",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
    }
}
