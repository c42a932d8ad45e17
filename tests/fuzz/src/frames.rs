//! Frames of the client and peer protocols, and the requests in them.

use crate::state::{State, TIME_MS};
use bytes::Bytes;
use prost::Message as _;
use protocol::convert::{decode_message, encode_message};
use protocol::proto::client as wire;
use protocol::{Request, Response};
use raft::{Body, Entry, EntryKind, LogIndex, LogPosition, Message, Term};
use replica::consensus::driver::WriteOutcome;
use replica::serving::access::Permissions;
use replica::serving::requests::{KEYS_MAX, Query, RequestLimits, Write, write_reply};
use storage::payload::BatchEncoder;
use storage::state::Outcome;
use transport::fuzzing::{Decoded, decode, encode};
use transport::{ENVELOPE_BYTES, FRAME_VERSION, count_transaction_parts};

const LIMITS: RequestLimits = RequestLimits {
    key_bytes_max: 64,
    value_bytes_max: 256,
    transaction_operations_max: 32,
    leases_max: 4,
    lease_keys_max: 4,
    sessions_max: 4,
    session_answers_max: 4,
};

/// Checks that frames do not depend on how their stream is split, that their contents survive
/// encoding, and that a node can execute or reject every request.
pub fn check(input: &[u8]) {
    let stream = Bytes::copy_from_slice(input);
    let frames = decode(stream.clone(), usize::MAX);
    assert_eq!(frames, decode(stream, 1 + input.len() % 23));
    let mut state = None;
    for Decoded { body, request, response } in frames {
        check_count(&body);
        if let Ok(message) = decode_message(body) {
            assert_eq!(decode_message(encode_message(message.clone())), Ok(message));
        }
        if let Some(again) = decode(encode(request.as_slice(), response.as_slice()), usize::MAX).pop() {
            assert_eq!((&again.request, &again.response), (&request, &response));
        }
        if let Some(request) = request {
            execute(state.get_or_insert_with(State::new), request);
        }
    }
    state.iter().for_each(State::check_restart);
}

/// Checks that the count used to reject a large transaction early includes every part that decoding
/// would find.
fn check_count(body: &Bytes) {
    fn parts(transaction: &wire::Transaction) -> usize {
        let operations =
            transaction.success.iter().chain(&transaction.failure).map(|operation| match &operation.kind {
                Some(wire::operation::Kind::Transaction(nested)) => 1 + parts(nested),
                Some(_) | None => 1,
            });
        transaction.compares.len() + operations.sum::<usize>()
    }
    let counted = count_transaction_parts(body);
    if let Ok(transaction) = wire::Transaction::decode(body.clone()) {
        assert!(counted >= parts(&transaction), "{counted} parts in {transaction:?}");
    }
}

fn execute(state: &mut State, request: Request) {
    if let Some(Write { command, asked }) = write_of(&request) {
        let mut batch = BatchEncoder::new();
        batch.append_encoded(&command);
        let outcomes = state.apply(batch.take(Some(TIME_MS))).expect("no request stops the state machine");
        let outcome = outcomes.into_iter().next().expect("the command has an outcome");
        assert!(!matches!(outcome, Outcome::Invalid { .. }), "{request:?} was accepted: {outcome:?}");
        let (index, revision) = (state.machine.applied().index, state.machine.revision());
        let response = write_reply(WriteOutcome { index, revision, outcome, work: 0 }, asked);
        assert!(
            !matches!(&response, Response::Error(error) if error.code() == wire::ErrorCode::Internal),
            "{response:?}"
        );
    } else if let Request::Transaction(transaction) = request
        && matches!(LIMITS.transaction_write(KEYS_MAX, &transaction), Ok(None))
    {
        let anybody = Permissions::of_user("anybody");
        let _answered_or_refused = Query::Transaction(transaction).answer(&LIMITS, &state.machine.reader(), &anybody);
    }
}

/// Returns the command for a valid write request.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other requests need a running node")]
pub(crate) fn write_of(request: &Request) -> Option<Write> {
    match request {
        Request::Put(request) => LIMITS.put(request).ok(),
        Request::Delete(request) => LIMITS.delete(KEYS_MAX, request).ok(),
        Request::Transaction(request) => LIMITS.transaction_write(KEYS_MAX, request).ok()?,
        Request::LeaseGrant(request) => LIMITS.lease_grant(request).ok(),
        Request::LeaseKeepAlive(request) => LIMITS.lease_keep_alive(*request).ok(),
        Request::LeaseRevoke(request) => LIMITS.lease_revoke(request).ok(),
        Request::SessionOpen(request) => LIMITS.session_open(*request).ok(),
        Request::SessionClose(request) => LIMITS.session_close(*request).ok(),
        Request::Compact(request) => LIMITS.compact(*request).ok(),
        _ => None,
    }
}

/// Returns a request for each kind of write.
pub(crate) fn requests() -> Vec<Request> {
    use wire::operation::Kind;
    let range = Some(wire::KeyRange { start: "a".into(), end: Some("c".into()) });
    let put = wire::PutRequest { key: "c".into(), value: "3".into(), previous: true, ..Default::default() };
    let delete = wire::DeleteRequest { range: range.clone(), previous: true, session: None };
    let scan = wire::ScanRequest { range: range.clone(), limit: 1, revision: Some(2), ..Default::default() };
    let target = Some(wire::compare::Target::Version(1));
    let compares = vec![wire::Compare { range, relation: wire::Relation::Equal.into(), target }];
    let operations = |kinds: Vec<Kind>| kinds.into_iter().map(|kind| wire::Operation { kind: Some(kind) }).collect();
    let reads = wire::Transaction { compares, success: operations(vec![Kind::Range(scan)]), failure: Vec::new() };
    let success = operations(vec![Kind::Put(put.clone()), Kind::Transaction(reads.clone())]);
    let writes =
        wire::Transaction { success, failure: operations(vec![Kind::Delete(delete.clone())]), ..reads.clone() };
    let transaction =
        |it| Request::Transaction(wire::TransactionRequest { transaction: Some(it), ..Default::default() });
    let session = Some(wire::SessionCall { session: 1, sequence: 1, oldest: 1 });
    let condition = Some(wire::Condition { kind: Some(wire::condition::Kind::Absent(true)) });
    vec![
        Request::Put(wire::PutRequest { session, lease: Some(wire::put_request::Lease::TtlMs(2000)), ..put.clone() }),
        Request::Put(wire::PutRequest { condition, ..put }),
        transaction(writes),
        transaction(reads),
        Request::LeaseGrant(wire::LeaseGrantRequest { id: 7, ttl_ms: 2000, session: None }),
        Request::LeaseKeepAlive(wire::LeaseKeepAliveRequest { id: 1 }),
        Request::LeaseRevoke(wire::LeaseRevokeRequest { id: 1, session: None }),
        Request::Delete(delete),
        Request::Compact(wire::CompactRequest { revision: 2 }),
        Request::SessionOpen(wire::SessionOpenRequest { ttl_ms: 0 }),
        Request::SessionClose(wire::SessionCloseRequest { session: 1 }),
    ]
}

/// Returns streams of requests, of a response, and of a peer's message.
#[must_use]
pub fn samples() -> Vec<Vec<u8>> {
    let requests = requests();
    let mut samples: Vec<Vec<u8>> =
        requests.chunks(1).chain([&requests[..]]).map(|it| encode(it, &[]).to_vec()).collect();
    samples.push(encode(&[], &[Response::error(wire::ErrorCode::NotLeader, "there is no leader")]).to_vec());
    let entries = vec![Entry { term: Term(2), index: LogIndex(4), kind: EntryKind::Command, payload: "batch".into() }];
    let previous = LogPosition { term: Term(1), index: LogIndex(3) };
    let append = Body::Append { previous, entries, commit: LogIndex(3), read_round: 1 };
    let body = encode_message(Message::new(Term(2), append));
    let mut envelope = [0; ENVELOPE_BYTES];
    envelope[..4].copy_from_slice(&u32::try_from(body.len()).expect("the message is short").to_be_bytes());
    envelope[4] = FRAME_VERSION;
    samples.push([&envelope[..], &body].concat());
    samples
}
