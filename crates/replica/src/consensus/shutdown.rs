//! The order of a graceful shutdown, after a signal or after the node's removal.
//!
//! Clients must not notice the shutdown. So the node replicates and applies entries until the last
//! open request has its response, and other members never wait for an election.

/// A node that shuts down. Each step has a time limit, and the shutdown continues after a failure.
pub trait ShuttingDown {
    /// The result of [`stop`](ShuttingDown::stop).
    type Outcome;

    /// Whether the node is the leader.
    fn leads(&self) -> bool;
    /// Whether the state still lacks entries that the node had applied before a crash.
    fn is_replaying(&self) -> bool;
    /// Transfers leadership, and waits for the result.
    fn hand_over(&mut self) -> impl Future<Output = ()>;
    /// Fails readiness, ends the watches with a retryable error, sends the clients whose requests
    /// this node forwards to other members, and waits for their open requests.
    fn drain_forwarding(&mut self) -> impl Future<Output = ()>;
    /// Refuses all new requests, including those of other members, and waits for the open ones.
    fn drain_all(&mut self) -> impl Future<Output = ()>;
    /// Stops applying entries, and flushes the state. If the state `is_complete`, also writes the
    /// [`ShutdownNote`](crate::disk::shutdown_note::ShutdownNote).
    fn stop(self, is_complete: bool) -> impl Future<Output = Self::Outcome>;
}

/// Shuts a node down.
pub async fn shut_down<N: ShuttingDown>(mut node: N) -> N::Outcome {
    if node.leads() {
        node.hand_over().await;
    }
    let has_kept_leadership = node.leads();
    node.drain_forwarding().await;
    // The node was elected meanwhile. After a failed transfer, a second transfer would only delay
    // the exit.
    if node.leads() && !has_kept_leadership {
        node.hand_over().await;
    }
    // This is a later step because the other members need a leader while a slow client is drained.
    node.drain_all().await;
    let is_complete = !node.is_replaying();
    node.stop(is_complete).await
}
