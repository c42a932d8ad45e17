//! Requests about sessions, which make retries safe
//! (`docs/decisions/0009-commands-of-format-4.md`).
//!
//! The client chooses, within limits, how long a session lives without a write. This time to live
//! must be far longer than the time that the client spends retrying a write: after the session has
//! expired, nobody can tell whether the write was applied.

use super::writes::{Asked, Write};
use super::{Refused, RequestLimits, error};
use protocol::proto::client as wire;
use storage::payload::{Command, EncodedCommand};
use wire::ErrorCode;

/// The default time to live of a session without writes: ten minutes.
pub const SESSION_TTL_MS_DEFAULT: u64 = 600_000;
/// The shortest time to live: ten seconds.
pub const SESSION_TTL_MS_MIN: u64 = 10_000;
/// The longest time to live: a day.
pub const SESSION_TTL_MS_MAX: u64 = 86_400_000;

const _: () = assert!(SESSION_TTL_MS_MIN <= SESSION_TTL_MS_DEFAULT && SESSION_TTL_MS_DEFAULT <= SESSION_TTL_MS_MAX);

impl RequestLimits {
    /// The command for opening a session.
    ///
    /// # Errors
    /// When the request is invalid.
    pub fn session_open(&self, request: wire::SessionOpenRequest) -> Result<Write, Refused> {
        let ttl_ms = if request.ttl_ms == 0 { SESSION_TTL_MS_DEFAULT } else { request.ttl_ms };
        if !(SESSION_TTL_MS_MIN..=SESSION_TTL_MS_MAX).contains(&ttl_ms) {
            let message = format!(
                "a session cannot live for {ttl_ms} ms; use a time to live from {SESSION_TTL_MS_MIN} ms to {SESSION_TTL_MS_MAX} ms, or zero for the default of {SESSION_TTL_MS_DEFAULT} ms"
            );
            return Err(error(ErrorCode::Invalid, message));
        }
        let (sessions_max, answers_max) = (self.sessions_max, self.session_answers_max);
        let command = EncodedCommand::of(&Command::OpenSession { ttl_ms, sessions_max, answers_max }, None);
        Ok(Write { command, asked: Asked::Session { ttl_ms } })
    }

    /// The command for closing a session.
    ///
    /// # Errors
    /// When the request is invalid.
    pub fn session_close(&self, request: wire::SessionCloseRequest) -> Result<Write, Refused> {
        let id = request.session;
        if id == 0 {
            return Err(error(ErrorCode::Invalid, "session IDs start at 1"));
        }
        let command = EncodedCommand::of(&Command::CloseSession { id }, None);
        Ok(Write { command, asked: Asked::Session { ttl_ms: 0 } })
    }
}
