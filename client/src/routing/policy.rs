//! Decides what happens after a failed attempt, above all whether the request may be sent again.
//!
//! A write is retried only if it was certainly not applied: the connection failed, the request was
//! not sent, or the node rejected it (`NOT_LEADER`, `UNAVAILABLE`). If the write may have arrived,
//! the result is [`Error::OutcomeUnknown`]. A read is retried after any error that another node or
//! a later attempt might avoid.
//!
//! Some writes are idempotent: writes with a sequence number in a session
//! ([`session`](protocol::session)), and writes such as keep-alives, which are harmless to repeat.
//! They are retried even if an attempt may have arrived. Such an attempt still fails with
//! [`Error::OutcomeUnknown`], and [`route`](crate::routing::route) reports that error unless a
//! later attempt gets a response.
//!
//! This file does no I/O. Times and randomness are arguments.

use crate::error::{Error, Part, Reason, no_response};
use crate::routing::limits::Excess;
use protocol::proto::client as wire;
use std::time::Duration;
use transport::{ConnectError, RefusalCode};
use wire::{ErrorCode, ErrorReason};

/// The first pause between two rounds over all endpoints.
const PAUSE_FIRST: Duration = Duration::from_millis(20);
/// The longest pause between two rounds.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// A request that has waited this long also asks the other nodes for the leader. See
/// `find_leader.rs`.
pub const FIND_LEADER_AFTER: Duration = Duration::from_millis(150);
/// In the first round, a node may leave packets unacknowledged for this long. On a busy machine, a
/// node can wait for a processor for much of this time.
const SILENCE_FIRST: Duration = Duration::from_millis(200);
/// How long a dial may take in the first round, if there are other endpoints.
const DIAL_FIRST: Duration = Duration::from_millis(500);
/// The maximum timeout for a dial. A new dial reaches a node that has just started sooner than
/// QUIC's retransmissions do.
const DIAL_MAX: Duration = Duration::from_secs(2);
/// The minimum timeout for one attempt at a read.
const READ_ATTEMPT_MIN: Duration = Duration::from_millis(250);
/// The minimum timeout for one attempt at a repeatable write. Each retry can add another entry to
/// the log.
const WRITE_ATTEMPT_MIN: Duration = Duration::from_secs(1);
/// The longest time before the deadline in which a request is not retried. See [`retry_time_min`].
const RETRY_TIME_MAX: Duration = Duration::from_millis(250);

/// The round of an attempt that no other attempt follows, so that it may use all the remaining time.
pub(crate) const ONLY_ROUND: u32 = u32::MAX;

/// The role that a removed node reports.
const REMOVED: &str = "removed";

const _: () = assert!(PAUSE_FIRST.as_nanos() < PAUSE_MAX.as_nanos());
const _: () = assert!(DIAL_FIRST.as_nanos() < DIAL_MAX.as_nanos());

/// The kind of a request. It decides where the request may go, and whether it may be sent twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A write that is sent once.
    Write,
    /// An idempotent write. It is sent until there is a response.
    RepeatableWrite,
    /// Opens a session. This is like [`Purpose::RepeatableWrite`], but gives up as soon as a node
    /// reports that it is unavailable, because writes can be sent without a session.
    OpenSession,
    /// A read that any node can serve.
    Read,
    /// A read that is sent to the node for writes (`nearest.rs`) if that is known, and otherwise to any node.
    LeaseRead,
    /// A read that is sent only to the configured endpoints.
    StaleRead,
}

impl Purpose {
    /// Whether the request changes anything.
    #[must_use]
    pub fn is_write(self) -> bool {
        match self {
            Purpose::Write | Purpose::RepeatableWrite | Purpose::OpenSession => true,
            Purpose::Read | Purpose::LeaseRead | Purpose::StaleRead => false,
        }
    }
}

/// How an attempt failed.
#[derive(Debug)]
pub enum Failure {
    /// The connection failed.
    Connect(ConnectError),
    /// Another node was found to be the leader before the connection was established.
    LeaderElsewhere {
        /// The leader's address.
        leader: String,
        /// The time spent connecting.
        after: Duration,
    },
    /// The request was not sent.
    NotSent(String),
    /// The request may have arrived, but its response can no longer be received.
    Lost(String),
    /// The request may have arrived, but there was no response within this time.
    Silent(Duration),
    /// The request exceeds a limit and was not sent.
    Excess(Excess),
    /// The node responded with an error.
    Node(wire::Error),
    /// The response has the wrong type for the request.
    Nonsense,
}

/// How useful an error is to the caller. At the deadline, the most useful one is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Weight {
    /// The node was removed from the cluster, so it will not serve a later attempt either.
    Removed,
    /// A node named another one as the leader.
    Redirect,
    /// A node did not respond.
    Silence,
    /// A node does not know a leader.
    Leaderless,
    /// A node gave a reason.
    Reason,
}

/// The next step after a failure.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Try another node, or this one after a pause. [`Error::OutcomeUnknown`] means that this
    /// attempt may have been applied.
    Retry {
        /// The leader's address, if the node named one.
        leader: Option<String>,
        /// The error to report at the deadline.
        error: Error,
        /// How useful that error is.
        weight: Weight,
    },
    /// Give up with this error.
    Fail(Error),
}

impl Verdict {
    /// Returns the error, for a caller that does not retry.
    #[must_use]
    pub fn into_error(self) -> Error {
        let (Verdict::Fail(error) | Verdict::Retry { error, .. }) = self;
        error
    }
}

/// Decides what to do after a failure.
pub fn judge(purpose: Purpose, endpoint: &str, failure: Failure) -> Verdict {
    let endpoint_owned = || endpoint.to_owned();
    match failure {
        Failure::Connect(cause) => retry(connect_error(endpoint, &cause), Weight::Silence),
        Failure::LeaderElsewhere { leader, after } => {
            let error = connect_error(endpoint, &ConnectError::TimedOut { address: endpoint_owned(), after });
            Verdict::Retry { leader: Some(leader), error, weight: Weight::Silence }
        }
        Failure::NotSent(cause) => {
            retry(Error::Unavailable { endpoint: endpoint_owned(), cause, reason: None }, Weight::Silence)
        }
        Failure::Lost(cause) => possibly_delivered(purpose, endpoint, cause, None, Weight::Silence),
        Failure::Silent(after) => match purpose {
            Purpose::Write | Purpose::RepeatableWrite | Purpose::OpenSession => {
                possibly_delivered(purpose, endpoint, no_response(after), Some(Reason::NoResponse), Weight::Silence)
            }
            Purpose::Read | Purpose::LeaseRead | Purpose::StaleRead => {
                let cause = "the node did not respond".to_owned();
                retry(Error::TimedOut { endpoint: endpoint_owned(), after, cause }, Weight::Silence)
            }
        },
        Failure::Excess(Excess { part, bytes, limit }) => {
            Verdict::Fail(Error::TooLarge { endpoint: endpoint_owned(), part, bytes: Some(bytes), limit })
        }
        Failure::Node(error) => node_error(purpose, endpoint, error),
        Failure::Nonsense => {
            invalid_response(purpose, endpoint_owned(), "the response type does not match the request")
        }
    }
}

fn retry(error: Error, weight: Weight) -> Verdict {
    Verdict::Retry { leader: None, error, weight }
}

/// Returns the verdict for a request that may have arrived and whose result is unknown.
fn possibly_delivered(
    purpose: Purpose,
    endpoint: &str,
    cause: String,
    reason: Option<Reason>,
    weight: Weight,
) -> Verdict {
    let endpoint = endpoint.to_owned();
    match purpose {
        Purpose::Write => Verdict::Fail(Error::OutcomeUnknown { endpoint, cause, reason }),
        Purpose::RepeatableWrite | Purpose::OpenSession => {
            retry(Error::OutcomeUnknown { endpoint, cause, reason }, weight)
        }
        Purpose::Read | Purpose::LeaseRead | Purpose::StaleRead => {
            retry(Error::Unavailable { endpoint, cause, reason }, weight)
        }
    }
}

/// Returns the verdict for a response that the client cannot interpret. A retry would get the same
/// response.
fn invalid_response(purpose: Purpose, endpoint: String, cause: impl Into<String>) -> Verdict {
    let cause = cause.into();
    Verdict::Fail(if purpose.is_write() {
        Error::OutcomeUnknown { endpoint, cause, reason: None }
    } else {
        Error::Internal { endpoint, cause }
    })
}

fn node_error(purpose: Purpose, endpoint: &str, error: wire::Error) -> Verdict {
    #[expect(clippy::wildcard_enum_match_arm, reason = "callers need no other reason of a node")]
    let reason = match error.received_reason() {
        ErrorReason::QuotaExceeded => Some(Reason::QuotaExceeded),
        ErrorReason::DuplicateKey => Some(Reason::DuplicateKey),
        ErrorReason::Revoked => Some(Reason::Revoked),
        _ => None,
    };
    let wire::Error { code, message: cause, leader, limit, keys_limit, compacted, .. } = error;
    let endpoint = endpoint.to_owned();
    let Ok(code) = ErrorCode::try_from(code) else {
        let cause = format!("the node responded with error {code}, which this version does not know: {cause}");
        return invalid_response(purpose, endpoint, cause);
    };
    Verdict::Fail(match code {
        ErrorCode::NotLeader if leader.as_ref().is_some_and(|member| member.kind == REMOVED) => {
            return retry(Error::Unavailable { endpoint, cause, reason }, Weight::Removed);
        }
        ErrorCode::NotLeader => {
            let leader = leader.map(|member| member.client_address).filter(|address| !address.is_empty());
            let weight = if leader.is_some() { Weight::Redirect } else { Weight::Leaderless };
            return Verdict::Retry { leader, error: Error::Unavailable { endpoint, cause, reason }, weight };
        }
        ErrorCode::Unavailable if purpose == Purpose::OpenSession => Error::Unavailable { endpoint, cause, reason },
        ErrorCode::Unavailable => return retry(Error::Unavailable { endpoint, cause, reason }, Weight::Reason),
        // The write may have entered the log before the failure.
        ErrorCode::OutcomeUnknown | ErrorCode::Timeout => {
            return possibly_delivered(purpose, &endpoint, cause, reason, Weight::Reason);
        }
        ErrorCode::Internal if purpose.is_write() => {
            return possibly_delivered(purpose, &endpoint, format!("internal error: {cause}"), reason, Weight::Reason);
        }
        ErrorCode::Internal => Error::Internal { endpoint, cause },
        ErrorCode::TooLarge => match keys_limit {
            // The transaction has too many compares and operations, so no byte limit is reported.
            Some(_) if limit == 0 => Error::Invalid { endpoint, cause, reason },
            Some(keys_max) => Error::RangeTooLarge { endpoint, cause, keys_max, bytes_max: limit },
            None if purpose.is_write() => Error::TooLarge { endpoint, part: Part::Request, bytes: None, limit },
            // For a read, the response is too large, and the node's message says what to request
            // instead.
            None => Error::Invalid { endpoint, cause, reason },
        },
        // Another node may have capacity, or this node may have capacity later.
        ErrorCode::TooMany | ErrorCode::WatchOverloaded if !purpose.is_write() => {
            return retry(Error::Unavailable { endpoint, cause, reason }, Weight::Reason);
        }
        ErrorCode::Invalid | ErrorCode::WatchOverloaded => Error::Invalid { endpoint, cause, reason },
        // Each attempt pauses writes for a while, so the caller decides whether to retry.
        ErrorCode::NotHandedOver => Error::Unavailable { endpoint, cause, reason },
        ErrorCode::Unsupported => Error::Unsupported { endpoint, cause },
        ErrorCode::LeaseUnknown => Error::LeaseUnknown { endpoint, cause },
        ErrorCode::LeaseExists => Error::LeaseExists { endpoint, cause },
        ErrorCode::SessionUnknown => Error::SessionUnknown { endpoint, cause },
        ErrorCode::AnswerForgotten => Error::AnswerForgotten { endpoint, cause },
        ErrorCode::NoSpace => Error::NoSpace { endpoint, cause },
        ErrorCode::KeyUnknown => Error::KeyUnknown { endpoint, cause },
        ErrorCode::TooMany => Error::TooMany { endpoint, cause, reason },
        ErrorCode::Permission => Error::Permission { endpoint, cause, reason },
        ErrorCode::Compacted => Error::CompactedRevision { endpoint, cause, compacted },
        ErrorCode::FutureRevision => Error::FutureRevision { endpoint, cause },
        ErrorCode::Corrupt => Error::Corrupt { endpoint, cause },
    })
}

/// Converts a failed dial into the caller's error. The error has a field for the address, so the
/// message omits it.
pub fn connect_error(endpoint: &str, error: &ConnectError) -> Error {
    let (cause, reason) = match error {
        ConnectError::Tls { reason, .. } => {
            (format!("TLS: {reason}"), error.is_outside_validity().then_some(Reason::OutsideValidity))
        }
        ConnectError::WrongPeer { found, wanted, .. } => {
            (format!("{found} responded, but {wanted} was expected"), None)
        }
        ConnectError::PeerIdentity { cause, .. } => (format!("the node cannot be identified: {cause}"), None),
        ConnectError::Refused { code: RefusalCode::Done, reason, .. } => (reason.clone(), None),
        // The client's credentials have a readable identity, so only a revocation leads to this code.
        ConnectError::Refused { code, reason, .. } => (
            format!("the node refused the connection: {reason}"),
            (*code == RefusalCode::NoIdentity).then_some(Reason::Revoked),
        ),
        ConnectError::Resolve { detail, .. } => (format!("the address does not resolve: {detail}"), None),
        ConnectError::Socket { detail, .. } => (format!("no local socket: {detail}"), None),
        ConnectError::Unreachable { reason, .. } => (format!("unreachable: {reason}"), Some(Reason::Unreachable)),
        ConnectError::TimedOut { after, .. } => (no_response(*after), Some(Reason::NoResponse)),
        ConnectError::Protocol { reason, .. } => (format!("it does not speak this protocol: {reason}"), None),
    };
    let endpoint = endpoint.to_owned();
    if !error.is_permission() {
        Error::Unavailable { endpoint, cause, reason }
    } else if matches!(error, ConnectError::Refused { .. }) {
        Error::Permission { endpoint, cause, reason }
    } else {
        Error::Tls { endpoint, cause, reason }
    }
}

/// Returns the backoff after a round over all endpoints. It doubles with each round and is reduced
/// by a random amount of up to half, so that clients that failed together do not retry together.
/// `jitter` is from 0 to 1.
pub fn pause(round: u32, jitter: f64) -> Duration {
    assert!((0.0..=1.0).contains(&jitter), "jitter of {jitter} is not between 0 and 1");
    let backoff = PAUSE_FIRST.saturating_mul(1_u32 << round.min(10)).min(PAUSE_MAX);
    backoff.mul_f64(0.5 + jitter / 2.0)
}

/// The time limit for a dial: short at first, so that a dead endpoint does not delay the request,
/// and longer in later rounds, for slow networks.
pub fn dial_timeout(round: u32, remaining: Duration) -> Duration {
    DIAL_FIRST.saturating_mul(1_u32 << round.min(10)).min(DIAL_MAX).min(remaining)
}

/// Returns how long a node may leave packets unacknowledged before the client tries another one.
/// Later rounds allow more, so that a slow node has time to respond.
pub fn silence_timeout(round: u32) -> Duration {
    SILENCE_FIRST.saturating_mul(1_u32 << round.min(10))
}

/// Returns how long a responsive node may take for one attempt: a third of the remaining time, so
/// that two other nodes can be tried. A write that must not be sent twice gets all the remaining
/// time. The time that a large value spends on the link is added to this.
pub fn attempt_timeout(purpose: Purpose, remaining: Duration) -> Duration {
    let least = match purpose {
        Purpose::Write => remaining,
        Purpose::RepeatableWrite | Purpose::OpenSession => WRITE_ATTEMPT_MIN,
        Purpose::Read | Purpose::LeaseRead | Purpose::StaleRead => READ_ATTEMPT_MIN,
    };
    (remaining / 3).max(least).min(remaining)
}

/// Returns how much of a request's `timeout` must be left for a retry to have a fair chance of a
/// response.
pub(crate) fn retry_time_min(timeout: Duration) -> Duration {
    (timeout / 8).min(RETRY_TIME_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const READS: [Purpose; 3] = [Purpose::Read, Purpose::LeaseRead, Purpose::StaleRead];

    fn answered(code: ErrorCode) -> Failure {
        Failure::Node(wire::Error { code: code.into(), message: "because".into(), limit: 7, ..wire::Error::default() })
    }

    fn is_retry(verdict: &Verdict) -> bool {
        matches!(verdict, Verdict::Retry { .. })
    }

    #[test]
    fn a_write_that_may_have_arrived_is_never_sent_again() {
        let doubtful = [
            Failure::Lost("the connection broke".into()),
            Failure::Silent(Duration::from_secs(5)),
            Failure::Nonsense,
            answered(ErrorCode::OutcomeUnknown),
            answered(ErrorCode::Timeout),
            answered(ErrorCode::Internal),
            Failure::Node(wire::Error { code: 999, message: String::new(), ..wire::Error::default() }),
        ];
        for failure in doubtful {
            let shown = format!("{failure:?}");
            let verdict = judge(Purpose::Write, "n1:1", failure);
            assert!(matches!(verdict, Verdict::Fail(Error::OutcomeUnknown { .. })), "{shown} resulted in {verdict:?}");
        }
    }

    #[test]
    fn a_write_that_may_be_repeated_goes_again_and_the_doubt_stays() {
        for failure in [
            Failure::Lost("the connection broke".into()),
            Failure::Silent(Duration::from_secs(5)),
            answered(ErrorCode::OutcomeUnknown),
            answered(ErrorCode::Timeout),
            answered(ErrorCode::Internal),
        ] {
            let shown = format!("{failure:?}");
            let verdict = judge(Purpose::RepeatableWrite, "n1:1", failure);
            let Verdict::Retry { error, .. } = verdict else { panic!("{shown} resulted in {verdict:?}") };
            assert!(!error.is_certainly_not_applied(), "{shown} resulted in {error:?}");
        }
        let verdict = judge(Purpose::RepeatableWrite, "n1:1", answered(ErrorCode::Unavailable));
        let Verdict::Retry { error, .. } = verdict else { panic!("a refusal resulted in {verdict:?}") };
        assert!(error.is_certainly_not_applied());
    }

    #[test]
    fn a_session_is_not_waited_for_when_a_node_says_that_it_cannot() {
        let verdict = judge(Purpose::OpenSession, "n1:1", answered(ErrorCode::Unavailable));
        assert!(matches!(verdict, Verdict::Fail(Error::Unavailable { .. })), "{verdict:?}");
        assert!(is_retry(&judge(Purpose::OpenSession, "n1:1", answered(ErrorCode::NotLeader))));
    }

    #[test]
    fn the_oldest_readable_revision_reaches_the_caller() {
        let Failure::Node(error) = answered(ErrorCode::Compacted) else { panic!("expected an error from a node") };
        let verdict = judge(Purpose::Read, "n1:1", Failure::Node(wire::Error { compacted: Some(30), ..error }));
        let Verdict::Fail(Error::CompactedRevision { compacted, .. }) = verdict else { panic!("{verdict:?}") };
        assert_eq!(compacted, Some(30));
    }

    #[test]
    fn a_write_that_was_certainly_not_applied_goes_again() {
        let unreachable = ConnectError::Unreachable { address: "n1:1".into(), reason: "gone".into() };
        let harmless = [
            Failure::Connect(unreachable),
            Failure::NotSent("the connection had ended".into()),
            answered(ErrorCode::NotLeader),
            answered(ErrorCode::Unavailable),
        ];
        for failure in harmless {
            let shown = format!("{failure:?}");
            let verdict = judge(Purpose::Write, "n1:1", failure);
            assert!(is_retry(&verdict), "{shown} resulted in {verdict:?}");
        }
    }

    #[test]
    fn a_read_goes_again_after_anything_that_another_node_may_mend() {
        for purpose in READS {
            for failure in [
                Failure::Lost("the connection broke".into()),
                Failure::Silent(Duration::from_secs(1)),
                answered(ErrorCode::OutcomeUnknown),
                answered(ErrorCode::Timeout),
                answered(ErrorCode::NotLeader),
                answered(ErrorCode::Unavailable),
                answered(ErrorCode::TooMany),
            ] {
                let shown = format!("{failure:?}");
                let verdict = judge(purpose, "n1:1", failure);
                assert!(is_retry(&verdict), "{shown} resulted in {verdict:?}");
            }
        }
    }

    #[test]
    fn what_no_node_will_answer_otherwise_fails_at_once() {
        for purpose in [Purpose::Write, Purpose::RepeatableWrite, Purpose::Read, Purpose::StaleRead] {
            for code in [
                ErrorCode::Invalid,
                ErrorCode::Unsupported,
                ErrorCode::TooLarge,
                ErrorCode::Permission,
                ErrorCode::Compacted,
                ErrorCode::FutureRevision,
                ErrorCode::Corrupt,
                ErrorCode::LeaseUnknown,
                ErrorCode::LeaseExists,
                ErrorCode::SessionUnknown,
                ErrorCode::AnswerForgotten,
                ErrorCode::NoSpace,
                ErrorCode::KeyUnknown,
            ] {
                let verdict = judge(purpose, "n1:1", answered(code));
                assert!(matches!(verdict, Verdict::Fail(_)), "{code:?} resulted in {verdict:?}");
            }
        }
        // A read is retried instead, because another node may have capacity.
        let verdict = judge(Purpose::Write, "n1:1", answered(ErrorCode::TooMany));
        assert!(matches!(verdict, Verdict::Fail(Error::TooMany { .. })), "{verdict:?}");
    }

    #[test]
    fn leadership_that_was_not_handed_over_is_not_tried_again() {
        let verdict = judge(Purpose::Write, "n1:1", answered(ErrorCode::NotHandedOver));
        assert!(matches!(verdict, Verdict::Fail(Error::Unavailable { .. })), "{verdict:?}");
    }

    #[test]
    fn a_node_that_is_not_the_leader_says_where_to_go() {
        let leader = wire::Member { client_address: "n2:1".into(), ..wire::Member::default() };
        let failure = Failure::Node(wire::Error {
            code: ErrorCode::NotLeader.into(),
            message: "not the leader".into(),
            leader: Some(leader),
            ..wire::Error::default()
        });
        let Verdict::Retry { leader, weight, .. } = judge(Purpose::Write, "n1:1", failure) else {
            panic!("a redirect has to be followed")
        };
        assert_eq!((leader.as_deref(), weight), (Some("n2:1"), Weight::Redirect));
    }

    #[test]
    fn a_leader_that_was_found_while_a_node_did_not_answer_is_next() {
        for purpose in [Purpose::Write, Purpose::RepeatableWrite, Purpose::Read] {
            let failure = Failure::LeaderElsewhere { leader: "n2:1".into(), after: Duration::from_millis(160) };
            let Verdict::Retry { leader, error, weight } = judge(purpose, "n1:1", failure) else {
                panic!("nothing was sent, so any request may be retried")
            };
            assert_eq!((leader.as_deref(), weight), (Some("n2:1"), Weight::Silence));
            assert!(error.is_certainly_not_applied(), "{error:?}");
        }
    }

    #[test]
    fn a_node_that_is_merely_slow_gets_more_time_in_each_round() {
        assert_eq!(silence_timeout(0), SILENCE_FIRST);
        assert_eq!(silence_timeout(3), 8 * SILENCE_FIRST);
        assert!(silence_timeout(u32::MAX) > Duration::from_secs(60));
    }

    #[test]
    fn the_limit_of_the_node_reaches_the_caller() {
        let verdict = judge(Purpose::Write, "n1:1", answered(ErrorCode::TooLarge));
        assert_eq!(
            verdict,
            Verdict::Fail(Error::TooLarge { endpoint: "n1:1".into(), part: Part::Request, bytes: None, limit: 7 })
        );
        let Failure::Node(error) = answered(ErrorCode::TooLarge) else { panic!("expected an error from a node") };
        let cause = error.message.clone();
        let too_much = Failure::Node(wire::Error { keys_limit: Some(3), ..error.clone() });
        let expected =
            Error::RangeTooLarge { endpoint: "n1:1".into(), cause: cause.clone(), keys_max: 3, bytes_max: 7 };
        assert_eq!(judge(Purpose::Write, "n1:1", too_much), Verdict::Fail(expected));
        let too_many = Failure::Node(wire::Error { keys_limit: Some(3), limit: 0, ..error });
        let expected = Error::Invalid { endpoint: "n1:1".into(), cause, reason: None };
        assert_eq!(judge(Purpose::Write, "n1:1", too_many), Verdict::Fail(expected));
    }

    #[test]
    fn refused_certificates_are_told_from_nodes_that_are_down() {
        let address = || "n1:1".to_owned();
        let tls =
            ConnectError::Tls { address: address(), alert: 48, by_peer: true, reason: "unknown authority".into() };
        assert!(connect_error("n1:1", &tls).is_permission());
        let role = ConnectError::Refused {
            address: address(),
            code: RefusalCode::WrongRole,
            reason: "a node's certificate".into(),
        };
        assert!(connect_error("n1:1", &role).is_permission());
        let closing = ConnectError::Refused {
            address: address(),
            code: RefusalCode::Done,
            reason: "the node is shutting down".into(),
        };
        assert!(!connect_error("n1:1", &closing).is_permission());
    }

    #[test]
    fn a_failed_dial_has_its_reason_whatever_the_message_says() {
        let reason = |error| connect_error("n1:1", &error).reason();
        let tls =
            |alert, text: &str| ConnectError::Tls { address: "n1:1".into(), alert, by_peer: true, reason: text.into() };
        assert_eq!(reason(tls(45, "in other words")), Some(Reason::OutsideValidity));
        assert_eq!(reason(tls(48, "the CA `clockwork` is unknown")), None);
        let refused = |code| ConnectError::Refused { address: "n1:1".into(), code, reason: "in other words".into() };
        assert_eq!(reason(refused(RefusalCode::NoIdentity)), Some(Reason::Revoked));
        assert_eq!(reason(refused(RefusalCode::WrongCluster)), None);
    }

    #[test]
    fn pauses_double_up_to_a_limit_and_differ_between_clients() {
        assert_eq!((pause(0, 0.0), pause(0, 1.0)), (Duration::from_millis(10), Duration::from_millis(20)));
        assert_eq!(pause(1, 1.0), Duration::from_millis(40));
        assert_eq!((pause(40, 0.0), pause(40, 1.0)), (PAUSE_MAX / 2, PAUSE_MAX));
    }

    #[test]
    fn nothing_waits_beyond_the_deadline() {
        let remaining = Duration::from_millis(100);
        assert_eq!(dial_timeout(0, remaining), remaining);
        assert_eq!(dial_timeout(9, Duration::from_secs(60)), DIAL_MAX);
        for purpose in READS.into_iter().chain([Purpose::Write, Purpose::RepeatableWrite, Purpose::OpenSession]) {
            assert_eq!(attempt_timeout(purpose, remaining), remaining, "{purpose:?}");
        }
        let six = Duration::from_secs(6);
        assert_eq!(attempt_timeout(Purpose::Write, six), six);
        assert_eq!(attempt_timeout(Purpose::RepeatableWrite, six), six / 3);
        assert_eq!(attempt_timeout(Purpose::Read, six), six / 3);
    }
}
