//! Limits the rate of log lines that unauthenticated clients can cause. A client that connects a
//! thousand times a second must not fill the disk.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// The maximum number of lines in one [`WINDOW`].
const LINES_MAX: u32 = 20;
const WINDOW: Duration = Duration::from_secs(1);

/// Decides which lines are written, and counts the suppressed lines.
#[derive(Debug)]
pub struct LogLimit {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    window_start: Instant,
    written: u32,
    suppressed: u64,
}

impl Default for LogLimit {
    fn default() -> LogLimit {
        LogLimit::new()
    }
}

impl LogLimit {
    pub(crate) fn new() -> LogLimit {
        LogLimit { state: Mutex::new(State { window_start: Instant::now(), written: 0, suppressed: 0 }) }
    }

    /// Returns `None` if the line must not be written, and otherwise the number of lines suppressed
    /// before it.
    pub fn admit(&self) -> Option<u64> {
        self.admit_at(Instant::now())
    }

    fn admit_at(&self, moment: Instant) -> Option<u64> {
        let mut state = self.state.lock();
        if moment.duration_since(state.window_start) >= WINDOW {
            state.window_start = moment;
            state.written = 0;
        }
        if state.written >= LINES_MAX {
            state.suppressed += 1;
            return None;
        }
        state.written += 1;
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_log_lines_is_limited_and_counted() {
        let limit = LogLimit::new();
        let start = Instant::now();
        let written = (0..1000).filter(|_| limit.admit_at(start).is_some()).count();
        assert_eq!(written, 20);
        assert_eq!(limit.admit_at(start + WINDOW), Some(980));
        assert_eq!(limit.admit_at(start + WINDOW), Some(0));
    }
}
