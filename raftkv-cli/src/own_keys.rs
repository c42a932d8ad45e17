//! Keeps the cluster's own keys out of an export or an import, and tells the user.

use crate::output::print_stderr;
use client::kv::own_keys::is_own_key;

/// Why a command does not touch these keys.
pub(crate) const RESERVED: &str = ".raftkv/ is reserved for the cluster's tokens and other records";

/// Counts the keys that were skipped.
#[derive(Debug, Default)]
pub(crate) struct OwnKeys {
    pub(crate) skipped: u64,
}

impl OwnKeys {
    /// Returns whether a key must be skipped, and counts it if so.
    pub(crate) fn skip(&mut self, key: &[u8]) -> bool {
        let is_own = is_own_key(key);
        self.skipped += u64::from(is_own);
        is_own
    }

    pub(crate) fn report(&self) {
        if self.skipped > 0 {
            print_stderr(&format!("keys skipped because {RESERVED}: {}", self.skipped));
        }
    }
}
