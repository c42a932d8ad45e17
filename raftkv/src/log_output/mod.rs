//! Writes log lines to standard error from a dedicated thread.
//!
//! The reader of standard error may stall or exit, and the disk that stores the output may be full.
//! The node must keep running despite these failures. Lines therefore wait in a bounded queue, and
//! lines that do not fit or cannot be written are dropped and counted.

pub mod level;

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::Duration;

/// The maximum total size of the queued lines.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// How long a process that exits waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static QUEUE: Mutex<Queue> = Mutex::new(Queue { is_started: false, lines: VecDeque::new(), bytes: 0, dropped: 0 });
static CHANGED: Condvar = Condvar::new();

struct Queue {
    is_started: bool,
    lines: VecDeque<Vec<u8>>,
    /// Includes the line that is being written.
    bytes: usize,
    dropped: u64,
}

/// A writer for standard error that uses the queue once [`start`] has been called. Each write must
/// consist of whole lines.
pub struct LogOutput;

impl Write for LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = lock();
        if !queue.is_started {
            drop(queue);
            return io::stderr().write(line);
        }
        if queue.bytes + line.len() > QUEUE_BYTES_MAX {
            queue.dropped += 1;
        } else {
            queue.bytes += line.len();
            queue.lines.push_back(line.to_vec());
            CHANGED.notify_all();
        }
        Ok(line.len())
    }

    /// Waits until the queue is empty, for at most `FLUSH_TIMEOUT`.
    fn flush(&mut self) -> io::Result<()> {
        CHANGED.wait_while_for(&mut lock(), |queue| queue.bytes > 0, FLUSH_TIMEOUT);
        Ok(())
    }
}

/// Starts the thread that writes the lines.
///
/// # Errors
/// Fails if the thread cannot be started.
pub fn start() -> io::Result<()> {
    std::thread::Builder::new().name("raftkv-stderr".to_owned()).spawn(write_lines)?;
    lock().is_started = true;
    Ok(())
}

/// Returns the number of lines that were dropped since the process started.
pub(crate) fn dropped_lines() -> u64 {
    lock().dropped
}

fn write_lines() {
    let mut reported = 0;
    loop {
        let mut queue = lock();
        CHANGED.wait_while(&mut queue, |queue| queue.lines.is_empty());
        let line = queue.lines.pop_front().expect("the queue is not empty");
        drop(queue);
        let is_written = io::stderr().write_all(&line).is_ok();
        let mut queue = lock();
        queue.bytes -= line.len();
        queue.dropped += u64::from(!is_written);
        let (dropped, has_recovered) = (queue.dropped, is_written && queue.lines.is_empty());
        drop(queue);
        CHANGED.notify_all();
        if has_recovered && dropped > reported {
            tracing::warn!(
                lines = dropped - reported,
                "log lines were dropped because standard error did not accept them"
            );
            reported = dropped;
        }
    }
}

fn lock() -> MutexGuard<'static, Queue> {
    QUEUE.lock()
}
