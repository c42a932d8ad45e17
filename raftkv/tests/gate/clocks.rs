//! A fresh credential works at every member.

use super::{authorized, post};
use crate::common::bed::Bed;
use crate::common::https::request_as_nobody;
use crate::common::{Cluster, eventually};
use client::AccessChange;

/// Starts the nodes with clocks that are this many minutes fast.
async fn start(cluster: &mut Cluster, offsets_minutes: [i64; 3]) {
    let mut clocks = Vec::new();
    for (node, minutes) in cluster.nodes.iter_mut().zip(offsets_minutes) {
        clocks.extend((minutes != 0).then(|| node.machine().shift_clock(minutes)));
        node.start();
    }
    cluster.agreed_leader().await;
    cluster.until("raftkv-cli put k v --ttl 1h").await;
}

/// The last node is ten minutes ahead of the others, so they are slow by its clock.
async fn cluster_with_a_password(bed: &Bed) -> Cluster {
    let mut cluster = bed.provision(3);
    start(&mut cluster, [0, 0, 10]).await;
    cluster.until("raftkv-cli auth enable --become-root").await;
    let change = AccessChange::SetPassword { user: "admin".into(), password: Some("secret".into()) };
    cluster.client().change_access(change).await.unwrap();
    cluster
}

async fn log_in(cluster: &Cluster, node: usize) -> String {
    eventually("a login", async || {
        let login = post("/v3/auth/authenticate", r#"{"name": "admin", "password": "secret"}"#);
        request_as_nobody(cluster, &cluster.nodes[node], login).await.json()["token"].as_str().map(str::to_owned)
    })
    .await
}

/// Returns the status of a read with this token at each node.
async fn statuses(cluster: &Cluster, token: &str) -> Vec<u16> {
    let mut statuses = Vec::new();
    for node in &cluster.nodes {
        let decision = eventually("a decision", async || {
            let read = authorized(post("/v3/kv/range", r#"{"key": "aw=="}"#), token);
            Some(request_as_nobody(cluster, node, read).await.status).filter(|status| !status.is_server_error())
        });
        statuses.push(decision.await.as_u16());
    }
    statuses
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_fresh_login_works_at_a_member_whose_clock_is_fast_or_slow() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = cluster_with_a_password(&bed).await;
    for leader in [1, 3] {
        cluster.until(&format!("raftkv-cli leader transfer {leader}")).await;
        cluster.agreed_leader().await;
        for issuer in 0..3 {
            let token = log_in(&cluster, issuer).await;
            assert_eq!(statuses(&cluster, &token).await, [200; 3], "a token of n{}, and n{leader} leads", issuer + 1);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_login_that_has_expired_on_all_clocks_works_nowhere() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = cluster_with_a_password(&bed).await;
    let tokens = [log_in(&cluster, 0).await, log_in(&cluster, 2).await];
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    // A token lasts five minutes, so even that of the fast node has expired on the slowest clock.
    start(&mut cluster, [16, 16, 26]).await;
    for token in tokens {
        assert_eq!(statuses(&cluster, &token).await, [401; 3]);
    }
}
