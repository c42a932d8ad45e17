//! Copies the users and roles of etcd. Its API does not reveal passwords, so they cannot be copied.

use crate::etcd::Etcd;
use crate::etcd::connection::is_denied;
use crate::failure::{Code, Failure};
use crate::output::printable;
use client::{AccessChange, Client, Permission, Range, User};
use etcd_api::authpb::{self, permission};
use etcd_api::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListRequest, AuthRoleListResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserGetRequest, AuthUserGetResponse, AuthUserListRequest, AuthUserListResponse,
    AuthenticateRequest, AuthenticateResponse,
};
use std::collections::BTreeMap;
use tonic::Status;

pub(super) const ROOT: &str = "root";

/// Whether etcd has access control.
pub(super) struct AccessStatus {
    pub(super) is_enabled: bool,
    /// Increases with each change of users and roles. It is zero if etcd does not report it.
    pub(super) revision: u64,
}

/// The users and roles of etcd.
#[derive(Default)]
pub(super) struct Definitions {
    /// The roles of each user.
    pub(super) users: BTreeMap<String, Vec<String>>,
    pub(super) roles: BTreeMap<String, Vec<Permission>>,
}

pub(super) async fn status(etcd: &Etcd) -> Result<AccessStatus, Failure> {
    let is_enabled = match etcd.call::<_, AuthStatusResponse>("Auth/AuthStatus", AuthStatusRequest {}).await {
        Ok(status) => return Ok(AccessStatus { is_enabled: status.enabled, revision: status.auth_revision }),
        Err(status) if is_denied(&status) => true,
        // Before version 3.5, only the error of a login tells.
        Err(status) if status.code() == tonic::Code::Unimplemented => {
            let login = etcd.call::<_, AuthenticateResponse>("Auth/Authenticate", AuthenticateRequest::default()).await;
            !login.is_err_and(|status| status.message().contains("authentication is not enabled"))
        }
        Err(status) => return Err(etcd.failure(&status)),
    };
    Ok(AccessStatus { is_enabled, revision: 0 })
}

/// Returns `None` if the user may not read the users and roles.
pub(super) async fn definitions(etcd: &Etcd) -> Result<Option<Definitions>, Failure> {
    match read_definitions(etcd).await {
        Ok(definitions) => Ok(Some(definitions)),
        Err(status) if is_denied(&status) => Ok(None),
        Err(status) => Err(etcd.failure(&status)),
    }
}

async fn read_definitions(etcd: &Etcd) -> Result<Definitions, Status> {
    let mut found = Definitions::default();
    for name in etcd.call::<_, AuthUserListResponse>("Auth/UserList", AuthUserListRequest {}).await?.users {
        let user: AuthUserGetResponse = etcd.call("Auth/UserGet", AuthUserGetRequest { name: name.clone() }).await?;
        found.users.insert(name, user.roles);
    }
    let roles = etcd.call::<_, AuthRoleListResponse>("Auth/RoleList", AuthRoleListRequest {}).await?.roles;
    for name in roles.into_iter().filter(|name| name != ROOT) {
        let role: AuthRoleGetResponse = etcd.call("Auth/RoleGet", AuthRoleGetRequest { role: name.clone() }).await?;
        found.roles.insert(name, role.perm.into_iter().filter_map(permission_of).collect());
    }
    Ok(found)
}

/// Returns `None` for a permission that covers no key, which old versions of etcd accepted.
fn permission_of(granted: authpb::Permission) -> Option<Permission> {
    let (read, write) = (granted.perm_type() != permission::Type::Write, granted.perm_type() != permission::Type::Read);
    let range = match &granted.range_end[..] {
        [] => Range::key(granted.key),
        // The key `\0` is the first key, so this means all keys.
        [0] if granted.key == [0][..] => Range::all(),
        [0] => Range::from(granted.key),
        _ => Range::between(granted.key, granted.range_end),
    };
    (!range.is_empty()).then_some(Permission { range, read, write })
}

/// Enables access control if etcd has it, and gives etcd's users and roles the same rights here.
/// Deletes those of the `earlier_users` that etcd no longer has. Returns etcd's revision of its users.
pub(super) async fn copy(client: &Client, etcd: &Etcd, earlier_users: &[String]) -> Result<u64, Failure> {
    let status = status(etcd).await?;
    let Some(definitions) = definitions(etcd).await? else { return Ok(status.revision) };
    let own = client.access_status().await?;
    if status.is_enabled && !own.enabled {
        // This process must stay an administrator, even if etcd's own `root` already exists here.
        let change = match client.users().await?.iter().any(|user| user.name == own.own_name) {
            true => AccessChange::GrantRole { user: own.own_name.clone(), role: ROOT.to_owned() },
            false => AccessChange::AddUser { name: own.own_name.clone(), roles: vec![ROOT.to_owned()] },
        };
        client.change_access(change).await?;
        client.change_access(AccessChange::Enable { become_root: false }).await?;
    }
    let changes =
        [role_changes(client, &definitions).await?, user_changes(client, etcd, &definitions, &own.own_name).await?];
    for change in changes.concat() {
        client.change_access(change).await?;
    }
    for User { name, .. } in client.users().await? {
        if earlier_users.contains(&name) && !definitions.users.contains_key(&name) && name != own.own_name {
            client.change_access(AccessChange::DeleteUser(name)).await?;
        }
    }
    Ok(status.revision)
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

async fn user_changes(
    client: &Client,
    etcd: &Etcd,
    definitions: &Definitions,
    own: &str,
) -> Result<Vec<AccessChange>, Failure> {
    let (existing, mut changes) = (client.users().await?, Vec::new());
    for (name, wanted) in &definitions.users {
        let user = existing.iter().find(|user| user.name == *name);
        changes.extend(user.is_none().then(|| AccessChange::AddUser { name: name.clone(), roles: Vec::new() }));
        let granted = user.map_or(&[][..], |user| &user.roles);
        for extra in granted.iter().filter(|role| !wanted.contains(role) && name != own) {
            changes.push(AccessChange::RevokeRole { user: name.clone(), role: extra.clone() });
        }
        for missing in wanted.iter().filter(|role| !granted.contains(role)) {
            changes.push(AccessChange::GrantRole { user: name.clone(), role: missing.clone() });
        }
        if let Some((_, password)) = etcd.user().filter(|(login, _)| login == name)
            && user.is_none_or(|user| !user.has_password)
        {
            changes.push(AccessChange::SetPassword { user: name.clone(), password: Some(password.clone()) });
        }
    }
    Ok(changes)
}

/// Returns the users of etcd that have no password here, and that will not get one from the command
/// line.
pub(super) async fn without_password(
    client: &Client,
    etcd: &Etcd,
    definitions: &Definitions,
) -> Result<Vec<String>, Failure> {
    let existing = client.users().await?;
    let has_password = |name: &String| {
        existing.iter().any(|user| user.name == *name && user.has_password)
            || etcd.user().is_some_and(|(login, _)| login == name)
    };
    Ok(definitions.users.keys().filter(|name| !has_password(name)).map(|name| printable(name.as_bytes(), 64)).collect())
}

/// Refuses a cut-over that would lock out the programs that log in with a password.
pub(super) async fn check_passwords(client: &Client, etcd: &Etcd) -> Result<(), Failure> {
    if !status(etcd).await?.is_enabled {
        return Ok(());
    }
    let users = without_password(client, etcd, &definitions(etcd).await?.unwrap_or_default()).await?;
    if users.is_empty() {
        return Ok(());
    }
    let cause = format!("etcd was not fenced, because these users have no password here: {}", users.join(", "));
    let next = "run `raftkv-cli user password NAME` for each, and then this command again; if they log in with \
                certificates, add --allow-missing-passwords";
    Err(Failure::new(Code::Unsafe, cause).with_next(next))
}
