//! Writes log lines to standard error from a dedicated thread.
//!
//! The reader of standard error may stall or exit, and the disk that stores the output may be full.
//! The node must keep running despite these failures. Lines therefore wait in a bounded queue, and
//! lines that do not fit or cannot be written are dropped and counted.

pub mod level;

use parking_lot::Mutex;
use std::io::{self, Write};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};

/// The maximum total size of the queued lines. The library limits only their number.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// A shorter line counts as this size, so the library's queue never fills. If it were full at the exit, the library
/// would complain on standard output, which may be as stalled as standard error.
const LINE_BYTES_MIN: usize = 128;

static QUEUE: Mutex<Option<NonBlocking>> = Mutex::new(None);
static THREAD: Mutex<Option<WorkerGuard>> = Mutex::new(None);
/// Includes the line that is being written.
static QUEUED_BYTES: AtomicUsize = AtomicUsize::new(0);
static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// A writer for standard error that uses the queue between [`start`] and [`finish`]. Each write must consist of whole
/// lines.
pub struct LogOutput;

impl Write for LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(mut queue) = QUEUE.lock().clone() else { return io::stderr().write(line) };
        let with_line = |bytes| Some(bytes + line.len().max(LINE_BYTES_MIN)).filter(|sum| *sum <= QUEUE_BYTES_MAX);
        if QUEUED_BYTES.try_update(Relaxed, Relaxed, with_line).is_ok() {
            return queue.write(line);
        }
        DROPPED_LINES.fetch_add(1, Relaxed);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts the thread that writes the lines.
pub fn start() {
    let builder = NonBlockingBuilder::default().buffered_lines_limit(QUEUE_BYTES_MAX / LINE_BYTES_MIN + 1);
    let (queue, thread) = builder.thread_name("raftkv-stderr").finish(StandardError::default());
    *QUEUE.lock() = Some(queue);
    *THREAD.lock() = Some(thread);
}

/// Waits for at most a second until the queued lines are written, and stops the thread.
pub fn finish() {
    // The lock makes a second caller wait too.
    let mut thread = THREAD.lock();
    *QUEUE.lock() = None;
    *thread = None;
}

/// Returns the number of lines that were dropped since the process started.
pub(crate) fn dropped_lines() -> u64 {
    DROPPED_LINES.load(Relaxed)
}

/// Counts the failed writes, which the library would ignore.
#[derive(Default)]
struct StandardError {
    has_failed: bool,
    reported_lines: u64,
}

impl Write for StandardError {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.has_failed = io::stderr().write_all(line).is_err();
        DROPPED_LINES.fetch_add(self.has_failed.into(), Relaxed);
        QUEUED_BYTES.fetch_sub(line.len().max(LINE_BYTES_MIN), Relaxed);
        Ok(line.len())
    }

    /// The library calls this whenever the queue has become empty.
    fn flush(&mut self) -> io::Result<()> {
        let lines = dropped_lines() - self.reported_lines;
        if lines > 0 && !self.has_failed {
            tracing::warn!(lines, "log lines were dropped because standard error did not accept them");
            self.reported_lines += lines;
        }
        Ok(())
    }
}
