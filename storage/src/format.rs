//! The formats of the state, and the rules in which they differ (`docs/formats.md`).
//!
//! The row `format` of a state names the *format in effect*. Only a command in the log raises it,
//! one step at a time ([`Command::RaiseFormat`]). So the format in effect is the same on every node
//! at the same entry, it is in every snapshot, and it never goes back.
//!
//! A cluster serves only in [`STATE_FORMAT_SERVED`] or later. The older formats remain because
//! their entries must give the rows and hashes that they gave when they were written, also on a
//! node that replays an old log from its start. `Rules` lists all differences. Commands need no
//! rule, because no leader has written a command before the format that introduced it.
//!
//! If a command raises the format beyond the newest format that a program supports, the program
//! stops before it applies the command. The program also refuses to open a state with such a
//! format. In both cases it changes nothing, so a newer program can continue from the same point.
//!
//! [`Command::RaiseFormat`]: crate::payload::Command::RaiseFormat

/// The format in which every log begins, and so the format of an empty state.
pub const STATE_FORMAT_OLDEST: u32 = 2;

/// The oldest format in which a cluster serves. Every member must support it.
pub const STATE_FORMAT_SERVED: u32 = 8;

/// The newest format that this program knows.
pub const STATE_FORMAT: u32 = 9;

/// What the state machine does differently in one format than in another.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    /// A long superseded value is a row of `changes`, to which its row of `history` refers.
    pub(crate) separates_superseded_values: bool,
    /// The stored responses of all sessions together are limited.
    pub(crate) limits_responses: bool,
    /// A read in a transaction treats a revision that a restore has abandoned as compacted.
    pub(crate) refuses_abandoned_revisions: bool,
    /// Commands write the row `past`, with the identity of the history and the cause of the last compaction.
    pub(crate) records_past: bool,
    /// Records are rows of `meta`, no keys are reserved for them, and a command that names its user also names its
    /// credential.
    pub(crate) has_records: bool,
    /// The denial of a command on a lease names the lease instead of one of its keys.
    pub(crate) hides_keys_of_leases: bool,
}

impl Rules {
    pub(crate) fn of(format: u32) -> Rules {
        Rules {
            separates_superseded_values: format >= 7,
            limits_responses: format >= 7,
            refuses_abandoned_revisions: format >= 8,
            records_past: format >= 8,
            has_records: format >= 9,
            hides_keys_of_leases: format >= 9,
        }
    }
}
