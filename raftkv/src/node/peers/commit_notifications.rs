//! Holds back the leader's messages that only advance the commit index.
//!
//! Each such message wakes a follower, although the next append would carry the same information.
//! While appends follow each other closely, the message therefore waits for up to [`DELAY_MAX`], and
//! is dropped if an append comes first. Raft allows any message to be delayed or lost. No message is
//! delayed while a request on the follower is known to wait for it.

use parking_lot::{Mutex, MutexGuard};
use raft::{Body, LogIndex, Message, NodeId, Term};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::AbortHandle;
use tokio::time::sleep;
use transport::PeerTransport;

/// A watcher on a follower may see the last write of a series up to this much later.
const DELAY_MAX: Duration = Duration::from_millis(3);
/// A series consists of at least this many appends with entries, each within [`DELAY_MAX`] of the
/// previous one.
const SERIES_MIN: u32 = 3;
/// How long nothing is held back after a member has forwarded a write as a request. A write that takes
/// longer to commit is hardly slowed down by [`DELAY_MAX`].
const SUSPENSION: Duration = Duration::from_millis(100);

/// The commit notifications that are held back for each follower. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct CommitNotifications(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    followers: BTreeMap<NodeId, Follower>,
    suspended_until: Option<Instant>,
}

#[derive(Default)]
struct Follower {
    /// The term and read round of the last append.
    round: (Term, u64),
    /// The highest commit index in an append that was not held back.
    commit: LogIndex,
    /// The time of the last append with entries, and the length of its series.
    series: Option<(Instant, u32)>,
    /// A request on the follower waits until this index is committed.
    awaited: LogIndex,
    /// The newest message that was held back, and the task that sends it later.
    held: Option<(Message, AbortHandle)>,
}

impl CommitNotifications {
    /// Records that a follower waits for this entry, because it contains a write that it has forwarded.
    pub(crate) fn awaited(&self, follower: NodeId, index: LogIndex) {
        self.lock().followers.entry(follower).or_default().awaited = index;
    }

    /// Records that a member has forwarded a write as a request. That member will wait for the write's
    /// entry, whose index is not known yet.
    pub(crate) fn suspend(&self, now: Instant) {
        self.lock().suspended_until = Some(now + SUSPENSION);
    }

    /// Returns the message, unless it is held back. Must be called in the context of a Tokio runtime.
    pub(crate) fn pass(
        &self,
        now: Instant,
        to: NodeId,
        message: Message,
        links: &Arc<dyn PeerTransport>,
    ) -> Option<Message> {
        let mut state = self.lock();
        let is_suspended = state.suspended_until.is_some_and(|until| now < until);
        let follower = state.followers.entry(to).or_default();
        if let Body::ReadIndexReply { index: Some(index), .. } = message.body {
            follower.awaited = follower.awaited.max(index);
            follower.release(to, &**links);
        }
        let Body::Append { previous, commit, read_round, ref entries } = message.body else { return Some(message) };
        let round = (message.term, read_round);
        let is_commit_only = std::mem::replace(&mut follower.round, round) == round && entries.is_empty();
        if is_commit_only && commit > follower.commit && !is_suspended && follower.may_wait(now) {
            let timer = match follower.held.take() {
                Some((_, timer)) => timer,
                None => tokio::spawn(self.clone().release_later(to, links.clone())).abort_handle(),
            };
            follower.held = Some((message, timer));
            return None;
        }
        let last = LogIndex(previous.index.0 + entries.len() as u64);
        if !entries.is_empty() {
            follower.series = Some((now, follower.series_length(now).saturating_add(1)));
        }
        // A follower uses the commit index only as far as the append reaches.
        follower.commit = follower.commit.max(commit.min(last));
        let sent = follower.commit;
        let is_outdated = |held: &Message| matches!(held.body, Body::Append { previous, commit, .. } if commit.min(previous.index) <= sent);
        follower.held.take_if(|(held, _)| is_outdated(held)).iter().for_each(|(_, timer)| timer.abort());
        Some(message)
    }

    async fn release_later(self, to: NodeId, links: Arc<dyn PeerTransport>) {
        sleep(DELAY_MAX).await;
        self.lock().followers.entry(to).or_default().release(to, &*links);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Follower {
    fn series_length(&self, now: Instant) -> u32 {
        self.series.filter(|(last, _)| now < *last + DELAY_MAX).map_or(0, |(_, length)| length)
    }

    fn may_wait(&self, now: Instant) -> bool {
        self.awaited <= self.commit && self.series_length(now) >= SERIES_MIN
    }

    fn release(&mut self, id: NodeId, links: &dyn PeerTransport) {
        let Some((message, timer)) = self.held.take() else { return };
        timer.abort();
        if let Body::Append { previous, commit, .. } = message.body {
            self.commit = self.commit.max(commit.min(previous.index));
        }
        // If this message is lost, the next heartbeat carries the same commit index.
        let _lost = links.send(id, message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::{Entry, EntryKind, LogPosition};
    use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

    struct Links(UnboundedSender<Message>);

    impl PeerTransport for Links {
        fn send(&self, _to: NodeId, message: Message) -> Result<(), transport::SendError> {
            self.0.send(message).unwrap();
            Ok(())
        }

        fn set_peers(&self, _peers: transport::PeerSet) {}
    }

    /// An append that ends at `last`.
    fn append(entries: u64, last: u64, commit: u64, read_round: u64) -> Message {
        let entry = |index| Entry {
            term: Term(1),
            index: LogIndex(index),
            kind: EntryKind::Noop,
            payload: [].as_slice().into(),
        };
        let previous = LogPosition { term: Term(1), index: LogIndex(last - entries) };
        let entries = (last - entries + 1..=last).map(entry).collect();
        Message::new(Term(1), Body::Append { previous, commit: LogIndex(commit), read_round, entries })
    }

    fn note(commit: u64) -> Message {
        append(0, commit, commit, 0)
    }

    /// A leader whose follower 2 has just been sent the entries 1 to 3, one by one.
    struct Leader(CommitNotifications, Arc<dyn PeerTransport>, UnboundedReceiver<Message>, Instant);

    impl Leader {
        fn in_a_series() -> Leader {
            let (sender, released) = unbounded_channel();
            let leader = Leader(CommitNotifications::default(), Arc::new(Links(sender)), released, Instant::now());
            for index in 1..=3 {
                assert!(leader.passes(append(1, index, index - 1, 0)));
                assert_eq!(leader.passes(note(index)), index < 3);
            }
            leader
        }

        fn passes(&self, message: Message) -> bool {
            self.0.pass(self.3, NodeId(2), message, &self.1).is_some()
        }
    }

    #[tokio::test]
    async fn a_notification_follows_later_unless_an_append_replaces_it() {
        let mut leader = Leader::in_a_series();
        assert_eq!(tokio::time::timeout(Duration::from_secs(30), leader.2.recv()).await, Ok(Some(note(3))));
        leader.3 += DELAY_MAX;
        assert!(leader.passes(append(1, 4, 3, 0)) && leader.passes(note(4)), "the series has ended");

        let leader = Leader::in_a_series();
        assert!(leader.passes(append(1, 4, 3, 0)));
        assert!(leader.0.lock().followers[&NodeId(2)].held.is_none());
    }

    #[tokio::test]
    async fn nothing_that_a_request_waits_for_is_delayed() {
        let mut leader = Leader::in_a_series();
        let reply = Body::ReadIndexReply { request: 1, index: Some(LogIndex(3)) };
        assert!(leader.passes(Message::new(Term(1), reply)));
        assert_eq!(leader.2.try_recv(), Ok(note(3)));

        for (follower, index) in [(2, 4), (3, 5), (2, 6)] {
            assert!(leader.passes(append(1, index, index - 1, 0)));
            leader.0.awaited(NodeId(follower), LogIndex(index));
            assert_eq!(leader.passes(note(index)), follower == 2);
        }
        assert!(leader.passes(append(1, 7, 6, 0)) && leader.passes(append(0, 7, 7, 1)), "a read waits for this round");
    }

    #[tokio::test]
    async fn nothing_is_delayed_shortly_after_a_write_was_forwarded_as_a_request() {
        let mut leader = Leader::in_a_series();
        leader.0.suspend(leader.3);
        assert!(leader.passes(append(1, 4, 3, 0)) && leader.passes(note(4)));
        leader.3 += SUSPENSION;
        for index in 5..=7 {
            assert!(leader.passes(append(1, index, index - 1, 0)));
            assert_eq!(leader.passes(note(index)), index < 7);
        }
    }
}
