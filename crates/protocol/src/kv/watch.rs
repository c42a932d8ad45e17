//! The request for a watch, and its events.

use super::{KeyValue, Range};
use crate::proto::client as wire;
use bytes::Bytes;
use std::time::Duration;

/// How often a node reports the progress of a watch, by default.
pub const PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(1);

/// The shortest interval that nodes accept.
pub const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// A request to watch keys.
///
/// ```
/// use raftkv_client::{Range, Watch};
/// let one = Watch::key("color");
/// let many = Watch::range(Range::prefix("app/")).from_revision(17).with_previous().no_deletes();
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    range: Range,
    from: Option<u64>,
    previous: bool,
    no_puts: bool,
    no_deletes: bool,
    progress_interval: Duration,
    #[doc(hidden)]
    pub progress: bool,
}

impl Watch {
    /// Watches one key.
    pub fn key(key: impl Into<Bytes>) -> Watch {
        Watch::range(Range::key(key))
    }

    /// Watches every key in a range.
    #[must_use]
    pub fn range(range: Range) -> Watch {
        Watch {
            range,
            from: None,
            previous: false,
            no_puts: false,
            no_deletes: false,
            progress_interval: PROGRESS_INTERVAL_DEFAULT,
            progress: false,
        }
    }

    /// Starts with the events of this revision, which must be at least 1. It may be a future
    /// revision, or a past revision that is not compacted. By default, a watch starts after all
    /// writes that were acknowledged before the watch was requested.
    #[must_use]
    pub fn from_revision(mut self, revision: u64) -> Watch {
        self.from = Some(revision);
        self
    }

    /// Includes the previous key-value pair in each event.
    #[must_use]
    pub fn with_previous(mut self) -> Watch {
        self.previous = true;
        self
    }

    /// Reports only deletes.
    #[must_use]
    pub fn no_puts(mut self) -> Watch {
        self.no_puts = true;
        self
    }

    /// Reports only puts.
    #[must_use]
    pub fn no_deletes(mut self) -> Watch {
        self.no_deletes = true;
        self
    }

    /// Sets how often the node reports progress while there are no events. The minimum is
    /// [`PROGRESS_INTERVAL_MIN`], and the default is [`PROGRESS_INTERVAL_DEFAULT`]. After three
    /// intervals without a reply, the watch resumes on another node.
    #[must_use]
    pub fn progress_every(mut self, interval: Duration) -> Watch {
        self.progress_interval = interval.max(PROGRESS_INTERVAL_MIN);
        self
    }

    /// Also delivers progress reports, as batches without events. A program that stores its
    /// position can then advance it while there are no events.
    #[must_use]
    pub fn with_progress(mut self) -> Watch {
        self.progress = true;
        self
    }

    /// How long a node may be silent.
    #[doc(hidden)]
    pub fn silence_max(&self) -> Duration {
        self.progress_interval.saturating_mul(3)
    }

    /// The same watch, from this revision on.
    #[doc(hidden)]
    pub fn resumed_at(&self, revision: u64) -> wire::WatchRequest {
        wire::WatchRequest { from_revision: Some(revision), ..self.to_wire() }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn to_wire(&self) -> wire::WatchRequest {
        wire::WatchRequest {
            range: Some(self.range.clone().into_wire()),
            from_revision: self.from,
            previous: self.previous,
            no_puts: self.no_puts,
            no_deletes: self.no_deletes,
            progress_interval_ms: u64::try_from(self.progress_interval.as_millis()).unwrap_or(u64::MAX),
        }
    }
}

/// One change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchEvent {
    /// The key was written.
    Put {
        /// The new key-value pair.
        kv: KeyValue,
        /// The previous key-value pair, if it was requested, existed and is not compacted.
        previous: Option<KeyValue>,
    },
    /// The key was deleted.
    Delete {
        /// The key.
        key: Bytes,
        /// The revision of the delete.
        revision: u64,
        /// The previous key-value pair, if it was requested and is not compacted.
        previous: Option<KeyValue>,
    },
}

impl WatchEvent {
    /// The key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            WatchEvent::Put { kv, .. } => &kv.key,
            WatchEvent::Delete { key, .. } => key,
        }
    }

    /// The revision at which it happened.
    #[must_use]
    pub fn revision(&self) -> u64 {
        match self {
            WatchEvent::Put { kv, .. } => kv.mod_revision,
            WatchEvent::Delete { revision, .. } => *revision,
        }
    }

    /// The previous key-value pair.
    #[must_use]
    pub fn previous(&self) -> Option<&KeyValue> {
        match self {
            WatchEvent::Put { previous, .. } | WatchEvent::Delete { previous, .. } => previous.as_ref(),
        }
    }

    #[doc(hidden)]
    pub fn from_wire(event: wire::WatchEvent) -> WatchEvent {
        let kv = KeyValue::from(event.kv.unwrap_or_default());
        let previous = event.previous.map(KeyValue::from);
        if event.deleted {
            WatchEvent::Delete { revision: kv.mod_revision, key: kv.key, previous }
        } else {
            WatchEvent::Put { kv, previous }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_is_taken_up_again_as_it_was_asked_for() {
        let watch = Watch::range(Range::prefix("a")).with_previous().no_deletes().progress_every(Duration::ZERO);
        let resumed = watch.resumed_at(17);
        assert_eq!(resumed, wire::WatchRequest { from_revision: Some(17), ..watch.to_wire() });
        assert!(resumed.previous && resumed.no_deletes && !resumed.no_puts);
        assert_eq!((resumed.progress_interval_ms, watch.silence_max()), (100, Duration::from_millis(300)));
        assert_eq!(watch.to_wire().from_revision, None);
        assert_eq!(watch.progress_every(Duration::MAX).silence_max(), Duration::MAX);
    }
}
