//! Verifies what the nodes sign, as an auditor would, and compares it with the reference state.

use crate::counters::Counters;
use crate::model::Model;
use crate::settings::CLUSTER;
use bytes::Bytes;
use proof::tree::Subtrees;
use proof::{Checkpoint, Election, Endorsement, Receipt, Trust, Vote};
use prost::Message;
use raft::{Entry, EntryKind, NodeId};
use std::collections::BTreeMap;
use storage::state::{AuditLog, AuditRecord, AuditSettings, MemoryEngine, StateReader};

type Log<'a> = AuditLog<'a, MemoryEngine>;

const INTACT: &str = "the reference state is intact";

/// The candidate of each signed vote that was sent, by term and public key.
#[derive(Default)]
pub(crate) struct Votes(BTreeMap<(u64, Bytes), u64>);

impl Votes {
    /// A correct node must never give an auditor the proof of a double vote.
    pub(crate) fn sent(&mut self, vote: &Vote, public_key: Bytes) {
        let first = *self.0.entry((vote.term, public_key)).or_insert(vote.candidate);
        assert_eq!(first, vote.candidate, "a key has signed votes for two candidates: {vote:?}");
    }
}

/// Checks an entry that the reference has just applied. `before` has the settings before that entry.
pub(super) fn check_entry(
    reader: &StateReader<MemoryEngine>,
    before: &AuditSettings,
    entry: &Entry,
    counters: &mut Counters,
) {
    let Some(log) = reader.audit_log().expect(INTACT) else { return };
    match AuditRecord::of(entry).expect("the entry was applied") {
        Some(AuditRecord::Checkpoint { size, text }) => {
            let checkpoint: Checkpoint = String::from_utf8_lossy(text).parse().expect("a checkpoint can be parsed");
            assert_eq!(
                checkpoint.tree(),
                (size, &log.root(size).expect(INTACT)),
                "entry {} has another tree",
                entry.index
            );
            let signers = checkpoint.verify(&trust(&log));
            assert!(signers.is_ok(), "the checkpoint in entry {} is invalid: {signers:?}", entry.index);
            counters.count("audit: a checkpoint was verified");
        }
        Some(AuditRecord::Endorsement { key_set, signatures }) => {
            let [previous, next] = [key_set - 1, key_set].map(|number| log.key_set(number).expect(INTACT));
            let endorsement = Endorsement::decode(signatures).expect("an endorsement can be decoded");
            let verified = previous.verify_next(CLUSTER, &next, &endorsement);
            assert!(verified.is_ok(), "the endorsement in entry {} is invalid: {verified:?}", entry.index);
            counters.count("audit: a key set was endorsed");
        }
        Some(_) => {}
        None if entry.kind == EntryKind::Command => {}
        None => {
            count_settings(reader, before, counters);
            let elections = log.elections_after(entry.term.0 - 1).expect(INTACT);
            if let Some(election) = elections.iter().find(|it| it.last_index + 1 == entry.index.0) {
                check_election(election, &trust(&log), counters);
            }
        }
    }
}

fn count_settings(reader: &StateReader<MemoryEngine>, before: &AuditSettings, counters: &mut Counters) {
    let Some(membership) = reader.changed_membership().expect(INTACT) else { return };
    let now = AuditSettings::of(&membership).unwrap_or_default();
    if now.is_on() != before.is_on() {
        counters.count(if now.is_on() { "audit: enabled" } else { "audit: disabled" });
    }
    let is_replaced = |id: NodeId| before.key_of(id).is_some_and(|old| now.key_of(id).is_some_and(|new| new != old));
    if membership.members().any(is_replaced) {
        counters.count("audit: a member's key was replaced");
    }
}

/// Each vote in a certificate names the leader's term and log. Votes may be missing, because a voter
/// without a key does not sign.
fn check_election(election: &Election, trust: &Trust, counters: &mut Counters) {
    let votes = election.votes();
    for vote in votes.iter().map(proof::SignedVote::vote) {
        let expected = (election.term, election.last_term, election.last_index, votes[0].vote().candidate);
        let found = (vote.term, vote.last_term, vote.last_index, vote.candidate);
        assert_eq!(found, expected, "the vote of node {} belongs to another election", vote.voter);
    }
    let tally = election.tally(trust);
    if tally.voters.len() >= tally.needed {
        counters.count("audit: an election was proven");
    }
}

/// A receipt must be valid, and attest the value that the key had at `revision`.
pub(crate) fn check_receipt(
    reader: &StateReader<MemoryEngine>,
    model: &Model,
    key: &[u8],
    revision: u64,
    receipt: &Receipt,
) {
    let log = reader.audit_log().expect(INTACT).expect("there is a receipt");
    let (attestation, _) = receipt.verify(&trust(&log)).unwrap_or_else(|error| panic!("an invalid receipt: {error}"));
    let expected = model.at(key, revision);
    let is_right = expected.is_some_and(|kv| {
        attestation.key == key && attestation.revision == kv.mod_revision && attestation.has_value(&kv.value)
    });
    assert!(is_right, "a receipt attests {attestation:?}, but at revision {revision} the key holds {expected:?}");
}

/// Trusts all key sets, because a set whose previous voters have lost their keys is never endorsed.
fn trust(log: &Log<'_>) -> Trust {
    let mut trust = Trust::new(CLUSTER, log.key_set(0).expect(INTACT));
    (1..log.key_sets()).for_each(|number| trust.extend_unchecked(log.key_set(number).expect(INTACT)));
    trust
}
