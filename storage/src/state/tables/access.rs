//! Access control: users, their roles, what each role allows, and which credentials are still valid.
//!
//! All users and roles are held in memory. That copy is shared with the readers, and is replaced at
//! each change. A command that changes users or roles also writes their rows in `meta`:
//!
//! | key | value |
//! |---|---|
//! | `access` | format (1), 1 if it is on (1), access revision (8); missing until a change |
//! | `access/user/`, name | a user (`payload/access.rs`) |
//! | `access/role/`, name | a role |
//!
//! While access control is on, a client's command names its user, and is checked when it is
//! applied. Revoking a permission therefore also affects writes that are in flight.
//!
//! The role [`ROOT`] allows everything, regardless of its row, and exists even without a row. Other
//! roles allow reading or writing ranges of keys. A range is allowed if the user's roles, taken
//! together, cover the whole range. Before format 9, only `root` may write keys under [`OWN_KEYS`]: the
//! hashes of tokens are stored there, and anyone who can write such a hash can impersonate any user.
//!
//! The rules are the same as in etcd. Compares, conditions and previous values count as reads. A
//! transaction needs the permissions for all its parts, on both branches. To revoke a lease, a user
//! must be able to write all keys of the lease.

pub(crate) mod records;
mod revocations;

pub use revocations::{KnownCredentials, Revoked};

use super::layout::LayoutError;
use super::meta::{self, take_u64};
use super::restrictions::load_rows;
use crate::format::Rules;
use crate::payload::{
    AccessChange, AccessRow, Command, EncodedCommand, EncodedCredential, KeyRange, LeaseBinding, Operation, Permission,
    Put, Role, Transaction, User,
};
use crate::state::engine::{Cursor, Engine, Snapshot, Table};
use crate::state::error::{CorruptRow, StateError};
use bytes::Bytes;
use records::Record;
use std::collections::BTreeMap;
use std::sync::Arc;
use thiserror::Error;

/// The role that allows everything.
pub const ROOT: &str = "root";

/// The keys that hold the records before format 9: `.raftkv/…`.
pub const OWN_KEYS: KeyRange<'static> = KeyRange { start: b".raftkv/", end: Some(b".raftkv0") };

const ACCESS: &[u8] = b"access";
const ROWS: &[u8] = b"access/";
pub(crate) const USERS: &[u8] = b"access/user/";
const ROLES: &[u8] = b"access/role/";
const ROW_FORMAT: u8 = 1;

/// A snapshot of the users, the roles, the revocations and the records.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Access {
    revision: u64,
    is_on: bool,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Granted>,
    revocations: Arc<BTreeMap<Vec<u8>, u64>>,
    records: Arc<BTreeMap<Vec<u8>, Record>>,
    /// Whether the format has the table of records, and commands that name their credential.
    pub(crate) has_records: bool,
}

/// A role, with its permissions prepared for checks.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Granted {
    role: Role,
    read: Ranges,
    write: Ranges,
}

/// A kind of access to keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Right {
    /// Reading keys, comparing them, and getting their previous values.
    Read,
    /// Writing and deleting keys.
    Write,
}

/// The reason why permission was denied.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Denied {
    /// The user does not exist.
    #[error("there is no user `{user}`")]
    NoUser {
        /// The name.
        user: String,
    },
    /// The operation requires the role `root`.
    #[error("this needs the role `root`, which user `{user}` does not have")]
    NotRoot {
        /// The user.
        user: String,
    },
    /// None of the user's roles allows reading this key. Other keys in the range may be forbidden
    /// too.
    #[error("user `{user}` may not read {}", describe_key(key))]
    Read {
        /// The user.
        user: String,
        /// The first forbidden key; empty for the start of the key space.
        key: Bytes,
    },
    /// None of the user's roles allows writing this key. Other keys in the range may be forbidden
    /// too.
    #[error("user `{user}` may not write {}", describe_key(key))]
    Write {
        /// The user.
        user: String,
        /// The first forbidden key; empty for the start of the key space.
        key: Bytes,
    },
    /// The lease has a key that the user's roles do not cover. The user may not be allowed to know that key.
    #[error("lease {id} has keys for which user `{user}` lacks the permission")]
    Lease {
        /// The user.
        user: String,
        /// The lease.
        id: u64,
    },
}

fn describe_key(key: &[u8]) -> String {
    if key.is_empty() { "all keys".to_owned() } else { format!("the key `{}`", key.escape_ascii()) }
}

impl Access {
    /// The access revision, which increases with each change.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether requests are checked.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Returns the user with this name.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// All users, by name.
    pub fn users(&self) -> impl Iterator<Item = (&str, &User)> {
        self.users.iter().map(|(name, user)| (name.as_str(), user))
    }

    /// Returns the role with this name.
    #[must_use]
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name).map(|granted| &granted.role)
    }

    /// All roles that have a row, by name.
    pub fn roles(&self) -> impl Iterator<Item = (&str, &Role)> {
        self.roles.iter().map(|(name, granted)| (name.as_str(), &granted.role))
    }

    /// Whether this user has the role [`ROOT`].
    #[must_use]
    pub fn is_root(&self, user: &str) -> bool {
        self.users.get(user).is_some_and(|user| user.roles.contains(ROOT))
    }

    /// Attributes a command to its sender, in the form that the format in effect has for that.
    #[must_use]
    pub fn sign(&self, command: EncodedCommand, user: Option<&str>, credential: &EncodedCredential) -> EncodedCommand {
        match user {
            None if credential.bytes().is_empty() => command,
            _ if self.has_records => command.sent_by(user, credential),
            Some(user) => command.as_user(user),
            None => command,
        }
    }

    /// Checks that the user exists.
    ///
    /// # Errors
    /// [`Denied::NoUser`].
    pub fn may_ask(&self, user: &str) -> Result<(), Denied> {
        if self.users.contains_key(user) { Ok(()) } else { Err(Denied::NoUser { user: user.to_owned() }) }
    }

    /// Checks that the user may perform cluster-wide administrative operations.
    ///
    /// # Errors
    /// See [`Denied`].
    pub fn may_govern(&self, user: &str) -> Result<(), Denied> {
        self.may_ask(user)?;
        if self.is_root(user) { Ok(()) } else { Err(Denied::NotRoot { user: user.to_owned() }) }
    }

    /// Whether a user may read or write all keys of a range. An empty range needs no permission.
    ///
    /// # Errors
    /// See [`Denied`].
    pub fn may(&self, user: &str, right: Right, range: KeyRange<'_>) -> Result<(), Denied> {
        self.may_ask(user)?;
        if self.is_root(user) || range.is_empty() {
            return Ok(());
        }
        let Some(key) = self.first_forbidden(&self.users[user], right, range) else { return Ok(()) };
        let (user, key) = (user.to_owned(), Bytes::copy_from_slice(key));
        Err(match right {
            Right::Read => Denied::Read { user, key },
            Right::Write => Denied::Write { user, key },
        })
    }

    /// Whether a user may read or write one key.
    ///
    /// # Errors
    /// See [`Denied`].
    pub fn may_use(&self, user: &str, right: Right, key: &[u8]) -> Result<(), Denied> {
        if self.is_root(user) {
            return Ok(());
        }
        let after = [key, &[0]].concat();
        self.may(user, right, KeyRange { start: key, end: Some(&after) })
    }

    /// The first key of a range that none of the user's roles allows.
    fn first_forbidden<'k>(&'k self, user: &User, right: Right, range: KeyRange<'k>) -> Option<&'k [u8]> {
        let is_own = right == Right::Write
            && self.reserves_own_keys()
            && range.end.is_none_or(|end| end > OWN_KEYS.start)
            && OWN_KEYS.end.is_some_and(|end| range.start < end);
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
        let allowed: Vec<&Ranges> = roles
            .map(|granted| match right {
                Right::Read => &granted.read,
                Right::Write => &granted.write,
            })
            .collect();
        let mut from = range.start;
        loop {
            // The furthest key up to which the roles allow access without a gap.
            let mut reach = None;
            for ranges in &allowed {
                match ranges.end_of_range_containing(from) {
                    Some(Some(end)) => reach = reach.max(Some(end)),
                    Some(None) => return is_own.then_some(range.start.max(OWN_KEYS.start)),
                    None => {}
                }
            }
            match reach {
                None => return Some(from),
                Some(end) if range.end.is_some_and(|last| end >= last) => {
                    return is_own.then_some(range.start.max(OWN_KEYS.start));
                }
                Some(end) => from = end,
            }
        }
    }

    /// Checks that the user may run this command. The keys of the leases that it names are checked
    /// separately, in `apply`.
    pub(crate) fn may_apply(&self, user: &str, command: &Command<'_>) -> Result<(), Denied> {
        match command {
            Command::Put(put) => self.may_put(user, put),
            Command::DeleteRange { range, previous, .. } => self.may_delete(user, *range, *previous),
            Command::Transaction { transaction, .. } => self.may_transact(user, transaction),
            Command::GrantLease { .. }
            | Command::KeepLeaseAlive { .. }
            | Command::RevokeLease { .. }
            | Command::OpenSession { .. }
            | Command::CloseSession { .. } => self.may_ask(user),
            Command::Compact { .. }
            | Command::ChangeAccess(_)
            | Command::RaiseFormat { .. }
            | Command::Expire { .. }
            | Command::DeleteUser { .. }
            | Command::SetAlarm { .. }
            | Command::RevokeCertificates { .. }
            | Command::Migrate(_)
            | Command::ReplaceSettings(_)
            | Command::History(_)
            | Command::ChangeRecord(_) => self.may_govern(user),
        }
    }

    /// Checks that the user may run all parts of a transaction, on both branches.
    ///
    /// # Errors
    /// See [`Denied`].
    pub fn may_transact(&self, user: &str, transaction: &Transaction<'_>) -> Result<(), Denied> {
        self.may_ask(user)?;
        for compare in &transaction.compares {
            self.may(user, Right::Read, compare.range)?;
        }
        for operation in transaction.success.iter().chain(&transaction.failure) {
            match operation {
                Operation::Put(put) => self.may_put(user, put)?,
                Operation::DeleteRange { range, previous } => self.may_delete(user, *range, *previous)?,
                Operation::Range(read) => self.may(user, Right::Read, read.range)?,
                Operation::Transaction(inner) => self.may_transact(user, inner)?,
            }
        }
        Ok(())
    }

    fn may_put(&self, user: &str, put: &Put<'_>) -> Result<(), Denied> {
        if put.previous || put.condition.is_some() {
            self.may_use(user, Right::Read, put.key)?;
        }
        self.may_use(user, Right::Write, put.key)
    }

    fn may_delete(&self, user: &str, range: KeyRange<'_>, previous: bool) -> Result<(), Denied> {
        if previous {
            self.may(user, Right::Read, range)?;
        }
        self.may(user, Right::Write, range)
    }

    /// Loads everything from its rows.
    pub(crate) fn load<E: Engine>(engine: &E, rules: Rules) -> Result<Access, StateError> {
        let mut access = Access {
            revocations: Arc::new(load_rows(engine, revocations::REVOKED, |mut row| take_u64(&mut row))?),
            records: Arc::new(load_rows(engine, records::ROWS, Record::decode)?),
            has_records: rules.has_records,
            ..Access::default()
        };
        let Some(row) = engine.load(Table::Meta, ACCESS)? else { return Ok(access) };
        (access.is_on, access.revision) =
            decode_state(&row).map_err(|cause| CorruptRow::new(Table::Meta, ACCESS, cause))?;
        let snapshot = engine.snapshot();
        let mut cursor = snapshot.cursor(Table::Meta, ROWS, Some(&meta::after(ROWS)));
        cursor.seek_first();
        while let Some((row_key, row)) = cursor.item() {
            let row = decode_row(row_key, row).map_err(|cause| CorruptRow::new(Table::Meta, row_key, cause))?;
            access.replace(row);
            cursor.next();
        }
        cursor.check()?;
        Ok(access)
    }

    /// Changes users and roles, and calls `write` with each row of `meta`, or with its key alone if
    /// the row is removed.
    pub(crate) fn change(&mut self, change: &AccessChange, mut write: impl FnMut(&[u8], Option<&[u8]>)) {
        self.revision += 1;
        self.is_on = change.is_on;
        let state = [&[ROW_FORMAT, u8::from(self.is_on)][..], &self.revision.to_be_bytes()].concat();
        write(ACCESS, Some(&state));
        for row in &change.rows {
            let (prefix, name, value) = match row {
                AccessRow::User(name, user) => (USERS, name, user.as_ref().map(User::encode)),
                AccessRow::Role(name, role) => (ROLES, name, role.as_ref().map(Role::encode)),
            };
            write(&[prefix, name.as_bytes()].concat(), value.as_deref());
            self.replace(row.clone());
        }
    }

    fn replace(&mut self, row: AccessRow) {
        match row {
            AccessRow::User(name, Some(user)) => drop(self.users.insert(name, user)),
            AccessRow::User(name, None) => drop(self.users.remove(&name)),
            AccessRow::Role(name, Some(role)) => drop(self.roles.insert(name, Granted::new(role))),
            AccessRow::Role(name, None) => drop(self.roles.remove(&name)),
        }
    }
}

fn decode_state(row: &[u8]) -> Result<(bool, u64), LayoutError> {
    match row {
        [ROW_FORMAT, is_on @ (0 | 1), revision @ ..] => {
            let mut rest = revision;
            let revision = take_u64(&mut rest)?;
            if rest.is_empty() { Ok((*is_on == 1, revision)) } else { Err(LayoutError::Access) }
        }
        [ROW_FORMAT, ..] | [] => Err(LayoutError::Access),
        [found, ..] => Err(LayoutError::Format { found: *found }),
    }
}

fn decode_row(row_key: &[u8], row: &[u8]) -> Result<AccessRow, LayoutError> {
    let name = |name: &[u8]| String::from_utf8(name.to_vec()).map_err(|_| LayoutError::Text);
    if let Some(user) = row_key.strip_prefix(USERS) {
        return Ok(AccessRow::User(name(user)?, Some(User::decode(row).map_err(|_| LayoutError::Access)?)));
    }
    let role = row_key.strip_prefix(ROLES).ok_or(LayoutError::Access)?;
    Ok(AccessRow::Role(name(role)?, Some(Role::decode(row).map_err(|_| LayoutError::Access)?)))
}

impl Granted {
    fn new(role: Role) -> Granted {
        let ranges = |right: fn(&Permission) -> bool| Ranges::new(role.permissions.iter().filter(|it| right(it)));
        let (read, write) = (ranges(|it| it.read), ranges(|it| it.write));
        Granted { role, read, write }
    }
}

/// Sorted ranges that neither overlap nor touch.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Ranges(Vec<(Bytes, Option<Bytes>)>);

impl Ranges {
    fn new<'p>(permissions: impl Iterator<Item = &'p Permission>) -> Ranges {
        let mut all: Vec<(Bytes, Option<Bytes>)> =
            permissions.filter(|it| !it.range().is_empty()).map(|it| (it.start.clone(), it.end.clone())).collect();
        all.sort_unstable();
        let mut merged: Vec<(Bytes, Option<Bytes>)> = Vec::with_capacity(all.len());
        for (start, end) in all {
            match merged.last_mut() {
                Some((_, None)) => break,
                Some((_, Some(last))) if *last >= start => match end {
                    Some(end) if end <= *last => {}
                    end => merged.last_mut().expect("it was just found").1 = end,
                },
                Some(_) | None => merged.push((start, end)),
            }
        }
        Ranges(merged)
    }

    /// Returns the end of the range that contains `key`, if there is such a range. `Some(None)`
    /// means that the range is unbounded.
    fn end_of_range_containing(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let after = self.0.partition_point(|(start, _)| start <= key);
        let (_, end) = self.0[..after].last()?;
        match end {
            None => Some(None),
            Some(end) => (key < end).then_some(Some(end)),
        }
    }
}

/// Calls `visit` with every lease whose keys the user must be able to write.
pub fn named_leases(command: &Command<'_>, visit: &mut impl FnMut(u64)) {
    match command {
        Command::Put(put) => lease_of(put).into_iter().for_each(visit),
        Command::KeepLeaseAlive { id } | Command::RevokeLease { id } => visit(*id),
        Command::Transaction { transaction, .. } => leases_within(transaction, visit),
        Command::DeleteRange { .. }
        | Command::GrantLease { .. }
        | Command::RaiseFormat { .. }
        | Command::Expire { .. }
        | Command::Compact { .. }
        | Command::OpenSession { .. }
        | Command::CloseSession { .. }
        | Command::ChangeAccess(_)
        | Command::DeleteUser { .. }
        | Command::SetAlarm { .. }
        | Command::RevokeCertificates { .. }
        | Command::Migrate(_)
        | Command::ReplaceSettings(_)
        | Command::History(_)
        | Command::ChangeRecord(_) => {}
    }
}

fn lease_of(put: &Put<'_>) -> Option<u64> {
    match put.lease {
        LeaseBinding::Lease(id) => Some(id),
        // A new lease has no other keys, and a kept lease was already attached to the key.
        LeaseBinding::None | LeaseBinding::TimeToLive { .. } | LeaseBinding::Keep => None,
    }
}

fn leases_within(transaction: &Transaction<'_>, visit: &mut impl FnMut(u64)) {
    for operation in transaction.success.iter().chain(&transaction.failure) {
        match operation {
            Operation::Put(put) => lease_of(put).into_iter().for_each(&mut *visit),
            Operation::Transaction(inner) => leases_within(inner, visit),
            Operation::DeleteRange { .. } | Operation::Range(_) => {}
        }
    }
}

#[cfg(test)]
mod tests;
