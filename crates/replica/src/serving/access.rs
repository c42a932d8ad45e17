//! The sender of a request, and its permissions.
//!
//! An API front end learns the name of its client from a certificate, a token or a password, and passes both the
//! name and that credential to the [service](crate::serving::service). A write carries them into the log, where the
//! state machine checks them. A read is checked here, against the same state from which it is served. So it makes no
//! difference whether the node that has accepted a request already knew of a revocation.

use crate::cluster::migration::is_barred;
use crate::serving::requests::{Refused, error};
use protocol::proto::client::{Error, ErrorCode, ErrorReason};
use std::sync::Arc;
use storage::payload::{EncodedCommand, EncodedCredential};
use storage::state::{Access, Denied, Engine, Revoked, StateReader};

/// The permissions of a request's sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permissions {
    pub(crate) sender: Sender,
    pub(crate) credential: EncodedCredential,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Sender {
    User(Arc<str>),
    /// A migration may bar this name once access control is enabled.
    CommonName(Arc<str>),
    /// A client that needs no name while access control is disabled.
    Unnamed,
    Node,
}

impl Permissions {
    /// The permissions of this node itself, for internal requests.
    #[must_use]
    pub fn of_node() -> Permissions {
        Permissions { sender: Sender::Node, credential: EncodedCredential::default() }
    }

    /// The permissions with which this node continues the work of a user, such as an invitation.
    #[must_use]
    pub fn of_user(name: &str) -> Permissions {
        Permissions { sender: Sender::User(name.into()), credential: EncodedCredential::default() }
    }

    /// The name of the sender.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        match &self.sender {
            Sender::User(name) | Sender::CommonName(name) => Some(name),
            Sender::Unnamed | Sender::Node => None,
        }
    }

    /// The name that a write may carry to a later state. Only a state with access control can tell whether a common
    /// name is barred, so a request without that check has to be sent again if access control is enabled meanwhile.
    #[must_use]
    pub fn verified_user<E: Engine>(&self, reader: &StateReader<E>) -> Option<&str> {
        let is_doubtful =
            matches!(&self.sender, Sender::CommonName(it) if !reader.is_guarded() || is_barred(reader, it));
        self.user().filter(|_| !is_doubtful)
    }

    /// The credential with which the sender was identified.
    #[must_use]
    pub fn credential(&self) -> &EncodedCredential {
        &self.credential
    }

    /// Whether the sender is a client without a name.
    #[must_use]
    pub fn is_unnamed(&self) -> bool {
        self.sender == Sender::Unnamed
    }

    /// Returns the command as it is stored in the log: with its user and its credential.
    ///
    /// # Errors
    /// When the sender has no name although access control is enabled. Its command could be mistaken for a command of
    /// the leader itself.
    pub(crate) fn sign<E: Engine>(
        &self,
        reader: &StateReader<E>,
        command: EncodedCommand,
    ) -> Result<EncodedCommand, Refused> {
        let user = self.verified_user(reader);
        if user.is_none() && self.sender != Sender::Node && reader.is_guarded() {
            return Err(unnamed());
        }
        Ok(reader.access().sign(command, user, &self.credential))
    }

    /// Checks that a state has not revoked the sender's credential.
    ///
    /// # Errors
    /// When it has.
    pub fn check_credential(&self, access: &Access) -> Result<(), Refused> {
        access.accepts(self.user(), &self.credential.parts()).map_err(|it| revoked(&it))
    }

    /// Checks the sender against the revocations, the users and the roles of a state.
    ///
    /// # Errors
    /// When the sender was revoked, lacks the permission, or is unknown although access control is enabled.
    pub fn check<E: Engine>(
        &self,
        reader: &StateReader<E>,
        may: impl FnOnce(&Access, &str) -> Result<(), Denied>,
    ) -> Result<(), Refused> {
        let access = reader.access();
        self.check_credential(&access)?;
        if !access.is_on() || self.sender == Sender::Node {
            return Ok(());
        }
        may(&access, self.verified_user(reader).ok_or_else(unnamed)?).map_err(|denied| refused(&denied))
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

/// Returns the error for a credential that is no longer accepted.
pub(crate) fn revoked(revoked: &Revoked) -> Refused {
    let reason = match revoked {
        Revoked::Certificate { .. } | Revoked::DeletedUser { .. } => ErrorReason::Revoked,
        Revoked::Token => ErrorReason::InvalidToken,
        Revoked::Login => ErrorReason::InvalidLogin,
    };
    Box::new(Error::new(ErrorCode::Permission, revoked.to_string()).because(reason))
}

/// Returns the error for a request that must be identified again.
pub(crate) fn unnamed() -> Refused {
    let message = "the rules for access have changed just after this request arrived; retry the request";
    error(ErrorCode::Unavailable, message)
}
