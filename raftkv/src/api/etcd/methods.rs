//! The table of etcd's methods. Calls bypass tonic, which would hold a range in memory twice, and whose buffers
//! cost more than a small write.

use crate::api::etcd::EtcdApi;
use crate::api::etcd::grpc::{Encoded, decode, encode_stream, is_grpc};
use crate::service::gate::Operation;
use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tonic::Status;

/// One method of one service.
pub(crate) struct Method {
    pub(crate) path: &'static str,
    pub(crate) operation: Operation,
    pub(crate) handler: Handler,
    /// The paths in the JSON gateway, without their prefix.
    json: &'static [&'static str],
}

/// Handles a call that has one request, or a stream of requests.
pub(crate) enum Handler {
    Single(fn(&EtcdApi, Bytes) -> BoxFuture<'_, Result<Encoded, Status>>),
    Duplex(fn(&EtcdApi, HeaderMap, Body) -> BoxFuture<'_, Response>),
}

impl Method {
    /// Returns the method that a request calls, if it is a gRPC call.
    pub(crate) fn of_call(request: &Request) -> Option<&'static Method> {
        is_grpc(request.headers()).then(|| METHODS.iter().find(|method| method.path == request.uri().path()))?
    }

    pub(crate) fn of_json(path: &str) -> Option<&'static Method> {
        METHODS.iter().find(|method| method.json.contains(&path))
    }
}

/// A handler returns `one` message or `many` messages, does its own `raw` encoding, or has a `duplex` stream.
macro_rules! methods {
    (@one $name:ident) => { Handler::Single(|api, it| Box::pin(async { api.encode(api.$name(decode(it)?).await?, false).await })) };
    (@many $name:ident) => { Handler::Single(|api, it| Box::pin(async { api.$name(decode(it)?).await.map(encode_stream) })) };
    (@raw $name:ident) => { Handler::Single(|api, it| Box::pin(api.$name(it))) };
    (@duplex $name:ident) => { Handler::Duplex(|api, headers, body| Box::pin(api.$name(headers, body))) };
    ($($path:literal $operation:ident $kind:ident $name:ident $($json:literal)*;)*) => {
        &[$(Method { path: $path, operation: Operation::$operation, handler: methods!(@$kind $name), json: &[$($json),*] }),*]
    };
}

/// The most frequent methods come first. A call that depends on its request, such as one that raises an alarm,
/// enters the gate again with that request.
pub(crate) static METHODS: &[Method] = methods! {
    "/etcdserverpb.KV/Range"                  Get              raw encode_range "kv/range";
    "/etcdserverpb.KV/Put"                    Put              one put_key "kv/put";
    "/etcdserverpb.KV/DeleteRange"            Delete           one delete_keys "kv/deleterange";
    "/etcdserverpb.KV/Txn"                    Transaction      raw encode_transaction "kv/txn";
    "/etcdserverpb.KV/RangeStream"            Scan             many stream_range;
    "/etcdserverpb.KV/Compact"                Compact          one compact "kv/compaction";
    "/etcdserverpb.Watch/Watch"               EtcdStream       duplex serve_watches "watch";
    "/etcdserverpb.Lease/LeaseGrant"          GrantLease       one lease_grant "lease/grant";
    "/etcdserverpb.Lease/LeaseRevoke"         RevokeLease      one lease_revoke "lease/revoke" "kv/lease/revoke";
    "/etcdserverpb.Lease/LeaseKeepAlive"      EtcdStream       duplex serve_keep_alives "lease/keepalive";
    "/etcdserverpb.Lease/LeaseTimeToLive"     ShowLease        one lease_time_to_live "lease/timetolive" "kv/lease/timetolive";
    "/etcdserverpb.Lease/LeaseLeases"         ListLeases       one lease_leases "lease/leases" "kv/lease/leases";
    "/etcdserverpb.Cluster/MemberAdd"         Inspect          one member_add "cluster/member/add";
    "/etcdserverpb.Cluster/MemberRemove"      ChangeMembers    one member_remove "cluster/member/remove";
    "/etcdserverpb.Cluster/MemberUpdate"      Inspect          one member_update "cluster/member/update";
    "/etcdserverpb.Cluster/MemberList"        ListMembers      one member_list "cluster/member/list";
    "/etcdserverpb.Cluster/MemberPromote"     ChangeMembers    one member_promote "cluster/member/promote";
    "/etcdserverpb.Maintenance/Alarm"         ListAlarms       one alarm "maintenance/alarm";
    "/etcdserverpb.Maintenance/Status"        EtcdStatus       one status "maintenance/status";
    "/etcdserverpb.Maintenance/Defragment"    Inspect          one defragment "maintenance/defragment";
    "/etcdserverpb.Maintenance/Hash"          Inspect          one hash "maintenance/hash";
    "/etcdserverpb.Maintenance/HashKV"        Inspect          one hash_kv "maintenance/hashkv";
    "/etcdserverpb.Maintenance/Snapshot"      OpenSnapshot     many stream_snapshot "maintenance/snapshot";
    "/etcdserverpb.Maintenance/MoveLeader"    TransferLeader   one move_leader "maintenance/transfer-leadership";
    "/etcdserverpb.Maintenance/Downgrade"     Inspect          one downgrade "maintenance/downgrade";
    "/etcdserverpb.Auth/AuthEnable"           EnableAccess     one auth_enable "auth/enable";
    "/etcdserverpb.Auth/AuthDisable"          DisableAccess    one auth_disable "auth/disable";
    "/etcdserverpb.Auth/AuthStatus"           AuthStatus       one auth_status "auth/status";
    "/etcdserverpb.Auth/Authenticate"         LogIn            one authenticate "auth/authenticate";
    "/etcdserverpb.Auth/UserAdd"              AddUser          one user_add "auth/user/add";
    "/etcdserverpb.Auth/UserGet"              ShowAccess       one user_get "auth/user/get";
    "/etcdserverpb.Auth/UserList"             ShowAccess       one user_list "auth/user/list";
    "/etcdserverpb.Auth/UserDelete"           DeleteUser       one user_delete "auth/user/delete";
    "/etcdserverpb.Auth/UserChangePassword"   SetPassword      one user_change_password "auth/user/changepw";
    "/etcdserverpb.Auth/UserGrantRole"        GrantRole        one user_grant_role "auth/user/grant";
    "/etcdserverpb.Auth/UserRevokeRole"       RevokeRole       one user_revoke_role "auth/user/revoke";
    "/etcdserverpb.Auth/RoleAdd"              AddRole          one role_add "auth/role/add";
    "/etcdserverpb.Auth/RoleGet"              ShowAccess       one role_get "auth/role/get";
    "/etcdserverpb.Auth/RoleList"             ShowAccess       one role_list "auth/role/list";
    "/etcdserverpb.Auth/RoleDelete"           DeleteRole       one role_delete "auth/role/delete";
    "/etcdserverpb.Auth/RoleGrantPermission"  GrantPermission  one role_grant_permission "auth/role/grant";
    "/etcdserverpb.Auth/RoleRevokePermission" RevokePermission one role_revoke_permission "auth/role/revoke";
    "/v3lockpb.Lock/Lock"                     Coordinate       one lock "lock/lock";
    "/v3lockpb.Lock/Unlock"                   Coordinate       one unlock "lock/unlock";
    "/v3electionpb.Election/Campaign"         Coordinate       one campaign "election/campaign";
    "/v3electionpb.Election/Proclaim"         Coordinate       one proclaim "election/proclaim";
    "/v3electionpb.Election/Leader"           Coordinate       one leader "election/leader";
    "/v3electionpb.Election/Observe"          Observe          many observe "election/observe";
    "/v3electionpb.Election/Resign"           Coordinate       one resign "election/resign";
};
