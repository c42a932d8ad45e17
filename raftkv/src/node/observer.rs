//! Events for programs that embed a node.

use raft::{LogIndex, NodeId, Role, Term};

/// Callbacks for events in a node. The driver calls them on its own thread, so they must not block:
/// pass longer work to another thread. All methods do nothing by default.
pub trait Observer: Send {
    /// Called when the role, term or leader has changed.
    fn state_changed(&mut self, role: Role, term: Term, leader: Option<NodeId>) {
        let _ = (role, term, leader);
    }

    /// A leader was elected. Called once for each term in which this node learns of a leader.
    fn leader_elected(&mut self, leader: NodeId, term: Term) {
        let _ = (leader, term);
    }

    /// Everything up to `index` is committed. Called in ascending order, at least for the newest
    /// index of each advance.
    fn committed(&mut self, index: LogIndex) {
        let _ = index;
    }
}

/// An observer that does nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoObserver;

impl Observer for NoObserver {}
