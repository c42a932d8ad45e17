//! Looks up the addresses of `host:port`.
//!
//! A name is looked up again for every dial, since its addresses may change. But a lookup can take
//! longer than a dial may, for example five seconds if the first name server is down. A lookup
//! therefore continues when its dial is abandoned, later dials join it, and the result of a slow lookup
//! is kept for a while.

use crate::quic::error::ConnectError;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The result of a faster lookup is not kept.
const SLOW: Duration = Duration::from_millis(200);
const ADDRESSES_KEPT_FOR: Duration = Duration::from_secs(30);
const FAILURE_KEPT_FOR: Duration = Duration::from_secs(2);

struct Finished {
    found: Result<Vec<SocketAddr>, String>,
    took: Duration,
    valid_until: Instant,
}

/// The lookups that are running or whose results are kept.
static LOOKUPS: Mutex<BTreeMap<String, watch::Receiver<Option<Finished>>>> = Mutex::new(BTreeMap::new());

/// Returns every address of `host:port`.
///
/// # Errors
/// Fails if the name has no address.
pub async fn look_up(address: &str) -> Result<Vec<SocketAddr>, ConnectError> {
    look_up_timed(address).await.0
}

/// Like [`look_up`]. Also returns how long the lookup took, even if its result was kept from before.
pub(crate) async fn look_up_timed(address: &str) -> (Result<Vec<SocketAddr>, ConnectError>, Duration) {
    if let Ok(literal) = address.parse() {
        return (Ok(vec![literal]), Duration::ZERO);
    }
    look_up_with(address, |address| address.to_socket_addrs().map(Iterator::collect)).await
}

async fn look_up_with(
    address: &str,
    resolve: fn(&str) -> std::io::Result<Vec<SocketAddr>>,
) -> (Result<Vec<SocketAddr>, ConnectError>, Duration) {
    let mut lookup = {
        let (mut lookups, now) = (LOOKUPS.lock(), Instant::now());
        lookups.retain(|_, lookup| lookup.borrow().as_ref().is_none_or(|finished| now < finished.valid_until));
        lookups.entry(address.to_owned()).or_insert_with(|| start(address.to_owned(), resolve)).clone()
    };
    let finished = lookup.wait_for(Option::is_some).await;
    let finished = finished.ok().and_then(|finished| finished.as_ref().map(|it| (it.found.clone(), it.took)));
    let (found, took) = finished.unwrap_or_else(|| (Err("the lookup was abandoned".to_owned()), Duration::ZERO));
    (found.map_err(|detail| ConnectError::Resolve { address: address.to_owned(), detail }), took)
}

/// Uses a thread of its own, because the lookup may outlive the caller's runtime.
fn start(address: String, resolve: fn(&str) -> std::io::Result<Vec<SocketAddr>>) -> watch::Receiver<Option<Finished>> {
    let ((sender, lookup), began) = (watch::channel(None), Instant::now());
    let finish = move |found: Result<Vec<SocketAddr>, String>| {
        let kept_for = if found.is_ok() { ADDRESSES_KEPT_FOR } else { FAILURE_KEPT_FOR };
        let took = began.elapsed();
        let valid_until = if took < SLOW { began } else { Instant::now() + kept_for };
        sender.send_replace(Some(Finished { found, took, valid_until }));
    };
    let finish_in_thread = finish.clone();
    let spawned = std::thread::Builder::new().name("raftkv-lookup".to_owned()).spawn(move || {
        finish_in_thread(match resolve(&address) {
            Ok(found) if found.is_empty() => Err("no address".to_owned()),
            found => found.map_err(|cause| cause.to_string()),
        });
    });
    if let Err(cause) = spawned {
        finish(Err(cause.to_string()));
    }
    lookup
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn dials_with_a_short_time_limit_share_one_slow_lookup() {
        static CALLS: AtomicUsize = AtomicUsize::new(0);
        let slow = |_: &str| {
            CALLS.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(2 * SLOW);
            Ok(vec![SocketAddr::from(([127, 0, 0, 1], 1))])
        };
        let deadline = Instant::now() + Duration::from_secs(30);
        while tokio::time::timeout(SLOW / 10, look_up_with("slow.test:1", slow)).await.is_err() {
            assert!(Instant::now() < deadline, "no dial gets the result of the lookup");
        }
        let (found, took) = look_up_with("slow.test:1", slow).await;
        assert!(found.is_ok() && took > SLOW);
        assert_eq!(CALLS.load(Ordering::Relaxed), 1);
    }
}
