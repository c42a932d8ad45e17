//! The commands that date the history, and that discard parts of it (`docs/decisions/0035-times.md`).

use super::InvalidCommand;
use super::control::put_start;
use super::decode::Reader;
use bytes::{BufMut, BytesMut};

const SET_CLOCK: u8 = 20;
const COMPACT_OLDER: u8 = 21;
const FORGET_RESPONSES: u8 = 22;
const HOLD: u8 = 23;
const COMPACT_UNHELD: u8 = 24;
const DISPUTE_CLOCK: u8 = 25;

/// The reason why history was discarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompactionCause {
    /// A client has asked for it.
    Request = 1,
    /// The revisions have exceeded their age.
    Age = 2,
    /// There were too many revisions.
    Count = 3,
    /// The quota or a disk was nearly used up.
    LowSpace = 4,
    /// Writes were refused for lack of space.
    NoSpace = 5,
}

impl CompactionCause {
    pub(crate) fn from_number(number: u64) -> Option<CompactionCause> {
        use CompactionCause::{Age, Count, LowSpace, NoSpace, Request};
        [Request, Age, Count, LowSpace, NoSpace].into_iter().find(|cause| *cause as u64 == number)
    }
}

/// A control command that changes no key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryCommand {
    /// Relates the cluster time to the wall clock. The first such command starts to date the revisions.
    SetClock {
        /// The wall clock time minus the cluster time.
        offset_ms: i64,
        /// Whether the clocks of a majority of the voters agree on that, and of at least two.
        is_confirmed: bool,
    },
    /// Compacts the revisions that have been superseded for this long in cluster time.
    CompactOlder {
        /// The age.
        age_ms: u64,
        /// The number of revisions that stay in any case.
        keep_revisions: u64,
    },
    /// Discards the stored responses of sessions that may contain a compacted value.
    ForgetResponses,
    /// Keeps a revision from being compacted automatically.
    Hold {
        /// The command replaces an earlier hold with this ID.
        id: u64,
        /// The oldest revision that must stay readable.
        revision: u64,
        /// How long the hold lasts. Zero ends it.
        ttl_ms: u64,
        /// Whether the hold applies even while writes are refused for lack of space.
        is_firm: bool,
    },
    /// Compacts as far as the holds allow.
    CompactUnheld {
        /// The oldest revision that stays readable if nothing is held.
        revision: u64,
        /// The leader's reason.
        cause: CompactionCause,
    },
    /// Records that another voter contradicts the unconfirmed offset of the last `SetClock`.
    DisputeClock {
        /// The largest difference between the clocks.
        by_ms: u64,
    },
}

impl HistoryCommand {
    pub(super) fn encode(self, out: &mut BytesMut) {
        match self {
            HistoryCommand::SetClock { offset_ms, is_confirmed } => {
                put_start(out, SET_CLOCK, [offset_ms.cast_unsigned(), is_confirmed.into()]);
            }
            HistoryCommand::CompactOlder { age_ms, keep_revisions } => {
                put_start(out, COMPACT_OLDER, [age_ms, keep_revisions]);
            }
            HistoryCommand::ForgetResponses => put_start(out, FORGET_RESPONSES, [0, 0]),
            HistoryCommand::Hold { id, revision, ttl_ms, is_firm } => {
                put_start(out, HOLD, [id, is_firm.into()]);
                out.put_u64(revision);
                out.put_u64(ttl_ms);
            }
            HistoryCommand::CompactUnheld { revision, cause } => {
                put_start(out, COMPACT_UNHELD, [revision, cause as u64])
            }
            HistoryCommand::DisputeClock { by_ms } => put_start(out, DISPUTE_CLOCK, [by_ms, 0]),
        }
    }

    /// Returns the command with this subkind and these numbers, if there is one.
    pub(super) fn decode(
        kind: u8,
        numbers: [u64; 2],
        rest: &mut Reader<'_>,
    ) -> Result<Option<HistoryCommand>, InvalidCommand> {
        Ok(Some(match (kind, numbers) {
            (SET_CLOCK, [offset, flag @ (0 | 1)]) => {
                HistoryCommand::SetClock { offset_ms: offset.cast_signed(), is_confirmed: flag == 1 }
            }
            (COMPACT_OLDER, [age_ms, keep_revisions]) => HistoryCommand::CompactOlder { age_ms, keep_revisions },
            (FORGET_RESPONSES, [0, 0]) => HistoryCommand::ForgetResponses,
            (HOLD, [id, flag @ (0 | 1)]) => {
                HistoryCommand::Hold { id, revision: rest.u64()?, ttl_ms: rest.u64()?, is_firm: flag == 1 }
            }
            (COMPACT_UNHELD, [revision, cause]) => {
                return Ok(
                    CompactionCause::from_number(cause).map(|cause| HistoryCommand::CompactUnheld { revision, cause })
                );
            }
            (DISPUTE_CLOCK, [by_ms, 0]) => HistoryCommand::DisputeClock { by_ms },
            _ => return Ok(None),
        }))
    }
}
