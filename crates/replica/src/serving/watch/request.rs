//! A watch's options, and its events in wire format.

use super::ranges::WatchedRange;
use super::table::WatchFilter;
use crate::serving::requests::{Refused, error, key_value};
use protocol::proto::client as wire;
use std::time::Duration;
use storage::payload::KeyRange;
use storage::state::{Change, Engine, ReadError, StateReader};
use wire::ErrorCode;

/// The shortest interval between progress reports.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The events that a watch wants, and its interval for progress reports.
///
/// # Errors
/// When the request is invalid.
pub fn watch_filter(request: &wire::WatchRequest) -> Result<(WatchFilter, Option<Duration>), Refused> {
    let invalid = |text: &str| Err(error(ErrorCode::Invalid, text));
    let Some(range) = &request.range else { return invalid("a watch needs a range of keys") };
    if request.no_puts && request.no_deletes {
        return invalid("a watch that excludes both puts and deletes would report no events");
    }
    if request.from_revision == Some(0) {
        return invalid("revisions begin at 1; omit the start revision to watch from the next revision");
    }
    let filter = WatchFilter {
        range: WatchedRange { start: range.start.clone(), end: range.end.clone() },
        previous: request.previous,
        puts: !request.no_puts,
        deletes: !request.no_deletes,
    };
    let interval = Duration::from_millis(request.progress_interval_ms);
    Ok((filter, (!interval.is_zero()).then(|| interval.max(PROGRESS_INTERVAL_MIN))))
}

/// A change in wire format.
#[must_use]
pub fn watch_event(change: Change) -> wire::WatchEvent {
    let Change { revision, key, value, previous } = change;
    let deleted = value.is_none();
    let kv = match value {
        Some(kv) => key_value(kv),
        None => wire::KeyValue { key, mod_revision: revision, ..wire::KeyValue::default() },
    };
    wire::WatchEvent { deleted, kv: Some(kv), previous: previous.map(key_value) }
}

/// The first revision of a watch that begins at `from`, or after the newest revision.
///
/// # Errors
/// [`ReadError::Compacted`] when that revision's changes are gone.
pub fn first_revision<E: Engine>(from: Option<u64>, reader: &StateReader<E>) -> Result<u64, ReadError> {
    let requested = from.unwrap_or_else(|| reader.revision() + 1);
    reader.check_not_copied(requested)?;
    // This watcher has seen changes that a restore has taken back, and no event would tell it so.
    let resumed = reader.restrictions().past.abandoning(requested.saturating_sub(1)).map_or(0, |fork| fork.resumed);
    let compacted = reader.compacted_revision().max(resumed);
    if requested < compacted { Err(ReadError::Compacted { requested, compacted }) } else { Ok(requested) }
}

/// Moves the start of a watch past the history that a migration has not copied, if the watch
/// certainly has no event there. That is the case for a single key that was last written before
/// `from`. Without this, all clients that wait for a lock or in an election would fail.
///
/// # Errors
/// When the key cannot be read.
pub fn skip_copied_history<E: Engine>(
    filter: &WatchFilter,
    from: u64,
    reader: &StateReader<E>,
) -> Result<u64, ReadError> {
    let range = KeyRange { start: &filter.range.start, end: filter.range.end.as_deref() };
    let copied = reader.copied_revision();
    let Some(key) = range.single_key().filter(|_| from <= copied && reader.compacted_revision() == copied) else {
        return Ok(from);
    };
    let is_unchanged = reader.get(key, Some(copied))?.is_some_and(|pair| pair.mod_revision < from);
    Ok(if is_unchanged { copied + 1 } else { from })
}
