//! Receives and sends the messages of peers, and learns from their timestamps how recent this node's
//! knowledge is.

use super::freshness::LeaderCommit;
use super::{Driver, Host};
use protocol::proto::replica::{ReplicaMessage, replica_message};
use raft::{Event, Instant, LogIndex, Message, NodeId, Promise, Role, Term};
use std::time::Duration;

impl<H: Host> Driver<H> {
    pub(super) fn on_message(&mut self, now: Instant, from: NodeId, message: Message) {
        let Message { term, marks: timestamps, .. } = message;
        let sent_after = self.timestamp_echoes.on_timestamps(now, from, timestamps);
        let (mut announced, mut is_reply) = (None, false);
        if let raft::Body::Append { commit, .. } = &message.body {
            // The leader's uncertainty can exceed the time for which this node's clock has run.
            let at = sent_after.and_then(|at| at.as_nanos().checked_sub(timestamps.doubt_nanos));
            announced = at.map(|at| LeaderCommit { at: Instant::from_nanos(at), term, commit: *commit });
        } else if let raft::Body::AppendReply { repair, .. } = &message.body {
            // A peer that lost its log or vote may have followed another leader before.
            is_reply = repair.is_none_or(|report| report.done);
        }
        let is_refusal = matches!(
            message.body,
            raft::Body::AppendReply { outcome: raft::AppendOutcome::Mismatch { .. }, repair, .. } if repair.is_none_or(|report| report.done)
        );
        self.record_vote_request(from, &message);
        self.step(now, Event::Receive { from, message });
        if is_refusal {
            self.report_if_lost(from, timestamps.sent);
        }
        if let Some(at) = sent_after.filter(|_| is_reply) {
            self.timestamp_echoes.record_response(from, term, at);
        }
        if let Some(announced) = announced {
            let status = self.node.status();
            if status.leader == Some(from) && status.term == announced.term {
                self.freshness.on_leader_commit(announced, self.applying.applied(), self.node.log());
            }
        }
    }

    pub(super) fn on_replica_message(&mut self, now: Instant, from: NodeId, message: ReplicaMessage) {
        let term = Term(message.term);
        match message.body {
            Some(replica_message::Body::Writes(writes)) => self.on_forwarded(now, from, term, &writes),
            Some(replica_message::Body::Declined(declined)) => self.on_declined(term, &declined),
            Some(replica_message::Body::Backlog(backlog)) => self.on_backlog(now, from, backlog),
            Some(replica_message::Body::Probe(probe)) => self.on_probe(now, from, probe),
            Some(replica_message::Body::ProbeReply(reply)) => self.on_probe_reply(now, from, reply),
            Some(replica_message::Body::Promised(index)) => {
                self.on_promise(now, Promise { term, index: LogIndex(index) })
            }
            None => self.dropped_messages += 1,
        }
    }

    pub(super) fn send(&mut self, now: Instant, send: raft::Send) {
        let raft::Send { to, mut message, entries } = send;
        if !entries.is_empty()
            && let raft::Body::Append { entries: attached, .. } = &mut message.body
        {
            *attached = self
                .cached(entries)
                .expect("the core names only cached entries; loaded ones are in the message already");
        }
        let doubt = if let raft::Body::Append { commit, .. } = message.body {
            // A leader that steps down sends its last appends when it is no longer the leader.
            self.last_complete_at(now, commit).map_or(Duration::MAX, |at| now.since(at))
        } else {
            Duration::ZERO
        };
        message.marks = self.timestamp_echoes.of_message(now, to, doubt);
        let signed_vote = self.signed_vote_for(to, &message).unwrap_or_default();
        self.host.send(to, message, signed_vote);
    }

    /// Returns the last instant at which no node can have applied an entry after `commit`, or `None` if this node is
    /// not the leader. Up to then, this node was certainly the leader and had promised no such entry.
    fn last_complete_at(&self, now: Instant, commit: LogIndex) -> Option<Instant> {
        let status = self.node.status();
        if status.role != Role::Leader {
            return None;
        }
        let led = self.timestamp_echoes.last_confirmed_leadership(now, status.id, status.term, status.membership)?;
        Some(self.promises.first_beyond(commit).map_or(led, |promised| promised.min(led)))
    }

    /// Records a leader's own commit index.
    pub(super) fn record_own_commit(&mut self, now: Instant) {
        let status = self.node.status();
        if let Some(at) = self.last_complete_at(now, status.commit) {
            let announced = LeaderCommit { at, term: status.term, commit: status.commit };
            self.freshness.on_leader_commit(announced, self.applying.applied(), self.node.log());
        }
    }
}
