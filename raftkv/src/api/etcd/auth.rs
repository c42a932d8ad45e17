//! The `Auth` service: users, roles and password logins.
//!
//! Clients send the token from `Authenticate` in the metadata of later calls. `api/http/access.rs`
//! checks that token.

use super::EtcdApi;
use super::call::reply;
use super::errors;
use super::kv::ranges::range_of;
use crate::clock::wall_clock_ms;
use crate::service::pipeline::Sender;
use crate::service::sharing::load::Traffic;
use bytes::Bytes;
use etcd_api::authpb::{Permission, permission};
use etcd_api::etcdserverpb::auth_server::Auth;
use etcd_api::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse, AuthRoleAddRequest,
    AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse, AuthRoleGetRequest, AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest, AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest, AuthStatusResponse,
    AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest, AuthUserChangePasswordResponse,
    AuthUserDeleteRequest, AuthUserDeleteResponse, AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest,
    AuthUserGrantRoleResponse, AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse, ResponseHeader,
};
use protocol::internal::formats::printable;
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};
use transport::proto::client as wire;
use wire::AccessRefusal;
use wire::access_change_request::Change;
use wire::access_show_request::What;

/// Anybody can send a name with a login, so the access log shortens it.
const LOGGED_NAME_MAX: usize = 128;

/// The name of the role with all permissions, and of the user who has that role in etcd.
const ROOT: &str = "root";

#[tonic::async_trait]
impl Auth for EtcdApi {
    async fn auth_enable(&self, _: Request<AuthEnableRequest>) -> Result<Response<AuthEnableResponse>, Status> {
        // As in etcd, a user `root` with the `root` role must exist.
        let root = self.show(What::User(ROOT.to_owned())).await?;
        let root = root.users.first().ok_or_else(errors::root_user_not_found)?;
        if !root.roles.iter().any(|role| role == ROOT) {
            return Err(errors::root_role_not_granted());
        }
        let enable = Change::Enable(wire::AccessEnable { become_root: false, by_password: true });
        let header = Some(self.change_access(enable).await?);
        Ok(Response::new(AuthEnableResponse { header }))
    }

    async fn auth_disable(&self, _: Request<AuthDisableRequest>) -> Result<Response<AuthDisableResponse>, Status> {
        let header = Some(self.change_access(Change::Disable(true)).await?);
        Ok(Response::new(AuthDisableResponse { header }))
    }

    async fn auth_status(&self, _: Request<AuthStatusRequest>) -> Result<Response<AuthStatusResponse>, Status> {
        // Clients call this before they log in.
        let request = transport::Request::AccessShow(wire::AccessShowRequest { what: None });
        let status = reply!(self.caller.call(Sender::NODE, request).await, AccessShow)?;
        Ok(Response::new(AuthStatusResponse {
            header: Some(self.header(status.header.unwrap_or_default().revision)),
            enabled: status.enabled,
            auth_revision: status.access_revision,
        }))
    }

    async fn authenticate(
        &self,
        request: Request<AuthenticateRequest>,
    ) -> Result<Response<AuthenticateResponse>, Status> {
        let AuthenticateRequest { name, password } = request.into_inner();
        self.node().load.count(self.client.sender().source, || Traffic::without_key(name.len() + password.len()));
        // Another member may have just enabled or disabled access control.
        self.caller.catch_up().await;
        self.caller.service().check_recovered().map_err(|refused| errors::status_of(&refused))?;
        if !self.caller.is_guarded() {
            return Err(errors::auth_not_enabled());
        }
        let permit = self.caller.service().host().passwords().login_turn(self.client.key()).await;
        let (answer, logged_in) = oneshot::channel();
        self.caller.service().log_in(name.clone(), password, wall_clock_ms(), move |token| {
            drop(permit);
            // The client may have disconnected.
            let _ = answer.send(token);
        });
        let token = logged_in.await.map_err(|_| errors::stopped())?;
        let token = token.map_err(|refused| {
            self.caller.pipeline().log_if_denied(
                Some(&printable(name.as_bytes(), LOGGED_NAME_MAX)),
                self.client.sender().address(),
                "log_in",
                &refused,
            );
            let is_wrong = matches!(refused.code(), wire::ErrorCode::Permission | wire::ErrorCode::Invalid);
            if is_wrong { errors::auth_failed() } else { errors::status_of(&refused) }
        })?;
        Ok(Response::new(AuthenticateResponse { header: Some(self.newest_header()), token }))
    }

    async fn user_add(&self, request: Request<AuthUserAddRequest>) -> Result<Response<AuthUserAddResponse>, Status> {
        let AuthUserAddRequest { name, password, options, .. } = request.into_inner();
        let has_password = !options.is_some_and(|options| options.no_password);
        let password = non_empty_password(password).filter(|_| has_password);
        let add = wire::NewUser { name: require_name(name, errors::user_empty)?, password, roles: Vec::new() };
        Ok(Response::new(AuthUserAddResponse { header: Some(self.change_access(Change::AddUser(add)).await?) }))
    }

    async fn user_get(&self, request: Request<AuthUserGetRequest>) -> Result<Response<AuthUserGetResponse>, Status> {
        let found = self.show_or_fail(What::User(request.into_inner().name)).await?;
        let roles = found.users.into_iter().next().ok_or_else(errors::user_not_found)?.roles;
        Ok(Response::new(AuthUserGetResponse { header: Some(self.newest_header()), roles }))
    }

    async fn user_list(&self, _: Request<AuthUserListRequest>) -> Result<Response<AuthUserListResponse>, Status> {
        let users = self.show_or_fail(What::Users(true)).await?.users.into_iter().map(|user| user.name).collect();
        Ok(Response::new(AuthUserListResponse { header: Some(self.newest_header()), users }))
    }

    async fn user_delete(
        &self,
        request: Request<AuthUserDeleteRequest>,
    ) -> Result<Response<AuthUserDeleteResponse>, Status> {
        let header = Some(self.change_access(Change::DeleteUser(request.into_inner().name)).await?);
        Ok(Response::new(AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<AuthUserChangePasswordRequest>,
    ) -> Result<Response<AuthUserChangePasswordResponse>, Status> {
        let AuthUserChangePasswordRequest { name, password, .. } = request.into_inner();
        let change = Change::SetPassword(wire::Password { user: name, password: non_empty_password(password) });
        Ok(Response::new(AuthUserChangePasswordResponse { header: Some(self.change_access(change).await?) }))
    }

    async fn user_grant_role(
        &self,
        request: Request<AuthUserGrantRoleRequest>,
    ) -> Result<Response<AuthUserGrantRoleResponse>, Status> {
        let AuthUserGrantRoleRequest { user, role } = request.into_inner();
        let header = Some(self.change_access(Change::GrantRole(wire::UserRole { user, role })).await?);
        Ok(Response::new(AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<AuthUserRevokeRoleRequest>,
    ) -> Result<Response<AuthUserRevokeRoleResponse>, Status> {
        let AuthUserRevokeRoleRequest { name: user, role } = request.into_inner();
        let header = Some(self.change_access(Change::RevokeRole(wire::UserRole { user, role })).await?);
        Ok(Response::new(AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(&self, request: Request<AuthRoleAddRequest>) -> Result<Response<AuthRoleAddResponse>, Status> {
        let name = require_name(request.into_inner().name, errors::role_empty)?;
        Ok(Response::new(AuthRoleAddResponse { header: Some(self.change_access(Change::AddRole(name)).await?) }))
    }

    async fn role_get(&self, request: Request<AuthRoleGetRequest>) -> Result<Response<AuthRoleGetResponse>, Status> {
        let name = request.into_inner().role;
        let header = Some(self.newest_header());
        let found = self.show_or_fail(What::Role(name.clone())).await?;
        if name == ROOT {
            let everything = Permission {
                perm_type: permission::Type::Readwrite.into(),
                key: Bytes::new(),
                range_end: Bytes::from_static(&[0]),
            };
            return Ok(Response::new(AuthRoleGetResponse { header, perm: vec![everything] }));
        }
        let role = found.roles.into_iter().next().ok_or_else(errors::role_not_found)?;
        let perm = role.permissions.into_iter().map(to_etcd_permission).collect();
        Ok(Response::new(AuthRoleGetResponse { header, perm }))
    }

    async fn role_list(&self, _: Request<AuthRoleListRequest>) -> Result<Response<AuthRoleListResponse>, Status> {
        let roles = self.show_or_fail(What::Roles(true)).await?.roles.into_iter().map(|role| role.name).collect();
        Ok(Response::new(AuthRoleListResponse { header: Some(self.newest_header()), roles }))
    }

    async fn role_delete(
        &self,
        request: Request<AuthRoleDeleteRequest>,
    ) -> Result<Response<AuthRoleDeleteResponse>, Status> {
        let header = Some(self.change_access(Change::DeleteRole(request.into_inner().role)).await?);
        Ok(Response::new(AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<AuthRoleGrantPermissionResponse>, Status> {
        let AuthRoleGrantPermissionRequest { name: role, perm } = request.into_inner();
        let asked = perm.ok_or_else(errors::permission_not_given)?;
        let kind = asked.perm_type();
        let permission = wire::Permission {
            range: Some(range(asked.key, asked.range_end)?),
            read: kind != permission::Type::Write,
            write: kind != permission::Type::Read,
        };
        let change = Change::GrantPermission(wire::RolePermission { role, permission: Some(permission) });
        Ok(Response::new(AuthRoleGrantPermissionResponse { header: Some(self.change_access(change).await?) }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<AuthRoleRevokePermissionResponse>, Status> {
        let AuthRoleRevokePermissionRequest { role, key, range_end } = request.into_inner();
        let permission = wire::Permission { range: Some(range(key, range_end)?), ..wire::Permission::default() };
        let change = Change::RevokePermission(wire::RolePermission { role, permission: Some(permission) });
        Ok(Response::new(AuthRoleRevokePermissionResponse { header: Some(self.change_access(change).await?) }))
    }
}

impl EtcdApi {
    async fn change_access(&self, change: Change) -> Result<ResponseHeader, Status> {
        let request = wire::AccessChangeRequest { change: Some(change), session: None };
        let reply = reply!(self.call(transport::Request::AccessChange(request)).await, AccessChange)?;
        check_refusal(reply.refusal())?;
        self.applied(reply.header).await
    }

    async fn show_or_fail(&self, what: What) -> Result<wire::AccessShowReply, Status> {
        let reply = self.show(what).await?;
        check_refusal(reply.refusal())?;
        Ok(reply)
    }

    async fn show(&self, what: What) -> Result<wire::AccessShowReply, Status> {
        reply!(
            self.call(transport::Request::AccessShow(wire::AccessShowRequest { what: Some(what) })).await,
            AccessShow
        )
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

/// Treats an empty password as no password. etcd accepts an empty password, but raftkv does not
/// allow a login with it.
fn non_empty_password(password: String) -> Option<String> {
    (!password.is_empty()).then_some(password)
}

fn require_name(name: String, empty: fn() -> Status) -> Result<String, Status> {
    if name.is_empty() { Err(empty()) } else { Ok(name) }
}

/// Converts the key range of a permission. In a permission, an empty key means the start of the key
/// space.
fn range(key: Bytes, range_end: Bytes) -> Result<wire::KeyRange, Status> {
    if key.is_empty() && range_end == [0][..] {
        return Ok(wire::KeyRange::default());
    }
    let range = range_of(key, range_end).ok();
    range
        .filter(|range| range.end.as_ref().is_none_or(|end| *end > range.start))
        .ok_or_else(errors::invalid_auth_management)
}

fn to_etcd_permission(permission: wire::Permission) -> Permission {
    let perm_type = match (permission.read, permission.write) {
        (true, true) => permission::Type::Readwrite,
        (false, true) => permission::Type::Write,
        (_, false) => permission::Type::Read,
    };
    let wire::KeyRange { start: key, end } = permission.range.unwrap_or_default();
    let range_end = match end {
        None => Bytes::from_static(&[0]),
        Some(end) if end.split_last() == Some((&0, &key[..])) => Bytes::new(),
        Some(end) => end,
    };
    Permission { perm_type: perm_type.into(), key, range_end }
}
