//! The etcd cluster that is migrated: a random history, which grows on demand.

use crate::environment::random::Random;
use bytes::Bytes;
use protocol::proto::control::Pair;
use std::collections::BTreeMap;

/// The leases of etcd.
pub(super) const LEASES: [u64; 2] = [1001, 1002];

/// The changes of each revision, starting at revision 2. A deletion has the version zero.
pub(super) struct Etcd {
    revisions: Vec<Vec<Pair>>,
    keys: u64,
    random: Random,
}

impl Etcd {
    pub(super) fn new(keys: u64, random: Random) -> Etcd {
        Etcd { revisions: Vec::new(), keys, random }
    }

    /// The changes of the revisions from `first` to `last`.
    pub(super) fn changes(&mut self, first: u64, last: u64) -> Vec<Pair> {
        while (self.revisions.len() as u64) + 1 < last {
            self.write();
        }
        let all = self.revisions.iter().flatten();
        all.filter(|change| (first..=last).contains(&change.mod_revision)).cloned().collect()
    }

    /// The keys at a revision.
    pub(super) fn at(&mut self, revision: u64) -> BTreeMap<Bytes, Pair> {
        let mut pairs: BTreeMap<_, _> = self.changes(0, revision).into_iter().map(|it| (it.key.clone(), it)).collect();
        pairs.retain(|_, pair| pair.version != 0);
        pairs
    }

    /// Adds a revision. It has no changes if it concerns only keys that are not migrated.
    fn write(&mut self) {
        let revision = self.revisions.len() as u64 + 2;
        let existing = self.at(revision - 1);
        let mut changes = BTreeMap::new();
        for _ in 0..self.random.below(4) {
            let key = Bytes::from(format!("k{:02}", self.random.below(self.keys)));
            let old = existing.get(&key);
            let deletion = Pair { key: key.clone(), mod_revision: revision, ..Pair::default() };
            let put = Pair {
                value: format!("etcd-{revision}").into(),
                create_revision: old.map_or(revision, |old| old.create_revision),
                version: old.map_or(1, |old| old.version + 1),
                lease: if self.random.chance(200) { *self.random.pick(&LEASES) } else { 0 },
                ..deletion.clone()
            };
            changes.insert(key, if old.is_some() && self.random.chance(400) { deletion } else { put });
        }
        self.revisions.push(changes.into_values().collect());
    }
}
