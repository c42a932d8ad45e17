//! Messages between nodes.

use crate::{Entry, LogIndex, LogPosition, RepairReport, Term};
use alloc::vec::Vec;

/// One message between two members: a request or a reply (Raft §5.1). Sender and receiver are not
/// part of it; the transport knows both from the certificate.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Message {
    /// The sender's term, except in [`Body::PreVote`] and a granting [`Body::PreVoteReply`], where
    /// it is the term the candidate would campaign in.
    pub term: Term,
    /// The kind of message, with its fields.
    pub body: Body,
    /// Timestamps that tell how old the message is. The core neither sets nor reads them.
    pub marks: Timestamps,
}

impl Message {
    /// Creates a message without timestamps.
    #[must_use]
    pub fn new(term: Term, body: Body) -> Message {
        Message { term, body, marks: Timestamps::default() }
    }
}

/// Timestamps in a message, from which the receiver can tell how old it is. All zero if there are
/// none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Timestamps {
    /// The sender's own timestamp, which is meaningful only to the sender. The receiver echoes it
    /// in `heard`.
    pub sent: u64,
    /// Echo of the newest `sent` that the sender has received from the receiver; zero if there is
    /// none.
    pub heard: u64,
    /// If the sender is a leader: how long it may have been deposed without knowing, in
    /// nanoseconds.
    pub doubt_nanos: u64,
}

/// The kinds of message: the RPCs of Raft (Figure 2, §7) as messages, with pre-votes (thesis §9.6),
/// reads (thesis §6.4) and transfers (thesis §3.10).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Body {
    /// "Would you vote for me in `term`?" Changes nobody's term (thesis §9.6).
    PreVote {
        /// The end of the candidate's log.
        last: LogPosition,
    },
    /// The response to a pre-vote. A refusal carries the voter's own term.
    PreVoteReply {
        /// Whether the voter would grant its vote.
        granted: bool,
    },
    /// RequestVote (Raft §5.2, §5.4.1).
    Vote {
        /// The end of the candidate's log.
        last: LogPosition,
        /// The leader requested this election (thesis §3.10), so voters do not ignore it to protect
        /// that leader.
        transfer: bool,
    },
    /// The response to a vote request. A grant is sent only when the vote is durable.
    VoteReply {
        /// Whether the vote was granted.
        granted: bool,
    },
    /// AppendEntries (Raft §5.3). Without entries it is a heartbeat, or a probe. A probe finds out
    /// where the logs match, or whether earlier appends have arrived.
    Append {
        /// The position just before the first entry.
        previous: LogPosition,
        /// The leader's commit index (Raft Figure 2: leaderCommit). It may be higher than the
        /// receiver's log reaches after this message; the receiver uses only the part that the
        /// message covers.
        commit: LogIndex,
        /// The leader's newest read round (thesis §6.4), or zero before the first round of a term.
        /// It is also zero in a probe that checks whether earlier appends have arrived. Such a
        /// probe should not overtake those appends, whereas a heartbeat should not wait for them,
        /// and transports use this field to tell the two apart.
        read_round: u64,
        /// Consecutive entries after `previous`. When their range is in
        /// [`Send::entries`](crate::Send::entries), this is empty, and the driver fills it in from
        /// the log. Entries that were loaded from disk are already here.
        entries: Vec<Entry>,
    },
    /// The response to an append.
    AppendReply {
        /// The result.
        outcome: AppendOutcome,
        /// Echo of the append's `read_round`: the sender still regards the receiver as its leader.
        read_round: u64,
        /// Set if the sender has lost persistent state. Until it is repaired, its replies do not
        /// count towards a majority, the leader demotes it to a learner, and its log may be shorter
        /// than it had acknowledged. After the repair it is still set until the sender votes again.
        repair: Option<RepairReport>,
    },
    /// The entries that the receiver needs have been compacted. It should fetch a snapshot from the
    /// sender.
    SnapshotOffer {
        /// The start of the sender's log. The snapshot will be at least as new.
        position: LogPosition,
    },
    /// A follower asks the leader for a read index (thesis §6.4).
    ReadIndex {
        /// Chosen by the follower's core. Apart from its highest bit, it increases during one run of the node.
        request: u64,
    },
    /// The leader has confirmed its leadership since the request was sent.
    ReadIndexReply {
        /// The number of the request that this message responds to.
        request: u64,
        /// Reads are linearizable once this index is applied. `None` if this node does not lead, or
        /// cannot serve the read.
        index: Option<LogIndex>,
    },
    /// The leader transfers leadership: start an election now, without waiting for a timeout or a
    /// pre-vote (thesis §3.10).
    TimeoutNow,
}

/// The result of an append (Raft §5.3; Figure 2, AppendEntries).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AppendOutcome {
    /// The receiver's log matches the leader's up to and including `match_index`, and is durable up
    /// to there.
    Durable {
        /// Highest index that both matches and is durable.
        match_index: LogIndex,
    },
    /// The receiver has no entry at `previous`, or one of another term.
    Mismatch {
        /// The index of the refused `previous`, which distinguishes a stale refusal from a current
        /// one.
        previous: LogIndex,
        /// The newest position of the receiver's log that could still match: the last entry at or
        /// before `previous` whose term is not above the term of `previous`. The leader uses it to
        /// skip whole terms.
        hint: LogPosition,
    },
}
