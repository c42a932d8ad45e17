//! The core's only entry point, [`Node::step`].
//!
//! A step has four parts. First, the step checks whether a leader still has its authority, so that
//! a leader that was paused does not act on authority that it has lost. Second, the step handles
//! the event. Third, it does all work that is due at the current time. Finally, it sends messages
//! that waited for a durable write, and hands newly committed entries to the caller. Terms are
//! compared here, before any role sees a message (Raft §5.1), so a message can change the term in
//! only one place.

use crate::candidate::{Candidate, Tally};
use crate::config::Timing;
use crate::follower::{Append, Follower};
use crate::invariants::{self, Before};
use crate::leader::Leader;
use crate::log::LogView;
use crate::state::{Core, drop_message};
use crate::status::{PeerProgress, Status};
use crate::{
    Actions, Body, ChangeError, Changed, Config, DropReason, Event, FetchSnapshot, InstallSnapshot, Instant,
    LogPosition, Membership, Message, NodeId, Promise, ProposeError, RepairId, Restored, Role, Term, TransferError,
};
use bytes::Bytes;

/// Elections alone never reach this term, so a message with a higher term is forged or corrupt. The
/// limit keeps terms from overflowing.
const TERM_MAX: Term = Term(1 << 62);

/// One member of the group (a "server" in Raft §5): see the [crate].
#[derive(Debug, Clone)]
pub struct Node {
    core: Core,
    role: RoleState,
}

/// State that belongs to one role.
#[derive(Debug, Clone)]
pub(crate) enum RoleState {
    Follower(Follower),
    Candidate(Candidate),
    Leader(Leader),
}

impl Node {
    /// Creates a node from the contents of its disk (Raft Figure 2, persistent state). `seed` must
    /// be different in each run. It spreads election timeouts, and keeps the read requests of two
    /// runs apart. Panics if `restored` contradicts itself.
    #[must_use]
    pub fn new(config: Config, restored: Restored, now: Instant, seed: u64) -> Node {
        let node =
            Node { core: Core::new(config, restored, now, seed), role: RoleState::Follower(Follower::default()) };
        invariants::check(&Before::of(&node), &node);
        node
    }

    /// Handles one event, following the rules for servers in Raft, Figure 2. Clears `actions`, and
    /// fills it with the work for the caller. Never blocks and never does I/O. If `now` goes back,
    /// the latest time seen is used instead. Panics when the node's own state is impossible, but
    /// not because of a peer's message, unless the message contradicts committed entries.
    pub fn step(&mut self, now: Instant, event: Event, actions: &mut Actions) {
        actions.clear();
        self.core.now = self.core.now.max(now);
        let before = Before::of(self);
        let evictable = self.core.handed_out.min(self.core.writes.durable_index());
        self.core.log.evict(evictable, self.core.config.cache_bytes_max);
        self.check_authority(actions);
        self.handle(event, actions);
        self.tick(actions);
        self.leave_if_removed(actions);
        self.release(&before, actions);
        invariants::check(&before, self);
    }

    /// Shrinks the entry cache towards `bytes_max`, by dropping entries up to `up_to` that are durable
    /// and have been handed to the state machine.
    #[doc(hidden)]
    pub fn shrink_cache(&mut self, up_to: crate::LogIndex, bytes_max: usize) {
        let evictable = self.core.handed_out.min(self.core.writes.durable_index());
        self.core.log.evict(evictable.min(up_to), bytes_max);
    }

    /// Returns the timeouts in effect.
    #[doc(hidden)]
    #[must_use]
    pub fn timing(&self) -> Timing {
        let Config { election_timeout, heartbeat_interval, .. } = self.core.config;
        Timing { election_timeout, heartbeat_interval, election_timeout_min: self.core.election_timeout_min }
    }

    /// Changes the timeouts. The election timer restarts, and a leader's next heartbeat is due at once.
    #[doc(hidden)]
    pub fn set_timing(&mut self, now: Instant, timing: Timing) {
        assert!(timing.election_timeout_min <= timing.election_timeout, "this node is below the bound: {timing:?}");
        let core = &mut self.core;
        core.now = core.now.max(now);
        core.config.election_timeout = timing.election_timeout;
        core.config.heartbeat_interval = timing.heartbeat_interval;
        core.election_timeout_min = timing.election_timeout_min;
        match &mut self.role {
            RoleState::Leader(leader) => leader.heartbeat_at = core.now,
            RoleState::Follower(_) | RoleState::Candidate(_) if core.is_alone() => {}
            RoleState::Follower(_) | RoleState::Candidate(_) => core.postpone_election(),
        }
    }

    /// Abandons a pending transfer of leadership before its timeout, so that the leader accepts proposals
    /// again. The target may still start an election, as it may after the timeout.
    #[doc(hidden)]
    pub fn abandon_transfer(&mut self) {
        if let RoleState::Leader(leader) = &mut self.role {
            leader.abandon_transfer();
        }
    }

    /// Stops waiting for the target of a transfer to receive the whole log. The usual rules of an election
    /// still protect the committed entries.
    #[doc(hidden)]
    pub fn force_transfer(&mut self) {
        if let RoleState::Leader(leader) = &mut self.role {
            leader.force_transfer();
        }
    }

    /// Makes this node wait for one more election timeout than the other voters before it starts an election.
    #[doc(hidden)]
    pub fn set_reluctant(&mut self, is_reluctant: bool) {
        self.core.is_reluctant = is_reluctant;
    }

    /// Allows the shortcuts of `read.rs` and `promise.rs`. Every member must support them, and the caller must then
    /// send the [promises](Node::next_promise).
    #[doc(hidden)]
    pub fn use_shortcuts(&mut self, is_allowed: bool) {
        self.core.uses_shortcuts = is_allowed;
    }

    /// Returns the next promise to send, and its receiver. Call this after a step until it returns `None`.
    #[doc(hidden)]
    pub fn next_promise(&mut self) -> Option<(NodeId, Promise)> {
        let RoleState::Leader(leader) = &mut self.role else { return None };
        leader.next_promise(&self.core)
    }

    /// Records a promise, which takes effect in the next step.
    #[doc(hidden)]
    pub fn on_promise(&mut self, promise: Promise) {
        if let RoleState::Follower(follower) = &mut self.role {
            follower.on_promise(&self.core, promise);
        }
    }

    /// Sets the payload of the first entry of this term, in case this node wins the election that
    /// it is in. The bytes are opaque, and do not affect any decision. For example, a driver may
    /// put signed votes there. This method has no effect unless the role is [`Role::Candidate`],
    /// and it does not affect later elections.
    pub fn set_certificate(&mut self, certificate: Bytes) {
        if let RoleState::Candidate(candidate) = &mut self.role {
            candidate.certificate = certificate;
        }
    }

    /// Ends the repair of a node that has turned out never to have run, and so has lost nothing.
    /// Panics if it has entered a term, because a leader may then be repairing it.
    pub fn cancel_repair(&mut self) {
        assert!(self.core.term() == Term(0), "the repair is canceled in term {}", self.core.term());
        self.core.repair = None;
    }

    /// Starts the repair of a running node that has learned of a loss from a leader (`log_loss.rs`).
    /// The caller must have recorded `id` durably. The node steps down in its next step.
    #[doc(hidden)]
    pub fn begin_repair(&mut self, id: RepairId) {
        assert!(!self.core.is_under_repair(), "repair {id:?} begins during {:?}", self.core.repair);
        self.core.repair = Some(id);
        self.core.vote_owed = None;
    }

    /// Returns when to call [`Node::step`] with [`Event::Wake`] if nothing else happens. `None` if
    /// there is nothing to wait for.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.role {
            RoleState::Leader(leader) => Some(leader.deadline(&self.core)),
            RoleState::Follower(_) | RoleState::Candidate(_) => {
                let repeat_at = self.core.reads.newest().map(|it| it.sent_at + self.core.config.heartbeat_interval);
                let deadlines = [repeat_at, self.core.next_confirmation_at()];
                Some(deadlines.into_iter().flatten().fold(self.core.election_at, Instant::min))
            }
        }
    }

    /// Returns the node's current state.
    #[must_use]
    pub fn status(&self) -> Status<'_> {
        let core = &self.core;
        Status {
            id: core.id(),
            role: self.role(),
            term: core.term(),
            leader: core.leader,
            vote: core.hard_state.vote,
            commit: core.commit,
            applied: core.applied,
            durable: core.writes.durable_index(),
            log_first: core.log.start().index.next(),
            log_last: core.log.last_index(),
            membership: core.membership(),
            membership_committed: core.configurations.committed(),
            repair: core.repair,
            reads_waiting: core.reads.len(),
            installing_snapshot: core.snapshot.is_installing(),
        }
    }

    /// Returns the leader's view of each peer, sorted by ID. The iterator is empty on other nodes.
    pub fn peer_progress(&self) -> impl Iterator<Item = PeerProgress> + '_ {
        let peers = match &self.role {
            RoleState::Leader(leader) => leader.peers.as_slice(),
            RoleState::Follower(_) | RoleState::Candidate(_) => &[],
        };
        peers.iter().map(|peer| {
            let (inflight_messages, inflight_bytes) = peer.progress.inflight();
            PeerProgress {
                id: peer.id,
                replication: peer.progress.replication(),
                matched: peer.progress.matched,
                next: peer.progress.next,
                inflight_messages,
                inflight_bytes,
                heard: peer.progress.heard,
                silent_for: self.core.now.since(peer.progress.heard_at),
                repair: peer.progress.repair,
                lost: peer.progress.log_loss.is_lost(),
            }
        })
    }

    /// Returns the log, for carrying out the actions of the last step.
    #[must_use]
    pub fn log(&self) -> LogView<'_> {
        LogView::new(&self.core.log)
    }

    pub(crate) fn core(&self) -> &Core {
        &self.core
    }

    #[cfg(test)]
    pub(crate) fn core_mut(&mut self) -> &mut Core {
        &mut self.core
    }

    pub(crate) fn role_state(&self) -> &RoleState {
        &self.role
    }

    pub(crate) fn role(&self) -> Role {
        match &self.role {
            RoleState::Follower(_) => Role::Follower,
            RoleState::Candidate(candidate) if candidate.is_pre => Role::PreCandidate,
            RoleState::Candidate(_) => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
        }
    }

    fn handle(&mut self, event: Event, actions: &mut Actions) {
        let Node { core, role } = self;
        match event {
            Event::Receive { from, message } => self.on_message(from, message, actions),
            Event::Propose { payload } => {
                actions.proposal = Some(match role {
                    RoleState::Leader(leader) => leader.propose(core, payload, actions),
                    RoleState::Follower(_) | RoleState::Candidate(_) => {
                        Err(ProposeError::NotLeader { leader: core.leader })
                    }
                });
            }
            Event::Read { token } => self.on_read(token, false, actions),
            Event::LeaseRead { token } => self.on_read(token, true, actions),
            Event::ChangeMembership { change } => {
                actions.membership_proposal = Some(match role {
                    RoleState::Leader(leader) => leader.change_membership(core, &change, actions),
                    RoleState::Follower(_) | RoleState::Candidate(_) => {
                        Err(ChangeError::NotLeader { leader: core.leader })
                    }
                });
            }
            Event::TransferLeadership { target } => {
                actions.transfer = Some(match role {
                    RoleState::Leader(leader) => leader.on_transfer(core, target, actions),
                    RoleState::Follower(_) | RoleState::Candidate(_) => {
                        Err(TransferError::NotLeader { leader: core.leader })
                    }
                });
            }
            Event::Durable { mark, hard_state_sequence } => {
                core.writes.durable(mark, hard_state_sequence);
                if let RoleState::Leader(leader) = role {
                    leader.on_durable(core, actions);
                }
            }
            Event::Applied { index } => core.on_applied(index),
            Event::Loaded { peer, entries } => {
                if let RoleState::Leader(leader) = role {
                    leader.on_loaded(core, peer, entries, actions);
                }
            }
            Event::SnapshotSent { peer, position } => {
                if let RoleState::Leader(leader) = role {
                    leader.on_snapshot_sent(core, peer, position, actions);
                }
            }
            Event::SnapshotFetched { position, membership } => self.on_snapshot_fetched(position, membership, actions),
            Event::SnapshotFailed => core.snapshot.fetch_ended(),
            Event::SnapshotInstalled { position } => self.on_snapshot_installed(position),
            Event::Compacted { position } => core.on_compacted(position),
            Event::Unreachable { peer } => {
                if let RoleState::Leader(leader) = role {
                    leader.on_unreachable(peer);
                } else if core.leader == Some(peer) {
                    core.on_leader_unreachable();
                }
            }
            Event::Repaired => core.on_repaired(),
            Event::Wake => {}
        }
    }

    /// Handles a peer's message. The node replies to vote requests from any sender and follows any
    /// leader, because it may not know yet that the sender is a member, or that it is a member
    /// itself (thesis §4.2.2). Everything else is accepted only from members, and from a leader's
    /// peers that are being removed.
    fn on_message(&mut self, from: NodeId, message: Message, actions: &mut Actions) {
        let Message { term, body, marks: _ } = message;
        let accepts_any_sender = matches!(
            body,
            Body::Vote { .. }
                | Body::PreVote { .. }
                | Body::Append { .. }
                | Body::SnapshotOffer { .. }
                | Body::TimeoutNow
        );
        if from == self.core.id() || term > TERM_MAX {
            return drop_message(DropReason::Malformed, actions);
        }
        if !self.core.membership().contains(from) && !accepts_any_sender && !self.is_peer(from) {
            return drop_message(DropReason::UnknownSender, actions);
        }
        // These two messages carry the term of the planned election, and change no node's term
        // (thesis §9.6).
        if let Body::PreVote { last } = body {
            return self.core.on_pre_vote(from, term, last, actions);
        }
        if let Body::PreVoteReply { granted: true } = body {
            return self.on_vote_reply(from, term, true, true, actions);
        }
        if let Body::Vote { transfer, .. } = body {
            let has_no_leader = term == self.core.term() && self.core.leader.is_none();
            let disrupts = (term > self.core.term() || has_no_leader) && !transfer && self.core.is_in_lease();
            if disrupts {
                return;
            }
        }
        if term < self.core.term() {
            return self.core.on_older_term(from, &body, actions);
        }
        if term > self.core.term() {
            self.enter_term(term, actions);
        }
        self.on_current_term(from, body, actions);
    }

    /// Handles a message of the current term.
    fn on_current_term(&mut self, from: NodeId, body: Body, actions: &mut Actions) {
        let term = self.core.term();
        match body {
            Body::PreVote { .. } => unreachable!("pre-votes change no term and are answered before"),
            Body::PreVoteReply { granted } => self.on_vote_reply(from, term.next(), true, granted, actions),
            Body::Vote { last, .. } => self.core.on_vote(from, last, actions),
            Body::VoteReply { granted } => self.on_vote_reply(from, term, false, granted, actions),
            Body::Append { previous, commit, read_round, entries } => {
                if let Some((core, follower)) = self.follow(from, actions) {
                    follower.on_append(core, Append { previous, commit, read_round, entries }, actions);
                }
            }
            Body::SnapshotOffer { position } => {
                if let Some((core, follower)) = self.follow(from, actions) {
                    follower.on_snapshot_offer(core, FetchSnapshot { from, at_least: position }, actions);
                }
            }
            Body::AppendReply { outcome, read_round, repair } => match &mut self.role {
                RoleState::Leader(leader) => {
                    leader.on_append_reply(&mut self.core, from, outcome, read_round, repair, actions);
                }
                RoleState::Follower(_) | RoleState::Candidate(_) => drop_message(DropReason::Unexpected, actions),
            },
            Body::ReadIndex { request } => match &mut self.role {
                RoleState::Leader(leader) => leader.on_read_index(&mut self.core, from, request, actions),
                RoleState::Follower(_) | RoleState::Candidate(_) => {
                    self.core.send(from, Body::ReadIndexReply { request, index: None }, actions);
                }
            },
            Body::ReadIndexReply { request, index } => self.on_read_index_reply(from, request, index, actions),
            Body::TimeoutNow => {
                let is_from_leader = self.core.leader == Some(from);
                if is_from_leader && self.core.may_campaign() {
                    self.role = RoleState::Candidate(Candidate::campaign(&mut self.core, true, actions));
                } else {
                    drop_message(DropReason::Unexpected, actions);
                }
            }
        }
    }

    /// Follows the sender as this term's leader (Raft §5.2), unless the term already has another
    /// leader.
    fn follow(&mut self, from: NodeId, actions: &mut Actions) -> Option<(&mut Core, &mut Follower)> {
        if self.core.leader.is_some_and(|leader| leader != from) {
            drop_message(DropReason::Malformed, actions);
            return None;
        }
        if let RoleState::Candidate(_) = self.role {
            self.role = RoleState::Follower(Follower::default());
        }
        let RoleState::Follower(follower) = &mut self.role else {
            unreachable!("a leader knows itself as the leader of term {}", self.core.term());
        };
        self.core.set_leader(Some(from), actions);
        self.core.leader_heard_at = self.core.now;
        self.core.is_leader_unreachable = false;
        self.core.postpone_election();
        Some((&mut self.core, follower))
    }

    /// Enters a later term as a follower (Raft §5.1).
    fn enter_term(&mut self, term: Term, actions: &mut Actions) {
        if let RoleState::Leader(_) = self.role {
            self.core.postpone_election();
        }
        self.core.enter_term(term, actions);
        self.role = RoleState::Follower(Follower::default());
    }

    /// Stops leading, or ends its candidacy, in the same term.
    fn step_down(&mut self, actions: &mut Actions) {
        self.core.set_leader(None, actions);
        self.core.postpone_election();
        self.role = RoleState::Follower(Follower::default());
    }

    /// Returns whether this node leads and sends to `id`, which may be about to leave the group.
    fn is_peer(&self, id: NodeId) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if leader.progress(id).is_some())
    }

    /// If a leader is not a voter in a committed membership, it transfers leadership and steps down
    /// (thesis §4.2.2).
    fn leave_if_removed(&mut self, actions: &mut Actions) {
        if let RoleState::Leader(leader) = &self.role
            && leader.is_removed(&self.core)
        {
            leader.hand_over(&self.core, actions);
            self.step_down(actions);
        }
    }

    /// A leader that was cut off, or whose disk hangs, steps down before it does anything else. So
    /// does a leader or a candidate whose repair has begun.
    fn check_authority(&mut self, actions: &mut Actions) {
        let must_step_down = match &self.role {
            RoleState::Leader(leader) => self.core.is_under_repair() || !leader.has_authority(&self.core),
            RoleState::Candidate(_) => self.core.is_under_repair(),
            RoleState::Follower(_) => false,
        };
        if must_step_down {
            self.step_down(actions);
        }
    }

    fn on_vote_reply(&mut self, from: NodeId, term: Term, is_pre: bool, granted: bool, actions: &mut Actions) {
        let expected_term = if is_pre { self.core.term().next() } else { self.core.term() };
        let RoleState::Candidate(candidate) = &mut self.role else {
            return drop_message(DropReason::Unexpected, actions);
        };
        if candidate.is_pre != is_pre || term != expected_term {
            return drop_message(DropReason::Unexpected, actions);
        }
        candidate.count(from, granted);
        self.count_votes(actions);
    }

    /// Takes the next step of an election if it is decided.
    fn count_votes(&mut self, actions: &mut Actions) {
        let RoleState::Candidate(candidate) = &mut self.role else { return };
        candidate.announce(&self.core, actions);
        match candidate.tally(self.core.membership()) {
            Tally::Open => {}
            Tally::Lost => self.step_down(actions),
            Tally::Won if candidate.is_pre && !self.core.may_campaign() => self.step_down(actions),
            Tally::Won if candidate.is_pre => {
                self.role = RoleState::Candidate(Candidate::campaign(&mut self.core, false, actions));
            }
            // Grants cannot arrive before the candidacy is announced. Any that do are from an
            // earlier run.
            Tally::Won if !candidate.is_announced() => {}
            Tally::Won => {
                let certificate = core::mem::take(&mut candidate.certificate);
                self.core.set_leader(Some(self.core.id()), actions);
                self.role = RoleState::Leader(Leader::start(&mut self.core, certificate, actions));
            }
        }
    }

    fn on_read(&mut self, token: u64, allow_lease: bool, actions: &mut Actions) {
        let core = &mut self.core;
        let taken = match &mut self.role {
            RoleState::Leader(leader) if allow_lease => leader.on_lease_read(core, token, actions),
            RoleState::Leader(leader) => leader.on_read(core, token, actions),
            RoleState::Candidate(_) => false,
            RoleState::Follower(_) => {
                let can_gather = core.leader.is_some() && core.can_gather_read();
                if can_gather {
                    core.reads.gather(token, core.now);
                    request_reads(core, actions);
                }
                can_gather
            }
        };
        if !taken {
            actions.reads_refused.push(token);
        }
    }

    fn on_read_index_reply(
        &mut self,
        from: NodeId,
        request: u64,
        index: Option<crate::LogIndex>,
        actions: &mut Actions,
    ) {
        let core = &mut self.core;
        let is_follower = matches!(self.role, RoleState::Follower(_));
        let term = core.term();
        if !is_follower || core.leader != Some(from) || !core.reads.answered(request, index, term, actions) {
            drop_message(DropReason::Unexpected, actions);
        }
    }

    fn on_snapshot_fetched(&mut self, position: LogPosition, membership: Membership, actions: &mut Actions) {
        let core = &mut self.core;
        core.snapshot.fetch_ended();
        let leads = matches!(self.role, RoleState::Leader(_));
        if leads || position.index <= core.commit || position.term > core.term() {
            return;
        }
        if let RoleState::Candidate(_) = self.role {
            self.step_down(actions);
        }
        let core = &mut self.core;
        let install = InstallSnapshot { position, keep_suffix: core.log.holds(position) };
        core.snapshot.install(install, membership);
        actions.install_snapshot = Some(install);
    }

    fn on_snapshot_installed(&mut self, position: LogPosition) {
        let core = &mut self.core;
        let (install, membership) = core.snapshot.installed(position);
        if install.keep_suffix {
            core.log.compact(position);
        } else {
            core.log.reset(position);
        }
        core.writes.snapshot_installed(position, install.keep_suffix);
        core.configurations.snapshot_installed(position.index, membership, install.keep_suffix);
        core.commit_to(position.index);
        core.handed_out = core.handed_out.max(position.index);
        core.applied = core.applied.max(position.index);
        let RoleState::Follower(follower) = &mut self.role else {
            unreachable!("nobody campaigns or leads while a snapshot is installed");
        };
        follower.on_snapshot_installed(position);
    }

    /// Does everything that is due by now.
    fn tick(&mut self, actions: &mut Actions) {
        self.count_votes(actions);
        match &mut self.role {
            RoleState::Leader(leader) => leader.tick(&mut self.core, actions),
            RoleState::Follower(_) | RoleState::Candidate(_) => {
                if self.core.now >= self.core.election_at {
                    self.on_election_timeout(actions);
                }
                tick_reads(&mut self.core, actions);
            }
        }
    }

    /// Handles an election timeout: no leader was heard, or an election had no winner (Raft §5.2,
    /// thesis §9.6).
    fn on_election_timeout(&mut self, actions: &mut Actions) {
        self.step_down(actions);
        if self.core.may_campaign() {
            self.role = RoleState::Candidate(Candidate::pre_campaign(&mut self.core, actions));
            self.count_votes(actions);
        }
    }

    /// Sends messages that waited for a durable write, and reports changes.
    fn release(&mut self, before: &Before, actions: &mut Actions) {
        let core = &mut self.core;
        core.release_vote(actions);
        if let RoleState::Follower(follower) = &mut self.role {
            follower.commit_promised(core);
            follower.release_reply(core, actions);
        }
        actions.apply = core.hand_out();
        core.release_repaired(actions);
        actions.membership_changed = core.configurations.version() != before.membership_version;
        actions.persist = core.writes.take_persist(core.hard_state, core.log.last_index(), core.now);
        actions.committed = (core.commit > before.commit).then_some(core.commit);
        let changed = Changed { role: self.role(), term: self.core.term(), leader: self.core.leader };
        let was = Changed { role: before.role, term: before.hard_state.term, leader: before.leader };
        actions.changed = (changed != was).then_some(changed);
    }
}

/// Asks the leader for a read index for the reads that are queued on this follower, if that is due.
fn request_reads(core: &mut Core, actions: &mut Actions) {
    let Some(leader) = core.leader else { return };
    if core.next_confirmation_at().is_some_and(|at| at <= core.now) {
        let request = core.reads.start_request(core.uses_shortcuts && !core.is_under_repair(), core.now);
        core.send(leader, Body::ReadIndex { request }, actions);
    }
}

/// Sends a follower's next request or resends its newest one, and gives up after an election timeout.
fn tick_reads(core: &mut Core, actions: &mut Actions) {
    if core.reads.oldest().is_some_and(|oldest| core.now.since(oldest.started_at) >= core.config.election_timeout) {
        return core.reads.refuse_all(core.hard_state.term, actions);
    }
    request_reads(core, actions);
    let (Some(request), Some(leader)) = (core.reads.newest(), core.leader) else { return };
    if core.now.since(request.sent_at) >= core.config.heartbeat_interval {
        core.reads.repeated(core.now);
        core.send(leader, Body::ReadIndex { request: request.number }, actions);
    }
}
