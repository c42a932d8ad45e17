//! The audit state of a node (`docs/decisions/0017-audit.md`). The driver uses this state to sign
//! votes, and the maintenance tasks use it to sign checkpoints.

mod votes;

use pki::atomic_file::AtomicFile;
use proof::SEED_BYTES;
use replica::maintenance::audit::{KEY_FILE, OwnKey};
use std::io::{self, Write};
use std::sync::Arc;
use storage::wal::disk::Disk;
use tokio::sync::{Notify, Semaphore, watch};
use votes::ReceivedVotes;

/// The maximum number of attestations in flight. Each makes the apply thread hash a value.
const ATTESTING_MAX: usize = 16;
/// The maximum number of concurrent requests for receipts.
const RECEIPTS_MAX: usize = 1024;

/// This node's signing key, the votes that it has received, and the state of its audit tasks.
pub(crate) struct Audit {
    pub(crate) key: Arc<OwnKey>,
    pub(crate) votes: ReceivedVotes,
    /// Tells the leader's task not to wait for its interval.
    pub(crate) checkpoint_requested: Notify,
    /// Tells the leader's task that the members or the leader have changed.
    pub(crate) changes: watch::Sender<()>,
    pub(crate) attesting: Semaphore,
    pub(crate) receipts: Semaphore,
}

impl Audit {
    /// Reads the node's files. Blocks.
    pub(crate) fn open(cluster: &str, data_dir: Arc<dyn Disk>, is_under_repair: bool) -> io::Result<Audit> {
        let path = data_dir.path(KEY_FILE);
        let create_seed = Box::new(move || {
            let seed: [u8; SEED_BYTES] = rand::random();
            let mut file = AtomicFile::create(&path)?;
            file.write_all(&seed).and_then(|()| file.publish()).map(|()| seed)
        });
        Ok(Audit {
            key: Arc::new(OwnKey::open(cluster, data_dir.clone(), is_under_repair, create_seed)?),
            votes: ReceivedVotes::open(data_dir),
            checkpoint_requested: Notify::new(),
            changes: watch::Sender::new(()),
            attesting: Semaphore::new(ATTESTING_MAX),
            receipts: Semaphore::new(RECEIPTS_MAX),
        })
    }
}
