//! Sessions, which store responses so that a retry has no further effect (thesis §6.3).
//!
//! Each command in a session has a sequence number. Its response is stored under that number until
//! a later command from the client acknowledges it, or until the session is closed or expires. A
//! command whose response is stored is not applied again.
//!
//! All sessions are held in memory, indexed by ID and by expiry. The rows in `meta` are written
//! once, at the end of each run:
//!
//! | key | value |
//! |---|---|
//! | `session/`, ID (8) | the session with its responses |
//! | `session-answer/`, ID (8), sequence (8) | a response that is not stored inline |
//! | `session-next` | the next ID to assign (8); missing until the first ID is assigned |
//!
//! A session is encoded as format (1), time to live in ms (8), expiry (8), oldest stored sequence
//! number (8), maximum number of responses (4), number of responses (4), and the responses. A
//! response is encoded as its sequence number (8) and its location (1). With location 0, its length
//! (4) and its bytes follow; with location 1, it is in a separate row. A session that was opened by
//! a user has format 2, in which the length (4) and the name of the user precede the number of
//! responses.
//!
//! While access control is enabled, a session is visible only to the user who opened it. Otherwise
//! other users could request the session's responses, which contain data that was read with the
//! owner's permissions.
//!
//! This module treats responses as opaque bytes; `stored_response.rs` encodes them.
//!
//! A session takes 200 bytes of memory, and each response takes 100 bytes plus up to
//! [`INLINE_BYTES_MAX`]. The command that opens a session carries the maximum number of sessions,
//! and the maximum number of responses for the new session. Responses in separate rows are in memory
//! only during a run. The product of these limits would exceed any memory, so from format 7 on,
//! [`ResponseLimits`] also bound the responses of all sessions together.
//!
//! Caveat: each run that uses a session rewrites the session's row, including all inline responses.
//! A client that leaves many responses unacknowledged therefore makes every batch larger.

use super::layout::LayoutError;
use super::meta::{self, take_u32, take_u64};
use crate::payload::SessionCall;
use crate::state::engine::{Batch, Cursor, Engine, Snapshot, Table};
use crate::state::error::{CorruptRow, ReadError, StateError};
use crate::state::outcome::Outcome;
use bytes::{BufMut, Bytes};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum size of a response that is stored inline: in memory and in the session's row.
pub(crate) const INLINE_BYTES_MAX: usize = 4 << 10;

/// A response of up to this size is always stored inline. It reports a write without any values.
const SHORT_BYTES_MAX: usize = 64;

pub(crate) const SESSION_PREFIX: &[u8] = b"session/";
const RESPONSE_PREFIX: &[u8] = b"session-answer/";
pub(crate) const NEXT: &[u8] = b"session-next";

const ROW_FORMAT: u8 = 1;
/// The format of a session with an owner.
const ROW_FORMAT_OWNED: u8 = 2;
const LOCATION_INLINE: u8 = 0;
const LOCATION_ROW: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Session {
    ttl_ms: u64,
    ends_at_ms: u64,
    /// The lowest sequence number whose response is stored.
    oldest: u64,
    answers_max: u32,
    /// The user who opened it, if access control was on.
    owner: Option<String>,
    answers: BTreeMap<u64, Answer>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Answer {
    Inline(Bytes),
    /// The response is stored in a separate row.
    Row,
}

impl Answer {
    fn inline_bytes(&self) -> usize {
        if let Answer::Inline(bytes) = self { bytes.len() } else { 0 }
    }
}

impl Session {
    /// The part of the row that is hashed at each use: everything but the responses.
    fn encode_header(&self) -> Vec<u8> {
        let mut row = Vec::with_capacity(64);
        row.push(if self.owner.is_some() { ROW_FORMAT_OWNED } else { ROW_FORMAT });
        for number in [self.ttl_ms, self.ends_at_ms, self.oldest] {
            row.extend_from_slice(&number.to_be_bytes());
        }
        row.extend_from_slice(&self.answers_max.to_be_bytes());
        if let Some(owner) = &self.owner {
            row.extend_from_slice(&length_u32(owner.len()).to_be_bytes());
            row.extend_from_slice(owner.as_bytes());
        }
        row
    }

    fn encode(&self) -> Vec<u8> {
        let mut row = self.encode_header();
        row.extend_from_slice(&length_u32(self.answers.len()).to_be_bytes());
        for (sequence, answer) in &self.answers {
            row.extend_from_slice(&sequence.to_be_bytes());
            match answer {
                Answer::Inline(bytes) => {
                    row.push(LOCATION_INLINE);
                    row.extend_from_slice(&length_u32(bytes.len()).to_be_bytes());
                    row.extend_from_slice(bytes);
                }
                Answer::Row => row.push(LOCATION_ROW),
            }
        }
        row
    }

    fn decode(row: &[u8]) -> Result<Session, LayoutError> {
        let short = LayoutError::Short { bytes: row.len() };
        let (format, mut rest) = row.split_first().ok_or(short)?;
        if !matches!(*format, ROW_FORMAT | ROW_FORMAT_OWNED) {
            return Err(LayoutError::Format { found: *format });
        }
        let rest = &mut rest;
        let (ttl_ms, ends_at_ms, oldest) = (take_u64(rest)?, take_u64(rest)?, take_u64(rest)?);
        let answers_max = take_u32(rest)?;
        let owner = if *format == ROW_FORMAT_OWNED {
            let owner = take_prefixed(rest).ok_or(short)?;
            Some(String::from_utf8(owner.to_vec()).map_err(|_| LayoutError::Text)?)
        } else {
            None
        };
        let count = take_u32(rest)?;
        let mut answers = BTreeMap::new();
        for _ in 0..count {
            let sequence = take_u64(rest)?;
            let (location, after) = rest.split_first().ok_or(short)?;
            *rest = after;
            let answer = match *location {
                LOCATION_ROW => Answer::Row,
                LOCATION_INLINE => Answer::Inline(Bytes::copy_from_slice(take_prefixed(rest).ok_or(short)?)),
                found => return Err(LayoutError::Format { found }),
            };
            answers.insert(sequence, answer);
        }
        if rest.is_empty() {
            Ok(Session { ttl_ms, ends_at_ms, oldest, answers_max, owner, answers })
        } else {
            Err(LayoutError::Answer)
        }
    }
}

/// Reads a length-prefixed byte string. Returns `None` if the input is too short.
fn take_prefixed<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_u32(rest).ok()?;
    let length = usize::try_from(length).expect("usize has at least 32 bits on every platform");
    let (bytes, after) = rest.split_at_checked(length)?;
    *rest = after;
    Some(bytes)
}

fn length_u32(length: usize) -> u32 {
    u32::try_from(length).expect("answers kept in a row are limited to kilobytes, their number to 32 bits")
}

fn session_row(id: u64) -> SessionRow {
    concat_array(&[SESSION_PREFIX, &id.to_be_bytes()])
}

type SessionRow = [u8; SESSION_PREFIX.len() + 8];

/// Concatenates `parts` into an array. Every command in a session needs these keys, so they are not
/// allocated on the heap.
fn concat_array<const BYTES: usize>(parts: &[&[u8]]) -> [u8; BYTES] {
    let mut key = [0; BYTES];
    let mut rest = &mut key[..];
    parts.iter().for_each(|part| rest.put_slice(part));
    key
}

/// The key of a long response's row. The state hash covers every response, long or not, under this
/// key.
pub(crate) fn response_row(session: u64, sequence: u64) -> [u8; RESPONSE_PREFIX.len() + 16] {
    concat_array(&[RESPONSE_PREFIX, &session.to_be_bytes(), &sequence.to_be_bytes()])
}

/// How to handle a command in a session.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CallAction {
    /// The command is new and must be applied.
    Apply,
    /// The command was applied before, with this response.
    Duplicate(Bytes),
    /// The command was applied in an earlier run, and the response is in the row [`response_row`].
    DuplicateInRow,
}

/// Reads the stored response to a command from the rows. This does not extend the session. With
/// `owner`, the session must belong to that user.
pub(crate) fn kept_answer<S: Snapshot>(
    snapshot: &S,
    call: SessionCall,
    owner: Option<&str>,
) -> Result<Option<Bytes>, ReadError> {
    let row_key = session_row(call.session);
    let Some(row) = snapshot.load(Table::Meta, &row_key)? else { return Ok(None) };
    let session = Session::decode(&row).map_err(|cause| CorruptRow::new(Table::Meta, &row_key, cause))?;
    if owner.is_some() && session.owner.as_deref() != owner {
        return Ok(None);
    }
    Ok(match session.answers.get(&call.sequence) {
        None => None,
        Some(Answer::Inline(answer)) => Some(answer.clone()),
        Some(Answer::Row) => {
            let row_key = response_row(call.session, call.sequence);
            let answer = snapshot.load(Table::Meta, &row_key)?;
            Some(answer.ok_or_else(|| CorruptRow::new(Table::Meta, &row_key, LayoutError::Missing))?)
        }
    })
}

/// Limits on the responses of all sessions together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResponseLimits {
    /// From this number of responses on, a session gets only `reserved` responses.
    pub responses_max: usize,
    /// The responses that each session may store in any case.
    pub reserved: u32,
    /// From this size of inline responses on, only short responses are stored inline.
    pub inline_bytes_max: usize,
}

impl ResponseLimits {
    pub(crate) const NONE: ResponseLimits =
        ResponseLimits { responses_max: usize::MAX, reserved: u32::MAX, inline_bytes_max: usize::MAX };
}

/// The responses of all sessions.
#[derive(Debug, Default)]
struct Totals {
    responses: usize,
    inline_bytes: usize,
}

impl Totals {
    fn add(&mut self, answer: &Answer) {
        self.responses += 1;
        self.inline_bytes += answer.inline_bytes();
    }

    fn remove(&mut self, answer: &Answer) {
        self.responses -= 1;
        self.inline_bytes -= answer.inline_bytes();
    }
}

/// All sessions.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    totals: Totals,
    sessions: BTreeMap<u64, Session>,
    /// The expiry and the ID of each session.
    expiries: BTreeSet<(u64, u64)>,
    next: u64,
    next_written: u64,
    /// Sessions whose rows must be written at the end of the run.
    changed: BTreeSet<u64>,
    /// Long responses to write at the end of the run, or to remove (`None`).
    long_responses: BTreeMap<(u64, u64), Option<Bytes>>,
}

impl Sessions {
    /// The sessions of a new state: none.
    pub(crate) fn new() -> Sessions {
        Sessions { next: 1, next_written: 1, ..Sessions::default() }
    }

    /// Loads all sessions from their rows.
    pub(crate) fn load<E: Engine>(engine: &E) -> Result<Sessions, StateError> {
        let mut sessions = Sessions::new();
        if let Some(row) = engine.load(Table::Meta, NEXT)? {
            sessions.next = meta::decode_u64(NEXT, &row)?;
            sessions.next_written = sessions.next;
        }
        let snapshot = engine.snapshot();
        let mut cursor = snapshot.cursor(Table::Meta, SESSION_PREFIX, Some(&meta::after(SESSION_PREFIX)));
        cursor.seek_first();
        while let Some((row_key, row)) = cursor.item() {
            let decode = || Ok((meta::number_after(SESSION_PREFIX, row_key)?, Session::decode(row)?));
            let (id, session) = decode().map_err(|cause| CorruptRow::new(Table::Meta, row_key, cause))?;
            sessions.expiries.insert((session.ends_at_ms, id));
            session.answers.values().for_each(|answer| sessions.totals.add(answer));
            sessions.sessions.insert(id, session);
            cursor.next();
        }
        cursor.check()?;
        Ok(sessions)
    }

    /// The time at which the next session expires.
    pub(crate) fn next_expiry_ms(&self) -> Option<u64> {
        self.expiries.first().map(|(ends_at_ms, _)| *ends_at_ms)
    }

    /// The session that has been due for the longest time.
    pub(crate) fn first_due(&self, now_ms: u64) -> Option<u64> {
        self.expiries.first().filter(|(ends_at_ms, _)| *ends_at_ms <= now_ms).map(|(_, id)| *id)
    }

    pub(crate) fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Opens a session, for `owner` if access control is on.
    pub(crate) fn open(
        &mut self,
        ttl_ms: u64,
        sessions_max: u32,
        answers_max: u32,
        owner: Option<&str>,
        now_ms: u64,
    ) -> Result<u64, Outcome> {
        if self.sessions.len() as u64 >= u64::from(sessions_max) {
            return Err(Outcome::SessionsFull { sessions_max });
        }
        let id = self.next;
        self.next += 1;
        let ends_at_ms = now_ms.saturating_add(ttl_ms);
        let (owner, answers) = (owner.map(str::to_owned), BTreeMap::new());
        let session = Session { ttl_ms, ends_at_ms, oldest: 0, answers_max, owner, answers };
        self.sessions.insert(id, session);
        self.expiries.insert((ends_at_ms, id));
        self.changed.insert(id);
        Ok(id)
    }

    /// Whether the session exists and is visible to this user. Without access control there is no
    /// user, and every session is visible.
    pub(crate) fn is_visible_to(&self, id: u64, user: Option<&str>) -> bool {
        self.sessions.get(&id).is_some_and(|session| user.is_none() || session.owner.as_deref() == user)
    }

    /// Removes a session, if it exists.
    pub(crate) fn end(&mut self, id: u64) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.expiries.remove(&(session.ends_at_ms, id));
        self.changed.insert(id);
        for (sequence, answer) in session.answers {
            self.totals.remove(&answer);
            if answer == Answer::Row {
                self.long_responses.insert((id, sequence), None);
            }
        }
    }

    /// Extends the session, drops the responses that the client has acknowledged, and decides how
    /// to handle the command.
    pub(crate) fn call(
        &mut self,
        call: SessionCall,
        user: Option<&str>,
        now_ms: u64,
        limits: ResponseLimits,
    ) -> Result<CallAction, Outcome> {
        let SessionCall { session: id, sequence, oldest } = call;
        let is_open = self.is_visible_to(id, user);
        let Some(session) = self.sessions.get_mut(&id).filter(|_| is_open) else {
            return Err(Outcome::SessionUnknown { id });
        };
        let ends_at_ms = now_ms.saturating_add(session.ttl_ms);
        if ends_at_ms != session.ends_at_ms {
            self.expiries.remove(&(session.ends_at_ms, id));
            self.expiries.insert((ends_at_ms, id));
            session.ends_at_ms = ends_at_ms;
        }
        self.changed.insert(id);
        session.oldest = session.oldest.max(oldest);
        while let Some(first) = session.answers.first_entry()
            && *first.key() < session.oldest
        {
            let (forgotten, answer) = first.remove_entry();
            self.totals.remove(&answer);
            if answer == Answer::Row {
                self.long_responses.insert((id, forgotten), None);
            }
        }
        if sequence < session.oldest {
            return Err(Outcome::AnswerForgotten { sequence, oldest: session.oldest });
        }
        let is_crowded = self.totals.responses >= limits.responses_max;
        let answers_max = if is_crowded { session.answers_max.min(limits.reserved) } else { session.answers_max };
        match session.answers.get(&sequence) {
            Some(Answer::Inline(answer)) => Ok(CallAction::Duplicate(answer.clone())),
            Some(Answer::Row) => match self.long_responses.get(&(id, sequence)) {
                Some(answer) => {
                    let answer = answer.clone();
                    Ok(CallAction::Duplicate(answer.expect("a removed answer is no longer in its session")))
                }
                None => Ok(CallAction::DuplicateInRow),
            },
            None if session.answers.len() as u64 >= u64::from(answers_max) => Err(Outcome::AnswersFull { answers_max }),
            None => Ok(CallAction::Apply),
        }
    }

    /// Stores a response, unless the command has closed its own session.
    pub(crate) fn keep(&mut self, call: SessionCall, answer: Bytes, limits: ResponseLimits) {
        let Some(session) = self.sessions.get_mut(&call.session) else { return };
        let is_crowded = self.totals.inline_bytes >= limits.inline_bytes_max;
        let kept = if answer.len() > if is_crowded { SHORT_BYTES_MAX } else { INLINE_BYTES_MAX } {
            self.long_responses.insert((call.session, call.sequence), Some(answer));
            Answer::Row
        } else {
            Answer::Inline(answer)
        };
        self.totals.add(&kept);
        let before = session.answers.insert(call.sequence, kept);
        assert!(before.is_none(), "a command was applied again although its answer was kept: {call:?}");
    }

    /// Returns the session and the sequence number of every stored response.
    pub(crate) fn stored(&self) -> Vec<(u64, u64)> {
        self.sessions.iter().flat_map(|(id, session)| session.answers.keys().map(|sequence| (*id, *sequence))).collect()
    }

    /// Returns a stored response, unless it is only in its row.
    pub(crate) fn in_memory(&self, id: u64, sequence: u64) -> Option<Bytes> {
        match self.sessions.get(&id)?.answers.get(&sequence)? {
            Answer::Inline(answer) => Some(answer.clone()),
            Answer::Row => self.long_responses.get(&(id, sequence))?.clone(),
        }
    }

    /// Replaces a stored response with a short one.
    pub(crate) fn replace(&mut self, id: u64, sequence: u64, answer: Bytes) {
        let stored = self.sessions.get_mut(&id).and_then(|session| session.answers.get_mut(&sequence));
        let stored = stored.expect("only a stored response is replaced");
        self.totals.remove(stored);
        if std::mem::replace(stored, Answer::Inline(answer)) == Answer::Row {
            self.long_responses.insert((id, sequence), None);
        }
        self.totals.add(stored);
        self.changed.insert(id);
    }

    /// The hashed part of a session: the key of its row, and the row without the responses. `None`
    /// if the session no longer exists.
    pub(crate) fn hashed(&self, id: u64) -> (SessionRow, Option<Vec<u8>>) {
        (session_row(id), self.sessions.get(&id).map(Session::encode_header))
    }

    /// Writes the rows that the run has changed.
    pub(crate) fn write(&mut self, batch: &mut impl Batch) {
        for id in std::mem::take(&mut self.changed) {
            match self.sessions.get(&id) {
                Some(session) => batch.put(Table::Meta, &session_row(id), &session.encode()),
                None => batch.delete(Table::Meta, &session_row(id)),
            }
        }
        for ((id, sequence), answer) in std::mem::take(&mut self.long_responses) {
            match answer {
                Some(answer) => batch.put(Table::Meta, &response_row(id, sequence), &answer),
                None => batch.delete(Table::Meta, &response_row(id, sequence)),
            }
        }
        if self.next != self.next_written {
            batch.put(Table::Meta, NEXT, &self.next.to_be_bytes());
            self.next_written = self.next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session() -> Session {
        let answers = BTreeMap::from([(3, Answer::Inline(Bytes::from_static(b"ab"))), (4, Answer::Row)]);
        Session { ttl_ms: 1, ends_at_ms: 2, oldest: 3, answers_max: 9, owner: None, answers }
    }

    #[test]
    fn the_row_encoding_is_fixed_and_a_truncated_row_is_refused() {
        let number = |number: u8| [0, 0, 0, 0, 0, 0, 0, number];
        let row = session().encode();
        let answers = [&number(3)[..], &[0, 0, 0, 0, 2, b'a', b'b'], &number(4), &[1]].concat();
        let header = [&[1][..], &number(1), &number(2), &number(3), &[0, 0, 0, 9]].concat();
        assert_eq!(row, [&header[..], &[0, 0, 0, 2], &answers].concat());
        assert_eq!(Session::decode(&row), Ok(session()));
        for length in 0..row.len() {
            assert!(Session::decode(&row[..length]).is_err(), "{length}");
        }
        assert_eq!(Session::decode(&[&row[..], &[0]].concat()), Err(LayoutError::Answer));
        let owned = Session { owner: Some("ann".into()), ..session() };
        let row = owned.encode();
        assert_eq!(row, [&[2][..], &header[1..], &[0, 0, 0, 3], b"ann", &[0, 0, 0, 2], &answers].concat());
        assert_eq!(Session::decode(&row), Ok(owned));
    }

    #[test]
    fn a_session_exists_only_for_the_user_who_opened_it() {
        let mut sessions = Sessions::new();
        let (of_ann, of_all) =
            (sessions.open(10, 2, 2, Some("ann"), 0).unwrap(), sessions.open(10, 2, 2, None, 0).unwrap());
        let mut call = |session, user| {
            sessions.call(SessionCall { session, sequence: 1, oldest: 0 }, user, 0, ResponseLimits::NONE)
        };
        assert_eq!(call(of_ann, Some("ann")), Ok(CallAction::Apply));
        assert_eq!(call(of_ann, Some("bob")), Err(Outcome::SessionUnknown { id: of_ann }));
        assert_eq!(call(of_all, Some("ann")), Err(Outcome::SessionUnknown { id: of_all }));
        assert_eq!(call(of_ann, None), Ok(CallAction::Apply), "access control is off");
    }

    #[test]
    fn a_long_answer_is_repeated_within_its_run_and_removed_with_its_session() {
        let mut sessions = Sessions::new();
        let id = sessions.open(10, 1, 2, None, 0).unwrap();
        let call = |sequence, oldest| SessionCall { session: id, sequence, oldest };
        let long = Bytes::from(vec![7; INLINE_BYTES_MAX + 1]);
        assert_eq!(sessions.call(call(1, 0), None, 0, ResponseLimits::NONE), Ok(CallAction::Apply));
        sessions.keep(call(1, 0), long.clone(), ResponseLimits::NONE);
        assert_eq!(sessions.call(call(1, 0), None, 0, ResponseLimits::NONE), Ok(CallAction::Duplicate(long)));
        sessions.write(&mut crate::state::engine::memory::MemoryBatch::default());
        assert_eq!(sessions.call(call(1, 0), None, 0, ResponseLimits::NONE), Ok(CallAction::DuplicateInRow));
        sessions.end(id);
        assert_eq!(sessions.long_responses, BTreeMap::from([((id, 1), None)]));
    }
}
