//! Measures which callers and which prefixes cause the load of a node, for `raftkv-cli top`.
//!
//! Requests are counted only during a measurement, so they cost nothing more while nobody looks.

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use protocol::proto::client as wire;
use protocol::proto::operations::{CallerLoad, Load, PrefixLoad};
use protocol::sharing::{Account, Ledger, Resource};
use protocol::{Request, Response};
use replica::gate::{Intent, Repeat};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use storage::state::StateReader;
use tokio::time::sleep;

/// With this time, the counts are the rates per second.
const MEASURED_TIME: Duration = Duration::from_secs(1);
/// When this many prefixes are counted, the less busy half of them is forgotten, which bounds their memory.
const PREFIXES_MAX: usize = 4096;
/// A prefix consists of at most this many folders and bytes, which name a kind of object in Kubernetes.
const PREFIX_FOLDERS_MAX: usize = 2;
const PREFIX_BYTES_MAX: usize = 128;
/// A caller that is refused usually tries again at once, so only some refusals are logged.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// The records in the account of a name at one address.
#[derive(Default)]
struct Traffic {
    requests: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    refusals: AtomicU64,
}

/// The measurements of one node.
#[derive(Default)]
pub(crate) struct LoadMeter {
    is_measuring: AtomicBool,
    refusal_logged_at: Mutex<Option<Instant>>,
    prefixes: Arc<Mutex<HashMap<Bytes, PrefixLoad>>>,
    /// The last result and its time. The lock is held during a measurement.
    last: tokio::sync::Mutex<Option<(Instant, Load)>>,
}

/// Counts the responses to one request.
pub(crate) struct Tally {
    account: Account,
    prefix: Option<Bytes>,
    prefixes: Arc<Mutex<HashMap<Bytes, PrefixLoad>>>,
}

/// Ends a measurement even if its client has left.
struct Measuring<'a>(&'a AtomicBool);

impl Drop for Measuring<'_> {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}

pub(super) fn log_refusal(logged_at: &Mutex<Option<Instant>>, message: &dyn Fn() -> String) {
    let mut logged_at = logged_at.lock();
    if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
        *logged_at = Some(Instant::now());
        tracing::warn!("{}", message());
    }
}

impl LoadMeter {
    /// Counts and sometimes logs a refusal because of a limit of this node.
    pub(crate) fn note_limit(&self, account: &Account, reason: &str) {
        traffic(account).refusals.fetch_add(1, Relaxed);
        log_refusal(&self.refusal_logged_at, &|| format!("{} was refused: {reason}", account.holder()));
    }

    /// Counts a request if a measurement is in progress.
    pub(crate) fn count<'a>(
        &self,
        account: impl FnOnce() -> Option<&'a Account>,
        intent: Intent<'_>,
    ) -> Option<Box<Tally>> {
        let account = self.is_measuring.load(Relaxed).then(account)??.clone();
        let (key, bytes) = key_and_bytes(intent);
        traffic(&account).requests.fetch_add(1, Relaxed);
        traffic(&account).bytes_in.fetch_add(bytes as u64, Relaxed);
        let prefix = key.map(|key| Bytes::copy_from_slice(prefix_of(key)));
        if let Some(prefix) = &prefix {
            let mut prefixes = self.prefixes.lock();
            if prefixes.len() >= PREFIXES_MAX {
                let mut all: Vec<_> = prefixes.drain().collect();
                all.sort_unstable_by_key(|(_, load)| load.reads + load.writes);
                prefixes.extend(all.drain(PREFIXES_MAX / 2..));
            }
            let load = prefixes.entry(prefix.clone()).or_default();
            *(if intent.row().repeat != Repeat::Read { &mut load.writes } else { &mut load.reads }) += 1;
            load.bytes += bytes as u64;
        }
        Some(Box::new(Tally { account, prefix, prefixes: self.prefixes.clone() }))
    }

    /// Counts the bytes of watch events if a measurement is in progress.
    pub(crate) fn count_events(&self, account: &Account, bytes: impl FnOnce() -> usize) {
        if self.is_measuring.load(Relaxed) {
            traffic(account).bytes_out.fetch_add(bytes() as u64, Relaxed);
        }
    }

    /// Measures for a second, or shares the measurement that is in progress.
    pub(crate) async fn measure(&self, ledger: &Ledger, reader: &StateReader) -> Load {
        let asked_at = Instant::now();
        let mut last = self.last.lock().await;
        if let Some((_, load)) = last.as_ref().filter(|(at, _)| *at >= asked_at) {
            return load.clone();
        }
        self.prefixes.lock().clear();
        let hosts = || ledger.accounts().into_iter().filter(|account| account.holder().as_host().is_some());
        hosts().for_each(|account| counters(&account).iter().for_each(|counter| counter.store(0, Relaxed)));
        self.is_measuring.store(true, Relaxed);
        let measuring = Measuring(&self.is_measuring);
        sleep(MEASURED_TIME).await;
        drop(measuring);

        let prefixes = std::mem::take(&mut *self.prefixes.lock());
        let prefixes = prefixes.into_iter().map(|(prefix, load)| PrefixLoad { prefix, ..load }).collect();
        let callers = hosts().filter_map(|account| {
            let (name, address) = account.holder().as_host()?;
            let [requests, bytes_in, bytes_out, refusals] = counters(&account).map(|counter| counter.load(Relaxed));
            let [connections, watches] = [Resource::Connections, Resource::Watches].map(|it| account.held(it) as u64);
            let idle = caller(name, Some(address));
            let load = CallerLoad { requests, bytes_in, bytes_out, refusals, connections, watches, ..idle.clone() };
            (load != idle).then_some(load)
        });
        let load = Load::combine([Load { callers: callers.chain(lease_holders(reader)).collect(), prefixes }]);
        last.insert((Instant::now(), load)).1.clone()
    }
}

impl Tally {
    pub(crate) fn add_response(&self, response: &Response) {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the other responses have no keys or values")]
        self.add_bytes(match response {
            Response::Get(reply) => reply.encoded_len(),
            Response::Put(reply) => reply.encoded_len(),
            Response::Delete(reply) => reply.encoded_len(),
            Response::Transaction(reply) => reply.encoded_len(),
            Response::LeaseShow(reply) => reply.encoded_len(),
            Response::LeaseList(reply) => reply.encoded_len(),
            _ => 0,
        });
    }

    pub(crate) fn add_bytes(&self, bytes: usize) {
        traffic(&self.account).bytes_out.fetch_add(bytes as u64, Relaxed);
        if let Some(prefix) = &self.prefix
            && let Some(load) = self.prefixes.lock().get_mut(prefix)
        {
            load.bytes += bytes as u64;
        }
    }
}

/// Returns the first key of a request, and the size of its keys and values.
fn key_and_bytes(intent: Intent<'_>) -> (Option<&[u8]>, usize) {
    let key = match intent {
        Intent::Request(Request::Put(put)) => return (Some(&put.key), put.encoded_len()),
        Intent::Request(Request::Delete(delete)) => return (start_of(delete.range.as_ref()), delete.encoded_len()),
        Intent::Request(Request::Transaction(it)) => {
            return (it.transaction.as_ref().and_then(first_key), it.encoded_len());
        }
        Intent::Get(get) | Intent::Request(Request::Get(get)) => &get.key[..],
        Intent::Scan(scan) => start_of(scan.range.as_ref()).unwrap_or_default(),
        Intent::Watch(watch) => start_of(watch.range.as_ref()).unwrap_or_default(),
        Intent::Route(_) | Intent::Request(_) | Intent::Admin(_) | Intent::Control(_) | Intent::Operate(_) => {
            return (None, 0);
        }
    };
    (Some(key), key.len())
}

fn start_of(range: Option<&wire::KeyRange>) -> Option<&[u8]> {
    range.map(|range| &range.start[..])
}

fn first_key(transaction: &wire::Transaction) -> Option<&[u8]> {
    use wire::operation::Kind;
    transaction.success.iter().chain(&transaction.failure).find_map(|operation| match operation.kind.as_ref()? {
        Kind::Put(put) => Some(&put.key[..]),
        Kind::Delete(delete) => start_of(delete.range.as_ref()),
        Kind::Range(scan) => start_of(scan.range.as_ref()),
        Kind::Transaction(inner) => first_key(inner),
    })
}

/// Returns the first folders of a key. A slash at the very beginning ends no folder.
fn prefix_of(key: &[u8]) -> &[u8] {
    let slashes = key.iter().enumerate().take(PREFIX_BYTES_MAX).skip(1).filter(|(_, byte)| **byte == b'/');
    &key[..slashes.take(PREFIX_FOLDERS_MAX).last().map_or(0, |(position, _)| position + 1)]
}

fn traffic(account: &Account) -> &Traffic {
    account.host().records()
}

fn counters(account: &Account) -> [&AtomicU64; 4] {
    let Traffic { requests, bytes_in, bytes_out, refusals } = traffic(account);
    [requests, bytes_in, bytes_out, refusals]
}

fn caller(name: &str, address: Option<IpAddr>) -> CallerLoad {
    let address = address.map(|address| address.to_string()).unwrap_or_default();
    CallerLoad { name: name.to_owned(), address, ..CallerLoad::default() }
}

fn lease_holders(reader: &StateReader) -> Vec<CallerLoad> {
    reader.with_usage(|usage| {
        let at_addresses = usage.leases.groups().filter(|(group, _)| group.address.is_some() && group.port.is_none());
        at_addresses.map(|(group, leases)| CallerLoad { leases, ..caller(&group.name, group.address) }).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_counts_for_its_first_two_folders() {
        for (key, prefix) in
            [("/registry/pods/a/b", "/registry/pods/"), ("a/b/c", "a/b/"), ("a/b", "a/"), ("a", ""), ("", "")]
        {
            assert_eq!(prefix_of(key.as_bytes()), prefix.as_bytes());
        }
    }
}
