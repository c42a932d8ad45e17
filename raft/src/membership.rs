//! The members of a group, and membership changes.
//!
//! A membership is a set of voters and a set of learners. Learners receive the log and do not vote.
//! During a change, the membership also has the previous voters (joint consensus, Raft §6,
//! thesis §4.3). A decision needs a majority of each set of voters that is not empty.
//!
//! A change of voters goes through a *joint* membership, in which a decision needs both a majority
//! of the old voters and a majority of the new voters. As soon as the joint membership is
//! committed, the leader automatically appends the final membership. A change of learners alone
//! affects no majority and takes one step. A voter that becomes a learner is both among the old
//! voters and among the learners until the change is complete.
//!
//! A *repair* records that a member has lost persistent state: its log, its vote, or its whole
//! disk. The member is a learner until it has been repaired, because acknowledgements and votes of
//! learners do not count. The repair has an ID, which the node chose when it noticed the loss. When
//! the node finds its ID in a committed membership, it knows that nobody relies on its earlier
//! votes and acknowledgements any more. See `repair.rs`.
//!
//! The core does not need the members' names and addresses. A membership stores them as an opaque
//! *context*, which is carried from the proposal of a change into the log and the snapshots.

use crate::NodeId;
use alloc::vec::Vec;
use bytes::{BufMut, Bytes, BytesMut};
use core::fmt;

/// The maximum number of members in a membership. The cost of decisions is linear in their number.
pub const MEMBERS_MAX: usize = 64;

/// The maximum size of [`Membership::context`] in bytes.
pub const CONTEXT_BYTES_MAX: usize = 256 << 10;

/// The version of the encoding.
const FORMAT: u8 = 1;

/// Identifies one loss of persistent state on one node. The node chooses a random number when it
/// notices the loss, and keeps it until it is repaired. The papers have no such ID, because they
/// assume that data on disk is never lost (thesis §3.8).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RepairId(pub u64);

/// A member's report that it has lost persistent state (thesis §3.8).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct RepairReport {
    /// The ID of the loss.
    pub id: RepairId,
    /// Whether the member is repaired, and knows the committed membership that proves it. If so,
    /// its responses count again.
    pub done: bool,
}

/// A member under repair. Raft has no such state: a server that has lost its persistent state does
/// not return with its old identity (thesis §3.8). See `docs/decisions/0007-amnesia.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Repair {
    /// The member.
    pub node: NodeId,
    /// The ID of its loss.
    pub id: RepairId,
    /// Whether it was a voter. If so, it becomes a voter again once it has caught up.
    pub promote: bool,
}

/// A member's role after a change (voters: Raft §6; learners: thesis §4.2.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MemberRole {
    /// It votes.
    Voter,
    /// It receives the log and does not vote.
    Learner,
    /// It leaves the group.
    Removed,
}

/// One membership change, which is applied atomically (thesis §4.3).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MembershipChange {
    /// The new roles. All other members keep theirs.
    pub roles: Vec<(NodeId, MemberRole)>,
    /// The new context. `None` keeps the current context.
    pub context: Option<Bytes>,
}

/// Why a change is invalid (Raft §6). Nothing was appended to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeInvalid {
    /// No voter would be left.
    NoVoters,
    /// The change would leave the membership as it is.
    NothingChanges,
    /// It names a node twice.
    NamedTwice(NodeId),
    /// It removes a node that is not a member.
    NotAMember(NodeId),
    /// More than [`MEMBERS_MAX`] members, or more than [`CONTEXT_BYTES_MAX`] bytes of context.
    TooLarge,
    /// The node has lost its log or its disk, and cannot vote until it is repaired.
    UnderRepair(NodeId),
}

/// Why bytes are not a valid membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipError {
    /// The bytes are too short or too long.
    Length,
    /// The bytes have a version that this program does not know.
    Version(u8),
    /// The lists contradict each other, are out of order or too long.
    Contradiction,
}

impl fmt::Display for ChangeInvalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChangeInvalid::NoVoters => f.write_str("it would leave no voter"),
            ChangeInvalid::NothingChanges => f.write_str("everything is like that already"),
            ChangeInvalid::NamedTwice(node) => write!(f, "it names node {node} twice"),
            ChangeInvalid::NotAMember(node) => write!(f, "node {node} is not a member"),
            ChangeInvalid::TooLarge => write!(f, "it would make more than {MEMBERS_MAX} members"),
            ChangeInvalid::UnderRepair(node) => {
                write!(f, "node {node} has lost its log and cannot vote before it is repaired")
            }
        }
    }
}

impl fmt::Display for MembershipError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MembershipError::Length => f.write_str("the membership is cut off or too long"),
            MembershipError::Version(version) => write!(f, "the membership is of the unknown version {version}"),
            MembershipError::Contradiction => f.write_str("the membership contradicts itself"),
        }
    }
}

impl core::error::Error for ChangeInvalid {}
impl core::error::Error for MembershipError {}

/// Voters and learners (thesis §4.2.1), each list ascending and without duplicates; with two sets
/// of voters while it is joint (Raft §6).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Membership {
    voters: Vec<NodeId>,
    voters_outgoing: Vec<NodeId>,
    learners: Vec<NodeId>,
    /// Sorted by node ID. Each of these nodes is a learner.
    repairs: Vec<Repair>,
    context: Bytes,
}

impl Membership {
    /// Creates a membership with voters only, in any order. Duplicates count once.
    #[must_use]
    pub fn new(voters: impl IntoIterator<Item = NodeId>) -> Membership {
        let mut voters: Vec<NodeId> = voters.into_iter().collect();
        voters.sort_unstable();
        voters.dedup();
        Membership { voters, ..Membership::default() }
    }

    /// Returns the voters; during a change, the new ones (`C_new` of Raft §6).
    #[must_use]
    pub fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    /// Returns the previous voters during a change (`C_old` of Raft §6); otherwise empty.
    #[must_use]
    pub fn voters_outgoing(&self) -> &[NodeId] {
        &self.voters_outgoing
    }

    /// Returns the members that receive the log and do not vote (thesis §4.2.1). During a change,
    /// also voters that are becoming learners.
    #[must_use]
    pub fn learners(&self) -> &[NodeId] {
        &self.learners
    }

    /// Returns the learners that have lost persistent state, sorted by node ID.
    #[must_use]
    pub fn repairs(&self) -> &[Repair] {
        &self.repairs
    }

    /// Returns the caller's data in this membership.
    #[must_use]
    pub fn context(&self) -> &Bytes {
        &self.context
    }

    /// Returns the same members with another context.
    #[must_use]
    pub fn with_context(mut self, context: Bytes) -> Membership {
        self.context = context;
        self
    }

    /// Returns whether it has no members, as on a node that has not joined yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.voters.is_empty()
    }

    /// Returns whether a change is pending (thesis §4.3).
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// Returns whether `id` votes, in either set of voters.
    #[must_use]
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.binary_search(&id).is_ok() || self.voters_outgoing.binary_search(&id).is_ok()
    }

    /// Returns whether `id` is a learner, or becomes one by the pending change.
    #[must_use]
    pub fn is_learner(&self, id: NodeId) -> bool {
        self.learners.binary_search(&id).is_ok()
    }

    /// Returns the repair of `id`, if it is under repair.
    #[must_use]
    pub fn repair_of(&self, id: NodeId) -> Option<Repair> {
        self.repairs.iter().copied().find(|repair| repair.node == id)
    }

    /// Returns whether `id` is a member.
    #[must_use]
    pub fn contains(&self, id: NodeId) -> bool {
        self.is_voter(id) || self.is_learner(id)
    }

    /// Returns every member once, in no particular order.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        let outgoing = self.voters_outgoing.iter().filter(|id| self.voters.binary_search(id).is_err());
        let learners = self.learners.iter().filter(|id| !self.is_voter(**id));
        self.voters.iter().chain(outgoing).chain(learners).copied()
    }

    /// Returns whether the nodes for which `agrees` is true are a majority of every set of voters
    /// (Raft §6). Without voters there is no majority.
    #[must_use]
    pub fn has_quorum(&self, mut agrees: impl FnMut(NodeId) -> bool) -> bool {
        let mut majority = |voters: &[NodeId]| {
            let yes = voters.iter().filter(|id| agrees(**id)).count();
            yes > voters.len() / 2
        };
        majority(&self.voters) && (self.voters_outgoing.is_empty() || majority(&self.voters_outgoing))
    }

    /// Returns the membership after `change`: a joint membership if voters change (Raft §6, thesis
    /// §4.3), otherwise the final membership.
    ///
    /// # Errors
    ///
    /// The change is invalid: see [`ChangeInvalid`].
    ///
    /// # Panics
    ///
    /// If this membership is joint, because only one change is allowed at a time.
    pub fn changed(&self, change: &MembershipChange) -> Result<Membership, ChangeInvalid> {
        assert!(!self.is_joint(), "cannot change a joint membership: {self:?}");
        let mut next = self.clone();
        for (position, (node, role)) in change.roles.iter().enumerate() {
            if change.roles[..position].iter().any(|(other, _)| other == node) {
                return Err(ChangeInvalid::NamedTwice(*node));
            }
            if *role == MemberRole::Removed && !self.contains(*node) {
                return Err(ChangeInvalid::NotAMember(*node));
            }
            next.remove_member(*node);
            match role {
                MemberRole::Voter => insert(&mut next.voters, *node),
                MemberRole::Learner => {
                    insert(&mut next.learners, *node);
                    next.repairs.extend(self.repair_of(*node));
                    next.repairs.sort_unstable_by_key(|repair| repair.node);
                }
                MemberRole::Removed => {}
            }
        }
        if let Some(context) = &change.context {
            next.context = context.clone();
        }
        next.enter_from(self)
    }

    /// Returns the membership in which `node` is under repair: a learner whose votes and
    /// acknowledgements do not count.
    ///
    /// # Errors
    ///
    /// [`ChangeInvalid::NotAMember`]; [`ChangeInvalid::NoVoters`] if it is the only voter;
    /// [`ChangeInvalid::NothingChanges`].
    pub fn with_repair(&self, node: NodeId, id: RepairId) -> Result<Membership, ChangeInvalid> {
        assert!(!self.is_joint(), "cannot change a joint membership: {self:?}");
        if !self.contains(node) {
            return Err(ChangeInvalid::NotAMember(node));
        }
        let promote = self.is_voter(node) || self.repair_of(node).is_some_and(|repair| repair.promote);
        let mut next = self.clone();
        next.remove_member(node);
        insert(&mut next.learners, node);
        next.repairs.push(Repair { node, id, promote });
        next.repairs.sort_unstable_by_key(|repair| repair.node);
        next.enter_from(self)
    }

    /// Returns the membership in which `node` is repaired: a voter again if it was one.
    ///
    /// # Errors
    ///
    /// [`ChangeInvalid::NothingChanges`] if it is not under repair.
    pub fn with_repair_done(&self, node: NodeId) -> Result<Membership, ChangeInvalid> {
        assert!(!self.is_joint(), "cannot change a joint membership: {self:?}");
        let Some(repair) = self.repair_of(node) else { return Err(ChangeInvalid::NothingChanges) };
        let mut next = self.clone();
        next.remove_member(node);
        insert(if repair.promote { &mut next.voters } else { &mut next.learners }, node);
        next.enter_from(self)
    }

    /// Checks the new membership, and makes it joint if its voters differ from those of `from`.
    fn enter_from(mut self, from: &Membership) -> Result<Membership, ChangeInvalid> {
        if self.voters.is_empty() {
            return Err(ChangeInvalid::NoVoters);
        }
        if self == *from {
            return Err(ChangeInvalid::NothingChanges);
        }
        if self.voters != from.voters {
            self.voters_outgoing = from.voters.clone();
        }
        if self.members().count() > MEMBERS_MAX || self.context.len() > CONTEXT_BYTES_MAX {
            return Err(ChangeInvalid::TooLarge);
        }
        Ok(self)
    }

    /// Returns the membership that follows a joint membership (`C_new` of Raft §6).
    #[must_use]
    pub fn left(&self) -> Membership {
        Membership { voters_outgoing: Vec::new(), ..self.clone() }
    }

    fn remove_member(&mut self, node: NodeId) {
        self.voters.retain(|id| *id != node);
        self.learners.retain(|id| *id != node);
        self.repairs.retain(|repair| repair.node != node);
    }

    /// Encodes the payload of an [`EntryKind::Membership`](crate::EntryKind::Membership) entry: a
    /// version, three lists of IDs, the repairs, and the context. Numbers are big-endian.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u8(FORMAT);
        for list in [&self.voters, &self.voters_outgoing, &self.learners] {
            bytes.put_u32(length(list.len()));
            for id in list {
                bytes.put_u64(id.0);
            }
        }
        bytes.put_u32(length(self.repairs.len()));
        for repair in &self.repairs {
            bytes.put_u64(repair.node.0);
            bytes.put_u64(repair.id.0);
            bytes.put_u8(u8::from(repair.promote));
        }
        bytes.put_u32(length(self.context.len()));
        bytes.put_slice(&self.context);
        bytes.freeze()
    }

    /// Reverses [`Membership::encode`].
    ///
    /// # Errors
    ///
    /// When the bytes are not a membership in a version that this program knows.
    pub fn decode(bytes: &Bytes) -> Result<Membership, MembershipError> {
        let mut rest = Decoder { bytes };
        let version = rest.u8()?;
        if version != FORMAT {
            return Err(MembershipError::Version(version));
        }
        let (voters, voters_outgoing, learners) = (rest.ids()?, rest.ids()?, rest.ids()?);
        let mut repairs = Vec::new();
        for _ in 0..rest.count(MEMBERS_MAX)? {
            let (node, id, promote) = (NodeId(rest.u64()?), RepairId(rest.u64()?), rest.u8()?);
            if promote > 1 {
                return Err(MembershipError::Contradiction);
            }
            repairs.push(Repair { node, id, promote: promote == 1 });
        }
        let context = rest.count(CONTEXT_BYTES_MAX)?;
        let at = bytes.len() - rest.bytes.len();
        if rest.bytes.len() != context {
            return Err(MembershipError::Length);
        }
        let membership = Membership { voters, voters_outgoing, learners, repairs, context: bytes.slice(at..) };
        if membership.is_consistent() { Ok(membership) } else { Err(MembershipError::Contradiction) }
    }

    fn is_consistent(&self) -> bool {
        let ascend = |ids: &[NodeId]| ids.windows(2).all(|pair| pair[0] < pair[1]);
        ascend(&self.voters)
            && ascend(&self.voters_outgoing)
            && ascend(&self.learners)
            && self.repairs.windows(2).all(|pair| pair[0].node < pair[1].node)
            && self.repairs.iter().all(|repair| self.is_learner(repair.node))
            && self.learners.iter().all(|id| self.voters.binary_search(id).is_err())
            && (!self.voters.is_empty() || (self.voters_outgoing.is_empty() && self.learners.is_empty()))
            && self.members().count() <= MEMBERS_MAX
    }
}

fn insert(list: &mut Vec<NodeId>, id: NodeId) {
    if let Err(position) = list.binary_search(&id) {
        list.insert(position, id);
    }
}

fn length(length: usize) -> u32 {
    u32::try_from(length).expect("lists and context of a membership are limited")
}

/// Reads numbers from the front of the bytes.
struct Decoder<'a> {
    bytes: &'a [u8],
}

impl Decoder<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], MembershipError> {
        let (front, rest) = self.bytes.split_first_chunk::<N>().ok_or(MembershipError::Length)?;
        self.bytes = rest;
        Ok(*front)
    }

    fn u8(&mut self) -> Result<u8, MembershipError> {
        Ok(self.take::<1>()?[0])
    }

    fn u64(&mut self) -> Result<u64, MembershipError> {
        Ok(u64::from_be_bytes(self.take()?))
    }

    fn count(&mut self, max: usize) -> Result<usize, MembershipError> {
        let count = u32::from_be_bytes(self.take()?);
        usize::try_from(count).ok().filter(|count| *count <= max).ok_or(MembershipError::Contradiction)
    }

    fn ids(&mut self) -> Result<Vec<NodeId>, MembershipError> {
        let count = self.count(MEMBERS_MAX)?;
        (0..count).map(|_| Ok(NodeId(self.u64()?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(numbers: &[u64]) -> Vec<NodeId> {
        numbers.iter().map(|number| NodeId(*number)).collect()
    }

    fn change(roles: &[(u64, MemberRole)]) -> MembershipChange {
        MembershipChange { roles: roles.iter().map(|(id, role)| (NodeId(*id), *role)).collect(), context: None }
    }

    #[test]
    fn majority_is_more_than_half() {
        for (voters, yes, expected) in
            [(1, 1, true), (1, 0, false), (2, 1, false), (3, 2, true), (4, 2, false), (5, 3, true)]
        {
            let membership = Membership::new((1..=voters).map(NodeId));
            assert_eq!(membership.has_quorum(|id| id.0 <= yes), expected, "{yes} of {voters}");
        }
    }

    #[test]
    fn nobody_is_no_quorum() {
        assert!(!Membership::default().has_quorum(|_| true));
    }

    #[test]
    fn joint_decision_needs_both_majorities() {
        let membership = Membership {
            voters: ids(&[1, 2, 3]),
            voters_outgoing: ids(&[3, 4, 5]),
            learners: ids(&[5, 6]),
            ..Membership::default()
        };
        assert!(!membership.has_quorum(|id| ids(&[1, 2, 3]).contains(&id)));
        assert!(!membership.has_quorum(|id| ids(&[3, 4, 5]).contains(&id)));
        assert!(membership.has_quorum(|id| ids(&[1, 3, 4]).contains(&id)));
        assert_eq!(membership.members().count(), 6);
        assert!(membership.is_voter(NodeId(5)) && !membership.is_voter(NodeId(6)) && membership.contains(NodeId(6)));
    }

    #[test]
    fn order_and_duplicates_do_not_matter() {
        assert_eq!(Membership::new(ids(&[3, 1, 2, 1])), Membership::new(ids(&[1, 2, 3])));
    }

    #[test]
    fn learners_change_in_one_step_and_voters_in_two() {
        let three = Membership::new(ids(&[1, 2, 3]));
        let with_learner = three.changed(&change(&[(4, MemberRole::Learner)])).expect("a learner may be added");
        assert!(!with_learner.is_joint() && with_learner.is_learner(NodeId(4)));
        let joint = with_learner.changed(&change(&[(4, MemberRole::Voter), (1, MemberRole::Removed)])).expect("voters");
        assert_eq!((joint.voters(), joint.voters_outgoing()), (&ids(&[2, 3, 4])[..], &ids(&[1, 2, 3])[..]));
        assert_eq!(joint.left(), Membership::new(ids(&[2, 3, 4])));
    }

    #[test]
    fn voter_that_becomes_a_learner_votes_until_the_change_is_done() {
        let joint = Membership::new(ids(&[1, 2, 3])).changed(&change(&[(3, MemberRole::Learner)])).expect("valid");
        assert!(joint.is_voter(NodeId(3)) && joint.is_learner(NodeId(3)));
        assert_eq!(joint.members().count(), 3);
        assert!(!joint.left().is_voter(NodeId(3)) && joint.left().is_learner(NodeId(3)));
    }

    #[test]
    fn senseless_changes_are_refused() {
        let one = Membership::new(ids(&[1]));
        for (roles, expected) in [
            (&[(1, MemberRole::Removed)][..], ChangeInvalid::NoVoters),
            (&[(1, MemberRole::Learner)], ChangeInvalid::NoVoters),
            (&[(1, MemberRole::Voter)], ChangeInvalid::NothingChanges),
            (&[], ChangeInvalid::NothingChanges),
            (&[(2, MemberRole::Removed)], ChangeInvalid::NotAMember(NodeId(2))),
            (&[(2, MemberRole::Learner), (2, MemberRole::Voter)], ChangeInvalid::NamedTwice(NodeId(2))),
        ] {
            assert_eq!(one.changed(&change(roles)), Err(expected), "{roles:?}");
        }
        let many: Vec<(u64, MemberRole)> = (2..=MEMBERS_MAX as u64 + 1).map(|id| (id, MemberRole::Learner)).collect();
        assert_eq!(one.changed(&change(&many)), Err(ChangeInvalid::TooLarge));
    }

    #[test]
    fn node_under_repair_is_a_learner_until_it_is_promoted() {
        let three = Membership::new(ids(&[1, 2, 3]));
        let joint = three.with_repair(NodeId(2), RepairId(7)).expect("two voters are left");
        let repairing = joint.left();
        assert_eq!(repairing.repair_of(NodeId(2)), Some(Repair { node: NodeId(2), id: RepairId(7), promote: true }));
        assert!(!repairing.is_voter(NodeId(2)));
        assert_eq!(repairing.with_repair(NodeId(2), RepairId(7)), Err(ChangeInvalid::NothingChanges));
        let again = repairing.with_repair(NodeId(2), RepairId(8)).expect("another loss");
        assert!(!again.is_joint() && again.repair_of(NodeId(2)).is_some_and(|repair| repair.promote));
        let back = again.changed(&change(&[(2, MemberRole::Voter)])).expect("it may vote again").left();
        assert_eq!(back, three);
        assert_eq!(again.with_repair_done(NodeId(2)).map(|joint| joint.left()), Ok(three));
        assert_eq!(Membership::new(ids(&[1])).with_repair(NodeId(1), RepairId(1)), Err(ChangeInvalid::NoVoters));
    }

    #[test]
    fn learner_that_was_no_voter_stays_one_after_its_repair() {
        let learner = Membership::new(ids(&[1])).changed(&change(&[(2, MemberRole::Learner)])).expect("valid");
        let repairing = learner.with_repair(NodeId(2), RepairId(3)).expect("valid");
        assert_eq!(repairing.repair_of(NodeId(2)).map(|repair| repair.promote), Some(false));
        assert_eq!(repairing.with_repair_done(NodeId(2)), Ok(learner.clone()));
        assert_eq!(learner.with_repair_done(NodeId(2)), Err(ChangeInvalid::NothingChanges));
    }

    #[test]
    fn encoding_comes_back() {
        let joint = Membership::new(ids(&[1, 2, 3]))
            .with_context(Bytes::from_static(b"names and addresses"))
            .with_repair(NodeId(3), RepairId(u64::MAX))
            .expect("valid");
        for membership in [joint.clone(), joint.left(), Membership::default(), Membership::new(ids(&[9]))] {
            assert_eq!(Membership::decode(&membership.encode()), Ok(membership));
        }
    }

    #[test]
    fn damaged_encodings_are_refused() {
        let good = Membership::new(ids(&[1, 2])).encode();
        for end in 0..good.len() {
            assert!(Membership::decode(&good.slice(..end)).is_err(), "the first {end} bytes");
        }
        let mut longer = good.to_vec();
        longer.push(0);
        assert_eq!(Membership::decode(&longer.into()), Err(MembershipError::Length));
        let mut unknown = good.to_vec();
        unknown[0] = 9;
        assert_eq!(Membership::decode(&unknown.into()), Err(MembershipError::Version(9)));
        let unordered = Membership { voters: ids(&[2, 1]), ..Membership::default() };
        assert_eq!(Membership::decode(&unordered.encode()), Err(MembershipError::Contradiction));
        let twice = Membership { voters: ids(&[1]), learners: ids(&[1]), ..Membership::default() };
        assert_eq!(Membership::decode(&twice.encode()), Err(MembershipError::Contradiction));
    }
}
