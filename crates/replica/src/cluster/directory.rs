//! The member directory: names and addresses of the members.
//!
//! The directory is stored as the context of the membership ([`Membership::context`]), so the
//! directory changes in the same log entry as the membership, and snapshots include it. The Raft
//! core does not read the context. Until the first membership change, the context is empty, and the
//! directory comes from the configurations of the initial members, which all agree.
//!
//! **A member ID is never reused.** Otherwise a message, vote or data directory of a removed node
//! could be mistaken for that of a later node. The directory therefore keeps the highest ID ever
//! used, even after that member is removed.
//!
//! A removed voter stays in the directory until the next membership change. The voter must remain
//! reachable, because it still votes until the cluster leaves the joint membership.
//!
//! The encoding is protobuf. Fields are only ever added: `docs/formats.md`.

use bytes::Bytes;
use prost::Message as _;
use raft::{Membership, NodeId};

/// The number of member IDs in one epoch (`docs/decisions/0015-backup-and-recovery.md`).
const IDS_PER_EPOCH: u64 = 1000;

/// The names and addresses of the members, and the highest member ID ever used.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MemberDirectory {
    /// The highest member ID ever used.
    #[prost(uint64, tag = "1")]
    pub id_max: u64,
    /// The members, in ascending order of their IDs.
    #[prost(message, repeated, tag = "2")]
    pub members: Vec<DirectoryMember>,
}

/// One member.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DirectoryMember {
    /// The member ID.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The human-readable name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The address for its peers: `HOST:PORT`, UDP.
    #[prost(string, tag = "3")]
    pub peer_address: String,
    /// The address for clients: `HOST:PORT`, UDP.
    #[prost(string, tag = "4")]
    pub client_address: String,
    /// The address of its dashboard, if known.
    #[prost(string, optional, tag = "5")]
    pub http_address: Option<String>,
}

impl MemberDirectory {
    /// Returns the directory of the initial members, from a node's configuration.
    #[must_use]
    pub fn founding(configuration: impl Into<MemberDirectory>) -> MemberDirectory {
        configuration.into()
    }

    /// The directory in `membership`, or `founding` if it has none.
    #[must_use]
    pub fn of(membership: &Membership, founding: &MemberDirectory) -> MemberDirectory {
        if membership.context().is_empty() {
            return founding.clone();
        }
        MemberDirectory::decode(membership.context().clone()).unwrap_or_else(|error| {
            // Fields are only ever added, so every version can decode the directory. An error here
            // is a bug in the proposer. The membership itself is stored elsewhere, so the group
            // keeps working.
            tracing::error!(%error, "the member directory cannot be read; using the names and addresses from the configuration");
            founding.clone()
        })
    }

    /// Encodes it for [`Membership::context`].
    #[must_use]
    pub fn to_context(&self) -> Bytes {
        Bytes::from(self.encode_to_vec())
    }

    /// The entry of `id`.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&DirectoryMember> {
        self.members.iter().find(|member| member.id == id.0)
    }

    /// Whether `id` was a member and has been permanently removed.
    #[must_use]
    pub fn is_removed(&self, id: NodeId, membership: &Membership) -> bool {
        id.0 <= self.id_max && !membership.is_empty() && !membership.contains(id)
    }

    /// The cluster's epoch. It rises with each recovery from a lost majority.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.id_max / IDS_PER_EPOCH
    }

    /// Returns the first ID that is assigned in `epoch`.
    #[must_use]
    pub fn first_id_of_epoch(epoch: u64) -> NodeId {
        NodeId(epoch * IDS_PER_EPOCH + 1)
    }

    /// Returns the directory of the next epoch, which has one member. Every other node counts as
    /// removed, even a node that this directory does not list.
    #[must_use]
    pub fn next_epoch(&self, survivor: DirectoryMember) -> MemberDirectory {
        let id_max = (self.id_max.max(survivor.id) + IDS_PER_EPOCH / 2).next_multiple_of(IDS_PER_EPOCH);
        MemberDirectory { id_max, members: vec![survivor] }
    }

    /// Adds a member. Its ID must be higher than all earlier IDs.
    pub(crate) fn add(&mut self, member: DirectoryMember) {
        assert!(
            member.id > self.id_max,
            "ID {} has already been assigned: the highest assigned ID is {}",
            member.id,
            self.id_max
        );
        self.id_max = member.id;
        self.members.push(member);
    }

    /// Removes all members that are not in `membership`. Their IDs are not reused.
    pub(crate) fn keep_members_of(&mut self, membership: &Membership) {
        self.members.retain(|member| membership.contains(NodeId(member.id)));
    }

    /// Removes a member. Its ID is not reused.
    pub(crate) fn remove(&mut self, id: NodeId) {
        self.members.retain(|member| member.id != id.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(ids: &[u64]) -> MemberDirectory {
        let mut directory = MemberDirectory::default();
        for id in ids {
            directory.add(DirectoryMember { id: *id, name: format!("n{id}"), ..DirectoryMember::default() });
        }
        directory
    }

    #[test]
    fn directory_travels_with_the_membership_and_the_founding_one_stands_in() {
        let (founding, changed) = (directory(&[1, 2]), directory(&[1, 2, 5]));
        let members = Membership::new([1, 2].map(NodeId));
        assert_eq!(MemberDirectory::of(&members, &founding), founding);
        let members = members.with_context(changed.to_context());
        assert_eq!(MemberDirectory::of(&members, &founding), changed);
        let members = members.with_context(Bytes::from_static(b"\xff"));
        assert_eq!(MemberDirectory::of(&members, &founding), founding);
    }

    #[test]
    fn a_number_stays_taken_and_tells_the_removed_from_the_coming() {
        let mut directory = directory(&[1, 2, 5]);
        directory.remove(NodeId(5));
        assert_eq!((directory.id_max, directory.members.len()), (5, 2));
        let members = Membership::new([1, 2].map(NodeId));
        let removed: Vec<u64> = (1..8).filter(|id| directory.is_removed(NodeId(*id), &members)).collect();
        assert_eq!(removed, [3, 4, 5]);
        assert!(!directory.is_removed(NodeId(5), &Membership::default()), "who knows nobody is not removed");
    }
}
