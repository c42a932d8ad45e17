//! Compares watches with the log's changes: every matching change must arrive exactly once and in
//! order, and nothing else may arrive.

use super::history::pair;
use crate::model::{Change, Model};
use bytes::Bytes;
use protocol::proto::client as wire;
use storage::payload::KeyRange;

/// Returns the changes that a watch must receive from revision `first` on.
fn wanted<'a>(model: &'a Model, request: &'a wire::WatchRequest, first: u64) -> impl Iterator<Item = &'a Change> {
    let from = model.changes.partition_point(|change| change.revision < first);
    model.changes[from..].iter().filter(move |change| is_wanted(request, change))
}

fn is_wanted(request: &wire::WatchRequest, change: &Change) -> bool {
    let range = request.range.as_ref().expect("every watch of the simulator has a range");
    let is_wanted_kind = if change.now.is_some() { !request.no_puts } else { !request.no_deletes };
    is_wanted_kind && KeyRange { start: &range.start, end: range.end.as_deref() }.contains(&change.key)
}

/// Whether a watch that has received all events before revision `next` is still missing events.
pub(crate) fn is_missing_events(model: &Model, request: &wire::WatchRequest, next: u64) -> bool {
    wanted(model, request, next).next().is_some()
}

/// Compares a reply with the log, for a watch that had received all events before revision `first`.
/// On a mismatch, panics with a message that shows both sides. Returns how many events have
/// previous values.
pub(crate) fn check_reply(model: &Model, request: &wire::WatchRequest, first: u64, reply: &wire::WatchReply) -> usize {
    let through = reply.header.map_or(0, |header| header.revision);
    assert!(
        reply.events.is_empty() || through <= model.revision(),
        "a watch received revision {through}, which is not committed: {reply:?}"
    );
    let mut hidden = model.hidden_changes.iter().filter(|change| (first..=through).contains(&change.revision));
    let skipped = hidden.find(|change| is_wanted(request, change));
    assert!(skipped.is_none(), "a watch from revision {first} has skipped a copied change: {skipped:?}\n{reply:?}");
    let expected: Vec<&Change> =
        wanted(model, request, first).take_while(|change| change.revision <= through).collect();
    let is_same = expected.len() == reply.events.len()
        && expected.iter().zip(&reply.events).all(|(change, event)| event_matches(model, request, change, event));
    assert!(
        is_same,
        "a watch from revision {first} received the wrong events: {request:?}\nreceived: {reply:?}\nexpected: {expected:?}"
    );
    reply.events.iter().filter(|event| event.previous.is_some()).count()
}

fn event_matches(model: &Model, request: &wire::WatchRequest, change: &Change, event: &wire::WatchEvent) -> bool {
    let Some(kv) = &event.kv else { return false };
    let current_matches = match &change.now {
        Some(now) => !event.deleted && pair(kv) == *now,
        None => {
            event.deleted && (kv.key == change.key && kv.mod_revision == change.revision && kv.value == Bytes::new())
        }
    };
    let previous_matches = match (&event.previous, request.previous) {
        // Values from before the oldest readable revision are gone.
        (None, true) => change.before.is_none() || change.revision <= model.compacted(),
        (None, false) => true,
        (Some(previous), wants) => wants && change.before.as_ref() == Some(&pair(previous)),
    };
    current_matches && previous_matches
}
