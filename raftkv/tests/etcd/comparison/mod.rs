//! Runs the same random operations on a real etcd and on raftkv, and compares every response: once
//! over raftkv's native protocol, and once through the etcd API of a follower.
//!
//! Both stores begin empty at revision 1. Every change must raise both revisions by the same
//! number, so revisions can be compared directly.
//!
//! These are compared: values, revisions (also in headers), versions, leases with their times,
//! counts, more-flags, errors by kind, and the events of watches. Some watches read the past, and
//! others stay open while operations run (`watching.rs`).
//!
//! These cannot be compared:
//!
//! - The order of key-value pairs with equal sort keys, because etcd's sort is not stable.
//! - Which error comes first if a transaction has two (`errors.rs`), or if an alarm refuses an invalid
//!   request.
//! - Deletes at the first revision of a watch, if the store was compacted at that revision. etcd
//!   before 3.5.18 misses them (etcd issue 19179), and raftkv does not.
//! - The leases of pairs that are read without their values: etcd 3.7 leaves them out.
//! - Previous values at that same revision. They are compacted, but raftkv still returns them while
//!   it has them in memory.
//!
//! Operations that the two stores treat differently by design are not generated: see
//! `operation.rs`.
//!
//! The tests use the etcd that `scripts/setup etcd` builds. A difference is printed with the seed,
//! the number of the operation and both responses. Use `ETCD_SEED` and `ETCD_OPERATIONS` to repeat
//! it:
//!
//! ```sh
//! ETCD_SEED=1 ETCD_OPERATIONS=100000 cargo test -p raftkv answers_as_etcd_does -- --ignored --nocapture --skip thousand
//! ```

#![expect(clippy::print_stderr, reason = "a test that cannot go on fails, and says what it met")]
#![allow(unreachable_pub, reason = "the modules of this test share what they have")]
#![allow(clippy::wildcard_enum_match_arm, reason = "an answer of a kind that was not asked for fails the test")]

mod answer;
mod errors;
mod etcd;
mod etcdctl;
mod operation;
mod raftkv;
mod range_streams;
mod restrictions;
mod watching;

use crate::common::Cluster;
use answer::{Answer, Coming, Done, Event, Found, Kind, Pair};
use bytes::Bytes;
use errors::possible_errors;
use etcd::Etcd;
use operation::{Generator, Operation, Read, Step, Transaction, Watch};
use raftkv::Raftkv;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use watching::OpenWatch;

const DEADLINE: Duration = Duration::from_secs(60);

fn from_environment(name: &str, otherwise: u64) -> u64 {
    let Ok(text) = std::env::var(name) else { return otherwise };
    text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn raftkv_answers_as_etcd_does() {
    compare(Way::Own, from_environment("ETCD_SEED", 1), from_environment("ETCD_OPERATIONS", 4_000)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn the_etcd_api_answers_as_etcd_does() {
    compare(Way::EtcdApi, from_environment("ETCD_SEED", 3), from_environment("ETCD_OPERATIONS", 4_000)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make test-long"]
async fn raftkv_answers_as_etcd_does_a_hundred_thousand_times() {
    for way in [Way::Own, Way::EtcdApi] {
        compare(way, from_environment("ETCD_SEED", 2), from_environment("ETCD_OPERATIONS", 100_000)).await;
    }
}

/// The API through which raftkv is accessed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    /// The native protocol.
    Own,
    /// The etcd API.
    EtcdApi,
}

/// A connection to raftkv through one of its APIs.
enum Ours {
    Own(Raftkv),
    EtcdApi(Etcd),
}

impl Ours {
    async fn connect(way: Way, cluster: &mut Cluster) -> Ours {
        if way == Way::EtcdApi {
            let follower = (cluster.agreed_leader().await + 1) % cluster.nodes.len();
            return Ours::EtcdApi(Etcd::connect_to_raftkv(cluster, &cluster.nodes[follower]).await);
        }
        Ours::Own(Raftkv::connect(cluster.nodes[0].client_address(), &cluster.credentials()).await)
    }

    async fn run(&self, operation: &Operation, newest: u64) -> Answer {
        match self {
            Ours::Own(raftkv) => raftkv.run(operation, newest).await,
            Ours::EtcdApi(api) => api.run(operation, newest).await,
        }
    }

    async fn open(&self, watch: &Watch) -> Coming {
        match self {
            Ours::Own(raftkv) => raftkv.open(watch).await,
            Ours::EtcdApi(api) => api.open(watch).await,
        }
    }
}

async fn compare(way: Way, seed: u64, operations: u64) {
    let folder = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(folder.path()).await;
    let mut cluster = Cluster::start(if way == Way::Own { 1 } else { 3 }).await;
    let raftkv = Ours::connect(way, &mut cluster).await;
    eprintln!("etcd {}, seed {seed}, {operations} operations", etcd.version().await);

    let mut generator = Generator::new(seed);
    let mut both = Both::new(etcd, raftkv, seed);
    let mut open: Vec<OpenWatch> = Vec::new();
    for number in 1..=operations {
        both.number = number;
        let operation = generator.draw(both.newest);
        match &operation {
            Operation::Open(watch) => match both.open(watch).await {
                Some(watch) => open.push(watch),
                None => generator.closed_one(),
            },
            Operation::Close(place) => {
                let mut watch = open.remove(*place);
                let settled = watch.settle(&mut both).await;
                both.count(if settled { "close" } else { "close: before its first revision" });
                generator.closed_one();
            }
            Operation::Compact(_) => {
                // etcd looks up previous values when it sends an event, and does not find them
                // after a compaction. So compare all events before compacting.
                for watch in &mut open {
                    watch.settle(&mut both).await;
                }
                both.run(&operation).await;
            }
            _ => {
                both.run(&operation).await;
            }
        }
    }
    for mut watch in open {
        watch.settle(&mut both).await;
    }
    cluster.assert_running();
    for (name, count) in &both.met {
        eprintln!("{count:>8}  {name}");
    }
    // Make sure that each kind of operation succeeded at least once. Otherwise the comparison would
    // prove nothing.
    let needed = [
        "put",
        "delete",
        "read",
        "transaction",
        "compact",
        "grant",
        "keep-alive",
        "revoke",
        "show",
        "leases",
        "watch",
        "open",
        "close",
    ];
    for needed in needed {
        assert!(both.met.contains_key(needed), "no {needed} succeeded: {:?}", both.met);
    }
}

/// The two stores, and what the test knows about their common state.
struct Both {
    etcd: Etcd,
    raftkv: Ours,
    seed: u64,
    number: u64,
    newest: u64,
    compacted: u64,
    leases: BTreeSet<u64>,
    met: BTreeMap<String, u64>,
}

impl Both {
    fn new(etcd: Etcd, raftkv: Ours, seed: u64) -> Both {
        let (leases, met) = (BTreeSet::new(), BTreeMap::new());
        Both { etcd, raftkv, seed, number: 0, newest: 1, compacted: 0, leases, met }
    }

    fn count(&mut self, what: &str) {
        *self.met.entry(what.to_owned()).or_default() += 1;
    }

    /// Runs an operation on both stores and compares the responses. Returns the revision
    /// afterwards.
    async fn run(&mut self, operation: &Operation) -> u64 {
        let newest = self.newest;
        let (mut theirs, mut ours) = tokio::join!(self.etcd.run(operation, newest), self.raftkv.run(operation, newest));
        self.count(&name(operation, &theirs));
        self.newest = newest_after(&theirs, newest);
        let two_errors = match (operation, &theirs, &ours) {
            (Operation::Transaction(transaction), Answer::Error(theirs), Answer::Error(ours)) if theirs != ours => {
                let possible = possible_errors(transaction, newest, self.compacted, &self.leases);
                possible.contains(theirs) && possible.contains(ours)
            }
            (_, Answer::Error(Kind::NoSpace | Kind::Corrupt), Answer::Error(Kind::Invalid | Kind::DuplicateKey)) => {
                true
            }
            _ => false,
        };
        if two_errors {
            self.count("transaction: two errors, and each says another first");
        }
        if let (Answer::Lease { remaining_seconds: theirs, .. }, Answer::Lease { remaining_seconds: ours, .. }) =
            (&mut theirs, &mut ours)
        {
            let apart = theirs.abs_diff(*ours);
            assert!(apart <= DEADLINE.as_secs(), "{operation:?}: {theirs} s left with etcd, {ours} s with raftkv");
            *ours = *theirs;
        }
        if let (Operation::Watch(watch), Answer::Events(events)) = (operation, &mut theirs) {
            self.etcd.add_missing_previous(watch, events).await;
        }
        for answer in [&mut theirs, &mut ours] {
            normalize(operation, answer, self.compacted);
        }
        let (number, seed) = (self.number, self.seed);
        assert!(
            theirs == ours || two_errors,
            "operation {number} of seed {seed} at revision {newest}:\n{operation:#?}\netcd:   {theirs:#?}\nraftkv: {ours:#?}"
        );
        if let (Answer::Error(_), false, Ours::EtcdApi(api)) = (&theirs, two_errors, &self.raftkv) {
            let refusals = [&self.etcd, api].map(|store| store.refusal.lock().unwrap().take());
            assert_eq!(refusals[0], refusals[1], "operation {number} of seed {seed}, {operation:#?}");
        }
        self.learn(operation, &theirs);
        self.newest
    }

    fn learn(&mut self, operation: &Operation, answer: &Answer) {
        match (operation, answer) {
            (Operation::Compact(revision), Answer::Compacted) => self.compacted = *revision,
            (Operation::Grant { id, .. }, Answer::Granted(_)) => {
                self.leases.insert(*id);
            }
            (Operation::Revoke(id), Answer::Revoked { .. }) => {
                self.leases.remove(id);
            }
            _ => {}
        }
    }

    /// Opens a watch on both stores. Returns `None` if both say that its first revision is
    /// compacted.
    async fn open(&mut self, watch: &Watch) -> Option<OpenWatch> {
        let (theirs, ours) = tokio::join!(self.etcd.open(watch), self.raftkv.open(watch));
        let is_past = watch.from <= self.newest;
        let mut open = OpenWatch::new(watch.clone(), theirs, ours, self.compacted);
        if is_past && !open.settle(self).await {
            self.count("open: Compacted");
            return None;
        }
        self.count("open");
        Some(open)
    }
}

fn name(operation: &Operation, answer: &Answer) -> String {
    let operation = match operation {
        Operation::Put(_) => "put",
        Operation::Delete(_) => "delete",
        Operation::Read(_) => "read",
        Operation::Transaction(_) => "transaction",
        Operation::Compact(_) => "compact",
        Operation::Grant { .. } => "grant",
        Operation::KeepAlive(_) => "keep-alive",
        Operation::Revoke(_) => "revoke",
        Operation::Show(_) => "show",
        Operation::Leases => "leases",
        Operation::Watch(_) => "watch",
        Operation::Open(_) => "open",
        Operation::Close(_) => "close",
    };
    if let Answer::Error(kind) = answer { format!("{operation}: {kind:?}") } else { operation.to_owned() }
}

fn newest_after(answer: &Answer, newest: u64) -> u64 {
    match answer {
        Answer::Done { revision, .. } | Answer::Revoked { revision } => *revision,
        _ => newest,
    }
}

/// Removes the parts that cannot be compared, as listed at the top of this file.
fn normalize(operation: &Operation, answer: &mut Answer, compacted: u64) {
    match (operation, answer) {
        (Operation::Watch(watch), Answer::Events(events)) => normalize_events(watch, events, compacted),
        (Operation::Read(read), Answer::Done { done: Done::Read(found), .. }) => normalize_read(read, found),
        (Operation::Transaction(transaction), Answer::Done { done: Done::Transaction { succeeded, steps }, .. }) => {
            normalize_steps(transaction, *succeeded, steps)
        }
        _ => {}
    }
}

/// Does the same for the events of a watch. `compacted` is the oldest readable revision when the
/// watch began.
fn normalize_events(watch: &Watch, events: &mut Vec<Event>, compacted: u64) {
    if watch.from == compacted {
        events.retain(|event| !event.deleted || event.pair.mod_revision != compacted);
        events.iter_mut().filter(|event| event.pair.mod_revision == compacted).for_each(|event| event.previous = None);
    }
}

fn normalize_steps(transaction: &Transaction, succeeded: bool, done: &mut [Done]) {
    let steps = if succeeded { &transaction.success } else { &transaction.failure };
    for (step, done) in steps.iter().zip(done) {
        match (step, done) {
            (Step::Read(read), Done::Read(found)) => normalize_read(read, found),
            (Step::Transaction(inner), Done::Transaction { succeeded, steps }) => {
                normalize_steps(inner, *succeeded, steps);
            }
            _ => {}
        }
    }
}

/// The value by which a key-value pair is sorted, if the response contains it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Number(u64),
    Value(Bytes),
}

fn rank(read: &Read, pair: &Pair) -> Option<Rank> {
    match read.sort_by {
        1 => Some(Rank::Number(pair.version)),
        2 => Some(Rank::Number(pair.create_revision)),
        3 => Some(Rank::Number(pair.mod_revision)),
        4 if !read.keys_only => Some(Rank::Value(pair.value.clone())),
        _ => None,
    }
}

/// Pairs with equal sort keys may come in any order. If a limit cuts through such a group, the
/// response may contain any of them. So this checks the order first. Then it reduces the pairs of
/// the last group to their sort key, and sorts all pairs for the comparison.
fn normalize_read(read: &Read, found: &mut Found) {
    if read.keys_only {
        found.pairs.iter_mut().for_each(|pair| pair.lease = 0);
    }
    if read.sort_by == 0 {
        return;
    }
    let ranks: Vec<Option<Rank>> = found.pairs.iter().map(|pair| rank(read, pair)).collect();
    let in_order = ranks.windows(2).all(|two| if read.descending { two[0] >= two[1] } else { two[0] <= two[1] });
    assert!(in_order, "not in the order of {read:?}: {found:?}");
    if found.more {
        let edge = ranks.last().cloned().flatten();
        for (pair, rank) in found.pairs.iter_mut().zip(ranks) {
            if rank == edge {
                let (version, value) = match rank {
                    Some(Rank::Number(number)) => (number, Bytes::new()),
                    Some(Rank::Value(value)) => (0, value),
                    None => (0, Bytes::new()),
                };
                *pair = Pair { key: Bytes::new(), value, create_revision: 0, mod_revision: 0, version, lease: 0 };
            }
        }
    }
    found.pairs.sort();
}
