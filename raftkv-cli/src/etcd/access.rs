//! Reads the users and roles of etcd. Only a snapshot has their passwords (`migrate/passwords.rs`).

use super::Etcd;
use super::connection::{has_no_access_control, is_denied};
use crate::failure::{self, Failure};
use client::{Client, Permission, Role};
use etcd_api::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListRequest, AuthRoleListResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserGetRequest, AuthUserGetResponse, AuthUserListRequest, AuthUserListResponse,
    AuthenticateRequest, AuthenticateResponse,
};
use futures_util::stream::{StreamExt, iter};
use protocol::migration::permissions;
use protocol::proto::client as wire;
use std::collections::BTreeMap;
use tonic::{Code, Status};

pub(super) const ROOT: &str = "root";
/// The number of users or roles that are read at the same time.
const CALLS_MAX: usize = 32;

/// Whether etcd has access control.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct AccessStatus {
    pub(super) is_enabled: bool,
    /// Increases with each change of users and roles. Version 3.4 does not report it.
    pub(super) revision: Option<u64>,
}

/// The users and roles of etcd.
#[derive(Default, PartialEq)]
pub(super) struct Definitions {
    /// The roles of each user.
    pub(super) users: BTreeMap<String, Vec<String>>,
    pub(super) roles: BTreeMap<String, Vec<Permission>>,
}

/// The access control of etcd at one time.
#[derive(PartialEq)]
pub(super) struct Access {
    pub(super) status: AccessStatus,
    /// `None` if the user may not read the users and roles.
    pub(super) definitions: Option<Definitions>,
}

impl Access {
    pub(super) async fn read(etcd: &Etcd) -> Result<Access, Failure> {
        let status = status(etcd).await?;
        match read_definitions(etcd).await {
            Ok(definitions) => Ok(Access { status, definitions: Some(definitions) }),
            Err(error) if is_denied(&error) => Ok(Access { status, definitions: None }),
            Err(error) => Err(etcd.failure(&error)),
        }
    }

    /// Whether etcd's users and roles have changed since they were read.
    pub(super) async fn is_outdated(&self, etcd: &Etcd) -> Result<bool, Failure> {
        if self.status.revision.is_some() {
            return Ok(status(etcd).await? != self.status);
        }
        Ok(Access::read(etcd).await? != *self)
    }

    /// Whether etcd is known to have this user.
    pub(super) fn has_user(&self, name: &str) -> bool {
        self.definitions.as_ref().is_some_and(|definitions| definitions.users.contains_key(name))
    }
}

/// Refuses to copy protected keys into an etcd in which every client could read them.
pub(crate) async fn check_export(client: &Client, etcd: &Etcd) -> Result<(), Failure> {
    if client.access_status().await?.enabled && !status(etcd).await?.is_enabled {
        return Err(exposure("this cluster", "etcd", "create users and roles in etcd, and run `etcdctl auth enable`"));
    }
    Ok(())
}

/// The same for the other direction.
pub(crate) async fn check_import(client: &Client, etcd: &Etcd) -> Result<(), Failure> {
    if !client.access_status().await?.enabled && status(etcd).await?.is_enabled {
        return Err(exposure("etcd", "this cluster", "raftkv-cli auth enable --become-root"));
    }
    Ok(())
}

fn exposure(source: &str, target: &str, remedy: &str) -> Failure {
    let cause =
        format!("{source} has access control, but every client of {target} could read the keys; nothing was copied");
    Failure::new(failure::Code::Unsafe, cause).with_next(format!("{remedy}; or accept this with --allow-open"))
}

pub(super) async fn status(etcd: &Etcd) -> Result<AccessStatus, Failure> {
    let is_enabled = match etcd.call::<_, AuthStatusResponse>("Auth/AuthStatus", AuthStatusRequest {}).await {
        Ok(status) => return Ok(AccessStatus { is_enabled: status.enabled, revision: Some(status.auth_revision) }),
        Err(status) if is_denied(&status) => true,
        // Before version 3.5, only the error of a login tells.
        Err(status) if status.code() == Code::Unimplemented => {
            let login = etcd.call::<_, AuthenticateResponse>("Auth/Authenticate", AuthenticateRequest::default()).await;
            !login.is_err_and(|status| has_no_access_control(&status))
        }
        Err(status) => return Err(etcd.failure(&status)),
    };
    Ok(AccessStatus { is_enabled, revision: None })
}

async fn read_definitions(etcd: &Etcd) -> Result<Definitions, Status> {
    let users = etcd.call::<_, AuthUserListResponse>("Auth/UserList", AuthUserListRequest {}).await?.users;
    let mut roles = etcd.call::<_, AuthRoleListResponse>("Auth/RoleList", AuthRoleListRequest {}).await?.roles;
    roles.retain(|name| name != ROOT);
    let roles_of = async |name| {
        let user: AuthUserGetResponse = etcd.call("Auth/UserGet", AuthUserGetRequest { name }).await?;
        Ok(user.roles)
    };
    let permissions_of = async |role| {
        let role: AuthRoleGetResponse = etcd.call("Auth/RoleGet", AuthRoleGetRequest { role }).await?;
        let permissions = permissions::from_etcd(role.perm.into_iter().map(|it| (it.perm_type, it.key, it.range_end)));
        Ok(Role::from(wire::Role { permissions, ..wire::Role::default() }).permissions)
    };
    Ok(Definitions { users: read_each(users, roles_of).await?, roles: read_each(roles, permissions_of).await? })
}

async fn read_each<T>(
    names: Vec<String>,
    read: impl AsyncFn(String) -> Result<T, Status>,
) -> Result<BTreeMap<String, T>, Status> {
    let mut found = BTreeMap::new();
    let mut results = iter(names).map(async |name| (name.clone(), read(name).await)).buffer_unordered(CALLS_MAX);
    while let Some((name, result)) = results.next().await {
        match result {
            Ok(value) => found.extend([(name, value)]),
            // It was deleted after it was listed.
            Err(status) if status.message().contains("name not found") => {}
            Err(status) => return Err(status),
        }
    }
    Ok(found)
}
