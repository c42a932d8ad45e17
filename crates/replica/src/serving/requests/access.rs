//! Requests about users and roles: validates changes, and computes the rows that they write.
//!
//! A change is computed from the current users and roles, and is applied only if they have not
//! changed in the meantime. Every rule is therefore checked here, and no rule is checked in the
//! state machine.
//!
//! While access control is enabled, there is always a user with the role `root`. The user who
//! enables access control must have that role, unless another user with the role can log in with a
//! password. This prevents a lockout.

use super::{QueryError, Refused, RequestLimits, error, range_of};
use crate::serving::access::Permissions;
use protocol::Response;
use protocol::access::limits::{BYTES_MAX, NAME_BYTES_MAX, ROLE_PERMISSIONS_MAX, ROW_BYTES, USER_ROLES_MAX};
use protocol::proto::client as wire;
use std::collections::BTreeSet;
use storage::payload::{AccessChange, AccessRow, Permission, Role, User};
use storage::state::{Access, Engine, ROOT, StateReader};
use wire::access_change_request::Change;
use wire::access_show_request::What;
use wire::{AccessRefusal, ErrorCode};

/// Why a request did not change any users or roles.
#[derive(Debug)]
pub(crate) enum Unchanged {
    /// The request is invalid, or its sender lacks the permission.
    Refused(Refused),
    /// The request conflicts with the existing users and roles.
    Conflict(AccessRefusal, String),
    /// There is nothing to do.
    AlreadyDone,
}

impl From<Refused> for Unchanged {
    fn from(refused: Refused) -> Unchanged {
        Unchanged::Refused(refused)
    }
}

fn conflict<T>(refusal: AccessRefusal, message: impl Into<String>) -> Result<T, Unchanged> {
    Err(Unchanged::Conflict(refusal, message.into()))
}

impl RequestLimits {
    /// Computes the change that a request asks for. Passwords in the request are already hashed.
    pub(crate) fn access_change(
        &self,
        access: &Access,
        sender: &Permissions,
        request: &wire::AccessChangeRequest,
    ) -> Result<AccessChange, Unchanged> {
        let change = request
            .change
            .as_ref()
            .ok_or_else(|| error(ErrorCode::Unsupported, "this node does not support this kind of change"))?;
        let is_on = match change {
            Change::Enable(_) if access.is_on() => return Err(Unchanged::AlreadyDone),
            Change::Disable(_) if !access.is_on() => return Err(Unchanged::AlreadyDone),
            Change::Enable(_) => true,
            Change::Disable(_) => false,
            Change::AddUser(_)
            | Change::DeleteUser(_)
            | Change::SetPassword(_)
            | Change::GrantRole(_)
            | Change::RevokeRole(_)
            | Change::AddRole(_)
            | Change::DeleteRole(_)
            | Change::GrantPermission(_)
            | Change::RevokePermission(_) => access.is_on(),
        };
        let rows = match change {
            Change::AddUser(new) => vec![add_user(access, new)?],
            Change::DeleteUser(name) => {
                user(access, name)?;
                vec![AccessRow::User(name.clone(), None)]
            }
            Change::SetPassword(wire::Password { user: name, password }) => {
                let user = User { password: password.clone(), ..user(access, name)?.clone() };
                vec![AccessRow::User(name.clone(), Some(user))]
            }
            Change::GrantRole(wire::UserRole { user: name, role: granted }) => {
                vec![grant_role(access, name, granted)?]
            }
            Change::RevokeRole(wire::UserRole { user: name, role: revoked }) => {
                let mut user = user(access, name)?.clone();
                if !user.roles.remove(revoked) {
                    let message = format!("user `{name}` does not have the role `{revoked}`");
                    return conflict(AccessRefusal::RoleNotGranted, message);
                }
                vec![AccessRow::User(name.clone(), Some(user))]
            }
            Change::AddRole(name) => vec![add_role(access, name)?],
            Change::DeleteRole(name) => delete_role(access, name)?,
            Change::GrantPermission(request) => vec![self.grant_permission(access, request)?],
            Change::RevokePermission(request) => vec![self.revoke_permission(access, request)?],
            Change::Enable(request) => enable(access, sender, request)?,
            Change::Disable(_) => Vec::new(),
        };
        if is_on && access.is_on() && !has_root_after(access, &rows) {
            let message = "this is the last user with the role `root`, which is needed to manage users and roles; grant the role to another user first";
            return conflict(AccessRefusal::NoRoot, message);
        }
        check_size(access, &rows)?;
        Ok(AccessChange { seen: access.revision(), is_on, rows })
    }

    fn grant_permission(&self, access: &Access, request: &wire::RolePermission) -> Result<AccessRow, Unchanged> {
        let (role, permission) = (&request.role, self.permission(request)?);
        if !permission.read && !permission.write {
            return Err(error(ErrorCode::Invalid, "a permission must allow reading, writing or both").into());
        }
        let mut granted = self::role(access, role)?.clone();
        granted.permissions.retain(|other| !have_same_keys(other, &permission));
        if granted.permissions.len() >= ROLE_PERMISSIONS_MAX {
            return Err(too_many(&format!("permissions of the role `{role}`"), ROLE_PERMISSIONS_MAX));
        }
        granted.permissions.push(permission);
        granted.permissions.sort_by(|one, other| (&one.start, &one.end).cmp(&(&other.start, &other.end)));
        Ok(AccessRow::Role(role.clone(), Some(granted)))
    }

    fn revoke_permission(&self, access: &Access, request: &wire::RolePermission) -> Result<AccessRow, Unchanged> {
        let (role, revoked) = (&request.role, self.permission(request)?);
        let mut rest = self::role(access, role)?.clone();
        let before = rest.permissions.len();
        rest.permissions.retain(|other| !have_same_keys(other, &revoked));
        if rest.permissions.len() == before {
            let message = format!("the role `{role}` has no permission for exactly this range");
            return conflict(AccessRefusal::PermissionNotGranted, message);
        }
        Ok(AccessRow::Role(role.clone(), Some(rest)))
    }

    fn permission(&self, request: &wire::RolePermission) -> Result<Permission, Refused> {
        let permission = request.permission.clone().unwrap_or_default();
        let range = range_of(permission.range.as_ref(), "a permission")?;
        self.check_range(&range)?;
        if range.is_empty() {
            return Err(error(ErrorCode::Invalid, "the range of the permission ends before it begins"));
        }
        let wire::KeyRange { start, end } = permission.range.unwrap_or_default();
        Ok(Permission { start, end, read: permission.read, write: permission.write })
    }
}

/// No key is empty, so it makes no difference whether a range starts at the empty key or at `\0`. etcd's
/// clients can name only the second form.
fn have_same_keys(one: &Permission, other: &Permission) -> bool {
    let is_first = |permission: &Permission| matches!(permission.start[..], [] | [0]);
    (one.start == other.start || (is_first(one) && is_first(other))) && one.end == other.end
}

fn check_name(name: &str, of: &str) -> Result<(), Refused> {
    if name.is_empty() {
        return Err(error(ErrorCode::Invalid, format!("the name of {of} is empty")));
    }
    if name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        let message = format!("the name of {of} must have at most {NAME_BYTES_MAX} bytes and no control characters");
        return Err(error(ErrorCode::Invalid, message));
    }
    Ok(())
}

/// Refuses to let users and roles grow beyond [`BYTES_MAX`].
fn check_size(access: &Access, rows: &[AccessRow]) -> Result<(), Refused> {
    let before: usize = access.users().map(|(name, user)| bytes_of_user(name, user)).sum::<usize>()
        + access.roles().map(|(name, role)| bytes_of_role(name, role)).sum::<usize>();
    let (mut added, mut replaced) = (0, 0);
    for row in rows {
        match row {
            AccessRow::User(name, user) => {
                added += user.as_ref().map_or(0, |user| bytes_of_user(name, user));
                replaced += access.user(name).map_or(0, |user| bytes_of_user(name, user));
            }
            AccessRow::Role(name, role) => {
                added += role.as_ref().map_or(0, |role| bytes_of_role(name, role));
                replaced += access.role(name).map_or(0, |role| bytes_of_role(name, role));
            }
        }
    }
    if added <= replaced || before + added - replaced <= BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "users and roles have reached their size limit of {} MiB (each counts as at least 1 KiB); delete some first",
        BYTES_MAX >> 20
    );
    Err(error(ErrorCode::TooMany, message))
}

fn bytes_of_user(name: &str, user: &User) -> usize {
    let password = user.password.as_ref().map_or(0, String::len);
    ROW_BYTES + name.len() + password + user.roles.iter().map(String::len).sum::<usize>()
}

fn bytes_of_role(name: &str, role: &Role) -> usize {
    let keys = role.permissions.iter().map(|it| it.start.len() + it.end.as_ref().map_or(0, |end| end.len()));
    ROW_BYTES + name.len() + keys.sum::<usize>()
}

fn too_many(what: &str, most: usize) -> Unchanged {
    error(ErrorCode::TooMany, format!("there are {most} {what}, and no more are allowed")).into()
}

fn user<'a>(access: &'a Access, name: &str) -> Result<&'a User, Unchanged> {
    access.user(name).map_or_else(|| conflict(AccessRefusal::UserUnknown, no_user(name)), Ok)
}

fn role<'a>(access: &'a Access, name: &str) -> Result<&'a Role, Unchanged> {
    access.role(name).map_or_else(|| conflict(AccessRefusal::RoleUnknown, no_role(name)), Ok)
}

fn no_user(name: &str) -> String {
    format!("there is no user `{}`", name.escape_debug())
}

fn no_role(name: &str) -> String {
    format!("there is no role `{}`", name.escape_debug())
}

fn add_user(access: &Access, new: &wire::NewUser) -> Result<AccessRow, Unchanged> {
    let wire::NewUser { name, password, roles } = new;
    check_name(name, "a user")?;
    if access.user(name).is_some() {
        return conflict(AccessRefusal::UserExists, format!("user `{name}` already exists"));
    }
    roles.iter().try_for_each(|role| check_grant(access, role))?;
    let roles: BTreeSet<String> = roles.iter().cloned().collect();
    if roles.len() > USER_ROLES_MAX {
        return Err(too_many("roles of one user", USER_ROLES_MAX));
    }
    Ok(AccessRow::User(name.clone(), Some(User { password: password.clone(), roles })))
}

/// Whether there is such a role. `root` needs no row.
fn check_grant(access: &Access, name: &str) -> Result<(), Unchanged> {
    if name == ROOT { Ok(()) } else { role(access, name).map(|_| ()) }
}

fn grant_role(access: &Access, name: &str, granted: &str) -> Result<AccessRow, Unchanged> {
    let mut user = user(access, name)?.clone();
    check_grant(access, granted)?;
    if !user.roles.insert(granted.to_owned()) {
        return Err(Unchanged::AlreadyDone);
    }
    if user.roles.len() > USER_ROLES_MAX {
        return Err(too_many(&format!("roles of the user `{name}`"), USER_ROLES_MAX));
    }
    Ok(AccessRow::User(name.to_owned(), Some(user)))
}

fn add_role(access: &Access, name: &str) -> Result<AccessRow, Unchanged> {
    check_name(name, "a role")?;
    if access.role(name).is_some() {
        return conflict(AccessRefusal::RoleExists, format!("role `{name}` already exists"));
    }
    Ok(AccessRow::Role(name.to_owned(), Some(Role::default())))
}

fn delete_role(access: &Access, name: &str) -> Result<Vec<AccessRow>, Unchanged> {
    role(access, name)?;
    let without = |user: &User| {
        let mut user = user.clone();
        user.roles.remove(name);
        user
    };
    let holders = access.users().filter(|(_, user)| user.roles.contains(name));
    let mut rows: Vec<AccessRow> =
        holders.map(|(holder, user)| AccessRow::User(holder.to_owned(), Some(without(user)))).collect();
    rows.push(AccessRow::Role(name.to_owned(), None));
    Ok(rows)
}

/// Returns the users to write when access control is enabled.
fn enable(access: &Access, sender: &Permissions, request: &wire::AccessEnable) -> Result<Vec<AccessRow>, Unchanged> {
    let own = sender.user();
    if own.is_some_and(|own| access.is_root(own)) {
        return Ok(Vec::new());
    }
    let roots: Vec<&str> = access.users().filter(|(name, _)| access.is_root(name)).map(|(name, _)| name).collect();
    if request.by_password && roots.iter().any(|name| access.user(name).is_some_and(|user| user.password.is_some())) {
        return Ok(Vec::new());
    }
    let advice =
        "grant the role to the user who enables access control, so that this user can disable access control again";
    match (roots.as_slice(), own) {
        ([], Some(own)) if request.become_root => {
            check_name(own, "a user")?;
            let mut user = access.user(own).cloned().unwrap_or_default();
            user.roles.insert(ROOT.to_owned());
            Ok(vec![AccessRow::User(own.to_owned(), Some(user))])
        }
        ([], _) => conflict(AccessRefusal::NoRoot, format!("no user has the role `root`; {advice}")),
        ([root, ..], Some(own)) => {
            let message = format!("user `{own}` does not have the role `root` (`{root}` does); {advice}");
            conflict(AccessRefusal::NoRoot, message)
        }
        ([root, ..], None) => {
            let message =
                format!("this request names no user; send it as a user with the role `root`, such as `{root}`");
            conflict(AccessRefusal::NoRoot, message)
        }
    }
}

/// Whether some user has the role `root` once these rows are written.
fn has_root_after(access: &Access, rows: &[AccessRow]) -> bool {
    let written = |name: &str| {
        rows.iter().rev().find_map(|row| match row {
            AccessRow::User(written, user) if written == name => Some(user.as_ref()),
            AccessRow::User(..) | AccessRow::Role(..) => None,
        })
    };
    let is_root = |user: &User| user.roles.contains(ROOT);
    access.users().any(|(name, user)| written(name).unwrap_or(Some(user)).is_some_and(is_root))
        || rows.iter().any(|row| matches!(row, AccessRow::User(_, Some(user)) if is_root(user)))
}

/// The reply to a change that was not made.
pub(crate) fn unchanged_reply(unchanged: Unchanged, revision: u64, access: &Access) -> Response {
    let (refusal, message) = match unchanged {
        Unchanged::Refused(refused) => return Response::Error(*refused),
        Unchanged::Conflict(refusal, message) => (refusal, message),
        Unchanged::AlreadyDone => (AccessRefusal::None, String::new()),
    };
    Response::AccessChange(wire::AccessChangeReply {
        header: Some(wire::Header { revision, index: 0 }),
        access_revision: access.revision(),
        refusal: refusal.into(),
        message,
    })
}

/// Executes a query for users and roles.
pub(super) fn show<E: Engine>(
    reader: &StateReader<E>,
    sender: &Permissions,
    request: &wire::AccessShowRequest,
) -> Result<Response, QueryError> {
    let access = reader.access();
    let own = sender.user().unwrap_or_default();
    sender.check(reader, |access, name| match &request.what {
        None => Ok(()),
        Some(What::User(user)) if user == name => access.may_ask(name),
        Some(What::Role(role)) if access.user(name).is_some_and(|user| user.roles.contains(role)) => Ok(()),
        Some(What::User(_) | What::Role(_) | What::Users(_) | What::Roles(_)) => access.may_govern(name),
    })?;
    let mut reply = wire::AccessShowReply {
        header: Some(wire::Header { revision: reader.revision(), index: 0 }),
        enabled: access.is_on(),
        access_revision: access.revision(),
        own_name: own.to_owned(),
        ..wire::AccessShowReply::default()
    };
    match &request.what {
        None => {}
        Some(What::User(name)) => match access.user(name) {
            Some(user) => reply.users.push(wire_user(name, user)),
            None => (reply.refusal, reply.message) = (AccessRefusal::UserUnknown.into(), no_user(name)),
        },
        Some(What::Role(name)) => match access.role(name) {
            Some(role) => reply.roles.push(wire_role(name, role)),
            None if name == ROOT => reply.roles.push(wire_role(name, &Role::default())),
            None => (reply.refusal, reply.message) = (AccessRefusal::RoleUnknown.into(), no_role(name)),
        },
        Some(What::Users(_)) => reply.users = access.users().map(|(name, user)| wire_user(name, user)).collect(),
        Some(What::Roles(_)) => reply.roles = access.roles().map(|(name, role)| wire_role(name, role)).collect(),
    }
    Ok(Response::AccessShow(reply))
}

fn wire_user(name: &str, user: &User) -> wire::User {
    let roles = user.roles.iter().cloned().collect();
    wire::User { name: name.to_owned(), roles, has_password: user.password.is_some() }
}

fn wire_role(name: &str, role: &Role) -> wire::Role {
    let permissions = role.permissions.iter().map(|permission| {
        let range = wire::KeyRange { start: permission.start.clone(), end: permission.end.clone() };
        wire::Permission { range: Some(range), read: permission.read, write: permission.write }
    });
    wire::Role { name: name.to_owned(), permissions: permissions.collect() }
}

#[cfg(test)]
mod tests;
