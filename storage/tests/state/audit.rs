//! The Merkle tree of the log: its leaves, its records, and the proofs that it gives.

use super::support::{apply_in_runs, open};
use bytes::Bytes;
use proof::tree::{BLOCK_LEAVES, Subtrees, is_consistent, is_included};
use proof::{Attestation, Checkpoint, MemberKey};
use raft::{Entry, EntryKind, LogIndex, LogPosition, MemberRole, Membership, MembershipChange, NodeId, RepairId, Term};
use raftkv_storage::payload::{BatchEncoder, Command, Put};
use raftkv_storage::state::{AuditRecord, AuditSettings, MemoryEngine, NewStart, StateError, StateMachine};

/// A state machine, and the entries that it has applied one by one.
struct Log {
    engine: MemoryEngine,
    machine: StateMachine<MemoryEngine>,
    entries: Vec<Entry>,
    term: Term,
}

fn members(voters: &[u64], interval_ms: Option<u64>) -> Membership {
    let keys = (1..=4).map(|node| MemberKey { node, key: vec![node as u8].into() }).collect();
    let settings = AuditSettings { interval_ms, secret: "secret".into(), keys };
    Membership::new(voters.iter().copied().map(NodeId)).with_context(AuditSettings::context(b"", Some(settings)))
}

impl Log {
    fn new() -> Log {
        let engine = MemoryEngine::new();
        Log { machine: open(engine.clone()), engine, entries: Vec::new(), term: Term(1) }
    }

    fn audited() -> Log {
        let mut log = Log::new();
        log.add(EntryKind::Membership, members(&[1, 2, 3], Some(1000)).encode());
        log
    }

    fn add(&mut self, kind: EntryKind, payload: Bytes) -> LogIndex {
        let entry = Entry { term: self.term, index: self.machine.applied().index.next(), kind, payload };
        self.machine.apply_all(std::slice::from_ref(&entry), &mut Vec::new()).unwrap();
        self.entries.push(entry);
        self.machine.applied().index
    }

    fn command(&mut self, command: &Command<'_>) -> u64 {
        let mut batch = BatchEncoder::new();
        batch.push(command);
        self.add(EntryKind::Command, batch.take(None));
        self.machine.revision()
    }

    fn put(&mut self, key: &str, value: &str) -> u64 {
        self.command(&Command::Put(Put::new(key.as_bytes(), value.as_bytes())))
    }

    fn record(&mut self, record: AuditRecord<'_>) -> LogIndex {
        self.add(EntryKind::Command, record.encode())
    }

    /// Seals the tree, and keeps its checkpoint.
    fn checkpoint(&mut self) -> Checkpoint {
        self.record(AuditRecord::Seal);
        let reader = self.machine.reader();
        let log = reader.audit_log().unwrap().unwrap();
        let (size, root) = (log.sealed(), log.root(log.sealed()).unwrap());
        let checkpoint = Checkpoint { cluster: "test".to_owned(), size, root, signatures: Vec::new() };
        self.record(AuditRecord::Checkpoint { size, text: checkpoint.to_string().as_bytes() });
        checkpoint
    }

    /// Returns the statement that a receipt for the key proves.
    fn attest(&mut self, key: &str, revision: u64) -> Option<Attestation> {
        let (index, reader) =
            (self.record(AuditRecord::Attest { key: key.as_bytes(), revision }), self.machine.reader());
        let pending = reader.audit_log().unwrap().unwrap().attestation(index).unwrap()?;
        assert_eq!(reader.audit_log().unwrap().unwrap().receipt(&pending), Ok(None));
        self.put("later", "write");
        self.checkpoint();
        let receipt = reader.audit_log().unwrap().unwrap().receipt(&pending).unwrap().unwrap();
        assert!(is_included(&receipt.leaf, receipt.index, &receipt.path, receipt.checkpoint.tree()));
        Attestation::in_leaf(&receipt.leaf)
    }

    fn voters(&self) -> Vec<Vec<u64>> {
        let reader = self.machine.reader();
        let log = reader.audit_log().unwrap().unwrap();
        let voters = |number| log.key_set(number).unwrap().voters.iter().map(|voter| voter.node).collect();
        (0..log.key_sets()).map(voters).collect()
    }

    fn start_anew(&mut self, cluster: &str, membership: Membership) {
        let position = LogPosition { term: self.term.next(), index: self.machine.applied().index.next() };
        let start = NewStart { cluster: cluster.to_owned(), membership, position, margin: 100, compact: false };
        StateMachine::open_existing(self.engine.clone()).unwrap().start_anew(&start).unwrap();
        (self.machine, self.term) = (StateMachine::open_existing(self.engine.clone()).unwrap(), position.term.next());
    }
}

#[test]
fn nothing_is_kept_while_auditing_is_off() {
    let mut log = Log::new();
    let revision = log.put("color", "green");
    log.record(AuditRecord::Attest { key: b"color", revision });
    log.record(AuditRecord::Seal);
    assert!(log.machine.reader().audit_log().unwrap().is_none());

    let mut log = Log::audited();
    let before = log.checkpoint();
    log.add(EntryKind::Membership, members(&[1, 2, 3], None).encode());
    log.put("color", "green");
    assert_eq!(log.checkpoint(), before);
}

#[test]
fn every_checkpoint_continues_every_earlier_one() {
    let mut log = Log::audited();
    let mut checkpoints = Vec::new();
    for number in 0..35 {
        (0..number % 4).for_each(|_| _ = log.put("color", "green"));
        checkpoints.push(log.checkpoint());
    }
    let reader = log.machine.reader();
    let tree = reader.audit_log().unwrap().unwrap();
    assert_eq!((tree.signed(), tree.has_news()), (35 * BLOCK_LEAVES, false));
    for (place, new) in checkpoints.iter().enumerate() {
        for old in &checkpoints[..=place] {
            assert!(is_consistent(old.tree(), new.tree(), &tree.consistency_proof(old.size, new.size).unwrap()));
        }
    }
}

#[test]
fn another_value_or_another_secret_gives_another_root() {
    let root = |secret: &'static str, value| {
        let mut log = Log::new();
        let settings = AuditSettings { interval_ms: Some(1), secret: secret.into(), keys: Vec::new() };
        let membership = Membership::new([NodeId(1)]).with_context(AuditSettings::context(b"", Some(settings)));
        log.add(EntryKind::Membership, membership.encode());
        log.put("color", value);
        log.checkpoint().root
    };
    assert_eq!(root("one", "green"), root("one", "green"));
    assert_ne!(root("one", "green"), root("one", "red"));
    assert_ne!(root("one", "green"), root("other", "green"));
}

#[test]
fn an_attestation_says_what_the_state_held() {
    let mut log = Log::audited();
    let (green, red, other) = (log.put("color", "green"), log.put("color", "red"), log.put("other", ""));
    let is = |revision, value: &str| Some(Attestation::new("color".into(), revision, value.as_bytes()));
    assert_eq!(log.attest("color", green), is(green, "green"));
    assert_eq!(log.attest("color", other), is(red, "red"));
    assert_eq!(
        [log.attest("color", green - 1), log.attest("color", u64::MAX), log.attest("none", red)],
        [None, None, None]
    );
    log.command(&Command::Compact { revision: other });
    assert_eq!([log.attest("color", green), log.attest("color", red)], [None, is(red, "red")]);
}

#[test]
fn an_older_or_unsealed_checkpoint_is_not_kept() {
    let mut log = Log::audited();
    let (old, new) = (log.checkpoint(), log.checkpoint());
    for size in [old.size, new.size + BLOCK_LEAVES] {
        log.record(AuditRecord::Checkpoint { size, text: old.to_string().as_bytes() });
    }
    assert_eq!(log.machine.reader().audit_log().unwrap().unwrap().checkpoint(), Ok(Some(new)));
}

#[test]
fn key_sets_follow_the_voters_but_no_joint_membership_and_no_repair() {
    let mut log = Log::audited();
    let before = log.checkpoint();
    let change = |roles| MembershipChange { roles, context: None };
    let learning = log.machine.membership().changed(&change(vec![(NodeId(4), MemberRole::Learner)])).unwrap();
    let joint =
        learning.changed(&change(vec![(NodeId(4), MemberRole::Voter), (NodeId(1), MemberRole::Removed)])).unwrap();
    log.add(EntryKind::Membership, learning.encode());
    log.add(EntryKind::Membership, joint.encode());
    assert_eq!(log.voters(), [[1, 2, 3]]);
    log.add(EntryKind::Membership, joint.left().encode());
    log.add(EntryKind::Membership, joint.left().with_repair(NodeId(3), RepairId(1)).unwrap().left().encode());
    assert_eq!(log.voters(), [[1, 2, 3], [2, 3, 4]]);
    let (after, reader) = (log.checkpoint(), log.machine.reader());
    let tree = reader.audit_log().unwrap().unwrap();
    assert_eq!([before.size, after.size].map(|size| tree.key_set_at(size)), [0, 1].map(|number| tree.key_set(number)));
}

#[test]
fn the_last_64_elections_are_kept() {
    let mut log = Log::audited();
    for _ in 0..70 {
        log.term = log.term.next();
        log.add(EntryKind::Noop, log.term.to_string().into());
    }
    let reader = log.machine.reader();
    let tree = reader.audit_log().unwrap().unwrap();
    let terms = |after| tree.elections_after(after).unwrap().iter().map(|it| it.term).collect::<Vec<_>>();
    assert_eq!((terms(0), terms(69)), ((8..=71).collect(), vec![70, 71]));
    let last = tree.elections_after(70).unwrap().remove(0);
    assert_eq!((last.last_term, last.last_index, &last.certificate[..]), (70, 70, &b"71"[..]));
}

#[test]
fn rows_do_not_depend_on_runs_or_restarts() {
    let mut log = Log::new();
    log.put("before", "auditing");
    for voters in [[1, 2, 3], [2, 3, 4], [2, 3, 4]] {
        log.put("while", "off");
        log.add(EntryKind::Membership, members(&voters, Some(1000)).encode());
        let revision = log.put("color", "green");
        log.put("color", "red");
        assert!(log.attest("color", revision).is_some());
        log.term = log.term.next();
        log.add(EntryKind::Noop, "votes".into());
        log.record(AuditRecord::Endorsement { key_set: 1, signatures: b"signatures" });
        log.add(EntryKind::Membership, members(&voters, None).encode());
    }
    let expected = log.machine.reader().content_hash();
    for run in [2, 3, 5, usize::MAX] {
        let engine = MemoryEngine::new();
        for entries in log.entries.chunks(run) {
            apply_in_runs(&mut open(engine.clone()), entries, &[run]);
        }
        assert_eq!(open(engine).reader().content_hash(), expected, "runs of {run}");
    }
}

#[test]
fn a_recovery_continues_the_tree_and_a_restore_begins_another() {
    let mut log = Log::audited();
    let before = log.checkpoint();
    log.start_anew("test", members(&[2], Some(1000)));
    log.add(EntryKind::Noop, Bytes::new());
    assert_eq!((log.voters(), log.checkpoint().size), (vec![vec![1, 2, 3], vec![2]], 2 * before.size));
    log.record(AuditRecord::Endorsement { key_set: 1, signatures: b"of the old cluster" });

    log.start_anew("restored", Membership::new([NodeId(1)]));
    assert!(log.machine.reader().audit_log().unwrap().is_none());
    log.add(EntryKind::Membership, members(&[1], Some(1000)).encode());
    log.add(EntryKind::Membership, members(&[1, 2], Some(1000)).encode());
    let reader = log.machine.reader();
    let tree = reader.audit_log().unwrap().unwrap();
    assert_eq!((tree.checkpoint(), tree.endorsement(1), tree.elections_after(0)), (Ok(None), Ok(None), Ok(Vec::new())));
    assert_eq!((log.voters(), log.checkpoint().size), (vec![vec![1], vec![1, 2]], before.size));
}

#[test]
fn an_unknown_record_stops_the_node() {
    let mut log = Log::audited();
    let payload = Bytes::from_static(&[128, 99, 0, 0, 0, 0, 0, 0, 0, 0]);
    let entry = Entry { term: log.term, index: LogIndex(2), kind: EntryKind::Command, payload };
    assert!(matches!(log.machine.apply_all(&[entry], &mut Vec::new()), Err(StateError::UnknownFeature { .. })));
}
