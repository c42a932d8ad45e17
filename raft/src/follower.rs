//! The follower's side of replication (Raft §5.3).
//!
//! A follower acknowledges an append when its entries are durable, not when they arrive. The
//! follower remembers the index up to which its log matches the leader's log, and acknowledges the
//! smaller of that index and the durable index. Such an acknowledgement is always true, so it may
//! be sent at any time and any number of times. The acknowledgement is sent at once if an append
//! has nothing to write or carries a new read round (a number with which the leader confirms reads;
//! see `read.rs`). Otherwise it is sent when the write is durable. It is never sent before the
//! current term is durable.
//!
//! The committed entries match the log of the current leader and of every later leader (Leader
//! Completeness, Raft §5.4.3), so they count as matching from the start. If a committed entry
//! conflicts with the leader's log, the conflict cannot be repaired, and the node halts.

use crate::log::well_formed;
use crate::membership::Membership;
use crate::state::{Core, drop_message};
use crate::{Actions, AppendOutcome, Body, DropReason, Entry, EntryKind, Instant, LogIndex, LogPosition};

/// A node that follows a leader or waits for one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Follower {
    /// The index up to which this log is known to match the log of this term's leader.
    pub(crate) matched: LogIndex,
    /// The highest promise of this term's leader (`promise.rs`).
    pub(crate) promised: LogIndex,
    /// The index in the last acknowledgement to the leader, and its time.
    acknowledged: Option<LogIndex>,
    acknowledged_at: Instant,
    /// Whether a reply must be sent as soon as that is allowed.
    owed: bool,
    /// The newest read round of this term's leader (thesis §6.4), and the newest round that was
    /// echoed.
    read_round: u64,
    read_round_answered: u64,
}

/// The parts of an append.
#[derive(Debug)]
pub(crate) struct Append {
    pub(crate) previous: LogPosition,
    pub(crate) commit: LogIndex,
    pub(crate) read_round: u64,
    pub(crate) entries: alloc::vec::Vec<Entry>,
}

impl Follower {
    /// Handles an append by this term's leader.
    pub(crate) fn on_append(&mut self, core: &mut Core, append: Append, actions: &mut Actions) {
        let Append { previous, commit, read_round, entries } = append;
        if !well_formed(previous, &entries, core.term()) || !memberships_can_be_read(&entries) {
            drop_message(DropReason::Malformed, actions);
            return;
        }
        self.read_round = self.read_round.max(read_round);
        // The log must not change while a snapshot replaces it. The leader gets the current
        // position, and tries again.
        if core.snapshot.is_installing() {
            self.owed = true;
            return;
        }
        if previous.index >= core.commit && !core.log.holds(previous) {
            self.refuse(core, previous, actions);
            return;
        }
        if let Some(term) = core.log.term(previous.index) {
            assert_eq!(term, previous.term, "conflict at {previous} below the commit index {}: halting", core.commit);
        }
        let verified = LogIndex(previous.index.0 + entries.len() as u64);
        let wrote = write_entries(core, self.matched, entries);
        self.matched = self.matched.max(verified);
        let commit_moves = commit.min(verified) > core.commit;
        // The leader's commit index may be beyond the entries that its message covers, where this
        // log need not match (Figure 2, AppendEntries 5).
        core.commit_to(commit.min(verified));
        let new_round = self.read_round > self.read_round_answered;
        // An append that only raises the commit index needs no reply if the leader has recently
        // received one.
        let half_interval = core.config.heartbeat_interval / 2;
        let only_raises_commit = commit_moves
            && self.acknowledged == Some(self.match_index(core))
            && core.now.since(self.acknowledged_at) < half_interval;
        self.owed |= new_round || (!wrote && !only_raises_commit);
    }

    /// Handles the leader's offer of a snapshot.
    pub(crate) fn on_snapshot_offer(&mut self, core: &mut Core, offer: crate::FetchSnapshot, actions: &mut Actions) {
        if offer.at_least.index <= core.commit {
            self.owed = true;
        } else if core.snapshot.start_fetching() {
            actions.fetch_snapshot = Some(offer);
        }
    }

    /// Records that a snapshot has replaced the log up to `position`.
    pub(crate) fn on_snapshot_installed(&mut self, position: LogPosition) {
        self.matched = self.matched.max(position.index);
        self.owed = true;
    }

    /// Replies to the leader if a reply is due and may be sent.
    pub(crate) fn release_reply(&mut self, core: &Core, actions: &mut Actions) {
        let Some(leader) = core.leader else { return };
        if !core.writes.hard_state_is_durable() {
            return;
        }
        let match_index = self.match_index(core);
        let match_advanced = match self.acknowledged {
            Some(acknowledged) => match_index > acknowledged,
            None => match_index >= self.matched && self.matched > LogIndex::ZERO,
        };
        if !self.owed && !match_advanced {
            return;
        }
        let outcome = AppendOutcome::Durable { match_index };
        core.send(
            leader,
            Body::AppendReply { outcome, read_round: self.read_round, repair: core.repair_report() },
            actions,
        );
        self.owed = false;
        self.acknowledged = Some(match_index);
        self.acknowledged_at = core.now;
        self.read_round_answered = self.read_round;
    }

    /// Returns the index up to which this log both matches the leader's and is durable.
    pub(crate) fn match_index(&self, core: &Core) -> LogIndex {
        self.matched.max(core.commit).min(core.writes.durable_index())
    }

    /// Refuses an append, because the logs differ at `previous` or this log ends before it. A
    /// refusal does not depend on the disk, so it is sent at once.
    fn refuse(&mut self, core: &Core, previous: LogPosition, actions: &mut Actions) {
        assert!(
            previous.index > core.commit,
            "conflict at {previous} with {:?}, at the commit index {}: halting",
            core.log.term(previous.index),
            core.commit
        );
        let hint = core.log.newest_not_above(previous.index, previous.term).unwrap_or(core.log.start());
        let outcome = AppendOutcome::Mismatch { previous: previous.index, hint };
        let Some(leader) = core.leader else { return };
        core.send(
            leader,
            Body::AppendReply { outcome, read_round: self.read_round, repair: core.repair_report() },
            actions,
        );
        self.read_round_answered = self.read_round;
    }
}

/// Returns whether this program can decode every membership among the entries.
fn memberships_can_be_read(entries: &[Entry]) -> bool {
    let mut memberships = entries.iter().filter(|entry| entry.kind == EntryKind::Membership);
    memberships.all(|entry| Membership::decode(&entry.payload).is_ok_and(|membership| !membership.is_empty()))
}

/// Makes the log match the leader's entries, whose predecessor is known to match. Skips entries
/// that are already present, replaces conflicting ones, and appends new ones (Raft §5.3). Returns
/// whether anything has to be written.
fn write_entries(core: &mut Core, matched: LogIndex, entries: alloc::vec::Vec<Entry>) -> bool {
    let mut wrote = false;
    for entry in entries {
        let position = entry.position();
        if position.index < core.log.start().index {
            continue;
        }
        match core.log.term(position.index) {
            Some(term) if term == position.term => continue,
            Some(term) => {
                assert!(
                    position.index > core.commit,
                    "conflict at {position} with term {term} below the commit index {}: halting",
                    core.commit
                );
                assert!(
                    position.index > matched,
                    "the leader of term {} changed its log at {position}, term {term} there matched before",
                    core.term()
                );
                core.log.truncate_from(position.index);
                core.writes.truncated(position.index);
                core.configurations.truncated(position.index);
            }
            None => {}
        }
        if entry.kind == EntryKind::Membership {
            let membership = Membership::decode(&entry.payload).expect("checked when the append came in");
            core.configurations.appended(position.index, membership);
        }
        core.log.append(entry);
        if !wrote {
            core.writes.appended(position.index);
            wrote = true;
        }
    }
    wrote
}
