//! Users and roles, in the simplest possible form.

use super::{Model, Refusal};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use storage::payload::{
    AccessChange, AccessRow, Command, KeyRange, LeaseBinding, Operation, Permission, Put, Transaction, User,
    password_id,
};
use storage::state::{Denied, Outcome};

/// The model's users, roles and permissions.
#[derive(Debug, Default)]
pub(super) struct Access {
    pub(super) is_on: bool,
    pub(super) revision: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Vec<Permission>>,
}

impl Access {
    pub(super) fn change(&mut self, change: &AccessChange) -> Result<Outcome, Refusal> {
        if change.seen != self.revision {
            return Err(Outcome::AccessOutdated { revision: self.revision });
        }
        self.revision += 1;
        self.is_on = change.is_on;
        for row in &change.rows {
            match row {
                AccessRow::User(name, Some(user)) => drop(self.users.insert(name.clone(), user.clone())),
                AccessRow::User(name, None) => drop(self.users.remove(name)),
                AccessRow::Role(name, Some(role)) => drop(self.roles.insert(name.clone(), role.permissions.clone())),
                AccessRow::Role(name, None) => drop(self.roles.remove(name)),
            }
        }
        Ok(Outcome::AccessChanged { revision: self.revision })
    }

    fn is_root(&self, user: &str) -> bool {
        self.users.get(user).is_some_and(|user| user.roles.contains("root"))
    }

    pub(super) fn password_of(&self, user: &str) -> Option<NonZeroU64> {
        self.users.get(user)?.password.as_deref().map(password_id)
    }
}

impl Model {
    /// Checks that a user may read a range, or write it if `reads` is false.
    fn check(&self, user: &str, reads: bool, range: KeyRange<'_>) -> Result<(), Refusal> {
        if self.access.is_root(user) || range.is_empty() {
            return Ok(());
        }
        let roles = self.access.users[user].roles.iter().filter_map(|role| self.access.roles.get(role));
        let permissions: Vec<&Permission> =
            roles.flatten().filter(|it| if reads { it.read } else { it.write }).collect();
        // If any key is forbidden, then so is the first key of the range or a key at which a
        // permission ends.
        let ends = permissions.iter().filter_map(|it| it.end.as_deref()).filter(|end| range.contains(end));
        let looked_at: BTreeSet<&[u8]> = ends.chain([range.start]).collect();
        let allowed = |key: &&&[u8]| permissions.iter().any(|it| it.range().contains(key));
        let forbidden = looked_at.iter().find(|key| !allowed(key)).copied();
        let own = range.start.max(b".raftkv/");
        let own = (self.format < 9 && !reads && range.contains(own) && own < &b".raftkv0"[..]).then_some(own);
        let Some(key) = forbidden.or(own) else { return Ok(()) };
        let (user, key) = (user.to_owned(), Bytes::copy_from_slice(key));
        Err(Outcome::Denied(if reads { Denied::Read { user, key } } else { Denied::Write { user, key } }))
    }

    fn check_put(&self, user: &str, put: &Put<'_>) -> Result<(), Refusal> {
        let after = [put.key, &[0]].concat();
        let key = KeyRange { start: put.key, end: Some(&after) };
        if put.previous || put.condition.is_some() {
            self.check(user, true, key)?;
        }
        self.check(user, false, key)
    }

    fn check_delete(&self, user: &str, range: KeyRange<'_>, previous: bool) -> Result<(), Refusal> {
        if previous {
            self.check(user, true, range)?;
        }
        self.check(user, false, range)
    }

    fn check_transaction(&self, user: &str, transaction: &Transaction<'_>) -> Result<(), Refusal> {
        transaction.compares.iter().try_for_each(|compare| self.check(user, true, compare.range))?;
        transaction.success.iter().chain(&transaction.failure).try_for_each(|operation| match operation {
            Operation::Put(put) => self.check_put(user, put),
            Operation::DeleteRange { range, previous } => self.check_delete(user, *range, *previous),
            Operation::Range(read) => self.check(user, true, read.range),
            Operation::Transaction(inner) => self.check_transaction(user, inner),
        })
    }

    /// Checks that a user is permitted to run a command.
    pub(super) fn permit(&self, user: &str, command: &Command<'_>) -> Result<(), Refusal> {
        let access = &self.access;
        if !access.users.contains_key(user) {
            return Err(Outcome::Denied(Denied::NoUser { user: user.to_owned() }));
        }
        let mut leases = Vec::new();
        match command {
            Command::Put(put) => {
                self.check_put(user, put)?;
                leases.extend(lease_of(put));
            }
            Command::DeleteRange { range, previous, .. } => self.check_delete(user, *range, *previous)?,
            Command::Transaction { transaction, .. } => {
                self.check_transaction(user, transaction)?;
                leases = leases_of(transaction);
            }
            Command::KeepLeaseAlive { id } | Command::RevokeLease { id } => leases.push(*id),
            Command::GrantLease { .. } | Command::OpenSession { .. } | Command::CloseSession { .. } => {}
            Command::Compact { .. }
            | Command::ChangeAccess(_)
            | Command::DeleteUser { .. }
            | Command::SetAlarm { .. }
            | Command::RevokeCertificates { .. }
            | Command::Migrate(_)
            | Command::ReplaceSettings(_)
            | Command::History(_)
            | Command::ChangeRecord(_)
            | Command::RaiseFormat { .. }
            | Command::Expire { .. } => {
                if !access.is_root(user) {
                    return Err(Outcome::Denied(Denied::NotRoot { user: user.to_owned() }));
                }
            }
        }
        for id in leases {
            for key in self.leases.keys(id) {
                let after = [&key[..], &[0]].concat();
                let of_lease = Outcome::Denied(Denied::Lease { user: user.to_owned(), id });
                self.check(user, false, KeyRange { start: &key, end: Some(&after) })
                    .map_err(|of_key| if self.format >= 9 { of_lease } else { of_key })?;
            }
        }
        Ok(())
    }
}

fn lease_of(put: &Put<'_>) -> Option<u64> {
    if let LeaseBinding::Lease(id) = put.lease { Some(id) } else { None }
}

fn leases_of(transaction: &Transaction<'_>) -> Vec<u64> {
    let of = |operation: &Operation<'_>| match operation {
        Operation::Put(put) => lease_of(put).into_iter().collect(),
        Operation::Transaction(inner) => leases_of(inner),
        Operation::DeleteRange { .. } | Operation::Range(_) => Vec::new(),
    };
    transaction.success.iter().chain(&transaction.failure).flat_map(of).collect()
}
