use super::*;
use crate::serving::requests::{error, removed};
use raft::NodeId;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

/// A follower whose leader gives these results, until they are used up.
struct Follower {
    results: RefCell<VecDeque<Result<Response, CallError>>>,
    /// The ID of the open session. Zero if the cluster has no sessions.
    session: Cell<u64>,
    /// The session of each request that was sent.
    sent: RefCell<Vec<Option<u64>>>,
}

impl Forwarder for Follower {
    type Link = ();
    type Number = ();

    async fn call_here(&self, _: Request) -> Result<Response, Refusal> {
        let leader = wire::Member { client_address: "leader:1".to_owned(), ..Default::default() };
        Err(Box::new(wire::Error { leader: Some(leader), ..*error(ErrorCode::NotLeader, "") }).into())
    }

    fn may_forward(&self) -> bool {
        true
    }

    fn reason_to_stop(&self) -> Option<Refusal> {
        None
    }

    async fn connect(&self, _: &wire::Member) -> Option<()> {
        Some(())
    }

    async fn send(&self, (): &(), request: &Request, _: bool) -> Result<Response, CallError> {
        self.sent.borrow_mut().push(request.session().map(|call| call.session));
        self.results.borrow_mut().pop_front().expect("the test names a result for each attempt")
    }

    async fn number(&self, (): &()) -> ControlFlow<(), Option<((), wire::SessionCall)>> {
        let session = self.session.get();
        Continue((session > 0).then_some(((), wire::SessionCall { session, sequence: 1, oldest: 1 })))
    }

    fn forget_session(&self, (): ()) {
        self.session.set(self.session.get() + 1);
    }

    async fn pause(&self) -> bool {
        !self.results.borrow().is_empty()
    }
}

/// Forwards a put. Returns the code of its error, and the session of each attempt.
fn put(session: u64, results: Vec<Result<Response, CallError>>) -> (Option<ErrorCode>, Vec<Option<u64>>) {
    forward(Request::Put(Default::default()), session, results)
}

fn forward(
    request: Request,
    session: u64,
    results: Vec<Result<Response, CallError>>,
) -> (Option<ErrorCode>, Vec<Option<u64>>) {
    let node = Follower { results: RefCell::new(results.into()), session: session.into(), sent: RefCell::default() };
    let call = std::pin::pin!(execute(&node, request));
    let Poll::Ready(response) = call.poll(&mut Context::from_waker(Waker::noop())) else { panic!("nothing waits") };
    let code = response.err().map(|refusal| refusal.code());
    (code, node.sent.take())
}

fn done() -> Result<Response, CallError> {
    Ok(Response::Put(Default::default()))
}

fn lost() -> Result<Response, CallError> {
    Err(CallError::OutcomeUnknown { cause: "the connection broke".to_owned() })
}

fn refused(code: ErrorCode) -> Result<Response, CallError> {
    Ok(Response::error(code, ""))
}

#[test]
fn a_write_whose_response_is_lost_is_repeated_only_in_a_session() {
    assert_eq!(put(7, vec![lost(), done()]), (None, vec![Some(7), Some(7)]));
    assert_eq!(put(0, vec![lost(), done()]), (Some(ErrorCode::OutcomeUnknown), vec![None]));
}

#[test]
fn a_write_moves_to_a_new_session_only_if_it_was_not_applied() {
    let expired = || refused(ErrorCode::SessionUnknown);
    assert_eq!(put(7, vec![expired(), done()]), (None, vec![Some(7), Some(8)]));
    assert_eq!(put(7, vec![lost(), expired(), done()]), (Some(ErrorCode::OutcomeUnknown), vec![Some(7), Some(7)]));
}

#[test]
fn a_refusal_does_not_hide_an_earlier_attempt() {
    for code in [ErrorCode::NotLeader, ErrorCode::Unavailable, ErrorCode::NoSpace] {
        assert_ne!(put(7, vec![refused(code)]).0, Some(ErrorCode::OutcomeUnknown), "{code:?}");
        assert_eq!(put(7, vec![lost(), refused(code)]).0, Some(ErrorCode::OutcomeUnknown), "{code:?}");
    }
    assert_eq!(put(7, vec![lost(), refused(ErrorCode::LeaseUnknown)]).0, Some(ErrorCode::LeaseUnknown));
}

#[test]
fn a_request_outlasts_the_removal_of_the_leader_but_not_of_its_own_node() {
    assert_eq!(put(0, vec![Ok(Response::Error(*removed(NodeId(3)))), done()]).0, None);
    assert!(!Refusal::from(removed(NodeId(3))).is_transient());
}

#[test]
fn the_session_of_a_follower_does_not_make_a_full_store_refuse_a_transaction() {
    let delete = wire::Operation { kind: Some(wire::operation::Kind::Delete(Default::default())) };
    let transaction = Some(wire::Transaction { success: vec![delete], ..Default::default() });
    let request = Request::Transaction(wire::TransactionRequest { transaction, ..Default::default() });
    let full = || refused(ErrorCode::NoSpace);
    assert_eq!(forward(request.clone(), 7, vec![full(), done()]), (None, vec![Some(7), None]));
    assert_eq!(forward(request.clone(), 7, vec![full(), full(), done()]).0, Some(ErrorCode::NoSpace));
    assert_eq!(forward(request, 7, vec![lost(), full(), done()]).0, Some(ErrorCode::OutcomeUnknown));
}

#[test]
fn a_repeated_compaction_is_not_reported_as_failed() {
    let compact = |results| forward(Request::Compact(wire::CompactRequest { revision: 5 }), 7, results).0;
    assert_eq!(compact(vec![refused(ErrorCode::Compacted)]), Some(ErrorCode::Compacted));
    assert_eq!(compact(vec![lost(), done()]), None);
    for code in [ErrorCode::Compacted, ErrorCode::NotLeader] {
        assert_eq!(compact(vec![lost(), refused(code)]), Some(ErrorCode::OutcomeUnknown), "{code:?}");
    }
}
