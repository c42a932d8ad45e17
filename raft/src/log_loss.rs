//! Detects a peer that has lost its log and has not noticed the loss.
//!
//! A node that notices a loss reports it and is repaired (`repair.rs`). A node may also fail to
//! notice the loss, for instance because its disk was reverted to a snapshot. It then refuses
//! appends at positions that it had acknowledged. Within one term that cannot happen to an intact
//! log, since entries that match the leader's log stay (Raft §5.3). However, such a refusal may
//! also be a delayed message that was sent before the acknowledgement. The leader distinguishes the
//! two cases with a read round, a number that the leader sends with its appends and that peers echo
//! (thesis §6.4):
//!
//! ```text
//!   refusal at or before `matched`
//!     ──▶ suspected: a new round starts, and the highest acknowledgement is kept
//!   another refusal that echoes the round, so it was sent after the acknowledgement had arrived
//!     ──▶ lost
//!   an acknowledgement up to there that echoes a later round
//!     ──▶ the log is back
//! ```
//!
//! Once the loss is proven, the peer's earlier acknowledgements do not count: an entry must not be
//! committed if it reaches a majority only by counting the lost log. The caller is notified once
//! ([`DropReason::LostLog`]), and sees the state in
//! [`PeerProgress::lost`](crate::PeerProgress::lost).
//!
//! The leader sends no entries to such a peer, because the peer may also have lost its vote. The
//! caller tells the peer about the loss, and the peer then asks for a repair (`repair.rs`). The
//! peer has to record the loss itself: a new leader has no acknowledgements to compare with, and
//! would treat the peer as if it were merely behind.

use crate::leader::Leader;
use crate::state::{Core, drop_message};
use crate::{Actions, DropReason, LogIndex, NodeId};

/// Whether a peer has lost its log, judging by refusals that an intact log would not cause.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum LogLoss {
    /// There were no such refusals.
    #[default]
    None,
    /// There was such a refusal, but it may have been a delayed message.
    Suspected {
        /// A read round that started after everything up to `matched` had been acknowledged.
        round: u64,
        matched: LogIndex,
    },
    /// The peer has lost entries that it had acknowledged.
    Lost {
        /// A read round that started after the loss was known.
        round: u64,
        matched: LogIndex,
    },
}

impl LogLoss {
    pub(crate) fn is_lost(self) -> bool {
        match self {
            LogLoss::Lost { .. } => true,
            LogLoss::None | LogLoss::Suspected { .. } => false,
        }
    }

    /// Returns the state after an acknowledgement up to `index` that echoes `echoed`.
    pub(crate) fn after_acknowledgement(self, index: LogIndex, echoed: u64) -> LogLoss {
        match self {
            LogLoss::Lost { round, matched } if echoed >= round && index >= matched => LogLoss::None,
            LogLoss::None | LogLoss::Suspected { .. } | LogLoss::Lost { .. } => self,
        }
    }
}

impl Leader {
    /// Handles a refusal at `previous` from a peer that had acknowledged that index and reports no
    /// loss. `echoed` is the round that the refusal echoes.
    pub(crate) fn on_impossible_refusal(
        &mut self,
        core: &Core,
        from: NodeId,
        previous: LogIndex,
        echoed: u64,
        actions: &mut Actions,
    ) {
        let next_round = self.read_round + 1;
        let progress = self.progress_mut(from).expect("the sender is a peer");
        progress.wait_for_heartbeat();
        let matched = progress.matched;
        match progress.log_loss {
            LogLoss::Lost { .. } => return drop_message(DropReason::Unexpected, actions),
            LogLoss::Suspected { round, matched } if previous <= matched && echoed >= round => {
                progress.log_loss = LogLoss::Lost { round: next_round, matched };
                drop_message(DropReason::LostLog { peer: from }, actions);
            }
            // This is a delayed refusal. The response to the round has not arrived yet.
            LogLoss::Suspected { matched, .. } if previous <= matched => return,
            LogLoss::None | LogLoss::Suspected { .. } => {
                progress.log_loss = LogLoss::Suspected { round: next_round, matched }
            }
        }
        self.start_round_with_peer(core, from, actions);
    }
}
