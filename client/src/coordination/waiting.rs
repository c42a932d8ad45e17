//! Waits for a key to change, and backs off between attempts.

use crate::client::Client;
use crate::error::Error;
use bytes::Bytes;
use protocol::kv::Get;
use protocol::kv::KeyValue;
use protocol::kv::{Watch, WatchEvent};
use std::time::Duration;

/// The first pause between two attempts.
const PAUSE_FIRST: Duration = Duration::from_millis(20);
/// The longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Exponential backoff between attempts. The pause doubles each time and is reduced by a random
/// amount of up to half, so that clients that wait for the same key do not retry together.
pub(crate) struct Backoff {
    delay: Duration,
}

impl Default for Backoff {
    fn default() -> Backoff {
        Backoff { delay: PAUSE_FIRST }
    }
}

impl Backoff {
    /// Waits for one pause.
    pub(crate) async fn pause(&mut self) {
        let jitter: f64 = rand::random();
        tokio::time::sleep(self.delay.mul_f64(0.5 + jitter / 2.0)).await;
        self.delay = (self.delay * 2).min(PAUSE_MAX);
    }
}

/// Waits until the key no longer has the expected value, which may already be the case.
///
/// # Errors
/// Fails if the watch cannot start or the key cannot be read. The call can be retried.
pub(crate) async fn wait_for_change(
    client: &Client,
    key: &Bytes,
    is_expected: impl Fn(&KeyValue) -> bool,
) -> Result<(), Error> {
    let is_change = |event: &WatchEvent| match event {
        WatchEvent::Put { kv, .. } => !is_expected(kv),
        WatchEvent::Delete { .. } => true,
    };
    loop {
        // The watch comes first. A change before the read is seen by the read, and a change after
        // it by the watch.
        let mut changes = client.watch(Watch::key(key.clone())).await?;
        let found = client.get(Get::new(key.clone())).await?;
        if !found.kv.as_ref().is_some_and(&is_expected) {
            return Ok(());
        }
        loop {
            match changes.next().await {
                Ok(batch) if batch.events.iter().any(is_change) => return Ok(()),
                Ok(_) => {}
                // The events are compacted, but the current value can still be read.
                Err(Error::CompactedRevision { .. }) => break,
                Err(error) => return Err(error),
            }
        }
    }
}
