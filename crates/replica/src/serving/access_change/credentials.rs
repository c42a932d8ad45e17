//! Finds the credentials that a new user would inherit from a deleted user with the same name
//! (`docs/decisions/0024-revocation.md`).

use crate::consensus::driver::{WriteOutcome, WriteRefusal};
use pki::invitation::{self, InvitationRow};
use pki::revocation::OF_DELETED_USER;
use pki::token::{self, TokenRow};
use storage::payload::EndedCredentials;
use storage::state::{Access, Engine, Outcome, ReadError, StateReader};

/// The certificates and tokens of one user.
pub(super) struct Credentials {
    /// The subject and the time of the revocation of the certificates.
    revocation: Option<(String, u64)>,
    token_keys: Vec<Vec<u8>>,
}

impl Credentials {
    /// Lists the bearer tokens and login tokens for `user`, and the invitations that act with its
    /// permissions. Its certificates are revoked if `revoked_at` is set.
    pub(super) fn of<E: Engine>(
        user: &str,
        revoked_at: Option<u64>,
        reader: &StateReader<E>,
    ) -> Result<Credentials, ReadError> {
        let mut token_keys = keys_where(reader, invitation::RECORDS, |value| {
            serde_json::from_slice::<InvitationRow>(value).is_ok_and(|row| {
                (row.user == user && row.certificate.is_none()) || (row.member.is_none() && row.token.name == user)
            })
        })?;
        token_keys.extend(keys_where(reader, token::RECORDS, |value| {
            serde_json::from_slice::<TokenRow>(value).is_ok_and(|row| row.name == user)
        })?);
        Ok(Credentials { revocation: revoked_at.map(|time| (format!("{OF_DELETED_USER}{user}"), time)), token_keys })
    }

    pub(super) fn ended(&self) -> EndedCredentials<'_> {
        EndedCredentials {
            revocation: self.revocation.as_ref().map(|(subject, time)| (subject.as_bytes(), *time)),
            token_keys: self.token_keys.iter().map(|key| &key[..]).collect(),
        }
    }

    /// Logs a deletion whose revocation the state had no capacity for.
    pub(super) fn warn_unless_revoked<E: Engine>(
        &self,
        result: &Result<WriteOutcome, WriteRefusal>,
        reader: &StateReader<E>,
    ) {
        if let (Ok(WriteOutcome { outcome: Outcome::AccessChanged { .. }, .. }), Some((subject, _))) =
            (result, &self.revocation)
            && !reader.access().revocations().contains_key(subject.as_bytes())
        {
            tracing::warn!(
                subject,
                "the certificates of a deleted user are not revoked, because there are too many revocations; do not use its name again"
            );
        }
    }
}

/// Returns the keys of the records with this prefix whose values match.
fn keys_where<E: Engine>(
    reader: &StateReader<E>,
    prefix: &'static str,
    matches: impl Fn(&[u8]) -> bool,
) -> Result<Vec<Vec<u8>>, ReadError> {
    let matching = reader.records(prefix)?.into_iter().filter(|(_, value)| matches(value));
    Ok(matching.map(|(name, _)| Access::key_of_record(&name)).collect())
}
