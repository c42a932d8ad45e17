//! Reads all changes of a snapshot before anything is written.
//!
//! A migration finds out by trial which revisions it cannot replay, and then copies the keys again. With
//! a file, the last such revision is known in advance, so that the keys are copied only once.

use super::Input;
use crate::commands::Failure;
use backup::EtcdChange;
use protocol::formats::printable;
use protocol::kv::{LEASE_TTL_MAX, LEASE_TTL_MIN};
use protocol::settings::Setting;
use std::collections::{BTreeMap, HashSet};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_128;

/// The maximum [`size`] of a revision with several changes, which is applied in memory as a whole.
pub(super) const REVISION_BYTES_MAX: usize = 16 << 20;
/// About the memory that a change needs in addition to its key and its value.
const CHANGE_BYTES: usize = 256;
/// Bounds the memory for the keys that no cluster can hold. Later changes may still replace them.
const UNFIT_KEYS_MAX: usize = 100_000;

/// What a snapshot contains.
#[derive(Default)]
pub(super) struct Survey {
    /// The revision at which the keys are copied. All later revisions are replayed.
    pub(super) first: u64,
    /// Why `first` is later than etcd's last compaction.
    pub(super) obstacle: Option<String>,
    pub(super) latest: u64,
    /// The time to live of each lease.
    pub(super) leases: BTreeMap<u64, Duration>,
    /// The number of leases with a negative ID. None of them has a key.
    pub(super) negative_leases: u64,
    key_bytes_max: u64,
    value_bytes_max: u64,
}

/// The changes of one revision that have been read so far.
#[derive(Default)]
struct Revision {
    number: u64,
    bytes: usize,
    /// The hashes of the keys, for as long as the revision is small enough to be replayed.
    keys: HashSet<u128>,
}

impl Survey {
    pub(super) fn of(input: &Input) -> Result<Survey, Failure> {
        let first = input.snapshot.compacted().max(1);
        let mut survey = Survey { first, latest: first, ..Survey::default() };
        survey.read_changes(input)?;
        for lease in input.checked(input.snapshot.leases())? {
            let ttl = Duration::from_secs(lease.ttl_seconds.try_into().unwrap_or(0));
            match u64::try_from(lease.id) {
                Ok(id @ 1..) => drop(survey.leases.insert(id, ttl.clamp(LEASE_TTL_MIN, LEASE_TTL_MAX))),
                Ok(0) | Err(_) => survey.negative_leases += 1,
            }
        }
        if Setting::LeasesMax.check(survey.leases.len().max(1) as u64).is_err() {
            return Err(input.unfit("it has more leases than a cluster can hold", "revoke some leases"));
        }
        Ok(survey)
    }

    /// Returns the limits that a cluster needs. They leave room for growth if the defaults are too low.
    pub(super) fn limits(&self) -> [(Setting, u64); 3] {
        let needed = [
            (Setting::KeyBytesMax, self.key_bytes_max),
            (Setting::ValueBytesMax, self.value_bytes_max),
            (Setting::LeasesMax, self.leases.len() as u64),
        ];
        needed.map(|(setting, found)| {
            let raised = if setting.check(2 * found).is_ok() { 2 * found } else { found };
            (setting, if found > setting.default_value() { raised } else { setting.default_value() })
        })
    }

    fn read_changes(&mut self, input: &Input) -> Result<(), Failure> {
        let bar = input.progress("examining");
        let mut changes = input.checked(input.snapshot.changes())?;
        let mut revision = Revision::default();
        // For the hash of each key whose latest value is unfit, the description of the problem.
        let mut unfit: BTreeMap<u128, String> = BTreeMap::new();
        while let Some((change, _)) = input.checked(changes.read())? {
            bar.set_position(changes.position());
            self.latest = self.latest.max(change.mod_revision);
            let hash = xxh3_128(&change.key);
            if let Some(problem) = unfit.remove(&hash) {
                self.start_at(change.mod_revision, || format!("before it, {problem}"));
            }
            if let Some(problem) = revision.add(&change, hash) {
                self.start_at(change.mod_revision, || problem.to_owned());
            }
            if let Some(problem) = problem_of(&change) {
                unfit.insert(hash, format!("the key {} {problem}", printable(&change.key, 100)));
            } else if change.version != 0 {
                self.key_bytes_max = self.key_bytes_max.max(change.key.len() as u64);
                self.value_bytes_max = self.value_bytes_max.max(change.value.len() as u64);
            }
            if unfit.len() > UNFIT_KEYS_MAX {
                break;
            }
        }
        let remedy = "delete such keys in that etcd, compact it";
        unfit.values().min().map_or(Ok(()), |problem| Err(input.unfit(problem, remedy)))
    }

    fn start_at(&mut self, revision: u64, cause: impl FnOnce() -> String) {
        if revision > self.first {
            self.first = revision;
            self.obstacle = Some(cause());
        }
    }
}

impl Revision {
    /// Adds the next change of the snapshot. Returns the reason if its revision cannot be replayed.
    fn add(&mut self, change: &EtcdChange, key_hash: u128) -> Option<&'static str> {
        if change.mod_revision != self.number {
            *self = Revision { number: change.mod_revision, ..Revision::default() };
        }
        self.bytes += size(change);
        if self.bytes > REVISION_BYTES_MAX && !self.keys.is_empty() {
            return Some("that revision changes too many keys to be replayed");
        }
        (!self.keys.insert(key_hash)).then_some("that revision changes a key twice")
    }
}

/// Estimates the memory that applying a change needs.
pub(super) fn size(change: &EtcdChange) -> usize {
    CHANGE_BYTES + change.key.len() + change.value.len()
}

/// Describes why no cluster can hold the result of a change.
fn problem_of(change: &EtcdChange) -> Option<&'static str> {
    let exceeds =
        |setting: Setting, bytes: usize| bytes as u64 > setting.default_value() && setting.check(bytes as u64).is_err();
    if change.version == 0 {
        None
    } else if exceeds(Setting::KeyBytesMax, change.key.len()) {
        Some("is longer than any cluster.key_bytes_max allows")
    } else if exceeds(Setting::ValueBytesMax, change.value.len()) {
        Some("has a longer value than any cluster.value_bytes_max allows")
    } else {
        (change.lease < 0).then_some("has a negative lease ID, which raftkv does not support")
    }
}
