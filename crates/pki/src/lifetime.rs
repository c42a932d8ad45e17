//! The lifetimes that an operator may choose for certificates.

use std::time::Duration;

/// How long before a certificate expires the warnings begin.
pub const WARNING_PERIOD: Duration = Duration::from_secs(30 * 86_400);
/// The shortest lifetime of a certificate. A node checks its certificates once a second.
const LIFETIME_MIN: Duration = Duration::from_secs(10);

/// Returns the lifetime if a certificate may have it.
///
/// # Errors
/// Fails with the allowed range.
pub fn check_lifetime(lifetime: Duration) -> Result<Duration, String> {
    let is_allowed = (LIFETIME_MIN..=crate::AUTHORITY_VALIDITY).contains(&lifetime);
    if is_allowed { Ok(lifetime) } else { Err("the duration must be between 10s and 3650d".to_owned()) }
}
