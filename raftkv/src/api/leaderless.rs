//! Notifies response streams when this node is cut off from the cluster, so that the streams end
//! and their clients try another node.

use raft::Changed;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// As in etcd, a stream ends after this many election timeouts without a leader.
const TIMEOUTS: u32 = 3;

/// Waits until the node has had no leader for too long.
pub(super) async fn leaderless(mut role: watch::Receiver<Option<Changed>>, election_timeout: impl Fn() -> Duration) {
    while role.wait_for(|changed| !has_leader(changed)).await.is_ok() {
        if timeout(TIMEOUTS * election_timeout(), role.wait_for(has_leader)).await.is_err() {
            return;
        }
    }
    // The node has stopped, and its streams end for that reason.
    std::future::pending().await
}

pub(super) fn has_leader(changed: &Option<Changed>) -> bool {
    changed.is_some_and(|changed| changed.leader.is_some())
}
