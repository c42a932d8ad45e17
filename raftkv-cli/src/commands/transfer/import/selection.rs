//! Decides which key-value pairs of a file `import` writes, and counts the others.

use crate::formats::import::Pair;
use crate::output::print_stderr;
use crate::own_keys::OwnKeys;
use crate::quoting::quoted;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

pub(super) struct Selection {
    prefix: OsString,
    /// The text that is put before each selected key.
    added_prefix: OsString,
    /// Whether key-value pairs that had a lease are selected.
    includes_leased: bool,
    pub(super) selected: u64,
    /// The number of keys with the prefix that were skipped because they had a lease.
    pub(super) leased: u64,
    without_prefix: u64,
    own_keys: OwnKeys,
}

impl Selection {
    pub(super) fn new(prefix: OsString, added_prefix: OsString, includes_leased: bool) -> Selection {
        Selection {
            prefix,
            added_prefix,
            includes_leased,
            selected: 0,
            leased: 0,
            without_prefix: 0,
            own_keys: OwnKeys::default(),
        }
    }

    /// Counts a key-value pair, and returns whether it is imported. If so, gives it its key in the cluster.
    pub(super) fn select(&mut self, pair: &mut Pair) -> bool {
        if !pair.key.starts_with(self.prefix.as_bytes()) {
            self.without_prefix += 1;
            return false;
        }
        let key_in_file = pair.key.clone();
        if !self.added_prefix.is_empty() {
            pair.key = [self.added_prefix.as_bytes(), &pair.key].concat().into();
        }
        if self.own_keys.skip(&key_in_file) || self.own_keys.skip(&pair.key) {
            false
        } else if pair.would_outlive_lease() && !self.includes_leased {
            self.leased += 1;
            false
        } else {
            self.selected += 1;
            true
        }
    }

    pub(super) fn report_skipped(&self) {
        if self.without_prefix > 0 {
            let prefix = quoted(&self.prefix);
            print_stderr(&format!("keys skipped because they do not begin with {prefix}: {}", self.without_prefix));
            if self.selected + self.leased + self.own_keys.skipped == 0 && self.added_prefix.is_empty() {
                print_stderr("tip: --prefix selects keys; --add-prefix puts a prefix before each key");
            }
        }
        self.own_keys.report();
        if self.leased > 0 {
            print_stderr(&format!(
                "keys skipped because they were attached to a lease: {} (--leased imports them as permanent keys)",
                self.leased
            ));
        }
    }
}
