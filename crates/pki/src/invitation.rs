//! The rows that the store keeps for invitations. An invitation is a single-use token that its
//! holder exchanges for a certificate (`docs/decisions/0014-certificates.md`).
//!
//! Like a [bearer token](crate::token), each invitation has a record with the hash of its
//! secret. The names of the records of invitations and bearer tokens have different prefixes, so neither kind
//! of token can be used as the other.

use crate::token::TokenRow;
use serde::{Deserialize, Serialize};

/// The prefix of the names of the records.
pub const RECORDS: &str = "invitations/";
/// The error message for a join between the two steps of a CA rotation, when the node's
/// certificates would come from the new CA.
pub const NO_JOIN_DURING_ROTATION: &str = "no node can join by token while the CA is being replaced; first run \
    `raftkv-cli cert rotate-ca --ca DIR --finish`, or add the member with --ca-dir";

/// The name of the record of an invitation.
#[must_use]
pub fn record_of(id: &str) -> String {
    format!("{RECORDS}{id}")
}

/// An invitation as the store keeps it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvitationRow {
    /// The token, whose name is the name of the new member or user.
    #[serde(flatten)]
    pub token: TokenRow,
    /// The cluster that the invitation is valid in. A restore may copy the row into
    /// another cluster, where it must not work.
    pub cluster: String,
    /// The user who created the invitation. The cluster acts with that user's permissions.
    pub user: String,
    /// The member to add, or `None` for a login.
    pub member: Option<InvitedMember>,
    /// The hash of the public keys that it was used with.
    pub used_by: Option<String>,
    /// The lifetime of the certificate of a login, if it is not the usual one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifetime_seconds: Option<u64>,
    /// The certificate that a login has issued. The record is then kept until the certificate expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<LoginCertificate>,
}

/// The certificate of a login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginCertificate {
    /// The ID by which it can be revoked.
    pub id: String,
    /// When it was first issued, in Unix seconds.
    pub issued: u64,
    /// When it expires, in Unix seconds.
    pub expires: u64,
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
