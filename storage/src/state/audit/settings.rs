//! The audit settings: whether auditing is on, and the members' public keys. The settings are
//! stored in the membership's context.
//!
//! The context is a protobuf message. The member directory uses fields 1 and 2, and the audit
//! settings use field 3. Each decoder skips the fields of the other.

use bytes::Bytes;
use proof::MemberKey;
use prost::Message;
use raft::{Membership, NodeId};

/// The cluster-wide audit settings, which are stored in the membership's context.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AuditSettings {
    /// The time between checkpoints while there are writes. Missing while auditing is off.
    #[prost(uint64, optional, tag = "1")]
    pub interval_ms: Option<u64>,
    /// The salt for the leaves. It is stored only on the members and in their backups.
    #[prost(bytes = "bytes", tag = "2")]
    pub secret: Bytes,
    /// The public keys that members have registered.
    #[prost(message, repeated, tag = "3")]
    pub keys: Vec<MemberKey>,
}

#[derive(Message)]
struct Context {
    #[prost(message, optional, tag = "3")]
    audit: Option<AuditSettings>,
}

impl AuditSettings {
    /// The settings in a membership; `None` if auditing was never on.
    #[must_use]
    pub fn of(membership: &Membership) -> Option<AuditSettings> {
        Context::decode(membership.context().clone()).ok()?.audit
    }

    /// The context with this member directory and these settings.
    #[must_use]
    pub fn context(directory: &[u8], settings: Option<AuditSettings>) -> Bytes {
        [directory, &Context { audit: settings }.encode_to_vec()].concat().into()
    }

    /// Whether auditing is on.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.interval_ms.is_some()
    }

    /// A member's public key.
    #[must_use]
    pub fn key_of(&self, node: NodeId) -> Option<&Bytes> {
        self.keys.iter().find(|member| member.node == node.0).map(|member| &member.key)
    }

    /// Adds keys, replacing any earlier keys of the same members.
    pub fn set_keys(&mut self, keys: Vec<MemberKey>) {
        self.keys.retain(|old| keys.iter().all(|new| new.node != old.node));
        self.keys.extend(keys);
        self.keys.sort_by_key(|member| member.node);
    }
}
