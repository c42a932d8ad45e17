//! A restarted node neither presents an earlier state as the current one, nor grants access by that state.

use super::{add_root, client_of, post};
use crate::common::https::{grpc, try_http2, url};
use crate::common::{Cluster, DEADLINE, TestNode, eventually};
use etcd_api::etcdserverpb::StatusRequest;
use etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use futures_util::future::join_all;
use protocol::proto::operations::Purge;
use protocol::proto::operations::request::Kind;
use std::cell::Cell;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// How long a node is kept from catching up. A correct node passes with any duration.
const ISOLATION: Duration = Duration::from_secs(3);
const CALLS: [Call; 3] = [Call::Snapshot, Call::Purge, Call::Alarm];

/// A call that needs the role `root`.
#[derive(Debug, Clone, Copy)]
enum Call {
    Snapshot,
    Purge,
    Alarm,
}

async fn start_listening(node: &mut TestNode) {
    node.start();
    let address = node.config.node.listen_api.unwrap();
    eventually("the HTTPS port", async || TcpStream::connect(address).await.ok()).await;
}

async fn revision_in_status(cluster: &Cluster) -> Result<i64, tonic::Code> {
    let mut maintenance = MaintenanceClient::new(grpc(cluster, &cluster.nodes[0], true).await);
    let status = timeout(DEADLINE, maintenance.status(StatusRequest {})).await.unwrap();
    status.map(|status| status.into_inner().header.unwrap().revision).map_err(|status| status.code())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_revision_in_the_status_does_not_go_back_after_a_crash() {
    let mut cluster = Cluster::start(3).await;
    cluster.sh("for value in 1 2 3; do raftkv-cli put k $value; done");
    cluster.settled().await;
    let before = revision_in_status(&cluster).await.unwrap();
    cluster.nodes.iter_mut().for_each(TestNode::kill);

    start_listening(&mut cluster.nodes[0]).await;
    assert_eq!(revision_in_status(&cluster).await, Err(tonic::Code::Unavailable), "the revision was {before}");
    cluster.nodes[1].start();
    assert_eq!(eventually("the status", async || revision_in_status(&cluster).await.ok()).await, before);
}

/// Makes a call at the first node, with the certificate in this directory.
async fn is_accepted(cluster: &Cluster, directory: &str, call: Call) -> bool {
    let node = &cluster.nodes[0];
    let (path, json) = match call {
        Call::Snapshot => ("/v3/maintenance/snapshot", "{}"),
        Call::Alarm => ("/v3/maintenance/alarm", r#"{"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": 1}"#),
        Call::Purge => {
            let client = client_of(cluster, 0, directory);
            return client.operate::<Purge>(node.client_address(), Kind::Purge(1)).await.is_ok();
        }
    };
    let Some(mut connection) = try_http2(cluster, node, Some(&cluster.path(directory))).await else { return false };
    let response = timeout(DEADLINE, connection.send_request(post(&url(node, path), json))).await.unwrap();
    response.is_ok_and(|response| response.status().is_success())
}

async fn assert_revocations_hold_after(stop: fn(&mut TestNode)) {
    let mut cluster = Cluster::start(3).await;
    cluster.sh("raftkv-cli auth enable --become-root");
    let users = ["demoted", "revoked"];
    users.iter().for_each(|user| add_root(&cluster, user));
    cluster.settled().await;
    stop(&mut cluster.nodes[0]);
    cluster.agreed_leader().await;
    cluster.sh("raftkv-cli user revoke demoted root; raftkv-cli cert revoke revoked/client.crt");
    join_all(cluster.nodes[1..].iter().map(TestNode::pause)).await;
    start_listening(&mut cluster.nodes[0]).await;

    let has_caught_up = Cell::new(false);
    let catch_up = async {
        sleep(ISOLATION).await;
        cluster.nodes[1..].iter().for_each(TestNode::resume);
        eventually("the node to catch up", async || {
            cluster.client_at(0).settings_at(cluster.nodes[0].client_address()).await.ok()
        })
        .await;
        has_caught_up.set(true);
    };
    let keep_calling = async |(user, call): (&str, Call)| {
        let was_accepted = eventually("the last call", async || {
            let is_last = has_caught_up.get();
            Some(is_accepted(&cluster, user, call).await).filter(|is_accepted| *is_accepted || is_last)
        });
        was_accepted.await.then(|| format!("{call:?} of the {user} user"))
    };
    let calls = users.into_iter().flat_map(|user| CALLS.map(|call| (user, call)));
    let (accepted, ()) = tokio::join!(join_all(calls.map(keep_calling)), catch_up);
    let accepted: Vec<String> = accepted.into_iter().flatten().collect();
    assert!(accepted.is_empty(), "accepted: {accepted:?}");

    // An alarm may take effect even though its caller got no response.
    cluster.sh("raftkv-cli put k v");
    for call in CALLS {
        eventually("the same call of root", async || is_accepted(&cluster, "out/admin", call).await.then_some(()))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn access_that_was_revoked_after_a_shutdown_is_never_accepted() {
    assert_revocations_hold_after(|node| assert!(node.stop().success())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn access_that_was_revoked_after_a_crash_is_never_accepted() {
    assert_revocations_hold_after(TestNode::kill).await;
}
