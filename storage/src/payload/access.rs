//! Users and roles, as they are encoded in commands and in rows of the state.
//!
//! A change to users and roles is a list of complete rows. The change is validated before it enters
//! the log, so that this format does not have to grow with the validation rules. The *access
//! revision* identifies the current version of the users and roles. A change is applied only if the
//! access revision is still the one that the author of the change read.

use super::decode::Reader;
use super::encode::put_bytes;
use super::{DecodeError, InvalidCommand, KIND_CHANGE_ACCESS, KeyRange, UnknownFeature};
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::BTreeSet;

const ROW_FORMAT: u8 = 1;
const ROW_USER: u8 = 1;
const ROW_ROLE: u8 = 2;

const USER_PASSWORD: u8 = 1 << 0;

const PERMISSION_READ: u8 = 1 << 0;
const PERMISSION_WRITE: u8 = 1 << 1;
const PERMISSION_END: u8 = 1 << 2;

/// A change to users and roles.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessChange {
    /// The access revision that the author read. If the current access revision differs, nothing is
    /// changed.
    pub seen: u64,
    /// Whether access control is on afterwards.
    pub is_on: bool,
    /// The users and roles to write or remove.
    pub rows: Vec<AccessRow>,
}

/// A user or a role to write, or to remove (`None`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessRow {
    /// A user.
    User(String, Option<User>),
    /// A role.
    Role(String, Option<Role>),
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct User {
    /// The hash of the password, with its parameters. `None` if the user cannot log in with a
    /// password.
    pub password: Option<String>,
    /// The user's roles. A role that does not exist grants no permissions.
    pub roles: BTreeSet<String>,
}

/// A role, which is a set of permissions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Role {
    /// The permissions, in any order. They may overlap.
    pub permissions: Vec<Permission>,
}

/// A role's rights in a range of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permission {
    /// The first key.
    pub start: Bytes,
    /// The first key after the range; `None` for the end of the key space.
    pub end: Option<Bytes>,
    /// The keys may be read.
    pub read: bool,
    /// The keys may be written.
    pub write: bool,
}

impl Permission {
    /// The keys.
    #[must_use]
    pub fn range(&self) -> KeyRange<'_> {
        KeyRange { start: &self.start, end: self.end.as_deref() }
    }
}

impl User {
    /// Encodes the row.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(ROW_FORMAT);
        out.put_u8(if self.password.is_some() { USER_PASSWORD } else { 0 });
        if let Some(password) = &self.password {
            put_bytes(&mut out, password.as_bytes());
        }
        out.put_u32(length_u32(self.roles.len()));
        self.roles.iter().for_each(|role| put_bytes(&mut out, role.as_bytes()));
        out.freeze()
    }

    /// Decodes the row.
    pub(crate) fn decode(row: &[u8]) -> Result<User, DecodeError> {
        let mut reader = row_reader(row)?;
        let flags = known_flags(reader.u8()?, USER_PASSWORD)?;
        let password = if flags & USER_PASSWORD != 0 { Some(text(&mut reader)?) } else { None };
        let mut roles = BTreeSet::new();
        for _ in 0..reader.u32()? {
            roles.insert(text(&mut reader)?);
        }
        reader.finish()?;
        Ok(User { password, roles })
    }
}

impl Role {
    /// Encodes the row.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(ROW_FORMAT);
        out.put_u32(length_u32(self.permissions.len()));
        for Permission { start, end, read, write } in &self.permissions {
            let flag = |set: bool, flag: u8| if set { flag } else { 0 };
            out.put_u8(
                flag(*read, PERMISSION_READ) | flag(*write, PERMISSION_WRITE) | flag(end.is_some(), PERMISSION_END),
            );
            put_bytes(&mut out, start);
            end.iter().for_each(|end| put_bytes(&mut out, end));
        }
        out.freeze()
    }

    /// Decodes the row.
    pub(crate) fn decode(row: &[u8]) -> Result<Role, DecodeError> {
        let mut reader = row_reader(row)?;
        let mut permissions = Vec::new();
        for _ in 0..reader.u32()? {
            let flags = known_flags(reader.u8()?, PERMISSION_READ | PERMISSION_WRITE | PERMISSION_END)?;
            let start = Bytes::copy_from_slice(reader.prefixed()?);
            let end = if flags & PERMISSION_END != 0 { Some(Bytes::copy_from_slice(reader.prefixed()?)) } else { None };
            let (read, write) = (flags & PERMISSION_READ != 0, flags & PERMISSION_WRITE != 0);
            permissions.push(Permission { start, end, read, write });
        }
        reader.finish()?;
        Ok(Role { permissions })
    }
}

pub(super) fn put_access_change(out: &mut BytesMut, change: &AccessChange) {
    out.put_u64(change.seen);
    out.put_u8(u8::from(change.is_on));
    out.put_u32(length_u32(change.rows.len()));
    for row in &change.rows {
        let (kind, name, value) = match row {
            AccessRow::User(name, user) => (ROW_USER, name, user.as_ref().map(User::encode)),
            AccessRow::Role(name, role) => (ROW_ROLE, name, role.as_ref().map(Role::encode)),
        };
        out.put_u8(kind);
        put_bytes(out, name.as_bytes());
        // A row starts with a format byte, so an empty value can stand for a removal.
        put_bytes(out, &value.unwrap_or_default());
    }
}

pub(super) fn decode_access_change(reader: &mut Reader<'_>) -> Result<AccessChange, DecodeError> {
    let seen = reader.u64()?;
    let is_on = known_flags(reader.u8()?, 1)? != 0;
    let mut rows = Vec::new();
    for _ in 0..reader.u32()? {
        let (kind, name, value) = (reader.u8()?, text(reader)?, reader.prefixed()?);
        if name.is_empty() {
            return Err(InvalidCommand::Name.into());
        }
        let value = (!value.is_empty()).then_some(value);
        rows.push(match kind {
            ROW_USER => AccessRow::User(name, value.map(User::decode).transpose()?),
            ROW_ROLE => AccessRow::Role(name, value.map(Role::decode).transpose()?),
            found => return Err(UnknownFeature::AccessRow { found }.into()),
        });
    }
    Ok(AccessChange { seen, is_on, rows })
}

fn row_reader(row: &[u8]) -> Result<Reader<'_>, DecodeError> {
    let mut reader = Reader { bytes: row };
    match reader.u8()? {
        ROW_FORMAT => Ok(reader),
        found => Err(UnknownFeature::AccessRow { found }.into()),
    }
}

fn text(reader: &mut Reader<'_>) -> Result<String, InvalidCommand> {
    String::from_utf8(reader.prefixed()?.to_vec()).map_err(|_| InvalidCommand::Name)
}

fn known_flags(flags: u8, known: u8) -> Result<u8, UnknownFeature> {
    match flags & !known {
        0 => Ok(flags),
        found => Err(UnknownFeature::Flags { kind: KIND_CHANGE_ACCESS, found }),
    }
}

fn length_u32(length: usize) -> u32 {
    u32::try_from(length).expect("users, roles and permissions are limited before they are encoded")
}
