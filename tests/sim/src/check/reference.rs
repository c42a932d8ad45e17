//! The reference log and state.
//!
//! The first node that applies an entry at an index defines the reference entry for that index,
//! because that node considered the entry committed. Every other node must apply the same entry at
//! that index (state machine safety, Raft Figure 3). The reference has its own state machine, which
//! applies one entry at a time, so that every node's state hash can be compared with the reference
//! after the node has applied a batch of any size.

use super::audit;
use super::renewals::Renewals;
use super::times::TrueTimes;
use crate::commands::{counter_of_command, counter_of_migration, counter_of_outcome};
use crate::counters::Counters;
use crate::environment::schedule::Time;
use crate::model::{Model, OWN_KEYS};
use crate::settings::{CLUSTER, LARGE_DELETE_KEYS_MAX};
use raft::{Entry, EntryKind, LogIndex, LogPosition, Membership, NodeId, Term};
use replica::maintenance::promotion::promotion_record;
use std::collections::BTreeSet;
use std::time::Duration;
use storage::format::STATE_FORMAT_SERVED;
use storage::payload::{BatchDecoder, Command, RecordChange};
use storage::state::{Access, AuditSettings, Bootstrap, MemoryEngine, Outcome, StateMachine, StateReader, Thresholds};
use xxhash_rust::xxh3::xxh3_64;

/// An entry of the reference log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Known {
    pub(crate) term: Term,
    payload: u64,
    state_hash: [u8; 16],
    /// The term of the first node that applied it. The entry was committed in this term or an
    /// earlier one.
    pub(crate) committed_by: Term,
}

/// The reference log and state machine, against which every node is checked.
pub(crate) struct Reference {
    known: Vec<Known>,
    machine: StateMachine<MemoryEngine>,
    pub(crate) model: Model,
    /// What the entries have done.
    pub(crate) counters: Counters,
    pub(crate) renewals: Renewals,
    pub(crate) times: TrueTimes,
    thresholds: Thresholds,
    /// The nodes that have been voters.
    voters_ever: BTreeSet<NodeId>,
    /// When the first entry with a time was applied, and the cluster time at that moment.
    time_origin: Option<(Time, u64)>,
}

/// How far the cluster time may be ahead: a batch is created before it is applied, and each forward
/// jump of a clock may add two seconds.
const TIME_SLACK: Duration = Duration::from_secs(180);

impl Reference {
    pub(crate) fn new(cluster: &str, membership: Membership, thresholds: Thresholds) -> Reference {
        let bootstrap = Bootstrap { cluster: cluster.to_owned(), membership };
        let mut machine = StateMachine::open(MemoryEngine::new(), &bootstrap).expect("a new state can be set up");
        machine.set_thresholds(thresholds);
        Reference {
            known: Vec::new(),
            machine,
            model: Model::new(thresholds),
            counters: Counters::default(),
            renewals: Renewals::default(),
            times: TrueTimes::default(),
            thresholds,
            voters_ever: BTreeSet::new(),
            time_origin: None,
        }
    }

    /// Checks the `entries` that a node in `term` has applied, and its resulting state hash.
    pub(crate) fn applied(&mut self, now: Time, node: usize, term: Term, entries: &[Entry], state_hash: [u8; 16]) {
        for entry in entries {
            let payload = digest(entry);
            if let Some(known) = self.at(entry.index) {
                assert!(
                    (known.term, known.payload) == (entry.term, payload),
                    "state machine safety: node {} applies entry {} of term {}, where an entry of term {} was applied before",
                    node + 1,
                    entry.index,
                    entry.term,
                    known.term
                );
                continue;
            }
            assert_eq!(
                entry.index.0,
                self.known.len() as u64 + 1,
                "node {}: entries are applied without a gap",
                node + 1
            );
            self.check_format(entry);
            let mut outcomes = Vec::new();
            let access = self.machine.access().clone();
            let auditing = AuditSettings::of(self.machine.membership()).unwrap_or_default();
            self.machine
                .apply_all(std::slice::from_ref(entry), &mut outcomes)
                .unwrap_or_else(|error| panic!("committed entry {} cannot be applied: {error}", entry.index));
            let expected = self.model.apply(entry);
            let found: Vec<_> = outcomes.into_iter().flat_map(|applied| applied.results).collect();
            assert!(
                found == expected,
                "entry {} resulted in {found:?}, but the model expects {expected:?}",
                entry.index
            );
            assert_eq!(self.machine.revision(), self.model.revision(), "revisions after entry {}", entry.index);
            self.voters_ever.extend(self.machine.membership().voters());
            self.follow_commands(entry, &found);
            audit::check_entry(&self.reader(), &auditing, entry, &mut self.counters);
            self.check_restrictions(entry);
            self.check_usage(entry);
            self.renewals.applied(entry);
            self.times.applied(now, entry, self.machine.revision());
            self.check_time(now);
            self.check_deleted_users(&access, entry);
            let state_hash = self.machine.state_hash();
            self.known.push(Known { term: entry.term, payload, state_hash, committed_by: term });
        }
        if let Some(last) = entries.last() {
            self.check_state(node, last.position(), state_hash);
        }
    }

    /// The first entry with commands raises the format far enough to serve, and sets the cluster time. A repair may
    /// change the membership earlier.
    fn check_format(&self, entry: &Entry) {
        if entry.kind != EntryKind::Command || self.model.format() >= STATE_FORMAT_SERVED {
            return;
        }
        let batch = || BatchDecoder::new(&entry.payload);
        let commands: Vec<_> = batch().flatten().map(|item| item.command).collect();
        assert!(
            commands.iter().all(|command| matches!(command, Command::RaiseFormat { .. } | Command::ChangeAccess(_)))
                && commands.contains(&Command::RaiseFormat { to: STATE_FORMAT_SERVED })
                && batch().time_ms().is_some(),
            "entry {} precedes the raise of the format: {commands:?}",
            entry.index
        );
    }

    /// Counts the paths that an entry's commands have taken, and checks the completed promotions.
    fn follow_commands(&mut self, entry: &Entry, outcomes: &[Outcome]) {
        // An entry without commands has no outcomes.
        for (position, (outcome, item)) in outcomes.iter().zip(BatchDecoder::new(&entry.payload).flatten()).enumerate()
        {
            let names = [counter_of_command(&item.command), counter_of_outcome(outcome)];
            names.into_iter().flatten().for_each(|name| self.counters.count(name));
            match (&item.command, outcome) {
                (Command::Migrate(command), Outcome::Migrated) => {
                    counter_of_migration(command).into_iter().for_each(|name| self.counters.count(name));
                }
                (Command::DeleteRange { range, limits, previous }, Outcome::Deleted { count, .. }) => {
                    let may_be_large =
                        position + 1 == outcomes.len() && !previous && limits.keys_max == LARGE_DELETE_KEYS_MAX;
                    if may_be_large && *count > self.thresholds.overlay_keys_max.into() {
                        self.counters.count("delete: large, without the overlay");
                    }
                    self.check_promotion(range.start.strip_prefix(OWN_KEYS).unwrap_or_default(), entry);
                }
                (Command::ChangeRecord(RecordChange { name, value: None, .. }), Outcome::RecordChanged) => {
                    self.check_promotion(name.as_bytes(), entry);
                }
                (Command::RaiseFormat { to: 9 }, _) if !self.model.records().is_empty() => {
                    self.counters.count("upgrade: records left the keys");
                }
                (Command::DeleteUser { credentials, .. }, Outcome::AccessChanged { .. }) => {
                    self.counters.add("access: a token ended with its user", credentials.token_keys.len() as u64);
                }
                (Command::Expire { leases_max, .. }, Outcome::Expired { leases, sessions, deleted }) => {
                    self.counters.add("lease: an expiry reached its limit", (*leases == u64::from(*leases_max)).into());
                    self.counters.add("lease: expired", *leases);
                    self.counters.add("lease: a key deleted with its lease", *deleted);
                    self.counters.add("session: expired", *sessions);
                }
                (Command::OpenSession { sessions_max, .. }, Outcome::SessionOpened { .. }) => {
                    let is_reserved = self.model.owned()[1] > u64::from(*sessions_max);
                    self.counters.add("session: opened from the reserve", is_reserved.into());
                }
                (_, Outcome::Transaction { outcome, .. }) if !outcome.succeeded => {
                    self.counters.count("transaction: compares failed");
                }
                (_, _) => {}
            }
        }
    }

    /// The request for a promotion is deleted only after the learner was promoted or removed.
    fn check_promotion(&mut self, deleted: &[u8], entry: &Entry) {
        let Some(id) = learner_named_by(deleted) else { return };
        assert!(
            self.voters_ever.contains(&id) || !self.membership().contains(id),
            "entry {} drops the promotion of learner {id}",
            entry.index
        );
        self.counters.count("promotion: a request was completed");
    }

    pub(crate) fn reader(&self) -> StateReader<MemoryEngine> {
        self.machine.reader()
    }

    fn check_restrictions(&self, entry: &Entry) {
        assert_eq!(**self.machine.settings(), self.model.settings, "the settings differ after entry {}", entry.index);
        let records = self.reader().records("").expect("a state in memory can be read");
        assert_eq!(records, self.model.records(), "the records differ after entry {}", entry.index);
        let (found, expected) = (self.machine.reader().restrictions(), &self.model.restrictions);
        let migration = found.migration.as_ref().map(|it| (it.phase, it.steps, &it.next_key, found.cut_over.stage));
        let expected_migration = expected.migration.as_ref().map(|it| (it.phase, it.steps, &it.next_key, it.stage));
        assert_eq!(
            (
                &found.alarms,
                &**self.machine.access().revocations(),
                &*found.notes,
                migration,
                self.machine.next_expiry_ms()
            ),
            (&expected.alarms, &expected.revocations, &expected.notes, expected_migration, self.model.next_expiry_ms()),
            "the state differs from the model after entry {}",
            entry.index
        );
    }

    fn check_usage(&self, entry: &Entry) {
        self.reader().with_usage(|usage| {
            assert_eq!(
                [usage.leases.total(), usage.sessions.total()],
                self.model.owned(),
                "owners after {}",
                entry.index
            );
            for (prefix, size) in self.model.sizes() {
                assert_eq!(
                    usage.prefixes.size(&prefix),
                    Some(size),
                    "the size of {prefix:?} after entry {}",
                    entry.index
                );
            }
        });
    }

    /// A user never disappears without the revocation of its certificates.
    fn check_deleted_users(&self, before: &Access, entry: &Entry) {
        let deleted = before.users().filter(|(name, _)| self.machine.access().user(name).is_none());
        let revocations = &self.model.restrictions.revocations;
        for (name, _) in deleted.filter(|_| before.is_on()) {
            let subject = format!("deleted/{name}");
            assert!(
                revocations.contains_key(subject.as_bytes()) || revocations.len() == self.thresholds.revocations_max,
                "entry {} deletes user {name}, whose certificates are not revoked",
                entry.index
            );
        }
    }

    /// The cluster time never runs faster than real time, whatever wall clocks show, so leases and
    /// sessions live as long as promised.
    fn check_time(&mut self, now: Time) {
        let time_ms = self.machine.time_ms();
        if time_ms == 0 {
            return;
        }
        let (origin, origin_ms) = *self.time_origin.get_or_insert((now, time_ms));
        let passed = now.since(origin);
        let bound = passed + passed / 10 + TIME_SLACK;
        let counted = Duration::from_millis(time_ms - origin_ms);
        assert!(counted <= bound, "the cluster time advanced by {counted:?} in {passed:?}");
    }

    /// Checks a node's state hash after `position`.
    pub(crate) fn check_state(&self, node: usize, position: LogPosition, state_hash: [u8; 16]) {
        if position.index == LogIndex::ZERO {
            return;
        }
        let known = self.at(position.index).unwrap_or_else(|| {
            panic!("node {} has a state after entry {position}, but no node has applied that entry", node + 1)
        });
        assert_eq!(known.term, position.term, "node {}: the term of applied entry {}", node + 1, position.index);
        assert!(
            known.state_hash == state_hash,
            "state hashes differ: node {} has {state_hash:02x?} after entry {position}, the reference has {:02x?}",
            node + 1,
            known.state_hash
        );
    }

    /// The reference entry at `index`.
    pub(crate) fn at(&self, index: LogIndex) -> Option<Known> {
        let offset = usize::try_from(index.0).expect("few entries").checked_sub(1)?;
        self.known.get(offset).copied()
    }

    pub(crate) fn has(&self, entry: &Entry) -> bool {
        self.at(entry.index).is_some_and(|known| (known.term, known.payload) == (entry.term, digest(entry)))
    }

    /// The membership after the last applied entry.
    pub(crate) fn membership(&self) -> &Membership {
        self.machine.membership()
    }

    /// The last entry that any node has applied.
    pub(crate) fn last(&self) -> LogIndex {
        LogIndex(self.known.len() as u64)
    }
}

fn digest(entry: &Entry) -> u64 {
    xxh3_64(&entry.payload) ^ entry.kind as u64
}

/// Returns the learner whose promotion this record requests.
fn learner_named_by(name: &[u8]) -> Option<NodeId> {
    let id = str::from_utf8(name).ok()?.rsplit_once('/')?.1.parse().ok()?;
    (promotion_record(CLUSTER, id).as_bytes() == name).then_some(NodeId(id))
}
