//! Gives etcd's users and roles the same rights in this cluster, and nobody else any more rights.

use super::destination::{Notes, change_notes, check_owner};
use super::passwords;
use crate::etcd::Etcd;
use crate::etcd::access::{Access, Definitions, ROOT};
use crate::failure::{Code, Failure};
use crate::output::{print_stderr, printable};
use crate::tokens::issued_credentials;
use client::{AccessChange, AccessStatus, Client, User};
use protocol::migration::notes::{BARRED, COPIED, LOGIN_NEEDS_CERTIFICATE, SET};
use std::collections::{BTreeMap, BTreeSet};

/// The restrictions that keep clients at the access that etcd allowed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Guards {
    /// Whether certificates from etcd's CA are kept from acting as etcd's users, because etcd ignores their names.
    /// They are always kept from acting as the users that exist only here.
    pub(super) bars_copied_users: bool,
    pub(super) login_needs_certificate: bool,
    /// Whether the operator accepts the [`open_credentials`].
    pub(super) allows_open: bool,
}

/// Copies users, roles and passwords, and enables or disables access control as etcd needs it. Returns what was copied.
///
/// The cluster does not tie these changes to the migration's `owner`. Each of them is therefore preceded
/// by a check, so that a process that has stalled does not undo the work of its successor.
pub(super) async fn copy(client: &Client, owner: u64, etcd: &Etcd, guards: Guards) -> Result<Access, Failure> {
    let apply = async |change| {
        check_owner(client, owner).await?;
        Ok::<_, Failure>(client.change_access(change).await?)
    };
    let access = Access::read(etcd).await?;
    let mut own = client.access_status().await?;
    if let Some(cause) = name_conflict(&access, &own.own_name) {
        return Err(Failure::new(Code::Unsafe, cause));
    }
    if let Some(cause) = open_credentials(client, &access, &own).await?.filter(|_| !guards.allows_open) {
        return Err(Failure::new(Code::Unsafe, cause).with_next("revoke them, or accept this with --allow-open"));
    }
    let notes = Notes::read(client).await?;
    let mut existing = client.users().await?;
    if own.enabled && opens(&access, &existing) {
        apply(AccessChange::Disable).await?;
        own.enabled = false;
        print_stderr("access control is now disabled, as in etcd; to enable it: raftkv-cli auth enable");
    }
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

/// Describes the credentials that any client of this open cluster could have issued for one of etcd's users.
pub(super) async fn open_credentials(
    client: &Client,
    access: &Access,
    own: &AccessStatus,
) -> Result<Option<String>, Failure> {
    let issued = if access.status.is_enabled && !own.enabled { issued_credentials(client).await? } else { Vec::new() };
    let cause = "etcd has access control, but any client of this cluster could have issued these credentials";
    Ok((!issued.is_empty()).then(|| format!("{cause}: {}", issued.join("; "))))
}

/// Whether access control is disabled for etcd's clients, which have no users. Any user but the first shows that the
/// operator wants access control.
pub(super) fn opens(access: &Access, existing: &[User]) -> bool {
    !access.status.is_enabled && existing.iter().all(|user| user.name == pki::FIRST_USER)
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
        let others = others.filter(|_| access.definitions.is_some());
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
