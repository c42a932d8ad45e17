//! Repeats S3 requests that have failed for a temporary reason.
//!
//! The library's own retries are disabled. They are silent, reuse a signature that expires, count
//! the duration of a slow request against their time limit, and give up on a part that was damaged
//! in transit. The library reports the status of a response only in the text of its error, so the
//! tests against a mock server pin that text.

use crate::commands::tell;
use anyhow::Chain;
use object_store::client::HttpError;
use protocol::formats::format_duration;
use std::time::{Duration, Instant};

/// A request is repeated for this long after its first failure. The node keeps the snapshot of an
/// idle download for twice as long.
const PERIOD: Duration = Duration::from_secs(300);
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// The codes with which a server reports that a request was damaged or cut off in transit.
const TRANSIT_CODES: [&str; 5] =
    ["BadDigest", "IncompleteBody", "RequestTimeout", "XAmzContentChecksumMismatch", "XAmzContentSHA256Mismatch"];
/// These codes come with status 400 too, but concern the credentials.
const TOKEN_CODES: [&str; 3] = ["ExpiredToken", "InvalidToken", "TokenRefreshRequired"];

/// Sends a request until it succeeds, fails permanently, or has failed for [`PERIOD`].
pub(super) async fn retrying<T, F>(request: impl Fn() -> F) -> object_store::Result<T>
where
    F: Future<Output = object_store::Result<T>>,
{
    let mut backoff = Backoff::default();
    loop {
        match request().await {
            Err(error) if is_transient(&error) && backoff.pause_after(&error).await => {}
            outcome => return outcome,
        }
    }
}

/// The pauses between the attempts at one request.
#[derive(Default)]
pub(super) struct Backoff {
    first_failure: Option<Instant>,
    pause: Duration,
}

impl Backoff {
    /// Reports the error and waits. Returns false if no further attempt should be made.
    pub(super) async fn pause_after(&mut self, error: &object_store::Error) -> bool {
        let Some(pause) = self.next_pause(Instant::now()) else { return false };
        tell(&format!("{}; retrying in {}", describe(error), format_duration(pause)));
        tokio::time::sleep(pause).await;
        true
    }

    /// Whether an attempt has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.first_failure.is_some()
    }

    fn next_pause(&mut self, now: Instant) -> Option<Duration> {
        self.pause = (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
        (now < *self.first_failure.get_or_insert(now) + PERIOD).then_some(self.pause)
    }
}

pub(super) fn is_transient(error: &object_store::Error) -> bool {
    let text = describe(error);
    match status(&text) {
        Some(400) => is_damage_in_transit(&text),
        Some(status) => matches!(status, 408 | 429 | 500 | 502..),
        // An untrusted certificate and an invalid URL do not go away.
        None if Chain::new(error).any(|cause| cause.is::<HttpError>()) => {
            !text.contains("invalid peer certificate") && !text.contains("builder error")
        }
        // S3 reports a failed completion in the body of a response with status 200.
        None => text.contains("Server returned error response"),
    }
}

/// Whether the server has rejected the form of a request.
pub(super) fn is_not_understood(error: &anyhow::Error) -> bool {
    let text = format!("{error:#}");
    matches!(status(&text), Some(400 | 501)) && !is_damage_in_transit(&text) && !has_code(&text, &TOKEN_CODES)
}

/// Whether the server has rejected the access keys, which the process reads only at its start.
pub(in crate::commands::backup) fn is_wrong_key(error: &anyhow::Error) -> bool {
    has_code(&format!("{error:#}"), &["InvalidAccessKeyId", "SignatureDoesNotMatch"])
}

fn is_damage_in_transit(text: &str) -> bool {
    has_code(text, &TRANSIT_CODES)
}

fn has_code(text: &str, codes: &[&str]) -> bool {
    codes.iter().any(|code| text.contains(&format!("<Code>{code}</Code>")))
}

fn status(text: &str) -> Option<u16> {
    text.split_once("non-2xx status code: ")?.1.get(..3)?.parse().ok()
}

/// Formats the error with its root cause, such as a refused connection, on one line.
fn describe(error: &object_store::Error) -> String {
    let (text, root) = (error.to_string(), Chain::new(error).last().map(ToString::to_string).unwrap_or_default());
    let whole = if text.contains(&root) { text } else { format!("{text}: {root}") };
    whole.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_last_five_minutes_from_the_first_failure() {
        let (mut backoff, start, mut waited) = (Backoff::default(), Instant::now(), Duration::ZERO);
        while let Some(pause) = backoff.next_pause(start + waited) {
            assert!((PAUSE_MIN..=PAUSE_MAX).contains(&pause), "{pause:?}");
            waited += pause;
        }
        assert!((300..=320).contains(&waited.as_secs()), "{waited:?}");
    }
}
