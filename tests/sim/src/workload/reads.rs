//! The clients' reads.

use super::{ClientRequest, Freshness, Workload};
use crate::environment::random::Random;
use protocol::Request;
use protocol::proto::client as wire;

impl Workload {
    pub(super) fn read(&mut self, random: &mut Random) -> ClientRequest {
        ClientRequest::Call(match (random.below(100), self.any_lease(random)) {
            (0..=24, _) => return self.scan(random),
            (25..=33, _) => return self.read_transaction(random),
            (34..=35, Some(id)) => Request::LeaseShow(wire::LeaseShowRequest { id, keys: random.chance(500) }),
            (36..=37, lease) => {
                let after = lease.filter(|_| random.chance(500)).unwrap_or(0);
                Request::LeaseList(wire::LeaseListRequest { after, limit: *random.pick(&[1, 2, 100]) })
            }
            (38, _) => Request::AccessShow(wire::AccessShowRequest { what: None }),
            (_, _) => {
                let Freshness { level, age_ms_max, revision_min } = self.draw_freshness(random);
                let key = self.key(random);
                let revision = self.old_revision(random);
                Request::Get(wire::GetRequest { key, revision, level: level.into(), age_ms_max, revision_min })
            }
        })
    }

    fn scan(&mut self, random: &mut Random) -> ClientRequest {
        let sort_by = *random.pick(&[
            wire::SortBy::Key,
            wire::SortBy::Key,
            wire::SortBy::Version,
            wire::SortBy::CreateRevision,
            wire::SortBy::ModRevision,
            wire::SortBy::Value,
        ]);
        let by_key = sort_by == wire::SortBy::Key;
        let count_only = random.chance(100);
        let Freshness { level, age_ms_max, revision_min } = self.draw_freshness(random);
        ClientRequest::Scan(wire::ScanRequest {
            range: Some(self.range(random)),
            limit: if random.chance(300) && !count_only { random.between(1, 5) } else { 0 },
            reverse: by_key && random.chance(300),
            descending: !by_key && random.chance(300),
            sort_by: sort_by.into(),
            keys_only: random.chance(100),
            count_only,
            count_total: !count_only && random.chance(200),
            revision: self.old_revision(random),
            level: level.into(),
            age_ms_max,
            revision_min,
            ..wire::ScanRequest::default()
        })
    }

    /// Occasionally returns an old revision that this client has seen.
    fn old_revision(&self, random: &mut Random) -> Option<u64> {
        (self.newest > 10 && random.chance(150)).then(|| random.between(self.newest - 10, self.newest))
    }

    /// A transaction that only compares and reads.
    fn read_transaction(&self, random: &mut Random) -> ClientRequest {
        use wire::operation::Kind;
        let compares = (0..random.below(3)).map(|_| self.compare(random)).collect();
        let branch = |random: &mut Random| {
            let read = |random: &mut Random| {
                let limit = if random.chance(300) { random.between(1, 3) } else { 0 };
                let range = Some(self.range(random));
                wire::Operation {
                    kind: Some(Kind::Range(wire::ScanRequest { range, limit, ..wire::ScanRequest::default() })),
                }
            };
            (0..random.between(1, 2)).map(|_| read(random)).collect()
        };
        let (success, failure) = (branch(random), branch(random));
        let Freshness { level, age_ms_max, revision_min } = self.draw_freshness(random);
        ClientRequest::Call(Request::Transaction(wire::TransactionRequest {
            transaction: Some(wire::Transaction { compares, success, failure }),
            level: level.into(),
            age_ms_max,
            revision_min,
            ..wire::TransactionRequest::default()
        }))
    }

    /// Draws a read's consistency. Most reads must see all acknowledged writes. The others may be
    /// stale, optionally with a maximum age or a minimum revision.
    fn draw_freshness(&self, random: &mut Random) -> Freshness {
        if random.chance(850) {
            let level = *random.pick(&[wire::ReadLevel::Linearizable, wire::ReadLevel::Lease]);
            return Freshness { level, ..Freshness::default() };
        }
        let age_ms_max = if random.chance(700) { Some(*random.pick(&[200, 1_000, 10_000])) } else { None };
        let revision_min = random.chance(300).then_some(self.newest);
        Freshness { level: wire::ReadLevel::Stale, age_ms_max, revision_min }
    }
}
