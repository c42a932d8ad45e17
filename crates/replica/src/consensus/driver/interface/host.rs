//! The I/O that the driver requests.

#[cfg(doc)]
use crate::consensus::driver::Input;
use crate::consensus::driver::{ApplyJob, EarlyRenewals, Measurements, PersistJob, ReadWaiter};
use bytes::Bytes;
use protocol::proto::replica::ReplicaMessage;
use raft::{Changed, Instant, LogIndex, LogPosition, Membership, Message, NodeId, RepairId};
use storage::wal::PurgeStep;

/// Performs the I/O that the driver requests. Only two methods may block.
pub trait Host {
    /// Writes to the log, and reports with [`Input::Durable`]. Jobs must be written in order.
    fn persist(&mut self, job: PersistJob);
    /// Sends a message with its entries attached. If the host drops the message, it reports
    /// [`Input::Unreachable`]. Unless `signed_vote` is empty, it reaches the peer's driver as [`Input::SignedVote`].
    fn send(&mut self, to: NodeId, message: Message, signed_vote: Bytes);
    /// Applies entries, calls their waiters, and reports with [`Input::Applied`]. Jobs must be
    /// applied in order.
    fn apply(&mut self, job: ApplyJob);
    /// Reads entries from disk; report with [`Input::Loaded`].
    fn load(&mut self, load: raft::Load);
    /// Serves reads whose index is applied.
    fn serve(&mut self, reads: Vec<ReadWaiter>);
    /// Fetches a snapshot; report with [`Input::SnapshotFetched`] or [`Input::SnapshotFailed`].
    fn fetch_snapshot(&mut self, fetch: raft::FetchSnapshot);
    /// Makes the current fetch fail, unless it is already complete. Its outcome is reported as usual.
    fn abandon_snapshot(&mut self);
    /// Switches to the fetched snapshot after all jobs under way, then resets the log; report with
    /// [`Input::SnapshotInstalled`].
    fn install_snapshot(&mut self, install: raft::InstallSnapshot);
    /// Drops the log up to `position`; report with [`Input::Compacted`].
    fn compact(&mut self, position: LogPosition);
    /// Does a step of a purge after the earlier jobs of the log; report with [`Input::PurgeStepDone`].
    fn purge_log(&mut self, step: PurgeStep);
    /// Asks RocksDB to flush in the background, and reports the flushed index with
    /// [`Input::Flushed`].
    fn request_flush(&mut self);
    /// Called when the role, the term or the leader has changed.
    fn changed(&mut self, changed: Changed);
    /// Called when the commit index has advanced.
    fn committed(&mut self, index: LogIndex);
    /// Reports that the state includes everything that was committed at this instant.
    fn fresh(&mut self, at: Instant);
    /// The membership in effect, and the newest one known to be committed. Called when the driver
    /// is created and whenever either changes. The node keeps links to the members of both.
    fn membership(&mut self, effective: &Membership, committed: &Membership);
    /// Returns the wall clock time in milliseconds since 1970. It may be wrong and may jump. It
    /// dates revisions, and initializes the time of a cluster that has none yet.
    fn wall_clock_ms(&mut self) -> u64;
    /// Durably records that this node is repaired, and reports with [`Input::Repaired`].
    fn repaired(&mut self);
    /// Durably writes or removes the repair marker, and waits for the disk, because the node must not
    /// vote in the meantime. After a failure, the host returns false and stops the node.
    fn set_repair_marker(&mut self, repair: Option<RepairId>) -> bool;
    /// Fills in the cluster name and signs the vote, if this node has a signing key.
    fn sign_vote(&mut self, vote: proof::Vote) -> Option<proof::SignedVote>;
    /// Sends [`Input::LostLog`] to a peer that has lost entries that it had acknowledged. The host may
    /// drop the notice, because it is repeated.
    fn report_lost_log(&mut self, peer: NodeId, timestamp: u64);
    /// Sends a message that reaches the peer's driver as [`Input::Replica`], unless it is lost. Returns
    /// false if it was certainly not sent.
    fn send_to_replica(&mut self, to: NodeId, message: ReplicaMessage) -> bool;
    /// The bytes of forwarded writes and entries that wait for the link to a peer.
    fn unsent_bytes(&self, to: NodeId) -> usize;
    /// Calls [`EarlyRenewals::answer`] on a thread that may wait for the disk.
    fn answer_renewals(&mut self, renewals: EarlyRenewals);

    /// Called about twice a second.
    fn measured(&mut self, measurements: Measurements);
}
