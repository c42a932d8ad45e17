//! Reads the changes of revisions, in order, for watches.
//!
//! The table `changes` says which keys a revision wrote and deleted. Those rows hold no values, so
//! the values are looked up in `current` or `history`, as for any read at that revision. A key changes
//! at most once in a revision, so key and revision identify the change.
//!
//! Changes are read in parts. A part has whole revisions, or a piece of a revision that is too
//! large for one part. Each part is copied from a snapshot of its own, so a slow reader keeps no
//! snapshot open. The caller decides for each change, by its key alone, whether it is wanted. The
//! values of unwanted changes are not looked up.
//!
//! Compaction continues during a read, and rows that it makes dead may vanish even from a snapshot
//! (`docs/decisions/0009-commands-of-format-4.md`). So the oldest readable revision is checked
//! before and after the read: a part that begins before that revision is rejected rather than
//! returned with gaps. The changes *of* the oldest readable revision are complete. However, the
//! values that the changed keys had before that revision may be gone, and are left out.

use super::change_values::{Values, Written};
use super::reader::{StateReader, progress};
use crate::state::engine::{Cursor, Engine, Snapshot, Table};
use crate::state::error::{CorruptRow, ReadError};
use crate::state::tables::layout::{self, ChangeKind, KeyValue, LayoutError};
use crate::state::tables::meta;
use bytes::Bytes;

/// The change of one key in one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The revision.
    pub revision: u64,
    /// The key.
    pub key: Bytes,
    /// The key's value from this revision on; `None` if it was deleted.
    pub value: Option<KeyValue>,
    /// The key's previous value, if requested. Also `None` for changes of the oldest readable
    /// revision, because older values are compacted.
    pub previous: Option<KeyValue>,
}

impl Change {
    /// Bytes of keys and values.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let held = |kv: &Option<KeyValue>| kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len());
        self.key.len() + held(&self.value) + held(&self.previous)
    }
}

/// How much of a change a caller wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interest {
    /// Nothing: the change is left out.
    Nothing,
    /// The change without the previous value.
    Change,
    /// The change and the previous value.
    WithPrevious,
}

/// A position before one change of a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangePosition {
    /// The revision.
    pub revision: u64,
    /// The number of changes of this revision before the position.
    pub number: u32,
}

impl ChangePosition {
    /// The position before the first change of a revision.
    #[must_use]
    pub fn start_of(revision: u64) -> ChangePosition {
        ChangePosition { revision, number: 0 }
    }
}

/// How much to read at a time, in bytes of keys and values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartBounds {
    /// A part ends between two revisions once it has this much.
    pub bytes: usize,
    /// A part ends within a revision once it has this much of that revision alone.
    pub revision_bytes: usize,
}

/// Whole revisions, or a piece of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changes {
    /// The wanted changes, in order.
    pub changes: Vec<Change>,
    /// Where the next part begins. `changes` has all wanted changes from the start of this read up
    /// to here.
    pub next: ChangePosition,
}

impl Changes {
    /// The last revision that was read completely.
    #[must_use]
    pub fn through(&self) -> u64 {
        self.next.revision - 1
    }

    /// Whether the part ends within a revision. Then it has changes of that revision only.
    #[must_use]
    pub fn is_within_revision(&self) -> bool {
        self.next.number > 0
    }
}

/// The lower bound on the revisions whose changes can be read.
#[derive(Debug, Clone, Copy)]
enum Floor {
    /// The compacted revision, which is the bound for every client.
    Readable,
    /// The revision before which the engine may already have dropped rows.
    Kept,
}

impl<E: Engine> StateReader<E> {
    /// Reads the changes from a position up to and including the revision `last`. Stops when
    /// `bounds` are reached or many changes have been read. Returns at least one whole revision, or
    /// else a piece of the first. `interest` is called for each change with the key and whether it
    /// is a delete.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] when the first revision is no longer readable,
    /// [`ReadError::Future`] when the last one does not exist here yet.
    ///
    /// # Panics
    /// If `last` is before the position.
    pub fn changes(
        &self,
        from: ChangePosition,
        last: u64,
        bounds: PartBounds,
        interest: &mut dyn FnMut(&[u8], bool) -> Interest,
    ) -> Result<Changes, ReadError> {
        self.changes_from(Floor::Readable, from, last, bounds, interest)
    }

    /// Like [`changes`](StateReader::changes), for a watch that follows the newest changes. It may
    /// also read revisions that a compaction has just passed, as long as the engine was not allowed
    /// to drop their rows. Previous values may be missing from changes at or before the compacted
    /// revision.
    ///
    /// # Errors
    /// Like [`changes`](StateReader::changes).
    ///
    /// # Panics
    /// If the range has no revision.
    pub fn recent_changes(
        &self,
        from: ChangePosition,
        last: u64,
        bounds: PartBounds,
        interest: &mut dyn FnMut(&[u8], bool) -> Interest,
    ) -> Result<Changes, ReadError> {
        self.changes_from(Floor::Kept, from, last, bounds, interest)
    }

    /// The oldest revision whose changes can be read.
    fn floor(&self, floor: Floor) -> u64 {
        match floor {
            Floor::Readable => self.compacted_revision(),
            Floor::Kept => self.engine().discard_before(),
        }
    }

    fn check_floor(&self, floor: Floor, requested: u64) -> Result<(), ReadError> {
        self.check_not_copied(requested)?;
        let compacted = self.floor(floor);
        if requested < compacted { Err(ReadError::Compacted { requested, compacted }) } else { Ok(()) }
    }

    fn changes_from(
        &self,
        floor: Floor,
        from: ChangePosition,
        last: u64,
        bounds: PartBounds,
        interest: &mut dyn FnMut(&[u8], bool) -> Interest,
    ) -> Result<Changes, ReadError> {
        let first = from.revision;
        assert!(first <= last, "a read of the changes of no revision, from {first} to {last}");
        let snapshot = self.engine().snapshot();
        let newest = progress(snapshot.load(Table::Meta, meta::PROGRESS)?.as_ref())?.revision;
        if last > newest {
            return Err(ReadError::Future { requested: last, current: newest });
        }
        self.check_floor(floor, first)?;
        let outcome = self.read_part(floor, &snapshot, from, last, bounds, interest);
        // Check before inspecting `outcome`: a missing row may have been compacted rather than
        // lost.
        self.check_floor(floor, first)?;
        outcome
    }

    fn read_part<S: Snapshot>(
        &self,
        floor: Floor,
        snapshot: &S,
        from: ChangePosition,
        last: u64,
        bounds: PartBounds,
        interest: &mut dyn FnMut(&[u8], bool) -> Interest,
    ) -> Result<Changes, ReadError> {
        let (lower, upper) = (layout::change_key(from.revision, from.number), layout::change_key(last + 1, 0));
        let mut cursor = snapshot.cursor(Table::Changes, &lower, Some(&upper));
        cursor.seek_first();
        let mut part = Changes { changes: Vec::new(), next: ChangePosition::start_of(last + 1) };
        let (mut visited, mut bytes, mut values) = (0, 0, Values::new(snapshot));
        // A caller that filters out most changes must still see progress.
        let rows_max = self.thresholds().part_rows_max;
        // The current revision, and how much of it the part has.
        let (mut current, mut current_bytes, mut current_changes) = (from.revision, 0, 0);
        while let Some((row, value)) = cursor.item() {
            let corrupt = |cause| CorruptRow::new(Table::Changes, row, cause);
            let (revision, number) = layout::split_change_key(row).map_err(corrupt)?;
            if revision != current {
                if bytes >= bounds.bytes || visited >= rows_max {
                    part.next = ChangePosition::start_of(revision);
                    break;
                }
                (current, current_bytes, current_changes) = (revision, 0, 0);
            }
            if current_changes > 0 && current_bytes >= bounds.revision_bytes {
                part.next = if revision == from.revision {
                    ChangePosition { revision, number }
                } else {
                    // The earlier revisions are complete. This revision gets its own part.
                    part.changes.truncate(part.changes.len() - current_changes);
                    ChangePosition::start_of(revision)
                };
                break;
            }
            let (kind, key) = layout::split_change(value).map_err(corrupt)?;
            let wanted = interest(key, kind == ChangeKind::Delete);
            if wanted != Interest::Nothing {
                let change = self.change(floor, &mut values, revision, kind, key, wanted == Interest::WithPrevious)?;
                bytes += change.bytes();
                current_bytes += change.bytes();
                current_changes += 1;
                part.changes.push(change);
            }
            visited += 1;
            cursor.next();
        }
        cursor.check()?;
        Ok(part)
    }

    fn change<S: Snapshot>(
        &self,
        floor: Floor,
        values: &mut Values<'_, S>,
        revision: u64,
        kind: ChangeKind,
        key: &[u8],
        with_previous: bool,
    ) -> Result<Change, ReadError> {
        let key = Bytes::copy_from_slice(key);
        let missing = || CorruptRow::new(Table::Current, &key, LayoutError::Missing);
        let (value, replaced) = match kind {
            ChangeKind::Put => {
                let Written { value, replaced } = values.written_at(&key, revision)?.ok_or_else(missing)?;
                (Some(value), replaced)
            }
            ChangeKind::Delete => (None, None),
        };
        let is_new = value.as_ref().is_some_and(|kv| kv.version == 1);
        let previous = if with_previous && !is_new {
            let held = if replaced.is_some() { replaced } else { values.superseded_at(&key, revision)? };
            // Checked after the look-up: a value that is missing then has been compacted.
            if revision <= self.floor(floor).max(self.copied_revision()) {
                None
            } else {
                Some(held.ok_or_else(missing)?)
            }
        } else {
            None
        };
        Ok(Change { revision, key, value, previous })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::STATE_FORMAT;
    use crate::payload::{BatchEncoder, Command, KeyRange, Put, RangeLimits};
    use crate::state::tables::meta::ClusterMeta;
    use crate::state::{Bootstrap, MemoryEngine, StateMachine};
    use raft::{Entry, EntryKind, LogIndex, Membership, Term};

    const BOUNDS: PartBounds = PartBounds { bytes: 1 << 20, revision_bytes: 1 << 20 };

    fn from(revision: u64) -> ChangePosition {
        ChangePosition::start_of(revision)
    }

    /// The key `k`, put at revisions 2 to 5. The reader believes that `compacted` is the compacted
    /// revision.
    fn reader(compacted: u64) -> StateReader<MemoryEngine> {
        let engine = MemoryEngine::new();
        let bootstrap = Bootstrap { cluster: "test".to_owned(), membership: Membership::default() };
        let mut machine = StateMachine::open(engine.clone(), &bootstrap).unwrap();
        let mut encoder = BatchEncoder::new();
        (2..=5).for_each(|revision: u64| encoder.push(&Command::Put(Put::new(b"k", &revision.to_be_bytes()))));
        let payload = encoder.take(None);
        machine
            .apply_all(
                &[Entry { term: Term(1), index: LogIndex(1), kind: EntryKind::Command, payload }],
                &mut Vec::new(),
            )
            .unwrap();
        StateReader::new(
            engine,
            5,
            ClusterMeta { format: STATE_FORMAT, time_ms: 0, compacted },
            std::sync::Arc::default(),
        )
    }

    #[test]
    fn compacted_revisions_are_refused_and_the_oldest_readable_one_is_whole() {
        let reader = reader(4);
        let refused = reader.changes(from(3), 5, BOUNDS, &mut |_, _| Interest::WithPrevious);
        assert_eq!(refused, Err(ReadError::Compacted { requested: 3, compacted: 4 }));
        let part = reader.changes(from(4), 5, BOUNDS, &mut |_, _| Interest::WithPrevious).unwrap();
        let revisions: Vec<u64> = part.changes.iter().map(|change| change.revision).collect();
        assert_eq!(revisions, [4, 5]);
        assert_eq!(part.changes[0].previous, None, "older values are compacted");
        assert_eq!(part.changes[1].previous.as_ref().unwrap().mod_revision, 4);
    }

    #[test]
    fn recent_changes_are_readable_until_their_rows_are_discarded() {
        let reader = reader(4);
        let read = || reader.recent_changes(from(3), 5, BOUNDS, &mut |_, _| Interest::WithPrevious);
        let part = read().unwrap();
        let found: Vec<_> = part.changes.iter().map(|change| (change.revision, change.previous.is_some())).collect();
        assert_eq!(found, [(3, true), (4, true), (5, true)]);
        reader.engine().discard(3);
        assert_eq!(read().unwrap().changes[0].previous, None, "older values may be gone");
        reader.engine().discard(4);
        assert_eq!(read(), Err(ReadError::Compacted { requested: 3, compacted: 4 }));
    }

    /// The values are found by following versions, or by seeking if there are many or the key was deleted.
    #[test]
    fn each_change_has_its_own_values_however_often_the_key_changed_afterwards() {
        let bootstrap = Bootstrap { cluster: "test".to_owned(), membership: Membership::default() };
        let mut machine = StateMachine::open(MemoryEngine::new(), &bootstrap).unwrap();
        let (range, limits) = (KeyRange { start: b"k", end: None }, RangeLimits { keys_max: 100, bytes_max: 100 });
        let deletions = [5, 9, 40];
        let value_at = |revision: u64| (revision > 1 && !deletions.contains(&revision)).then(|| revision.to_be_bytes());
        for revision in 2..=42 {
            let (mut encoder, value) = (BatchEncoder::new(), value_at(revision));
            encoder.push(&match &value {
                Some(value) => Command::Put(Put::new(b"k", value)),
                None => Command::DeleteRange { range, limits, previous: false },
            });
            let (index, payload) = (LogIndex(revision - 1), encoder.take(None));
            machine
                .apply_all(&[Entry { term: Term(1), index, kind: EntryKind::Command, payload }], &mut Vec::new())
                .unwrap();

            let part = machine.reader().changes(from(2), revision, BOUNDS, &mut |_, _| Interest::WithPrevious).unwrap();
            let bytes = |kv: Option<KeyValue>| kv.map(|kv| <[u8; 8]>::try_from(&kv.value[..]).unwrap());
            let found: Vec<_> = part.changes.into_iter().map(|it| (bytes(it.previous), bytes(it.value))).collect();
            let expected: Vec<_> =
                (2..=revision).map(|revision| (value_at(revision - 1), value_at(revision))).collect();
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn a_compaction_during_the_read_ends_it() {
        let reader = reader(0);
        let refused = reader.changes(from(2), 5, BOUNDS, &mut |_, _| {
            reader.publish_compacted(3);
            Interest::Change
        });
        assert_eq!(refused, Err(ReadError::Compacted { requested: 2, compacted: 3 }));
    }
}
