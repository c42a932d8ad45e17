//! The clients' workload: conditional and plain writes, deletes, transactions, leases, and all
//! kinds of reads. The operations use only a few keys, so that they conflict.
//!
//! Every value is unique, so a value identifies the write that wrote it. Most deletes can be
//! identified too, because the end key of their range is unique.

mod access;
mod reads;
mod writes;

use crate::commands::{GENERATORS, Generator};
use crate::environment::random::Random;
use bytes::Bytes;
use client::routing::policy::Purpose;
use protocol::kv::successor;
use protocol::proto::client as wire;
use protocol::{Request, Response};
use replica::serving::requests::RequestLimits;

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

/// The client in whose name the operator acts. It is the first user of a new cluster, and usually has the role root.
pub(crate) const OPERATOR: usize = 1;

/// The name of a client in its certificate.
pub(crate) fn user_name(client: usize) -> String {
    if client == OPERATOR { "admin".to_owned() } else { format!("client-{client}") }
}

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
    /// The session that this client has opened last.
    session: Option<u64>,
    /// The newest revision that the client has seen.
    newest: u64,
    /// The number of clients whose users this client changes, or `None` if it changes no users.
    users: Option<usize>,
}

impl Workload {
    /// With `users`, the client also changes the users of that many clients.
    pub(crate) fn new(client: usize, keys: u64, users: Option<usize>) -> Workload {
        Workload { client, keys, written: 0, seen: Vec::new(), leases: Vec::new(), session: None, newest: 1, users }
    }

    /// The next operation.
    pub(crate) fn draw(&mut self, random: &mut Random) -> ClientRequest {
        const READ_WEIGHT: u64 = 420;
        let writes = GENERATORS.iter().filter_map(|generator| match generator {
            Generator::Client(weight, draw) => Some((*weight, *draw)),
            Generator::Administrator(_) | Generator::Leader => None,
        });
        let total: u64 = writes.clone().map(|(weight, _)| weight).sum();
        loop {
            let mut choice = random.below(total + READ_WEIGHT);
            let mut is_chosen = |weight| choice.checked_sub(weight).inspect(|rest| choice = *rest).is_none();
            let Some((_, draw)) = writes.clone().find(|(weight, _)| is_chosen(*weight)) else {
                return self.read(random);
            };
            if let Some(request) = draw(self, random) {
                return ClientRequest::Call(request);
            }
        }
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
        let end = successor(&key);
        let range = Some(wire::KeyRange { start: key, end: Some(end) });
        wire::Compare { range, relation: (*relation).into(), target: Some(target) }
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

    /// Records a session that was opened.
    pub(crate) fn has_session(&mut self, id: u64) {
        self.session = Some(id);
    }

    fn any_lease(&self, random: &mut Random) -> Option<u64> {
        (!self.leases.is_empty()).then(|| *random.pick(&self.leases))
    }

    /// Records a key's state from a response, for use in later conditions.
    pub(crate) fn saw(&mut self, key: &Bytes, revision: u64, value: &Bytes) {
        if key.starts_with(b".raftkv/") {
            return;
        }
        self.seen.retain(|(known, _, _)| known != key);
        self.seen.push((key.clone(), revision, value.clone()));
        if self.seen.len() > 8 {
            self.seen.remove(0);
        }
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
            _ => wire::KeyRange { start, end: Some(successor(&end)) },
        }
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
        Response::LeaseShow(reply) => reply.header,
        Response::LeaseList(reply) => reply.header,
        Response::Status(_)
        | Response::MemberChange(_)
        | Response::NodeConfig(_)
        | Response::LeaderTransfer(_)
        | Response::Error(_) => None,
    }
}
