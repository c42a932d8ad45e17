//! The request that reads a range of keys.

use super::{Level, Range};
use crate::proto::client as wire;

/// The sort order of a scan. Ties are returned in key order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SortBy {
    /// By key. The results are streamed, so their number is not limited.
    #[default]
    Key,
    /// By version.
    Version,
    /// By the revision at which the key was created.
    CreateRevision,
    /// By the revision at which the key was last written.
    ModRevision,
    /// By value, compared as bytes.
    Value,
}

impl From<SortBy> for wire::SortBy {
    fn from(sort_by: SortBy) -> wire::SortBy {
        match sort_by {
            SortBy::Key => wire::SortBy::Key,
            SortBy::Version => wire::SortBy::Version,
            SortBy::CreateRevision => wire::SortBy::CreateRevision,
            SortBy::ModRevision => wire::SortBy::ModRevision,
            SortBy::Value => wire::SortBy::Value,
        }
    }
}

/// A request to read a range in order, all at one revision. Compacting that revision does not abort
/// a running scan, as long as the scan stays on the same node and takes at most an hour.
///
/// ```
/// use raftkv_client::{Range, Scan, SortBy};
/// let last_keys = Scan::new(Range::prefix("log/")).reverse().limit(10);
/// let changed_last = Scan::new(Range::all()).sort_by(SortBy::ModRevision).reverse().limit(10);
/// let since = Scan::new(Range::all()).min_mod_revision(1200).count_total();
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scan {
    #[doc(hidden)]
    pub range: Range,
    /// 0 means no limit.
    #[doc(hidden)]
    pub limit: u64,
    #[doc(hidden)]
    pub reverse: bool,
    #[doc(hidden)]
    pub keys_only: bool,
    #[doc(hidden)]
    pub count_only: bool,
    #[doc(hidden)]
    pub revision: Option<u64>,
    #[doc(hidden)]
    pub level: Level,
    #[doc(hidden)]
    pub sort_by: SortBy,
    #[doc(hidden)]
    pub mod_revision_min: Option<u64>,
    #[doc(hidden)]
    pub mod_revision_max: Option<u64>,
    #[doc(hidden)]
    pub create_revision_min: Option<u64>,
    #[doc(hidden)]
    pub create_revision_max: Option<u64>,
    #[doc(hidden)]
    pub count_total: bool,
    #[doc(hidden)]
    pub revision_min: Option<u64>,
}

impl Scan {
    /// Reads everything in `range`.
    #[must_use]
    pub fn new(range: Range) -> Scan {
        Scan {
            range,
            limit: 0,
            reverse: false,
            keys_only: false,
            count_only: false,
            revision: None,
            level: Level::Linearizable,
            sort_by: SortBy::Key,
            mod_revision_min: None,
            mod_revision_max: None,
            create_revision_min: None,
            create_revision_max: None,
            count_total: false,
            revision_min: None,
        }
    }

    /// Returns at most this many keys. 0 means no limit.
    #[must_use]
    pub fn limit(mut self, pairs_max: u64) -> Scan {
        self.limit = pairs_max;
        self
    }

    /// Sorts the results. The node sorts in memory for every order except by key. Without a limit,
    /// it rejects a scan whose results exceed 64 MiB. With a limit, it keeps only that many keys in
    /// memory.
    #[must_use]
    pub fn sort_by(mut self, sort_by: SortBy) -> Scan {
        self.sort_by = sort_by;
        self
    }

    /// Only keys that were last written at this revision or later.
    #[must_use]
    pub fn min_mod_revision(mut self, revision: u64) -> Scan {
        self.mod_revision_min = Some(revision);
        self
    }

    /// Only keys that were last written at this revision or earlier.
    #[must_use]
    pub fn max_mod_revision(mut self, revision: u64) -> Scan {
        self.mod_revision_max = Some(revision);
        self
    }

    /// Only keys that were created at this revision or later.
    #[must_use]
    pub fn min_create_revision(mut self, revision: u64) -> Scan {
        self.create_revision_min = Some(revision);
        self
    }

    /// Only keys that were created at this revision or earlier.
    #[must_use]
    pub fn max_create_revision(mut self, revision: u64) -> Scan {
        self.create_revision_max = Some(revision);
        self
    }

    /// Also counts all keys in the range, ignoring the limit and the revision filters, and reports
    /// the count in `ScanSummary::total`. The node must read the whole range
    /// to count them.
    #[must_use]
    pub fn count_total(mut self) -> Scan {
        self.count_total = true;
        self
    }

    /// Makes a stale read accept a response only from a node that has reached this revision.
    #[must_use]
    pub fn at_least_revision(mut self, revision: u64) -> Scan {
        self.revision_min = Some(revision);
        self
    }

    /// Reverses the order.
    #[must_use]
    pub fn reverse(mut self) -> Scan {
        self.reverse = true;
        self
    }

    /// Leaves out the values.
    #[must_use]
    pub fn keys_only(mut self) -> Scan {
        self.keys_only = true;
        self
    }

    /// Returns only the number of keys in the range, in `ScanSummary::count`.
    /// The limit and the revision filters do not affect the count.
    #[must_use]
    pub fn count_only(mut self) -> Scan {
        self.count_only = true;
        self
    }

    /// Reads the range as it was at this revision.
    #[must_use]
    pub fn at_revision(mut self, revision: u64) -> Scan {
        self.revision = Some(revision);
        self
    }

    /// Sets the consistency level.
    #[must_use]
    pub fn level(mut self, level: Level) -> Scan {
        self.level = level;
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn to_wire(&self) -> wire::ScanRequest {
        let (level, age_ms_max) = self.level.wire();
        wire::ScanRequest {
            range: Some(self.range.clone().into_wire()),
            limit: self.limit,
            reverse: self.reverse,
            keys_only: self.keys_only,
            count_only: self.count_only,
            revision: self.revision,
            level,
            age_ms_max,
            revision_min: self.revision_min,
            sort_by: wire::SortBy::from(self.sort_by).into(),
            descending: false,
            mod_revision_min: self.mod_revision_min,
            mod_revision_max: self.mod_revision_max,
            create_revision_min: self.create_revision_min,
            create_revision_max: self.create_revision_max,
            count_total: self.count_total,
        }
    }
}
