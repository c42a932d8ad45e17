//! The audit state of a node (`docs/decisions/0017-audit.md`). The driver uses this state to sign
//! votes, and the maintenance tasks use it to sign checkpoints.

mod key;
mod votes;

use key::OwnKey;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use storage::wal::disk::Disk;
use tokio::sync::{Notify, Semaphore, watch};
use votes::ReceivedVotes;

/// The maximum number of attestations in flight. Each makes the apply thread hash a value.
const ATTESTING_MAX: usize = 16;
/// The maximum number of concurrent requests for receipts.
const RECEIPTS_MAX: usize = 1024;

/// This node's signing key, the votes that it has received, and the state of its audit tasks.
pub(crate) struct Audit {
    pub(crate) cluster: String,
    pub(crate) key: OwnKey,
    pub(crate) votes: ReceivedVotes,
    /// Tells the leader's task not to wait for its interval.
    pub(crate) checkpoint_requested: Notify,
    /// Tells the leader's task that the members or the leader have changed.
    pub(crate) changes: watch::Sender<()>,
    pub(crate) attesting: Semaphore,
    pub(crate) receipts: Semaphore,
    /// The size of the largest tree that this process has signed.
    pub(crate) signed_max: AtomicU64,
}

impl Audit {
    /// Reads the node's files. Blocks.
    pub(crate) fn open(cluster: &str, data_dir: Arc<dyn Disk>, is_under_repair: bool) -> io::Result<Audit> {
        Ok(Audit {
            cluster: cluster.to_owned(),
            key: OwnKey::open(&data_dir, is_under_repair)?,
            votes: ReceivedVotes::open(data_dir),
            checkpoint_requested: Notify::new(),
            changes: watch::Sender::new(()),
            attesting: Semaphore::new(ATTESTING_MAX),
            receipts: Semaphore::new(RECEIPTS_MAX),
            signed_max: AtomicU64::new(0),
        })
    }
}
