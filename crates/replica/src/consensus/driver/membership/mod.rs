//! Membership changes and leadership transfers, as operators request them.
//!
//! The Raft core knows how to make a change safely, but not whether the group remains available
//! afterwards. The driver therefore first checks which voters are *reachable*, meaning that they
//! have responded to this leader within an election timeout. If the leader has only just contacted
//! a voter, the response may still arrive, so a change that depends on that voter has to wait. A
//! change is rejected if fewer voters would be reachable than a quorum needs. The error shows the
//! quorum before and after the change. A *dry run* gives the same result without making the change.
//! A learner that is far behind is not promoted: it would count toward the quorum before it has
//! caught up.
//!
//! A change is done when its final membership is committed. The driver then calls the change's
//! *waiter*, the callback that responds to the operator. If leadership is lost meanwhile, the next
//! leader finishes every change whose joint membership is committed. A node that has lost
//! leadership therefore keeps waiting for the result, with the same timeout as for a write.
//!
//! Invariants: each waiter is called exactly once. "Not the leader" is returned only if it is
//! certain that the change will never take effect.

pub(super) mod fitness;
pub(super) mod placement;
pub(super) mod probes;
pub(super) mod repair_turn;
pub(super) mod snapshot_sender;

use super::{Driver, Host, ORPHAN_TIMEOUT};
use crate::cluster::address::{check_new_address, is_new_node_name};
use crate::cluster::directory::{DirectoryMember, MemberDirectory};
use crate::cluster::moves::Addresses;
use raft::{
    ChangeError, ChangeInvalid, Event, Instant, LogIndex, LogPosition, MemberRole, Membership, MembershipChange,
    NodeId, PeerProgress, Replication, Role, TransferError,
};
use storage::state::AuditSettings;

/// A learner becomes a voter only if it lacks at most this many committed entries.
const LAG_MAX: u64 = 1024;

/// A membership change that an operator requests.
pub struct ChangeRequest {
    /// The parts of the change, which are made atomically.
    pub changes: Vec<MemberEdit>,
    /// Only report the result, without making the change.
    pub dry_run: bool,
    /// Called exactly once.
    pub waiter: ChangeWaiter,
}

/// One part of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberEdit {
    /// Add a member. It does not vote yet.
    Add(NewMember),
    /// Make a member a voter.
    Promote(NodeId),
    /// Make a voter a learner.
    Demote(NodeId),
    /// Remove a member. Its ID is never reused.
    Remove(NodeId),
    /// Change the addresses of a member.
    Update {
        /// The member.
        node: NodeId,
        /// Its new addresses.
        to: Addresses,
        /// Whether the member already responds at the new addresses. If not, the group must have a
        /// quorum without it.
        is_reachable: bool,
    },
}

/// A member to add.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewMember {
    /// The member ID, which must be higher than all earlier IDs. `None` selects the next free ID.
    pub id: Option<NodeId>,
    /// The human-readable name, which must be unique among the members.
    pub name: String,
    /// The address for its peers: `HOST:PORT`.
    pub peer_address: String,
    /// The address for clients: `HOST:PORT`.
    pub client_address: String,
    /// The address of its dashboard, if it has one.
    pub http_address: Option<String>,
}

/// Called once, when the change is complete, has failed, or has an unknown outcome. For a dry run
/// it is called immediately. It must not block.
pub type ChangeWaiter = Box<dyn FnOnce(Result<ChangeReport, ChangeRefusal>) + Send>;

/// Called once, with the new leader or the reason why there is none. Must not block.
pub type TransferWaiter = Box<dyn FnOnce(Result<NodeId, TransferRefusal>) + Send>;

/// The effect of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeReport {
    /// The quorum before.
    pub before: Quorum,
    /// The quorum afterwards.
    pub after: Quorum,
    /// The log index of the change; `None` if it was not made.
    pub index: Option<LogIndex>,
    /// The IDs of the added members, in the requested order.
    pub added: Vec<NodeId>,
}

/// The voters and learners of a membership, and the voters that are reachable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quorum {
    /// The voters.
    pub voters: Vec<NodeId>,
    /// The learners.
    pub learners: Vec<NodeId>,
    /// How many voters form a quorum.
    pub needed: usize,
    /// The voters that responded within an election timeout and have not lost their log.
    pub reachable: Vec<NodeId>,
}

impl Quorum {
    /// Whether enough voters are reachable to form a quorum.
    #[must_use]
    pub fn is_met(&self) -> bool {
        self.reachable.len() >= self.needed
    }
}

/// Why a change was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeRefusal {
    /// This node is not the leader. The change was not made.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The change is not possible at this moment, and was not made.
    #[error("{0}; try again in a moment")]
    Busy(ChangeBusy),
    /// The request is invalid. The change was not made.
    #[error("the change is invalid: {0}")]
    Invalid(String),
    /// The group could not form a quorum afterwards. The change was not made.
    #[error("the change is unsafe: {reason}")]
    Unsafe {
        /// The quorum before and after.
        report: Box<ChangeReport>,
        /// The consequence, and the step to take first.
        reason: String,
    },
    /// A member is too far behind to become a voter. The change was not made.
    #[error(
        "node {node} {}: it would count toward the quorum too early; wait until it has caught up",
        match behind { Some(behind) => format!("is {behind} entries behind"), None => "does not respond".to_owned() }
    )]
    Lagging {
        /// The member.
        node: NodeId,
        /// How many committed entries it lacks; `None` if it does not respond.
        behind: Option<u64>,
    },
    /// The node is stopping. The change was not made.
    #[error("the node is stopping")]
    Stopping,
    /// The change entered a leader's log, and leadership was lost. It may or may not be made.
    #[error("the outcome is unknown: leadership was lost before the change was complete; check the member list")]
    OutcomeUnknown,
}

/// Why a change has to wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChangeBusy {
    /// A leadership transfer is in progress.
    #[error("leadership is being handed over to node {target}")]
    Transferring {
        /// The next leader.
        target: NodeId,
    },
    /// The leader has committed nothing in its term yet, or has not raised an old format yet.
    #[error("the leader has only just been elected")]
    TooEarly,
    /// The change depends on a voter that has not responded yet but still may.
    #[error("node {node} has not responded to this leader yet")]
    Unheard {
        /// The voter.
        node: NodeId,
    },
    /// A member has lost its log, or has only just joined, and its peers are still repairing it.
    #[error("node {node} has lost its log, or has only just joined, and is being repaired")]
    UnderRepair {
        /// The member.
        node: NodeId,
    },
    /// Another change is under way.
    #[error("another change is under way, at entry {index}")]
    Pending {
        /// Its log index.
        index: LogIndex,
    },
}

/// Why a leadership transfer failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TransferRefusal {
    /// This node is not the leader.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The target is already the leader.
    #[error("this node is already the leader")]
    LeadsAlready,
    /// The target does not vote.
    #[error("node {target} is not a voter")]
    NotAVoter {
        /// The target.
        target: NodeId,
    },
    /// The target has lost its log.
    #[error("node {target} has lost its log and cannot become the leader until it is repaired")]
    UnderRepair {
        /// The target.
        target: NodeId,
    },
    /// There is no other voter.
    #[error("there is no other voter")]
    NobodyElse,
    /// The target does not respond. No transfer was started.
    #[error(
        "node {target} has not responded for an election timeout, so it cannot take over; the leader stays the same"
    )]
    Silent {
        /// The target.
        target: NodeId,
    },
    /// The target did not take over in time, so this node remains the leader.
    #[error("node {target} did not take over within an election timeout; the leader stays the same")]
    TimedOut {
        /// The target.
        target: NodeId,
    },
    /// A node other than the target was elected.
    #[error("node {leader} became the leader instead of node {target}")]
    WentElsewhere {
        /// The target.
        target: NodeId,
        /// The new leader.
        leader: NodeId,
    },
    /// This node no longer leads, and no new leader is known.
    #[error("the leader has stepped down, and no other leader is known yet")]
    NoLeader,
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
}

/// A change in progress, and its waiter.
struct PendingChange {
    /// Where the change was proposed.
    position: LogPosition,
    proposed_at: Instant,
    /// The proposed membership: a joint one if voters change.
    proposed: Membership,
    /// The entry at `position` is committed, and is the proposed one.
    is_committed: bool,
    report: ChangeReport,
    waiter: ChangeWaiter,
}

struct PendingTransfer {
    target: NodeId,
    choice: Choice,
    requested_at: Instant,
    waiter: TransferWaiter,
}

/// How the target of a transfer was chosen.
#[derive(Debug, PartialEq, Eq)]
enum Choice {
    /// The operator named the target, so another leader counts as a failure.
    Named,
    /// Any voter will do, except for those that have already failed to take over.
    AnyExcept(Vec<NodeId>),
    /// The target has a higher priority than this leader.
    ByPriority,
    /// The target has a better grade than this leader.
    ByFitness,
}

/// Operators' requests in progress.
#[derive(Default)]
pub(super) struct MembershipChanges {
    /// The change that the core is asked for in the current step.
    requested_change: Option<(Membership, ChangeReport, ChangeWaiter)>,
    requested_transfer: Option<(Choice, TransferWaiter)>,
    changes: Vec<PendingChange>,
    transfers: Vec<PendingTransfer>,
    /// Members whose address has just changed, and when. Their last response may have come from the
    /// old address.
    moved: Vec<(NodeId, Instant)>,
}

impl MembershipChanges {
    fn has_just_moved(&self, node: NodeId) -> bool {
        self.moved.iter().any(|(moved, _)| *moved == node)
    }
}

/// A planned change.
struct Plan {
    change: MembershipChange,
    proposed: Membership,
    report: ChangeReport,
    moving: Vec<NodeId>,
}

impl<H: Host> Driver<H> {
    pub(super) fn on_change_request(&mut self, now: Instant, request: ChangeRequest) {
        self.change_membership(now, request, AuditSettings::of(self.node.status().membership));
    }

    /// Proposes a membership with these edits and these settings.
    pub(super) fn change_membership(&mut self, now: Instant, request: ChangeRequest, audit: Option<AuditSettings>) {
        let ChangeRequest { changes, dry_run, waiter } = request;
        // Allows one timeout for the links to change, and one to detect that a member is silent.
        let timeout = self.config.election_timeout;
        self.membership_changes.moved.retain(|(_, at)| now.since(*at) < timeout + timeout);
        match self.plan(&changes, audit, dry_run) {
            Err(refusal) => waiter(Err(refusal)),
            Ok(plan) if dry_run => waiter(Ok(plan.report)),
            Ok(Plan { change, proposed, report, moving }) => {
                self.membership_changes.moved.extend(moving.into_iter().map(|node| (node, now)));
                // Earlier writes are proposed first.
                self.propose_batch(now);
                self.membership_changes.requested_change = Some((proposed, report, waiter));
                self.step(now, Event::ChangeMembership { change });
                assert!(
                    self.membership_changes.requested_change.is_none(),
                    "a change is answered in the step that proposes it"
                );
            }
        }
    }

    pub(super) fn on_transfer_request(&mut self, now: Instant, target: Option<NodeId>, waiter: TransferWaiter) {
        match target {
            Some(_) => self.start_transfer(now, target, Choice::Named, waiter),
            None => self.start_transfer(now, self.successor(now, &[]), Choice::AnyExcept(Vec::new()), waiter),
        }
    }

    /// Without a target, the core chooses the voter with the most complete log.
    fn start_transfer(&mut self, now: Instant, target: Option<NodeId>, choice: Choice, waiter: TransferWaiter) {
        self.propose_batch(now);
        self.membership_changes.requested_transfer = Some((choice, waiter));
        self.step(now, Event::TransferLeadership { target });
        assert!(
            self.membership_changes.requested_transfer.is_none(),
            "a transfer is answered in the step that asks for it"
        );
    }

    /// Plans a change, and checks whether the group remains available after it. A dry run ignores
    /// how far a learner is behind, because the learner catches up by itself.
    fn plan(
        &self,
        edits: &[MemberEdit],
        mut audit: Option<AuditSettings>,
        dry_run: bool,
    ) -> Result<Plan, ChangeRefusal> {
        let status = self.node.status();
        if status.role != Role::Leader {
            return Err(ChangeRefusal::NotLeader { leader: status.leader });
        }
        if self.awaits_raise() {
            return Err(ChangeRefusal::Busy(ChangeBusy::TooEarly));
        }
        let membership = status.membership;
        if membership.is_joint() {
            // The core knows the exact index; any index up to here serves to point at the change.
            return Err(ChangeRefusal::Busy(ChangeBusy::Pending { index: status.log_last }));
        }
        let mut directory = MemberDirectory::of(membership, &self.config.founding);
        directory.keep_members_of(membership);
        if let Some(audit) = &mut audit {
            audit.keys.retain(|member| membership.contains(NodeId(member.node)));
        }
        let mut draft = Draft { membership, directory, roles: Vec::new(), added: Vec::new(), moving: Vec::new() };
        for edit in edits {
            draft.edit(edit).map_err(ChangeRefusal::Invalid)?;
            if let MemberEdit::Promote(node) = edit {
                self.check_not_under_repair(*node)?;
                if !dry_run {
                    self.check_caught_up(*node)?;
                    check_signing_key(audit.as_ref(), *node)?;
                }
            }
        }
        draft.check_updates(edits).map_err(ChangeRefusal::Invalid)?;
        let Draft { roles, directory, added, moving, .. } = draft;
        let change = MembershipChange { roles, context: Some(AuditSettings::context(&directory.to_context(), audit)) };
        let before = self.quorum(membership);
        let proposed = match membership.changed(&change) {
            Ok(proposed) => proposed,
            Err(ChangeInvalid::NoVoters) => return Err(without_voters(before, &change, added)),
            Err(error) => return Err(ChangeRefusal::Invalid(error.to_string())),
        };
        let mut after = self.quorum(&proposed);
        // A single voter forms a quorum without being reachable.
        let is_settled = |voter: &NodeId| !moving.contains(voter) && !self.membership_changes.has_just_moved(*voter);
        after.reachable.retain(|voter| after.voters.len() == 1 || is_settled(voter));
        let report = ChangeReport { before, after, index: None, added };
        check_quorums(&report).map_err(|refusal| self.unheard_voter(&report).map_or(refusal, ChangeRefusal::Busy))?;
        Ok(Plan { change, proposed, report, moving })
    }

    /// Finds a voter that this leader has only just contacted, and that may still respond.
    fn unheard_voter(&self, report: &ChangeReport) -> Option<ChangeBusy> {
        let voters = report.before.voters.iter().chain(&report.after.voters);
        let is_unheard = |node: &NodeId| {
            self.membership_changes.has_just_moved(*node)
                || self.peer(*node).is_some_and(|peer| !peer.heard && peer.silent_for < self.config.election_timeout)
        };
        voters.copied().find(is_unheard).map(|node| ChangeBusy::Unheard { node })
    }

    fn peer(&self, node: NodeId) -> Option<PeerProgress> {
        self.node.peer_progress().find(|peer| peer.id == node)
    }

    fn is_responsive(&self, peer: &PeerProgress) -> bool {
        peer.heard && peer.silent_for < self.config.election_timeout
    }

    fn check_not_under_repair(&self, node: NodeId) -> Result<(), ChangeRefusal> {
        let reports_loss = self.peer(node).is_some_and(|peer| peer.repair.is_some());
        if reports_loss || self.node.status().membership.repair_of(node).is_some() {
            return Err(ChangeRefusal::Busy(ChangeBusy::UnderRepair { node }));
        }
        Ok(())
    }

    fn check_caught_up(&self, node: NodeId) -> Result<(), ChangeRefusal> {
        let Some(progress) = self.peer(node) else { return Ok(()) };
        let behind = self.node.status().commit.0.saturating_sub(progress.matched.0);
        match (self.is_responsive(&progress), progress.replication) {
            (true, Replication::Replicate) if behind <= LAG_MAX => Ok(()),
            (true, _) => Err(ChangeRefusal::Lagging { node, behind: Some(behind) }),
            (false, _) => Err(ChangeRefusal::Lagging { node, behind: None }),
        }
    }

    /// The quorum of `membership`'s voters, without those that are being removed.
    fn quorum(&self, membership: &Membership) -> Quorum {
        let own = self.node.status().id;
        let is_reachable = |id: &NodeId| {
            *id == own || self.peer(*id).is_some_and(|peer| peer.repair.is_none() && self.is_responsive(&peer))
        };
        let voters = membership.voters().to_vec();
        Quorum {
            needed: voters.len() / 2 + 1,
            reachable: voters.iter().copied().filter(is_reachable).collect(),
            learners: membership.learners().to_vec(),
            voters,
        }
    }

    pub(super) fn on_change_proposed(&mut self, now: Instant, answer: Result<LogPosition, ChangeError>) {
        let (proposed, mut report, waiter) = self
            .membership_changes
            .requested_change
            .take()
            .expect("the core answers a change only when it is asked for one");
        let refusal = match answer {
            Ok(position) => {
                report.index = Some(position.index);
                let pending =
                    PendingChange { position, proposed_at: now, proposed, is_committed: false, report, waiter };
                return self.membership_changes.changes.push(pending);
            }
            Err(ChangeError::NotLeader { leader }) => ChangeRefusal::NotLeader { leader },
            Err(ChangeError::Transferring { target }) => ChangeRefusal::Busy(ChangeBusy::Transferring { target }),
            Err(ChangeError::TooEarly) => ChangeRefusal::Busy(ChangeBusy::TooEarly),
            Err(ChangeError::Pending { index }) => ChangeRefusal::Busy(ChangeBusy::Pending { index }),
            Err(ChangeError::Invalid(invalid)) => ChangeRefusal::Invalid(invalid.to_string()),
        };
        waiter(Err(refusal));
    }

    pub(super) fn on_transfer_result(&mut self, now: Instant, answer: Result<NodeId, TransferError>) {
        let (choice, waiter) = self
            .membership_changes
            .requested_transfer
            .take()
            .expect("the core answers a transfer only when it is asked for one");
        let refusal = match answer {
            Ok(target) => {
                return self.membership_changes.transfers.push(PendingTransfer {
                    target,
                    choice,
                    requested_at: now,
                    waiter,
                });
            }
            Err(TransferError::NotLeader { leader }) => TransferRefusal::NotLeader { leader },
            Err(TransferError::LeadsAlready) => TransferRefusal::LeadsAlready,
            Err(TransferError::NotAVoter { target }) => TransferRefusal::NotAVoter { target },
            Err(TransferError::UnderRepair { target }) => TransferRefusal::UnderRepair { target },
            Err(TransferError::Silent { target }) => TransferRefusal::Silent { target },
            Err(TransferError::NobodyElse) => TransferRefusal::NobodyElse,
        };
        waiter(Err(refusal));
    }

    /// Completes the requests that have finished or timed out.
    pub(super) fn complete_membership_changes(&mut self, now: Instant) {
        for mut change in std::mem::take(&mut self.membership_changes.changes) {
            match self.outcome_of(&mut change, now) {
                None => self.membership_changes.changes.push(change),
                Some(Ok(())) => (change.waiter)(Ok(change.report)),
                Some(Err(refusal)) => (change.waiter)(Err(refusal)),
            }
        }
        for transfer in std::mem::take(&mut self.membership_changes.transfers) {
            match self.outcome_of_transfer(&transfer, now) {
                None => self.membership_changes.transfers.push(transfer),
                Some(outcome) => {
                    if outcome.is_err() {
                        self.placement.add_setback(now, transfer.target);
                    }
                    (transfer.waiter)(outcome);
                }
            }
        }
    }

    fn outcome_of(&self, change: &mut PendingChange, now: Instant) -> Option<Result<(), ChangeRefusal>> {
        let status = self.node.status();
        let position = change.position;
        if !change.is_committed && status.commit >= position.index {
            match self.node.log().term(position.index) {
                Some(term) if term == position.term => change.is_committed = true,
                // Another entry was committed at this index.
                Some(_) => return Some(Err(ChangeRefusal::NotLeader { leader: status.leader })),
                // A snapshot has replaced this part of the log.
                None => return Some(Err(ChangeRefusal::OutcomeUnknown)),
            }
        }
        // A committed joint membership is the newest committed one until the group leaves it.
        if change.is_committed && (!change.proposed.is_joint() || *status.membership_committed != change.proposed) {
            return Some(Ok(()));
        }
        let is_orphan = status.role != Role::Leader && now.since(change.proposed_at) > ORPHAN_TIMEOUT;
        is_orphan.then_some(Err(ChangeRefusal::OutcomeUnknown))
    }

    fn outcome_of_transfer(&self, transfer: &PendingTransfer, now: Instant) -> Option<Result<NodeId, TransferRefusal>> {
        let status = self.node.status();
        let waited = now.since(transfer.requested_at);
        let target = transfer.target;
        match status.leader {
            Some(leader) if leader != status.id && transfer.choice == Choice::Named && leader != target => {
                Some(Err(TransferRefusal::WentElsewhere { target, leader }))
            }
            Some(leader) if leader != status.id => Some(Ok(leader)),
            // The core gives up after an election timeout.
            Some(_) if waited > self.config.election_timeout => Some(Err(TransferRefusal::TimedOut { target })),
            None if waited > ORPHAN_TIMEOUT => Some(Err(TransferRefusal::NoLeader)),
            Some(_) | None => None,
        }
    }

    /// Tells the host who the members are, if that may have changed.
    pub(super) fn publish_membership(&mut self, changed: bool) {
        if !changed && !self.membership_open {
            return;
        }
        let status = self.node.status();
        let open = status.membership != status.membership_committed;
        if changed || open != self.membership_open {
            self.membership_open = open;
            self.host.membership(status.membership, status.membership_committed);
        }
    }

    /// Fails all remaining requests.
    pub(super) fn close_membership_changes(&mut self) {
        for change in self.membership_changes.changes.drain(..) {
            (change.waiter)(Err(ChangeRefusal::OutcomeUnknown));
        }
        for transfer in self.membership_changes.transfers.drain(..) {
            (transfer.waiter)(Err(TransferRefusal::Stopping));
        }
    }
}

/// A change under construction, edit by edit.
struct Draft<'a> {
    membership: &'a Membership,
    directory: MemberDirectory,
    roles: Vec<(NodeId, MemberRole)>,
    added: Vec<NodeId>,
    /// Members that cannot be reached until they have moved.
    moving: Vec<NodeId>,
}

impl Draft<'_> {
    /// Applies one edit, or explains why it is invalid.
    fn edit(&mut self, edit: &MemberEdit) -> Result<(), String> {
        let (node, role) = match edit {
            MemberEdit::Add(member) => return self.add(member),
            MemberEdit::Update { node, to, is_reachable } => return self.update(*node, to, *is_reachable),
            MemberEdit::Promote(node) => (*node, MemberRole::Voter),
            MemberEdit::Demote(node) => (*node, MemberRole::Learner),
            MemberEdit::Remove(node) => (*node, MemberRole::Removed),
        };
        if !self.membership.contains(node) {
            return Err(format!("node {node} is not a member"));
        }
        if role == MemberRole::Voter && self.membership.is_voter(node) {
            return Err(format!("node {node} is already a voter"));
        }
        if role == MemberRole::Learner && self.membership.is_learner(node) {
            return Err(format!("node {node} is already a learner"));
        }
        // A voter still counts until the joint membership is left, so its address is kept until the
        // next change.
        if role == MemberRole::Removed && !self.membership.is_voter(node) {
            self.directory.remove(node);
        }
        self.roles.push((node, role));
        Ok(())
    }

    fn update(&mut self, node: NodeId, to: &Addresses, is_reachable: bool) -> Result<(), String> {
        check_new_address(&to.peer)?;
        check_new_address(&to.client)?;
        let member = self.directory.members.iter_mut().find(|member| member.id == node.0);
        let member = member.ok_or_else(|| format!("node {node} is not a member"))?;
        if member.peer_address != to.peer && !is_reachable {
            self.moving.push(node);
        }
        (member.client_address, member.peer_address) = (to.client.clone(), to.peer.clone());
        Ok(())
    }

    /// Checked after all edits, because members may swap their addresses.
    fn check_updates(&self, edits: &[MemberEdit]) -> Result<(), String> {
        let all = || self.directory.members.iter().flat_map(|member| [&member.client_address, &member.peer_address]);
        for edit in edits {
            let MemberEdit::Update { to, .. } = edit else { continue };
            if let Some(taken) = [&to.client, &to.peer].into_iter().find(|new| all().filter(|it| it == new).count() > 1)
            {
                return Err(format!("the address {taken} is already in use; each port can serve only one purpose"));
            }
        }
        Ok(())
    }

    fn add(&mut self, new: &NewMember) -> Result<(), String> {
        let next = self.directory.id_max + 1;
        let id = new.id.map_or(next, |id| id.0);
        if self.membership.contains(NodeId(id)) {
            return Err(format!("node {id} is already a member"));
        }
        if id < next {
            return Err(format!("ID {id} has already been assigned and cannot be reused; the next free ID is {next}"));
        }
        if !is_new_node_name(&new.name) {
            return Err(format!(
                "`{}` is not a valid name: use 1 to 63 characters from a-z, A-Z, 0-9, `-` and `_`, and not only digits",
                new.name
            ));
        }
        check_new_address(&new.peer_address)?;
        check_new_address(&new.client_address)?;
        if new.peer_address == new.client_address {
            return Err(format!(
                "the address {} is given twice; each port can serve only one purpose",
                new.peer_address
            ));
        }
        let removed = |id: u64| self.roles.contains(&(NodeId(id), MemberRole::Removed));
        for other in self.directory.members.iter().filter(|other| !removed(other.id)) {
            if other.name == new.name {
                return Err(format!("node {} already has the name `{}`", other.id, new.name));
            }
            let theirs = [&other.peer_address, &other.client_address];
            if let Some(taken) = theirs.into_iter().find(|it| **it == new.peer_address || **it == new.client_address) {
                return Err(format!(
                    "the address {taken} already belongs to node {}; if that node is permanently lost, remove it first",
                    other.id
                ));
            }
        }
        self.directory.add(DirectoryMember {
            id,
            name: new.name.clone(),
            peer_address: new.peer_address.clone(),
            client_address: new.client_address.clone(),
            http_address: new.http_address.clone(),
        });
        self.roles.push((NodeId(id), MemberRole::Learner));
        self.added.push(NodeId(id));
        Ok(())
    }
}

/// While auditing is on, a voter must be able to sign. The leader is about to ask for its key.
fn check_signing_key(audit: Option<&AuditSettings>, node: NodeId) -> Result<(), ChangeRefusal> {
    let lacks_key = audit.is_some_and(|audit| audit.is_on() && audit.key_of(node).is_none());
    if lacks_key { Err(ChangeRefusal::Busy(ChangeBusy::Unheard { node })) } else { Ok(()) }
}

/// Builds the error for a change that leaves no voter. The report is assembled by hand, because a
/// membership without voters is invalid.
fn without_voters(before: Quorum, change: &MembershipChange, added: Vec<NodeId>) -> ChangeRefusal {
    let role_of = |node: &NodeId| change.roles.iter().find(|(changed, _)| changed == node).map(|(_, role)| *role);
    let members = before.voters.iter().chain(&before.learners).chain(&added);
    let stays = |node: &&NodeId| role_of(node).is_none_or(|role| role != MemberRole::Removed);
    let mut learners: Vec<NodeId> = members.filter(stays).copied().collect();
    learners.sort_unstable();
    let after = Quorum { voters: Vec::new(), learners, needed: 1, reachable: Vec::new() };
    ChangeRefusal::Unsafe {
        report: Box::new(ChangeReport { before, after, index: None, added }),
        reason: "no voter would be left, so the cluster could not commit anything; promote another member first"
            .to_owned(),
    }
}

/// A change needs a reachable quorum before it, to be committed, and after it, to keep the group
/// available.
fn check_quorums(report: &ChangeReport) -> Result<(), ChangeRefusal> {
    let describe = |quorum: &Quorum| {
        format!(
            "the quorum is {} of {} voters, but only {} are reachable",
            quorum.needed,
            quorum.voters.len(),
            quorum.reachable.len()
        )
    };
    let reason = if !report.before.is_met() {
        format!("{}, so no change can be committed; bring the unreachable members back first", describe(&report.before))
    } else if !report.after.is_met() {
        let unreachable = report.after.voters.iter().filter(|id| !report.after.reachable.contains(id));
        let unreachable: Vec<String> = unreachable.map(|id| id.to_string()).collect();
        format!(
            "after the change, {}, so the cluster would stop; bring back or remove node {} first",
            describe(&report.after),
            unreachable.join(", ")
        )
    } else {
        return Ok(());
    };
    Err(ChangeRefusal::Unsafe { report: Box::new(report.clone()), reason })
}
