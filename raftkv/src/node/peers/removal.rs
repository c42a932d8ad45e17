//! Follows the peers' responses, which tell a node that it was removed while it was down
//! (`crates/replica/src/cluster/removal.rs`).

use crate::node::blocking::blocking;
use protocol::Reception;
use replica::cluster::members::{Members, Standing};
use replica::cluster::removal::{self, PEER_RESPONSE_TIMEOUT, RefusalNote};
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tokio::sync::watch;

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
        self.with_reception(|reception| removal::standing(&self.members, reception))
    }

    fn with_reception<T>(&self, look: impl Fn(&Reception) -> T) -> T {
        self.reception.get().map_or_else(|| look(&Reception::default()), |reception| look(&reception.borrow()))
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
        self.with_reception(|reception| removal::is_settled(&self.members, reception, self.started.elapsed()))
    }

    /// Waits until [`Removal::is_settled`].
    pub(crate) async fn settled(&self) {
        let Some(mut reception) = self.reception.get().cloned().filter(|_| !self.is_settled()) else { return };
        let left = PEER_RESPONSE_TIMEOUT.saturating_sub(self.started.elapsed());
        let _answered = tokio::time::timeout(left, reception.wait_for(Reception::is_known)).await;
    }
}

/// Keeps the note up to date. Runs until the links are dropped.
pub(crate) async fn record_refusals(mut note: RefusalNote, mut reception: watch::Receiver<Reception>) {
    loop {
        let responses = reception.borrow_and_update().clone();
        note = blocking(move || {
            if let Err(cause) = note.follow(&responses) {
                tracing::warn!("cannot record whether the peers refuse this node: {cause}");
            }
            note
        })
        .await;
        if reception.changed().await.is_err() {
            return;
        }
    }
}
