//! The two stores of a cut-over: a model of etcd, and raftkv's real state machine.

use bytes::Bytes;
use protocol::proto::control::{Attempt, Claim, Copy, Lease, Migration, Pair, Replay, Step, request, step};
use raft::{Entry, EntryKind, Membership, NodeId, Term};
use replica::serving::requests::{RequestLimits, control_reply};
use std::collections::BTreeSet;
use storage::format::STATE_FORMAT;
use storage::payload::{BatchEncoder, Command, EncodedCommand, Put};
use storage::state::{Bootstrap, MemoryEngine, Outcome, StateMachine};

pub(super) const MEMBERS: usize = 3;
/// The lease of the program that holds a lock.
const LOCK: Lease = Lease { id: 7, ttl_ms: 3_000 };
const LIMITS: RequestLimits = RequestLimits {
    key_bytes_max: 16,
    value_bytes_max: 16,
    transaction_operations_max: 1,
    leases_max: 1,
    lease_keys_max: 1,
    sessions_max: 1,
    session_answers_max: 1,
};

/// An etcd in which each revision writes the same key.
#[derive(Debug)]
pub(super) struct Etcd {
    pub(super) revision: u64,
    pub(super) alarms: BTreeSet<u64>,
    pub(super) running: usize,
    /// The time until which the holder of the lock trusts its lease.
    pub(super) lock_until_ms: u64,
}

impl Etcd {
    pub(super) fn new() -> Etcd {
        Etcd { revision: 1, alarms: BTreeSet::new(), running: MEMBERS, lock_until_ms: 0 }
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.running * 2 > MEMBERS
    }

    pub(super) fn accepts_writes(&self) -> bool {
        self.has_quorum() && self.alarms.is_empty()
    }

    /// Lets the programs write and renew their lease. The fence does not prevent a renewal.
    pub(super) fn serve(&mut self, now_ms: u64) {
        self.revision += u64::from(self.accepts_writes());
        if self.has_quorum() {
            self.lock_until_ms = now_ms + LOCK.ttl_ms;
        }
    }
}

pub(super) struct Cluster {
    machine: StateMachine<MemoryEngine>,
    pub(super) now_ms: u64,
}

impl Cluster {
    /// Returns a cluster that has copied etcd's first revision and its lease.
    pub(super) fn new() -> Cluster {
        let bootstrap = Bootstrap { cluster: "model".to_owned(), membership: Membership::new([NodeId(1)]) };
        let mut cluster = Cluster { machine: StateMachine::open(MemoryEngine::new(), &bootstrap).unwrap(), now_ms: 1 };
        for to in cluster.machine.format() + 1..=STATE_FORMAT {
            cluster.apply(&EncodedCommand::of(&Command::RaiseFormat { to }, None));
        }
        cluster.control(&claim(0));
        for (number, kind) in (0..).zip([step::Kind::StartCopy(1), step::Kind::Copy(Copy::default())]) {
            cluster.control(&request::Kind::Step(Step { owner: 0, number, leases: vec![LOCK], kind: Some(kind) }));
        }
        cluster
    }

    fn apply(&mut self, command: &EncodedCommand) -> Outcome {
        let mut batch = BatchEncoder::new();
        batch.append_encoded(command);
        let index = self.machine.applied().index.next();
        let entry = Entry { term: Term(1), index, kind: EntryKind::Command, payload: batch.take(Some(self.now_ms)) };
        let mut applied = Vec::new();
        self.machine.apply_all(&[entry], &mut applied).unwrap();
        applied.remove(0).results.remove(0)
    }

    pub(super) fn control(&mut self, request: &request::Kind) {
        self.apply(&LIMITS.control(request).unwrap().unwrap());
    }

    pub(super) fn migration(&self) -> Migration {
        control_reply(&self.machine.reader(), true, 0).migration.unwrap()
    }

    pub(super) fn attempt(&self) -> Attempt {
        self.migration().attempt.unwrap()
    }

    pub(super) fn revision(&self) -> u64 {
        self.machine.revision()
    }

    /// Returns the step that replays etcd's revisions up to `through`.
    pub(super) fn replay(&self, owner: u64, through: u64) -> request::Kind {
        let change = |mod_revision| Pair {
            key: Bytes::from_static(b"key"),
            create_revision: 2,
            mod_revision,
            version: mod_revision - 1,
            ..Pair::default()
        };
        let kind =
            step::Kind::Replay(Replay { changes: (self.revision() + 1..=through).map(change).collect(), through });
        request::Kind::Step(Step { owner, number: self.migration().steps, leases: Vec::new(), kind: Some(kind) })
    }

    /// Lets time pass and a program write. Returns whether the write was accepted.
    pub(super) fn serve(&mut self) -> bool {
        self.now_ms += 1_000;
        self.apply(&EncodedCommand::of(&Command::Expire { leases_max: 1, sessions_max: 1, keys_max: 1 }, None));
        let outcome = self.apply(&EncodedCommand::of(&Command::Put(Put::new(b"new", b"")), None));
        matches!(outcome, Outcome::Put { .. })
    }

    /// Whether another program could take the lock here.
    pub(super) fn is_lock_free(&self) -> bool {
        self.machine.reader().lease(LOCK.id).unwrap().is_none()
    }
}

pub(super) fn claim(owner: u64) -> request::Kind {
    request::Kind::Claim(Claim { source: 1, owner })
}
