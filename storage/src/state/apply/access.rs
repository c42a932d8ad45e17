//! Access control while commands are applied: changes to users and roles, and permission checks.
//!
//! Revoking a lease deletes its keys. A user who attaches a key to a lease, keeps the lease alive
//! or revokes it must therefore be able to write all keys of the lease. A lease can have many keys,
//! and a keep-alive arrives every few seconds, so each lease caches the last user who passed this
//! check. The cache is not replicated, so it must never change an outcome: a lease forgets its user
//! whenever anybody else attaches a key to it, with whichever command.

use super::super::engine::Engine;
use super::super::outcome::Outcome;
use super::Run;
use super::change::Stop;
use crate::payload::{AccessChange, BatchItem, Command, EndedCredentials};
use crate::state::error::StateError;
use crate::state::tables::access::{Access, Denied, OWN_KEYS, Right, named_leases};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of leases for which a user is cached.
const WRITERS_MAX: usize = 1 << 16;

/// The state machine's copy of the users and roles.
#[derive(Debug, Default)]
pub(crate) struct AccessControl {
    pub(crate) current: Arc<Access>,
    /// For a lease, a user who may write all its keys. It affects the cost of a check, not its
    /// outcome.
    writers: BTreeMap<u64, String>,
}

impl AccessControl {
    pub(crate) fn new(access: Access) -> AccessControl {
        AccessControl { current: Arc::new(access), writers: BTreeMap::new() }
    }

    /// Switches to the format in which no keys are reserved.
    pub(super) fn begin_records(&mut self) {
        Arc::make_mut(&mut self.current).has_records = true;
    }

    /// Records that a key was attached to a lease by this user, who may write that key.
    pub(super) fn key_attached(&mut self, lease: u64, user: Option<&str>) {
        if self.writers.get(&lease).is_some_and(|writer| Some(writer.as_str()) != user) {
            self.writers.remove(&lease);
        }
    }
}

impl<'a, E: Engine> Run<'a, E> {
    /// Returns the user whose permissions must be checked for a command. Fails with the command's outcome if its
    /// sender is not accepted. This precedes the session, so that a revoked credential gets no stored response.
    pub(super) fn user_of(&self, item: &BatchItem<'a>) -> Result<Option<&'a str>, Outcome> {
        let user = item.user;
        self.access.current.accepts_command(user, item.credential.map(|_| item.credential()))?;
        if !self.access.current.is_on() {
            return Ok(None);
        }
        // The leader proposes these commands on its own behalf too.
        let may_be_own = item.command.is_control()
            || matches!(item.command, Command::RaiseFormat { .. } | Command::Expire { .. } | Command::Compact { .. });
        if user.is_some() || (may_be_own && item.credential.is_none()) { Ok(user) } else { Err(Outcome::UserMissing) }
    }

    /// Checks whether the user has permission to run the command.
    pub(super) fn permit(&mut self, user: &str, command: &Command<'a>) -> Result<(), Stop> {
        let access = self.access.current.clone();
        access.may_apply(user, command).map_err(Outcome::Denied)?;
        if access.is_root(user) {
            return Ok(());
        }
        let mut leases = Vec::new();
        named_leases(command, &mut |lease| leases.push(lease));
        leases.into_iter().try_for_each(|lease| self.permit_lease(&access, user, lease))
    }

    fn permit_lease(&mut self, access: &Access, user: &str, id: u64) -> Result<(), Stop> {
        let has_keys = self.leases.lease(id).is_some_and(|lease| lease.keys > 0);
        if has_keys && self.access.writers.get(&id).is_none_or(|writer| writer != user) {
            let keys = self.leases.keys(self.engine, id)?;
            self.add_rows_read(keys.len() as u64);
            if let Err(denied) = keys.iter().try_for_each(|key| access.may_use(user, Right::Write, key)) {
                let hides_key = self.writer.rules.hides_keys_of_leases;
                return Err(Outcome::Denied(if hides_key {
                    Denied::Lease { user: user.to_owned(), id }
                } else {
                    denied
                })
                .into());
            }
        }
        if self.access.writers.len() >= WRITERS_MAX {
            self.access.writers.clear();
        }
        self.access.writers.insert(id, user.to_owned());
        Ok(())
    }

    /// Changes users and roles, unless they have changed since the author of the change read them.
    pub(super) fn change_access(
        &mut self,
        change: &AccessChange,
        ended: Option<&EndedCredentials<'a>>,
    ) -> Result<Outcome, StateError> {
        let revision = self.access.current.revision();
        if change.seen != revision {
            return Ok(Outcome::AccessOutdated { revision });
        }
        if let Some(credentials) = ended {
            self.end_credentials(credentials)?;
        }
        let (access, writer) = (Arc::make_mut(&mut self.access.current), &mut self.writer);
        access.change(change, |key, row| match row {
            Some(row) => writer.meta(key, row),
            None => writer.remove_meta(key),
        });
        self.access.writers.clear();
        Ok(Outcome::AccessChanged { revision: access.revision() })
    }

    /// Nothing refuses this step, because it must always be possible to lock a user out.
    fn end_credentials(&mut self, credentials: &EndedCredentials<'a>) -> Result<(), StateError> {
        if let Some((subject, time)) = credentials.revocation {
            self.revoke_certificates(subject, time);
        }
        if self.writer.rules.has_records {
            let names = credentials.token_keys.iter().filter_map(|key| key.strip_prefix(OWN_KEYS.start));
            names.for_each(|name| self.remove_record(name));
        } else if !self.restrictions.is_migrating() {
            // A migration must keep the revisions of etcd, and no key with a token can be written while it lasts.
            for key in &credentials.token_keys {
                self.load_named(key)?;
                self.stage_delete(Cow::Borrowed(key), false)?;
            }
        }
        Ok(())
    }
}
