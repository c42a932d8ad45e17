//! Measures the work of applying commands, in bytes.
//!
//! For most commands the work is about proportional to their size. Other commands cause more work
//! than their size suggests, because they return or rewrite values, or read ranges. The write
//! scheduler must know how much work is waiting, so the actual work is counted here as it is done.
//! Bytes serve as a proxy for time. The count includes the values that were loaded, returned and
//! rewritten. It also includes [`ROW_BYTES`] for each row that was read, even if the row was
//! deleted. A long row counts as several rows ([`rows_of`]).
//!
//! Nothing in the state depends on these measurements, and the sums may differ between nodes: some
//! rows are read once per run, and nodes group entries into different runs.

use crate::payload::WorkKind;

/// The cost of reading a row, expressed as the number of value bytes that take about the same time.
pub(super) const ROW_BYTES: u64 = 128;

/// The number of rows that a row of this length counts for, because reading it takes time too.
pub(super) fn rows_of(bytes: usize) -> u64 {
    1 + bytes as u64 / 1024
}

/// The commands of one kind, and their work beyond their own size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tally {
    /// The number of commands.
    pub commands: u64,
    /// The work, in bytes.
    pub bytes: u64,
}

impl Tally {
    fn since(self, before: Tally) -> Tally {
        match (self.commands.checked_sub(before.commands), self.bytes.checked_sub(before.bytes)) {
            (Some(commands), Some(bytes)) => Tally { commands, bytes },
            _ => self,
        }
    }
}

/// The work since the state machine was opened, for each kind in [`WorkKind::UNKNOWN_COST`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Work(pub [Tally; WorkKind::UNKNOWN_COST.len()]);

impl Work {
    /// The work of commands of this kind; zero for [`WorkKind::KnownCost`].
    #[must_use]
    pub fn of(&self, kind: WorkKind) -> Tally {
        kind.index().map_or_else(Tally::default, |index| self.0[index])
    }

    /// The work done since `before`. Returns all the work if `before` is from another state
    /// machine.
    #[must_use]
    pub fn since(self, before: Work) -> Work {
        Work(std::array::from_fn(|index| self.0[index].since(before.0[index])))
    }

    /// The total work in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.iter().fold(0, |sum, tally| sum.saturating_add(tally.bytes))
    }

    /// Adds the work of a run.
    pub(super) fn join(&mut self, run: Work) {
        for (tally, more) in self.0.iter_mut().zip(run.0) {
            tally.commands += more.commands;
            tally.bytes += more.bytes;
        }
    }

    /// Adds the work of a command.
    pub(super) fn add(&mut self, kind: WorkKind, bytes: u64) {
        let Some(index) = kind.index() else { return };
        self.0[index].commands += 1;
        self.0[index].bytes += bytes;
    }
}
