//! Converts points in time to Unix seconds for protocol messages, and to human-readable text.

use jiff::Timestamp;
use std::time::{SystemTime, UNIX_EPOCH};

/// Returns the seconds since 1970, or zero for an earlier time.
#[must_use]
pub fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Returns the milliseconds since 1970, or zero for an earlier time.
#[must_use]
pub fn unix_milliseconds(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

/// Formats seconds since 1970 as an RFC 3339 timestamp, or as `never` from the end of the year 9999 on.
#[must_use]
pub fn date(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    time.map_or_else(|| "never".to_owned(), |time| time.to_string())
}

/// Says when something expires or has expired.
#[must_use]
pub fn expiry(expires: u64, now: u64) -> String {
    let when = date(expires);
    match expires.checked_sub(now).map(|left| left / 86_400) {
        None => format!("has expired ({when})"),
        Some(0 | 1) => format!("expires within two days ({when})"),
        Some(days) => format!("expires in {days} days ({when})"),
    }
}
