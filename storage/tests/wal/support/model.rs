//! A model of the contents of a log, with which the tests compare the real log.

use raft::{Entry, EntryKind, HardState, LogIndex, LogPosition, LogRange, Term};
use raftkv_storage::wal::{LogStore, LogWrite, RecoveredLog, SegmentedLog};

/// The expected contents of a log.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Model {
    pub hard_state: HardState,
    pub start: LogPosition,
    pub entries: Vec<Entry>,
}

impl Model {
    pub fn last(&self) -> LogPosition {
        self.entries.last().map_or(self.start, Entry::position)
    }

    pub fn write(&mut self, writes: &[LogWrite]) {
        for write in writes {
            self.hard_state = write.hard_state.unwrap_or(self.hard_state);
            if let Some(first) = write.entries.first() {
                self.entries.retain(|entry| entry.index < first.index);
            }
            self.entries.extend(write.entries.iter().cloned());
        }
    }

    pub fn compact(&mut self, position: LogPosition) {
        self.entries.retain(|entry| entry.index > position.index);
        self.start = position;
    }

    pub fn reset(&mut self, start: LogPosition) {
        self.entries.clear();
        self.start = start;
    }

    /// Reads the whole contents of an open log.
    pub fn of(log: &SegmentedLog, recovered: &RecoveredLog) -> Model {
        let entries = read_all(log, recovered.start, recovered.last);
        let mut runs: Vec<(LogIndex, Term)> = Vec::new();
        for entry in &entries {
            if runs.last().is_none_or(|run| run.1 != entry.term) {
                runs.push((entry.index, entry.term));
            }
        }
        assert_eq!(runs, recovered.term_runs, "term runs are those of the entries");
        let memberships = entries.iter().filter(|entry| entry.kind == EntryKind::Membership);
        let memberships: Vec<LogIndex> = memberships.map(|entry| entry.index).collect();
        assert_eq!(memberships, recovered.memberships, "memberships are where the entries have them");
        Model { hard_state: recovered.hard_state, start: recovered.start, entries }
    }
}

pub fn read_all(log: &SegmentedLog, start: LogPosition, last: LogIndex) -> Vec<Entry> {
    let reader = log.reader();
    let mut entries: Vec<Entry> = Vec::new();
    let mut first = start.index.next();
    while first <= last {
        let more = reader.entries(LogRange { first, last }, 3000).unwrap();
        first = more.last().unwrap().index.next();
        entries.extend(more);
    }
    entries
}
