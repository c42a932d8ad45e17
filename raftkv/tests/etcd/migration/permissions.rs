//! Tests that the odd permissions that old versions of etcd accept allow the same after `restore` and `migrate`.

use super::assert_says;
use super::plain_etcd::{PlainEtcd, migrate, output};
use crate::common::Cluster;
use crate::common::https::grpc;
use etcd_api::authpb::Permission;
use etcd_api::etcdserverpb::auth_client::AuthClient;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::{AuthRoleGrantPermissionRequest, AuthenticateRequest, PutRequest, RangeRequest};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

/// The type, the key and the end of each permission, by the name of a role and its user.
type Role = (&'static str, &'static [(i32, &'static str, &'static str)]);

const ROLES: [Role; 7] = [
    ("empty-to-zero", &[(2, "", "\0")]),
    ("empty-to-key", &[(2, "", "n")]),
    ("reversed", &[(2, "z", "a")]),
    ("unknown-type", &[(7, "a", "z")]),
    ("twice", &[(0, "m", ""), (1, "m", "m\0")]),
    ("from-key", &[(1, "m", "\0")]),
    ("all", &[(0, "\0", "\0")]),
];

/// Returns whether each user may read and write each of some keys.
async fn rights(channel: Channel) -> Vec<(&'static str, &'static str, [bool; 2])> {
    let mut rights = Vec::new();
    let mut kv = KvClient::new(channel.clone());
    for (name, _) in ROLES {
        let login = AuthenticateRequest { name: name.to_owned(), password: "secret".to_owned() };
        let token = AuthClient::new(channel.clone()).authenticate(login).await.unwrap().into_inner().token;
        for key in ["\0", "a", "m", "z"] {
            let read = kv.range(with_token(&token, RangeRequest { key: key.into(), ..Default::default() })).await;
            let write = kv.put(with_token(&token, PutRequest { key: key.into(), ..Default::default() })).await;
            rights.push((name, key, [is_allowed(read), is_allowed(write)]));
        }
    }
    rights
}

fn with_token<M>(token: &str, message: M) -> Request<M> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

fn is_allowed<T>(response: Result<T, Status>) -> bool {
    response.inspect_err(|status| assert_eq!(status.code(), Code::PermissionDenied, "{status}")).is_ok()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, old-etcd: make test-all"]
async fn odd_permissions_allow_the_same_after_a_restore_and_after_a_migration() {
    let etcd = PlainEtcd::start("etcd-3.4").await;
    let channel = Channel::from_shared(etcd.endpoint.clone()).unwrap().connect().await.unwrap();
    for (name, permissions) in ROLES {
        for line in
            [format!("role add {name}"), format!("user add {name}:secret"), format!("user grant-role {name} {name}")]
        {
            etcd.run(&line);
        }
        for (perm_type, key, end) in permissions.iter().copied() {
            let perm = Some(Permission { perm_type, key: key.into(), range_end: end.into() });
            let grant = AuthRoleGrantPermissionRequest { name: name.to_owned(), perm };
            AuthClient::new(channel.clone()).role_grant_permission(grant).await.unwrap();
        }
    }
    for line in ["user add root:secret", "role add root", "user grant-role root root", "auth enable"] {
        etcd.run(line);
    }
    let expected = rights(channel).await;

    let migrated = Cluster::start(1).await;
    etcd.run(&format!("--user root:secret snapshot save {}", migrated.path("etcd.db").display()));
    let restored = migrated.restored("etcd.db --allow-unknown", 1).await;
    assert_eq!(rights(grpc(&restored, &restored.nodes[0], false).await).await, expected, "after a restore");

    let options = "--etcd-user root:secret --cut-over --stop-etcd";
    assert_says(&output(migrate(&migrated, &etcd.endpoint, options).arg(format!("kill -9 {}", etcd.pid()))), 0, &[]);
    assert_eq!(rights(grpc(&migrated, &migrated.nodes[0], false).await).await, expected, "after a migration");
}
