//! The limits on users and roles, which nodes enforce and the preflight check of a migration applies.

/// The longest name of a user or role, in bytes.
pub const NAME_BYTES_MAX: usize = 256;
/// The most bytes of all users and roles. They are in memory, and copied at each change.
pub const BYTES_MAX: usize = 16 << 20;
/// The size that is counted for a user or role in addition to its names and keys.
pub const ROW_BYTES: usize = 1 << 10;
/// The most roles of one user.
pub const USER_ROLES_MAX: usize = 64;
/// The most permissions of one role.
pub const ROLE_PERMISSIONS_MAX: usize = 1_000;
