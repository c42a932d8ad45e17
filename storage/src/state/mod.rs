//! The MVCC state machine: etcd's data model on an ordered key-value engine.
//!
//! Every command that changes something creates the next *revision*. A key has the revision at
//! which it was created (`create_revision`), the revision at which it was last written
//! (`mod_revision`), and a count of its writes (`version`), which starts at 1 again after a delete.
//! Overwritten and deleted values stay readable at their revisions until they are compacted.
//!
//! | module | contents |
//! |---|---|
//! | `engine` | the ordered key-value engine: its trait, RocksDB, memory, and write layers |
//! | `tables` | the encoding of rows; leases, sessions, users, roles and key counts |
//! | `machine`, `apply` | applying committed entries |
//! | `outcome`, `error` | the outcomes of commands, and errors |
//! | `work` | accounting for the work that commands cause |
//! | `audit` | the log as a Merkle tree, with keys, elections and checkpoints |
//! | `read` | reads at any revision, read-only transactions, and changes for watches |
//! | `range` | the semantics of range reads and compares |
//! | `reclaim` | finding rows that compaction made dead, and freeing their space |
//! | `purge` | removing every compacted value from the files |
//! | `restore` | summarizing a backup; starting a new cluster after a restore or a recovery |
//! | `store` | the state directory: which database is current, and switching to another |
//!
//! Invariants:
//!
//! - A key is in `current` if and only if it exists at the newest revision. The history rows of a
//!   key cover ranges of revisions that do not overlap. Each row holds the key's value from that
//!   value's mod revision up to, and not including, the revision in the row's key.
//! - Every change, including a delete, is in `changes` exactly once, at its revision. The keys
//!   that a migration copies are not changes, and their history counts as compacted.
//! - All rows of an entry become visible, and durable, together with the entry's position. The only
//!   exceptions are `history` and `changes`: they may have rows of future revisions.
//! - `current` alone serves reads of the newest revision, so their cost does not depend on the
//!   length of a key's history.
//! - Compaction sets the oldest readable revision, C. Rows of `history` that were superseded at or
//!   before C are dead, and so are rows of `changes` before C. The row's own key shows whether it
//!   is dead. Each node drops dead rows in the background, at its own pace, and only once C is
//!   durable and no scan pins an older revision.
//!
//! `docs/decisions/0003-mvcc-layout.md` gives the reasons for this design, and `docs/formats.md`
//! describes the encoding.

pub(crate) mod apply;
mod audit;
pub(crate) mod engine;
mod error;
mod machine;
pub(crate) mod outcome;
pub(crate) mod purge;
mod range;
pub(crate) mod read;
pub(crate) mod reclaim;
pub(crate) mod restore;
mod store;
pub(crate) mod tables;
mod work;

pub use apply::{AGE_STEPS, RunBounds};
pub use audit::{AuditLog, AuditRecord, AuditSettings, PendingReceipt};
pub use engine::disk_reads::DiskReads;
pub use engine::layered::{Base, Layered, LayeredBatch, LayeredCursor, LayeredSnapshot, Row};
pub use engine::memory::{MemoryBatch, MemoryCursor, MemoryEngine, MemorySnapshot};
pub use engine::rocks::{RocksEngine, RocksOptions, RocksSnapshot, RocksStatistics, ScrubPosition};
pub use engine::{Batch, Cursor, Engine, EngineError, Snapshot, Table};
pub use error::{CorruptRow, ReadError, StateError};
pub use machine::{Bootstrap, StateMachine};
pub use outcome::{AppliedEntry, OperationOutcome, Outcome, RangeOutcome, TransactionOutcome};
pub use purge::{PurgeProgress, StatePurge};
pub use range::{RevisionFilter, SelectionTooLarge};
pub use read::budget::ReadBudget;
pub use read::changes::{Change, ChangePosition, Changes, Interest, PartBounds};
pub use read::evaluate::EvaluationError;
pub use read::history_size::HistorySize;
pub use read::pin::PIN_TIME_MAX;
pub use read::reader::{LeaseWithKeys, StateReader};
pub use read::scan::{Scan, ScanOptions};
pub use read::timeline::{OldestTime, RevisionAt, Timeline};
pub use reclaim::{Reclaimed, Reclaimer};
pub use restore::replay::{Calendar, Replay, ReplayError, Stop};
pub use restore::{NewStart, Summary};
pub use store::{IncomingState, StateStore, StoreError};
pub use tables::access::{Access, Denied, KnownCredentials, OWN_KEYS, ROOT, Revoked, Right, named_leases};
pub use tables::cut_over::{CutOver, CutOverStage};
pub use tables::layout::{KeyValue, LayoutError};
pub use tables::lease::{LEASES_MAX, LeaseStatus};
pub use tables::restrictions::past::{Fork, Hold, Past};
pub use tables::restrictions::{Migration, MigrationPhase, Restriction, Restrictions};
pub use tables::session::ResponseLimits;
pub use tables::thresholds::Thresholds;
pub use tables::times::{Doubt, RESOLUTION_MS};
pub use tables::usage::{Owners, PrefixUsage, Size, Usage};
pub use work::{Tally, Work};
