//! The lifetimes that an operator may choose for certificates.

use std::time::Duration;

/// How long before a certificate expires the warnings begin.
pub const WARNING_PERIOD: Duration = Duration::from_secs(30 * 86_400);
/// The shortest lifetime of a certificate. A node checks its certificates once a second.
const LIFETIME_MIN: Duration = Duration::from_secs(10);

/// Parses the lifetime of a certificate, such as `90d`.
///
/// # Errors
/// Fails if the text is not a duration, or is out of range.
pub fn lifetime(text: &str) -> Result<Duration, String> {
    let lifetime = humantime::parse_duration(text).map_err(|cause| format!("{cause}; use a duration such as 90d"))?;
    let is_allowed = (LIFETIME_MIN..=crate::AUTHORITY_VALIDITY).contains(&lifetime);
    if is_allowed { Ok(lifetime) } else { Err("the duration must be between 10s and 3650d".to_owned()) }
}
