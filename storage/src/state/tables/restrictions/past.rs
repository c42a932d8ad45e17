//! Which history this state belongs to, and which part of it is still needed
//! (`docs/decisions/0043-holds.md`, `docs/decisions/0044-catalog.md`).
//!
//! The row `past` of `meta` consists of numbers with 8 bytes each: the ID, the revision at which it was
//! assigned, the last migrated revision, the cause of the last compaction or zero, and the number of forks.
//! The fields of each [`Fork`] follow, and then those of each [`Hold`].

use crate::payload::CompactionCause;
use crate::state::engine::Table;
use crate::state::error::CorruptRow;
use crate::state::tables::layout::LayoutError;
use crate::state::tables::meta::take_u64;
use bytes::Bytes;

pub(crate) const PAST: &[u8] = b"past";
const HOLDS_MAX: usize = 256;

/// The identity, the origin and the holds of a history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Past {
    /// Distinguishes this history from all others. It is zero until a leader has run with format 8.
    pub id: u64,
    /// The newest revision when the ID was assigned.
    pub identified_at: u64,
    /// The last revision that was copied from etcd.
    pub migrated_through: u64,
    /// The cause of the last compaction, if that is known.
    pub compacted_by: Option<CompactionCause>,
    /// The restores and recoveries that have led to this history, oldest first.
    pub forks: Vec<Fork>,
    /// The holds, some of which may have expired.
    pub holds: Vec<Hold>,
}

/// A restore or a recovery. The revisions between `kept` and `resumed` are *abandoned*.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fork {
    /// The ID of the history before the fork.
    pub parent: u64,
    /// The last revision that both histories share.
    pub kept: u64,
    /// The first revision of the new history. It has the same keys as `kept`.
    pub resumed: u64,
}

/// A revision that automatic compaction must keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hold {
    /// The ID with which the hold is renewed and ended.
    pub id: u64,
    /// The revision.
    pub revision: u64,
    /// The cluster time at which the hold expires.
    pub until_ms: u64,
    /// Whether the hold applies even while writes are refused for lack of space.
    pub is_firm: bool,
}

impl Hold {
    /// Returns the revision up to which these holds allow a compaction at this cluster time.
    #[must_use]
    pub fn limit(holds: &[Hold], now_ms: u64, cause: CompactionCause) -> u64 {
        let applies = |hold: &&Hold| hold.until_ms > now_ms && (hold.is_firm || cause != CompactionCause::NoSpace);
        holds.iter().filter(applies).map(|hold| hold.revision).min().unwrap_or(u64::MAX)
    }
}

impl Past {
    /// Adds, renews or ends a hold. If there are too many holds, the weakest gives way.
    pub(crate) fn hold(&mut self, new: Hold, now_ms: u64) {
        self.holds.retain(|hold| hold.id != new.id);
        self.holds.push(new);
        self.holds.retain(|hold| hold.until_ms > now_ms);
        self.holds.sort_by_key(|hold| std::cmp::Reverse((hold.is_firm, hold.until_ms)));
        self.holds.truncate(HOLDS_MAX);
    }

    pub(crate) fn record_compaction(&mut self, revision: u64, cause: Option<CompactionCause>) {
        self.compacted_by = cause;
        self.holds.retain(|hold| hold.revision >= revision);
    }

    /// Begins a new history.
    pub(crate) fn fork(&mut self, kept: u64, resumed: u64) {
        self.forks.push(Fork { parent: std::mem::take(&mut self.id), kept, resumed });
        self.holds.clear();
    }

    /// Returns the fork that has abandoned this revision.
    #[must_use]
    pub fn abandoning(&self, revision: u64) -> Option<&Fork> {
        self.forks.iter().find(|fork| fork.kept < revision && revision < fork.resumed)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let cause = self.compacted_by.map_or(0, |cause| cause as u64);
        let start = [self.id, self.identified_at, self.migrated_through, cause, self.forks.len() as u64];
        let forks = self.forks.iter().flat_map(|fork| [fork.parent, fork.kept, fork.resumed]);
        let holds = self.holds.iter().flat_map(|hold| [hold.id, hold.revision, hold.until_ms, hold.is_firm.into()]);
        start.into_iter().chain(forks).chain(holds).flat_map(u64::to_be_bytes).collect()
    }

    pub(crate) fn decode(row: Option<Bytes>) -> Result<Past, CorruptRow> {
        row.map_or(Ok(Past::default()), |row| parse(&row)).map_err(|cause| CorruptRow::new(Table::Meta, PAST, cause))
    }
}

fn parse(mut rest: &[u8]) -> Result<Past, LayoutError> {
    let mut next = || take_u64(&mut rest);
    let mut past = Past {
        id: next()?,
        identified_at: next()?,
        migrated_through: next()?,
        compacted_by: CompactionCause::from_number(next()?),
        ..Past::default()
    };
    for _ in 0..next()? {
        past.forks.push(Fork { parent: next()?, kept: next()?, resumed: next()? });
    }
    while !rest.is_empty() {
        let mut next = || take_u64(&mut rest);
        past.holds.push(Hold { id: next()?, revision: next()?, until_ms: next()?, is_firm: next()? != 0 });
    }
    Ok(past)
}
