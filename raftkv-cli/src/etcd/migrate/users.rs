//! Gives etcd's users and roles the same rights in this cluster, and nobody else any more rights.

use super::destination::{Notes, change_notes, check_owner};
use super::passwords;
use crate::etcd::Etcd;
use crate::etcd::access::{Access, Definitions, ROOT};
use crate::failure::{Code, Failure};
use crate::output::printable;
use client::{AccessChange, AccessStatus, Client, User};
use protocol::migration::notes::{BARRED, COPIED, LOGIN_NEEDS_CERTIFICATE, SET};
use std::collections::{BTreeMap, BTreeSet};

/// The restrictions that keep clients at the access that etcd allowed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Guards {
    /// Whether certificates from etcd's CA are kept from acting as users that exist only here. They
    /// are always kept from acting as the operator.
    pub(super) bars_other_users: bool,
    /// Whether they are kept from acting as etcd's users, because etcd ignores their names.
    pub(super) bars_copied_users: bool,
    pub(super) login_needs_certificate: bool,
}

/// Copies users, roles and passwords, and enables access control if etcd has it. Returns what was copied.
///
/// The cluster does not tie these changes to the migration's `owner`. Each of them is therefore preceded
/// by a check, so that a process that has stalled does not undo the work of its successor.
pub(super) async fn copy(client: &Client, owner: u64, etcd: &Etcd, guards: Guards) -> Result<Access, Failure> {
    let apply = async |change| {
        check_owner(client, owner).await?;
        Ok::<_, Failure>(client.change_access(change).await?)
    };
    let access = Access::read(etcd).await?;
    let own = client.access_status().await?;
    if let Some(cause) = name_conflict(&access, &own.own_name) {
        return Err(Failure::new(Code::Unsafe, cause));
    }
    let notes = Notes::read(client).await?;
    let mut existing = client.users().await?;
    let is_deleted = |user: &mut User| {
        let is_gone = access.definitions.is_some() && !access.has_user(&user.name);
        is_gone && user.name != own.own_name && notes.has(COPIED, &user.name)
    };
    for user in existing.extract_if(.., is_deleted).collect::<Vec<_>>() {
        apply(AccessChange::DeleteUser(user.name)).await?;
    }
    // The notes come before the users, so that no user is ever unprotected.
    let wanted = wanted_notes(&access, &existing, &own.own_name, guards);
    let owned =
        notes.names().filter(|name| [BARRED, COPIED, LOGIN_NEEDS_CERTIFICATE].iter().any(|it| name.starts_with(it)));
    let present: BTreeSet<String> = owned.cloned().collect();
    check_owner(client, owner).await?;
    let changed = wanted.symmetric_difference(&present);
    change_notes(client, changed.map(|name| (name.clone(), if wanted.contains(name) { SET } else { b"" }.into())))
        .await?;

    let Some(definitions) = &access.definitions else { return Ok(access) };
    if access.status.is_enabled && !own.enabled {
        for change in enabling(&own, &existing) {
            apply(change).await?;
        }
    }
    let changes = [role_changes(client, definitions).await?, user_changes(client, definitions, &own.own_name).await?];
    for change in changes.concat() {
        apply(change).await?;
    }
    passwords::copy(client, owner, etcd, &access, &own).await?;
    Ok(access)
}

/// Describes the conflict if one of etcd's users would get the operator's role `root`.
pub(super) fn name_conflict(access: &Access, own: &str) -> Option<String> {
    let roles = access.definitions.as_ref().filter(|_| access.status.is_enabled)?.users.get(own)?;
    (!roles.iter().any(|role| role == ROOT)).then(|| {
        format!(
            "etcd's user `{}` would become an administrator, because this command runs under the same name; use a \
             certificate with another name",
            printable(own.as_bytes(), 64)
        )
    })
}

fn wanted_notes(access: &Access, existing: &[User], own: &str, guards: Guards) -> BTreeSet<String> {
    let copied = || access.definitions.iter().flat_map(|it| it.users.keys().map(String::as_str));
    let mut notes: BTreeSet<String> = copied().map(|name| [COPIED, name].concat()).collect();
    if access.status.is_enabled {
        let others = existing.iter().map(|user| &user.name[..]);
        let others = others.filter(|_| guards.bars_other_users && access.definitions.is_some());
        let only_here = others.chain([own]).filter(|name| !access.has_user(name));
        let barred = only_here.chain(copied().filter(|_| guards.bars_copied_users));
        notes.extend(barred.map(|name| [BARRED, name].concat()));
        notes.extend(guards.login_needs_certificate.then(|| LOGIN_NEEDS_CERTIFICATE.to_owned()));
    }
    notes
}

/// The operator must stay an administrator, even if etcd's own `root` already exists here.
fn enabling(own: &AccessStatus, existing: &[User]) -> [AccessChange; 2] {
    let name = own.own_name.clone();
    let change = match existing.iter().any(|user| user.name == name) {
        true => AccessChange::GrantRole { user: name, role: ROOT.to_owned() },
        false => AccessChange::AddUser { name, roles: vec![ROOT.to_owned()] },
    };
    [change, AccessChange::Enable { become_root: false }]
}

async fn role_changes(client: &Client, definitions: &Definitions) -> Result<Vec<AccessChange>, Failure> {
    let (existing, mut changes) = (client.roles().await?, Vec::new());
    for (name, wanted) in &definitions.roles {
        let granted = existing.iter().find(|role| role.name == *name).map(|role| &role.permissions[..]);
        changes.extend(granted.is_none().then(|| AccessChange::AddRole(name.clone())));
        let granted = granted.unwrap_or_default();
        for extra in granted.iter().filter(|permission| !wanted.contains(permission)) {
            changes.push(AccessChange::RevokePermission { role: name.clone(), range: extra.range.clone() });
        }
        for missing in wanted.iter().filter(|permission| !granted.contains(permission)) {
            changes.push(AccessChange::GrantPermission { role: name.clone(), permission: missing.clone() });
        }
    }
    Ok(changes)
}

async fn user_changes(client: &Client, definitions: &Definitions, own: &str) -> Result<Vec<AccessChange>, Failure> {
    let existing: BTreeMap<_, _> = client.users().await?.into_iter().map(|user| (user.name, user.roles)).collect();
    let mut changes = Vec::new();
    for (name, wanted) in &definitions.users {
        let Some(granted) = existing.get(name) else {
            changes.push(AccessChange::AddUser { name: name.clone(), roles: wanted.clone() });
            continue;
        };
        for extra in granted.iter().filter(|role| !wanted.contains(role) && name != own) {
            changes.push(AccessChange::RevokeRole { user: name.clone(), role: extra.clone() });
        }
        for missing in wanted.iter().filter(|role| !granted.contains(role)) {
            changes.push(AccessChange::GrantRole { user: name.clone(), role: missing.clone() });
        }
    }
    Ok(changes)
}
