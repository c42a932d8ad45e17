//! Applies the stored log of a continuous backup, up to a time or a revision (`docs/decisions/0035-times.md`).
//!
//! A later entry can correct or contradict the clock that has dated an earlier entry. A restore to a time
//! therefore reads the log twice: the [`Calendar`] collects the periods, and the [`Replay`] applies the entries.

use crate::payload::{BatchDecoder, Command, HistoryCommand, StoredSettings};
use crate::state::engine::{Cursor, Engine, Snapshot, Table};
use crate::state::error::StateError;
use crate::state::machine::StateMachine;
use crate::state::tables::thresholds::Thresholds;
use crate::state::tables::times::{Date, Doubt, PERIODS, Periods, Reconciled};
use raft::{Entry, EntryKind, LogIndex, LogPosition};
use std::sync::Arc;

/// Where a replay ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// After the last entry.
    End,
    /// Before the first entry after this time, in milliseconds since 1970.
    Time(u64),
    /// After the command that creates this revision.
    Revision(u64),
}

/// The reason why a replay cannot reach exactly the state that was asked for.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// An entry is out of order.
    #[error("entry {0} does not continue the backup")]
    Discontinuous(LogIndex),
    /// The state was already past the time.
    #[error("the full backup at revision {0} may contain writes from after that time")]
    TooNew(u64),
    /// A wrong clock has dated the state, which may therefore be past the time.
    #[error("that time is uncertain, because clocks have disagreed: the full backup at revision {0} may be newer")]
    MaybeTooNew(u64),
    /// A wrong clock has dated the revisions in this range.
    #[error("that time is uncertain, because clocks have disagreed: the cluster was between revisions {0} and {1}")]
    Uncertain(u64, u64),
    /// One command has created the revision together with later ones.
    #[error("that revision was written in one step with revision {0}")]
    Indivisible(u64),
    /// The revisions of a migration have no time.
    #[error("at that time, the cluster had only a copy of etcd's keys at revision {0}, which may be incomplete")]
    Migrating(u64),
    /// The operator probably means the keys that etcd had at that time.
    #[error("at that time, the keys were still in etcd, and this cluster was empty at revision {0}")]
    BeforeMigration(u64),
    /// The state machine has failed.
    #[error(transparent)]
    State(#[from] StateError),
}

/// Collects the periods from a state and from the entries that follow it.
#[derive(Debug, Clone)]
pub struct Calendar {
    periods: Periods,
    later_doubts: Vec<Doubt>,
    last: LogPosition,
    time_ms: u64,
    /// The last entry that belongs to a migration.
    migrated_at: LogIndex,
}

impl Calendar {
    /// Begins with the periods of a state.
    pub fn of<E: Engine>(machine: &StateMachine<E>) -> Result<Calendar, StateError> {
        let periods = Periods::decode(machine.reader().engine().load(Table::Meta, PERIODS)?)?;
        let (last, time_ms) = (machine.applied(), machine.time_ms());
        Ok(Calendar { periods, later_doubts: Vec::new(), last, time_ms, migrated_at: LogIndex::ZERO })
    }

    /// Reads the next entry. It ignores an entry that it has already seen.
    pub fn read(&mut self, entry: &Entry) {
        if entry.index <= self.last.index {
            return;
        }
        // Entries are dated without marks. Distinct numbers keep every period from counting as unused.
        let mark = entry.index.0;
        if std::mem::replace(&mut self.last, entry.position()).term != entry.term {
            self.periods.begin_term(entry.index, mark, self.time_ms);
        }
        self.time_ms = time_after(entry, self.time_ms);
        for item in BatchDecoder::new(&entry.payload).map_while(Result::ok).filter(|_| entry.kind == EntryKind::Command)
        {
            if let Command::History(HistoryCommand::SetClock { offset_ms, is_confirmed }) = item.command {
                self.periods.set_clock(entry.index, mark, self.time_ms, offset_ms, is_confirmed);
            } else if let Command::History(HistoryCommand::DisputeClock { by_ms }) = item.command {
                self.periods.dispute(by_ms);
            } else if matches!(item.command, Command::Migrate(_)) {
                self.migrated_at = entry.index;
            }
        }
    }

    /// Records that another clock has differed by this much from the leaders of the entries up to an index.
    pub fn dispute_through(&mut self, index: LogIndex, by_ms: u64) {
        self.periods.dispute_through(index, by_ms);
    }

    /// Records what a node has found out about the periods, perhaps from entries that this calendar never reads.
    pub fn doubt(&mut self, doubt: Doubt) {
        self.later_doubts.push(doubt);
    }

    /// Returns a time before which no further entry can have been written, if the entries have times.
    #[must_use]
    pub fn reached_ms(self) -> Option<u64> {
        Some(self.periods.reconciled(&self.later_doubts).last()?.date(self.time_ms).earliest_ms)
    }
}

/// A replay in progress.
#[derive(Debug)]
pub struct Replay<'m, E: Engine> {
    machine: &'m mut StateMachine<E>,
    stop: Stop,
    periods: Vec<Reconciled>,
    migrated_at: LogIndex,
    /// The state after the last entry that is certainly not too late.
    certain: Visible,
    is_complete: bool,
}

/// What an operator would notice if it differed.
#[derive(Debug, PartialEq)]
struct Visible {
    revision: u64,
    access_revision: u64,
    settings: Arc<StoredSettings>,
}

impl Visible {
    fn of<E: Engine>(machine: &StateMachine<E>) -> Visible {
        Visible {
            revision: machine.revision(),
            access_revision: machine.access().revision(),
            settings: machine.settings().clone(),
        }
    }
}

impl<'m, E: Engine> Replay<'m, E> {
    /// Begins a replay. To stop at a time, the calendar must have read all entries.
    pub fn begin(
        machine: &'m mut StateMachine<E>,
        stop: Stop,
        calendar: Calendar,
    ) -> Result<Replay<'m, E>, ReplayError> {
        let revision_max = if let Stop::Revision(revision) = stop { revision } else { u64::MAX };
        machine.set_thresholds(Thresholds { revision_max, ..Thresholds::default() });
        let is_complete = machine.revision() >= revision_max;
        let replay = Replay {
            certain: Visible::of(machine),
            machine,
            stop,
            periods: calendar.periods.reconciled(&calendar.later_doubts),
            migrated_at: calendar.migrated_at,
            is_complete,
        };
        let reached = replay.reached();
        let revision = replay.machine.revision();
        if reached.latest_ms <= replay.time_max() {
            Ok(replay)
        } else if replay.doubt_ms() > 0 && reached.earliest_ms <= replay.time_max() {
            Err(ReplayError::MaybeTooNew(revision))
        } else {
            Err(ReplayError::TooNew(revision))
        }
    }

    /// Returns by how much the clock that has dated the last applied entry may have been wrong.
    #[must_use]
    pub fn doubt_ms(&self) -> u64 {
        self.period_of(self.machine.applied().index).map_or(0, |period| period.doubt_ms)
    }

    /// Whether no further entry is needed.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Applies those of the entries that are new, and that are not past the stop. Returns the last applied index.
    pub fn apply(&mut self, entries: &[Entry]) -> Result<LogIndex, ReplayError> {
        let mut last = self.machine.applied();
        let entries = &entries[entries.partition_point(|entry| entry.index <= last.index)..];
        let mut time_ms = self.machine.time_ms();
        let mut dates = Vec::with_capacity(entries.len());
        for entry in entries {
            if entry.index != last.index.next() || entry.term < last.term {
                return Err(ReplayError::Discontinuous(entry.index));
            }
            last = entry.position();
            time_ms = time_after(entry, time_ms);
            dates.push(self.date(entry.index, time_ms));
        }
        let certain = dates.partition_point(|date| date.latest_ms <= self.time_max());
        if certain > 0 {
            self.run(&entries[..certain])?;
            self.certain = Visible::of(self.machine);
        }
        // Only applying the doubtful entries shows whether they matter, and which revisions they create.
        let is_doubtful = |date: &&Date| date.earliest_ms <= self.time_max();
        let possible = certain + dates[certain..].iter().take_while(is_doubtful).count();
        self.run(&entries[certain..possible])?;
        self.is_complete |= possible < entries.len();
        // RocksDB can now drop the history that these entries have compacted.
        self.machine.reader().release()?;
        Ok(self.machine.applied().index)
    }

    /// Checks that the state contains nothing from after the stop. Returns whether the entries have reached the stop.
    pub fn finish(self) -> Result<bool, ReplayError> {
        let revision = self.machine.revision();
        if self.certain != Visible::of(self.machine) {
            return Err(ReplayError::Uncertain(self.certain.revision, revision));
        }
        if matches!(self.stop, Stop::Time(_)) && self.machine.reader().restrictions().is_migrating() {
            return Err(ReplayError::Migrating(revision));
        }
        let migration_follows = matches!(self.stop, Stop::Time(_)) && self.migrated_at > self.machine.applied().index;
        if migration_follows && self.is_empty()? {
            return Err(ReplayError::BeforeMigration(revision));
        }
        if matches!(self.stop, Stop::Revision(wanted) if revision > wanted) {
            return Err(ReplayError::Indivisible(revision));
        }
        Ok(self.is_complete || self.reached().earliest_ms >= self.time_max())
    }

    fn run(&mut self, mut entries: &[Entry]) -> Result<(), StateError> {
        while !entries.is_empty() && !self.is_complete {
            let mut applied = Vec::new();
            self.machine.apply_prefix(entries, &mut applied)?;
            entries = &entries[applied.len()..];
            self.is_complete = matches!(self.stop, Stop::Revision(wanted) if self.machine.revision() >= wanted);
        }
        Ok(())
    }

    fn is_empty(&self) -> Result<bool, StateError> {
        let reader = self.machine.reader();
        let snapshot = reader.engine().snapshot();
        let mut keys = snapshot.cursor(Table::Current, &[], None);
        keys.seek_first();
        keys.check()?;
        Ok(keys.item().is_none())
    }

    fn time_max(&self) -> u64 {
        if let Stop::Time(time_ms) = self.stop { time_ms } else { u64::MAX }
    }

    fn reached(&self) -> Date {
        self.date(self.machine.applied().index, self.machine.time_ms())
    }

    fn period_of(&self, index: LogIndex) -> Option<&Reconciled> {
        self.periods[..self.periods.partition_point(|it| it.period.first_index <= index)].last()
    }

    fn date(&self, index: LogIndex, time_ms: u64) -> Date {
        match self.period_of(index) {
            Some(period) => period.date(time_ms),
            None => Date {
                earliest_ms: 0,
                latest_ms: self.periods.first().map_or(u64::MAX, |it| it.date(time_ms).latest_ms),
            },
        }
    }
}

/// Returns the cluster time after an entry.
fn time_after(entry: &Entry, before_ms: u64) -> u64 {
    BatchDecoder::new(&entry.payload).time_ms().filter(|_| entry.kind == EntryKind::Command).unwrap_or(0).max(before_ms)
}
