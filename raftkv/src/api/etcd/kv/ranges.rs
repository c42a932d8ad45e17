//! `Range` and `RangeStream`.
//!
//! A range is read in pieces, but the response to `Range` is a single message that starts with its
//! length. A response is therefore collected in memory, as far as the memory budget allows.
//! A response that is too large for that is read twice at the same revision: once to compute its length, and again
//! while it is sent to the client. Protocol Buffers parses concatenated messages as one message, so
//! each piece is encoded separately.

use super::key_value;
use crate::api::etcd::call::reply;
use crate::api::etcd::errors::{empty_key, invalid_sort_option, is_compacted, request_too_large, status_of, stopped};
use crate::api::etcd::grpc::{Encoded, decode, hold_message, start_message};
use crate::api::etcd::{EtcdApi, Messages, signed};
use crate::service::gate::streaming::StartedResponse;
use bytes::Bytes;
use etcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use etcd_api::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use futures_util::stream::{StreamExt, TryStreamExt, iter, unfold};
use prost::Message;
use protocol::kv::successor;
use protocol::proto::client as wire;
use protocol::sharing::keeping;
use replica::serving::requests::is_filtered;
use tonic::Status;

/// The largest response that is encoded in one piece, unless it is a single key-value pair.
const GATHERED_BYTES_MAX: usize = 4 << 20;

/// This much of a response is covered by the limit on scans.
const UNRESERVED_BYTES_MAX: usize = 256 << 10;
/// The largest response that is kept in memory in several pieces.
const KEPT_BYTES_MAX: usize = 32 << 20;

/// The result of the first pass over a range.
struct Measured {
    /// The response, without its key-value pairs if they are too large.
    answer: RangeResponse,
    /// The encoded length, including all key-value pairs.
    length: usize,
    is_whole: bool,
    /// The encoded key-value pairs of a large response, if they need not be read again.
    kept: Option<Vec<Bytes>>,
}

impl EtcdApi {
    /// Encodes the response to a client's `Range` call, using bounded memory.
    pub(crate) async fn encode_range(&self, message: Bytes) -> Result<Encoded, Status> {
        let scan = scan(decode(message)?)?;
        loop {
            let Measured { mut answer, length, is_whole, kept } = self.measure(&scan).await?;
            if is_whole && let Some(whole) = hold_message(self.ticket.account(), length, &answer) {
                return Ok(Encoded::Whole(whole));
            }
            answer.kvs = Vec::new();
            let start = start_message(length, &answer)?;
            if let Some(kept) = kept {
                return Ok(Encoded::Parts(iter([start].into_iter().chain(kept).map(Ok)).boxed()));
            }
            let revision = scan.revision.or(answer.header.map(|header| header.revision.unsigned_abs()));
            let level = wire::ReadLevel::Stale.into();
            match self.pieces(wire::ScanRequest { revision, level, count_total: false, ..scan.clone() }).await {
                Ok(pieces) => {
                    let rest = pieces.map_ok(|piece| pairs(piece.kvs).encode_to_vec().into());
                    return Ok(Encoded::Parts(iter([Ok(start)]).chain(rest).boxed()));
                }
                // A compaction ran between the two reads. The client accepts any revision, so
                // retry.
                Err(error) if scan.revision.is_none() && is_compacted(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads a small range for another service.
    pub(crate) async fn answer_range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        let Measured { answer, is_whole, .. } = self.measure(&scan(request)?).await?;
        if is_whole { Ok(answer) } else { Err(request_too_large()) }
    }

    /// Streams the response in pieces. Only the piece with the last key has a header and the count.
    pub(crate) async fn stream_range(&self, request: RangeRequest) -> Result<Messages<RangeStreamResponse>, Status> {
        // etcd rejects only a sort order that is set explicitly.
        let has_order = request.sort_order() != SortOrder::None;
        let scan = scan(request)?;
        if has_order && !is_ascending_by_key(&scan) {
            return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
        }
        if is_filtered(&scan) {
            return Err(Status::unimplemented("RangeStream does not support revision filters"));
        }
        let api = self.clone();
        let part = move |piece| RangeStreamResponse { range_response: Some(api.part(piece)) };
        Ok(self.pieces(scan).await?.map_ok(part).boxed())
    }

    /// Begins a scan. The stream ends with the last piece, or with an error.
    pub(crate) async fn pieces(&self, scan: wire::ScanRequest) -> Result<Messages<wire::ScanReply>, Status> {
        let StartedResponse { first, rest } = self.ticket.scan(scan).await.map_err(status_of)?;
        let rest = unfold((!first.last).then_some(rest), |rest| async {
            let mut rest = rest?;
            let piece = rest.recv().await.ok_or_else(stopped);
            let piece = piece.and_then(|piece| piece.map_err(status_of));
            let has_more = piece.as_ref().is_ok_and(|piece| !piece.last);
            Some((piece, has_more.then_some(rest)))
        });
        Ok(iter([Ok(first)]).chain(rest).boxed())
    }

    async fn measure(&self, scan: &wire::ScanRequest) -> Result<Measured, Status> {
        let Some(get) = single(scan) else { return Box::pin(self.measure_scan(scan)).await };
        let reply = reply!(self.call(protocol::Request::Get(get)).await, Get)?;
        let mut kvs: Vec<_> = reply.kv.map(key_value).into_iter().collect();
        if scan.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        let header = Some(self.header(reply.header.unwrap_or_default().revision));
        let answer = RangeResponse { header, count: signed(kvs.len() as u64), kvs, more: false };
        Ok(Measured { length: answer.encoded_len(), answer, is_whole: true, kept: None })
    }

    async fn measure_scan(&self, scan: &wire::ScanRequest) -> Result<Measured, Status> {
        let range = scan.range.clone().unwrap_or_default();
        let known = scan.revision.and_then(|revision| self.page_counts.take(revision, &range));
        let mut pieces = self.pieces(wire::ScanRequest { count_total: known.is_none(), ..scan.clone() }).await?;
        let (mut kvs, mut length, mut is_whole, mut last_key) = (Vec::new(), 0, true, Bytes::new());
        let (mut kept, mut gathered) = (Some(Vec::new()), Vec::new());
        loop {
            let mut piece = pieces.try_next().await?.ok_or_else(stopped)?;
            piece.total = piece.total.or(known);
            last_key = piece.kvs.last().map_or(last_key, |kv| kv.key.clone());
            if piece.more
                && is_ascending_by_key(scan)
                && !is_filtered(scan)
                && let Some(total) = piece.total
            {
                let revision = scan.revision.unwrap_or(piece.header.unwrap_or_default().revision);
                // Copied, so that it does not keep the whole request alive.
                let end = range.end.as_deref().map(Bytes::copy_from_slice);
                let rest = wire::KeyRange { start: successor(&last_key), end };
                self.page_counts.insert(revision, rest, total - piece.count);
            }
            let is_last = piece.last;
            let mut part = self.part(piece);
            let part_bytes = part.encoded_len();
            length += part_bytes;
            kvs.append(&mut part.kvs);
            let reserve = |bytes| self.reserve_part(bytes);
            if is_whole && length > UNRESERVED_BYTES_MAX && kvs.len() > 1 {
                let memory = (length <= GATHERED_BYTES_MAX).then(|| reserve(part_bytes)).flatten();
                is_whole = memory.is_some();
                gathered.extend(memory);
            }
            if !is_whole {
                let part = RangeResponse { kvs: std::mem::take(&mut kvs), ..RangeResponse::default() };
                gathered.clear();
                kept = kept.filter(|_| length <= KEPT_BYTES_MAX).and_then(|mut kept| {
                    let memory = reserve(part.encoded_len())?;
                    kept.push(keeping(part.encode_to_vec(), memory));
                    Some(kept)
                });
            }
            if is_last {
                let kept = kept.filter(|_| !is_whole);
                return Ok(Measured { answer: RangeResponse { kvs, ..part }, length, is_whole, kept });
            }
        }
    }

    fn part(&self, piece: wire::ScanReply) -> RangeResponse {
        if !piece.last {
            return pairs(piece.kvs);
        }
        let header = Some(self.header(piece.header.unwrap_or_default().revision));
        RangeResponse {
            header,
            more: piece.more,
            count: signed(piece.total.unwrap_or(piece.count)),
            ..pairs(piece.kvs)
        }
    }
}

/// Returns a partial response that contains only key-value pairs.
pub(crate) fn pairs(kvs: Vec<wire::KeyValue>) -> RangeResponse {
    RangeResponse { kvs: kvs.into_iter().map(key_value).collect(), ..RangeResponse::default() }
}

/// Converts etcd's `key` and `range_end` to a range. An empty `range_end` selects only `key`, and a
/// single zero byte selects all keys from `key` on.
pub(crate) fn range_of(key: Bytes, range_end: Bytes) -> Result<wire::KeyRange, Status> {
    if key.is_empty() {
        return Err(empty_key());
    }
    let end = match &range_end[..] {
        [] => Some(successor(&key)),
        [0] => None,
        _ => Some(range_end),
    };
    Ok(wire::KeyRange { start: key, end })
}

/// Converts a range request, on its own or within a transaction.
pub(crate) fn scan(request: RangeRequest) -> Result<wire::ScanRequest, Status> {
    let range = range_of(request.key, request.range_end)?;
    let order = SortOrder::try_from(request.sort_order).map_err(|_| invalid_sort_option())?;
    let target = SortTarget::try_from(request.sort_target).map_err(|_| invalid_sort_option())?;
    let sort_by = match target {
        SortTarget::Key => wire::SortBy::Key,
        SortTarget::Version => wire::SortBy::Version,
        SortTarget::Create => wire::SortBy::CreateRevision,
        SortTarget::Mod => wire::SortBy::ModRevision,
        SortTarget::Value => wire::SortBy::Value,
    };
    // Zero and negative values mean "not set", except that a negative maximum revision excludes
    // every key.
    let given = |number: i64| u64::try_from(number).ok().filter(|number| *number > 0);
    let most = |number: i64| (number != 0).then(|| u64::try_from(number).unwrap_or(0));
    let level = if request.serializable { wire::ReadLevel::Stale } else { wire::ReadLevel::Linearizable };
    Ok(wire::ScanRequest {
        range: Some(range),
        limit: given(request.limit).unwrap_or(0),
        keys_only: request.keys_only,
        count_only: request.count_only,
        revision: given(request.revision),
        level: level.into(),
        sort_by: sort_by.into(),
        descending: order == SortOrder::Descend,
        mod_revision_min: given(request.min_mod_revision),
        mod_revision_max: most(request.max_mod_revision),
        create_revision_min: given(request.min_create_revision),
        create_revision_max: most(request.max_create_revision),
        count_total: true,
        ..wire::ScanRequest::default()
    })
}

fn is_ascending_by_key(scan: &wire::ScanRequest) -> bool {
    scan.sort_by() == wire::SortBy::Key && !scan.descending
}

/// Converts a scan of a single key to a get, which is much cheaper.
fn single(scan: &wire::ScanRequest) -> Option<wire::GetRequest> {
    let range = scan.range.as_ref()?;
    let is_single = range.end.as_ref().is_some_and(|end| end.split_last() == Some((&0, &range.start[..])));
    (is_single && !scan.count_only && !is_filtered(scan)).then(|| wire::GetRequest {
        key: range.start.clone(),
        revision: scan.revision,
        level: scan.level,
        ..wire::GetRequest::default()
    })
}
