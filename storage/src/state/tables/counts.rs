//! Caches the number of keys in spans of the key space, so that counting a range reads only the
//! keys at the two ends of the range. Every range request from an etcd client asks for a count.
//!
//! Counting a range creates spans for the keys that it had to read. The writer updates the spans
//! before a revision becomes visible. The writer also keeps a list of the latest creations and
//! deletions of keys. This list is used to convert between a span's current count and its count at
//! a slightly older revision.
//!
//! The cache uses bounded memory. After a restart, and at revisions older than that list covers,
//! counting reads every key in the range.

use crate::payload::KeyRange;
use crate::state::error::ReadError;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::{Mutex, MutexGuard};

/// Approximate memory overhead per span or event, in addition to its keys.
const ITEM_BYTES: usize = 96;

/// Reads a range, and calls back with each key.
pub(crate) type Walk<'a> = dyn Fn(KeyRange<'_>, &mut dyn FnMut(&[u8])) -> Result<(), ReadError> + 'a;

/// A key was created or deleted.
#[derive(Debug)]
pub(crate) struct KeyEvent {
    pub(crate) revision: u64,
    pub(crate) key: Box<[u8]>,
    /// 1 or -1.
    pub(crate) growth: i64,
}

#[derive(Debug, Clone, Copy)]
struct Limits {
    /// Keys in a new span.
    span_keys: u64,
    span_bytes_max: usize,
    event_bytes_max: usize,
}

/// Spans for about 50 million short keys, and about 35,000 events.
const LIMITS: Limits = Limits { span_keys: 512, span_bytes_max: 16 << 20, event_bytes_max: 4 << 20 };

/// A cache of the number of keys in spans of the key space.
#[derive(Debug)]
pub(crate) struct KeyCounts {
    limits: Limits,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// The spans, by start key. They do not overlap, and their counts reflect all events.
    spans: BTreeMap<Bytes, Span>,
    span_bytes: usize,
    /// All events after the revision `events_after`, in order.
    events: VecDeque<KeyEvent>,
    events_after: u64,
    event_bytes: usize,
}

#[derive(Debug)]
struct Span {
    /// Exclusive.
    end: Bytes,
    keys: u64,
}

/// A part of a range that has to be read.
struct Gap {
    start: Bytes,
    end: Option<Bytes>,
    is_between_spans: bool,
}

impl KeyCounts {
    /// Creates an empty cache for a state that is at `revision`.
    pub(crate) fn new(revision: u64) -> KeyCounts {
        KeyCounts { limits: LIMITS, known: Mutex::new(Known { events_after: revision, ..Known::default() }) }
    }

    /// Records the events of revisions that no reader can see yet.
    pub(crate) fn publish(&self, events: Vec<KeyEvent>) {
        if events.is_empty() {
            return;
        }
        let mut known = self.lock();
        for event in events {
            apply(&mut known.spans, &event);
            known.event_bytes += event.key.len() + ITEM_BYTES;
            known.events.push_back(event);
            while known.event_bytes > self.limits.event_bytes_max
                && let Some(oldest) = known.events.pop_front()
            {
                known.event_bytes -= oldest.key.len() + ITEM_BYTES;
                known.events_after = known.events_after.max(oldest.revision);
            }
        }
    }

    /// Forgets all counts, and learns no count at `revision` or before it. Called before the writer
    /// changes keys without publishing their events.
    pub(crate) fn forget_through(&self, revision: u64) {
        *self.lock() = Known { events_after: revision + 1, ..Known::default() };
    }

    /// Counts the keys of a range at the revision at which `walk` reads.
    pub(crate) fn count(&self, range: KeyRange<'_>, revision: u64, walk: &Walk<'_>) -> Result<u64, ReadError> {
        let Limits { span_keys, span_bytes_max, .. } = self.limits;
        let (mut count, gaps) = self.lock().plan(range, revision, span_keys);
        for gap in gaps {
            let (mut spans, mut bytes, mut start, mut keys) = (BTreeMap::new(), 0, gap.start.clone(), 0);
            walk(KeyRange { start: &gap.start, end: gap.end.as_deref() }, &mut |key| {
                if keys == span_keys && bytes < span_bytes_max / 2 {
                    let span = Span { end: Bytes::copy_from_slice(key), keys: std::mem::take(&mut keys) };
                    bytes += span.bytes(&start);
                    spans.insert(std::mem::replace(&mut start, span.end.clone()), span);
                }
                keys += 1;
                count += 1;
            })?;
            // A few keys at an end of the range are not worth a span.
            if gap.is_between_spans || !spans.is_empty() {
                spans.extend(gap.end.map(|end| (start, Span { end, keys })));
                self.lock().learn(spans, revision, span_bytes_max);
            }
        }
        Ok(count)
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().expect("after a failed assertion no count can be trusted")
    }
}

impl Known {
    /// Returns the number of keys in the spans that lie within the range, and the gaps that these
    /// spans do not cover.
    fn plan(&self, range: KeyRange<'_>, revision: u64, span_keys: u64) -> (u64, Vec<Gap>) {
        let gap = |start: &[u8], end: Option<&[u8]>, is_between_spans| Gap {
            start: Bytes::copy_from_slice(start),
            end: end.map(Bytes::copy_from_slice),
            is_between_spans,
        };
        let (mut gaps, mut keys, mut spans, mut reached) = (Vec::new(), 0, 0, range.start);
        let after_start = self.spans.range::<[u8], _>((Included(range.start), Unbounded));
        for (start, span) in after_start.take_while(|(_, span)| range.end.is_none_or(|end| span.end <= end)) {
            if start != reached {
                gaps.push(gap(reached, Some(start), spans > 0));
            }
            (keys, spans, reached) = (keys + span.keys, spans + 1, &span.end);
        }
        // Spans that have become nearly empty are replaced.
        if revision < self.events_after || keys <= spans * span_keys / 8 {
            return (0, vec![gap(range.start, range.end, spans > 1)]);
        }
        let is_counted = |event: &&KeyEvent| {
            let before = self.spans.range::<[u8], _>((Unbounded, Included(&*event.key))).next_back();
            before.is_some_and(|(start, span)| **start >= *range.start && span.end <= reached && *event.key < *span.end)
        };
        let growth: i64 = self.since(revision).filter(is_counted).map(|event| event.growth).sum();
        if range.end != Some(reached) {
            gaps.push(gap(reached, range.end, false));
        }
        (grown(keys, -growth), gaps)
    }

    /// Stores adjacent spans that were counted at `revision`, replacing the spans that they
    /// overlap.
    fn learn(&mut self, mut spans: BTreeMap<Bytes, Span>, revision: u64, bytes_max: usize) {
        if revision < self.events_after {
            return;
        }
        self.since(revision).for_each(|event| apply(&mut spans, event));
        for (start, span) in spans {
            while let Some((old, _)) = self
                .spans
                .range::<Bytes, _>((Unbounded, Excluded(&span.end)))
                .next_back()
                .filter(|(_, old)| old.end > start)
            {
                let old = old.clone();
                self.span_bytes -= self.spans.remove(&old).map_or(0, |span| span.bytes(&old));
            }
            if self.span_bytes > bytes_max {
                (self.spans, self.span_bytes) = (BTreeMap::new(), 0);
            }
            self.span_bytes += span.bytes(&start);
            self.spans.insert(start, span);
        }
    }

    fn since(&self, revision: u64) -> impl Iterator<Item = &KeyEvent> {
        self.events.range(self.events.partition_point(|event| event.revision <= revision)..)
    }
}

impl Span {
    fn bytes(&self, start: &[u8]) -> usize {
        start.len() + self.end.len() + ITEM_BYTES
    }
}

fn apply(spans: &mut BTreeMap<Bytes, Span>, event: &KeyEvent) {
    let before = spans.range_mut::<[u8], _>((Unbounded, Included(&*event.key))).next_back();
    if let Some((_, span)) = before.filter(|(_, span)| *event.key < *span.end) {
        span.keys = grown(span.keys, event.growth);
    }
}

fn grown(keys: u64, growth: i64) -> u64 {
    keys.checked_add_signed(growth).expect("only keys that were counted are deleted")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::cell::RefCell;
    use std::collections::BTreeSet;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn counts_are_exact_at_any_revision_while_keys_come_and_go(
            span_keys in 1..12_u64,
            span_bytes_max in 500..8000_usize,
            steps in vec((vec(0..64_u8, 0..12), 0..40_u8, proptest::option::of(20..70_u8), 0..8_usize), 1..80),
        ) {
            let counts = KeyCounts { limits: Limits { span_keys, span_bytes_max, event_bytes_max: 2500 }, ..KeyCounts::new(0) };
            let revisions = RefCell::new(vec![BTreeSet::new()]);
            for (toggled, start, end, back) in steps {
                let write = || {
                    let mut revisions = revisions.borrow_mut();
                    let (revision, mut keys) = (revisions.len() as u64, revisions.last().unwrap().clone());
                    let toggle = |key: &u8| {
                        let growth = if keys.insert([*key]) { 1 } else { -i64::from(keys.remove(&[*key])) };
                        KeyEvent { revision, key: [*key].into(), growth }
                    };
                    counts.publish(toggled.iter().map(toggle).collect());
                    revisions.push(keys);
                };
                write();
                let revision = revisions.borrow().len().saturating_sub(back + 1);
                let keys = revisions.borrow()[revision].clone();
                let is_in = |range: KeyRange<'_>, key: &[u8]| range.start <= key && range.end.is_none_or(|end| key < end);
                let range = KeyRange { start: &[start], end: end.as_ref().map(std::slice::from_ref) };
                let counted = counts.count(range, revision as u64, &|gap, visit| {
                    write();
                    keys.iter().filter(|key| is_in(gap, *key)).for_each(|key| visit(key));
                    Ok(())
                });
                prop_assert_eq!(counted.unwrap(), keys.iter().filter(|key| is_in(range, *key)).count() as u64);
            }
        }
    }
}
