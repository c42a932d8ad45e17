//! Converts points in time to Unix seconds for protocol messages, and to human-readable text.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The start of the year 10000, which RFC 3339 cannot represent.
const NEVER: u64 = 253_402_300_800;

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

/// Formats seconds since 1970 as an RFC 3339 timestamp.
#[must_use]
pub fn date(seconds: u64) -> String {
    if seconds >= NEVER {
        return "never".to_owned();
    }
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds)).to_string()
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
