//! Tests the authentication of etcd clients, and the calls that each kind of user may make.

use super::{Watches, get, json, put, refusal};
use crate::common::https::{grpc, http2_with, request_with, url};
use crate::common::{Cluster, DEADLINE, stderr};
use base64::prelude::{BASE64_STANDARD, Engine};
use etcd_api::etcdserverpb::auth_client::AuthClient;
use etcd_api::etcdserverpb::cluster_client::ClusterClient;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::{AuthStatusRequest, AuthenticateRequest, MemberListRequest};
use futures_util::stream::FuturesUnordered;
use raftkv::config::{Configuration, FILE_NAME};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::{Value, json};
use std::fs;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::transport::Endpoint;
use tonic::{Code, Request};

const DENIED: &str = "etcdserver: permission denied";
pub(super) const NO_USER: &str = "etcdserver: user name is empty";
const WRONG_PASSWORD: &str = "etcdserver: authentication failed, invalid user ID or password";

fn bytes(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Makes a call as the admin, which must succeed.
async fn call(cluster: &Cluster, path: &str, body: Value) -> Value {
    let (status, answer) = json(cluster, &format!("/v3/{path}"), &body.to_string()).await;
    assert_eq!(status, 200, "{path}: {answer}");
    answer
}

/// Adds users for the keys that begin with `a/`, whose passwords are their names, and enables
/// access control.
pub(super) async fn guard(cluster: &Cluster) {
    for (name, kind) in [("reader", "READ"), ("writer", "WRITE"), ("both", "READWRITE")] {
        let perm = json!({"permType": kind, "key": bytes("a/"), "range_end": bytes("a0")});
        call(cluster, "auth/role/add", json!({"name": name})).await;
        call(cluster, "auth/role/grant", json!({"name": name, "perm": perm})).await;
    }
    // Only a cluster that began with access control has this user already.
    json(cluster, "/v3/auth/user/add", r#"{"name": "admin", "password": "admin"}"#).await;
    call(cluster, "auth/user/changepw", json!({"name": "admin", "password": "admin"})).await;
    call(cluster, "auth/user/grant", json!({"user": "admin", "role": "root"})).await;
    for (name, role) in [("reader", "reader"), ("writer", "writer"), ("both", "both"), ("root", "root")] {
        call(cluster, "auth/user/add", json!({"name": name, "password": name})).await;
        call(cluster, "auth/user/grant", json!({"user": name, "role": role})).await;
    }
    call(cluster, "auth/enable", json!({})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_permission_for_all_keys_starts_at_the_first_key_and_not_at_the_empty_key() {
    let cluster = Cluster::start(1).await;
    call(&cluster, "auth/role/add", json!({"name": "app"})).await;
    for (key, end) in [("", "\0"), ("", "m"), ("", ""), ("b", "a")] {
        let grant = json!({"name": "app", "perm": {"key": bytes(key), "range_end": bytes(end)}});
        let (_, error) = json(&cluster, "/v3/auth/role/grant", &grant.to_string()).await;
        assert_eq!(error["message"], "etcdserver: invalid auth management", "{key:?} to {end:?}");
    }
    // A client can revoke each permission in the form in which it is shown.
    for (start, end) in [("", None), ("\0", None), ("", Some("m"))] {
        let range = client::Range { start: start.into(), end: end.map(Into::into) };
        let permission = client::Permission { range, read: true, write: false };
        let grant = client::AccessChange::GrantPermission { role: "app".to_owned(), permission };
        cluster.client().change_access(grant).await.unwrap();
        let (key, range_end) = (bytes("\0"), bytes(end.unwrap_or("\0")));
        let role = async || call(&cluster, "auth/role/get", json!({"role": "app"})).await;
        assert_eq!(role().await["perm"], json!([{"key": key, "range_end": range_end}]));
        call(&cluster, "auth/role/revoke", json!({"role": "app", "key": key, "range_end": range_end})).await;
        assert_eq!(role().await["perm"], Value::Null);
    }
}

async fn log_in(cluster: &Cluster, name: &str) -> String {
    let answer = call(cluster, "auth/authenticate", json!({"name": name, "password": name})).await;
    answer["token"].as_str().unwrap().to_owned()
}

/// Adds a line to a section of the first node's configuration.
fn configure(cluster: &Cluster, section: &str, line: &str) {
    let path = cluster.nodes[0].folder.join(FILE_NAME);
    let text = fs::read_to_string(&path).unwrap();
    fs::write(path, text.replace(&format!("[{section}]\n"), &format!("[{section}]\n{line}\n"))).unwrap();
}

/// Returns every call and the users that may make it, in this order: the reader, the writer, both,
/// and a certificate holder who is not a user. Root may make every call, and an anonymous client
/// may make none. Lease 7 has a key that only root may use.
fn calls(unique: &str) -> Vec<(&'static str, Value, &'static str)> {
    let (key, other) = (json!({"key": bytes("a/1")}), json!({"key": bytes("b/1")}));
    let nested = |operation: Value| json!({"failure": [{"request_txn": {"success": [operation]}}]});
    let leader = json!({"leader": {"name": bytes("a/e"), "key": bytes("a/e/0"), "rev": 1}});
    let (none, unknown) = (json!({}), json!({"ID": 99, "name": "unknown", "user": "unknown", "role": "unknown"}));
    let mut calls = vec![
        ("kv/range", key.clone(), "r-b-"),
        ("kv/range", other.clone(), "----"),
        ("kv/range", json!({"key": bytes("a/"), "range_end": bytes("a0")}), "r-b-"),
        ("kv/range", json!({"key": bytes("a/"), "range_end": bytes("\0"), "count_only": true}), "----"),
        ("kv/put", key.clone(), "-wb-"),
        ("kv/put", json!({"key": bytes("a/1"), "prev_kv": true}), "--b-"),
        ("kv/put", json!({"key": bytes("a/1"), "lease": 7}), "----"),
        ("kv/deleterange", key.clone(), "-wb-"),
        ("kv/txn", json!({"compare": [key]}), "r-b-"),
        ("kv/txn", nested(json!({"request_put": key})), "-wb-"),
        ("kv/txn", nested(json!({"request_range": other})), "----"),
        ("kv/compaction", json!({"revision": 1}), "----"),
        ("watch", json!({"create_request": key}), "r-b-"),
        ("watch", json!({"create_request": {"key": bytes("a/"), "range_end": bytes("\0")}}), "----"),
        ("lease/grant", json!({"TTL": 60}), "rwb-"),
        ("lease/timetolive", json!({"ID": 7}), "rwb-"),
        ("lease/timetolive", json!({"ID": 7, "keys": true}), "----"),
        ("lease/keepalive", json!({"ID": 7}), "----"),
        ("lease/leases", none.clone(), "rwb-"),
        ("lease/revoke", json!({"ID": 7}), "----"),
        ("lock/lock", json!({"name": bytes(&format!("a/lock-{unique}"))}), "--b-"),
        ("lock/unlock", key, "-wb-"),
        ("election/campaign", json!({"name": bytes(&format!("a/election-{unique}"))}), "--b-"),
        ("election/proclaim", leader.clone(), "--b-"),
        ("election/resign", leader, "--b-"),
        ("election/leader", json!({"name": bytes("a/e")}), "r-b-"),
        ("election/observe", json!({"name": bytes("a/e")}), "r-b-"),
        ("cluster/member/list", none.clone(), "rwb#"),
        ("maintenance/status", none.clone(), "rwb#"),
        ("maintenance/alarm", none.clone(), "rwb#"),
        ("maintenance/alarm", json!({"action": "DEACTIVATE"}), "----"),
        ("auth/status", none, "rwb#"),
        ("auth/user/get", json!({"name": "reader"}), "r---"),
        ("auth/role/get", json!({"role": "writer"}), "-w--"),
        ("auth/role/get", json!({"role": "root"}), "----"),
        ("auth/role/grant", json!({"name": "unknown", "perm": other}), "----"),
        ("auth/role/revoke", json!({"role": "unknown", "key": bytes("b/1")}), "----"),
    ];
    let for_root = "cluster/member/add cluster/member/remove cluster/member/update cluster/member/promote \
        maintenance/defragment maintenance/hash maintenance/hashkv maintenance/snapshot maintenance/downgrade \
        maintenance/transfer-leadership auth/user/add auth/user/list auth/user/changepw auth/user/grant \
        auth/user/revoke auth/user/delete auth/role/add auth/role/list auth/role/delete auth/enable auth/disable";
    calls.extend(for_root.split(' ').map(|path| (path, unknown.clone(), "----")));
    calls
}

/// The calls are sent as JSON, which takes the same code path as gRPC.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn every_user_may_call_what_the_roles_allow_and_nothing_else() {
    let mut cluster = Cluster::start(3).await;
    let follower = (cluster.agreed_leader().await + 1) % 3;
    let node = &cluster.nodes[follower];
    guard(&cluster).await;
    call(&cluster, "lease/grant", json!({"ID": 7, "TTL": 600})).await;
    call(&cluster, "kv/put", json!({"key": bytes("b/1"), "lease": 7})).await;
    // Write through this member, so that it has applied all earlier changes.
    KvClient::new(grpc(&cluster, node, true).await).put(put("a/e/1", "leader")).await.unwrap();

    let authority = client::CertificateAuthority::load(&cluster.out().join("ca")).unwrap();
    let users = ["reader", "writer", "both", "stranger"];
    let mut senders = vec![("nobody", None, None)];
    for name in users {
        let folder = cluster.folder.path().join(name);
        authority.write_client_directory(&folder, name).unwrap();
        senders.push((name, Some(folder), None));
        let created = cluster.cli(&["token", "create", name]);
        assert!(created.status.success(), "{}", stderr(&created));
        senders.push((name, None, Some(format!("Bearer {}", String::from_utf8(created.stdout).unwrap().trim()))));
    }
    // Root comes last, because its calls have an effect.
    for name in ["reader", "writer", "both", "root"] {
        senders.push((name, None, Some(log_in(&cluster, name).await)));
    }
    for (number, (name, certificate, token)) in senders.into_iter().enumerate() {
        let mut connection = http2_with(&cluster, node, certificate.as_deref()).await;
        for (path, body, allowed) in calls(&number.to_string()) {
            let mut request = hyper::Request::post(url(node, &format!("/v3/{path}")));
            if let Some(token) = &token {
                request = request.header("authorization", token);
            }
            let request = request.body(body.to_string().into()).unwrap();
            let mut answer =
                axum::body::Body::new(connection.send_request(request).await.unwrap().into_body()).into_data_stream();
            let first = timeout(DEADLINE, answer.next()).await.unwrap().unwrap().unwrap();
            let first = String::from_utf8_lossy(&first);
            let expected = match users.iter().position(|user| *user == name) {
                Some(place) => (allowed.as_bytes()[place] == b'-').then_some(DENIED),
                None => (name == "nobody").then_some(NO_USER),
            };
            let found = [DENIED, NO_USER, "names no user", "invalid JSON request"]
                .into_iter()
                .find(|text| first.contains(text));
            assert_eq!(found, expected, "{name} ({number}) calls {path} {body}, and hears {first}");
        }
    }
}

fn with<T>(name: &'static str, token: &str, request: T) -> Request<T> {
    let mut request = Request::new(request);
    request.metadata_mut().insert(name, token.parse().unwrap());
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_with_a_password_needs_no_certificate() {
    let cluster = Cluster::start_open(1).await;
    let nobody = grpc(&cluster, &cluster.nodes[0], false).await;
    let (mut auth, mut kv) = (AuthClient::new(nobody.clone()), KvClient::new(nobody));
    assert_eq!(refusal(kv.range(get("a/1")).await).0, Code::Unauthenticated);
    assert_eq!(json(&cluster, "/v3/auth/enable", "").await.1["message"], "etcdserver: root user does not exist");
    guard(&cluster).await;
    assert_eq!(refusal(kv.range(get("a/1")).await), (Code::InvalidArgument, NO_USER.to_owned()));

    let expired = "616e6e.1.00";
    let invalid = (Code::Unauthenticated, "etcdserver: invalid auth token".to_owned());
    assert_eq!(refusal(kv.range(with("token", expired, get("a/1"))).await), invalid);
    let login = |password: &str| AuthenticateRequest { name: "reader".to_owned(), password: password.to_owned() };
    for wrong in ["guess", ""] {
        assert_eq!(refusal(auth.authenticate(login(wrong)).await).1, WRONG_PASSWORD);
    }
    // Libraries send their old token with every call.
    let token = auth.authenticate(with("token", expired, login("reader"))).await.unwrap().into_inner().token;
    let denied = (Code::PermissionDenied, DENIED.to_owned());
    for (name, token) in [("token", &token), ("authorization", &token), ("authorization", &format!("Bearer {token}"))] {
        kv.range(with(name, token, get("a/1"))).await.unwrap();
        kv.range_stream(with(name, token, get("a/1"))).await.unwrap();
        assert_eq!(refusal(kv.range_stream(with(name, token, get("b/1"))).await), denied);
        assert_eq!(refusal(kv.put(with(name, token, put("a/1", "x"))).await), denied);
    }
    call(&cluster, "auth/user/changepw", json!({"name": "reader", "password": "new"})).await;
    assert_eq!(refusal(kv.range(with("token", &token, get("a/1"))).await), invalid);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_wrong_passwords_lock_nobody_out() {
    let cluster = Cluster::start(1).await;
    guard(&cluster).await;
    let auth = AuthClient::new(grpc(&cluster, &cluster.nodes[0], false).await);
    let guess = |number: u32| AuthenticateRequest { name: "root".to_owned(), password: number.to_string() };
    let guesses = (0..1000).map(async |number| refusal(auth.clone().authenticate(guess(number)).await).1);
    // The other attempts are abandoned, so no password hash is computed for them.
    let answers: Vec<String> = guesses.collect::<FuturesUnordered<_>>().take(20).collect().await;
    assert_eq!(answers, [WRONG_PASSWORD; 20]);
    let long = json!({"name": "root", "password": "x".repeat(10_000)}).to_string();
    let (_, refused) = json(&cluster, "/v3/auth/authenticate", &long).await;
    assert!(refused["message"].as_str().unwrap().ends_with("at most 8192 are allowed"), "{refused}");
    log_in(&cluster, "root").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_tls_a_client_on_loopback_may_do_everything_until_there_are_users() {
    let mut cluster = Cluster::provision(1);
    configure(&cluster, "node", "api_plaintext = true");
    cluster.start_all().await;
    let address = cluster.nodes[0].config.node.listen_api.unwrap();
    let url = format!("http://{address}");
    let channel = Endpoint::from_shared(url.clone()).unwrap().connect().await.unwrap();
    let mut kv = KvClient::new(channel.clone());
    kv.put(put("a/1", "v")).await.unwrap();
    let members = ClusterClient::new(channel.clone()).member_list(MemberListRequest::default()).await.unwrap();
    assert_eq!(members.get_ref().members[0].client_ur_ls, [url]);
    let mut watches = Watches::open(channel.clone()).await;
    watches.create("a/1", 0).await;
    assert!(watches.next().await.created);

    // The admin enables access control over TLS, on the same port.
    guard(&cluster).await;
    call(&cluster, "kv/put", json!({"key": bytes("a/1")})).await;
    assert!(timeout(DEADLINE, watches.answers.next()).await.unwrap().unwrap().is_err(), "its watch ends");
    assert_eq!(refusal(kv.range(get("a/1")).await).1, NO_USER);
    let mut watches = Watches::open(channel.clone()).await;
    watches.create("a/1", 0).await;
    let refused = watches.next().await;
    assert!(refused.created && refused.canceled && refused.watch_id == -1, "{refused:?}");
    assert_eq!(refused.cancel_reason, format!("rpc error: code = InvalidArgument desc = {NO_USER}"));
    assert!(AuthClient::new(channel).auth_status(AuthStatusRequest {}).await.unwrap().get_ref().enabled);
    kv.range(with("token", &log_in(&cluster, "reader").await, get("a/1"))).await.unwrap();

    let path = cluster.nodes[0].folder.join(FILE_NAME);
    let open = fs::read_to_string(&path).unwrap().replace("listen_api = \"127.0.0.1", "listen_api = \"0.0.0.0");
    let refused = Configuration::parse(&open, &path).unwrap_err().to_string();
    assert!(refused.contains("node.api_plaintext") && refused.contains("loopback"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_of_a_further_authority_is_the_user_of_its_common_name() {
    let named = |name: &str| {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters
    };
    let mut authority = named("etcd-ca");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap();
    let mut cluster = Cluster::provision(1);
    let (folder, key) = (cluster.folder.path().to_owned(), KeyPair::generate().unwrap());
    fs::write(folder.join("client.crt"), named("reader").signed_by(&key, &authority).unwrap().pem()).unwrap();
    fs::write(folder.join("client.key"), key.serialize_pem()).unwrap();
    fs::write(cluster.nodes[0].folder.join("etcd-ca.crt"), authority.pem()).unwrap();
    configure(&cluster, "tls", "api_client_ca = \"etcd-ca.crt\"");
    cluster.start_all().await;
    guard(&cluster).await;
    for (path, status) in [("/v3/kv/range", 200), ("/v3/kv/put", 403)] {
        let request = hyper::Request::post(path).body(json!({"key": bytes("a/1")}).to_string().into()).unwrap();
        assert_eq!(request_with(&cluster, &cluster.nodes[0], Some(&folder), request).await.status, status);
    }
}
