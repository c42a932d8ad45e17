//! Merges the rows of a layer with the rows of the cursor below the layer. If both have a row for
//! the same key, the layer's row takes precedence.

use super::layer::Layer;
use super::row::Row;
use crate::state::engine::{Cursor, EngineError, SKIPPED_ROWS_MAX, Table};
use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

/// The maximum number of rows that are copied out of the layer at a time. The read-ahead starts at
/// one row and doubles each time.
const AHEAD_MAX: usize = 128;
/// A cursor whose work is limited sorts at most this many new rows.
const UNSORTED_ROWS_MAX: usize = 2_000;

thread_local!(static SKIPPED: Cell<u64> = const { Cell::new(0) });

/// The number of tombstones that this thread has skipped in layers.
pub(super) fn skipped_rows() -> u64 {
    SKIPPED.get()
}

/// A position in one table.
pub struct LayeredCursor<'a, C> {
    layer: &'a Layer,
    table: Table,
    visible: u32,
    lower: Vec<u8>,
    upper: Option<Vec<u8>>,
    reverse: bool,
    /// The layer's next rows in the cursor's direction. Empty only at the end.
    ahead: VecDeque<Row>,
    ahead_wanted: usize,
    below: C,
    at: At,
    is_work_limited: bool,
}

/// The source of the cursor's current item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum At {
    Layer,
    /// The item is in the layer, and it shadows an item of the cursor below.
    Both,
    Below,
    GivenUp,
}

impl<'a, C: Cursor> LayeredCursor<'a, C> {
    pub(super) fn new(layer: &'a Layer, table: Table, visible: u32, bounds: (&[u8], Option<&[u8]>), below: C) -> Self {
        LayeredCursor {
            layer,
            table,
            visible,
            lower: bounds.0.to_vec(),
            upper: bounds.1.map(<[u8]>::to_vec),
            reverse: false,
            ahead: VecDeque::new(),
            ahead_wanted: 1,
            below,
            at: At::Below,
            is_work_limited: false,
        }
    }

    /// Positions the cursor in the layer after a seek of the cursor below.
    fn start(&mut self, from: Bound<&[u8]>, reverse: bool) {
        (self.reverse, self.ahead_wanted) = (reverse, 1);
        self.ahead.clear();
        if self.is_work_limited && self.visible > 0 && self.layer.unsorted_rows(self.table) > UNSORTED_ROWS_MAX {
            return self.at = At::GivenUp;
        }
        self.read_ahead(from);
        self.skip_deleted();
    }

    fn read_ahead(&mut self, from: Bound<&[u8]>) {
        let (lower, upper) = (&self.lower[..], self.upper.as_deref());
        let mut bounds = (Included(lower), upper.map_or(Unbounded, Excluded));
        match from {
            Included(key) | Excluded(key) if self.reverse && upper.is_none_or(|upper| key < upper) => bounds.1 = from,
            Included(key) | Excluded(key) if !self.reverse && key >= lower => bounds.0 = from,
            Included(_) | Excluded(_) | Unbounded => {}
        }
        self.layer.range(self.table, self.visible, bounds, self.reverse, self.ahead_wanted, &mut self.ahead);
        self.ahead_wanted = (2 * self.ahead_wanted).min(AHEAD_MAX);
    }

    /// Advances to the first key that is not deleted.
    fn skip_deleted(&mut self) {
        for _ in 0..if self.is_work_limited { SKIPPED_ROWS_MAX } else { u64::MAX } {
            let Some(row) = self.ahead.front() else { return self.at = At::Below };
            let order = match self.below.item() {
                Some((key, _)) if self.reverse => key.cmp(row.key()),
                Some((key, _)) => row.key().cmp(key),
                // The cursor below has stopped early, so continuing would leave gaps.
                None if self.below.check().is_err() || self.below.gave_up() => Ordering::Greater,
                None => Ordering::Less,
            };
            self.at = match order {
                Ordering::Less => At::Layer,
                Ordering::Equal => At::Both,
                Ordering::Greater => At::Below,
            };
            if self.at == At::Below || row.value().is_some() {
                return;
            }
            SKIPPED.set(SKIPPED.get() + 1);
            self.pass();
        }
        self.at = At::GivenUp;
    }

    /// Advances the layer, the cursor below, or both, past the current key.
    fn pass(&mut self) {
        if self.at != At::Layer {
            if self.reverse { self.below.previous() } else { self.below.next() }
        }
        if self.at != At::Below
            && let Some(passed) = self.ahead.pop_front()
            && self.ahead.is_empty()
        {
            self.read_ahead(Excluded(passed.key()));
        }
    }

    fn step(&mut self, reverse: bool) {
        if reverse != self.reverse {
            let key = self.item().expect("a cursor is moved on only from an item").0.to_vec();
            if reverse {
                self.seek_at_or_before(&key)
            } else {
                self.seek(&key)
            }
            if self.item().is_none() {
                return;
            }
        }
        self.pass();
        self.skip_deleted();
    }
}

impl<C: Cursor> Cursor for LayeredCursor<'_, C> {
    fn seek_first(&mut self) {
        self.below.seek_first();
        self.start(Unbounded, false);
    }

    fn seek_last(&mut self) {
        self.below.seek_last();
        self.start(Unbounded, true);
    }

    fn seek(&mut self, key: &[u8]) {
        self.below.seek(key);
        self.start(Included(key), false);
    }

    fn seek_at_or_before(&mut self, key: &[u8]) {
        self.below.seek_at_or_before(key);
        self.start(Included(key), true);
    }

    fn next(&mut self) {
        self.step(false);
    }

    fn previous(&mut self) {
        self.step(true);
    }

    fn item(&self) -> Option<(&[u8], &[u8])> {
        match self.at {
            At::Layer | At::Both => self.ahead.front().and_then(|row| Some((row.key(), row.value()?))),
            At::Below => self.below.item(),
            At::GivenUp => None,
        }
    }

    fn check(&self) -> Result<(), EngineError> {
        self.below.check()
    }

    fn limit_work(&mut self) {
        self.is_work_limited = true;
        self.below.limit_work();
    }

    fn gave_up(&self) -> bool {
        self.at == At::GivenUp || self.below.gave_up()
    }
}
