//! The path of one request: which node to try next, when to pause, and when to give up.
//!
//! A route consists of rounds. Each round tries every address at most once, and gives priority to
//! leader hints. Two nodes that each believe that the other is the leader therefore cannot send a
//! request back and forth. There is a pause after each round.
//!
//! A repeatable write is a write that is safe to send again. An attempt at such a write may have
//! been applied although no response arrived. After such an attempt, only two results are
//! conclusive: a successful response, and a rejection by the state machine. Such a rejection is
//! conclusive because it is the write's original response. A rejection before the write enters the
//! log, for lack of space or of a session, says nothing about the earlier attempt. The route
//! continues after a rejection for lack of space, because a later attempt may still learn the
//! outcome. A node looks for the write's cached response before it rejects the write, and the node
//! has that response once it has applied the earlier attempt.

use crate::error::{Error, Human, Reason, no_response};
use crate::routing::directory::{Address, Directory};
use crate::routing::policy::{self, Purpose, Verdict, Weight};
use std::time::{Duration, Instant};

/// The retry state of one request: the current round, the nodes tried and the errors so far.
#[derive(Debug)]
pub struct Route {
    purpose: Purpose,
    round: u32,
    tried: Vec<Address>,
    hint: Option<Address>,
    /// Whether a node responded in this round.
    reached: bool,
    /// See [`Route::waits_for_leader`].
    waits_for_leader: bool,
    /// A certificate or permission error in this round.
    refused: Option<Error>,
    /// The errors from removed nodes in this round.
    removed: Vec<Error>,
    /// The error to report at the deadline.
    best_error: Option<(Weight, Error)>,
    doubt: Doubt,
}

/// Remembers that an attempt at a change may have been applied, so that no later failure denies it.
#[derive(Debug, Default)]
pub struct Doubt(Option<UncertainAttempt>);

#[derive(Debug)]
struct UncertainAttempt {
    endpoint: String,
    cause: String,
    reason: Option<Reason>,
}

impl Doubt {
    /// Records the error of an attempt.
    pub fn note(&mut self, error: &Error) {
        if let Error::OutcomeUnknown { endpoint, cause, reason } = error {
            self.0 = Some(UncertainAttempt { endpoint: endpoint.clone(), cause: cause.clone(), reason: *reason });
        }
    }

    /// Converts the error of the last attempt into the error of the whole request.
    #[must_use]
    pub fn conclude(&self, error: Error) -> Error {
        match &self.0 {
            Some(UncertainAttempt { endpoint, cause, .. }) if error.is_certainly_not_applied() => {
                let cause = format!("{cause}; a later attempt failed: {}", error.detail());
                Error::OutcomeUnknown { endpoint: endpoint.clone(), cause, reason: None }
            }
            Some(_) | None => error,
        }
    }

    pub(crate) fn exists(&self) -> bool {
        self.0.is_some()
    }
}

impl Route {
    /// Starts the first round.
    #[must_use]
    pub fn new(purpose: Purpose) -> Route {
        Route {
            purpose,
            round: 0,
            tried: Vec::new(),
            hint: None,
            reached: false,
            waits_for_leader: true,
            refused: None,
            removed: Vec::new(),
            best_error: None,
            doubt: Doubt::default(),
        }
    }

    pub(crate) fn purpose(&self) -> Purpose {
        self.purpose
    }

    /// The number of completed rounds.
    pub fn round(&self) -> u32 {
        self.round
    }

    /// The next address to try; `None` when the round is over.
    pub fn next(&mut self, directory: &Directory, now: Instant) -> Option<Address> {
        let next = match self.hint.take().filter(|hint| !self.tried.contains(hint)) {
            Some(hint) => hint,
            None if self.tried.is_empty() => directory.first(self.purpose, now),
            None => {
                let candidates = directory.candidates(self.purpose, now);
                candidates.into_iter().find(|candidate| !self.tried.contains(candidate))?
            }
        };
        self.tried.push(next.clone());
        Some(next)
    }

    /// Records a failure, in the directory too.
    ///
    /// # Errors
    /// Returns the final error if the request must not be retried.
    pub fn failed(
        &mut self,
        directory: &mut Directory,
        address: &Address,
        verdict: Verdict,
        now: Instant,
    ) -> Result<(), Error> {
        let (leader, error, weight) = match verdict {
            // Once the earlier attempt is applied, its response is found even if the store is full.
            // Space may also become available again.
            Verdict::Fail(error @ (Error::NoSpace { .. } | Error::Corrupt { .. })) if self.doubt.exists() => {
                (None, error, Weight::Reason)
            }
            Verdict::Fail(error) => return Err(self.conclude(error)),
            Verdict::Retry { leader, error, weight } => (leader, error, weight),
        };
        match weight {
            Weight::Silence => directory.silent(address, now),
            Weight::Removed => {
                self.removed.push(error.clone());
                directory.silent(address, now);
            }
            Weight::Redirect | Weight::Leaderless | Weight::Reason => {
                self.reached = true;
                directory.not_leader(address);
            }
        }
        self.waits_for_leader &= weight != Weight::Reason;
        match leader {
            // The caller chose the nodes for a stale read.
            Some(_) if self.purpose == Purpose::StaleRead => {}
            // Another node reported itself as the leader while this node did not respond.
            Some(leader) if weight == Weight::Silence => self.found(directory, &leader),
            Some(leader) => self.hint = Some(directory.follow(&leader)),
            None => {}
        }
        self.doubt.note(&error);
        if error.is_permission() {
            self.refused = Some(error.clone());
        }
        if self.best_error.as_ref().is_none_or(|(known, _)| weight >= *known) {
            self.best_error = Some((weight, error));
        }
        Ok(())
    }

    /// Tries this leader next. It may already have been tried in this round, before it became the
    /// leader.
    pub fn found(&mut self, directory: &mut Directory, leader: &str) {
        let leader = directory.follow(leader);
        self.tried.retain(|tried| *tried != leader);
        self.hint = Some(leader);
    }

    /// Returns whether this round failed only because there was no leader. The pause after it may
    /// then end as soon as a leader is elected. If a node rejected the request for another reason,
    /// the pause serves to reduce that node's load.
    pub fn waits_for_leader(&self) -> bool {
        self.waits_for_leader && self.purpose != Purpose::StaleRead
    }

    /// Returns whether no further attempt should begin, with `remaining` of the request's `timeout`
    /// left.
    ///
    /// An attempt just before the deadline would probably get no response. It would turn a write
    /// that was certainly not applied into one with an unknown outcome, and replace a node's reason
    /// with a timeout. A request that has no such result to lose is tried until the deadline.
    pub fn is_too_late(&self, remaining: Duration, timeout: Duration) -> bool {
        let has_result = !self.doubt.exists() && !matches!(self.best_error, None | Some((_, Error::TimedOut { .. })));
        remaining.is_zero() || (has_result && remaining < policy::retry_time_min(timeout))
    }

    /// Ends a round, and returns the pause before the next one; `jitter` is from 0 to 1.
    ///
    /// # Errors
    /// Fails if waiting cannot help: no node responded and an attempt failed because of
    /// certificates, or all nodes that the caller chose for a stale read were removed from the
    /// cluster. Other requests continue, because the client may discover other members.
    pub fn end_round(&mut self, jitter: f64) -> Result<Duration, Error> {
        let mut removed = std::mem::take(&mut self.removed);
        if self.purpose == Purpose::StaleRead
            && removed.len() == self.tried.len()
            && let Some(error) = removed.pop()
        {
            return Err(self.conclude(error));
        }
        if let Some(refused) = self.refused.take().filter(|_| !self.reached) {
            return Err(self.conclude(refused));
        }
        let pause = policy::pause(self.round, jitter);
        self.round += 1;
        self.tried.clear();
        self.hint = None;
        self.reached = false;
        self.waits_for_leader = true;
        // Any newer error replaces an error from an earlier round.
        if let Some((weight, _)) = &mut self.best_error {
            *weight = Weight::Redirect;
        }
        Ok(pause)
    }

    /// Returns the final error, taking into account that an earlier attempt may have been applied.
    fn conclude(&self, error: Error) -> Error {
        if error.is_outcome() { error } else { self.doubt.conclude(error) }
    }

    pub(crate) fn doubt(&self) -> &Doubt {
        &self.doubt
    }

    /// Returns the error to report at the deadline: "outcome unknown" if an attempt may have been
    /// applied, and otherwise the most useful error.
    pub fn give_up(&self, directory: &Directory, timeout: Duration) -> Error {
        // The last attempt had only the rest of the time, which says nothing about the caller's timeout.
        if let Some(UncertainAttempt { endpoint, cause, reason }) = &self.doubt.0 {
            let cause = match reason {
                Some(Reason::NoResponse) => no_response(timeout),
                _ => format!("{cause}, and no node reported the outcome within {}", Human(timeout)),
            };
            return Error::OutcomeUnknown { endpoint: endpoint.clone(), cause, reason: *reason };
        }
        match self.best_error.clone() {
            Some((_, Error::TimedOut { endpoint, cause, .. })) => Error::TimedOut { endpoint, after: timeout, cause },
            Some((_, Error::Unavailable { endpoint, reason: reason @ Some(Reason::NoResponse), .. })) => {
                Error::Unavailable { endpoint, cause: no_response(timeout), reason }
            }
            Some((_, error)) => error,
            None => Error::Unavailable {
                endpoint: directory.configured()[0].to_string(),
                cause: format!("nothing could be sent within {}", Human(timeout)),
                reason: None,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unavailable(endpoint: &str, cause: &str) -> Error {
        Error::Unavailable { endpoint: endpoint.into(), cause: cause.into(), reason: None }
    }

    fn redirect(from: &str, to: &str) -> Verdict {
        Verdict::Retry { leader: Some(to.into()), error: unavailable(from, "not the leader"), weight: Weight::Redirect }
    }

    fn silence(at: &str) -> Verdict {
        Verdict::Retry { leader: None, error: unavailable(at, "unreachable"), weight: Weight::Silence }
    }

    fn tls(at: &str) -> Verdict {
        let error = Error::Tls { endpoint: at.into(), cause: "unknown authority".into(), reason: None };
        Verdict::Retry { leader: None, error, weight: Weight::Silence }
    }

    struct Walk {
        directory: Directory,
        route: Route,
        now: Instant,
    }

    impl Walk {
        fn new(purpose: Purpose, endpoints: &[&str]) -> Walk {
            let directory = Directory::new(endpoints.iter().map(|endpoint| (*endpoint).into()).collect());
            Walk { directory, route: Route::new(purpose), now: Instant::now() }
        }

        fn next(&mut self) -> Option<String> {
            self.route.next(&self.directory, self.now).map(|address| address.to_string())
        }

        fn failed(&mut self, at: &str, verdict: Verdict) -> Result<(), Error> {
            self.route.failed(&mut self.directory, &at.into(), verdict, self.now)
        }
    }

    #[test]
    fn a_hint_is_followed_before_the_other_endpoints() {
        let mut walk = Walk::new(Purpose::Write, &["a:1", "b:1"]);
        assert_eq!(walk.next().as_deref(), Some("a:1"));
        walk.failed("a:1", redirect("a:1", "c:1")).unwrap();
        assert_eq!(walk.next().as_deref(), Some("c:1"));
        walk.failed("c:1", silence("c:1")).unwrap();
        assert_eq!(walk.next().as_deref(), Some("b:1"));
        walk.failed("b:1", silence("b:1")).unwrap();
        assert_eq!(walk.next(), None, "the round is over");
    }

    #[test]
    fn two_nodes_that_point_at_each_other_are_left_after_one_visit_each() {
        let mut walk = Walk::new(Purpose::Write, &["a:1"]);
        assert_eq!(walk.next().as_deref(), Some("a:1"));
        walk.failed("a:1", redirect("a:1", "b:1")).unwrap();
        assert_eq!(walk.next().as_deref(), Some("b:1"));
        walk.failed("b:1", redirect("b:1", "a:1")).unwrap();
        assert_eq!(walk.next(), None);
        let pause = walk.route.end_round(0.5).unwrap();
        assert!(pause > Duration::ZERO, "a pause of {pause:?} is a busy loop");
        assert_eq!((walk.route.round(), walk.next().as_deref()), (1, Some("a:1")));
    }

    fn leaderless(at: &str) -> Verdict {
        Verdict::Retry { leader: None, error: unavailable(at, "no leader"), weight: Weight::Leaderless }
    }

    #[test]
    fn a_node_that_has_become_the_leader_is_asked_again_in_the_same_round() {
        let mut walk = Walk::new(Purpose::RepeatableWrite, &["a:1", "b:1", "c:1"]);
        assert_eq!(walk.next().as_deref(), Some("a:1"));
        walk.failed("a:1", leaderless("a:1")).unwrap();
        assert_eq!(walk.next().as_deref(), Some("b:1"));
        let elsewhere = Verdict::Retry {
            leader: Some("a:1".into()),
            error: unavailable("b:1", "unreachable"),
            weight: Weight::Silence,
        };
        walk.failed("b:1", elsewhere).unwrap();
        assert_eq!(walk.next().as_deref(), Some("a:1"));
    }

    #[test]
    fn a_pause_ends_with_a_new_leader_only_if_that_is_what_was_missing() {
        let mut walk = Walk::new(Purpose::Write, &["a:1", "b:1"]);
        walk.next();
        walk.failed("a:1", leaderless("a:1")).unwrap();
        walk.next();
        walk.failed("b:1", silence("b:1")).unwrap();
        assert!(walk.route.waits_for_leader());
        walk.route.end_round(0.5).unwrap();
        walk.route.found(&mut walk.directory, "b:1");
        assert_eq!(walk.next().as_deref(), Some("b:1"));
        let overloaded =
            Verdict::Retry { leader: None, error: unavailable("b:1", "overloaded"), weight: Weight::Reason };
        walk.failed("b:1", overloaded).unwrap();
        assert!(!walk.route.waits_for_leader(), "an overloaded node must not get additional requests");
        walk.route.end_round(0.5).unwrap();
        assert!(walk.route.waits_for_leader(), "an overload does not affect the next round");
        assert!(!Route::new(Purpose::StaleRead).waits_for_leader(), "the caller chose the nodes");
    }

    #[test]
    fn a_bad_certificate_is_an_error_at_once_but_only_after_every_endpoint_had_its_turn() {
        let mut walk = Walk::new(Purpose::Read, &["a:1", "b:1"]);
        walk.next();
        walk.failed("a:1", tls("a:1")).unwrap();
        assert_eq!(walk.next().as_deref(), Some("b:1"));
        walk.failed("b:1", silence("b:1")).unwrap();
        assert!(matches!(walk.route.end_round(0.5), Err(Error::Tls { .. })));
    }

    #[test]
    fn one_node_with_a_bad_certificate_does_not_stop_a_cluster_that_answers() {
        let mut walk = Walk::new(Purpose::Write, &["a:1", "b:1"]);
        walk.next();
        walk.failed("a:1", tls("a:1")).unwrap();
        walk.next();
        let no_leader = Verdict::Retry { leader: None, error: unavailable("b:1", "no leader"), weight: Weight::Reason };
        walk.failed("b:1", no_leader).unwrap();
        assert!(walk.route.end_round(0.5).is_ok());
    }

    #[test]
    fn what_a_node_said_tells_more_than_silence() {
        let mut walk = Walk::new(Purpose::Write, &["a:1", "b:1"]);
        walk.next();
        let no_leader = Verdict::Retry { leader: None, error: unavailable("a:1", "no leader"), weight: Weight::Reason };
        walk.failed("a:1", no_leader).unwrap();
        walk.next();
        walk.failed("b:1", silence("b:1")).unwrap();
        let error = walk.route.give_up(&walk.directory, Duration::from_secs(5));
        assert_eq!(error, unavailable("a:1", "no leader"));
    }

    #[test]
    fn an_unreachable_node_is_reported_with_the_time_of_the_whole_request() {
        let mut walk = Walk::new(Purpose::Read, &["a:1"]);
        walk.next();
        let late = transport::ConnectError::TimedOut { address: "a:1".into(), after: Duration::from_millis(423) };
        walk.failed("a:1", policy::judge(Purpose::Read, "a:1", policy::Failure::Connect(late))).unwrap();
        let error = walk.route.give_up(&walk.directory, Duration::from_secs(5));
        assert_eq!(error.to_string(), "no response within 5 s");
    }

    #[test]
    fn a_write_without_a_response_is_reported_with_the_time_of_the_whole_request() {
        let mut walk = Walk::new(Purpose::RepeatableWrite, &["a:1"]);
        walk.next();
        let silent = policy::Failure::Silent(Duration::from_millis(423));
        walk.failed("a:1", policy::judge(Purpose::RepeatableWrite, "a:1", silent)).unwrap();
        let error = walk.route.give_up(&walk.directory, Duration::from_secs(5));
        assert_eq!(error.to_string(), "the outcome of the write is unknown: no response within 5 s");
    }

    #[test]
    fn a_dead_leader_tells_more_than_the_node_that_pointed_to_it() {
        let mut walk = Walk::new(Purpose::Write, &["a:1"]);
        walk.next();
        walk.failed("a:1", redirect("a:1", "b:1")).unwrap();
        walk.next();
        walk.failed("b:1", silence("b:1")).unwrap();
        let error = walk.route.give_up(&walk.directory, Duration::from_secs(5));
        assert_eq!(error, unavailable("b:1", "unreachable"));
    }

    fn unknown_outcome(at: &str) -> Verdict {
        let error = Error::OutcomeUnknown { endpoint: at.into(), cause: "the connection broke".into(), reason: None };
        Verdict::Retry { leader: None, error, weight: Weight::Silence }
    }

    #[test]
    fn a_doubt_outlives_every_refusal_that_comes_from_before_the_log() {
        let endpoint = || "b:1".to_owned();
        let cause = || "because".to_owned();
        for refusal in [
            Error::SessionUnknown { endpoint: endpoint(), cause: cause() },
            Error::TooMany { endpoint: endpoint(), cause: cause(), reason: None },
            Error::Invalid { endpoint: endpoint(), cause: cause(), reason: None },
            Error::Permission { endpoint: endpoint(), cause: cause(), reason: None },
        ] {
            let mut walk = Walk::new(Purpose::RepeatableWrite, &["a:1", "b:1"]);
            walk.next();
            walk.failed("a:1", unknown_outcome("a:1")).unwrap();
            walk.next();
            let error = walk.failed("b:1", Verdict::Fail(refusal)).unwrap_err();
            assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error:?}");
            assert_eq!(error.endpoint(), "a:1", "the error names the node that may have applied the write");
        }
    }

    #[test]
    fn a_write_in_doubt_is_tried_on_where_there_is_no_room_for_new_ones() {
        let no_space = || Error::NoSpace { endpoint: "b:1".into(), cause: "full".into() };
        let mut walk = Walk::new(Purpose::RepeatableWrite, &["a:1", "b:1"]);
        walk.next();
        walk.failed("a:1", unknown_outcome("a:1")).unwrap();
        for _ in 0..3 {
            walk.next();
            walk.failed("b:1", Verdict::Fail(no_space())).unwrap();
            walk.route.end_round(0.5).unwrap();
        }
        let error = walk.route.give_up(&walk.directory, Duration::from_secs(5));
        assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error:?}");

        let mut walk = Walk::new(Purpose::RepeatableWrite, &["b:1"]);
        walk.next();
        assert_eq!(
            walk.failed("b:1", Verdict::Fail(no_space())),
            Err(no_space()),
            "the error is final if no earlier attempt has an unknown outcome"
        );
    }

    #[test]
    fn what_the_replicated_state_decided_settles_a_doubt() {
        let mut walk = Walk::new(Purpose::RepeatableWrite, &["a:1", "b:1"]);
        walk.next();
        walk.failed("a:1", unknown_outcome("a:1")).unwrap();
        walk.next();
        let unknown = Error::LeaseUnknown { endpoint: "b:1".into(), cause: "lease 7".into() };
        assert_eq!(walk.failed("b:1", Verdict::Fail(unknown.clone())), Err(unknown));
    }

    #[test]
    fn a_doubt_is_what_remains_at_the_deadline() {
        let mut walk = Walk::new(Purpose::RepeatableWrite, &["a:1", "b:1"]);
        walk.next();
        walk.failed("a:1", unknown_outcome("a:1")).unwrap();
        walk.next();
        let no_leader = Verdict::Retry { leader: None, error: unavailable("b:1", "no leader"), weight: Weight::Reason };
        walk.failed("b:1", no_leader).unwrap();
        walk.route.end_round(0.5).unwrap();
        let error = walk.route.give_up(&walk.directory, Duration::from_secs(5));
        assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error:?}");
    }

    #[test]
    fn a_refusal_is_not_put_at_risk_by_an_attempt_just_before_the_deadline() {
        let (timeout, little) = (Duration::from_secs(2), Duration::from_millis(2));
        for purpose in [Purpose::Write, Purpose::RepeatableWrite, Purpose::Read] {
            let mut walk = Walk::new(purpose, &["a:1"]);
            assert!(!walk.route.is_too_late(little, timeout), "the first attempt is always made");
            walk.next();
            walk.failed("a:1", leaderless("a:1")).unwrap();
            walk.route.end_round(0.5).unwrap();
            assert!(!walk.route.is_too_late(timeout / 4, timeout));
            assert!(walk.route.is_too_late(little, timeout));
            assert!(!walk.route.is_too_late(little, little * 2), "a short timeout allows retries too");
        }
    }

    #[test]
    fn a_write_in_doubt_is_tried_until_the_deadline() {
        let timeout = Duration::from_secs(2);
        let mut walk = Walk::new(Purpose::RepeatableWrite, &["a:1"]);
        walk.next();
        walk.failed("a:1", unknown_outcome("a:1")).unwrap();
        assert!(!walk.route.is_too_late(Duration::from_millis(2), timeout));
        assert!(walk.route.is_too_late(Duration::ZERO, timeout));
    }

    #[test]
    fn a_stale_read_does_not_wait_for_nodes_that_were_removed() {
        let removed = |at: &str| {
            let error = unavailable(at, "removed");
            Verdict::Retry { leader: None, error, weight: Weight::Removed }
        };
        let mut walk = Walk::new(Purpose::StaleRead, &["a:1", "b:1"]);
        walk.next();
        walk.failed("a:1", removed("a:1")).unwrap();
        assert_eq!(walk.next().as_deref(), Some("b:1"));
        walk.failed("b:1", silence("b:1")).unwrap();
        walk.route.end_round(0.5).expect("the unresponsive node may come back");
        assert_eq!(walk.next().as_deref(), Some("a:1"));
        walk.failed("a:1", removed("a:1")).unwrap();
        walk.next();
        walk.failed("b:1", removed("b:1")).unwrap();
        assert_eq!(walk.route.end_round(0.5), Err(unavailable("b:1", "removed")));

        let mut walk = Walk::new(Purpose::Read, &["a:1"]);
        walk.next();
        walk.failed("a:1", removed("a:1")).unwrap();
        walk.route.end_round(0.5).expect("the client may learn of other nodes");
    }

    #[test]
    fn a_stale_read_does_not_follow_the_leader() {
        let mut walk = Walk::new(Purpose::StaleRead, &["a:1"]);
        walk.next();
        walk.failed("a:1", redirect("a:1", "b:1")).unwrap();
        assert_eq!(walk.next(), None);
    }
}
