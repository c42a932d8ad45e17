//! The commands that date the history, and that discard parts of it (`docs/decisions/0035-times.md`).

use super::control::put_start;
use bytes::BytesMut;

const SET_CLOCK: u8 = 20;
const COMPACT_OLDER: u8 = 21;
const FORGET_RESPONSES: u8 = 22;

/// A control command that changes no key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "internal")]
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
        }
    }

    /// Returns the command with this subkind and these numbers, if there is one.
    pub(super) fn decode(kind: u8, numbers: [u64; 2]) -> Option<HistoryCommand> {
        Some(match (kind, numbers) {
            (SET_CLOCK, [offset, flag @ (0 | 1)]) => {
                HistoryCommand::SetClock { offset_ms: offset.cast_signed(), is_confirmed: flag == 1 }
            }
            (COMPACT_OLDER, [age_ms, keep_revisions]) => HistoryCommand::CompactOlder { age_ms, keep_revisions },
            (FORGET_RESPONSES, [0, 0]) => HistoryCommand::ForgetResponses,
            _ => return None,
        })
    }
}
