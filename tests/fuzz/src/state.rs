//! A small state machine in memory, to which the checks apply what they have parsed.

use bytes::Bytes;
use raft::{Entry, EntryKind, Membership, NodeId, Term};
use storage::format::STATE_FORMAT;
use storage::payload::{BatchEncoder, Command, LeaseBinding, LeaseLimits, Put};
use storage::state::{Bootstrap, MemoryEngine, Outcome, StateMachine};

/// The cluster time in the prepared state.
pub(crate) const TIME_MS: u64 = 1_800_000_000_000;

pub(crate) struct State {
    pub(crate) machine: StateMachine<MemoryEngine>,
    engine: MemoryEngine,
}

impl State {
    /// Returns a state in the newest format, with the keys `a` and `b`, lease 1 and a session.
    pub(crate) fn new() -> State {
        let engine = MemoryEngine::new();
        let bootstrap = Bootstrap { cluster: "fuzz".to_owned(), membership: Membership::new([NodeId(1)]) };
        let machine = StateMachine::open(engine.clone(), &bootstrap).expect("an empty engine can be set up");
        let mut state = State { machine, engine };
        let mut batch = BatchEncoder::new();
        for to in state.machine.format() + 1..=STATE_FORMAT {
            batch.push(&Command::RaiseFormat { to });
            state.apply(batch.take(None));
        }
        batch.push(&Command::GrantLease { id: 1, ttl_ms: 5000, limits: LeaseLimits { leases_max: 4, keys_max: 4 } });
        batch.push(&Command::OpenSession { ttl_ms: 5000, sessions_max: 4, answers_max: 4 });
        batch.push(&Command::Put(Put::new(b"a", b"1")));
        batch.push(&Command::Put(Put { lease: LeaseBinding::Lease(1), ..Put::new(b"b", b"2") }));
        state.apply(batch.take(Some(TIME_MS)));
        state
    }

    /// Applies a batch of commands. Returns `None` if the batch stops the state machine.
    pub(crate) fn apply(&mut self, payload: Bytes) -> Option<Vec<Outcome>> {
        let index = self.machine.applied().index.next();
        let mut applied = Vec::new();
        self.machine
            .apply_all(&[Entry { term: Term(1), index, kind: EntryKind::Command, payload }], &mut applied)
            .ok()?;
        applied.pop().map(|entry| entry.results)
    }

    /// Checks that a restarted node would read the same state from its rows.
    pub(crate) fn check_restart(&self) {
        let opened = StateMachine::open_existing(self.engine.fork()).expect("a state that was written can be opened");
        assert_eq!(opened.state_hash(), self.machine.state_hash());
        assert_eq!(opened.next_expiry_ms(), self.machine.next_expiry_ms());
    }
}
