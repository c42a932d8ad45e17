//! Finds out whether this node was removed from its cluster while it was down.
//!
//! A running node finds its removal in its log, and stops. A node that was down cannot find its
//! removal there, because its former peers no longer send it entries. However, those peers reject
//! the node's connections ([`Reception`]). From then on, the node does not serve requests from its
//! state, which no longer receives changes.
//!
//! The node stores a rejection on disk, so that the rejection persists across restarts. This
//! matters after `raftkv recover`, which makes one surviving node the only member. The nodes that
//! the survivor rejects may form a majority of the old members. If they forgot the rejection, they
//! would elect their own leader while the survivor is down.

use crate::node::blocking::blocking;
use raft::NodeId;
use replica::internal::marker::Marker;
use replica::internal::members::{Members, Standing};
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use transport::{PeerLinks, Reception};

/// How long a node waits after startup for the first response from a peer. This is long enough for
/// a handshake on a busy machine.
const PEER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Determines from the log and from the peers' responses whether this node has been removed.
pub(crate) struct Removal {
    members: Arc<Members>,
    /// Set once there are links to the peers.
    reception: OnceLock<watch::Receiver<Reception>>,
    started: Instant,
}

impl Removal {
    /// Starts with the members in the log.
    pub(crate) fn new(members: Arc<Members>) -> Removal {
        Removal { members, reception: OnceLock::new(), started: Instant::now() }
    }

    /// Starts using the peers' responses. Called once, when the links to the peers start.
    pub(crate) fn listen(&self, reception: watch::Receiver<Reception>) {
        self.reception.set(reception).expect("a node starts its links once");
    }

    /// The members, according to this node's log.
    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    /// The standing of this node, according to its log and its peers' responses.
    pub(crate) fn standing(&self) -> Standing {
        let is_rejected = |reception: &watch::Receiver<Reception>| reception.borrow().turned_away_by().is_some();
        if self.reception.get().is_some_and(is_rejected) { Standing::Removed } else { self.members.view().standing }
    }

    /// Whether this node was removed, as far as it knows.
    pub(crate) fn is_known(&self) -> bool {
        self.standing() == Standing::Removed
    }

    /// Waits until a peer rejects this node because it was removed.
    pub(crate) async fn rejected_by_peer(&self) {
        if let Some(mut reception) = self.reception.get().cloned()
            && reception.wait_for(|reception| reception.turned_away_by().is_some()).await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }

    /// Whether any peer that knows of a removal would have reported it by now.
    pub(crate) fn is_settled(&self) -> bool {
        self.reception.get().is_some_and(|reception| reception.borrow().is_known())
            || self.started.elapsed() >= PEER_RESPONSE_TIMEOUT
            || !self.members.view().has_other_peers(self.members.own())
    }

    /// Waits until [`Removal::is_settled`].
    pub(crate) async fn settled(&self) {
        let Some(mut reception) = self.reception.get().cloned().filter(|_| !self.is_settled()) else { return };
        let left = PEER_RESPONSE_TIMEOUT.saturating_sub(self.started.elapsed());
        // If no peer responds in time, the log decides.
        let _answered = tokio::time::timeout(left, reception.wait_for(Reception::is_known)).await;
    }
}

/// Informs the links of a rejection that was recorded before this start.
pub(crate) fn recall_refusal(marker: &Marker, links: &PeerLinks) -> io::Result<()> {
    if let Some(peer) = recorded_refuser(marker)? {
        links.recall_refusal(peer);
    }
    Ok(())
}

fn recorded_refuser(marker: &Marker) -> io::Result<Option<NodeId>> {
    Ok(marker.read()?.and_then(|text| text.trim().parse().ok()).map(NodeId))
}

/// Keeps a peer's rejection in the marker file until that peer accepts this node.
pub(crate) async fn record_refusals(marker: Marker, mut reception: watch::Receiver<Reception>) {
    let reading = marker.clone();
    let mut recorded = blocking(move || recorded_refuser(&reading)).await.unwrap_or_default();
    loop {
        let answers = reception.borrow_and_update().clone();
        // Links that close at shutdown forget the peers' responses, which must not clear a
        // rejection.
        let refuser = answers.refused_by().or(recorded.filter(|peer| !answers.is_accepted_by(*peer)));
        if refuser != recorded {
            let marker = marker.clone();
            let update = move || refuser.map_or_else(|| marker.remove(), |peer| marker.write(&format!("{peer}\n")));
            match blocking(update).await {
                Ok(()) => recorded = refuser,
                Err(cause) => tracing::warn!("cannot record whether the peers refuse this node: {cause}"),
            }
        }
        if reception.changed().await.is_err() {
            return;
        }
    }
}
