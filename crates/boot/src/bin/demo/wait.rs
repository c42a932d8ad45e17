//! Helpers that check a condition, or wait for it with a deadline.

use crate::Result;
use std::time::{Duration, Instant};

/// The deadline of each wait. Emulated machines on a busy host are slow.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Fails with `message` unless the condition holds.
pub fn ensure(condition: bool, message: impl Into<String>) -> Result {
    if condition { Ok(()) } else { Err(message.into().into()) }
}

/// Retries `attempt` until it succeeds. After the deadline, fails with its last error.
pub fn until<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() > deadline => {
                return Err(format!("timed out waiting for {what}: {error}").into());
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}
