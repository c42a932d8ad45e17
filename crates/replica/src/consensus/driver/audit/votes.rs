//! Signed votes, and the certificate of an election (`docs/decisions/0017-audit.md`).
//!
//! A signature travels only with a message that the Raft core sends, and the core sends no such
//! message before the vote is durable. So a correct node never signs for two candidates in one
//! term.
//!
//! Signatures do not affect the election. An unsigned vote counts, so a lost signing key cannot
//! stop a cluster. If too few votes are signed, the auditor reports that the election's certificate
//! lacks a majority.

use crate::consensus::driver::{Driver, Host};
use bytes::Bytes;
use proof::{Certificate, SignedVote, Vote};
use prost::Message as _;
use raft::{Body, Changed, LogPosition, Message, NodeId, Role, Term};
use std::collections::BTreeMap;
use storage::state::AuditSettings;

#[derive(Debug, Default)]
pub(in crate::consensus::driver) struct Votes {
    /// The last log positions from the candidates' vote requests: for the vote that this node has
    /// granted, and for the newest request.
    requests: Vec<(Term, NodeId, LogPosition)>,
    /// While this node is a candidate: the signed votes for it, by voter.
    certificate: BTreeMap<NodeId, Bytes>,
}

impl<H: Host> Driver<H> {
    /// Records a peer's signed vote. Call this before handling the message that carries the vote.
    pub(crate) fn hear_vote(&mut self, from: NodeId, signed: &SignedVote) {
        let (status, Vote { term, candidate, voter, .. }) = (self.node.status(), signed.vote());
        let is_for_this_election = (*term, *candidate, *voter) == (status.term.0, status.id.0, from.0);
        if status.role == Role::Candidate && is_for_this_election && status.membership.is_voter(from) {
            self.certify(from, signed);
        }
    }

    /// Called before the core sees a message. The core may grant a vote immediately, or after a
    /// write.
    pub(in crate::consensus::driver) fn record_vote_request(&mut self, from: NodeId, message: &Message) {
        let Body::Vote { last, .. } = message.body else { return };
        let status = self.node.status();
        let mut requests = std::mem::take(&mut self.votes.requests).into_iter();
        let granted = requests.find(|(term, candidate, _)| *term == status.term && Some(*candidate) == status.vote);
        self.votes.requests = granted.into_iter().chain([(message.term, from, last)]).collect();
    }

    /// A new candidate signs its own vote.
    pub(in crate::consensus::driver) fn begin_certificate(&mut self, changed: Changed) {
        self.votes.certificate.clear();
        if changed.role != Role::Candidate {
            return;
        }
        let status = self.node.status();
        let term = self.node.log().term(status.log_last).expect("the core knows the term of its last entry");
        let (own, last) = (status.id, LogPosition { term, index: status.log_last });
        if let Some(signed) = self.sign(changed.term, own, last) {
            self.certify(own, &signed);
        }
    }

    /// Returns the signed vote to attach to a message. A candidate sends its own vote, so that
    /// other nodes have evidence if it also votes for another candidate.
    pub(in crate::consensus::driver) fn signed_vote_for(&mut self, to: NodeId, message: &Message) -> Option<Bytes> {
        if matches!(message.body, Body::Vote { .. }) {
            return self.votes.certificate.get(&self.node.status().id).cloned();
        }
        if !matches!(message.body, Body::VoteReply { granted: true }) {
            return None;
        }
        let (_, _, last) = self.votes.requests.iter().find(|(term, from, _)| (*term, *from) == (message.term, to))?;
        self.sign(message.term, to, *last).map(|signed| signed.encode())
    }

    fn sign(&mut self, term: Term, candidate: NodeId, last: LogPosition) -> Option<SignedVote> {
        let status = self.node.status();
        // A node without settings signs if it has a key, because it may not have received the entry
        // that enables auditing yet.
        if AuditSettings::of(status.membership).is_some_and(|settings| !settings.is_on()) {
            return None;
        }
        let raw_ids = |ids: &[NodeId]| ids.iter().map(|id| id.0).collect();
        self.host.sign_vote(Vote {
            cluster: String::new(),
            voters: raw_ids(status.membership.voters()),
            voters_outgoing: raw_ids(status.membership.voters_outgoing()),
            term: term.0,
            candidate: candidate.0,
            last_term: last.term.0,
            last_index: last.index.0,
            voter: status.id.0,
        })
    }

    fn certify(&mut self, voter: NodeId, signed: &SignedVote) {
        self.votes.certificate.insert(voter, signed.encode());
        if AuditSettings::of(self.node.status().membership).is_some_and(|settings| settings.is_on()) {
            let certificate = Certificate { votes: self.votes.certificate.values().cloned().collect() };
            self.node.set_certificate(certificate.encode_to_vec().into());
        }
    }
}
