//! The generators of the clients' writes, which the table in `commands` selects.

use super::{MARK, Workload};
use crate::environment::random::Random;
use bytes::Bytes;
use protocol::Request;
use protocol::kv::successor;
use protocol::proto::client as wire;
use replica::serving::service::SMALL_RESPONSE_BYTES_MAX;

impl Workload {
    pub(crate) fn put(&mut self, random: &mut Random) -> Option<Request> {
        let known = if self.seen.is_empty() { None } else { Some(random.pick(&self.seen).clone()) };
        let (key, condition) = match (random.below(10), known) {
            (0..=1, _) => (self.key(random), Some(wire::condition::Kind::Absent(true))),
            (2..=3, Some((key, revision, _))) => (key, Some(wire::condition::Kind::ModRevision(revision))),
            (4..=5, Some((key, _, value))) => (key, Some(wire::condition::Kind::Value(value))),
            _ => (self.key(random), None),
        };
        let condition = condition.map(|kind| wire::Condition { kind: Some(kind) });
        let value = self.value(random);
        let lease = match (random.below(20), self.leases.last()) {
            (0, _) => Some(wire::put_request::Lease::TtlMs(*random.pick(&[1_000, 5_000]))),
            (1..=3, Some(id)) => Some(wire::put_request::Lease::LeaseId(*id)),
            (4, _) => Some(wire::put_request::Lease::KeepLease(true)),
            _ => None,
        };
        Some(Request::Put(wire::PutRequest {
            key,
            value,
            condition,
            previous: random.chance(300),
            lease,
            ..wire::PutRequest::default()
        }))
    }

    pub(crate) fn delete_range(&mut self, random: &mut Random) -> Option<Request> {
        if random.chance(780) {
            let key = self.key(random);
            // Some deletes are unique by the end of their range; the others delete a single key.
            let mark = if random.chance(500) { self.mark() } else { String::new() };
            let end = [&key[..], &[0], mark.as_bytes()].concat().into();
            return Some(Request::Delete(self.delete(random, key, end)));
        }
        let range = self.range(random);
        let after_all = Bytes::from_static(b"l");
        let end = [&range.end.unwrap_or(after_all)[..], self.mark().as_bytes()].concat().into();
        Some(Request::Delete(self.delete(random, range.start, end)))
    }

    /// Draws a transaction. Both branches write, so that the puts identify the transaction whatever
    /// its other operations are.
    pub(crate) fn transaction(&mut self, random: &mut Random) -> Option<Request> {
        use wire::operation::Kind;
        let compares = (0..random.below(3)).map(|_| self.compare(random)).collect();
        let mut branch = |random: &mut Random| {
            let put = self.key(random);
            let mut operations = vec![Kind::Put(wire::PutRequest {
                key: put.clone(),
                value: self.value(random),
                previous: random.chance(300),
                ..wire::PutRequest::default()
            })];
            if random.chance(400) {
                operations.push(Kind::Range(wire::ScanRequest {
                    range: Some(self.range(random)),
                    ..wire::ScanRequest::default()
                }));
            }
            let other = self.key(random);
            if random.chance(400) && other != put {
                let end = successor(&other);
                operations.push(Kind::Delete(self.delete(random, other, end)));
            } else if random.chance(100) && other != put {
                operations.push(Kind::Put(wire::PutRequest {
                    key: other,
                    keep_value: true,
                    ..wire::PutRequest::default()
                }));
            } else if random.chance(300) && other != put {
                let kind = Kind::Put(wire::PutRequest {
                    key: other,
                    value: self.value(random),
                    ..wire::PutRequest::default()
                });
                let inner = wire::Transaction {
                    compares: vec![self.compare(random)],
                    success: vec![wire::Operation { kind: Some(kind) }],
                    failure: Vec::new(),
                };
                operations.push(Kind::Transaction(inner));
            }
            random.shuffle(&mut operations);
            operations.into_iter().map(|kind| wire::Operation { kind: Some(kind) }).collect()
        };
        let (success, failure) = (branch(random), branch(random));
        let transaction = wire::Transaction { compares, success, failure };
        Some(Request::Transaction(wire::TransactionRequest {
            transaction: Some(transaction),
            ..wire::TransactionRequest::default()
        }))
    }

    pub(crate) fn grant_lease(&mut self, random: &mut Random) -> Option<Request> {
        // Chosen IDs collide with each other, and with those that the state assigns.
        let id = if random.chance(200) { random.between(1, 30) } else { 0 };
        let ttl_ms = *random.pick(&[1_000, 3_000, 10_000]);
        Some(Request::LeaseGrant(wire::LeaseGrantRequest { id, ttl_ms, session: None }))
    }

    pub(crate) fn keep_lease_alive(&mut self, random: &mut Random) -> Option<Request> {
        Some(Request::LeaseKeepAlive(wire::LeaseKeepAliveRequest { id: self.any_lease(random)? }))
    }

    pub(crate) fn revoke_lease(&mut self, random: &mut Random) -> Option<Request> {
        let id = self.any_lease(random)?;
        self.leases.retain(|known| *known != id);
        Some(Request::LeaseRevoke(wire::LeaseRevokeRequest { id, session: None }))
    }

    pub(crate) fn compact(&mut self, random: &mut Random) -> Option<Request> {
        let recent = random.between(1, self.newest.saturating_sub(5).max(1));
        Some(Request::Compact(wire::CompactRequest { revision: if random.chance(50) { 1 << 40 } else { recent } }))
    }

    pub(crate) fn open_session(&mut self, random: &mut Random) -> Option<Request> {
        Some(Request::SessionOpen(wire::SessionOpenRequest { ttl_ms: *random.pick(&[0, 10_000]) }))
    }

    /// The session may be the one that the client uses, which then has to open another.
    pub(crate) fn close_session(&mut self, _: &mut Random) -> Option<Request> {
        Some(Request::SessionClose(wire::SessionCloseRequest { session: self.session.take()? }))
    }

    fn delete(&mut self, random: &mut Random, start: Bytes, end: Bytes) -> wire::DeleteRequest {
        wire::DeleteRequest {
            range: Some(wire::KeyRange { start, end: Some(end) }),
            previous: random.chance(300),
            session: None,
        }
    }

    /// A unique mark.
    fn mark(&mut self) -> String {
        self.written += 1;
        format!("{MARK}{}-{}", self.client, self.written)
    }

    /// Returns a unique value, which is sometimes long.
    fn value(&mut self, random: &mut Random) -> Bytes {
        let mut value = self.mark().into_bytes();
        if random.chance(200) {
            let large = SMALL_RESPONSE_BYTES_MAX as u64 + 1;
            let length = if random.chance(5) { large } else { random.between(100, 1500) };
            value.resize(usize::try_from(length).expect("short"), b'.');
        }
        value.into()
    }
}
