//! The candidate's side of elections (Raft §5.2), including the pre-vote that precedes an election
//! (thesis §9.6).
//!
//! A candidate sends its vote requests only when its new term and its vote for itself are durable,
//! and counts its own vote only then. Otherwise it could crash, restart in the older term with a
//! shorter log, and start an election in the same term again. Votes that were granted on the basis
//! of its earlier, longer log could then still arrive.

use crate::state::Core;
use crate::{Actions, Body, Membership, NodeId};
use alloc::vec::Vec;
use bytes::Bytes;

/// The state of an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tally {
    Won,
    Lost,
    Open,
}

/// A node that requests votes or pre-votes.
#[derive(Debug, Clone)]
pub(crate) struct Candidate {
    /// Whether this is the pre-vote phase.
    pub(crate) is_pre: bool,
    /// Whether the leader requested this election (thesis §3.10).
    transfer: bool,
    /// Whether the requests have been sent and the candidate's own vote has been counted.
    announced: bool,
    granted: Vec<NodeId>,
    refused: Vec<NodeId>,
    /// The payload of its first entry, if it wins.
    pub(crate) certificate: Bytes,
}

impl Candidate {
    /// Asks the other voters whether this node would win in the next term. The responses are not
    /// binding, so nothing has to be durable.
    pub(crate) fn pre_campaign(core: &mut Core, actions: &mut Actions) -> Candidate {
        core.postpone_election();
        let body = Body::PreVote { last: core.log.last() };
        core.send_to_voters(core.term().next(), &body, actions);
        let granted = Vec::from([core.id()]);
        Candidate {
            is_pre: true,
            transfer: false,
            announced: true,
            granted,
            refused: Vec::new(),
            certificate: Bytes::new(),
        }
    }

    /// Enters the next term and votes for itself; the rest happens in [`Candidate::announce`].
    pub(crate) fn campaign(core: &mut Core, transfer: bool, actions: &mut Actions) -> Candidate {
        core.enter_term(core.term().next(), actions);
        core.vote(core.id());
        core.postpone_election();
        Candidate {
            is_pre: false,
            transfer,
            announced: false,
            granted: Vec::new(),
            refused: Vec::new(),
            certificate: Bytes::new(),
        }
    }

    /// Asks for votes and counts its own, once its term and vote are durable.
    pub(crate) fn announce(&mut self, core: &Core, actions: &mut Actions) {
        if self.announced || !core.writes.hard_state_is_durable() {
            return;
        }
        self.announced = true;
        self.granted.push(core.id());
        let body = Body::Vote { last: core.log.last(), transfer: self.transfer };
        core.send_to_voters(core.term(), &body, actions);
    }

    /// Returns whether votes have been requested.
    pub(crate) fn is_announced(&self) -> bool {
        self.announced
    }

    /// Counts a response. Each voter counts once, and a grant takes precedence over a refusal.
    pub(crate) fn count(&mut self, from: NodeId, granted: bool) {
        let list = if granted { &mut self.granted } else { &mut self.refused };
        if !list.contains(&from) {
            list.push(from);
        }
    }

    pub(crate) fn tally(&self, membership: &Membership) -> Tally {
        if membership.has_quorum(|id| self.granted.contains(&id)) {
            return Tally::Won;
        }
        let possible = membership.has_quorum(|id| self.granted.contains(&id) || !self.refused.contains(&id));
        if possible { Tally::Open } else { Tally::Lost }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate() -> Candidate {
        let granted = Vec::from([NodeId(1)]);
        Candidate {
            is_pre: false,
            transfer: false,
            announced: true,
            granted,
            refused: Vec::new(),
            certificate: Bytes::new(),
        }
    }

    #[test]
    fn answers_count_once() {
        let membership = Membership::new((1..=5).map(NodeId));
        let mut candidate = candidate();
        for _ in 0..3 {
            candidate.count(NodeId(2), true);
            candidate.count(NodeId(3), false);
        }
        assert_eq!(candidate.tally(&membership), Tally::Open);
        candidate.count(NodeId(4), true);
        assert_eq!(candidate.tally(&membership), Tally::Won);
    }

    #[test]
    fn majority_of_refusals_loses() {
        let membership = Membership::new((1..=3).map(NodeId));
        let mut candidate = candidate();
        candidate.count(NodeId(2), false);
        assert_eq!(candidate.tally(&membership), Tally::Open);
        candidate.count(NodeId(3), false);
        assert_eq!(candidate.tally(&membership), Tally::Lost);
    }
}
