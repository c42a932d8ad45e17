//! The names of the notes that a migration keeps in the replicated state.

/// Describes the etcd cluster. The value is a [`Source`](crate::proto::control::Source).
pub const SOURCE: &str = "source";
/// Exists if a login with a password also needs a client certificate, as it did in etcd.
pub const LOGIN_NEEDS_CERTIFICATE: &str = "login-needs-certificate";
/// The prefix for each user as whom a certificate cannot act through its common name.
pub const BARRED: &str = "barred/";
/// The prefix for each user who was copied from etcd.
pub const COPIED: &str = "copied/";
/// The prefix for each user whose password etcd has accepted. The value is the ID of that password.
pub const VERIFIED: &str = "verified/";
/// The prefix for each user whose password, or lack of one, was taken from a snapshot of etcd. The value
/// is the ID of that password or zero, followed by etcd's auth revision in that snapshot.
pub const HASHED: &str = "hashed/";
/// The value of a note that only needs to exist.
pub const SET: &[u8] = b"1";
