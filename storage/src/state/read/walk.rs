//! Reads the keys of a range at one revision.
//!
//! A read of the newest revision needs only `current`, however long the history is. A read of an
//! older revision R merges two cursors in key order, one over `current` and one over `history`.
//!
//! If a key's mod revision in `current` is at most R, the key has not changed since R. Otherwise
//! `history` *settles* the key if it has a row for the key that was superseded after R. If the mod
//! revision of the first such row is at most R, that row holds the key's value at R. In all other
//! cases, the key did not exist at R.

use super::budget::ReadBudget;
use crate::payload::KeyRange;
use crate::state::engine::{Cursor, Snapshot, Table};
use crate::state::error::{CorruptRow, ReadError};
use crate::state::tables::history::HistoryRow;
use crate::state::tables::layout::{self, RecordHeader};
use crate::state::work::rows_of;
use bytes::Bytes;
use std::cmp::Ordering;
use std::ops::ControlFlow;

/// The keys in the first part of a range that begins with deleted keys.
const FIRST_PART_KEYS: u64 = 4;

/// The revision to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum At {
    /// The revision of the snapshot.
    Latest,
    /// An older revision.
    Revision(u64),
}

/// Called with the key, the header and the whole record of each pair, until it breaks.
pub(crate) type Visit<'a> = dyn FnMut(&[u8], RecordHeader, &[u8]) -> ControlFlow<()> + 'a;

/// Calls `visit` for every pair of the range, in key order or in reverse, until it breaks or the
/// `budget` is exhausted.
///
/// The visited pairs are valid only if this returns `Ok`: a failing cursor looks like the end of
/// the range until it is checked. Returns the number of rows read, visited or not; long rows count
/// as several.
pub(crate) fn walk<S: Snapshot>(
    snapshot: &S,
    range: KeyRange<'_>,
    reverse: bool,
    at: At,
    budget: Option<&ReadBudget>,
    visit: &mut Visit<'_>,
) -> Result<u64, ReadError> {
    if range.is_empty() {
        return Ok(0);
    }
    let walked = match at {
        At::Latest => walk_latest(snapshot, range, reverse, budget, visit),
        At::Revision(revision) => walk_in_parts(snapshot, range, reverse, revision, budget, visit),
    };
    walked.map_err(given_up_if_over_budget)
}

/// Reports a cursor that has reached its limit on skipped rows like any other exhausted budget.
pub(super) fn given_up_if_over_budget(error: ReadError) -> ReadError {
    if matches!(&error, ReadError::Engine(engine) if engine.is_over_budget()) { ReadError::GivenUp } else { error }
}

/// Charges a row to the budget. Returns the number of rows that it counts for.
pub(super) fn charge_row(budget: Option<&ReadBudget>, row: &[u8]) -> Result<u64, ReadError> {
    let rows = rows_of(row.len());
    if budget.is_none_or(|budget| budget.may_continue(rows)) { Ok(rows) } else { Err(ReadError::GivenUp) }
}

fn walk_latest<S: Snapshot>(
    snapshot: &S,
    range: KeyRange<'_>,
    reverse: bool,
    budget: Option<&ReadBudget>,
    visit: &mut Visit<'_>,
) -> Result<u64, ReadError> {
    let mut cursor = current_keys(snapshot, range, reverse, budget);
    let mut passed = 0;
    while let Some((key, record)) = cursor.item() {
        passed += charge_row(budget, record)?;
        let header = header(Table::Current, key, record)?;
        if visit(key, header, record).is_break() {
            break;
        }
        advance(&mut cursor, reverse);
    }
    check(&cursor)?;
    Ok(passed)
}

/// After a large delete, a cursor over `current` skips all deleted keys to find its first key. Each page of a
/// scan would repeat that, so the range is cut into growing parts, which limit the cursor.
fn walk_in_parts<S: Snapshot>(
    snapshot: &S,
    range: KeyRange<'_>,
    reverse: bool,
    revision: u64,
    budget: Option<&ReadBudget>,
    visit: &mut Visit<'_>,
) -> Result<u64, ReadError> {
    let (mut passed, mut keys, mut previous_cut) = (0, FIRST_PART_KEYS, None::<Vec<u8>>);
    loop {
        let rest = previous_cut.as_deref().map_or(range, |cut| split(range, cut, reverse).1);
        let Some(cut) = cut_behind_deleted(snapshot, rest, reverse, keys, budget) else {
            return Ok(passed + walk_revision(snapshot, rest, reverse, revision, budget, visit)?);
        };
        let mut flow = ControlFlow::Continue(());
        let part = split(rest, &cut, reverse).0;
        passed += walk_revision(snapshot, part, reverse, revision, budget, &mut |key, header, record| {
            flow = visit(key, header, record);
            flow
        })?;
        if flow.is_break() {
            return Ok(passed);
        }
        (keys, previous_cut) = (2 * keys, Some(cut));
    }
}

/// Returns the two parts of a range, in the order of the walk.
fn split<'k>(range: KeyRange<'k>, cut: &'k [u8], reverse: bool) -> (KeyRange<'k>, KeyRange<'k>) {
    let (lower, upper) = (KeyRange { end: Some(cut), ..range }, KeyRange { start: cut, ..range });
    if reverse { (upper, lower) } else { (lower, upper) }
}

/// Returns the key that follows this many keys in `history`, provided that the first of them has been deleted.
/// Any failure recurs in the walk itself.
fn cut_behind_deleted(
    snapshot: &impl Snapshot,
    range: KeyRange<'_>,
    reverse: bool,
    keys: u64,
    budget: Option<&ReadBudget>,
) -> Option<Vec<u8>> {
    if range.single_key().is_some() {
        return None;
    }
    // Every key of the history settles revision zero.
    let mut history = HistoryWalk::new(snapshot, range, reverse, 0, budget);
    history.settle_up_to(None).ok()?;
    if snapshot.load(Table::Current, history.item()?.0).ok()?.is_some() {
        return None;
    }
    for _ in 0..keys {
        history.advance();
        history.settle_up_to(None).ok()?;
        history.item()?;
    }
    history.item().map(|(key, _)| key.to_vec()).filter(|key| key[..] > *range.start)
}

fn walk_revision<S: Snapshot>(
    snapshot: &S,
    range: KeyRange<'_>,
    reverse: bool,
    revision: u64,
    budget: Option<&ReadBudget>,
    visit: &mut Visit<'_>,
) -> Result<u64, ReadError> {
    let mut current = current_keys(snapshot, range, reverse, budget);
    let mut history = HistoryWalk::new(snapshot, range, reverse, revision, budget);
    let mut passed = 0;
    loop {
        history.settle_up_to(current.item().map(|(key, _)| key))?;
        let order = match (current.item(), history.item()) {
            (None, None) => break,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some((key, _)), Some((settled, _))) if reverse => settled.cmp(key),
            (Some((key, _)), Some((settled, _))) => key.cmp(settled),
        };
        let mut flow = None;
        if let Some((key, record)) = current.item().filter(|_| order.is_le()) {
            passed += charge_row(budget, record)?;
            let header = header(Table::Current, key, record)?;
            flow = (header.mod_revision <= revision).then(|| visit(key, header, record));
        }
        if let Some((key, (row_key, row))) = history.item().filter(|_| order.is_ge() && flow.is_none()) {
            let record = record_at(snapshot, row_key, row, revision)?;
            // A key that did not exist at the revision has cost its seeks too.
            passed += record.as_ref().map_or(Ok(order.is_gt().into()), |record| charge_row(budget, record))?;
            if let Some(record) = record {
                flow = Some(visit(key, header(Table::History, key, &record)?, &record));
            }
        }
        if flow.is_some_and(|flow| flow.is_break()) {
            break;
        }
        if order.is_le() {
            advance(&mut current, reverse);
        }
        if order.is_ge() {
            history.advance();
        }
    }
    check(&current)?;
    check(&history.cursor)?;
    Ok(passed)
}

/// Returns the record of the row that settles a key, if the key existed at the revision.
fn record_at(snapshot: &impl Snapshot, row_key: &[u8], row: &[u8], revision: u64) -> Result<Option<Bytes>, ReadError> {
    let row = HistoryRow::decode(row_key, row)?;
    (row.mod_revision <= revision).then(|| row.record(snapshot)).transpose()
}

/// A cursor at the first key of a range in `current`.
fn current_keys<'s, S: Snapshot>(
    snapshot: &'s S,
    range: KeyRange<'_>,
    reverse: bool,
    budget: Option<&ReadBudget>,
) -> S::Cursor<'s> {
    let mut cursor = within(budget, snapshot.cursor(Table::Current, range.start, range.end));
    start(&mut cursor, reverse);
    cursor
}

/// Limits the cursor's work if the budget is short. The cursor must then be [checked](check).
pub(super) fn within<C: Cursor>(budget: Option<&ReadBudget>, mut cursor: C) -> C {
    if budget.is_some_and(ReadBudget::is_short) {
        cursor.limit_work();
    }
    cursor
}

pub(super) fn check(cursor: &impl Cursor) -> Result<(), ReadError> {
    cursor.check()?;
    if cursor.gave_up() { Err(ReadError::GivenUp) } else { Ok(()) }
}

fn start(cursor: &mut impl Cursor, reverse: bool) {
    if reverse { cursor.seek_last() } else { cursor.seek_first() }
}

fn advance(cursor: &mut impl Cursor, reverse: bool) {
    if reverse { cursor.previous() } else { cursor.next() }
}

pub(super) fn header(table: Table, key: &[u8], record: &[u8]) -> Result<RecordHeader, CorruptRow> {
    RecordHeader::decode(record).map_err(|cause| CorruptRow::new(table, key, cause))
}

/// The key and the value of a row.
type Row<'a> = (&'a [u8], &'a [u8]);

/// The keys that history settles at one revision, in order. Each takes two seeks, however many
/// versions it has.
struct HistoryWalk<'p, C> {
    cursor: C,
    budget: Option<&'p ReadBudget>,
    reverse: bool,
    revision: u64,
    /// Whether the cursor is at the row that settles its key.
    is_settled: bool,
    /// The cursor's key.
    key: Vec<u8>,
    /// The cursor's key in escaped form. Also used as the buffer for seek targets.
    escaped: Vec<u8>,
}

impl<'p, C: Cursor> HistoryWalk<'p, C> {
    fn new<'s, S: Snapshot<Cursor<'s> = C>>(
        snapshot: &'s S,
        range: KeyRange<'_>,
        reverse: bool,
        revision: u64,
        budget: Option<&'p ReadBudget>,
    ) -> HistoryWalk<'p, C> {
        let (mut lower, mut upper) = (Vec::new(), Vec::new());
        layout::escape(range.start, &mut lower);
        let upper = range.end.map(|end| {
            layout::escape(end, &mut upper);
            &upper[..]
        });
        let cursor = within(budget, snapshot.cursor(Table::History, &lower, upper));
        let mut walk =
            HistoryWalk { cursor, budget, reverse, revision, is_settled: false, key: Vec::new(), escaped: Vec::new() };
        start(&mut walk.cursor, reverse);
        walk
    }

    /// The settled key, and the row that settles it.
    fn item(&self) -> Option<(&[u8], Row<'_>)> {
        self.cursor.item().filter(|_| self.is_settled).map(|row| (&self.key[..], row))
    }

    /// Goes past the settled key.
    fn advance(&mut self) {
        if self.reverse {
            self.cursor.seek_at_or_before(&self.escaped);
        } else {
            layout::after_all_rows(&mut self.escaped);
            self.cursor.seek(&self.escaped);
        }
        self.escaped.clear();
        self.is_settled = false;
    }

    /// Starts at the first row of a key, or in reverse at the last one. Goes to the row that
    /// settles the key, or on to the next key that has such a row.
    ///
    /// Does not look past `last`. Otherwise each part of a scan would search all remaining history.
    fn settle_up_to(&mut self, last: Option<&[u8]>) -> Result<(), ReadError> {
        let beyond = if self.reverse { Ordering::Less } else { Ordering::Greater };
        while !self.is_settled
            && let Some((row, _)) = self.cursor.item()
        {
            let corrupt = |cause| CorruptRow::new(Table::History, row, cause);
            let (escaped, superseded_at) = layout::split_history_key(row).map_err(corrupt)?;
            if self.escaped != escaped {
                self.key.clear();
                layout::unescape(escaped, &mut self.key).map_err(corrupt)?;
                escaped.clone_into(&mut self.escaped);
            }
            if last.is_some_and(|last| self.key[..].cmp(last) == beyond) {
                break;
            }
            charge_row(self.budget, row)?;
            self.is_settled = superseded_at > self.revision;
            match (self.is_settled, self.reverse) {
                (true, false) => {}
                (true, true) | (false, false) => self.seek_first_after_revision(),
                (false, true) => self.cursor.seek_at_or_before(&self.escaped),
            }
        }
        Ok(())
    }

    fn seek_first_after_revision(&mut self) {
        let length = self.escaped.len();
        self.escaped.extend_from_slice(&self.revision.saturating_add(1).to_be_bytes());
        self.cursor.seek(&self.escaped);
        self.escaped.truncate(length);
    }
}

/// A key's value at a revision before its current value. Call it only if `current` does not have
/// the value at that revision.
pub(crate) fn superseded_value<S: Snapshot>(
    snapshot: &S,
    key: &[u8],
    revision: u64,
    budget: Option<&ReadBudget>,
) -> Result<Option<Bytes>, ReadError> {
    let mut lower = Vec::new();
    layout::history_key(key, revision.saturating_add(1), &mut lower);
    let mut upper = Vec::new();
    layout::escape(key, &mut upper);
    layout::after_all_rows(&mut upper);
    let mut cursor = within(budget, snapshot.cursor(Table::History, &lower, Some(&upper)));
    cursor.seek_first();
    check(&cursor)?;
    cursor.item().map_or(Ok(None), |(row_key, row)| record_at(snapshot, row_key, row, revision))
}
