//! The `Auth` service: users, roles and password logins.
//!
//! Clients send the token from `Authenticate` in the metadata of later calls. `api/http/access.rs`
//! checks that token.

use super::EtcdApi;
use super::call::reply;
use super::errors;
use bytes::Bytes;
use etcd_api::authpb::{Permission, permission};
use etcd_api::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest,
    AuthRoleGetResponse, AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthStatusResponse, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthenticateRequest, AuthenticateResponse,
};
use protocol::migration::permissions;
use protocol::proto::client as wire;
use tonic::Status;
use wire::AccessRefusal;
use wire::access_change_request::Change;
use wire::access_show_request::What;

/// The name of the role with all permissions, and of the user who has that role in etcd.
const ROOT: &str = "root";

/// The responses to all changes have only a header, and so the same encoding.
type Changed = etcd_api::etcdserverpb::AuthEnableResponse;

impl EtcdApi {
    pub(super) async fn auth_enable(&self, _: AuthEnableRequest) -> Result<Changed, Status> {
        // As in etcd, a user `root` with the `root` role must exist, unless there is nothing to do.
        let root = self.show(What::User(ROOT.to_owned())).await?;
        if !self.ticket.state().is_guarded() {
            let root = root.users.first().ok_or_else(errors::root_user_not_found)?;
            if !root.roles.iter().any(|role| role == ROOT) {
                return Err(errors::root_role_not_granted());
            }
        }
        let enable = Change::Enable(wire::AccessEnable { become_root: false, by_password: true });
        self.change_access(enable).await
    }

    pub(super) async fn auth_disable(&self, _: AuthDisableRequest) -> Result<Changed, Status> {
        self.change_access(Change::Disable(true)).await
    }

    pub(super) async fn auth_status(&self, _: AuthStatusRequest) -> Result<AuthStatusResponse, Status> {
        let access = self.ticket.state().reader().access();
        Ok(AuthStatusResponse {
            header: Some(self.newest_header()),
            enabled: access.is_on(),
            auth_revision: access.revision(),
        })
    }

    pub(super) async fn authenticate(&self, request: AuthenticateRequest) -> Result<AuthenticateResponse, Status> {
        if !self.ticket.state().is_guarded() {
            return Err(errors::auth_not_enabled());
        }
        let token = self.ticket.log_in(request.name, request.password).await.map_err(|refused| {
            let is_wrong = matches!(refused.code(), wire::ErrorCode::Permission | wire::ErrorCode::Invalid);
            if is_wrong { errors::auth_failed() } else { errors::status_of(refused) }
        })?;
        Ok(AuthenticateResponse { header: Some(self.newest_header()), token })
    }

    pub(super) async fn user_add(&self, request: AuthUserAddRequest) -> Result<Changed, Status> {
        let AuthUserAddRequest { name, password, options, hashed_password } = request;
        refuse_hash(&hashed_password)?;
        let has_password = !options.is_some_and(|options| options.no_password);
        let password = non_empty_password(password).filter(|_| has_password);
        let add = wire::NewUser { name: require_name(name, errors::user_empty)?, password, roles: Vec::new() };
        self.change_access(Change::AddUser(add)).await
    }

    pub(super) async fn user_get(&self, request: AuthUserGetRequest) -> Result<AuthUserGetResponse, Status> {
        let found = self.show_or_fail(What::User(request.name)).await?;
        let roles = found.users.into_iter().next().ok_or_else(errors::user_not_found)?.roles;
        Ok(AuthUserGetResponse { header: Some(self.newest_header()), roles })
    }

    pub(super) async fn user_list(&self, _: AuthUserListRequest) -> Result<AuthUserListResponse, Status> {
        let users = self.show_or_fail(What::Users(true)).await?.users.into_iter().map(|user| user.name).collect();
        Ok(AuthUserListResponse { header: Some(self.newest_header()), users })
    }

    pub(super) async fn user_delete(&self, request: AuthUserDeleteRequest) -> Result<Changed, Status> {
        self.change_access(Change::DeleteUser(request.name)).await
    }

    pub(super) async fn user_change_password(&self, request: AuthUserChangePasswordRequest) -> Result<Changed, Status> {
        let AuthUserChangePasswordRequest { name, password, hashed_password } = request;
        refuse_hash(&hashed_password)?;
        let change = Change::SetPassword(wire::Password { user: name, password: non_empty_password(password) });
        self.change_access(change).await
    }

    pub(super) async fn user_grant_role(&self, request: AuthUserGrantRoleRequest) -> Result<Changed, Status> {
        let AuthUserGrantRoleRequest { user, role } = request;
        self.change_access(Change::GrantRole(wire::UserRole { user, role })).await
    }

    pub(super) async fn user_revoke_role(&self, request: AuthUserRevokeRoleRequest) -> Result<Changed, Status> {
        let AuthUserRevokeRoleRequest { name: user, role } = request;
        self.change_access(Change::RevokeRole(wire::UserRole { user, role })).await
    }

    pub(super) async fn role_add(&self, request: AuthRoleAddRequest) -> Result<Changed, Status> {
        let name = require_name(request.name, errors::role_empty)?;
        self.change_access(Change::AddRole(name)).await
    }

    pub(super) async fn role_get(&self, request: AuthRoleGetRequest) -> Result<AuthRoleGetResponse, Status> {
        let name = request.role;
        let header = Some(self.newest_header());
        let found = self.show_or_fail(What::Role(name.clone())).await?;
        if name == ROOT {
            let everything = Permission {
                perm_type: permission::Type::Readwrite.into(),
                key: Bytes::new(),
                range_end: Bytes::from_static(&[0]),
            };
            return Ok(AuthRoleGetResponse { header, perm: vec![everything] });
        }
        let role = found.roles.into_iter().next().ok_or_else(errors::role_not_found)?;
        let perm = role.permissions.into_iter().map(to_etcd_permission).collect();
        Ok(AuthRoleGetResponse { header, perm })
    }

    pub(super) async fn role_list(&self, _: AuthRoleListRequest) -> Result<AuthRoleListResponse, Status> {
        let roles = self.show_or_fail(What::Roles(true)).await?.roles.into_iter().map(|role| role.name).collect();
        Ok(AuthRoleListResponse { header: Some(self.newest_header()), roles })
    }

    pub(super) async fn role_delete(&self, request: AuthRoleDeleteRequest) -> Result<Changed, Status> {
        self.change_access(Change::DeleteRole(request.role)).await
    }

    pub(super) async fn role_grant_permission(
        &self,
        request: AuthRoleGrantPermissionRequest,
    ) -> Result<Changed, Status> {
        let AuthRoleGrantPermissionRequest { name: role, perm } = request;
        let asked = perm.ok_or_else(errors::permission_not_given)?;
        let permission = from_etcd(asked).ok_or_else(errors::invalid_auth_management)?;
        let change = Change::GrantPermission(wire::RolePermission { role, permission: Some(permission) });
        self.change_access(change).await
    }

    pub(super) async fn role_revoke_permission(
        &self,
        request: AuthRoleRevokePermissionRequest,
    ) -> Result<Changed, Status> {
        let AuthRoleRevokePermissionRequest { role, key, range_end } = request;
        let revoked = Permission { key, range_end, ..Permission::default() };
        let permission = from_etcd(revoked).ok_or_else(errors::permission_not_granted)?;
        let change = Change::RevokePermission(wire::RolePermission { role, permission: Some(permission) });
        self.change_access(change).await
    }

    async fn change_access(&self, change: Change) -> Result<Changed, Status> {
        let request = wire::AccessChangeRequest { change: Some(change), session: None };
        let reply = reply!(self.call(protocol::Request::AccessChange(request)).await, AccessChange)?;
        check_refusal(reply.refusal())?;
        Ok(Changed { header: Some(self.applied(reply.header).await?) })
    }

    async fn show_or_fail(&self, what: What) -> Result<wire::AccessShowReply, Status> {
        let reply = self.show(what).await?;
        check_refusal(reply.refusal())?;
        Ok(reply)
    }

    async fn show(&self, what: What) -> Result<wire::AccessShowReply, Status> {
        reply!(self.call(protocol::Request::AccessShow(wire::AccessShowRequest { what: Some(what) })).await, AccessShow)
    }
}

fn check_refusal(refusal: AccessRefusal) -> Result<(), Status> {
    Err(match refusal {
        AccessRefusal::None => return Ok(()),
        AccessRefusal::UserUnknown => errors::user_not_found(),
        AccessRefusal::UserExists => errors::user_exists(),
        AccessRefusal::RoleUnknown => errors::role_not_found(),
        AccessRefusal::RoleExists => errors::role_exists(),
        AccessRefusal::RoleNotGranted => errors::role_not_granted(),
        AccessRefusal::PermissionNotGranted => errors::permission_not_granted(),
        AccessRefusal::NoRoot => errors::invalid_auth_management(),
    })
}

/// etcd's servers fill in this field for their own log. Ignoring it would leave the user without a password.
fn refuse_hash(hashed_password: &str) -> Result<(), Status> {
    let cause = "raftkv does not accept hashedPassword; send the password itself in the field password";
    if hashed_password.is_empty() { Ok(()) } else { Err(Status::invalid_argument(cause)) }
}

/// Treats an empty password as no password. etcd accepts an empty password, but raftkv does not
/// allow a login with it.
fn non_empty_password(password: String) -> Option<String> {
    (!password.is_empty()).then_some(password)
}

fn require_name(name: String, empty: fn() -> Status) -> Result<String, Status> {
    if name.is_empty() { Err(empty()) } else { Ok(name) }
}

/// Returns `None` for a permission that allows nothing.
fn from_etcd(Permission { perm_type, key, range_end }: Permission) -> Option<wire::Permission> {
    let mut permission = permissions::from_etcd([(perm_type, key.clone(), range_end)]).pop()?;
    // A leader of version 0.3.0 compares ranges exactly, and has stored `\0` as the start of all keys. With
    // another start, it would leave the stored permission in place and still report success.
    permission.range.as_mut()?.start = key;
    Some(permission)
}

fn to_etcd_permission(permission: wire::Permission) -> Permission {
    let perm_type = match (permission.read, permission.write) {
        (true, true) => permission::Type::Readwrite,
        (false, true) => permission::Type::Write,
        (_, false) => permission::Type::Read,
    };
    let wire::KeyRange { start, end } = permission.range.unwrap_or_default();
    // In etcd, a permission that starts at the empty key allows nothing. The first key is `\0`.
    let key = if start.is_empty() && end.as_deref() != Some(&[0]) { Bytes::from_static(&[0]) } else { start };
    let range_end = match end {
        None => Bytes::from_static(&[0]),
        Some(end) if end.split_last() == Some((&0, &key[..])) => Bytes::new(),
        Some(end) => end,
    };
    Permission { perm_type: perm_type.into(), key, range_end }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permission_for_all_keys_names_the_range_that_version_0_3_0_stores() {
        let first = Bytes::from_static(&[0]);
        let all = Permission { perm_type: 0, key: first.clone(), range_end: first.clone() };
        assert_eq!(from_etcd(all).unwrap().range, Some(wire::KeyRange { start: first, end: None }));
    }
}
