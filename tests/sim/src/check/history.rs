//! Compares the clients' requests and responses with the log, at the end of a run.
//!
//! Every response contains its revision, and the response to a write also contains its log index.
//! The order of all operations is therefore known and only needs to be verified, which takes O(n
//! log n) time.
//!
//! - An acknowledged write is in the log, at its index, with the effect reported to the client.
//! - A rejected write is not in the log. A write with an unknown outcome is in the log at most
//!   once. The log contains nothing that no client requested.
//! - A read, or a whole scan, matches the state of the model (see `model`) at the revision of that
//!   read.
//! - Real time: an operation that began after another operation completed comes later in the order.

use super::queries;
use super::reference::Reference;
use crate::clients::Reply;
use crate::environment::schedule::Time;
use crate::model::{AppliedCommand, Kind, Model, select, was_executed};
use crate::workload::LIMITS;
use crate::workload::{ClientRequest, Freshness};
use protocol::proto::client as wire;
use protocol::{Request, Response};
use raft::LogIndex;
use replica::consensus::driver::WriteOutcome;
use replica::serving::requests::{Asked, SESSION_TTL_MS_DEFAULT, write_reply};
use std::collections::BTreeMap;
use std::time::Duration;
use storage::payload::{KeyRange, RangeRead, SortBy};
use storage::state::{KeyValue, Outcome};

/// The ID of an operation. IDs start at one and follow the order of invocation.
pub(crate) type OperationId = u64;

/// A client's result.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Ending {
    /// The client received a response.
    Answered(Box<Reply>),
    /// The operation was definitely not applied.
    Refused,
    /// The operation may or may not have been applied.
    Unknown,
}

#[derive(Debug, Clone)]
struct Operation {
    #[expect(dead_code, reason = "messages show it")]
    client: usize,
    invoked: Time,
    done: Option<Time>,
    ask: ClientRequest,
    outcome: Ending,
    /// The revision and the number of commands that the operation must come after, because they
    /// were acknowledged before it began.
    after: Order,
}

/// A position in the total order of all operations.
#[derive(Debug, Clone, Copy, Default)]
struct Order {
    revision: u64,
    commands: usize,
}

/// The record of all client operations in a run, which is verified against the log at the end.
#[derive(Debug)]
pub(crate) struct History {
    operations: Vec<Operation>,
    /// Whether stale reads must respect their age limit in this run.
    ages_hold: bool,
}

impl History {
    pub(crate) fn new(ages_hold: bool) -> History {
        History { operations: Vec::new(), ages_hold }
    }

    /// Records that a client has invoked an operation.
    pub(crate) fn invoke(&mut self, client: usize, now: Time, ask: &ClientRequest) -> OperationId {
        self.operations.push(Operation {
            client,
            invoked: now,
            done: None,
            ask: ask.clone(),
            outcome: Ending::Unknown,
            after: Order::default(),
        });
        self.operations.len() as u64
    }

    /// Records a node's attempt at a client's write, with or without a session. Only the last
    /// session is kept, so the check detects a write that is also applied in an earlier session.
    /// Returns whether the previous attempt had the same sequence number.
    pub(crate) fn sent_in_session(&mut self, operation: OperationId, session: Option<wire::SessionCall>) -> bool {
        let position = usize::try_from(operation).expect("few operations") - 1;
        let ClientRequest::Call(request) = &mut self.operations[position].ask else {
            unreachable!("scans are not forwarded")
        };
        request.session_mut().is_some_and(|field| std::mem::replace(field, session) == session && session.is_some())
    }

    /// Records the outcome of an operation.
    pub(crate) fn done(&mut self, operation: OperationId, now: Time, outcome: Ending) {
        let position = usize::try_from(operation).expect("few operations") - 1;
        let operation = &mut self.operations[position];
        assert!(operation.done.is_none(), "{operation:?} completed twice");
        (operation.done, operation.outcome) = (Some(now), outcome);
    }

    /// Returns the number of operations that got a response. Failed operations are checked too, but
    /// prove less.
    pub(crate) fn answered(&self) -> usize {
        self.operations.iter().filter(|operation| matches!(operation.outcome, Ending::Answered(_))).count()
    }

    /// Returns the number of compactions that clients requested.
    pub(crate) fn compactions_requested(&self) -> usize {
        self.operations
            .iter()
            .filter(|operation| matches!(operation.ask, ClientRequest::Call(Request::Compact(_))))
            .count()
    }

    /// Compares all operations with the log. On a mismatch, panics with a message that shows both
    /// sides.
    pub(crate) fn verify(mut self, reference: &Reference) {
        let model = &reference.model;
        let commands = self.match_writes(model);
        let orders: Vec<Option<Order>> = self
            .operations
            .iter()
            .zip(&commands)
            .map(|(operation, command)| order_of(operation, *command, model))
            .collect();
        self.record_predecessors(&orders);
        for (operation, command) in self.operations.iter().zip(&commands) {
            operation.check_leases_and_users(model);
            match command {
                Some(command) => operation.check_order_of_write(*command, &model.done[*command]),
                None => operation.check_read(model),
            }
        }
    }

    /// Finds each write's position among all commands in the log.
    fn match_writes(&self, model: &Model) -> Vec<Option<usize>> {
        let mut in_log: BTreeMap<&Kind, Vec<usize>> = BTreeMap::new();
        for (position, done) in model.done.iter().enumerate() {
            // Deletes look alike, and a denied delete must not be mistaken for a delete that was
            // executed.
            let is_denied = matches!(done.outcome, Outcome::Denied(_)) && !matches!(done.kind, Kind::InSession { .. });
            if done.kind != Kind::Other && !done.repeats && !is_denied && was_executed(&done.outcome) {
                in_log.entry(&done.kind).or_default().push(position);
            }
        }
        for (kind, positions) in &in_log {
            let in_session = matches!(kind, Kind::InSession { .. });
            assert!(!in_session || positions.len() == 1, "executed twice: {kind:?} at {positions:?}");
        }
        let mut commands: Vec<Option<usize>> = vec![None; self.operations.len()];
        let mut unknown: Vec<(usize, Kind)> = Vec::new();
        for (number, operation) in self.operations.iter().enumerate() {
            let Some(kind) = operation.kind() else { continue };
            if operation.changed_no_users() && !in_log.contains_key(&kind) {
                continue;
            }
            if let Ending::Answered(reply) = &operation.outcome {
                assert!(operation.is_answered_as_done(model, &kind, reply), "{}", nearest(model, operation, &kind));
            }
            if kind == Kind::Other {
                continue;
            }
            let positions = in_log.get_mut(&kind);
            match &operation.outcome {
                Ending::Answered(reply) => {
                    let in_session = matches!(kind, Kind::InSession { .. });
                    let found = positions.and_then(|positions| {
                        let at = positions.iter().position(|position| {
                            let done = &model.done[*position];
                            in_session || (done.index.0 == index_of(reply) && operation.agrees(done, reply))
                        })?;
                        Some(positions.remove(at))
                    });
                    assert!(
                        found.is_some(),
                        "an acknowledged write is not in the log: {}",
                        nearest(model, operation, &kind)
                    );
                    commands[number] = found;
                }
                // A command that the state machine rejected is in the log too, and changed nothing.
                Ending::Refused => {
                    let positions = positions.map(std::mem::take).unwrap_or_default();
                    let harmless = positions.iter().all(|position| !model.done[*position].changes);
                    assert!(
                        harmless || !kind.is_unique(),
                        "a rejected write is in the log: {}",
                        nearest(model, operation, &kind)
                    );
                    if !kind.is_unique() {
                        in_log.get_mut(&kind).into_iter().for_each(|left| *left = positions.clone());
                    }
                }
                Ending::Unknown => unknown.push((number, kind)),
            }
        }
        // The remaining commands belong to writes with an unknown outcome. Each write may appear at
        // most once, and not before it was requested.
        for (number, kind) in unknown {
            if let Some(positions) = in_log.get_mut(&kind).filter(|positions| !positions.is_empty()) {
                // Several deletes of the same key look alike, so no order is claimed for them.
                let position = positions.remove(0);
                if kind.is_unique() {
                    commands[number] = Some(position);
                }
            }
        }
        for (kind, positions) in in_log {
            assert!(
                positions.is_empty(),
                "a command is in the log more often than requested (applied twice, or rejected but applied): {kind:?} at {:?}",
                positions.iter().map(|position| &model.done[*position]).collect::<Vec<_>>()
            );
        }
        commands
    }

    /// Returns the cutoff time for an operation, which must reflect everything that completed
    /// before that time.
    fn fresh_from(&self, operation: &Operation) -> Time {
        let freshness = operation.ask.freshness().unwrap_or_default();
        if freshness.level != wire::ReadLevel::Stale {
            return operation.invoked;
        }
        let Some(age_ms) = freshness.age_ms_max.filter(|_| self.ages_hold) else { return Time::START };
        // Clocks may run up to 5% too slow.
        let age = Duration::from_millis(age_ms) * 20 / 19;
        let earlier = Duration::from_nanos(operation.invoked.0).saturating_sub(age);
        Time::START + earlier
    }

    /// Finds, for each operation, the latest position of any operation that completed before it
    /// began.
    fn record_predecessors(&mut self, orders: &[Option<Order>]) {
        let mut events: Vec<(Time, bool, usize)> = Vec::with_capacity(2 * orders.len());
        for (number, operation) in self.operations.iter().enumerate() {
            // A stale read may ignore recent operations.
            events.push((self.fresh_from(operation), false, number));
            if let (Some(done), Ending::Answered(_)) = (operation.done, &operation.outcome) {
                events.push((done, true, number));
            }
        }
        // At the same moment, invocations come before completions, so these operations are
        // concurrent.
        events.sort_unstable();
        let mut latest = Order::default();
        for (_, is_end, number) in events {
            if !is_end {
                self.operations[number].after = latest;
            } else if let Some(order) = orders[number] {
                latest.revision = latest.revision.max(order.revision);
                latest.commands = latest.commands.max(order.commands);
            }
        }
    }
}

/// Returns an operation's position in the order, as the revision and the number of commands that
/// precede it.
fn order_of(operation: &Operation, command: Option<usize>, model: &Model) -> Option<Order> {
    match (command, &operation.outcome) {
        (Some(command), _) => Some(Order { revision: model.done[command].revision, commands: command + 1 }),
        (None, Ending::Answered(reply)) => {
            let revision = revision_of(reply);
            // A read comes after the command that created its revision.
            let commands = model
                .done
                .partition_point(|done| done.revision < revision || (done.revision == revision && done.changes));
            let made = model.done[..commands].iter().rposition(|done| done.changes).map_or(0, |at| at + 1);
            Some(Order { revision, commands: made })
        }
        (None, Ending::Refused | Ending::Unknown) => None,
    }
}

impl Operation {
    /// Returns the key that identifies the operation's command, if the operation goes through the
    /// log.
    fn kind(&self) -> Option<Kind> {
        let ClientRequest::Call(request) = &self.ask else { return None };
        if self.ask.freshness().is_some() || queries::is_query(request) {
            return None;
        }
        let session = request.session();
        if let Some(call) = session {
            return Some(Kind::InSession { session: call.session, sequence: call.sequence });
        }
        if let Request::Put(put) = request {
            Some(Kind::Put { key: put.key.clone(), value: put.value.clone() })
        } else if let Request::Delete(delete) = request {
            let range = delete.range.clone().unwrap_or_default();
            Some(Kind::Delete { start: range.start, end: range.end })
        } else if let Request::Transaction(transaction) = request {
            let transaction = transaction.transaction.as_ref().expect("the workload sends whole transactions");
            Some(Kind::Transaction { puts: crate::workload::puts(transaction) })
        } else {
            Some(Kind::Other)
        }
    }

    /// Whether a change to users and roles completed without a log entry, because there was nothing
    /// to do or the change was invalid.
    fn changed_no_users(&self) -> bool {
        let Ending::Answered(reply) = &self.outcome else { return false };
        matches!(&**reply, Reply::Call(Response::AccessChange(reply)) if reply.header.is_none_or(|header| header.index == 0))
    }

    /// Whether the log has a command with this reply. A session's cached response has no entry of
    /// its own: it belongs to the command that was applied first.
    fn is_answered_as_done(&self, model: &Model, kind: &Kind, reply: &Reply) -> bool {
        let index = LogIndex(index_of(reply));
        if index == LogIndex::ZERO && matches!(kind, Kind::InSession { .. }) {
            let carried_out =
                |done: &&AppliedCommand| done.kind == *kind && !done.repeats && was_executed(&done.outcome);
            return model.done.iter().filter(carried_out).any(|done| self.agrees(done, reply));
        }
        model.done_at(index).any(|done| self.agrees(done, reply))
    }

    /// Whether the reply matches the command's result.
    fn agrees(&self, done: &AppliedCommand, reply: &Reply) -> bool {
        let (ClientRequest::Call(request), Reply::Call(answer)) = (&self.ask, reply) else { return false };
        if !fits(request, &done.outcome) {
            return false;
        }
        let header = header_of(reply);
        // The header has the result's own revision if there is one. Otherwise it has the revision
        // of the state at that time or later.
        let outcome = WriteOutcome {
            index: LogIndex(header.index),
            revision: header.revision,
            outcome: done.outcome.clone(),
            work: 0,
        };
        // A renewal may get its response before the commands that precede it are applied.
        let is_renewal = matches!(request, Request::LeaseKeepAlive(_));
        (done.repeats || is_renewal || header.revision >= done.revision)
            && write_reply(outcome, asked(request)) == *answer
    }

    fn check_order_of_write(&self, command: usize, done: &AppliedCommand) {
        assert!(
            command >= self.after.commands,
            "a write is ordered before an operation that completed before the write began: {self:?}\nit is command {command} of the log: {done:?}"
        );
        let early =
            if done.changes { done.revision <= self.after.revision } else { done.revision < self.after.revision };
        assert!(!early, "a write got a revision that was known before the write began: {self:?}\n{done:?}");
    }

    fn check_read(&self, model: &Model) {
        let Ending::Answered(reply) = &self.outcome else { return };
        let Some(Freshness { revision_min, .. }) = self.ask.freshness() else { return };
        let revision = revision_of(reply);
        let is_recent = revision_min.is_none_or(|least| revision >= least);
        assert!(is_recent, "a read at revision {revision} is older than its minimum revision: {self:?}");
        assert!(revision <= model.revision(), "a read at revision {revision}, which does not exist: {self:?}");
        match (&self.ask, reply.as_ref()) {
            (ClientRequest::Call(Request::Get(get)), Reply::Call(Response::Get(reply))) => {
                self.check_not_stale(revision);
                let revision = get.revision.unwrap_or(revision);
                let expected = model.at(&get.key, revision);
                let answer = reply.kv.as_ref().map(pair);
                assert!(
                    answer.as_ref() == expected,
                    "a wrong read: {self:?}\nat revision {revision} the key holds {expected:?}"
                );
            }
            (ClientRequest::Call(request @ Request::Transaction(transaction)), Reply::Call(answer)) => {
                self.check_not_stale(revision);
                let transaction = LIMITS.transaction(transaction).expect("it was answered");
                let outcome = model.outcome_at(&transaction, revision);
                let expected =
                    write_reply(WriteOutcome { index: LogIndex::ZERO, revision, outcome, work: 0 }, asked(request));
                assert!(
                    expected == *answer,
                    "a wrong read: {self:?}\nat revision {revision} the result should be {expected:?}"
                );
            }
            (ClientRequest::Scan(scan), Reply::Scan(replies)) => {
                self.check_not_stale(revision);
                self.check_scan(scan, replies, model, scan.revision.unwrap_or(revision));
            }
            (ask, reply) => panic!("the response does not match the kind of request: {ask:?}: {reply:?}"),
        }
    }

    fn check_leases_and_users(&self, model: &Model) {
        let (ClientRequest::Call(request), Ending::Answered(reply)) = (&self.ask, &self.outcome) else { return };
        let Reply::Call(response) = &**reply else { return };
        let is_wrong =
            queries::is_query(request) && !queries::is_current(model, self.after.commands, request, response);
        assert!(!is_wrong, "a stale or wrong response: {self:?}");
        let token = queries::surviving_token(model, self.after.commands, request, response);
        assert!(token.is_none(), "the token {token:?} outlives its user: {self:?}");
    }

    fn check_not_stale(&self, revision: u64) {
        assert!(
            revision >= self.after.revision,
            "a stale read: at revision {revision}, after revision {} had been returned to a client: {self:?}",
            self.after.revision
        );
    }

    fn check_scan(&self, scan: &wire::ScanRequest, replies: &[wire::ScanReply], model: &Model, revision: u64) {
        let range = scan.range.clone().unwrap_or_default();
        let range = KeyRange { start: &range.start, end: range.end.as_deref() };
        let read = RangeRead {
            limit: (scan.limit > 0).then_some(scan.limit),
            sort_by: match scan.sort_by() {
                wire::SortBy::Key => SortBy::Key,
                wire::SortBy::Version => SortBy::Version,
                wire::SortBy::CreateRevision => SortBy::CreateRevision,
                wire::SortBy::ModRevision => SortBy::ModRevision,
                wire::SortBy::Value => SortBy::Value,
            },
            descending: scan.descending || scan.reverse,
            keys_only: scan.keys_only,
            count_only: scan.count_only,
            ..RangeRead::all_of(range)
        };
        let expected = select(&read, model.range(range, revision));
        let answered: Vec<KeyValue> = replies.iter().flat_map(|reply| &reply.kvs).map(pair).collect();
        assert!(
            answered == expected.pairs,
            "a wrong scan: {self:?}\nat revision {revision} the range contains {:?}",
            expected.pairs
        );
        let last = replies.last().expect("a scan has a last reply");
        let count = if scan.count_only { expected.count } else { expected.pairs.len() as u64 };
        let total = scan.count_total.then_some(expected.count);
        assert!(
            last.last && last.more == expected.more && last.count == count && last.total == total,
            "the last reply of a scan is wrong: {self:?}\nexpected {} of {} keys",
            expected.pairs.len(),
            expected.count
        );
    }
}

/// The part of a request that its reply depends on.
fn asked(request: &Request) -> Asked {
    if let Request::Put(put) = request {
        Asked::Put { previous: put.previous }
    } else if let Request::Delete(_) = request {
        Asked::Delete
    } else if let Request::Transaction(_) = request {
        Asked::Transaction
    } else if let Request::SessionOpen(open) = request {
        Asked::Session { ttl_ms: if open.ttl_ms == 0 { SESSION_TTL_MS_DEFAULT } else { open.ttl_ms } }
    } else if let Request::SessionClose(_) = request {
        Asked::Session { ttl_ms: 0 }
    } else if let Request::Compact(_) = request {
        Asked::Compaction
    } else if let Request::AccessChange(_) = request {
        Asked::Access
    } else {
        Asked::Lease
    }
}

/// Whether such a request can have this result. Rejections are returned as errors, so they never
/// match.
fn fits(request: &Request, outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Put { .. } | Outcome::ConditionFailed { .. } => matches!(request, Request::Put(_)),
        Outcome::Deleted { .. } => matches!(request, Request::Delete(_)),
        Outcome::Transaction { .. } => matches!(request, Request::Transaction(_)),
        Outcome::LeaseGranted { .. } => matches!(request, Request::LeaseGrant(_)),
        Outcome::LeaseKeptAlive { .. } => matches!(request, Request::LeaseKeepAlive(_)),
        Outcome::LeaseRevoked { .. } => matches!(request, Request::LeaseRevoke(_)),
        Outcome::Compacted { .. } => matches!(request, Request::Compact(_)),
        Outcome::SessionOpened { .. } => matches!(request, Request::SessionOpen(_)),
        Outcome::SessionClosed => matches!(request, Request::SessionClose(_)),
        Outcome::AccessChanged { .. } => matches!(request, Request::AccessChange(_)),
        Outcome::AccessOutdated { .. }
        | Outcome::Denied(_)
        | Outcome::Revoked(_)
        | Outcome::RecordChanged
        | Outcome::RecordsFull
        | Outcome::UserMissing
        | Outcome::LimitExceeded { .. }
        | Outcome::FormatRaised { .. }
        | Outcome::KeyUnknown { .. }
        | Outcome::RevisionCompacted { .. }
        | Outcome::RevisionFuture { .. }
        | Outcome::LeaseExists { .. }
        | Outcome::LeaseUnknown { .. }
        | Outcome::LeasesFull { .. }
        | Outcome::LeaseFull { .. }
        | Outcome::Expired { .. }
        | Outcome::SessionUnknown { .. }
        | Outcome::AnswerForgotten { .. }
        | Outcome::SessionsFull { .. }
        | Outcome::AnswersFull { .. }
        | Outcome::Restricted(_)
        | Outcome::AlarmSet
        | Outcome::AlarmInactive
        | Outcome::AlarmsFull
        | Outcome::CertificatesRevoked
        | Outcome::RevocationsFull
        | Outcome::SettingsReplaced
        | Outcome::HistoryMaintained
        | Outcome::QuotaExceeded { .. }
        | Outcome::Migrated
        | Outcome::MigrationRefused
        | Outcome::Invalid { .. } => false,
    }
}

pub(super) fn pair(kv: &wire::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key.clone(),
        value: kv.value.clone(),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

fn header_of(reply: &Reply) -> wire::Header {
    let header = match reply {
        Reply::Scan(replies) => replies.last().and_then(|reply| reply.header),
        Reply::Call(response) => crate::workload::header_of(response),
    };
    header.unwrap_or_else(|| panic!("a reply about data has a header: {reply:?}"))
}

fn index_of(reply: &Reply) -> u64 {
    header_of(reply).index
}

fn revision_of(reply: &Reply) -> u64 {
    header_of(reply).revision
}

/// Describes similar commands in the log, for failure messages.
fn nearest(model: &Model, operation: &Operation, kind: &Kind) -> String {
    let found: Vec<&AppliedCommand> = model.done.iter().filter(|done| done.kind == *kind).take(8).collect();
    let answered = if let Ending::Answered(reply) = &operation.outcome { index_of(reply) } else { 0 };
    let there: Vec<&AppliedCommand> = model.done_at(LogIndex(answered)).collect();
    format!(
        "{operation:?}\ncommands of this kind in the log: {found:?}\ncommands in the entry that the response names: {there:?}"
    )
}
