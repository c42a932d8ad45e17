//! The rows that the store keeps for invitations. An invitation is a single-use token that its
//! holder exchanges for a certificate (`docs/decisions/0014-certificates.md`).
//!
//! Like a [bearer token](crate::token), each invitation has a row with a lease and the hash of its
//! secret. Invitations and bearer tokens are stored under different key prefixes, so neither kind
//! of token can be used as the other.

use crate::token::TokenRow;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The prefix of the keys.
pub const KEYS: &str = ".raftkv/invitations/";
/// The error message for a join between the two steps of a CA rotation, when the node's
/// certificates would come from the new CA.
pub const NO_JOIN_DURING_ROTATION: &str = "no node can join by token while the CA is being replaced; first run \
    `raftkv-cli cert rotate-ca --ca DIR --finish`, or add the member with --ca-dir";

/// The key under which the store keeps an invitation.
#[must_use]
pub fn key_of(id: &str) -> Bytes {
    format!("{KEYS}{id}").into()
}

/// An invitation as the store keeps it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvitationRow {
    /// The token, whose name is the name of the new member or user.
    #[serde(flatten)]
    pub token: TokenRow,
    /// The cluster that the invitation is valid in. A restore or an import may copy the row into
    /// another cluster, where it must not work.
    pub cluster: String,
    /// The user who created the invitation. The cluster acts with that user's permissions.
    pub user: String,
    /// The member to add, or `None` for a login.
    pub member: Option<InvitedMember>,
    /// The hash of the public keys that it was used with.
    pub used_by: Option<String>,
}

/// The member that an invitation adds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct InvitedMember {
    /// The member's client and peer addresses, or `None` if the member supplies them when it joins.
    pub addresses: Option<(String, String)>,
    /// Whether the leader promotes it when it has caught up.
    pub promote: bool,
    /// The member's ID, once it has been added.
    pub id: Option<u64>,
}
