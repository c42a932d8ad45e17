//! Reads a queue, including the entries of etcd's clients.
//!
//! etcd's clients put their key at `NAME/LEASE` and wait for every older key under `NAME/`, so they
//! also wait for raftkv's clients. raftkv's clients wait for the keys under `NAME/@`, and for keys
//! in etcd's format, `NAME/LEASE`, where `LEASE` is the ID of the key's own lease in hexadecimal.

use super::SEPARATOR;
use crate::client::Client;
use crate::error::Error;
use bytes::Bytes;
use protocol::kv::{KeyValue, Operation, OperationOutcome, Range, Transaction, successor};
use protocol::proto::client as wire;
use std::sync::Once;

/// The maximum number of keys in one response. Other data may have the same prefix as a lock.
const PAGE_KEYS: u64 = 1000;

/// The entry to find in a queue.
#[derive(Clone, Copy)]
pub(super) enum SearchTarget<'a> {
    /// The oldest entry.
    First,
    /// The newest entry that is older than the given entry. Its value may be omitted.
    Before { key: &'a Bytes, create_revision: u64 },
}

/// The result of reading a queue at one revision.
pub(super) struct Found {
    pub(super) entry: Option<KeyValue>,
    /// The key that [`SearchTarget::Before`] names.
    pub(super) own: Option<KeyValue>,
}

/// Returns a range that contains the entries of all clients.
pub(crate) fn all_entries(prefix: &Bytes) -> Range {
    Range::between(key_under_name(prefix, b"1"), key_under_name(prefix, b"g"))
}

/// Finds an entry in the queue whose native keys start with `prefix`.
pub(super) async fn find(client: &Client, prefix: &Bytes, wanted: SearchTarget<'_>) -> Result<Found, Error> {
    // A lease ID is positive, and etcd writes it without leading zeros.
    let mut etcd_ranges = [(b"1", b":"), (b"a", b"g")]
        .map(|(from, to)| (key_under_name(prefix, from), key_under_name(prefix, to)))
        .to_vec();
    loop {
        match find_in(client, prefix, wanted, &etcd_ranges).await {
            Err(Error::CompactedRevision { .. }) => {}
            // A cluster may allow only three operations in a transaction. Fall back to a single
            // range, which reads more keys.
            Err(Error::Invalid { .. }) if etcd_ranges.len() > 1 => {
                etcd_ranges = vec![(key_under_name(prefix, b"1"), key_under_name(prefix, b"g"))];
            }
            // A role may cover only `NAME/@`, because 0.3.0 accepts such a role.
            Err(Error::Permission { .. }) => {
                let found = find_in(client, prefix, wanted, &[]).await?;
                static WARNING: Once = Once::new();
                WARNING.call_once(|| {
                    let needed = key_under_name(prefix, b"");
                    tracing::warn!(
                        "this user may not read the keys of etcd clients, so this lock or election does not exclude etcd clients; grant this user permission to read \
                         the prefix \"{}\"",
                        needed.escape_ascii()
                    );
                });
                return Ok(found);
            }
            found => return found,
        }
    }
}

async fn find_in(
    client: &Client,
    prefix: &Bytes,
    wanted: SearchTarget<'_>,
    etcd_ranges: &[(Bytes, Bytes)],
) -> Result<Found, Error> {
    let (own, create_revision_max) = match wanted {
        SearchTarget::First => (None, None),
        SearchTarget::Before { key, create_revision } => (Some(Operation::get(key.clone())), Some(create_revision - 1)),
    };
    let scan =
        |range: Range| wire::ScanRequest { range: Some(range.into_wire()), create_revision_max, ..Default::default() };
    let page = |from: &Bytes, to: &Bytes, revision: Option<u64>| {
        let range = Range::between(from.clone(), to.clone());
        Operation::scan(wire::ScanRequest { limit: PAGE_KEYS, keys_only: true, revision, ..scan(range) })
    };
    let ours = Operation::scan(wire::ScanRequest {
        limit: 1,
        sort_by: wire::SortBy::CreateRevision.into(),
        descending: own.is_some(),
        ..scan(Range::prefix(prefix.clone()))
    });
    let operations = own.into_iter().chain([ours]).chain(etcd_ranges.iter().map(|(from, to)| page(from, to, None)));
    let outcome = client.transaction(operations.fold(Transaction::new(), Transaction::then)).await?;
    let (revision, mut outcomes) = (Some(outcome.revision), outcome.operations.into_iter());
    let own = match wanted {
        SearchTarget::First => None,
        SearchTarget::Before { .. } => range_of(outcomes.next())?.0.pop(),
    };
    let mut entries = range_of(outcomes.next())?.0;
    for (_, to) in etcd_ranges {
        let (mut keys, mut more) = range_of(outcomes.next())?;
        loop {
            let next = keys.last().filter(|_| more).map(|last| successor(&last.key));
            entries.extend(keys.into_iter().filter(|kv| is_etcd_entry(prefix, kv)));
            let Some(next) = next else { break };
            (keys, more) = read(client, page(&next, to, revision)).await?;
        }
    }
    if let SearchTarget::Before { .. } = wanted {
        return Ok(Found { entry: entries.into_iter().max_by_key(|kv| kv.create_revision), own });
    }
    let entry = match entries.into_iter().min_by_key(|kv| kv.create_revision) {
        Some(first) if !first.key.starts_with(prefix) => {
            let with_value = wire::ScanRequest { revision, ..scan(Range::key(first.key)) };
            read(client, Operation::scan(with_value)).await?.0.pop()
        }
        first => first,
    };
    Ok(Found { entry, own: None })
}

fn is_etcd_entry(prefix: &Bytes, kv: &KeyValue) -> bool {
    kv.lease.is_some_and(|lease| kv.key == key_under_name(prefix, format!("{lease:x}").as_bytes()))
}

/// Returns the key `NAME/REST`.
fn key_under_name(prefix: &Bytes, rest: &[u8]) -> Bytes {
    [&prefix[..prefix.len() - SEPARATOR.len()], b"/", rest].concat().into()
}

async fn read(client: &Client, scan: Operation) -> Result<(Vec<KeyValue>, bool), Error> {
    range_of(client.transaction(Transaction::new().then(scan)).await?.operations.pop())
}

/// Returns the key-value pairs of a range, and whether there are more.
fn range_of(outcome: Option<OperationOutcome>) -> Result<(Vec<KeyValue>, bool), Error> {
    let Some(OperationOutcome::Range { pairs, more, .. }) = outcome else {
        let cause = "the response to a transaction lacks a range that was read".to_owned();
        return Err(Error::Internal { endpoint: String::new(), cause });
    };
    Ok((pairs, more))
}
