//! Scans: their options, and their responses in chunks.
//!
//! A scan in key order reads the range as the chunks are requested, and keeps nothing open between
//! chunks (`storage::state::Scan`). A scan in any other order must read all key-value pairs before
//! it can send the first pair. The pairs are held in memory, up to [`SORTED_BYTES_MAX`]. If the
//! scan has a limit, only the pairs that sort first are kept. A scan that needs more memory is
//! rejected with advice on how to reduce it.

use super::{QueryError, ReadLevel, Refused, error, key_value};
use crate::serving::access::Permissions;
use protocol::proto::client as wire;
use std::iter::FusedIterator;
use storage::payload::{KeyRange, RangeRead, SortBy};
use storage::state::{
    Access, Engine, KeyValue, RangeOutcome, ReadError, RevisionFilter, Right, RocksEngine, Scan, ScanOptions,
    StateReader,
};
use wire::ErrorCode;

/// The approximate size of one chunk. A larger key-value pair gets its own chunk.
const CHUNK_BYTES: usize = 64 << 10;
/// The maximum number of key-value pairs in one chunk.
const CHUNK_PAIRS_MAX: usize = 512;
/// The approximate size of a key-value pair in addition to its key and value.
const PAIR_OVERHEAD_BYTES: usize = 32;
/// The most memory for one scan that is not in key order.
const SORTED_BYTES_MAX: u64 = 64 << 20;

/// Checks that the state, at `revision`, has reached the minimum revision of a stale read.
///
/// # Errors
/// When the state has not reached it yet, in which case the client may wait or try another node.
/// Also when a minimum revision is given for a read level other than stale.
pub fn check_state(level: ReadLevel, revision_min: Option<u64>, revision: u64) -> Result<(), Refused> {
    let Some(least) = revision_min else { return Ok(()) };
    match level {
        ReadLevel::Linearizable | ReadLevel::Lease => {
            Err(error(ErrorCode::Invalid, "a minimum revision applies only to stale reads; use level stale"))
        }
        ReadLevel::Stale { .. } if least > revision => {
            let message = format!(
                "the state of this node is at revision {revision}, before {least}; wait a moment, or ask another node"
            );
            Err(error(ErrorCode::Unavailable, message))
        }
        ReadLevel::Stale { .. } => Ok(()),
    }
}

/// Whether the whole scan is held in memory.
#[must_use]
pub fn is_sorted(request: &wire::ScanRequest) -> bool {
    !request.count_only && sort_by(request.sort_by()) != SortBy::Key
}

/// Whether the scan has a filter on revisions.
#[must_use]
pub fn is_filtered(request: &wire::ScanRequest) -> bool {
    [request.mod_revision_min, request.mod_revision_max, request.create_revision_min, request.create_revision_max]
        .iter()
        .any(Option::is_some)
}

/// An iterator over the chunks of a scan's response. It ends after the first error.
///
/// The chunk with the last key is the last chunk. As with etcd's `RangeStream`, a client that has all the
/// keys that it asked for therefore has the count too. Kubernetes reads no further.
#[derive(Debug)]
pub struct ScanReplies<E: Engine = RocksEngine> {
    range: wire::KeyRange,
    /// The newest revision when the scan began.
    newest: u64,
    pairs: Pairs<E>,
    /// The number of key-value pairs sent so far, or the result of a count.
    count: u64,
    count_total: bool,
    /// Whether a filter on revisions may exclude keys.
    is_filtered: bool,
    chunk_pairs_max: usize,
    ended: bool,
}

#[derive(Debug)]
enum Pairs<E: Engine> {
    None,
    ByKey(Box<Scan<E>>),
    Sorted { rest: std::vec::IntoIter<KeyValue>, more: bool, total: u64 },
}

impl<E: Engine> ScanReplies<E> {
    /// Begins a scan if its sender may read the range. The scan reads a single revision, so it may
    /// continue after a permission is revoked.
    ///
    /// # Errors
    /// The errors of [`new`](ScanReplies::new), and when the sender lacks the permission.
    pub fn of_sender(
        reader: &StateReader<E>,
        sender: &Permissions,
        range: &wire::KeyRange,
        request: &wire::ScanRequest,
    ) -> Result<ScanReplies<E>, QueryError> {
        let bounds = KeyRange { start: &range.start, end: range.end.as_deref() };
        let may = |access: &Access, user: &str| access.may(user, Right::Read, bounds);
        super::check_complete(reader)?;
        sender.read(reader, may, || Ok(ScanReplies::new(reader, range, request)?))
    }

    /// Begins a scan.
    ///
    /// # Errors
    /// When the revision cannot be read, the engine fails, or there are too many keys to sort.
    pub fn new(
        reader: &StateReader<E>,
        range: &wire::KeyRange,
        request: &wire::ScanRequest,
    ) -> Result<ScanReplies<E>, ReadError> {
        let bounds = KeyRange { start: &range.start, end: range.end.as_deref() };
        let (revision, pairs, count) = if request.count_only {
            let revision = request.revision.unwrap_or_else(|| reader.revision());
            (revision, Pairs::None, reader.count(bounds, Some(revision))?)
        } else if is_sorted(request) {
            let (revision, outcome) =
                reader.range(&range_read(bounds, request), request.count_total, SORTED_BYTES_MAX)?;
            let RangeOutcome { pairs, count, more } = outcome;
            (revision, Pairs::Sorted { rest: pairs.into_iter(), more, total: count }, 0)
        } else {
            let scan = reader.scan(scan_options(range, request))?;
            (scan.revision(), Pairs::ByKey(Box::new(scan)), 0)
        };
        // Read after the scan has begun, so a readable revision cannot be newer than this.
        let newest = if request.revision.is_some() { reader.revision() } else { revision };
        let (range, count_total) = (range.clone(), request.count_total);
        Ok(ScanReplies {
            range,
            newest,
            pairs,
            count,
            count_total,
            is_filtered: is_filtered(request),
            chunk_pairs_max: CHUNK_PAIRS_MAX,
            ended: false,
        })
    }

    /// Limits the key-value pairs in one chunk. The simulator has too few keys for the default.
    #[must_use]
    pub fn with_chunk_pairs_max(self, chunk_pairs_max: usize) -> ScanReplies<E> {
        ScanReplies { chunk_pairs_max, ..self }
    }

    /// Returns the next chunk, which may be the last.
    fn chunk(&mut self) -> Result<wire::ScanReply, ReadError> {
        let (mut kvs, mut bytes) = (Vec::new(), 0);
        while bytes < CHUNK_BYTES
            && kvs.len() < self.chunk_pairs_max
            && let Some(kv) = self.pairs.next()?
        {
            bytes += kv.key.len() + kv.value.len() + PAIR_OVERHEAD_BYTES;
            kvs.push(key_value(kv));
        }
        if !self.pairs.has_next()? {
            return self.last(kvs);
        }
        self.count += kvs.len() as u64;
        Ok(wire::ScanReply { header: self.header(), kvs, last: false, count: 0, more: false, total: None })
    }

    fn last(&mut self, kvs: Vec<wire::KeyValue>) -> Result<wire::ScanReply, ReadError> {
        self.ended = true;
        let count = self.count + kvs.len() as u64;
        let (more, total) = match &self.pairs {
            Pairs::None => (false, count),
            Pairs::Sorted { more, total, .. } => (*more, *total),
            // Every key was sent, so the range need not be read again to count the keys.
            Pairs::ByKey(scan) if !scan.limited() && !self.is_filtered => (false, count),
            Pairs::ByKey(scan) => {
                let bounds = KeyRange { start: &self.range.start, end: self.range.end.as_deref() };
                (scan.limited(), if self.count_total { scan.count_range(bounds)? } else { 0 })
            }
        };
        let total = self.count_total.then_some(total);
        Ok(wire::ScanReply { header: self.header(), kvs, last: true, count, more, total })
    }

    fn header(&self) -> Option<wire::Header> {
        Some(wire::Header { revision: self.newest, index: 0 })
    }
}

impl<E: Engine> Iterator for ScanReplies<E> {
    type Item = Result<wire::ScanReply, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let chunk = self.chunk();
        self.ended |= chunk.is_err();
        Some(chunk)
    }
}

impl<E: Engine> FusedIterator for ScanReplies<E> {}

impl<E: Engine> Pairs<E> {
    fn has_next(&mut self) -> Result<bool, ReadError> {
        match self {
            Pairs::None => Ok(false),
            Pairs::ByKey(scan) => scan.has_next(),
            Pairs::Sorted { rest, .. } => Ok(rest.len() > 0),
        }
    }

    fn next(&mut self) -> Result<Option<KeyValue>, ReadError> {
        match self {
            Pairs::None => Ok(None),
            Pairs::ByKey(scan) => scan.next().transpose(),
            Pairs::Sorted { rest, .. } => Ok(rest.next()),
        }
    }
}

fn scan_options(range: &wire::KeyRange, request: &wire::ScanRequest) -> ScanOptions {
    ScanOptions {
        start: range.start.clone(),
        end: range.end.clone(),
        reverse: request.reverse || request.descending,
        limit: limit(request),
        keys_only: request.keys_only,
        revision: request.revision,
        filter: RevisionFilter {
            mod_revision_min: request.mod_revision_min,
            mod_revision_max: request.mod_revision_max,
            create_revision_min: request.create_revision_min,
            create_revision_max: request.create_revision_max,
        },
    }
}

fn range_read<'a>(range: KeyRange<'a>, request: &wire::ScanRequest) -> RangeRead<'a> {
    RangeRead {
        revision: request.revision,
        limit: limit(request),
        sort_by: sort_by(request.sort_by()),
        descending: request.descending || request.reverse,
        keys_only: request.keys_only,
        mod_revision_min: request.mod_revision_min,
        mod_revision_max: request.mod_revision_max,
        create_revision_min: request.create_revision_min,
        create_revision_max: request.create_revision_max,
        ..RangeRead::all_of(range)
    }
}

fn limit(request: &wire::ScanRequest) -> Option<u64> {
    (request.limit > 0).then_some(request.limit)
}

fn sort_by(wire: wire::SortBy) -> SortBy {
    match wire {
        wire::SortBy::Key => SortBy::Key,
        wire::SortBy::Version => SortBy::Version,
        wire::SortBy::CreateRevision => SortBy::CreateRevision,
        wire::SortBy::ModRevision => SortBy::ModRevision,
        wire::SortBy::Value => SortBy::Value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serving::requests::read_failed;
    use bytes::Bytes;
    use raft::{Entry, EntryKind, LogIndex, Membership, NodeId, Term};
    use storage::payload::{BatchEncoder, Command, Put};
    use storage::state::{Bootstrap, MemoryEngine, StateMachine};

    /// `a` to `e`, written at revisions 2 to 6 with the values 5 to 1; then `b` again at revision
    /// 7.
    fn state() -> StateReader<MemoryEngine> {
        let bootstrap = Bootstrap { cluster: "test".to_owned(), membership: Membership::new([NodeId(1)]) };
        let mut machine = StateMachine::open(MemoryEngine::new(), &bootstrap).unwrap();
        let mut encoder = BatchEncoder::new();
        for (key, value) in [("a", "5"), ("b", "4"), ("c", "3"), ("d", "2"), ("e", "1"), ("b", "4")] {
            encoder.push(&Command::Put(Put::new(key.as_bytes(), value.as_bytes())));
        }
        let payload = encoder.take(None);
        let entry = Entry { term: Term(1), index: LogIndex(1), kind: EntryKind::Command, payload };
        machine.apply_all(&[entry], &mut Vec::new()).unwrap();
        machine.reader()
    }

    fn scan(request: wire::ScanRequest) -> (Vec<String>, wire::ScanReply) {
        let range = wire::KeyRange { start: Bytes::new(), end: None };
        let replies = ScanReplies::new(&state(), &range, &request).unwrap();
        let mut replies = replies.collect::<Result<Vec<wire::ScanReply>, ReadError>>().unwrap();
        let keys = replies.iter().flat_map(|reply: &wire::ScanReply| &reply.kvs);
        let keys = keys.map(|kv| String::from_utf8(kv.key.to_vec()).unwrap()).collect();
        (keys, replies.pop().unwrap())
    }

    #[test]
    fn a_scan_is_sorted_as_asked_for() {
        let sorted = |sort_by: wire::SortBy, descending| {
            scan(wire::ScanRequest { sort_by: sort_by.into(), descending, ..wire::ScanRequest::default() }).0.concat()
        };
        assert_eq!(sorted(wire::SortBy::Key, false), "abcde");
        assert_eq!(sorted(wire::SortBy::Key, true), "edcba");
        assert_eq!(sorted(wire::SortBy::Value, false), "edcba");
        assert_eq!(sorted(wire::SortBy::ModRevision, true), "bedca");
        assert_eq!(sorted(wire::SortBy::CreateRevision, true), "edcba");
        assert_eq!(sorted(wire::SortBy::Version, true), "bacde", "equal ones come in key order");
    }

    #[test]
    fn filters_come_before_the_limit_and_the_total_before_both() {
        for sort_by in [wire::SortBy::Key, wire::SortBy::CreateRevision] {
            let request = wire::ScanRequest {
                sort_by: sort_by.into(),
                limit: 2,
                mod_revision_min: Some(4),
                create_revision_max: Some(5),
                count_total: true,
                ..wire::ScanRequest::default()
            };
            let (keys, last) = scan(request.clone());
            assert_eq!((keys.concat(), last.count, last.more, last.total), ("bc".to_owned(), 2, true, Some(5)));
            let (keys, last) = scan(wire::ScanRequest { limit: 3, count_total: false, ..request });
            assert_eq!((keys.concat(), last.count, last.more, last.total), ("bcd".to_owned(), 3, false, None));
        }
    }

    #[test]
    fn the_chunk_with_the_last_key_is_the_last_chunk() {
        let chunks = |limit, sort_by: wire::SortBy, pairs_max| {
            let request = wire::ScanRequest { limit, sort_by: sort_by.into(), ..wire::ScanRequest::default() };
            let replies = ScanReplies::new(&state(), &wire::KeyRange::default(), &request).unwrap();
            let replies = replies.with_chunk_pairs_max(pairs_max).map(Result::unwrap);
            replies.map(|reply| (reply.kvs.len(), reply.last)).collect::<Vec<_>>()
        };
        for sort_by in [wire::SortBy::Key, wire::SortBy::Value] {
            assert_eq!(chunks(0, sort_by, 5), [(5, true)]);
            assert_eq!(chunks(4, sort_by, 2), [(2, false), (2, true)]);
            assert_eq!(chunks(0, sort_by, 2), [(2, false), (2, false), (1, true)]);
        }
    }

    #[test]
    fn a_count_is_of_the_whole_range() {
        let request = wire::ScanRequest { count_only: true, mod_revision_min: Some(6), ..wire::ScanRequest::default() };
        let (keys, last) = scan(request);
        assert_eq!((keys.len(), last.count, last.more), (0, 5, false));
    }

    #[test]
    fn a_stale_read_can_ask_for_a_revision() {
        let stale = ReadLevel::Stale { age_max: None };
        assert!(check_state(stale, Some(7), 7).is_ok() && check_state(stale, None, 0).is_ok());
        let refusal = check_state(stale, Some(8), 7).unwrap_err();
        assert_eq!(refusal.code(), ErrorCode::Unavailable);
        assert!(refusal.message.contains("revision 7, before 8"), "{}", refusal.message);
        assert_eq!(check_state(ReadLevel::Linearizable, Some(8), 7).unwrap_err().code(), ErrorCode::Invalid);
    }

    #[test]
    fn what_cannot_be_read_says_why_and_what_can() {
        let refusal = read_failed(&ReadError::Compacted { requested: 3, compacted: 9 });
        assert_eq!((refusal.code(), refusal.compacted), (ErrorCode::Compacted, Some(9)));
        let refusal = read_failed(&ReadError::Future { requested: 9, current: 3 });
        assert_eq!((refusal.code(), refusal.compacted), (ErrorCode::FutureRevision, None));
        let too_large = storage::state::SelectionTooLarge { bytes_max: 77 };
        let refusal = read_failed(&ReadError::TooLarge(too_large));
        assert_eq!((refusal.code(), refusal.limit), (ErrorCode::TooLarge, 77));
        assert!(refusal.message.contains("set a limit") && refusal.message.contains("sort by key"));
    }
}
