//! The commands of formats 6 and 7: the migration from etcd, alarms, and revocations.

use super::support::{NO_LIMITS, apply_in_runs, batch_entry, in_session, open, plain};
use raft::Entry;
use raftkv_storage::payload::{
    Alarm, AlarmKind, Command, CopiedLeases, CopiedPair, CutOverStep, EncodedCommand, KeyRange, LeaseLimits,
    MigrationCommand, MigrationStep, Operation, Put, RangeRead, Transaction,
};
use raftkv_storage::state::{
    ChangePosition, Interest, MemoryEngine, MigrationPhase, Outcome, PartBounds, ReadError, ScanOptions, StateMachine,
};

const OWNER: u64 = 77;
const LEASE: u64 = 9;
const EXPIRE: Command<'static> = Command::Expire { leases_max: 10, sessions_max: 10, keys_max: 10 };

/// A state machine that remembers its log.
struct Logged {
    engine: MemoryEngine,
    machine: StateMachine<MemoryEngine>,
    log: Vec<Entry>,
    outcomes: Vec<Outcome>,
    time_ms: u64,
}

impl Logged {
    fn new() -> Logged {
        let engine = MemoryEngine::new();
        Logged { machine: open(engine.clone()), engine, log: Vec::new(), outcomes: Vec::new(), time_ms: 1 }
    }

    /// Returns a state that is copying the keys of this revision.
    fn copying(revision: u64) -> Logged {
        let mut state = Logged::new();
        assert!(state.migrate(MigrationCommand::Claim { source: 1, owner: OWNER }));
        assert!(state.step(MigrationStep::StartCopy { revision }));
        state
    }

    fn apply(&mut self, command: EncodedCommand) -> Outcome {
        self.log.push(batch_entry(self.log.len() as u64 + 1, Some(self.time_ms), &[command]));
        let outcome =
            apply_in_runs(&mut self.machine, &self.log[self.log.len() - 1..], &[1]).remove(0).results.remove(0);
        self.outcomes.push(outcome.clone());
        outcome
    }

    fn migrate(&mut self, command: MigrationCommand<'_>) -> bool {
        self.control(Command::Migrate(command))
    }

    fn control(&mut self, command: Command<'_>) -> bool {
        matches!(self.apply(plain(command)), Outcome::Migrated | Outcome::AlarmSet | Outcome::CertificatesRevoked)
    }

    fn step(&mut self, step: MigrationStep<'_>) -> bool {
        let number = self.machine.reader().restrictions().migration.as_ref().unwrap().steps;
        self.migrate(MigrationCommand::Step { owner: OWNER, number, step })
    }

    fn copy(&mut self, end: Option<&str>, pairs: &[CopiedPair<'_>]) -> bool {
        self.step(MigrationStep::Copy { end: end.map(str::as_bytes), pairs: pairs.to_vec(), leases: leases() })
    }

    /// Returns the revision afterwards.
    fn replay(&mut self, changes: &[CopiedPair<'_>], through: u64) -> u64 {
        assert!(self.step(MigrationStep::Replay { changes: changes.to_vec(), through, leases: leases() }));
        self.machine.revision()
    }

    fn cut_over(&mut self, attempt: u64, step: CutOverStep) -> bool {
        self.migrate(MigrationCommand::CutOver { attempt, step })
    }

    fn is_refused(&mut self, command: Command<'_>) -> bool {
        matches!(self.apply(plain(command)), Outcome::Restricted(_))
    }

    #[track_caller]
    fn assert_holds(&self, expected: &[CopiedPair<'_>]) {
        let reader = self.machine.reader();
        let stored: Vec<_> = reader.scan(ScanOptions::default()).unwrap().map(Result::unwrap).collect();
        let stored = stored.iter().map(|kv| CopiedPair {
            key: &kv.key,
            value: &kv.value,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            lease: kv.lease,
        });
        assert_eq!(stored.collect::<Vec<_>>(), expected);
        assert_eq!(reader.count(KeyRange::ALL, None).unwrap(), expected.len() as u64);
    }

    fn restart(&mut self) {
        self.machine.flush(true).unwrap();
        self.machine = open(self.engine.clone());
    }

    /// Checks that another node reaches the same state, however it groups the entries.
    #[track_caller]
    fn assert_is_deterministic(&self) {
        for runs in [&[usize::MAX][..], &[2], &[3, 5]] {
            let mut other = open(MemoryEngine::new());
            let outcomes = apply_in_runs(&mut other, &self.log, runs).into_iter().flat_map(|applied| applied.results);
            assert_eq!(outcomes.collect::<Vec<_>>(), self.outcomes);
            assert_eq!(other.state_hash(), self.machine.state_hash());
            assert_eq!(other.reader().content_hash(), self.machine.reader().content_hash());
            assert_eq!(other.reader().restrictions(), self.machine.reader().restrictions());
        }
    }
}

fn leases() -> CopiedLeases {
    CopiedLeases { leases: vec![(LEASE, 5_000)], keys_max: 2 }
}

fn pair(key: &str, create_revision: u64, mod_revision: u64, version: u64) -> CopiedPair<'_> {
    CopiedPair { key: key.as_bytes(), value: key.as_bytes(), create_revision, mod_revision, version, lease: 0 }
}

fn leased(pair: CopiedPair<'_>) -> CopiedPair<'_> {
    CopiedPair { lease: LEASE, ..pair }
}

fn deletion(key: &str, revision: u64) -> CopiedPair<'_> {
    CopiedPair { value: b"", ..pair(key, 0, revision, 0) }
}

fn put() -> Command<'static> {
    Command::Put(Put::new(b"new", b""))
}

fn delete() -> Command<'static> {
    Command::DeleteRange { range: KeyRange { start: b"x", end: None }, limits: NO_LIMITS, previous: false }
}

#[test]
fn copied_and_replayed_keys_keep_their_metadata_across_restarts() {
    let mut state = Logged::copying(100);
    assert!(state.copy(Some("b"), &[pair("a", 50, 90, 7)]));
    state.restart();
    assert!(state.copy(None, &[leased(pair("b", 3, 3, 1)), pair("c", 100, 100, 1)]));
    assert_eq!(state.replay(&[pair("a", 50, 101, 8), deletion("c", 101), pair("d", 105, 105, 1)], 110), 110);
    state.restart();
    assert!(state.is_refused(put()) && state.is_refused(delete()));
    assert!(state.step(MigrationStep::Finish));
    state.assert_holds(&[pair("a", 50, 101, 8), leased(pair("b", 3, 3, 1)), pair("d", 105, 105, 1)]);
    assert_eq!(state.apply(plain(put())), Outcome::Put { revision: 111, previous: None });

    let (reader, bounds) = (state.machine.reader(), PartBounds { bytes: 1 << 20, revision_bytes: 1 << 20 });
    let changes =
        |from| reader.recent_changes(ChangePosition::start_of(from), 111, bounds, &mut |_, _| Interest::WithPrevious);
    assert_eq!(changes(100), Err(ReadError::Compacted { requested: 100, compacted: 101 }), "its events are unknown");
    let changes = changes(101).unwrap().changes;
    assert_eq!(changes.iter().map(|change| change.revision).collect::<Vec<_>>(), [101, 101, 105, 111]);
    assert_eq!(changes[0].previous.as_ref().unwrap().version, 7);
    assert_eq!(reader.get(b"c", Some(100)).unwrap().unwrap().version, 1);
    assert_eq!(reader.get(b"a", Some(99)), Err(ReadError::Compacted { requested: 99, compacted: 100 }));
    state.assert_is_deterministic();
}

#[test]
fn a_replay_stops_before_a_revision_that_does_not_fit() {
    let twice = [deletion("a", 12), pair("a", 12, 12, 1)];
    let overfull = ["x", "y", "z"].map(|key| leased(pair(key, 12, 12, 1)));
    for wrong in [&[pair("a", 5, 12, 9)][..], &[pair("x", 12, 12, 2)], &[deletion("x", 12)], &twice, &overfull] {
        let mut state = Logged::copying(10);
        assert!(state.copy(None, &[pair("a", 5, 5, 1)]));
        let changes = [&[pair("a", 5, 11, 2), pair("b", 12, 12, 1)], wrong, &[pair("c", 13, 13, 1)]].concat();
        assert_eq!(state.replay(&changes, 13), 11, "{wrong:?}");
        state.assert_holds(&[pair("a", 5, 11, 2)]);
        state.assert_is_deterministic();
    }
}

#[test]
fn a_second_copy_replaces_everything_and_removes_many_keys_in_steps() {
    let keys: Vec<String> = (0..10_500).map(|number| format!("old/{number:05}")).collect();
    let mut first: Vec<_> = keys.iter().map(|key| pair(key, 2, 2, 1)).collect();
    first.extend([leased(pair("p", 3, 3, 1)), pair("q", 4, 4, 1), pair("r", 5, 5, 1)]);
    let mut state = Logged::copying(10);
    assert!(state.copy(None, &first));
    assert_eq!(state.replay(&[pair("q", 4, 11, 2)], 11), 11);
    // This fills the cache of counts.
    assert_eq!(state.machine.reader().count(KeyRange::ALL, None).unwrap(), 10_503);

    let mut scan = state.machine.reader().scan(ScanOptions::default()).unwrap();

    assert!(state.step(MigrationStep::StartCopy { revision: 20 }));
    let second = [pair("p", 3, 15, 2), leased(pair("q", 4, 16, 3)), pair("r", 5, 5, 1)];
    assert!(state.copy(None, &second));
    assert_eq!(state.machine.reader().restrictions().migration.as_ref().unwrap().next_key, "old/10000");
    assert!(state.copy(None, &second) && state.step(MigrationStep::Finish));
    state.assert_holds(&second);
    assert!(matches!(scan.find(Result::is_err), Some(Err(ReadError::Compacted { .. }))), "an older scan must fail");
    assert_eq!(state.machine.reader().lease_with_keys(LEASE, 100).unwrap().unwrap().keys.unwrap(), ["q"]);
    let read = Operation::Range(RangeRead { revision: Some(20), ..RangeRead::all_of(KeyRange::ALL) });
    let transaction = Transaction { compares: Vec::new(), success: vec![read], failure: Vec::new() };
    state.apply(plain(Command::Transaction { transaction, limits: NO_LIMITS }));
    state.assert_is_deterministic();
}

#[test]
fn steps_that_are_repeated_foreign_or_invalid_change_nothing() {
    let mut state = Logged::copying(10);
    let copy = |pairs: &[CopiedPair<'static>]| MigrationStep::Copy {
        end: Some(b"m"),
        pairs: pairs.to_vec(),
        leases: leases(),
    };
    let valid = copy(&[pair("a", 2, 2, 1)]);
    for (owner, number) in [(OWNER, 0), (OWNER, 2), (OWNER + 1, 1)] {
        assert!(!state.migrate(MigrationCommand::Step { owner, number, step: valid.clone() }));
    }
    for step in [
        copy(&[pair("b", 2, 2, 1), pair("a", 2, 2, 1)]),
        copy(&[pair("m", 2, 2, 1)]),
        copy(&[pair("a", 2, 11, 2)]),
        copy(&[deletion("a", 2)]),
        copy(&["a", "b", "c"].map(|key| leased(pair(key, 2, 2, 1)))),
        MigrationStep::StartCopy { revision: 10 },
        MigrationStep::Replay { changes: Vec::new(), through: 11, leases: leases() },
        MigrationStep::Finish,
    ] {
        assert!(!state.step(step.clone()), "{step:?}");
    }
    assert!(!state.migrate(MigrationCommand::Claim { source: 2, owner: OWNER + 1 }));
    state.assert_holds(&[]);
    assert_eq!(state.machine.reader().lease(LEASE).unwrap(), None);
    assert!(state.step(valid) && state.copy(None, &[]) && state.step(MigrationStep::Finish));
    assert!(!state.migrate(MigrationCommand::Claim { source: 1, owner: OWNER + 1 }), "the state has a key");
    assert_eq!(state.machine.reader().restrictions().phase(), Some(MigrationPhase::Finished));
    state.assert_is_deterministic();
}

#[test]
fn leases_expire_only_a_full_time_to_live_after_the_migration() {
    let mut state = Logged::copying(10);
    assert!(state.copy(None, &[leased(pair("a", 2, 2, 1))]));
    assert!(state.step(MigrationStep::UpdateLeases { leases: CopiedLeases::default(), removed: vec![LEASE] }));
    state.time_ms = 60_000;
    state.apply(plain(EXPIRE));
    assert_eq!((state.machine.revision(), state.machine.next_expiry_ms()), (10, None));
    assert!(state.step(MigrationStep::Finish));
    assert_eq!(state.machine.next_expiry_ms(), Some(65_000));
    state.time_ms = 65_000;
    state.apply(plain(EXPIRE));
    state.assert_holds(&[]);
}

#[test]
fn a_copy_advances_with_the_changes_of_the_keys_that_it_has() {
    let mut state = Logged::copying(10);
    assert!(state.copy(Some("m"), &[pair("a", 5, 5, 1), leased(pair("b", 6, 6, 1))]));
    let advance = |changes: &[CopiedPair<'static>]| MigrationStep::ReplayInCopy {
        changes: changes.to_vec(),
        through: 20,
        leases: leases(),
    };
    assert!(!state.step(advance(&[pair("m", 12, 12, 1)])), "this key comes with a later page");
    assert!(state.step(advance(&[pair("a", 5, 12, 2), deletion("b", 15), pair("c", 15, 15, 1)])));
    state.restart();
    assert!(state.copy(None, &[leased(pair("x", 3, 19, 4))]));
    state.assert_holds(&[pair("a", 5, 12, 2), pair("c", 15, 15, 1), leased(pair("x", 3, 19, 4))]);
    assert_eq!(state.machine.reader().get(b"x", Some(19)), Err(ReadError::Compacted { requested: 19, compacted: 20 }));
    assert!(!state.step(advance(&[])), "the copy is complete");
    state.assert_is_deterministic();
}

#[test]
fn a_watch_can_start_at_the_copied_revision_once_its_changes_are_copied() {
    let mut state = Logged::copying(10);
    assert!(state.copy(None, &[pair("a", 5, 10, 2), pair("b", 6, 6, 1)]));
    let listing = |changes: &[CopiedPair<'static>]| MigrationStep::CopyChanges { changes: changes.to_vec() };
    for wrong in [deletion("a", 10), pair("a", 5, 10, 3), pair("b", 6, 6, 1), pair("c", 10, 10, 1)] {
        assert!(!state.step(listing(&[wrong])), "{wrong:?}");
    }
    assert!(state.step(listing(&[deletion("z", 10), pair("a", 5, 10, 2)])));
    assert!(!state.step(listing(&[])), "the changes are listed only once");
    state.replay(&[pair("a", 5, 11, 3)], 11);
    state.restart();
    let (reader, bounds) = (state.machine.reader(), PartBounds { bytes: 1 << 20, revision_bytes: 1 << 20 });
    let changes =
        |from| reader.recent_changes(ChangePosition::start_of(from), 11, bounds, &mut |_, _| Interest::WithPrevious);
    let found = changes(10).unwrap().changes;
    let found = found.iter().map(|it| (&it.key[..], it.value.as_ref().map(|kv| kv.version), it.previous.is_some()));
    assert_eq!(found.collect::<Vec<_>>(), [(&b"z"[..], None, false), (b"a", Some(2), false), (b"a", Some(3), true)]);
    assert_eq!(changes(9), Err(ReadError::Compacted { requested: 9, compacted: 10 }));
    state.assert_is_deterministic();
}

#[test]
fn watches_get_all_changes_of_a_copied_revision_that_was_partly_replayed() {
    let mut state = Logged::copying(10);
    assert!(state.copy(Some("m"), &[pair("a", 5, 5, 1)]));
    let (reader, bounds) = (state.machine.reader(), PartBounds { bytes: 1 << 20, revision_bytes: 1 << 20 });
    let gather = |revision| reader.gather_changes(revision, revision, bounds, &mut |_, _| Interest::Change);
    // This call makes the state machine record its changes.
    assert!(gather(10).is_err());
    let changes = [pair("a", 5, 11, 2), pair("x", 11, 11, 1)];
    assert!(state.step(MigrationStep::ReplayInCopy { changes: changes[..1].to_vec(), through: 11, leases: leases() }));
    assert!(state.copy(None, &changes[1..]));
    assert!(state.step(MigrationStep::CopyChanges { changes: changes.to_vec() }));
    assert_eq!(gather(11).unwrap().changes.iter().map(|change| &change.key[..]).collect::<Vec<_>>(), [b"a", b"x"]);
}

#[test]
fn a_cut_over_and_its_notes_survive_restarts_and_hold_only_the_copied_leases() {
    let mut state = Logged::copying(10);
    assert!(!state.cut_over(1, CutOverStep::Begin { owner: OWNER }), "the copy is incomplete");
    assert!(state.copy(None, &[leased(pair("a", 2, 2, 1))]));
    assert!(state.migrate(MigrationCommand::ChangeNotes(vec![(b"kept", b"1"), (b"removed", b"2")])));
    assert!(state.migrate(MigrationCommand::ChangeNotes(vec![(b"removed", b"")])));
    assert!(!state.migrate(MigrationCommand::ChangeNotes(vec![(b"large", &vec![0; 4 << 20])])));
    assert!(state.cut_over(1, CutOverStep::Begin { owner: OWNER }));
    state.restart();
    assert!(!state.cut_over(1, CutOverStep::Open { accepts_loss: false }) && !state.step(MigrationStep::Finish));
    assert!(!state.cut_over(1, CutOverStep::Seal { revision: 11 }));
    assert!(state.cut_over(1, CutOverStep::Seal { revision: 10 }));
    state.restart();
    assert!(!state.step(MigrationStep::StartCopy { revision: 20 }), "a sealed state does not change");
    assert!(state.cut_over(1, CutOverStep::Open { accepts_loss: false }));
    assert!(!state.migrate(MigrationCommand::ChangeNotes(Vec::new())));
    state.restart();
    assert_eq!(state.machine.reader().restrictions().notes.keys().collect::<Vec<_>>(), [b"kept"]);

    state.apply(plain(Command::KeepLeaseAlive { id: LEASE }));
    state.apply(plain(Command::GrantLease {
        id: 1,
        ttl_ms: 1_000,
        limits: LeaseLimits { leases_max: 9, keys_max: 9 },
    }));
    state.time_ms = 60_000;
    assert_eq!(state.apply(plain(EXPIRE)), Outcome::Expired { leases: 1, sessions: 0, deleted: 0 });
    assert_eq!(state.machine.next_expiry_ms(), None);
    assert!(state.cut_over(1, CutOverStep::ReleaseLeases));
    assert_eq!(state.machine.next_expiry_ms(), Some(65_000));
    assert!(state.cut_over(1, CutOverStep::HoldLeases));
    assert_eq!(state.machine.next_expiry_ms(), None);
    state.assert_is_deterministic();
}

#[test]
fn alarms_refuse_what_they_refuse_in_etcd_until_they_are_disarmed() {
    let mut state = Logged::new();
    let grant = Command::GrantLease { id: LEASE, ttl_ms: 1_000, limits: LeaseLimits { leases_max: 9, keys_max: 9 } };
    state.apply(plain(grant.clone()));
    state.apply(plain(Command::OpenSession { ttl_ms: 600_000, sessions_max: 9, answers_max: 9 }));
    let acknowledged = state.apply(in_session(1, 1, 1, put()));
    let [no_space, corrupt] = [AlarmKind::NoSpace, AlarmKind::Corrupt].map(|kind| Alarm { member: 5, kind });

    assert!(state.control(Command::SetAlarm { alarm: no_space, is_active: true }));
    assert!(state.is_refused(put()) && state.is_refused(grant) && !state.is_refused(delete()));
    assert_eq!(state.apply(in_session(1, 1, 1, put())), acknowledged, "a retry gets its first response");
    assert!(matches!(state.apply(in_session(1, 2, 1, put())), Outcome::Restricted(_)));

    assert!(state.control(Command::SetAlarm { alarm: corrupt, is_active: true }));
    state.restart();
    state.time_ms = 10_000;
    assert!(state.is_refused(delete()) && state.is_refused(Command::RevokeLease { id: LEASE }));
    assert_eq!(state.apply(plain(EXPIRE)), Outcome::Expired { leases: 0, sessions: 0, deleted: 0 });

    assert!(
        state.control(Command::SetAlarm { alarm: no_space, is_active: false })
            && state.control(Command::SetAlarm { alarm: corrupt, is_active: false })
    );
    assert!(!state.control(Command::SetAlarm { alarm: corrupt, is_active: false }));
    assert_eq!(state.apply(in_session(1, 2, 1, put())), Outcome::Put { revision: 3, previous: None });
    assert_eq!(state.apply(plain(EXPIRE)), Outcome::Expired { leases: 1, sessions: 0, deleted: 0 });
    state.assert_is_deterministic();
}

#[test]
fn a_revocation_keeps_its_latest_time_across_a_restart() {
    let mut state = Logged::new();
    for (subject, time) in [("user/a", 7), ("key/b", 3), ("user/a", 5)] {
        assert!(state.control(Command::RevokeCertificates { subject: subject.as_bytes(), time }));
    }
    state.restart();
    let expected = [(b"key/b".to_vec(), 3), (b"user/a".to_vec(), 7)];
    assert_eq!(**state.machine.access().revocations(), expected.into());
    state.assert_is_deterministic();
}
