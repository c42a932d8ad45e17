//! Users and roles.
//!
//! While access control is enabled, a client acts as the user that its certificate names, with the
//! permissions of that user's roles. The role `root` allows everything.
//!
//! [`Client::change_access`] makes one change at a time. [`Client::access_status`],
//! [`Client::users`] and [`Client::roles`] return the current settings.

use crate::client::{Client, unexpected_response};
use crate::error::Error;
use crate::routing::directory::Address;
use crate::routing::policy::Purpose;
use protocol::kv::Range;
use protocol::proto::client as wire;
use protocol::{Request, Response};
use wire::AccessRefusal;
use wire::access_change_request::Change;
use wire::access_show_request::What;

/// A change of users, roles, or of access control as a whole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessChange {
    /// Adds a user with these roles.
    AddUser {
        /// The user name, as it appears in the user's certificates and tokens.
        name: String,
        /// The roles, which must exist.
        roles: Vec<String>,
    },
    /// Deletes a user.
    DeleteUser(String),
    /// Sets the password with which clients of etcd's protocol log in, or removes it.
    SetPassword {
        /// The user.
        user: String,
        /// The password, or `None` to remove it.
        password: Option<String>,
    },
    /// Grants a role to a user.
    GrantRole {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Revokes a role from a user.
    RevokeRole {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Adds a role, which allows nothing yet.
    AddRole(String),
    /// Deletes a role, and revokes it from all users.
    DeleteRole(String),
    /// Grants a permission to a role, replacing any permission for the same range.
    GrantPermission {
        /// The role.
        role: String,
        /// The keys and the rights.
        permission: Permission,
    },
    /// Revokes a permission from a role.
    RevokePermission {
        /// The role.
        role: String,
        /// Exactly the range of the permission.
        range: Range,
    },
    /// Switches access control on. This client must then have the role `root`.
    Enable {
        /// If no user has the role `root` yet, give it to this client in the same change.
        become_root: bool,
    },
    /// Switches access control off: every client may do everything.
    Disable,
}

/// A role's rights in a range of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permission {
    /// The keys.
    pub range: Range,
    /// Whether the keys may be read.
    pub read: bool,
    /// Whether the keys may be written and deleted.
    pub write: bool,
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// The name.
    pub name: String,
    /// The roles, in order.
    pub roles: Vec<String>,
    /// Whether the user can log in with a password.
    pub has_password: bool,
}

/// A role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Role {
    /// The name.
    pub name: String,
    /// Its permissions, by range.
    pub permissions: Vec<Permission>,
}

/// Whether access control is enabled, and which user this client is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessStatus {
    /// Whether access control is enabled.
    pub enabled: bool,
    /// The access revision, which increases with each change to users and roles.
    pub revision: u64,
    /// The name of this client as a user.
    pub own_name: String,
}

/// Why a request to change or read users and roles failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// There is no such user, role or permission, or the user does not have the role.
    #[error("{cause}")]
    Unknown {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
    },
    /// The user or role already exists.
    #[error("{cause}")]
    Exists {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
    },
    /// The change would leave this client, or every client, unable to manage users and roles.
    #[error("{cause}")]
    NoRoot {
        /// The node that responded.
        endpoint: String,
        /// The cause.
        cause: String,
    },
    /// The request failed.
    #[error(transparent)]
    Request(#[from] Error),
}

impl AccessError {
    fn of(refusal: AccessRefusal, endpoint: String, cause: String) -> Option<AccessError> {
        Some(match refusal {
            AccessRefusal::None => return None,
            AccessRefusal::UserUnknown
            | AccessRefusal::RoleUnknown
            | AccessRefusal::RoleNotGranted
            | AccessRefusal::PermissionNotGranted => AccessError::Unknown { endpoint, cause },
            AccessRefusal::UserExists | AccessRefusal::RoleExists => AccessError::Exists { endpoint, cause },
            AccessRefusal::NoRoot => AccessError::NoRoot { endpoint, cause },
        })
    }
}

impl Permission {
    fn into_wire(self) -> wire::Permission {
        wire::Permission { range: Some(self.range.into_wire()), read: self.read, write: self.write }
    }
}

impl AccessChange {
    fn into_wire(self) -> Change {
        match self {
            AccessChange::AddUser { name, roles } => Change::AddUser(wire::NewUser { name, password: None, roles }),
            AccessChange::DeleteUser(name) => Change::DeleteUser(name),
            AccessChange::SetPassword { user, password } => Change::SetPassword(wire::Password { user, password }),
            AccessChange::GrantRole { user, role } => Change::GrantRole(wire::UserRole { user, role }),
            AccessChange::RevokeRole { user, role } => Change::RevokeRole(wire::UserRole { user, role }),
            AccessChange::AddRole(name) => Change::AddRole(name),
            AccessChange::DeleteRole(name) => Change::DeleteRole(name),
            AccessChange::GrantPermission { role, permission } => {
                Change::GrantPermission(wire::RolePermission { role, permission: Some(permission.into_wire()) })
            }
            AccessChange::RevokePermission { role, range } => {
                let permission = Permission { range, read: false, write: false };
                Change::RevokePermission(wire::RolePermission { role, permission: Some(permission.into_wire()) })
            }
            AccessChange::Enable { become_root } => {
                Change::Enable(wire::AccessEnable { become_root, by_password: false })
            }
            AccessChange::Disable => Change::Disable(true),
        }
    }
}

impl From<wire::User> for User {
    fn from(wire::User { name, roles, has_password }: wire::User) -> User {
        User { name, roles, has_password }
    }
}

impl From<wire::Role> for Role {
    fn from(role: wire::Role) -> Role {
        let permissions = role.permissions.into_iter().map(|wire::Permission { range, read, write }| {
            let wire::KeyRange { start, end } = range.unwrap_or_default();
            Permission { range: Range { start, end }, read, write }
        });
        Role { name: role.name, permissions: permissions.collect() }
    }
}

impl Client {
    /// Changes users or roles. Returns the *access revision*, which increases with each change.
    ///
    /// ```no_run
    /// # use raftkv_client::{AccessError, Client};
    /// # async fn example(client: Client) -> Result<(), AccessError> {
    /// use raftkv_client::{AccessChange, Permission, Range};
    /// let role = || "web".to_owned();
    /// client.change_access(AccessChange::AddRole(role())).await?;
    /// let permission = Permission { range: Range::prefix("web/"), read: true, write: false };
    /// client.change_access(AccessChange::GrantPermission { role: role(), permission }).await?;
    /// let user = AccessChange::AddUser { name: "frontend".into(), roles: vec![role()] };
    /// client.change_access(user).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`AccessError`]. After [`Error::OutcomeUnknown`] the change may have been made.
    pub async fn change_access(&self, change: AccessChange) -> Result<u64, AccessError> {
        let request = wire::AccessChangeRequest { change: Some(change.into_wire()), session: None };
        let (address, response) = self.write(Request::AccessChange(request)).await?;
        let Response::AccessChange(reply) = response else {
            return Err(unexpected_response(Purpose::Write, &address).into());
        };
        match AccessError::of(reply.refusal(), address.to_string(), reply.message) {
            Some(refused) => Err(refused),
            None => Ok(reply.access_revision),
        }
    }

    /// Returns whether access control is enabled, and which user this client is. This requires no
    /// permission.
    ///
    /// # Errors
    /// Fails if no node responds in time.
    pub async fn access_status(&self) -> Result<AccessStatus, Error> {
        let (_, reply) = self.ask_access(None).await?;
        let wire::AccessShowReply { enabled, access_revision, own_name, .. } = reply;
        Ok(AccessStatus { enabled, revision: access_revision, own_name })
    }

    /// Returns all users, ordered by name.
    ///
    /// # Errors
    /// Fails if this client lacks the permission, or if no node responds in time.
    pub async fn users(&self) -> Result<Vec<User>, AccessError> {
        Ok(self.show_access(Some(What::Users(true))).await?.users.into_iter().map(User::from).collect())
    }

    /// Returns one user. Every user may read their own record.
    ///
    /// # Errors
    /// [`AccessError::Unknown`] if there is no such user, and the errors of [`Client::users`].
    pub async fn user(&self, name: impl Into<String>) -> Result<User, AccessError> {
        let reply = self.show_access(Some(What::User(name.into()))).await?;
        Ok(reply.users.into_iter().next().unwrap_or_default().into())
    }

    /// Returns all roles, ordered by name. `root` is included only if it was added explicitly.
    ///
    /// # Errors
    /// As [`Client::users`].
    pub async fn roles(&self) -> Result<Vec<Role>, AccessError> {
        Ok(self.show_access(Some(What::Roles(true))).await?.roles.into_iter().map(Role::from).collect())
    }

    /// Returns one role. Every user may read their own roles.
    ///
    /// # Errors
    /// [`AccessError::Unknown`] if there is no such role, and the errors of [`Client::users`].
    pub async fn role(&self, name: impl Into<String>) -> Result<Role, AccessError> {
        let reply = self.show_access(Some(What::Role(name.into()))).await?;
        Ok(reply.roles.into_iter().next().unwrap_or_default().into())
    }

    async fn show_access(&self, what: Option<What>) -> Result<wire::AccessShowReply, AccessError> {
        let (address, reply) = self.ask_access(what).await?;
        match AccessError::of(reply.refusal(), address.to_string(), reply.message.clone()) {
            Some(refused) => Err(refused),
            None => Ok(reply),
        }
    }

    async fn ask_access(&self, what: Option<What>) -> Result<(Address, wire::AccessShowReply), Error> {
        let request = Request::AccessShow(wire::AccessShowRequest { what });
        let (address, response) = self.call(Purpose::Read, request).await?;
        let Response::AccessShow(reply) = response else { return Err(unexpected_response(Purpose::Read, &address)) };
        Ok((address, reply))
    }
}
