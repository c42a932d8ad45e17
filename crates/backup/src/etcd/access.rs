//! The users and roles in a snapshot of etcd, from the buckets `auth`, `authUsers` and `authRoles`.

use super::{EtcdError, EtcdSnapshot, decode};
use std::collections::BTreeMap;

/// A cluster accepts no more users and roles than this either.
const BYTES_MAX: usize = 16 << 20;
/// Bounds the number of tiny records, each of which takes more memory than its encoding.
const RECORD_BYTES: usize = 256;

/// The access control of etcd.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct EtcdAccess {
    /// Whether etcd has checked its requests.
    pub is_enabled: bool,
    /// Increases with each change of users, roles and passwords.
    pub revision: u64,
    /// The users by name.
    pub users: BTreeMap<String, EtcdUser>,
    /// The permissions of each role.
    pub roles: BTreeMap<String, Vec<EtcdPermission>>,
}

/// A user of etcd.
#[derive(Debug)]
#[non_exhaustive]
pub struct EtcdUser {
    /// `None` if the user cannot log in with a password. etcd stores any text that a client presents as
    /// a hash, so this need not be a bcrypt hash.
    pub password_hash: Option<String>,
    /// The names of the user's roles.
    pub roles: Vec<String>,
}

/// A permission as etcd has stored it, which may allow nothing.
#[derive(prost::Message)]
pub struct EtcdPermission {
    /// A value of `authpb.Permission.Type`.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    /// The first key.
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
    /// The end of the range, in etcd's notation.
    #[prost(bytes = "vec", tag = "3")]
    pub range_end: Vec<u8>,
}

impl EtcdSnapshot {
    /// Reads the users, the roles and the password hashes.
    ///
    /// # Errors
    /// When the file cannot be read, or its users and roles are invalid or too large.
    pub fn access(&self) -> Result<EtcdAccess, EtcdError> {
        let mut access = EtcdAccess::default();
        self.visit("auth", |key, value| {
            match (key, value) {
                (b"authEnabled", [flag @ (0 | 1)]) => access.is_enabled = *flag == 1,
                (b"authEnabled", _) => return Err(EtcdError::Damaged("the state of access control is invalid")),
                (b"authRevision", _) => access.revision = super::leading_number(value)?,
                _ => {}
            }
            Ok(())
        })?;
        let mut bytes = 0;
        let mut count = |record: &[u8]| {
            bytes += RECORD_BYTES + record.len();
            if bytes > BYTES_MAX { Err(EtcdError::TooManyUsers) } else { Ok(()) }
        };
        self.visit("authUsers", |_, record| {
            count(record)?;
            let User { name, password, roles, options } = decode(record)?;
            let has_password = !password.is_empty() && !options.is_some_and(|options| options.no_password);
            let password_hash = has_password.then(|| String::from_utf8_lossy(&password).into_owned());
            access.users.insert(name, EtcdUser { password_hash, roles });
            Ok(())
        })?;
        self.visit("authRoles", |_, record| {
            count(record)?;
            let Role { name, permissions } = decode(record)?;
            access.roles.insert(name, permissions);
            Ok(())
        })?;
        Ok(access)
    }
}

#[derive(prost::Message)]
struct User {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", tag = "2")]
    password: Vec<u8>,
    #[prost(string, repeated, tag = "3")]
    roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    options: Option<UserOptions>,
}

#[derive(prost::Message)]
struct UserOptions {
    #[prost(bool, tag = "1")]
    no_password: bool,
}

#[derive(prost::Message)]
struct Role {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    permissions: Vec<EtcdPermission>,
}
