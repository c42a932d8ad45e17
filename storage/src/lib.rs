//! Everything raftkv keeps on disk: the data directory and its identity, the log, the format of log
//! payloads, and the MVCC state machine on RocksDB.

#![forbid(unsafe_code)]

mod durable;
mod format;
pub mod identity;
mod payload;
pub mod state;
pub mod wal;

/// What the other crates of raftkv need, but users do not. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::durable::{seal_with, unseal_with};
    pub use crate::format::{
        FORMAT_WITH_FORWARDING, FORMAT_WITH_HOLDS, FORMAT_WITH_OWNERS, FORMAT_WITH_SETTINGS, FORMAT_WITH_SHORTCUTS,
        FORMAT_WITH_TIMES,
    };
    pub use crate::payload::*;
    pub use crate::state::engine::disk_reads::DiskReads;
    pub use crate::state::engine::rocks::ScrubPosition;
    pub use crate::state::outcome::{AppliedEntry, Outcome};
    pub use crate::state::read::history_size::HistorySize;
    pub use crate::state::read::timeline::{OldestTime, RevisionAt, Timeline};
    pub use crate::state::restore::replay::{Calendar, Replay, ReplayError, Stop};
    pub use crate::state::tables::access::named_leases;
    pub use crate::state::tables::cut_over::{CutOver, CutOverStage};
    pub use crate::state::tables::lease::LEASES_MAX;
    pub use crate::state::tables::restrictions::past::{Fork, Hold, Past};
    pub use crate::state::tables::restrictions::{Migration, MigrationPhase, Restriction, Restrictions};
    pub use crate::state::tables::session::ResponseLimits;
    pub use crate::state::tables::thresholds::Thresholds;
    pub use crate::state::tables::times::{Doubt, RESOLUTION_MS};
    pub use crate::state::tables::usage::{Owners, PrefixUsage, Size, Usage};
    pub use crate::state::{
        apply::AGE_STEPS,
        purge::{PurgeProgress, StatePurge},
    };
    pub use crate::wal::log::purge::PurgeStep;
}
