//! The keys in which a cluster keeps its tokens, its invitations and its pending membership changes.
//!
//! Moving data never moves these keys. An old copy would bring back a revoked credential, and whoever can
//! write to the source of a copy could create a token for any user. Every command that exports, imports,
//! migrates or rolls back keys therefore asks [`is_own_key`].

/// The prefix of the cluster's own keys.
pub const OWN_PREFIX: &[u8] = b".raftkv/";

/// Returns whether the cluster reserves a key for itself.
#[must_use]
pub fn is_own_key(key: &[u8]) -> bool {
    key.starts_with(OWN_PREFIX)
}
