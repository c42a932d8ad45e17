//! The clients' workload: conditional and plain writes, deletes, transactions, leases, and all
//! kinds of reads. The operations use only a few keys, so that they conflict.
//!
//! Every value is unique, so a value identifies the write that wrote it. Most deletes can be
//! identified too, because the end key of their range is unique.

mod access;

use crate::environment::random::Random;
use bytes::Bytes;
use client::internal::policy::Purpose;
use replica::internal::requests::RequestLimits;
use transport::proto::client as wire;
use transport::{Request, Response};

/// Limits on requests, larger than anything the workload asks for.
pub(crate) const LIMITS: RequestLimits = RequestLimits {
    key_bytes_max: 1024,
    value_bytes_max: 64 << 10,
    transaction_operations_max: 1024,
    leases_max: 10_000,
    lease_keys_max: 1_000,
    sessions_max: 1_000,
    session_answers_max: 1_000,
};

/// The name of a client in its certificate.
pub(crate) fn user_name(client: usize) -> String {
    format!("client-{client}")
}

/// The released name of [`ClientRequest`].
pub use ClientRequest as Ask;

/// A client's request.
#[derive(Debug, Clone, PartialEq)]
pub enum ClientRequest {
    /// A request with a single response.
    Call(Request),
    /// A scan.
    Scan(wire::ScanRequest),
}

impl ClientRequest {
    /// Where the request may go, and whether it may be repeated.
    #[must_use]
    pub fn purpose(&self) -> Purpose {
        if let Some(freshness) = self.freshness() {
            return if freshness.level == wire::ReadLevel::Lease { Purpose::LeaseRead } else { Purpose::Read };
        }
        match self {
            ClientRequest::Call(Request::SessionOpen(_)) => Purpose::OpenSession,
            // These requests have a sequence number in a session, or are idempotent.
            ClientRequest::Call(request) if request.session().is_some() => Purpose::RepeatableWrite,
            ClientRequest::Call(Request::LeaseKeepAlive(_) | Request::Compact(_)) => Purpose::RepeatableWrite,
            ClientRequest::Call(request) if request.is_write() => Purpose::Write,
            ClientRequest::Call(_) | ClientRequest::Scan(_) => Purpose::Read,
        }
    }

    /// Returns a read's level and limits, or `None` if the request writes.
    pub(crate) fn freshness(&self) -> Option<Freshness> {
        let (level, age_ms_max, revision_min) = match self {
            ClientRequest::Call(Request::Get(get)) => (get.level(), get.age_ms_max, get.revision_min),
            ClientRequest::Scan(scan) => (scan.level(), scan.age_ms_max, scan.revision_min),
            ClientRequest::Call(request @ Request::Transaction(transaction)) if is_read_transaction(request) => {
                (transaction.level(), transaction.age_ms_max, transaction.revision_min)
            }
            ClientRequest::Call(_) => return None,
        };
        Some(Freshness { level, age_ms_max, revision_min })
    }
}

/// A read's consistency level, maximum age and minimum revision.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Freshness {
    pub(crate) level: wire::ReadLevel,
    pub(crate) age_ms_max: Option<u64>,
    pub(crate) revision_min: Option<u64>,
}

/// Whether a request is a transaction that cannot write.
pub(crate) fn is_read_transaction(request: &Request) -> bool {
    matches!(request, Request::Transaction(_)) && !request.is_write()
}

/// Unique marks begin with this character; no key contains it.
pub(crate) const MARK: char = 'c';

/// Draws one client's operations.
#[derive(Debug)]
pub(crate) struct Workload {
    client: usize,
    keys: u64,
    written: u64,
    /// The last known state of some keys: name, mod revision and value.
    seen: Vec<(Bytes, u64, Bytes)>,
    /// Leases granted to this client; some may have expired.
    leases: Vec<u64>,
    /// The newest revision that the client has seen.
    newest: u64,
    /// The number of clients whose users this client changes, or `None` if it changes no users.
    users: Option<usize>,
}

impl Workload {
    /// With `users`, the client also changes the users of that many clients.
    pub(crate) fn new(client: usize, keys: u64, users: Option<usize>) -> Workload {
        Workload { client, keys, written: 0, seen: Vec::new(), leases: Vec::new(), newest: 1, users }
    }

    /// The next operation.
    pub(crate) fn draw(&mut self, random: &mut Random) -> ClientRequest {
        if let Some(users) = self.users
            && random.chance(150)
        {
            let change = Some(access::draw(users, random));
            return ClientRequest::Call(Request::AccessChange(wire::AccessChangeRequest { change, session: None }));
        }
        match random.below(100) {
            0..=33 => self.put(random),
            34..=40 => {
                let key = self.key(random);
                // Some deletes are unique by the end of their range; the others delete a single
                // key.
                let mark = if random.chance(500) { self.mark() } else { String::new() };
                let end = [&key[..], &[0], mark.as_bytes()].concat().into();
                ClientRequest::Call(Request::Delete(self.delete(random, key, end)))
            }
            41..=42 => {
                let range = self.range(random);
                let after_all = Bytes::from_static(b"l");
                let end = [&range.end.unwrap_or(after_all)[..], self.mark().as_bytes()].concat().into();
                ClientRequest::Call(Request::Delete(self.delete(random, range.start, end)))
            }
            43..=52 => self.transaction(random),
            53..=57 => self.lease(random),
            58 => ClientRequest::Call(Request::Compact(wire::CompactRequest {
                revision: random.between(1, self.newest.saturating_sub(5).max(1)),
            })),
            59..=84 => {
                let Freshness { level, age_ms_max, revision_min } = self.draw_freshness(random);
                let (key, revision) = (self.key(random), self.old_revision(random));
                ClientRequest::Call(Request::Get(wire::GetRequest {
                    key,
                    revision,
                    level: level.into(),
                    age_ms_max,
                    revision_min,
                }))
            }
            85..=88 => self.read_transaction(random),
            _ => self.scan(random),
        }
    }

    fn delete(&mut self, random: &mut Random, start: Bytes, end: Bytes) -> wire::DeleteRequest {
        wire::DeleteRequest {
            range: Some(wire::KeyRange { start, end: Some(end) }),
            previous: random.chance(300),
            session: None,
        }
    }

    /// Draws a transaction. Both branches write, so that the puts identify the transaction whatever
    /// its other operations are.
    fn transaction(&mut self, random: &mut Random) -> ClientRequest {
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
                let end = [&other[..], &[0]].concat().into();
                operations.push(Kind::Delete(self.delete(random, other, end)));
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
        ClientRequest::Call(Request::Transaction(wire::TransactionRequest {
            transaction: Some(transaction),
            ..wire::TransactionRequest::default()
        }))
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

    fn compare(&self, random: &mut Random) -> wire::Compare {
        use wire::compare::Target;
        let known = if self.seen.is_empty() { None } else { Some(random.pick(&self.seen).clone()) };
        let (key, target) = match (random.below(4), known) {
            (0, Some((key, revision, _))) => (key, Target::ModRevision(revision)),
            (1, Some((key, _, value))) => (key, Target::Value(value)),
            (2, _) => (self.key(random), Target::Version(random.below(4))),
            _ => (self.key(random), Target::CreateRevision(0)),
        };
        let relation = random.pick(&[
            wire::Relation::Equal,
            wire::Relation::NotEqual,
            wire::Relation::Less,
            wire::Relation::Greater,
        ]);
        let end = [&key[..], &[0]].concat().into();
        let range = Some(wire::KeyRange { start: key, end: Some(end) });
        wire::Compare { range, relation: (*relation).into(), target: Some(target) }
    }

    fn lease(&mut self, random: &mut Random) -> ClientRequest {
        let known = if self.leases.is_empty() { None } else { Some(*random.pick(&self.leases)) };
        ClientRequest::Call(match (random.below(4), known) {
            (1, Some(id)) => {
                self.leases.retain(|known| *known != id);
                Request::LeaseRevoke(wire::LeaseRevokeRequest { id, session: None })
            }
            (2..=3, Some(id)) => Request::LeaseKeepAlive(wire::LeaseKeepAliveRequest { id }),
            _ => Request::LeaseGrant(wire::LeaseGrantRequest {
                id: 0,
                ttl_ms: *random.pick(&[1_000, 3_000, 10_000]),
                session: None,
            }),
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

    /// Records a revision from a response.
    pub(crate) fn saw_revision(&mut self, revision: u64) {
        self.newest = self.newest.max(revision);
    }

    /// Records a lease that was granted.
    pub(crate) fn has_lease(&mut self, id: u64) {
        self.leases.push(id);
        if self.leases.len() > 4 {
            self.leases.remove(0);
        }
    }

    /// Records a key's state from a response, for use in later conditions.
    pub(crate) fn saw(&mut self, key: &Bytes, revision: u64, value: &Bytes) {
        self.seen.retain(|(known, _, _)| known != key);
        self.seen.push((key.clone(), revision, value.clone()));
        if self.seen.len() > 8 {
            self.seen.remove(0);
        }
    }

    fn put(&mut self, random: &mut Random) -> ClientRequest {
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
        ClientRequest::Call(Request::Put(wire::PutRequest {
            key,
            value,
            condition,
            previous: random.chance(300),
            lease,
            ..wire::PutRequest::default()
        }))
    }

    fn key(&self, random: &mut Random) -> Bytes {
        format!("k{:02}", random.below(self.keys)).into()
    }

    fn range(&self, random: &mut Random) -> wire::KeyRange {
        let (one, other) = (self.key(random), self.key(random));
        let (start, end) = if one <= other { (one, other) } else { (other, one) };
        match random.below(4) {
            0 => wire::KeyRange { start: Bytes::new(), end: None },
            1 => wire::KeyRange { start, end: None },
            _ => wire::KeyRange { start, end: Some([&end[..], &[0]].concat().into()) },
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
            let length = random.between(100, 1500);
            value.resize(usize::try_from(length).expect("short"), b'.');
        }
        value.into()
    }
}

/// The keys and values that a transaction may put, in order.
pub(crate) fn puts(transaction: &wire::Transaction) -> Vec<(Bytes, Bytes)> {
    use wire::operation::Kind;
    let mut found = Vec::new();
    for operation in transaction.success.iter().chain(&transaction.failure) {
        match &operation.kind {
            Some(Kind::Put(put)) => found.push((put.key.clone(), put.value.clone())),
            Some(Kind::Transaction(inner)) => found.extend(puts(inner)),
            Some(Kind::Delete(_) | Kind::Range(_)) | None => {}
        }
    }
    found
}

/// Returns the header of a response to a data request.
pub(crate) fn header_of(response: &Response) -> Option<wire::Header> {
    match response {
        Response::Put(reply) => reply.header,
        Response::Delete(reply) => reply.header,
        Response::Get(reply) => reply.header,
        Response::Transaction(reply) => reply.header,
        Response::LeaseGrant(reply) => reply.header,
        Response::LeaseKeepAlive(reply) => reply.header,
        Response::LeaseRevoke(reply) => reply.header,
        Response::SessionOpen(reply) => reply.header,
        Response::SessionClose(reply) => reply.header,
        Response::Compact(reply) => reply.header,
        Response::AccessChange(reply) => reply.header,
        Response::AccessShow(reply) => reply.header,
        Response::LeaseShow(_)
        | Response::LeaseList(_)
        | Response::Status(_)
        | Response::MemberChange(_)
        | Response::NodeConfig(_)
        | Response::LeaderTransfer(_)
        | Response::Error(_) => None,
    }
}
