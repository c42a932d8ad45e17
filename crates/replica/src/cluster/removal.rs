//! Decides whether this node was removed from its cluster while it was down.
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

use crate::cluster::members::{Members, Standing};
use crate::disk::marker::Marker;
use protocol::Reception;
use raft::NodeId;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use storage::wal::disk::Disk;

/// How long a node waits after startup for the first response from a peer. This is long enough for
/// a handshake on a busy machine. If no peer responds in time, the log decides.
pub const PEER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The standing of this node, according to its log and its peers' responses.
pub fn standing(members: &Members, reception: &Reception) -> Standing {
    if reception.turned_away_by().is_some() { Standing::Removed } else { members.view().standing }
}

/// Whether any peer that knows of a removal would have reported it, this long after startup.
pub fn is_settled(members: &Members, reception: &Reception, uptime: Duration) -> bool {
    reception.is_known() || uptime >= PEER_RESPONSE_TIMEOUT || !members.view().has_other_peers(members.own())
}

/// The file `REFUSED`, which keeps a peer's rejection until that peer accepts this node.
#[derive(Clone)]
pub struct RefusalNote {
    marker: Marker,
    refuser: Option<NodeId>,
}

impl RefusalNote {
    /// Reads the file.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn open(data_dir: Arc<dyn Disk>) -> io::Result<RefusalNote> {
        let marker = Marker::refused(data_dir);
        let refuser = marker.read()?.and_then(|text| text.trim().parse().ok()).map(NodeId);
        Ok(RefusalNote { marker, refuser })
    }

    /// The peer that has rejected this node.
    #[must_use]
    pub fn refuser(&self) -> Option<NodeId> {
        self.refuser
    }

    /// Updates the file if the peers' responses require that. Blocks.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn follow(&mut self, reception: &Reception) -> io::Result<()> {
        // Links that close at shutdown forget the peers' responses, which must not clear a
        // rejection.
        let refuser = reception.refused_by().or(self.refuser.filter(|peer| !reception.is_accepted_by(*peer)));
        if refuser != self.refuser {
            refuser.map_or_else(|| self.marker.remove(), |peer| self.marker.write(&format!("{peer}\n")))?;
            self.refuser = refuser;
        }
        Ok(())
    }
}
