//! The sender of a request, and its permissions.
//!
//! An API front end learns the name of its client from a certificate, a token or a password. The
//! front end passes the name to the [service](crate::serving::service), which keeps the name for as long as
//! the request needs it. A write carries the name into the log, and the state machine checks the
//! permissions of that name. The permissions for a read are checked here, against the same state
//! from which the read is served.
//!
//! While access control is disabled, names are not kept, which saves a copy for each request. A
//! request that arrived before access control was enabled, and is executed afterwards, therefore
//! has no name. Such a request is rejected as unavailable, which tells the client that the request
//! had no effect. The client then retries.

use crate::cluster::migration::is_barred;
use crate::serving::requests::{Refused, error};
use protocol::proto::client::ErrorCode;
use std::sync::Arc;
use storage::payload::EncodedCommand;
use storage::state::{Access, Denied, Engine, StateReader};

/// The sender of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requester<'a> {
    /// The user with this name.
    User(&'a str),
    /// No user is named. The member that forwarded the request does not know yet that access
    /// control is enabled.
    Unnamed,
    /// This node itself, for internal requests.
    Node,
}

/// The permissions of a request's sender.
#[derive(Debug, Clone)]
pub struct Permissions(Sender);

#[derive(Debug, Clone)]
enum Sender {
    User(Arc<str>),
    /// Access control was off when the request arrived, so the name was not kept.
    Unchecked,
    /// Access control was off when the request arrived, but the name was kept.
    Early(Arc<str>),
    Unnamed,
    Node,
}

impl Permissions {
    /// Returns the permissions of this requester.
    #[must_use]
    pub fn of(requester: Requester<'_>) -> Permissions {
        Permissions(match requester {
            Requester::User(name) => Sender::User(name.into()),
            Requester::Unnamed => Sender::Unnamed,
            Requester::Node => Sender::Node,
        })
    }

    /// Returns the permissions of this requester, without its name if access control is disabled.
    pub(crate) fn with_access_control(requester: Requester<'_>, is_guarded: bool) -> Permissions {
        match requester {
            Requester::User(_) | Requester::Unnamed if !is_guarded => Permissions(Sender::Unchecked),
            Requester::User(_) | Requester::Unnamed | Requester::Node => Permissions::of(requester),
        }
    }

    /// Returns the permissions for a watch, which continues if access control is enabled later.
    #[must_use]
    pub fn lasting(requester: Requester<'_>, is_guarded: bool) -> Permissions {
        match requester {
            Requester::User(name) if !is_guarded => Permissions(Sender::Early(name.into())),
            Requester::User(_) | Requester::Unnamed | Requester::Node => Permissions::of(requester),
        }
    }

    /// Rejects a write that names no user although access control is enabled. Its command would be
    /// mistaken for a command of the leader itself.
    pub(crate) fn check_named(&self) -> Result<(), Refused> {
        match self.0 {
            Sender::Unnamed => Err(unnamed()),
            Sender::User(_) | Sender::Early(_) | Sender::Unchecked | Sender::Node => Ok(()),
        }
    }

    /// The user's name.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        match &self.0 {
            Sender::User(name) | Sender::Early(name) => Some(name),
            Sender::Unchecked | Sender::Unnamed | Sender::Node => None,
        }
    }

    /// Returns the command as it is stored in the log: with its user, if there is one.
    pub(crate) fn sign(&self, command: EncodedCommand) -> EncodedCommand {
        match self.user() {
            Some(user) => command.as_user(user),
            None => command,
        }
    }

    /// Checks the sender against the users and roles of a state.
    ///
    /// # Errors
    /// When the sender lacks the permission, or is unknown although access control is enabled.
    pub fn check<E: Engine>(
        &self,
        reader: &StateReader<E>,
        may: impl FnOnce(&Access, &str) -> Result<(), Denied>,
    ) -> Result<(), Refused> {
        if !reader.is_guarded() {
            return Ok(());
        }
        match &self.0 {
            // The client must be identified again, because its certificate may no longer name this user.
            Sender::Early(name) if is_barred(reader, name) => Err(unnamed()),
            Sender::User(name) | Sender::Early(name) => may(&reader.access(), name).map_err(|denied| refused(&denied)),
            Sender::Unchecked | Sender::Unnamed => Err(unnamed()),
            Sender::Node => Ok(()),
        }
    }

    /// Performs a read if the sender has the permission.
    ///
    /// The second check covers changes during the read: data that was written after a permission
    /// was revoked must not be returned.
    ///
    /// # Errors
    /// The errors of [`check`](Permissions::check) and of the read.
    pub fn read<E: Engine, T, F: From<Refused>>(
        &self,
        reader: &StateReader<E>,
        may: impl Fn(&Access, &str) -> Result<(), Denied>,
        read: impl FnOnce() -> Result<T, F>,
    ) -> Result<T, F> {
        self.check(reader, &may)?;
        let found = read();
        self.check(reader, &may)?;
        found
    }
}

/// Returns the error for a user who lacks a permission.
#[must_use]
pub fn refused(denied: &Denied) -> Refused {
    error(ErrorCode::Permission, denied.to_string())
}

/// Returns the error for a request that names no user.
pub(crate) fn unnamed() -> Refused {
    let message =
        "access control was enabled just after this request arrived, and the request names no user; retry the request";
    error(ErrorCode::Unavailable, message)
}
