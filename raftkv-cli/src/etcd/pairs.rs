//! Reads the key-value pairs of an etcd cluster at a single revision.
//!
//! For every page, etcd visits all keys of the requested range in order to count them. Requesting the
//! whole remaining range each time would therefore take quadratic time. Each page is instead limited
//! to the keys that share a prefix with its first key, and the length of that prefix follows the
//! counts that etcd reports.

use super::Etcd;
use bytes::Bytes;
use client::Range;
use etcd_api::etcdserverpb::{RangeRequest, RangeResponse};
use etcd_api::mvccpb::KeyValue;
use protocol::kv::successor;
use std::collections::VecDeque;
use tonic::Status;

/// The approximate size of one response, in bytes.
const PAGE_BYTES: usize = 4 << 20;
/// The number of keys in the first page, which is used to estimate the size of a key-value pair.
const FIRST_PAGE: i64 = 100;
/// The maximum number of keys in one response. Large values may follow many small values.
const PAGE_PAIRS_MAX: i64 = 1_000;
/// The prefix grows if etcd had to count more keys than this for one page.
const COUNTED_KEYS_MAX: i64 = 16 * PAGE_PAIRS_MAX;

/// Returns the bounds of a range in etcd's encoding, where an end of one zero byte means that there
/// is no upper bound.
pub(super) fn bounds(range: &Range) -> (Bytes, Bytes) {
    let first = Bytes::from_static(&[0]);
    let start = if range.start.is_empty() { first.clone() } else { range.start.clone() };
    (start, range.end.clone().unwrap_or(first))
}

/// Counts the keys of a range at the latest revision, and returns the count with that revision.
pub(super) async fn count(etcd: &Etcd, range: &Range) -> Result<(u64, u64), Status> {
    let (key, range_end) = bounds(range);
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let RangeResponse { header, count, .. } = etcd.call("KV/Range", request).await?;
    Ok((count.unsigned_abs(), header.map_or(0, |header| header.revision.unsigned_abs())))
}

/// All key-value pairs from the end of the previous page up to `end`, at one revision.
pub(super) struct Page {
    /// `None` for the last page.
    pub(super) end: Option<Bytes>,
    pub(super) revision: u64,
    pub(super) pairs: Vec<KeyValue>,
}

/// The key-value pairs of a range, in key order.
pub(crate) struct Pairs {
    etcd: Etcd,
    next: Bytes,
    end: Bytes,
    limit: i64,
    /// The length of the prefix that limits the next page.
    prefix_bytes: usize,
    page: VecDeque<KeyValue>,
    /// The revision of that page, until [`next_page`](Pairs::next_page) has returned the page.
    page_revision: Option<i64>,
    is_last: bool,
    /// The revision at which the keys are read.
    pub(super) revision: i64,
    /// The number of keys in the range.
    pub(super) count: u64,
}

impl Pairs {
    /// Starts reading at `revision`, or at the latest revision if it is `None`.
    pub(super) async fn open(etcd: &Etcd, range: &Range, revision: Option<i64>) -> Result<Pairs, Status> {
        let (next, end) = bounds(range);
        let mut pairs = Pairs {
            etcd: etcd.clone(),
            next,
            end,
            limit: FIRST_PAGE,
            prefix_bytes: 0,
            page: VecDeque::new(),
            page_revision: None,
            is_last: false,
            revision: revision.unwrap_or(0),
            count: 0,
        };
        let first = pairs.load().await?;
        pairs.revision = revision.or(first.header.map(|header| header.revision)).unwrap_or(0);
        pairs.count = u64::try_from(first.count).unwrap_or(0);
        Ok(pairs)
    }

    async fn load(&mut self) -> Result<RangeResponse, Status> {
        let prefix = self.next.slice(..self.prefix_bytes.min(self.next.len()));
        let early_end = Range::prefix(prefix).end.filter(|end| self.end == [0][..] || *end < self.end);
        let request = RangeRequest {
            key: self.next.clone(),
            range_end: early_end.clone().unwrap_or_else(|| self.end.clone()),
            limit: self.limit,
            revision: self.revision,
            ..RangeRequest::default()
        };
        let mut response: RangeResponse = self.etcd.call("KV/Range", request).await?;
        let latest = response.header.as_ref().map_or(0, |header| header.revision);
        self.page_revision = Some(if self.revision == 0 { latest } else { self.revision });
        self.is_last = !response.more && early_end.is_none();
        if response.count > COUNTED_KEYS_MAX {
            self.prefix_bytes += 1;
        } else if response.count < self.limit / 4 + 1 {
            self.prefix_bytes = self.prefix_bytes.min(self.next.len()).saturating_sub(1);
        }
        if let Some(last) = response.kvs.last() {
            self.next = successor(&last.key);
            let bytes: usize = response.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
            let fitting = response.kvs.len() * PAGE_BYTES / bytes.max(1);
            self.limit = i64::try_from(fitting).unwrap_or(i64::MAX).clamp(1, PAGE_PAIRS_MAX);
        }
        if let Some(end) = early_end.filter(|_| !response.more) {
            self.next = end;
        }
        self.page.extend(response.kvs.drain(..));
        Ok(response)
    }

    /// Returns the next key-value pair.
    pub(super) async fn next(&mut self) -> Result<Option<KeyValue>, Status> {
        while self.page.is_empty() && !self.is_last {
            self.load().await?;
        }
        Ok(self.page.pop_front())
    }

    /// Returns the next page, which may be empty. After an error, the call can be repeated.
    pub(super) async fn next_page(&mut self) -> Result<Option<Page>, Status> {
        if self.page_revision.is_none() && !self.is_last {
            self.load().await?;
        }
        Ok(self.page_revision.take().map(|revision| Page {
            end: (!self.is_last).then(|| self.next.clone()),
            revision: revision.unsigned_abs(),
            pairs: self.page.drain(..).collect(),
        }))
    }

    /// Reads the remaining keys at the latest revision.
    pub(super) fn continue_at_latest(&mut self) {
        self.revision = 0;
    }
}
