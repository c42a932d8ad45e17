//! Coalesces the leader's messages that only advance the commit index.
//!
//! Each such message wakes a follower, although the next append would carry the same information. A
//! follower therefore receives at most one such message per [`INTERVAL`]. The first message is sent
//! immediately, and the newest of the remaining messages is sent at the end of the interval. Raft
//! allows any message to be delayed or lost. This module delays no message while requests on
//! followers wait for a commit.

use parking_lot::{Mutex, MutexGuard};
use raft::{Body, LogIndex, Message, NodeId, Term};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use transport::PeerTransport;

/// A watcher on a follower may see the last write of a series up to this much later.
const INTERVAL: Duration = Duration::from_millis(3);
/// How long coalescing is suspended after a follower has forwarded a write or requested a read
/// index.
const BYPASS_PERIOD: Duration = Duration::from_millis(200);

/// The commit notifications that are held back for each follower. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct CommitNotifications(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The followers whose interval has not ended.
    recent: BTreeMap<NodeId, Recent>,
    bypass_until: Option<Instant>,
}

/// The last empty append for a follower.
struct Recent {
    round: (Term, u64),
    commit: LogIndex,
    held: Option<Message>,
}

impl CommitNotifications {
    /// Suspends coalescing, because a follower is waiting for a commit.
    pub(crate) fn suspend_coalescing(&self) {
        self.lock().bypass_until = Some(Instant::now() + BYPASS_PERIOD);
    }

    /// Returns the message, unless it is held back to be sent later. Must be called in the context
    /// of a Tokio runtime.
    pub(crate) fn pass(&self, to: NodeId, message: Message, links: &Arc<dyn PeerTransport>) -> Option<Message> {
        if let Body::ReadIndexReply { .. } = message.body {
            self.suspend_coalescing();
        }
        let Body::Append { commit, read_round, ref entries, .. } = message.body else { return Some(message) };
        let mut state = self.lock();
        if !entries.is_empty() || state.bypass_until.is_some_and(|until| Instant::now() < until) {
            return Some(message);
        }
        let round = (message.term, read_round);
        let Some(recent) = state.recent.get_mut(&to) else {
            state.recent.insert(to, Recent { round, commit, held: None });
            tokio::spawn(self.clone().send_held(to, links.clone()));
            return Some(message);
        };
        let is_commit_only = round == recent.round && commit > recent.commit;
        (recent.round, recent.commit) = (round, commit);
        if !is_commit_only {
            return Some(message);
        }
        recent.held = Some(message);
        None
    }

    async fn send_held(self, to: NodeId, links: Arc<dyn PeerTransport>) {
        loop {
            sleep(INTERVAL).await;
            let mut state = self.lock();
            let Some(held) = state.recent.get_mut(&to).and_then(|recent| recent.held.take()) else {
                return drop(state.recent.remove(&to));
            };
            // If this message is lost, the next heartbeat carries the same commit index.
            let _lost = links.send(to, held);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    struct Links(UnboundedSender<Message>);

    impl PeerTransport for Links {
        fn send(&self, _to: NodeId, message: Message) -> Result<(), transport::SendError> {
            self.0.send(message).unwrap();
            Ok(())
        }

        fn set_peers(&self, _peers: transport::PeerSet) {}
    }

    fn note(commit: u64, read_round: u64) -> Message {
        let (previous, commit) = (raft::LogPosition::default(), LogIndex(commit));
        Message::new(Term(1), Body::Append { previous, commit, read_round, entries: Vec::new() })
    }

    #[tokio::test]
    async fn the_newest_note_follows_later_and_no_read_waits() {
        let (sender, mut sent) = unbounded_channel();
        let (notes, links): (_, Arc<dyn PeerTransport>) = (CommitNotifications::default(), Arc::new(Links(sender)));
        let passes = |to, message| notes.pass(NodeId(to), message, &links).is_some();
        assert_eq!([1, 2, 3].map(|commit| passes(2, note(commit, 1))), [true, false, false]);
        assert!(passes(3, note(3, 1)), "another follower has its own interval");
        assert!(passes(3, note(4, 2)), "a read waits for this round");
        assert_eq!(tokio::time::timeout(Duration::from_secs(30), sent.recv()).await.unwrap(), Some(note(3, 1)));
        notes.suspend_coalescing();
        assert!(passes(2, note(4, 1)) && passes(2, note(5, 1)));
    }
}
