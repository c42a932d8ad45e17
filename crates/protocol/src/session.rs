//! Sessions give each write a sequence number, so that a retried write is applied only once.
//!
//! A session is part of the replicated state. Each write in a session has its own sequence number,
//! and the state machine caches the response for each number until the client no longer needs it. A
//! client that lost a response sends the same write with the same number to the current leader, and
//! gets the original response.
//!
//! # Rules
//! - A sequence number belongs to one write until the caller has a response or stops waiting. A
//!   caller that stops waiting (it drops the future, or gets "outcome unknown") also releases the
//!   number, because nobody will ask for that response.
//! - Each write also carries `oldest`, the lowest number still in use. The cluster may discard the
//!   responses for numbers below `oldest`. If a write with such a number arrives late, the cluster
//!   rejects it. An abandoned write therefore cannot be applied once a later write has arrived.
//! - The range from `oldest` to the newest number never exceeds [`WINDOW`], which bounds the number
//!   of cached responses. Once the window is full, a write that hangs therefore blocks other writes
//!   until its own deadline.
//! - If the cluster reports that it does not know a session, the client drops the session and all
//!   its sequence numbers. The write that got this error may be retried in a new session, but only
//!   if it is certain that none of its earlier attempts reached the cluster. The caller tracks the
//!   attempts and makes that decision.
//! - If the cluster cannot open a session (older software, an older format, or too many sessions),
//!   the client tries again after a pause. Until a session is open, writes have no sequence number
//!   and follow the retry rules for writes without a session.
//! - A session that has been idle for half of its time to live is replaced before the next write,
//!   because it may have expired. If the write used an expired session and the response that
//!   reports the expiry were lost, the client could not know the outcome of the write. Replacing
//!   the session early avoids this risk.
//!
//! This file does no I/O and never waits. The caller passes the current time as an argument. The
//! caller opens and closes the sessions.

use crate::proto::client as wire;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The maximum number of writes in one session from the oldest pending write to the newest. The
/// cluster caches that many responses per session.
pub const WINDOW: usize = 1024;

/// How long writes are sent without a session after a node reports that it does not support
/// sessions.
const PAUSE_UNSUPPORTED: Duration = Duration::from_secs(30);
/// How long writes are sent without a session after the cluster reports too many sessions.
const PAUSE_TOO_MANY: Duration = Duration::from_secs(10);
/// How long writes are sent without a session after any other rejection: the cluster has not
/// upgraded its format yet, or cannot open a session right now.
const PAUSE_OTHERWISE: Duration = Duration::from_secs(1);

/// The sequence number of one write. It must be released with [`Sessions::release`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "a number that is not given back keeps every later answer at the cluster"]
pub struct Number {
    session: u64,
    sequence: u64,
}

impl Number {
    /// The ID of the session that the number belongs to.
    #[must_use]
    pub fn session(self) -> u64 {
        self.session
    }
}

/// The step that the next write needs before it is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Take a number.
    Ready,
    /// Wait until a number is released.
    Full,
    /// Open a session first.
    ToOpen,
    /// Send the write without a sequence number.
    Without,
}

/// The reason why the cluster did not open a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenRefusal {
    /// A member's software or the cluster's format is too old for sessions.
    Unsupported,
    /// The cluster has its maximum number of sessions.
    TooMany,
    /// Any other reason.
    Other,
}

/// The session of one client.
#[derive(Debug)]
pub struct Sessions {
    window: usize,
    open: Option<Open>,
    /// The client does not request a session before this time.
    without_until: Option<Instant>,
}

#[derive(Debug)]
struct Open {
    id: u64,
    /// How long the cluster keeps an idle session, if it reported that.
    ttl: Option<Duration>,
    /// When a number was last taken, or when the session was opened.
    used: Instant,
    /// The lowest number in use, or the next number if none is in use.
    oldest: u64,
    /// Whether each number from `oldest` on is still in use. The first always is.
    taken: VecDeque<bool>,
}

impl Sessions {
    /// Starts without a session. `window` is the maximum count of sequence numbers from the oldest
    /// in use to the newest.
    ///
    /// # Panics
    /// If `window` is zero.
    #[must_use]
    pub fn new(window: usize) -> Sessions {
        assert!(window > 0, "the window must allow at least one write");
        Sessions { window, open: None, without_until: None }
    }

    /// Returns the step that the next write needs.
    #[must_use]
    pub fn standing(&self, now: Instant) -> Standing {
        match &self.open {
            Some(open) if open.is_stale(now) => Standing::ToOpen,
            Some(open) if open.taken.len() < self.window => Standing::Ready,
            Some(_) => Standing::Full,
            None if self.without_until.is_some_and(|until| now < until) => Standing::Without,
            None => Standing::ToOpen,
        }
    }

    /// Records that the cluster has opened this session, which was requested at `now`. A time to
    /// live of zero means that the cluster did not report it. The sequence numbers of an earlier
    /// session become invalid.
    ///
    /// # Panics
    /// If the session ID is zero, which means no session.
    pub fn opened(&mut self, id: u64, ttl: Duration, now: Instant) {
        assert!(id > 0, "a session ID must not be zero");
        self.without_until = None;
        let ttl = (!ttl.is_zero()).then_some(ttl);
        self.open = Some(Open { id, ttl, used: now, oldest: 1, taken: VecDeque::new() });
    }

    /// Records that no session can be opened right now. Drops any previous session, which was about
    /// to be replaced.
    pub fn refused(&mut self, refusal: impl Into<OpenRefusal>, now: Instant) {
        let pause = match refusal.into() {
            OpenRefusal::Unsupported => PAUSE_UNSUPPORTED,
            OpenRefusal::TooMany => PAUSE_TOO_MANY,
            OpenRefusal::Other => PAUSE_OTHERWISE,
        };
        self.open = None;
        self.without_until = Some(now + pause);
    }

    /// Takes the next number.
    ///
    /// # Panics
    /// Unless the standing is [`Standing::Ready`].
    pub fn take(&mut self, now: Instant) -> Number {
        let window = self.window;
        let open = self.open.as_mut().expect("a sequence number is taken only while a session is open");
        open.used = now;
        assert!(
            open.taken.len() < window,
            "the window of {window} is full: {} sequence numbers are in use",
            open.taken.len()
        );
        let sequence = open.oldest + open.taken.len() as u64;
        open.taken.push_back(true);
        Number { session: open.id, sequence }
    }

    /// The session fields of a write with this number; `None` if its session has been dropped.
    #[must_use]
    pub fn call(&self, number: Number) -> Option<wire::SessionCall> {
        let open = self.open.as_ref().filter(|open| open.id == number.session)?;
        Some(wire::SessionCall { session: open.id, sequence: number.sequence, oldest: open.oldest })
    }

    /// Releases a number. Returns how many more can now be taken.
    ///
    /// # Panics
    /// If it was released before.
    pub fn release(&mut self, number: Number) -> usize {
        let Some(open) = self.open.as_mut().filter(|open| open.id == number.session) else { return 0 };
        let offset = number.sequence.checked_sub(open.oldest).and_then(|offset| usize::try_from(offset).ok());
        let taken = offset.and_then(|offset| open.taken.get_mut(offset)).filter(|taken| **taken);
        *taken.unwrap_or_else(|| panic!("sequence number {} was already released", number.sequence)) = false;
        let before = open.taken.len();
        while open.taken.front() == Some(&false) {
            open.taken.pop_front();
            open.oldest += 1;
        }
        before - open.taken.len()
    }

    /// Records that the cluster does not know this session.
    pub fn forget(&mut self, session: u64) {
        self.open.take_if(|open| open.id == session);
    }

    /// The ID of the open session.
    #[must_use]
    pub fn current(&self) -> Option<u64> {
        self.open.as_ref().map(|open| open.id)
    }
}

impl Open {
    /// Returns whether the session may have expired. The cluster's clock gains on the client's only
    /// by clock drift, and sometimes stops, so half of the time to live is a safe threshold.
    fn is_stale(&self, now: Instant) -> bool {
        self.ttl.is_some_and(|ttl| now.saturating_duration_since(self.used) > ttl / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(60);

    fn take(sessions: &mut Sessions) -> Number {
        sessions.take(Instant::now())
    }

    fn open(window: usize) -> Sessions {
        let mut sessions = Sessions::new(window);
        sessions.opened(5, TTL, Instant::now());
        sessions
    }

    fn wire_fields(sessions: &Sessions, number: Number) -> (u64, u64, u64) {
        let call = sessions.call(number).unwrap();
        (call.session, call.sequence, call.oldest)
    }

    #[test]
    fn each_write_has_a_number_of_its_own_and_tells_the_oldest() {
        let mut sessions = open(8);
        let (first, second) = (take(&mut sessions), take(&mut sessions));
        assert_eq!(wire_fields(&sessions, first), (5, 1, 1));
        assert_eq!(wire_fields(&sessions, second), (5, 2, 1));
        assert_eq!(sessions.release(first), 1);
        assert_eq!(wire_fields(&sessions, second), (5, 2, 2));
    }

    #[test]
    fn an_answer_in_the_middle_keeps_the_oldest_where_it_is() {
        let mut sessions = open(8);
        let numbers: Vec<Number> = (0..4).map(|_| take(&mut sessions)).collect();
        assert_eq!(sessions.release(numbers[1]), 0);
        assert_eq!(sessions.release(numbers[2]), 0);
        assert_eq!(wire_fields(&sessions, numbers[3]).2, 1);
        assert_eq!(sessions.release(numbers[0]), 3, "releasing the oldest sequence number frees all three slots");
        assert_eq!(wire_fields(&sessions, numbers[3]).2, 4);
    }

    #[test]
    fn a_full_window_waits_for_its_oldest() {
        let now = Instant::now();
        let mut sessions = open(2);
        let (first, second) = (take(&mut sessions), take(&mut sessions));
        assert_eq!(sessions.standing(now), Standing::Full);
        let _ = sessions.release(second);
        assert_eq!(sessions.standing(now), Standing::Full, "both responses are kept until the first write completes");
        let _ = sessions.release(first);
        assert_eq!(sessions.standing(now), Standing::Ready);
    }

    #[test]
    fn numbers_of_a_session_that_was_dropped_mean_nothing() {
        let now = Instant::now();
        let mut sessions = open(8);
        let old = take(&mut sessions);
        sessions.forget(5);
        assert_eq!(sessions.standing(now), Standing::ToOpen);
        sessions.opened(6, TTL, now);
        let new = take(&mut sessions);
        assert_eq!(sessions.call(old), None);
        assert_eq!(sessions.release(old), 0);
        sessions.forget(5);
        assert_eq!(wire_fields(&sessions, new), (6, 1, 1), "forgetting the old session does not close the new session");
    }

    #[test]
    fn a_cluster_without_sessions_is_asked_again_later() {
        let now = Instant::now();
        let mut sessions = Sessions::new(8);
        assert_eq!(sessions.standing(now), Standing::ToOpen);
        let refusals = [OpenRefusal::Unsupported, OpenRefusal::TooMany, OpenRefusal::Other];
        for (refusal, pause) in refusals.into_iter().zip([PAUSE_UNSUPPORTED, PAUSE_TOO_MANY, PAUSE_OTHERWISE]) {
            sessions.refused(refusal, now);
            assert_eq!(sessions.standing(now), Standing::Without);
            assert_eq!(sessions.standing(now + pause), Standing::ToOpen);
        }
    }

    #[test]
    fn a_session_that_was_idle_for_long_is_replaced_before_the_next_write() {
        let now = Instant::now();
        let mut sessions = Sessions::new(8);
        sessions.opened(5, TTL, now);
        let later = now + TTL / 2;
        assert_eq!(sessions.standing(later), Standing::Ready);
        let _ = sessions.take(later);
        assert_eq!(sessions.standing(later + TTL / 2), Standing::Ready, "a write keeps the session alive");
        assert_eq!(sessions.standing(later + TTL), Standing::ToOpen);
        sessions.refused(OpenRefusal::Other, later + TTL);
        assert_eq!(sessions.standing(later + TTL), Standing::Without, "a session is not requested again immediately");
        sessions.opened(6, Duration::ZERO, now);
        assert_eq!(
            sessions.standing(now + TTL * 1000),
            Standing::Ready,
            "a session with an unknown time to live never becomes stale"
        );
    }

    #[test]
    #[should_panic(expected = "was already released")]
    fn a_number_is_given_back_once() {
        let mut sessions = open(8);
        let number = take(&mut sessions);
        let _ = sessions.release(number);
        let _ = sessions.release(number);
    }
}
