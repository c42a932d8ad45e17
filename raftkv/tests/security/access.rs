//! Tests users and roles in a running cluster: every kind of user with every kind of request, on
//! every port, and the effect of a change on clients that are already connected.

use crate::common::https::request_with;
use crate::common::{Cluster, DEADLINE, eventually, stderr};
use axum::body::Body;
use client::{AccessChange, Client, Error, Permission, Put, Range, Watch, WatchEvent};
use protocol::proto::client as wire;
use protocol::{Request, Response};
use std::fs;
use std::path::PathBuf;
use transport::{ClientConnection, Credentials, after};
use wire::ErrorCode;
use wire::access_change_request::Change;
use wire::access_show_request::What;

/// Returns the directory with a user's certificate.
pub(crate) fn folder(cluster: &Cluster, name: &str) -> PathBuf {
    let folder = cluster.folder.path().join(name);
    if !folder.exists() {
        let authority = client::CertificateAuthority::load(&cluster.out().join("ca")).unwrap();
        authority.write_client_directory(&folder, name).unwrap();
    }
    folder
}

pub(crate) fn credentials(cluster: &Cluster, name: &str) -> Credentials {
    let folder = folder(cluster, name);
    Credentials::load(&transport::CredentialPaths {
        authority: folder.join("ca.crt"),
        certificate: folder.join("client.crt"),
        key: folder.join("client.key"),
    })
    .unwrap()
}

pub(crate) fn client_of(cluster: &Cluster, name: &str) -> Client {
    let endpoints = cluster.nodes.iter().map(|node| node.client_address().to_owned());
    Client::builder().endpoints(endpoints).credentials(credentials(cluster, name)).timeout(DEADLINE).build().unwrap()
}

fn allow(role: &str, range: Range, rights: &str) -> AccessChange {
    let (read, write) = (rights.contains('r'), rights.contains('w'));
    AccessChange::GrantPermission { role: role.into(), permission: Permission { range, read, write } }
}

/// Adds a role for the keys that begin with `a/`, and a user of the same name with that role.
async fn add_user(admin: &Client, name: &str, rights: &str) {
    for change in [
        AccessChange::AddRole(name.into()),
        allow(name, Range::prefix("a/"), rights),
        AccessChange::AddUser { name: name.into(), roles: vec![name.into()] },
    ] {
        admin.change_access(change).await.unwrap();
    }
}

/// Starts a cluster with the users `reader`, `writer` and `both`. `admin` has the role `root`.
pub(crate) async fn guarded(nodes: u16) -> Cluster {
    let cluster = Cluster::start(nodes).await;
    let admin = client_of(&cluster, "admin");
    for (name, rights) in [("reader", "r"), ("writer", "w"), ("both", "rw")] {
        add_user(&admin, name, rights).await;
    }
    admin.put(("a/1", "v")).await.unwrap();
    admin.change_access(AccessChange::Enable { become_root: true }).await.unwrap();
    cluster
}

fn range() -> Option<wire::KeyRange> {
    Some(wire::KeyRange { start: "a/".into(), end: Some("a0".into()) })
}

fn put() -> wire::PutRequest {
    wire::PutRequest { key: "a/1".into(), value: "v".into(), ..wire::PutRequest::default() }
}

fn transaction(compares: Vec<wire::Compare>, failure: Vec<wire::operation::Kind>) -> Request {
    let failure = failure.into_iter().map(|kind| wire::Operation { kind: Some(kind) }).collect();
    let transaction = Some(wire::Transaction { compares, success: vec![], failure });
    Request::Transaction(wire::TransactionRequest { transaction, ..wire::TransactionRequest::default() })
}

/// Returns each request and the senders that may send it, in this order: the reader, the writer,
/// both, root, a certificate holder who is not a user, and a member that names no user.
fn requests(lease: u64) -> Vec<(Request, &'static str)> {
    use wire::operation::Kind;
    let compare = || wire::Compare {
        range: range(),
        target: Some(wire::compare::Target::Version(0)),
        ..wire::Compare::default()
    };
    let nested = |kind: Kind| {
        let success = vec![wire::Operation { kind: Some(kind) }];
        Kind::Transaction(wire::Transaction { success, ..wire::Transaction::default() })
    };
    let read = || Kind::Range(wire::ScanRequest { range: range(), ..wire::ScanRequest::default() });
    let delete = |previous| wire::DeleteRequest { range: range(), previous, session: None };
    let condition = Some(wire::Condition { kind: Some(wire::condition::Kind::ModRevision(1)) });
    let lease_id = Some(wire::put_request::Lease::LeaseId(lease));
    let show = |what| Request::AccessShow(wire::AccessShowRequest { what });
    vec![
        (Request::Put(put()), "-wbR--"),
        (Request::Put(wire::PutRequest { previous: true, ..put() }), "--bR--"),
        (Request::Put(wire::PutRequest { condition, ..put() }), "--bR--"),
        (Request::Put(wire::PutRequest { lease: lease_id, ..put() }), "---R--"),
        (Request::Get(wire::GetRequest { key: "a/1".into(), ..wire::GetRequest::default() }), "r-bR--"),
        (transaction(vec![compare()], vec![]), "r-bR--"),
        (transaction(vec![], vec![nested(read())]), "r-bR--"),
        (transaction(vec![], vec![Kind::Put(put())]), "-wbR--"),
        (transaction(vec![compare()], vec![nested(Kind::Put(put()))]), "--bR--"),
        (transaction(vec![], vec![nested(Kind::Delete(delete(true)))]), "--bR--"),
        (Request::Delete(delete(true)), "--bR--"),
        (Request::Delete(delete(false)), "-wbR--"),
        (
            Request::LeaseGrant(wire::LeaseGrantRequest { ttl_ms: 9_000, ..wire::LeaseGrantRequest::default() }),
            "rwbR--",
        ),
        (Request::LeaseShow(wire::LeaseShowRequest { id: lease, keys: false }), "rwbR--"),
        (Request::LeaseShow(wire::LeaseShowRequest { id: lease, keys: true }), "---R--"),
        (Request::LeaseList(wire::LeaseListRequest::default()), "rwbR--"),
        (Request::LeaseKeepAlive(wire::LeaseKeepAliveRequest { id: lease }), "---R--"),
        (Request::LeaseRevoke(wire::LeaseRevokeRequest { id: lease, session: None }), "---R--"),
        (Request::SessionOpen(wire::SessionOpenRequest::default()), "rwbR--"),
        (Request::SessionClose(wire::SessionCloseRequest { session: 99 }), "rwbR--"),
        (Request::Compact(wire::CompactRequest { revision: 1 }), "---R--"),
        (Request::MemberChange(wire::MemberChangeRequest { edits: vec![], dry_run: true }), "---R--"),
        (Request::NodeConfig(wire::NodeConfigRequest { node: 1, https: false }), "---R--"),
        (Request::LeaderTransfer(wire::LeaderTransferRequest { target: 99 }), "---R--"),
        (Request::Status(wire::StatusRequest::default()), "rwbR##"),
        (show(None), "rwbR#-"),
        (show(Some(What::User("reader".into()))), "r--R--"),
        (show(Some(What::Role("writer".into()))), "-w-R--"),
        (show(Some(What::Users(true))), "---R--"),
        (show(Some(What::Roles(true))), "---R--"),
        (
            Request::AccessChange(wire::AccessChangeRequest {
                change: Some(Change::AddRole("r".into())),
                session: None,
            }),
            "---R--",
        ),
    ]
}

/// Returns whether a response denies the sender permission.
fn is_denied(answer: &Response, sender: &str) -> bool {
    let Response::Error(error) = answer else { return false };
    if error.code() == ErrorCode::Permission {
        assert!(error.message.contains(sender), "it names the user: {error:?}");
        return true;
    }
    // A member that names no user has not yet learned that access control is enabled.
    error.code() == ErrorCode::Unavailable && sender == "member"
}

#[tokio::test(flavor = "multi_thread")]
async fn every_user_may_do_what_the_roles_allow_and_nothing_else() {
    let mut cluster = guarded(3).await;
    let leader = cluster.agreed_leader().await;
    let address = cluster.nodes[leader].client_address().to_owned();
    let admin = client_of(&cluster, "admin");
    // A lease with a key that only root may use.
    let lease = admin.create_lease(client::NewLease::new(DEADLINE * 10)).await.unwrap().id;
    admin.put(Put::new("b/1", "v").lease(lease)).await.unwrap();
    let member = &cluster.nodes[(leader + 1) % 3].folder;
    let of_member = Credentials::load(&transport::CredentialPaths {
        authority: member.join("ca.crt"),
        certificate: member.join("node.crt"),
        key: member.join("node.key"),
    });
    let mut senders = vec![];
    for name in ["reader", "writer", "both", "admin", "stranger"] {
        senders.push((name, credentials(&cluster, name)));
    }
    senders.push(("member", of_member.unwrap()));
    // Root comes last, because its requests have an effect.
    let order = [0, 1, 2, 4, 5, 3];
    for place in order {
        let (name, credentials) = &senders[place];
        let (connection, _) = ClientConnection::connect(&address, credentials, DEADLINE).await.unwrap();
        for (request, allowed) in requests(lease) {
            let may = allowed.as_bytes()[place] != b'-';
            let answer = connection.call(request.clone(), None, after(DEADLINE)).await.unwrap();
            assert_eq!(!is_denied(&answer, name), may, "{name} asks {request:?}, and hears {answer:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn over_http_the_same_roles_hold_at_every_node_for_certificates_and_tokens() {
    let mut cluster = guarded(3).await;
    let leader = cluster.agreed_leader().await;
    let token = |name: &str| {
        let created = cluster.cli(&["token", "create", name]);
        assert!(created.status.success(), "{}", stderr(&created));
        String::from_utf8(created.stdout).unwrap().trim().to_owned()
    };
    let read = r#"{"then": [{"get": {"key": "a/1"}}]}"#;
    let write = r#"{"then": [{"put": {"key": "a/1", "value": "v"}}]}"#;
    // The columns are the reader, the writer, both, and an unknown user.
    let requests = [
        ("GET", "/v1/kv/a%2F1", "", "r-b-"),
        ("GET", "/v1/range?prefix=a%2F", "", "r-b-"),
        ("GET", "/v1/range?prefix=b%2F", "", "----"),
        ("PUT", "/v1/kv/a%2F1", "v", "-wb-"),
        ("PUT", "/v1/kv/b%2F1", "v", "----"),
        ("POST", "/v1/txn", read, "r-b-"),
        ("POST", "/v1/txn", write, "-wb-"),
        ("POST", "/v1/sessions", "", "rwb-"),
        ("DELETE", "/v1/kv/a%2Fnone", "", "-wb-"),
        ("GET", "/raft/status", "", "rwb#"),
    ];
    for (place, name) in ["reader", "writer", "both", "stranger"].into_iter().enumerate() {
        let (folder, token) = (folder(&cluster, name), format!("Bearer {}", token(name)));
        for (method, path, body, allowed) in requests {
            let may = allowed.as_bytes()[place] != b'-';
            for node in [leader, (leader + 1) % 3] {
                for client in [Some(&*folder), None] {
                    let mut request = hyper::Request::builder().method(method).uri(path);
                    if client.is_none() {
                        request = request.header("authorization", &token);
                    }
                    let request = request.body(Body::from(body)).unwrap();
                    let answer = request_with(&cluster, &cluster.nodes[node], client, request).await;
                    let what = format!("{name} asks node {node} {method} {path}, and hears {answer:?}");
                    assert_eq!(answer.status != 403, may, "{what}");
                    assert!(!may || answer.status.is_success(), "{what}");
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_when_the_permission_is_taken_away() {
    let cluster = guarded(3).await;
    let (admin, reader) = (client_of(&cluster, "admin"), client_of(&cluster, "reader"));
    let mut watch = reader.watch(Watch::range(Range::prefix("a/"))).await.unwrap();
    admin.put(("a/2", "seen")).await.unwrap();
    let batch = watch.next().await.unwrap();
    assert!(matches!(&batch.events[..], [WatchEvent::Put { kv, .. }] if kv.value == "seen"), "{batch:?}");
    admin.change_access(AccessChange::RevokeRole { user: "reader".into(), role: "reader".into() }).await.unwrap();
    admin.put(("a/2", "secret")).await.unwrap();
    let ended = loop {
        match watch.next().await {
            Ok(batch) => assert!(batch.events.is_empty(), "{batch:?}"),
            Err(error) => break error,
        }
    };
    assert!(matches!(&ended, Error::Permission { cause, .. } if cause.contains("reader")), "{ended:?}");
    let refused = reader.watch(Watch::range(Range::prefix("a/"))).await.err().unwrap();
    assert!(matches!(refused, Error::Permission { .. }), "{refused:?}");
}

/// Enabling and disabling access control does not disturb clients that have permission.
#[tokio::test(flavor = "multi_thread")]
async fn writes_go_on_while_access_control_is_switched() {
    let cluster = Cluster::start(3).await;
    let admin = client_of(&cluster, "admin");
    add_user(&admin, "both", "rw").await;
    let writers: Vec<_> = (0..4)
        .map(|number| {
            let writer = client_of(&cluster, "both");
            tokio::spawn(async move {
                for count in 0..300_u64 {
                    writer.put((format!("a/{number}"), count.to_string())).await.unwrap();
                }
            })
        })
        .collect();
    for _ in 0..5 {
        admin.change_access(AccessChange::Enable { become_root: true }).await.unwrap();
        admin.change_access(AccessChange::Disable).await.unwrap();
    }
    for writer in writers {
        writer.await.unwrap();
    }
    let kv = admin.get("a/0").await.unwrap().kv.unwrap();
    assert_eq!((kv.value.as_ref(), kv.version), (&b"299"[..], 300), "each was written once");
}

#[tokio::test(flavor = "multi_thread")]
async fn users_and_roles_survive_restarts_and_reach_a_node_that_lost_everything() {
    let mut cluster = guarded(3).await;
    let denied = |cluster: &Cluster, node: usize| {
        let address = cluster.nodes[node].client_address().to_owned();
        let stranger = credentials(cluster, "stranger");
        async move {
            let (connection, _) = ClientConnection::connect(&address, &stranger, DEADLINE).await.ok()?;
            let level = wire::ReadLevel::Stale.into();
            let get = Request::Get(wire::GetRequest { key: "a/1".into(), level, ..wire::GetRequest::default() });
            is_denied(&connection.call(get, None, after(DEADLINE)).await.ok()?, "stranger").then_some(())
        }
    };
    let node = (cluster.agreed_leader().await + 1) % 3;
    cluster.nodes[node].kill();
    cluster.nodes[node].start();
    eventually("the node to be guarded after a restart", || denied(&cluster, node)).await;
    cluster.nodes[node].kill();
    fs::remove_dir_all(cluster.nodes[node].data()).unwrap();
    cluster.nodes[node].start();
    eventually("the node to be guarded after its repair", || denied(&cluster, node)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_alarm_has_the_permissions_of_its_user_and_only_a_member_can_forward() {
    use protocol::proto::control;
    use protocol::proto::control::request::Kind;
    let cluster = guarded(1).await;
    let node = &cluster.nodes[0];
    let member = raftkv::credentials_of(&node.config).unwrap();
    let reader = credentials(&cluster, "reader");
    for (sender, user, is_allowed) in [(&member, "admin", true), (&member, "reader", false), (&reader, "admin", false)]
    {
        let (connection, _) = ClientConnection::connect(node.client_address(), sender, DEADLINE).await.unwrap();
        let kind = Some(Kind::DisarmAlarm(control::Alarm { member: 1, kind: 1 }));
        let reply =
            connection.maintain(&control::Request { kind, user: Some(user.to_owned()), ..Default::default() }).await;
        let denial = reply.err().map(|error| error.to_string());
        let expected = (!is_allowed).then_some("this needs the role `root`, which user `reader` does not have");
        assert_eq!(denial.as_deref(), expected, "{user}");
    }
}
