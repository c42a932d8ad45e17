//! Remembers how many keys follow the current page when a client lists a range in pages.
//!
//! Every `Range` response contains the number of keys in the whole range, and counting reads every
//! key. For a client that pages through a list, the remaining keys would be counted again for each
//! page. Such a client reads every page at the same revision, so the next count is the previous
//! count minus the number of keys on the previous page.

use parking_lot::Mutex;
use protocol::proto::client::KeyRange;
use std::collections::VecDeque;

/// The maximum number of cached counts. A range whose count was evicted is counted again.
const LISTS_MAX: usize = 256;

/// A cache of the number of remaining keys in paginated lists, by revision and range.
#[derive(Default)]
pub(crate) struct PageCounts(Mutex<VecDeque<Counted>>);

struct Counted {
    revision: u64,
    range: KeyRange,
    count: u64,
}

impl PageCounts {
    /// Records the number of keys in a range at a revision.
    pub(crate) fn insert(&self, revision: u64, range: KeyRange, count: u64) {
        let mut lists = self.0.lock();
        lists.truncate(LISTS_MAX - 1);
        lists.push_front(Counted { revision, range, count });
    }

    /// Removes and returns the count of a range at a revision.
    pub(crate) fn take(&self, revision: u64, range: &KeyRange) -> Option<u64> {
        let mut lists = self.0.lock();
        let position = lists.iter().position(|list| list.revision == revision && list.range == *range)?;
        lists.remove(position).map(|list| list.count)
    }
}
