//! An operator who adds, promotes and removes members, and transfers leadership.

use crate::faults::{CutShape, FaultKind};
use crate::settings::member_of;
use crate::world::node::{Presence, index_of};
use crate::world::{AtNode, Event, World};
use raft::{MemberRole, Membership, MembershipChange, NodeId};
use replica::consensus::driver::{ChangeRefusal, ChangeRequest, Input, MemberEdit, NewMember};
use std::time::Duration;

/// The maximum number of voters that the operator configures.
const VOTERS_MAX: usize = 5;

impl World {
    /// Every membership that may be in effect now, or after the repairs and the change in progress:
    /// the committed membership, later memberships in logs, and their results.
    pub(crate) fn memberships(&self) -> Vec<Membership> {
        let mut memberships = self.memberships_in_logs();
        add_repaired(&mut memberships);
        let asked = self.nodes.iter().filter_map(|node| node.process.as_ref()?.change_asked.as_ref());
        // A joint membership needs both quorums.
        let changed =
            |(membership, change): (Membership, &MembershipChange)| Some(membership.changed(change).ok()?.left());
        let targets: Vec<Membership> = asked
            .flat_map(|change| memberships.iter().map(move |membership| (membership.left(), change)))
            .filter_map(changed)
            .collect();
        memberships.extend(targets);
        add_repaired(&mut memberships);
        memberships
    }

    pub(super) fn memberships_in_logs(&self) -> Vec<Membership> {
        let mut memberships = self.checks.memberships();
        for node in &self.nodes {
            let Some(process) = &node.process else { continue };
            let status = process.driver.core().status();
            if status.log_last > self.checks.applied_last() && !memberships.contains(status.membership) {
                memberships.push(status.membership.clone());
            }
        }
        memberships
    }

    /// Whether an operator waits for a running node's response.
    pub(crate) fn is_changing_members(&self) -> bool {
        self.nodes.iter().any(|node| node.process.as_ref().is_some_and(|process| process.change_asked.is_some()))
    }

    /// Whether a change is in a node's inbox.
    pub(crate) fn is_change_queued(&self) -> bool {
        let inboxes = self.nodes.iter().filter_map(|node| Some(&node.process.as_ref()?.inbox));
        inboxes.flatten().any(|input| matches!(input, Input::ChangeMembership(_)))
    }

    /// Makes the operator request a membership change, usually from the leader.
    pub(crate) fn change_members(&mut self) {
        let active: Vec<usize> = self.active_nodes().filter(|node| self.nodes[*node].process.is_some()).collect();
        if active.is_empty() || self.is_changing_members() {
            return;
        }
        let leader = self.leader().filter(|_| self.random.chance(950));
        let node = leader.unwrap_or(*self.random.pick(&active));
        let process = self.nodes[node].process.as_ref().expect("the node is running");
        let membership = process.driver.core().status().membership.clone();
        let changes = self.draw_change(&membership, node);
        if changes.is_empty() || !self.begin_change(node, &changes) {
            return;
        }
        let dry_run = self.random.chance(50);
        self.trace_line(format_args!(
            "node {}: asked to change the membership: {changes:?}, dry run: {dry_run}",
            node + 1
        ));
        if !dry_run {
            self.count_change(node, &changes);
        }
        let process = self.nodes[node].process.as_mut().expect("the node is running");
        let host = process.service.host().clone();
        let waiter = Box::new(move |result| host.in_world(|world, node| world.change_answered(node, result)));
        let several = changes.len() > 1;
        self.push(node, Input::ChangeMembership(ChangeRequest { changes, dry_run, waiter }));
        if several && self.settings.faults.is_on(FaultKind::Partition) && self.random.chance(500) {
            self.cut_off_voters(node, &membership);
        }
    }

    /// Records that a node is asked for a change, unless that change must wait.
    pub(crate) fn begin_change(&mut self, node: usize, changes: &[MemberEdit]) -> bool {
        let Some(process) = &self.nodes[node].process else { return false };
        let membership = process.driver.core().status().membership;
        if self.is_changing_members() || !self.leaves_an_intact_quorum(membership, changes) {
            return false;
        }
        self.was_scaled |= self.nodes[node].leads();
        self.nodes[node].process.as_mut().expect("checked above").change_asked = Some(asked_for(changes));
        true
    }

    pub(crate) fn end_change(&mut self, node: usize) {
        if let Some(process) = &mut self.nodes[node].process {
            process.change_asked = None;
        }
    }

    /// Partitions the network at the worst moment: as the voters begin to change, the old voters
    /// lose contact with the leader and the new voters.
    fn cut_off_voters(&mut self, leader: usize, membership: &Membership) {
        let (voters, others): (Vec<usize>, Vec<usize>) =
            (0..self.nodes.len()).partition(|node| *node != leader && membership.is_voter(self.nodes[*node].id));
        let links: Vec<(usize, usize)> =
            voters.iter().flat_map(|one| others.iter().flat_map(|other| [(*one, *other), (*other, *one)])).collect();
        self.counters.count("membership: voters cut off as a change began");
        self.cut_links(CutShape::Groups, links);
    }

    fn draw_change(&mut self, membership: &Membership, asked: usize) -> Vec<MemberEdit> {
        let spare = self.nodes.iter().find(|node| node.presence == Presence::Spare).map(|node| node.id);
        let (voters, learners) = (membership.voters().to_vec(), membership.learners().to_vec());
        if voters.is_empty() {
            return Vec::new();
        }
        let voter = if self.random.chance(250) { self.nodes[asked].id } else { *self.random.pick(&voters) };
        let many = voters.len() > 1;
        match self.random.below(10) {
            0..=2 if !learners.is_empty() && voters.len() < VOTERS_MAX => {
                vec![MemberEdit::Promote(*self.random.pick(&learners))]
            }
            3 if many => vec![MemberEdit::Demote(voter)],
            4..=5 if many => vec![MemberEdit::Remove(voter)],
            6 if !learners.is_empty() => vec![MemberEdit::Remove(*self.random.pick(&learners))],
            7 if many && spare.is_some() => {
                // Replaces one member by another.
                let added = spare.map(|id| self.provision(id)).into_iter();
                added.chain([MemberEdit::Remove(voter)]).collect()
            }
            8..=9 if many && !learners.is_empty() => {
                let goes = if self.random.chance(500) { MemberEdit::Demote(voter) } else { MemberEdit::Remove(voter) };
                vec![MemberEdit::Promote(*self.random.pick(&learners)), goes]
            }
            _ => spare.map(|id| self.provision(id)).into_iter().collect(),
        }
    }

    /// Provides a machine for a new member. It starts some time before or after it is added.
    fn provision(&mut self, id: NodeId) -> MemberEdit {
        let node = index_of(id);
        self.nodes[node].presence = Presence::Active;
        let delay = self.random.latency(Duration::from_millis(1), Duration::from_secs(5));
        self.schedule.after(delay, Event::Node { node, what: AtNode::Start });
        let member = member_of(id.0);
        MemberEdit::Add(NewMember {
            id: Some(id),
            name: member.name,
            peer_address: member.peer_address,
            client_address: member.client_address,
            http_address: None,
        })
    }

    /// Whether the remaining members keep an intact quorum. An operator does not remove the nodes
    /// that still have the data.
    pub(crate) fn leaves_an_intact_quorum(&self, membership: &Membership, changes: &[MemberEdit]) -> bool {
        if membership.is_joint() {
            return true;
        }
        let Ok(changed) = membership.changed(&asked_for(changes)) else { return true };
        // A repaired node votes again, even if its disk has since lost data.
        let mut later = vec![changed];
        add_repaired(&mut later);
        let is_intact = |id| !self.nodes[index_of(id)].damage.lost;
        later.iter().all(|membership| membership.has_quorum(is_intact)) && self.has_intact_quorum(|_| true)
    }

    fn count_change(&mut self, asked: usize, changes: &[MemberEdit]) {
        if changes.len() > 1 {
            self.counters.count("membership: several edits in one change");
        }
        if self.network.is_partitioned() {
            self.counters.count("membership: change requested during a partition");
        }
        let own = self.nodes[asked].id;
        if changes.iter().any(|edit| matches!(edit, MemberEdit::Remove(id) if *id == own)) {
            self.counters.count("membership: leader asked to remove itself");
        }
    }

    /// Handles the response to the operator's membership change.
    fn change_answered(
        &mut self,
        node: usize,
        answer: Result<replica::consensus::driver::ChangeReport, ChangeRefusal>,
    ) {
        self.trace_line(format_args!("node {}: result of the membership change: {answer:?}", node + 1));
        self.end_change(node);
        for learner in answer.iter().filter(|report| report.index.is_some()).flat_map(|report| &report.added) {
            self.invite(node, *learner);
        }
        self.counters.count(match answer {
            Ok(report) if report.index.is_some() => "membership: change done",
            Ok(_) => "membership: dry run",
            Err(ChangeRefusal::NotLeader { .. }) => "membership: rejected, not the leader",
            Err(ChangeRefusal::Busy(_)) => "membership: rejected, busy",
            Err(ChangeRefusal::Invalid(_)) => "membership: rejected, invalid",
            Err(ChangeRefusal::Unsafe { .. }) => "membership: rejected, unsafe",
            Err(ChangeRefusal::Lagging { .. }) => "membership: rejected, learner lags",
            Err(ChangeRefusal::Stopping) => "membership: rejected, stopping",
            Err(ChangeRefusal::OutcomeUnknown) => "membership: outcome unknown",
        });
    }

    /// Stops a node permanently after it has learned of its removal.
    pub(crate) fn leave(&mut self, node: usize) {
        self.trace_line(format_args!("node {}: was removed and exits", node + 1));
        self.counters.count("membership: a removed node exited");
        self.end(node, false);
        self.nodes[node].presence = Presence::Removed;
        self.update_client_endpoints();
    }

    /// Gives the clients a list of all nodes.
    pub(crate) fn update_client_endpoints(&mut self) {
        let active: Vec<usize> = self.active_nodes().collect();
        for client in &mut self.clients {
            client.learn_nodes(&active);
        }
    }
}

/// The membership change that corresponds to an operator's edits.
fn asked_for(edits: &[MemberEdit]) -> MembershipChange {
    let role = |edit: &MemberEdit| match edit {
        MemberEdit::Add(member) => (member.id.expect("the operator assigns the ID"), MemberRole::Learner),
        MemberEdit::Promote(id) => (*id, MemberRole::Voter),
        MemberEdit::Demote(id) => (*id, MemberRole::Learner),
        MemberEdit::Remove(id) => (*id, MemberRole::Removed),
        MemberEdit::Update { .. } => unreachable!("simulated nodes have no addresses to change"),
    };
    MembershipChange { roles: edits.iter().map(role).collect(), context: None }
}

/// Adds the memberships that result from repairs. A voter that lost its log votes again as soon as
/// it is repaired, and repairs may complete in any order.
fn add_repaired(memberships: &mut Vec<Membership>) {
    let mut next = 0;
    while next < memberships.len() {
        let membership = memberships[next].clone();
        for repair in membership.repairs() {
            let left = membership.left();
            let repaired = left.with_repair_done(repair.node).expect("it is under repair").left();
            if !memberships.contains(&repaired) {
                memberships.push(repaired);
            }
        }
        next += 1;
    }
}
