//! The leader (Raft §5.3, §5.4.2): proposes entries, counts replicas, and steps down when it loses
//! its authority.
//!
//! A leader commits by counting replicas only for entries of its own term; all earlier entries are
//! committed with them. Like any other replica, the leader's own replica of an entry counts only
//! when that replica is durable. A new leader first appends a no-op entry, so that it can commit an
//! entry at once and thereby learn how far the log is committed (Raft §8).
//!
//! The leader steps down when it has not heard from a quorum for an election timeout (Raft §6,
//! thesis §6.2), or when one of its own writes has been pending for that long. Heartbeats from a
//! leader that cannot write would only keep other nodes from being elected.
//!
//! `replication.rs` sends the entries to the peers.

use crate::lease::Lease;
use crate::progress::Progress;
use crate::read::is_from_intact_node;
use crate::state::{Core, drop_message};
use crate::{
    Actions, AppendOutcome, Body, DropReason, Entry, EntryKind, Instant, LogIndex, LogPosition, LogRange, NodeId,
    ProposeError, ReadReady, RepairReport, TransferError,
};
use alloc::vec::Vec;
use bytes::Bytes;

/// One peer of the leader.
#[derive(Debug, Clone)]
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    pub(crate) progress: Progress,
    /// Set if the peer is no longer a member. It gets messages until this time, so that it learns
    /// of its removal.
    pub(crate) leaving_until: Option<Instant>,
}

/// A pending transfer of leadership (thesis §3.10).
#[derive(Debug, Clone, Copy)]
struct Transfer {
    target: NodeId,
    /// The transfer is abandoned at this time.
    until: Instant,
    /// Whether the target has been asked to start an election since the last heartbeat.
    asked: bool,
    /// Whether the target is asked even if it lacks entries.
    is_forced: bool,
}

/// State of a leader.
#[derive(Debug, Clone)]
pub(crate) struct Leader {
    /// The peers, sorted by ID.
    pub(crate) peers: Vec<Peer>,
    pub(crate) heartbeat_at: Instant,
    /// The newest read round (thesis §6.4).
    pub(crate) read_round: u64,
    /// The highest promise to any peer (`promise.rs`).
    pub(crate) promised: LogIndex,
    transfer: Option<Transfer>,
    pub(crate) lease: Lease,
    /// Payload bytes proposed in this term and not yet committed.
    uncommitted_bytes: usize,
    /// The index of the no-op that began this term.
    first_index: LogIndex,
}

impl Leader {
    /// Starts to lead: appends the first entry and sends it.
    pub(crate) fn start(core: &mut Core, certificate: Bytes, actions: &mut Actions) -> Leader {
        assert!(core.writes.hard_state_is_durable(), "leads in term {} before its vote is durable", core.term());
        assert!(!core.snapshot.is_installing(), "leads while a snapshot replaces its log");
        let next = core.log.last_index().next();
        let mut leader = Leader {
            peers: Vec::new(),
            heartbeat_at: core.now + core.config.heartbeat_interval,
            read_round: 0,
            promised: LogIndex::ZERO,
            transfer: None,
            lease: Lease::new(),
            uncommitted_bytes: 0,
            first_index: next,
        };
        leader.follow_membership(core);
        leader.append(core, EntryKind::Noop, certificate);
        leader.send_all(core, actions);
        leader
    }

    /// Proposes a batch of client commands.
    pub(crate) fn propose(
        &mut self,
        core: &mut Core,
        payload: Bytes,
        actions: &mut Actions,
    ) -> Result<LogPosition, ProposeError> {
        assert!(!payload.is_empty(), "an empty batch was proposed");
        if let Some(transfer) = self.transfer {
            return Err(ProposeError::Transferring { target: transfer.target });
        }
        // Once its removal is committed, this node gets no more entries. It would never learn the
        // outcome of an entry that follows its removal.
        if !core.membership().contains(core.id()) {
            return Err(ProposeError::NotLeader { leader: None });
        }
        let total_bytes = self.uncommitted_bytes.saturating_add(payload.len());
        if self.uncommitted_bytes > 0 && total_bytes > core.config.uncommitted_bytes_max {
            return Err(ProposeError::Overloaded);
        }
        let position = self.append(core, EntryKind::Command, payload);
        self.send_all(core, actions);
        Ok(position)
    }

    /// Appends an entry to this node's own log.
    pub(crate) fn append(&mut self, core: &mut Core, kind: EntryKind, payload: Bytes) -> LogPosition {
        self.uncommitted_bytes = self.uncommitted_bytes.saturating_add(payload.len());
        let entry = Entry { term: core.term(), index: core.log.last_index().next(), kind, payload };
        let position = entry.position();
        core.log.append(entry);
        core.writes.appended(position.index);
        position
    }

    /// Handles the response to an append.
    pub(crate) fn on_append_reply(
        &mut self,
        core: &mut Core,
        from: NodeId,
        outcome: AppendOutcome,
        read_round: u64,
        repair: Option<RepairReport>,
        actions: &mut Actions,
    ) {
        let newest_round = self.read_round;
        // The leader has sent only positions within its log, so a valid response cannot name any
        // other position.
        let claimed = match outcome {
            AppendOutcome::Durable { match_index } => match_index,
            AppendOutcome::Mismatch { previous, .. } => previous,
        };
        if claimed > core.log.last_index() || read_round > newest_round {
            drop_message(DropReason::Malformed, actions);
            return;
        }
        if !self.note_repair(core, from, repair, claimed, read_round, actions) {
            drop_message(DropReason::Unexpected, actions);
            return;
        }
        let progress = self.progress_mut(from).expect("note_repair accepts only peers");
        (progress.heard, progress.heard_at) = (true, core.now);
        progress.read_round = progress.read_round.max(read_round);
        match outcome {
            AppendOutcome::Durable { match_index } => {
                progress.acknowledged(match_index, core.log.start().index);
                progress.log_loss = progress.log_loss.after_acknowledgement(match_index, read_round);
            }
            AppendOutcome::Mismatch { previous, .. } if previous <= progress.matched && progress.repair.is_none() => {
                self.on_impossible_refusal(core, from, previous, read_round, actions);
            }
            AppendOutcome::Mismatch { previous, hint } if progress.refusal_is_current(previous) => {
                // The last position that both logs may share (Raft §5.3). The leader also skips its
                // own entries from later terms.
                let bound = hint.index.min(previous.previous());
                match core.log.newest_not_above(bound, hint.term) {
                    Some(position) => progress.probe_from(position.index.next()),
                    None => {
                        progress.need_snapshot();
                        self.offer_snapshot(core, from, actions);
                    }
                }
            }
            AppendOutcome::Mismatch { .. } => {}
        }
        self.advance_commit(core, actions);
        self.send_to(core, from, actions);
        self.send_commit_index(core, from, actions);
        self.advance_transfer(core, actions);
        self.confirm_reads(core, actions);
    }

    /// Records that more of this node's own log is durable.
    pub(crate) fn on_durable(&mut self, core: &mut Core, actions: &mut Actions) {
        self.advance_commit(core, actions);
        self.confirm_reads(core, actions);
    }

    /// Commits entries that are durable on a quorum, if the last one is of this term (Raft §5.3,
    /// §5.4.2).
    fn advance_commit(&mut self, core: &mut Core, actions: &mut Actions) {
        let own = core.writes.durable_index();
        let mut best = core.commit;
        for candidate in self.peers.iter().map(|peer| peer.progress.matched).chain(core::iter::once(own)) {
            if candidate > best && core.membership().has_quorum(|id| self.durable_at(core, id) >= candidate) {
                best = candidate;
            }
        }
        if best <= core.commit || core.log.term(best) != Some(core.term()) {
            return;
        }
        let newly = LogRange { first: core.commit.next().max(self.first_index), last: best };
        let entries = core.log.entries(newly).expect("entries of a leader stay in memory until they are committed");
        let bytes: usize = entries.map(|entry| entry.payload.len()).sum();
        assert!(bytes <= self.uncommitted_bytes, "{bytes} bytes committed of {} proposed", self.uncommitted_bytes);
        self.uncommitted_bytes -= bytes;
        core.commit_to(best);
        for position in 0..self.peers.len() {
            let id = self.peers[position].id;
            self.send_commit_index(core, id, actions);
        }
        self.after_commit(core, actions);
    }

    /// Returns the index up to which `id`'s log matches and is durable, or zero if `id` does not
    /// count.
    fn durable_at(&self, core: &Core, id: NodeId) -> LogIndex {
        if id == core.id() {
            return core.writes.durable_index();
        }
        self.progress(id).filter(|it| it.counts()).map_or(LogIndex::ZERO, |progress| progress.matched)
    }

    /// Returns whether this leader may still act: it hears from a quorum, and its disk works.
    pub(crate) fn has_authority(&self, core: &Core) -> bool {
        let hears = |id: NodeId| {
            id == core.id()
                || self.progress(id).is_some_and(|progress| {
                    progress.repair.is_none() && core.now.since(progress.heard_at) < core.config.election_timeout
                })
        };
        core.membership().has_quorum(hears) && !core.disk_hangs()
    }

    /// Accepts a local read. Returns false if it is refused.
    pub(crate) fn on_read(&mut self, core: &mut Core, token: u64, actions: &mut Actions) -> bool {
        if self.transfer.is_some() || !core.can_gather_read() {
            return false;
        }
        core.reads.gather(token, core.now);
        self.confirm_reads(core, actions);
        true
    }

    /// Serves a local read from the lease, or falls back to a ReadIndex read. Returns false if the
    /// read is refused.
    pub(crate) fn on_lease_read(&mut self, core: &mut Core, token: u64, actions: &mut Actions) -> bool {
        if self.has_lease(core) {
            actions.reads.push(ReadReady { token, index: self.read_index(core) });
            return true;
        }
        self.on_read(core, token, actions)
    }

    /// Handles a follower's request for a read index.
    pub(crate) fn on_read_index(&mut self, core: &mut Core, from: NodeId, request: u64, actions: &mut Actions) {
        if self.transfer.is_some() || !core.can_gather_read() {
            core.send(from, Body::ReadIndexReply { request, index: None }, actions);
            return;
        }
        // The request shows that its sender was still in this term after its reads had begun, as an echo would.
        if is_from_intact_node(request) && core.knows_commit() && self.is_quorum_with(core, from) {
            return core.send(from, Body::ReadIndexReply { request, index: Some(self.read_index(core)) }, actions);
        }
        core.reads.gather_from(from, request, core.now);
        self.confirm_reads(core, actions);
    }

    /// Ends the rounds that a quorum has echoed, and starts the next round if that is due.
    fn confirm_reads(&mut self, core: &mut Core, actions: &mut Actions) {
        loop {
            while let Some(round) = core.reads.oldest()
                && self.is_echoed(core, round.number)
            {
                core.reads.complete_oldest(Some(round.index), core.hard_state.term, actions);
            }
            if self.next_round_at(core).is_none_or(|at| at > core.now) {
                return;
            }
            self.read_round += 1;
            // The lease remembers only a few rounds, and the oldest pending one must stay among them.
            if core.reads.oldest().is_none() {
                self.lease.round_sent(self.read_round, core.now);
            }
            core.reads.start_round(self.read_round, self.read_index(core), core.now);
            for position in 0..self.peers.len() {
                let id = self.peers[position].id;
                self.send_heartbeat(core, id, actions);
            }
        }
    }

    fn is_echoed(&self, core: &Core, round: u64) -> bool {
        let has_echoed = |id| self.progress(id).is_some_and(|it| it.counts() && it.read_round >= round);
        core.membership().has_quorum(|id| id == core.id() || has_echoed(id))
    }

    /// A leader does not know which entries are committed before it has committed one in its term (Raft §8, thesis
    /// §6.4).
    fn next_round_at(&self, core: &Core) -> Option<Instant> {
        core.next_confirmation_at().filter(|_| core.knows_commit())
    }

    /// Starts to transfer leadership (thesis §3.10). Waiting reads are refused, and so are new
    /// proposals. An unresponsive target is therefore rejected.
    pub(crate) fn on_transfer(
        &mut self,
        core: &mut Core,
        target: Option<NodeId>,
        actions: &mut Actions,
    ) -> Result<NodeId, TransferError> {
        let target = target.or_else(|| self.most_up_to_date_voter(core)).ok_or(TransferError::NobodyElse)?;
        if !core.membership().voters().contains(&target) {
            return Err(TransferError::NotAVoter { target });
        }
        let Some(progress) = self.progress(target) else { return Err(TransferError::LeadsAlready) };
        if !progress.counts() {
            return Err(TransferError::UnderRepair { target });
        }
        if !progress.is_responsive(core.now, &core.config) {
            return Err(TransferError::Silent { target });
        }
        if self.transfer.is_some_and(|transfer| transfer.target == target) {
            return Ok(target);
        }
        self.transfer =
            Some(Transfer { target, until: core.now + core.config.election_timeout, asked: false, is_forced: false });
        core.reads.refuse_all(core.hard_state.term, actions);
        self.send_to(core, target, actions);
        self.advance_transfer(core, actions);
        Ok(target)
    }

    pub(crate) fn abandon_transfer(&mut self) {
        self.transfer = None;
    }

    pub(crate) fn force_transfer(&mut self) {
        if let Some(transfer) = &mut self.transfer {
            transfer.is_forced = true;
        }
    }

    /// Returns the target of a pending transfer.
    pub(crate) fn transfer_target(&self) -> Option<NodeId> {
        self.transfer.map(|transfer| transfer.target)
    }

    /// Returns the other voter with the most complete log. Responsive voters are preferred.
    pub(crate) fn most_up_to_date_voter(&self, core: &Core) -> Option<NodeId> {
        let usable = |peer: &&Peer| core.membership().voters().contains(&peer.id) && peer.progress.counts();
        let voters = self.peers.iter().filter(usable);
        let preference = |peer: &&Peer| {
            let progress = &peer.progress;
            (progress.is_responsive(core.now, &core.config), progress.matched, progress.heard_at)
        };
        voters.max_by_key(preference).map(|peer| peer.id)
    }

    /// Tells the target to start an election once it has the whole log.
    fn advance_transfer(&mut self, core: &Core, actions: &mut Actions) {
        let Some(transfer) = self.transfer else { return };
        let caught_up = self.progress(transfer.target).is_some_and(|it| it.matched == core.log.last_index());
        if (caught_up || transfer.is_forced) && !transfer.asked {
            self.transfer = Some(Transfer { asked: true, ..transfer });
            self.lease.give_up();
            core.send(transfer.target, Body::TimeoutNow, actions);
        }
    }

    /// Does everything that is due by now.
    pub(crate) fn tick(&mut self, core: &mut Core, actions: &mut Actions) {
        if self.transfer.is_some_and(|transfer| core.now >= transfer.until) {
            self.transfer = None;
        }
        if self.next_round_at(core).is_some_and(|at| at <= core.now) {
            self.confirm_reads(core, actions);
        }
        if core.now < self.heartbeat_at {
            return;
        }
        self.heartbeat_at = core.now + core.config.heartbeat_interval;
        if let Some(transfer) = &mut self.transfer {
            transfer.asked = false;
        }
        // Reads wait for the first commit of the term, but only for an election timeout.
        let timeout = core.config.election_timeout;
        if core.reads.gathering_since().is_some_and(|since| core.now.since(since) >= timeout) {
            core.reads.refuse_all(core.hard_state.term, actions);
        }
        self.advance_transfer(core, actions);
        self.peers.retain(|peer| peer.leaving_until.is_none_or(|until| core.now < until));
        self.advance_repairs(core, actions);
        if core.config.lease_reads {
            self.read_round += 1;
            self.lease.round_sent(self.read_round, core.now);
        }
        self.heartbeat_all(core, actions);
    }

    /// Returns when [`Leader::tick`] has something to do.
    pub(crate) fn deadline(&self, core: &Core) -> Instant {
        let deadlines = [self.transfer.map(|transfer| transfer.until), self.next_round_at(core)];
        deadlines.into_iter().flatten().fold(self.heartbeat_at, Instant::min)
    }

    pub(crate) fn progress(&self, id: NodeId) -> Option<&Progress> {
        self.peers.binary_search_by_key(&id, |peer| peer.id).ok().map(|position| &self.peers[position].progress)
    }

    pub(crate) fn progress_mut(&mut self, id: NodeId) -> Option<&mut Progress> {
        self.peers.binary_search_by_key(&id, |peer| peer.id).ok().map(|position| &mut self.peers[position].progress)
    }
}
