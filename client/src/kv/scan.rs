//! Reads a range as a stream.
//!
//! A scan reads at a single revision. The node that serves the scan retains the unread data even if
//! that revision is compacted in the meantime. The node retains the data for at most an hour, or
//! for a shorter time if it runs low on space.
//!
//! If the node fails, the scan transparently resumes on another node, at the same revision and
//! after the last key that arrived. If that revision has been compacted by then, the scan fails,
//! because the other node retained no data for the scan. A scan that is not sorted by key cannot
//! resume after a key. It restarts and skips as many keys as had already arrived. The skipped keys
//! are exactly those that had arrived, because the order of the keys at one revision does not
//! change.

use crate::client::{Client, Deadline, Done, OpenScan, Work, read_purpose, scan_failure, unexpected_response};
use crate::error::Error;
use crate::routing::policy::{Failure, Verdict, Weight, judge};
use bytes::Bytes;
use protocol::kv::{KeyValue, Level, Scan, SortBy, header, successor};
use protocol::proto::client as wire;

/// How many times in a row a scan may resume on another node without receiving any keys.
const RESUMPTIONS_MAX: u32 = 3;

/// The summary of a completed scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanSummary {
    /// The revision at which the scan read.
    pub revision: u64,
    /// The number of keys returned or, with `count_only`, the number of keys in the range.
    pub count: u64,
    /// Whether the limit excluded any keys.
    pub more: bool,
    /// The total number of keys in the range, if [`Scan::count_total`] requested it.
    pub total: Option<u64>,
}

/// The stream of key-value pairs that a scan returns.
pub struct ScanStream {
    client: Client,
    scan: Scan,
    open: OpenScan,
    /// The key-value pairs that have arrived but were not returned yet, in reverse order.
    ready: Vec<KeyValue>,
    revision: u64,
    received: u64,
    last_key: Option<Bytes>,
    resumptions: u32,
    /// The number of keys to skip because they arrive a second time.
    repeated: u64,
    /// Whether the scan resumed with a smaller range, in which case the node's total does not cover
    /// the whole range.
    narrowed: bool,
    summary: Option<ScanSummary>,
}

impl ScanStream {
    pub(crate) async fn open(client: Client, scan: Scan) -> Result<ScanStream, Error> {
        let open = begin(&client, &scan).await?;
        let revision = scan.revision.unwrap_or_else(|| header(open.first.header).0);
        let mut stream = ScanStream {
            client,
            scan,
            open,
            ready: Vec::new(),
            revision,
            received: 0,
            last_key: None,
            resumptions: 0,
            repeated: 0,
            narrowed: false,
            summary: None,
        };
        stream.take_first();
        Ok(stream)
    }

    /// Returns the next key-value pair, or `None` at the end of the scan.
    ///
    /// # Errors
    /// Fails if the scan cannot continue on any node. The keys returned so far are correct, but
    /// incomplete. [`Error::CompactedRevision`] means that the revision was compacted and the scan
    /// had to move to another node or took too long. In that case, start again at a newer revision.
    pub async fn next(&mut self) -> Result<Option<KeyValue>, Error> {
        loop {
            if let Some(kv) = self.ready.pop() {
                return Ok(Some(kv));
            }
            match &self.summary {
                Some(summary) if self.scan.count_total && summary.total.is_none() => self.count_total().await?,
                Some(_) => return Ok(None),
                None => self.receive().await?,
            }
        }
    }

    /// The revision that the scan reads at.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The summary, once [`ScanStream::next`] has returned `None`.
    #[must_use]
    pub fn summary(&self) -> Option<ScanSummary> {
        self.summary
    }

    /// Receives one more reply, from another node if necessary.
    async fn receive(&mut self) -> Result<(), Error> {
        let timeout = self.client.timeout();
        let failure = match tokio::time::timeout(timeout, self.open.stream.next()).await {
            Ok(Ok(Some(reply))) => {
                self.take(reply);
                return Ok(());
            }
            Ok(Ok(None)) => Failure::Lost("the scan ended without its last reply".to_owned()),
            Ok(Err(error)) => scan_failure(error, Failure::Lost),
            Err(_) => Failure::Silent(timeout),
        };
        let error = match judge(read_purpose(self.scan.level), &self.open.address, failure) {
            Verdict::Fail(error) => return Err(error),
            Verdict::Retry { error, weight, .. } => {
                if weight == Weight::Silence {
                    // Otherwise this node would be tried first again, because it responded last.
                    self.client.directory_mut().silent(&self.open.address, std::time::Instant::now());
                }
                error
            }
        };
        tracing::debug!(endpoint = %self.open.address, %error, received = self.received, "resuming the scan");
        self.resumptions += 1;
        if self.resumptions > RESUMPTIONS_MAX {
            return Err(error);
        }
        let rest = rest_of(&self.scan, self.revision, self.received, self.last_key.as_ref());
        let Some(rest) = rest else { return Err(error) };
        self.open = begin(&self.client, &rest).await?;
        if self.scan.sort_by == SortBy::Key {
            self.narrowed = true;
        } else {
            self.repeated = self.received;
        }
        self.take_first();
        Ok(())
    }

    /// Requests the total for the whole range, because the last reply did not provide it.
    async fn count_total(&mut self) -> Result<(), Error> {
        let whole = Scan::new(self.scan.range.clone()).count_only().at_revision(self.revision).level(self.scan.level);
        let counted = begin(&self.client, &whole).await?;
        if let Some(summary) = &mut self.summary {
            summary.total = Some(counted.first.count);
        }
        Ok(())
    }

    fn take_first(&mut self) {
        let first = std::mem::take(&mut self.open.first);
        self.take(first);
    }

    fn take(&mut self, mut reply: wire::ScanReply) {
        let repeated = usize::try_from(self.repeated).unwrap_or(usize::MAX).min(reply.kvs.len());
        self.repeated -= repeated as u64;
        reply.kvs.drain(..repeated);
        if !reply.kvs.is_empty() {
            self.resumptions = 0;
        }
        self.received += reply.kvs.len() as u64;
        self.last_key = reply.kvs.last().map(|kv| kv.key.clone()).or(self.last_key.take());
        self.ready.extend(reply.kvs.into_iter().rev().map(KeyValue::from));
        if reply.last {
            let count = if self.scan.count_only { reply.count } else { self.received };
            let total = reply.total.filter(|_| !self.narrowed);
            self.summary = Some(ScanSummary { revision: self.revision, count, more: reply.more, total });
        }
    }
}

async fn begin(client: &Client, scan: &Scan) -> Result<OpenScan, Error> {
    let purpose = read_purpose(scan.level);
    let deadline = Deadline::after(client.timeout());
    match client.run(purpose, &Work::Scan(scan.to_wire()), deadline).await? {
        (_, Done::Scan(open)) => Ok(*open),
        (address, Done::Call(_) | Done::Watch(_)) => Err(unexpected_response(purpose, &address)),
    }
}

/// Returns the remainder of a scan after `received` keys, of which the last was `last_key`. A scan
/// that is not sorted by key must be repeated in full. Returns `None` if the limit is reached: only
/// `more` is still unknown then, and no remaining scan could determine it.
fn rest_of(scan: &Scan, revision: u64, received: u64, last_key: Option<&Bytes>) -> Option<Scan> {
    let mut rest = scan.clone();
    rest.revision = Some(revision);
    if matches!(scan.level, Level::Stale { .. }) {
        // The next node may lag behind, so it must first reach the revision of the scan.
        rest.revision_min = Some(scan.revision_min.map_or(revision, |least| least.max(revision)));
    }
    if scan.sort_by != SortBy::Key {
        return Some(rest);
    }
    if let Some(last_key) = last_key {
        if scan.reverse {
            rest.range.end = Some(last_key.clone());
        } else {
            rest.range.start = successor(last_key);
        }
    }
    if scan.limit > 0 {
        rest.limit = scan.limit.checked_sub(received).filter(|left| *left > 0)?;
    }
    Some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::kv::Range;

    #[test]
    fn a_scan_goes_on_after_the_last_key_at_the_same_revision() {
        let scan = Scan::new(Range::between("a", "z")).limit(10);
        let rest = rest_of(&scan, 7, 4, Some(&"k".into())).unwrap();
        assert_eq!(rest, Scan::new(Range::between("k\0", "z")).limit(6).at_revision(7));
    }

    #[test]
    fn a_reverse_scan_goes_on_before_the_last_key() {
        let scan = Scan::new(Range::from("a")).reverse();
        let rest = rest_of(&scan, 7, 4, Some(&"k".into())).unwrap();
        assert_eq!(rest, Scan::new(Range::between("a", "k")).reverse().at_revision(7));
    }

    #[test]
    fn a_scan_that_broke_off_before_its_first_pair_starts_over() {
        let scan = Scan::new(Range::prefix("a"));
        assert_eq!(rest_of(&scan, 7, 0, None).unwrap(), scan.at_revision(7));
    }

    #[test]
    fn a_sorted_scan_starts_over_and_leaves_out_what_had_come() {
        let scan = Scan::new(Range::all()).sort_by(SortBy::Value).limit(10);
        assert_eq!(rest_of(&scan, 7, 4, Some(&"k".into())).unwrap(), scan.at_revision(7));
    }

    #[test]
    fn a_stale_scan_goes_on_only_where_its_revision_is_known() {
        let scan = Scan::new(Range::all()).level(Level::Stale { age_max: None });
        assert_eq!(rest_of(&scan, 7, 0, None).unwrap(), scan.clone().at_revision(7).at_least_revision(7));
        let later = scan.at_least_revision(9);
        assert_eq!(rest_of(&later, 12, 0, None).unwrap(), later.at_revision(12).at_least_revision(12));
    }

    #[test]
    fn a_scan_that_has_reached_its_limit_does_not_go_on_without_one() {
        let scan = Scan::new(Range::all()).limit(4);
        assert_eq!(rest_of(&scan, 7, 4, Some(&"k".into())), None);
    }
}
