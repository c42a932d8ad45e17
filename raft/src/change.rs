//! The leader's side of membership changes (Raft §6, thesis §4).
//!
//! ```text
//!   change requested ──▶ C_old,new appended ──▶ committed by both majorities
//!                    ──▶ C_new appended ──▶ committed: done
//!   (if only learners change: C_new at once)
//! ```
//!
//! Only one change is pending at a time, and none starts before the leader has committed an entry
//! of its own term. Otherwise the leader could be unaware of a pending change by the previous
//! leader (erratum of thesis §4.1). Once a joint membership (C_old,new) is committed, the current
//! leader appends C_new automatically. A leader that is not in the new membership leads until that
//! membership is committed, but does not count itself toward the quorum or accept proposals. Then
//! it asks a voter to take over and steps down (thesis §4.2.2).
//!
//! A removed member gets messages until its removal is committed and for an election timeout after
//! that, so that it usually learns of the removal.
//!
//! This module also demotes members to learners when they have lost persistent state, and promotes
//! them to voters again when they are repaired. See `repair.rs`.

use crate::leader::{Leader, Peer};
use crate::progress::{Progress, Replication};
use crate::state::Core;
use crate::{
    Actions, Body, ChangeError, ChangeInvalid, EntryKind, LogPosition, MemberRole, Membership, MembershipChange, NodeId,
};

/// A repaired member votes again once it is at most this many entries behind the commit index.
const PROMOTION_LAG_MAX: u64 = 1024;

impl Leader {
    /// Starts a change that the caller requested.
    pub(crate) fn change_membership(
        &mut self,
        core: &mut Core,
        change: &MembershipChange,
        actions: &mut Actions,
    ) -> Result<LogPosition, ChangeError> {
        if let Some(target) = self.transfer_target() {
            return Err(ChangeError::Transferring { target });
        }
        self.may_change(core)?;
        for (node, role) in &change.roles {
            let under_repair = self.progress(*node).is_some_and(Progress::may_have_lost_state);
            if *role == MemberRole::Voter && under_repair {
                return Err(ChangeError::Invalid(ChangeInvalid::UnderRepair(*node)));
            }
        }
        let next = core.membership().changed(change).map_err(ChangeError::Invalid)?;
        Ok(self.append_membership(core, next, actions))
    }

    /// Allows one change at a time, and only when the leader knows which entries are committed.
    fn may_change(&self, core: &Core) -> Result<(), ChangeError> {
        if !core.knows_commit() {
            return Err(ChangeError::TooEarly);
        }
        let index = core.configurations.effective_index();
        if core.configurations.is_pending() || core.membership().is_joint() {
            return Err(ChangeError::Pending { index });
        }
        Ok(())
    }

    fn append_membership(&mut self, core: &mut Core, membership: Membership, actions: &mut Actions) -> LogPosition {
        let position = self.append(core, EntryKind::Membership, membership.encode());
        core.configurations.appended(position.index, membership);
        self.follow_membership(core);
        self.send_all(core, actions);
        position
    }

    /// Updates the peers for the membership in effect. A removed member stays a peer until its
    /// removal is committed, and for an election timeout after that.
    pub(crate) fn follow_membership(&mut self, core: &Core) {
        let membership = core.membership();
        let until = core.now + core.config.election_timeout;
        for peer in &mut self.peers {
            if membership.contains(peer.id) {
                peer.leaving_until = None;
            } else if !core.configurations.is_pending() {
                peer.leaving_until.get_or_insert(until);
            }
        }
        for id in membership.members().filter(|id| *id != core.id()) {
            if let Err(position) = self.peers.binary_search_by_key(&id, |peer| peer.id) {
                let progress = Progress::new(core.log.last_index().next(), core.now, &core.config);
                self.peers.insert(position, Peer { id, progress, leaving_until: None });
            }
        }
    }

    /// After a commit, leaves a joint membership, or starts to drop removed peers.
    pub(crate) fn after_commit(&mut self, core: &mut Core, actions: &mut Actions) {
        if core.configurations.is_pending() || !core.knows_commit() {
            return;
        }
        if core.membership().is_joint() {
            let left = core.membership().left();
            self.append_membership(core, left, actions);
        } else if self.peers.iter().any(|peer| peer.leaving_until.is_none() && !core.membership().contains(peer.id)) {
            self.follow_membership(core);
        }
    }

    /// Demotes a member that has lost persistent state to a learner, or promotes a repaired member
    /// that has caught up back to a voter.
    pub(crate) fn advance_repairs(&mut self, core: &mut Core, actions: &mut Actions) {
        if self.transfer_target().is_some() || self.may_change(core).is_err() {
            return;
        }
        let lost = self.peers.iter().find_map(|peer| {
            let id = peer.progress.repair?;
            core.membership().with_repair(peer.id, id).ok()
        });
        let next = lost.or_else(|| {
            let repairs = core.membership().repairs();
            let done = repairs.iter().find(|repair| self.is_repaired_and_caught_up(core, repair.node))?;
            core.membership().with_repair_done(done.node).ok()
        });
        if let Some(next) = next {
            self.append_membership(core, next, actions);
        }
    }

    /// Returns whether a member under repair has reported that it is repaired, and has nearly all
    /// of the log.
    fn is_repaired_and_caught_up(&self, core: &Core, node: NodeId) -> bool {
        self.progress(node).is_some_and(|progress| {
            !progress.may_have_lost_state()
                && progress.replication() == Replication::Replicate
                && progress.matched >= core.configurations.effective_index()
                && progress.matched.0 + PROMOTION_LAG_MAX >= core.commit.0
        })
    }

    /// Returns whether this leader is not a voter in a committed membership. A leader that was
    /// elected as a non-voter must first commit an entry of its own, because until then it may be
    /// the only node that can be elected (thesis §4.2.2).
    pub(crate) fn is_removed(&self, core: &Core) -> bool {
        core.knows_commit() && !core.configurations.is_pending() && !core.membership().is_voter(core.id())
    }

    /// Asks the voter with the most complete log to take over from a removed leader.
    pub(crate) fn hand_over(&self, core: &Core, actions: &mut Actions) {
        if let Some(target) = self.most_up_to_date_voter(core) {
            core.send(target, Body::TimeoutNow, actions);
        }
    }
}
