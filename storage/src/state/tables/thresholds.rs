//! The sizes at which a command or a read takes another path.

use super::session::ResponseLimits;

/// The simulator shrinks these thresholds, because it has only a few keys. A server uses the defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Thresholds {
    /// A read at an old revision looks up the keys that have changed since, unless there were more
    /// changes than this.
    pub recent_changes_max: u64,
    /// The maximum number of key-value pairs in a part of a scan.
    pub part_pairs_max: usize,
    /// A part of a scan or of the changes ends after this many rows, or at the next revision boundary.
    /// Rows that a filter leaves out do not make the part larger, but prolong its snapshot.
    pub part_rows_max: usize,
    /// The maximum size of the changes that are kept in memory until they are gathered for watches.
    pub handover_bytes_max: usize,
    /// A delete of more keys than this does not use the overlay, if that is possible.
    pub overlay_keys_max: u32,
    /// The size of the keys and values that such a delete writes ahead at a time.
    pub delete_part_bytes: usize,
    /// A step of a copy ends early after it has found this many keys that etcd does not have. This
    /// and the following thresholds affect outcomes, so their defaults are part of the format.
    pub removed_keys_max: usize,
    /// The maximum number of active alarms.
    pub alarms_max: usize,
    /// The maximum number of revocations.
    pub revocations_max: usize,
    /// The maximum size of the names and values of all notes.
    pub notes_bytes_max: usize,
    /// The size of the names and values of all records at which no record can be added.
    pub records_bytes_max: usize,
    /// The limits on the responses that all sessions store.
    pub responses: ResponseLimits,
    /// A run ends with the command that reaches this revision, even within an entry. Only a restore sets it.
    pub revision_max: u64,
}

impl Default for Thresholds {
    fn default() -> Thresholds {
        Thresholds {
            recent_changes_max: 512,
            part_pairs_max: 512,
            part_rows_max: 16 << 10,
            handover_bytes_max: 8 << 20,
            overlay_keys_max: 10_000,
            delete_part_bytes: 1 << 20,
            removed_keys_max: 10_000,
            alarms_max: 256,
            revocations_max: 65_536,
            notes_bytes_max: 4 << 20,
            records_bytes_max: 8 << 20,
            revision_max: u64::MAX,
            responses: ResponseLimits { responses_max: 1 << 18, reserved: 16, inline_bytes_max: 4 << 20 },
        }
    }
}
