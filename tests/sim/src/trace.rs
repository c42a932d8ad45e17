//! The trace of a run. If the caller provides a sink, the trace writes a line for every event to
//! that sink. The trace always computes a hash, which is used to compare two runs of the same seed.

use crate::environment::schedule::Time;
use std::fmt;
use xxhash_rust::xxh3::Xxh3;

/// Receives the lines.
pub type Sink = Box<dyn FnMut(&str)>;

/// The trace of one run, with an optional sink for its lines and a running hash.
pub struct Trace {
    sink: Option<Sink>,
    hasher: Xxh3,
}

impl Trace {
    /// Lines go to `sink`, if there is one.
    #[must_use]
    pub fn new(sink: Option<Sink>) -> Trace {
        Trace { sink, hasher: Xxh3::new() }
    }

    /// Writes a line. It is formatted only if there is a sink.
    pub fn line(&mut self, now: Time, line: fmt::Arguments<'_>) {
        if let Some(sink) = &mut self.sink {
            sink(&format!("{now:>14}  {line}"));
        }
    }

    /// Adds numbers that characterise the run to the hash.
    pub fn note(&mut self, now: Time, kind: u64, detail: u64) {
        for number in [now.0, kind, detail] {
            self.hasher.update(&number.to_le_bytes());
        }
    }

    /// Returns the hash of everything that was recorded.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hasher.digest()
    }
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trace").field("hash", &self.hash()).finish_non_exhaustive()
    }
}
