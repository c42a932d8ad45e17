//! Decides which key-value pairs of a file `import` writes, and counts the others.

use crate::formats::import::Pair;
use crate::output::{print_stderr, printable};
use crate::quoting::quoted;
use protocol::access::records::KEYS_OF_FORMAT_8;
use std::collections::HashSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use xxhash_rust::xxh3::xxh3_64;

/// The number of keys that are remembered to notice a repetition. Files of any size must fit into memory.
const REMEMBERED_MAX: usize = 200_000;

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
    /// Whether a key could be taken for a token.
    pub(super) skips_own_keys: bool,
    own_keys: u64,
    /// The hashes of the first keys.
    seen: HashSet<u64>,
    repetitions: u64,
    first_repeated: Option<String>,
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
            skips_own_keys: false,
            own_keys: 0,
            seen: HashSet::new(),
            repetitions: 0,
            first_repeated: None,
        }
    }

    /// Counts a key-value pair, and returns whether it is imported. If so, gives it its key in the cluster.
    pub(super) fn select(&mut self, pair: &mut Pair) -> bool {
        if !pair.key.starts_with(self.prefix.as_bytes()) {
            self.without_prefix += 1;
            return false;
        }
        if !self.added_prefix.is_empty() {
            pair.key = [self.added_prefix.as_bytes(), &pair.key].concat().into();
        }
        if self.skips_own_keys && pair.key.starts_with(KEYS_OF_FORMAT_8.as_bytes()) {
            self.own_keys += 1;
            false
        } else if pair.would_outlive_lease() && !self.includes_leased {
            self.leased += 1;
            false
        } else {
            self.selected += 1;
            self.note_repetition(&pair.key);
            true
        }
    }

    fn note_repetition(&mut self, key: &[u8]) {
        let hash = xxh3_64(key);
        if self.seen.contains(&hash) {
            self.repetitions += 1;
            self.first_repeated.get_or_insert_with(|| printable(key, 60));
        } else if self.seen.len() < REMEMBERED_MAX {
            self.seen.insert(hash);
        }
    }

    pub(super) fn report_skipped(&self) {
        if let Some(key) = &self.first_repeated {
            let more = if self.repetitions > 1 {
                format!(" ({} repetitions in all)", self.repetitions)
            } else {
                String::new()
            };
            print_stderr(&format!("warning: the key {key} occurs more than once, and its last value wins{more}"));
        }
        if self.without_prefix > 0 {
            let prefix = quoted(&self.prefix);
            print_stderr(&format!("keys skipped because they do not begin with {prefix}: {}", self.without_prefix));
            if self.selected + self.leased + self.own_keys == 0 && self.added_prefix.is_empty() {
                print_stderr("tip: --prefix selects keys; --add-prefix puts a prefix before each key");
            }
        }
        if self.own_keys > 0 {
            print_stderr(&format!(
                "keys skipped because format 8 keeps tokens under {KEYS_OF_FORMAT_8}: {}",
                self.own_keys
            ));
        }
        if self.leased > 0 {
            print_stderr(&format!(
                "keys skipped because they were attached to a lease: {} (--leased imports them as permanent keys)",
                self.leased
            ));
        }
    }
}
