//! The limits of a request that enables auditing (`docs/audit.md`).

use std::time::Duration;

/// The shortest interval between checkpoints. A request for a receipt triggers a checkpoint sooner.
pub const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The longest time between checkpoints.
pub const INTERVAL_MAX: Duration = Duration::from_secs(3600);
