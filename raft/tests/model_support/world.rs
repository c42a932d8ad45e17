//! A group of machines, the messages in transit, the remaining bounds, and the rules that must
//! always hold.

use super::machine::{Input, Machine, Mail};
use raftkv_raft::{Body, Entry, Message, NodeId, Role};
use std::collections::BTreeMap;

/// The membership change of a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Change {
    /// Node 3 becomes a voter.
    Add,
    /// The voter with the highest number is removed.
    RemoveLast,
}

/// How disks behave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskBehaviour {
    /// Reports writes truthfully. With `at_once`, no write is ever pending.
    Honest { at_once: bool },
    /// Reports a write before it is finished.
    Lies,
    /// Loses the vote in a crash.
    ForgetsVotes,
}

/// Bounds of an exploration, and the group that it starts with.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    /// Voters at the beginning, of three nodes.
    pub(crate) voters: u64,
    /// Whether node 3 begins as a learner.
    pub(crate) has_learner: bool,
    /// How many nodes use the shortcuts for reads and commits. The others have not applied the new format yet.
    pub(crate) shortcuts: u64,
    /// Whether lease reads are enabled. The reads of the model still ask for a read index.
    pub(crate) lease_reads: bool,
    /// Election timeouts, of all nodes together. Bounds the terms.
    pub(crate) timeouts: u8,
    /// Heartbeats of leaders, except those that an answer triggers.
    pub(crate) heartbeats: u8,
    pub(crate) proposals: u8,
    pub(crate) crashes: u8,
    pub(crate) reads: u8,
    pub(crate) transfers: u8,
    /// Lost disks.
    pub(crate) losses: u8,
    /// Messages in transit on one link, in any order. One more, and the oldest is lost.
    pub(crate) link: usize,
    /// Messages that arrive twice.
    pub(crate) duplicates: u8,
    pub(crate) change: Option<Change>,
    pub(crate) disk: DiskBehaviour,
}

/// One state of the whole group. Machines and messages are numbers in the explorer's tables.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct World {
    pub(crate) machines: [u32; 3],
    /// Messages in transit: (sender, receiver, message), by link, oldest first. One that is never
    /// delivered is lost.
    pub(crate) mail: Vec<(u8, u8, u32)>,
    pub(crate) timeouts: u8,
    pub(crate) heartbeats: u8,
    pub(crate) proposals: u8,
    pub(crate) crashes: u8,
    pub(crate) reads: u8,
    pub(crate) transfers: u8,
    /// Lost disks.
    pub(crate) losses: u8,
    pub(crate) duplicates: u8,
    pub(crate) changed: bool,
    pub(crate) history: History,
}

impl World {
    /// Sends a message. An equal one in transit is not added again, because that would be a
    /// duplicate.
    pub(crate) fn send(&mut self, message: (u8, u8, u32), link: usize) {
        let (from, to, _) = message;
        if self.mail.contains(&message) {
            return;
        }
        let end = self.mail.partition_point(|(sender, receiver, _)| (*sender, *receiver) <= (from, to));
        self.mail.insert(end, message);
        let begin = self.mail.partition_point(|(sender, receiver, _)| (*sender, *receiver) < (from, to));
        if end + 1 - begin > link {
            self.mail.remove(begin);
        }
    }
}

/// Facts that must hold for ever once they have occurred.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(crate) struct History {
    /// The leader of each term.
    leaders: BTreeMap<u64, u8>,
    /// Each node's vote in each term, by its own messages.
    votes: BTreeMap<(u8, u64), u8>,
    /// The entry that was first applied at each index, on any node.
    committed: Vec<Entry>,
    /// How many entries had been applied when each pending read began.
    reads: BTreeMap<u64, usize>,
}

/// Events that an exploration must have covered to show anything.
pub(crate) type Seen = BTreeMap<&'static str, u64>;

impl History {
    pub(crate) fn begin_read(&mut self, token: u8) {
        self.reads.insert(token.into(), self.committed.len());
    }

    /// Records the results of one step of `machine`. Returns the rule that it breaks, if any.
    pub(crate) fn take_in(
        &mut self,
        before: &Machine,
        machine: &Machine,
        sent: &[(NodeId, Mail)],
        seen: &mut Seen,
    ) -> Result<(), String> {
        let (was, status) = (before.status(), machine.status());
        let (log_before, log) = (before.log(), machine.log());
        let id = status.id;
        let own = u8::try_from(id.0).unwrap();
        for (to, message) in sent {
            if let Mail::Message(message @ Message { body: Body::VoteReply { granted: true }, .. }) = message {
                let candidate = u8::try_from(to.0).unwrap();
                let known = *self.votes.entry((own, message.term.0)).or_insert(candidate);
                if known != candidate {
                    return Err(format!("node {id} voted for {known} and for {candidate} in term {}", message.term));
                }
            }
        }
        if status.role == Role::Leader && (was.role != Role::Leader || was.term != status.term) {
            *seen.entry("elected").or_default() += 1;
            let known = *self.leaders.entry(status.term.0).or_insert(own);
            if known != own {
                return Err(format!("two leaders in term {}: {known} and {id}", status.term));
            }
            let complete = log.iter().copied().take(self.committed.len()).eq(&self.committed);
            // Entries committed in this leader's own term or later were committed after its
            // election.
            let earlier = self.committed.iter().all(|entry| entry.term < status.term);
            if earlier && !complete {
                return Err(format!("leader {id} of term {} lacks a committed entry", status.term));
            }
        }
        if !log.starts_with(&log_before) {
            *seen.entry("an entry replaced").or_default() += 1;
            if was.role == Role::Leader && status.role == Role::Leader && was.term == status.term {
                return Err(format!("leader {id} of term {} replaced an entry of its own log", status.term));
            }
        }
        for entry in &machine.applied {
            let place = usize::try_from(entry.index.0 - 1).unwrap();
            match self.committed.get(place) {
                Some(known) if known != entry => {
                    return Err(format!("node {id} applies another entry {} than was applied before", entry.index));
                }
                Some(_) => {}
                None if place == self.committed.len() => {
                    *seen.entry("committed").or_default() += 1;
                    self.committed.push(entry.clone());
                }
                None => return Err(format!("node {id} applies entry {} after a gap", entry.index)),
            }
        }
        for read in &machine.reads {
            let applied = self.reads.remove(&read.token).ok_or_else(|| format!("node {id} completes a read twice"))?;
            if read.index.0 < applied as u64 {
                return Err(format!("node {id} reads at {}, but {applied} was applied before the read", read.index));
            }
            let reader = if status.role == Role::Leader { "a leader reads" } else { "a follower reads" };
            *seen.entry(reader).or_default() += 1;
        }
        if status.repair.is_some() && !log.is_empty() {
            *seen.entry("a node under repair follows").or_default() += 1;
        }
        let changed = was.membership != status.membership && !status.membership.is_joint();
        if changed && status.membership == status.membership_committed {
            *seen.entry("membership changed").or_default() += 1;
        }
        Ok(())
    }
}

/// Rules for every state, whatever the path to it.
pub(crate) fn check(machines: [&Machine; 3], history: &History, seen: &mut Seen) -> Result<(), String> {
    let logs = machines.map(Machine::log);
    for (one, log) in logs.iter().enumerate() {
        for (other, theirs) in logs.iter().enumerate().skip(one + 1) {
            let shared = log.iter().zip(theirs).rposition(|(left, right)| left.term == right.term);
            if let Some(last) = shared.filter(|last| log[..=*last] != theirs[..=*last]) {
                return Err(format!(
                    "logs of nodes {} and {} agree at {} and differ before",
                    one + 1,
                    other + 1,
                    last + 1
                ));
            }
        }
    }
    let leads = |machine: &&Machine| machine.status().role == Role::Leader;
    if machines.iter().filter(|machine| leads(machine)).count() > 1 {
        *seen.entry("two leaders, of different terms").or_default() += 1;
    }
    for leader in machines.into_iter().filter(leads).map(Machine::status).filter(|it| it.term.0 == 1) {
        // In a later term, a follower may know more from an earlier leader.
        if machines.map(Machine::status).iter().any(|it| it.term.0 == 1 && it.commit > leader.commit) {
            *seen.entry("a follower commits first").or_default() += 1;
        }
    }
    // Committed entries are on the disks of a quorum of the members that decide.
    let newest = machines.iter().max_by_key(|machine| machine.status().commit).expect("three machines");
    let membership = newest.status().membership_committed;
    let holds = |id: NodeId| {
        let disk = machines[usize::try_from(id.0 - 1).unwrap()].durable();
        // A lost disk may have been a part of the quorum.
        disk.repair.is_some() || history.committed.iter().all(|entry| disk.term(entry.index) == Some(entry.term))
    };
    if !membership.is_joint()
        && !membership.is_empty()
        && !history.committed.is_empty()
        && !membership.has_quorum(holds)
    {
        return Err(format!("{} committed entries are not on the disks of a quorum", history.committed.len()));
    }
    for machine in machines {
        let status = machine.status();
        if status.membership != status.membership_committed && status.membership_committed.is_joint() {
            // The final membership follows the joint one, and no other may be pending.
            if status.membership.is_joint() {
                return Err(format!("node {} has two memberships under way", status.id));
            }
        }
    }
    Ok(())
}

/// Returns the events that a machine may have by itself, within the remaining bounds.
pub(crate) fn inputs(world: &World, machine: &Machine, bounds: &Bounds) -> Vec<Input> {
    let mut inputs = Vec::new();
    let status = machine.status();
    let leads = status.role == Role::Leader;
    if world.timeouts > 0 {
        inputs.push(Input::Timeout);
    }
    if world.heartbeats > 0 && leads {
        inputs.push(Input::Heartbeat);
    }
    if world.proposals > 0 && leads {
        inputs.push(Input::Propose);
    }
    if let Some(change) = bounds.change.filter(|_| !world.changed && leads) {
        inputs.push(Input::Change(change));
    }
    if world.reads > 0 && status.leader.is_some() {
        inputs.push(Input::Read(world.reads));
    }
    if world.transfers > 0 && leads {
        inputs.push(Input::Transfer);
    }
    if world.losses > 0 && status.term.0 > 0 {
        inputs.push(Input::LoseDisk);
    }
    if machine.writes_under_way() > 0 {
        inputs.push(Input::Written);
    }
    if world.crashes > 0 {
        inputs.extend((0..=machine.writes_under_way()).map(Input::Crash));
    }
    inputs
}
