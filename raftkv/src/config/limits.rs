//! `[cluster.limits]`: limits on clients' requests, and on data that the state keeps in memory.
//!
//! The leader includes these limits in its commands, so every node computes the same result
//! regardless of its own configuration. The limits are not part of the configuration digest that
//! nodes compare when they connect, so the limits can be changed one node at a time. A lower limit
//! affects only new requests.

use super::within;
use replica::serving::requests::RequestLimits;
use serde::{Deserialize, Serialize};

/// The limits on transactions, leases and sessions in the section `[cluster.limits]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsConfig {
    /// The maximum number of comparisons and operations in a transaction, including nested
    /// transactions. 1 to 16,384; default 1,024.
    pub transaction_operations_max: u32,
    /// Above this many leases, only other callers than the largest holder get a new lease, from a
    /// reserve of another quarter. The count includes the leases of
    /// individual keys with a time to live. A put with a time to live is rejected only above
    /// 1,048,576 leases of all kinds. Each lease uses about 200 bytes of memory. 1 to 10,000,000;
    /// default 100,000.
    pub leases_max: u32,
    /// The maximum number of keys attached to one lease, which are deleted together. 1 to 100,000;
    /// default 10,000.
    pub lease_keys_max: u32,
    /// The maximum number of concurrent client sessions. 1 to 1,000,000; default 10,000.
    pub sessions_max: u32,
    /// The maximum number of stored responses per session, which also limits the writes that a
    /// client may have in flight in that session. Responses of up to 4 KiB are kept in memory.
    /// 1,024 (the number that the client library sends concurrently) to 65,536; default 1,024.
    pub session_answers_max: u32,
}

impl Default for LimitsConfig {
    fn default() -> LimitsConfig {
        LimitsConfig {
            transaction_operations_max: 1_024,
            leases_max: 100_000,
            lease_keys_max: 10_000,
            sessions_max: 10_000,
            session_answers_max: 1_024,
        }
    }
}

impl LimitsConfig {
    pub(super) fn is_default(&self) -> bool {
        *self == LimitsConfig::default()
    }

    /// Combines these limits with the limits on the size of keys and values.
    pub(super) fn for_requests(&self, key_bytes_max: u64, value_bytes_max: u64) -> RequestLimits {
        RequestLimits {
            key_bytes_max,
            value_bytes_max,
            transaction_operations_max: usize::try_from(self.transaction_operations_max).expect("u32 fits usize"),
            leases_max: self.leases_max,
            lease_keys_max: self.lease_keys_max,
            sessions_max: self.sessions_max,
            session_answers_max: self.session_answers_max,
        }
    }

    /// Checks the bounds. An error names the key and the allowed values.
    pub(super) fn check(&self) -> Result<(), (&'static str, String)> {
        let operations_max = self.transaction_operations_max.into();
        within("cluster.limits.transaction_operations_max", operations_max, 1, protocol::formats::PARTS_MAX as u64)?;
        within("cluster.limits.leases_max", self.leases_max.into(), 1, 10_000_000)?;
        within("cluster.limits.lease_keys_max", self.lease_keys_max.into(), 1, 100_000)?;
        within("cluster.limits.sessions_max", self.sessions_max.into(), 1, 1_000_000)?;
        within("cluster.limits.session_answers_max", self.session_answers_max.into(), 1_024, 65_536)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_is_held_to_its_bounds_and_named() {
        let defaults = LimitsConfig::default();
        assert_eq!(defaults.check(), Ok(()));
        let wrong = [
            (LimitsConfig { transaction_operations_max: 0, ..defaults }, "transaction_operations_max", "1 to 16384"),
            (LimitsConfig { leases_max: 10_000_001, ..defaults }, "leases_max", "1 to 10000000"),
            (LimitsConfig { lease_keys_max: 0, ..defaults }, "lease_keys_max", "1 to 100000"),
            (LimitsConfig { sessions_max: 0, ..defaults }, "sessions_max", "1 to 1000000"),
            (LimitsConfig { session_answers_max: 1_023, ..defaults }, "session_answers_max", "1024 to 65536"),
        ];
        for (limits, name, bounds) in wrong {
            let (key, problem) = limits.check().expect_err("it is out of bounds");
            assert_eq!(key, format!("cluster.limits.{name}"));
            assert!(problem.contains(bounds), "{problem}");
        }
    }
}
