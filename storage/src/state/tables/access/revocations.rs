//! Decides whether a credential has been revoked (`docs/decisions/0024-revocation.md`).
//!
//! A token is revoked once its record is gone, and a login once its password has changed. The other revocations are
//! rows `revoked/SUBJECT` of `meta`, whose value is a time in seconds since 1970 (8):
//!
//! | subject | revoked credentials |
//! |---|---|
//! | `key/ID` | all certificates for this key |
//! | `user/NAME` | the certificates for this name that were issued until that time |
//! | `deleted/NAME` | the same, but only the cluster's own, and only while access control is enabled |
//! | `record/NAME` | a token or an invitation that a restore to an earlier time would bring back |

use super::Access;
use super::records::{INVITATIONS, ROWS, TOKENS};
use crate::payload::{AccessChange, AccessRow, Certificate, Credential, User, password_id};
use crate::state::outcome::Outcome;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use thiserror::Error;

pub(super) const REVOKED: &[u8] = b"revoked/";

/// The reason why a credential is no longer accepted. Clients of version 0.3.0 recognize a revoked certificate by
/// the end of the message.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Revoked {
    #[error("the certificate {id:016x} of user `{user}` was revoked; ask an administrator for a new certificate")]
    Certificate { id: u64, user: String },
    #[error(
        "the certificate {id:016x} of user `{user}` is no longer valid, because its user was deleted; ask an \
         administrator for a new certificate"
    )]
    DeletedUser { id: u64, user: String },
    #[error(
        "this token has expired, was revoked, or belongs to another cluster; create a new token with `raftkv-cli token \
         create`"
    )]
    Token,
    #[error("the login has expired or is invalid")]
    Login,
}

/// Everything that tells which credentials a state accepts.
#[derive(Debug, Clone)]
pub struct KnownCredentials {
    pub(crate) access: Arc<Access>,
    /// The records, wherever the format of the state keeps them.
    pub(crate) records: BTreeMap<String, Bytes>,
}

impl Access {
    /// The time of each revocation, by subject.
    #[must_use]
    pub fn revocations(&self) -> &Arc<BTreeMap<Vec<u8>, u64>> {
        &self.revocations
    }

    /// Checks the credential with which `user` has been identified.
    ///
    /// # Errors
    /// When any part of the credential has been revoked.
    pub fn accepts(&self, user: Option<&str>, credential: &Credential<'_>) -> Result<(), Revoked> {
        if let Some(certificate) = credential.certificate.filter(|_| !self.revocations.is_empty()) {
            self.accepts_certificate(certificate)?;
        }
        // In format 8, only the node that has read the token's key can tell.
        if self.has_records && credential.token.is_some_and(|id| self.record(&format!("{TOKENS}{id:012x}")).is_none()) {
            return Err(Revoked::Token);
        }
        let password = || self.user(user?)?.password.as_deref().map(password_id);
        if self.is_on && credential.password.is_some_and(|id| password() != Some(id)) {
            return Err(Revoked::Login);
        }
        Ok(())
    }

    /// Checks the sender that a command names.
    ///
    /// # Errors
    /// Fails with the outcome of the command.
    pub fn accepts_command(&self, user: Option<&str>, credential: Option<Credential<'_>>) -> Result<(), Outcome> {
        match credential {
            Some(credential) => self.accepts(user, &credential).map_err(Outcome::Revoked),
            // Its node had not applied the raise to format 9, so it may not have known a later revocation either.
            None if user.is_some() && self.has_records => Err(Outcome::UserMissing),
            None => Ok(()),
        }
    }

    fn accepts_certificate(&self, Certificate { id, issued, is_own, user }: Certificate<'_>) -> Result<(), Revoked> {
        let time_of = |subject: String| self.revocations.get(subject.as_bytes());
        let covers = |prefix: &str| time_of([prefix, user].concat()).is_some_and(|time| issued <= *time);
        if time_of(format!("key/{id:016x}")).is_some() || covers("user/") {
            Err(Revoked::Certificate { id, user: user.to_owned() })
        } else if self.is_on && is_own && covers("deleted/") {
            Err(Revoked::DeletedUser { id, user: user.to_owned() })
        } else {
            Ok(())
        }
    }

    /// Whether a restore has revoked this record.
    pub(crate) fn hides(&self, name: &str) -> bool {
        !self.revocations.is_empty() && self.revocations.contains_key(&[ROWS, name.as_bytes()].concat())
    }

    /// Records a revocation, and calls `write` with its row. A subject keeps its latest time.
    pub(crate) fn revoke(&mut self, subject: &[u8], time: u64, write: impl FnOnce(&[u8], &[u8])) {
        let latest = Arc::make_mut(&mut self.revocations).entry(subject.to_vec()).or_default();
        *latest = time.max(*latest);
        write(&[REVOKED, subject].concat(), &latest.to_be_bytes());
    }
}

impl KnownCredentials {
    /// Calls `write` with the rows that make this state refuse every credential that a `later` state of the same
    /// history refuses. Users and their roles stay, because a restore may be meant to undo their deletion. Returns the
    /// number of revocations and changed passwords.
    pub(crate) fn keep_revocations(&self, later: &KnownCredentials, mut write: impl FnMut(&[u8], &[u8])) -> usize {
        let own = &self.access;
        let is_later = |(subject, time): &(&Vec<u8>, &u64)| own.revocations.get(*subject) < Some(time);
        let of_certificates = later.access.revocations.iter().filter(is_later).map(|(it, time)| (it.clone(), *time));
        // An invitation changes when it is used.
        let has_ended = |(name, value): &(&String, &Bytes)| {
            (name.starts_with(TOKENS) || name.starts_with(INVITATIONS)) && later.records.get(*name) != Some(value)
        };
        let of_records = self.records.iter().filter(has_ended).map(|(name, _)| ([ROWS, name.as_bytes()].concat(), 0));
        let revocations: Vec<_> = of_certificates.chain(of_records).collect();
        let with_later_password = |(name, user): (&str, &User)| {
            let password = later.access.user(name).and_then(|later| later.password.clone());
            (user.password.is_some() && user.password != password)
                .then(|| AccessRow::User(name.to_owned(), Some(User { password, ..user.clone() })))
        };
        let rows: Vec<_> = own.users().filter_map(with_later_password).collect();
        let count = revocations.len() + rows.len();

        let mut access = Access::clone(own);
        revocations.iter().for_each(|(subject, time)| access.revoke(subject, *time, &mut write));
        if !rows.is_empty() {
            let change = AccessChange { seen: own.revision, is_on: own.is_on, rows };
            access.change(&change, |key, row| write(key, row.expect("no user is removed")));
        }
        count
    }
}
