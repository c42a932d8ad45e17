//! The figures that quotas and shared limits are checked against (`docs/decisions/0034-fairness.md`).
//!
//! They are held in memory, where readers can see them too, and are rows of `meta`:
//!
//! | key | value |
//! |---|---|
//! | `lease-owner/`, ID (8) | the owner of a lease, as in its command |
//! | `session-owner/`, ID (8) | the owner of a session |
//! | `usage/PREFIX` | the keys (8) and the bytes (8) under a prefix that has a quota |

mod owners;
mod prefixes;

pub use owners::Owners;
pub use prefixes::{PrefixUsage, Size};

use super::layout::LayoutError;
use super::restrictions::load_rows;
use crate::payload::Owner;
use crate::state::engine::Engine;
use crate::state::error::StateError;

pub(crate) const LEASE_OWNER: &[u8] = b"lease-owner/";
pub(crate) const SESSION_OWNER: &[u8] = b"session-owner/";

/// Who holds the leases and the sessions, and how much data the prefixes with a quota have.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Usage {
    /// The owners of the leases.
    pub leases: Owners,
    /// The number of leases, including those without an owner.
    pub(crate) lease_count: u64,
    /// The owners of the sessions.
    pub sessions: Owners,
    /// The size of each prefix that has a quota.
    pub prefixes: PrefixUsage,
}

impl Usage {
    /// Returns the number of keys with a time to live. Leases from before format 7 count too, because they have
    /// no owner either.
    #[must_use]
    pub fn keys_with_ttl(&self) -> u64 {
        self.lease_count.saturating_sub(self.leases.total())
    }

    pub(crate) fn load(engine: &impl Engine, lease_count: usize) -> Result<Usage, StateError> {
        let owners = |prefix| {
            let rows = load_rows(engine, prefix, |row| Owner::from_row(row).ok_or(LayoutError::Text))?;
            Owners::of_rows(prefix, rows)
        };
        Ok(Usage {
            leases: owners(LEASE_OWNER)?,
            lease_count: lease_count as u64,
            sessions: owners(SESSION_OWNER)?,
            prefixes: PrefixUsage::load(engine)?,
        })
    }
}
