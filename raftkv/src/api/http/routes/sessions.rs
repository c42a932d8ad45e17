//! `/v1/sessions` and the `Idempotency-Key` header, which make it safe to retry a write.
//!
//! A write whose response is lost may have been applied. Within a session, the write can be sent
//! again to any node with the same sequence number. The write is applied only once, and every
//! attempt gets the original response.

use crate::api::http::parameters::Parameters;
use crate::api::http::problem::Problem;
use crate::service::gate::Ticket;
use axum::Json;
use axum::http::{HeaderMap, HeaderName, StatusCode, Uri};
use protocol::proto::client as wire;
use protocol::{Request, Response};
use serde::Serialize;

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// The number of a session's latest writes that can be retried.
const REPEATABLE_MAX: u64 = 256;

#[derive(Serialize)]
pub(crate) struct Session {
    session: u64,
    /// The session expires after this many milliseconds without a write.
    ttl_ms: u64,
}

/// Opens a session.
pub(crate) async fn open(ticket: Ticket, uri: Uri) -> Result<(StatusCode, Json<Session>), Problem> {
    let mut parameters = Parameters::of(&uri)?;
    let ttl = parameters.parsed("ttl", protocol::formats::ttl)?.unwrap_or_default();
    parameters.finish()?;
    let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    let request = Request::SessionOpen(wire::SessionOpenRequest { ttl_ms });
    let response = ticket.call(request).await?;
    let Response::SessionOpen(reply) = response else { return Err(Problem::reused_key()) };
    Ok((StatusCode::CREATED, Json(Session { session: reply.session, ttl_ms: reply.ttl_ms })))
}

/// Parses the session ID and sequence number of a write from `Idempotency-Key: SESSION-NUMBER`,
/// with or without quotes.
pub(crate) fn session_call(headers: &HeaderMap) -> Result<Option<wire::SessionCall>, Problem> {
    let Some(key) = headers.get(IDEMPOTENCY_KEY) else { return Ok(None) };
    let parts = key.to_str().ok().and_then(|key| {
        let key = key.strip_prefix('"').and_then(|key| key.strip_suffix('"')).unwrap_or(key);
        let (session, number) = key.split_once('-')?;
        Some((session.parse().ok()?, number.parse::<u64>().ok().filter(|number| *number > 0)?))
    });
    let (session, sequence) = parts.ok_or_else(|| {
        Problem::invalid(
            "Idempotency-Key must be a session ID from POST /v1/sessions and a sequence number of at least 1, such as 17-1",
        )
    })?;
    let oldest = sequence.saturating_sub(REPEATABLE_MAX - 1).max(1);
    Ok(Some(wire::SessionCall { session, sequence, oldest }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;

    #[test]
    fn a_key_has_a_session_and_a_number() {
        let parse = |key| session_call(&HeaderMap::from_iter([(IDEMPOTENCY_KEY, HeaderValue::from_static(key))]));
        assert_eq!(session_call(&HeaderMap::new()).unwrap(), None);
        for key in ["17-300", "\"17-300\""] {
            assert_eq!(parse(key).unwrap(), Some(wire::SessionCall { session: 17, sequence: 300, oldest: 45 }));
        }
        for wrong in ["17", "17-", "17-0", "-1", "0b5c6f7e-5a4d"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
