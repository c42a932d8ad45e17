//! The callbacks for writes and reads, and their possible results.

use raft::{LogIndex, NodeId};
use std::time::Duration;
use storage::state::Outcome;

/// The result of an applied write.
#[derive(Debug)]
pub struct WriteOutcome {
    /// The log index of the write.
    pub index: LogIndex,
    /// The state's revision after the batch in which it was applied.
    pub revision: u64,
    /// The command's result.
    pub outcome: Outcome,
    /// The work of applying the command beyond its size, or zero if this node has not measured it.
    pub work: u64,
}

/// Called once with the result of a write. Must not block.
pub type WriteWaiter = Box<dyn FnOnce(Result<WriteOutcome, WriteRefusal>) + Send>;

/// Called once. With `Ok`, the state machine may be read, and the thread may block on the disk.
/// With a refusal, the thread must not block.
pub type ReadWaiter = Box<dyn FnOnce(Result<(), ReadRefusal>) + Send>;

/// Why a write has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteRefusal {
    /// This node is not the leader. The write was not applied.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Too many writes are already pending. The write was not applied.
    #[error("overloaded: more writes wait than the cluster gets done in time")]
    Overloaded,
    /// The write would add data, and the state has reached its quota. The write was not applied.
    #[error(
        "the state uses {} MiB, and the quota of the cluster is {} MiB: writes that add data are refused; delete keys and compact, or raise cluster.quota_mib with raftkv-cli settings set",
        bytes >> 20,
        bytes_max >> 20
    )]
    OverQuota {
        /// The size of the state, in bytes.
        bytes: u64,
        /// The quota in bytes.
        bytes_max: u64,
    },
    /// The write would add data, and only the reserve is left on a voter's disk. The write was not
    /// applied.
    #[error(
        "the disk of a voter is nearly full: writes that add data are refused; compact, delete keys, or add disk space on the node that `raftkv-cli status` names"
    )]
    DiskFull {
        /// The size of the state, in bytes.
        bytes: u64,
    },
    /// The node is stopping. The write was not applied.
    #[error("the node is stopping")]
    Stopping,
    /// The write entered a leader's log, and leadership was lost before it was committed. It may or
    /// may not be applied.
    #[error("the outcome is unknown: leadership was lost before the write was committed")]
    OutcomeUnknown,
}

/// Why a read was not served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReadRefusal {
    /// No leader has confirmed a read index.
    #[error("no leader has confirmed the read")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
    /// The state is older than the client accepts.
    #[error("the state of this node is {}; ask another node, or increase the maximum age of the read", describe_age(*age))]
    TooOld {
        /// The maximum possible age of the state. `None` if the node has not heard from a leader
        /// since it started.
        age: Option<Duration>,
    },
}

fn describe_age(age: Option<Duration>) -> String {
    match age {
        Some(age) => format!("up to {} ms old, which is older than the request allows", age.as_millis()),
        None => "of unknown age: the node has not heard from a leader since it started".to_owned(),
    }
}
