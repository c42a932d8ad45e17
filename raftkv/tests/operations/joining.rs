//! Tests tokens for nodes and users, and `member replace`.

use crate::common::bed::{Bed, CLIENT, Machine};
use crate::common::load::Load;
use crate::common::shell::{address_options, join_address, node_options};
use crate::common::{Cluster, eventually};
use std::sync::Mutex;

const NO_SETTINGS: &str = "unset RAFTKV_ENDPOINTS RAFTKV_CA RAFTKV_CERT RAFTKV_KEY";

/// The point at which `kill -9` interrupts a replacement.
#[derive(Clone, Copy, PartialEq)]
enum Kill {
    Never,
    CommandBeforeTheJoin,
    CommandAfterTheJoin,
    EverythingWhileCatchingUp,
    OldMember,
}

async fn replace_first(cluster: &mut Cluster, new: &str, kill: Kill) {
    let command = format!("raftkv-cli member replace {} {new}", cluster.nodes[0].name);
    if kill == Kill::OldMember {
        cluster.nodes[0].kill();
    }
    let mut replacing = cluster.spawn(&command, "first.log");
    cluster.until("grep '^raftkv join' first.log").await;
    if kill == Kill::CommandBeforeTheJoin {
        drop(replacing);
        replacing = cluster.spawn(&command, "again.log");
        cluster.until("grep '^raftkv join' again.log").await;
    }
    cluster.sh(&format!("cd out; $(grep '^raftkv join' ../first.log) --no-start {}", join_address()));
    if kill == Kill::CommandAfterTheJoin {
        drop(replacing);
        replacing = cluster.spawn(&command, "again.log");
    }
    if kill == Kill::EverythingWhileCatchingUp {
        drop(replacing);
        cluster.adopt(new);
        for node in [cluster.agreed_leader().await, cluster.nodes.len() - 1] {
            cluster.nodes[node].kill();
            cluster.nodes[node].start();
        }
        replacing = cluster.spawn(&command, "again.log");
    } else {
        cluster.adopt(new);
    }
    cluster.until_voter(new).await;
    if kill == Kill::Never {
        assert!(replacing.wait().unwrap().success(), "{}", cluster.sh("cat first.log"));
    }
    drop(replacing);
    cluster.says(&command, 0, "a voter");
    cluster.nodes.remove(0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn a_cluster_grows_replaces_every_node_and_shrinks_with_a_linearizable_history() {
    let mut cluster = Cluster::start(1).await;
    cluster.sh("rm -r out/ca; raftkv-cli auth enable --become-root");
    let load = Load::start(&cluster).await;
    for name in crate::common::quick_or_full(&["n2", "n3"][..], &["n2", "n3", "n4", "n5"]) {
        cluster.grow(name).await;
    }
    let kills = [
        Kill::Never,
        Kill::CommandBeforeTheJoin,
        Kill::CommandAfterTheJoin,
        Kill::EverythingWhileCatchingUp,
        Kill::OldMember,
    ];
    for (name, kill) in ["a", "b", "c", "d", "e"].into_iter().zip(kills) {
        replace_first(&mut cluster, name, kill).await;
        load.goes_on().await;
    }
    cluster.says("raftkv-cli member replace c d", 2, "cannot replace a member");
    while cluster.nodes.len() > 3 {
        cluster.sh(&format!("raftkv-cli member remove {}", cluster.nodes[0].name));
        cluster.nodes.remove(0);
    }
    load.finish().await;
    cluster.agreed_leader().await;
    cluster.says("raftkv-cli health", 0, "3 of 3 voters work");
    assert_eq!(cluster.sh("raftkv-cli token list"), "");
    eventually("the request to go", async || {
        cluster.client().records("promotions/").await.unwrap().is_empty().then_some(())
    })
    .await;
    cluster.until("ls out/{c,d,e}/issuer.key").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_issuer_outlasts_the_only_member_that_had_it() {
    let mut cluster = Cluster::start(1).await;
    // The command is also killed once the new member is a voter, which is before the removal.
    replace_first(&mut cluster, "n2", Kill::CommandBeforeTheJoin).await;
    cluster.grow("n3").await;
    cluster.sh("raftkv-cli member remove n2; ls out/n3/issuer.key");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn one_of_seven_is_replaced_with_the_key_of_the_ca() {
    let mut cluster = Cluster::provision(7);
    cluster.nodes.drain(..3);
    // The cluster cannot raise its format while members are missing, so `start_all` would not return.
    cluster.nodes.iter_mut().for_each(crate::common::TestNode::start);
    cluster.agreed_leader().await;
    let command = format!("raftkv-cli member replace n1 n8 {} --ca-dir out/ca --out out/n8", address_options());
    let first = cluster.spawn(&command, "first.log");
    cluster.until("grep 'raftkv start' first.log").await;
    drop(first);
    cluster.adopt("n8");
    cluster.says(&command, 0, "n8 is a voter");
    cluster.says("raftkv-cli status", 0, "5 of 7 voters work");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_printed_line_alone_makes_a_voter() {
    let cluster = Cluster::start(1).await;
    let _node = cluster.spawn(&cluster.sh("raftkv-cli member add n2 --token"), "n2.log");
    cluster.until_voter("n2").await;
    cluster.sh("raftkv-cli put color green");
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_tokens_are_named_and_leave_nothing() {
    let mut cluster = Cluster::start(1).await;
    let token = |options: &str| cluster.sh(&format!("raftkv-cli member add {options} --token | cut -d ' ' -f 5"));
    let [used, revoked, expired, spare] = ["n2", "n3", "n4 --ttl 1s", "n5"].map(token);
    let secret = spare.split(['_', '.']).nth(2).unwrap();
    assert!(!cluster.sh("raftkv-cli scan").contains(secret));
    cluster.says(&format!("raftkv join --dir n2 {used} --no-start"), 0, "the cluster will have two voters");
    cluster.sh(&format!("raftkv-cli token revoke {revoked}"));
    cluster.until("[ \"$(raftkv-cli token list | cut -f 2,5)\" = $'n5\\tjoin' ]").await;
    let login = cluster.sh("raftkv-cli token create admin --login | cut -d ' ' -f 3");
    let members = cluster.sh("raftkv-cli member list");
    for (token, code, words) in [
        (&*used, 7, "used already"),
        (&revoked, 7, "revoked"),
        (&expired, 7, "expired"),
        (&spare[..spare.len() - 5], 2, "truncated"),
        (&login, 2, "for a user"),
    ] {
        cluster.says(&format!("raftkv join --dir new {token}"), code, words);
        assert!(!cluster.path("new").exists());
    }
    cluster.says(&format!("raftkv join --dir n2 {spare}"), 2, "not empty");
    cluster.says("raftkv-cli member add n1 --token", 2, "has the name");
    assert_eq!(cluster.sh("raftkv-cli member list"), members);

    cluster.nodes[0].stop();
    cluster.sh(&format!("raftkv init --dir other --node n1={}", cluster.endpoints()));
    let _other = cluster.spawn("raftkv start --dir other/n1", "other.log");
    cluster.says(&format!("raftkv join --dir new {spare}"), 7, "belongs to another cluster");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace: make test-all"]
async fn a_join_can_be_repeated_after_a_fault_at_any_step() {
    let (cluster, alone) = (Cluster::start(1).await, Mutex::new(()));
    cluster.at_every_step(|name, fault| {
        let _alone = alone.lock().unwrap();
        let join = cluster.sh(&format!("raftkv-cli member add {name} --token")) + " --no-start";
        cluster.sh(&format!("{fault} {join} || {join}; raftkv-cli member remove {name}"));
        raftkv::credentials_of(&raftkv::Configuration::load(&cluster.path(name).join("raftkv.toml")).unwrap()).unwrap();
    });
    assert_eq!(cluster.client().member_list().await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_colleague_logs_in_once_with_the_rights_of_that_name() {
    let cluster = Cluster::start(3).await;
    cluster
        .sh("raftkv-cli role add all; raftkv-cli role grant all read --prefix ''; raftkv-cli role grant all write own
                raftkv-cli user add ann --role all; raftkv-cli auth enable --become-root");
    let login = cluster.sh("raftkv-cli token create ann --login");
    cluster.sh(&format!("{NO_SETTINGS}; {login}; raftkv-cli put own 1"));
    for forbidden in ["put other 1", "token create admin --login", "member add n4 --token"] {
        cluster.says(&format!("{NO_SETTINGS}; raftkv-cli {forbidden}"), 7, "ann");
    }
    cluster.says(&format!("{login} --dir second"), 7, "used already");
    assert!(!cluster.path("second").exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl: make test-all"]
async fn the_certificate_of_a_removed_node_is_refused() {
    let cluster = Cluster::start(1).await;
    cluster.sh("$(raftkv-cli member add n2 --token) --no-start; raftkv-cli member remove n2");
    for command in ["put color red", "get color", "scan", "watch color"] {
        cluster.says(
            &format!("raftkv-cli {command} --timeout 2s --cert n2/node.crt --key n2/node.key"),
            5,
            "was removed",
        );
    }
    let curl = "curl -fsS --cacert n2/ca.crt --cert n2/node.crt --key n2/node.key";
    cluster.says(&format!("{curl} https://{}/v1/kv/color", cluster.endpoints()), 22, "401");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_without_room_leaves_no_member_and_no_folder() {
    let cluster = Cluster::start(1).await;
    let login = cluster.sh("raftkv-cli snapshot save backup; raftkv-cli token create admin --login");
    for command in [
        format!("raftkv-cli member add n2 {} --ca-dir out/ca --out new/n2", address_options()),
        format!("{login} --dir new/ann"),
        format!("raftkv restore backup --dir new/cluster {}", node_options(1)),
    ] {
        cluster.sh(&format!("if (trap '' XFSZ; ulimit -f 0; {command}); then exit 1; fi; [ ! -e new ]"));
    }
    assert_eq!(cluster.client().member_list().await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_is_replaced_by_a_learner() {
    let mut cluster = Cluster::start(1).await;
    let addresses = address_options();
    cluster.sh(&format!("raftkv-cli member add n2 {addresses} --ca-dir out/ca"));
    cluster.says(&format!("raftkv-cli member replace n2 n3 {addresses} --ca-dir out/ca"), 2, "remove it first");
    let command = format!("raftkv-cli member replace n2 n3 {} --ca-dir out/ca --out out/n3", address_options());
    let mut replacing = cluster.spawn(&command, "replace.log");
    cluster.until("grep 'raftkv start' replace.log").await;
    cluster.adopt("n3");
    assert!(replacing.wait().unwrap().success());
    let members = cluster.client().member_list().await.unwrap();
    assert_eq!(
        members.iter().map(|it| (&*it.name, &*it.kind)).collect::<Vec<_>>(),
        [("n1", "voter"), ("n3", "learner")]
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_host_name_that_only_the_member_knows_is_named() {
    let Some(_bed) = Bed::enter() else { return };
    let cluster = Cluster { nodes: Vec::new(), folder: tempfile::tempdir().unwrap() };
    cluster.sh("echo 'hosts: files' >nsswitch.conf; echo '127.0.0.1 alpha' >hosts");
    for name in ["nsswitch.conf", "hosts"] {
        CLIENT.run(&format!("mount --bind '{}' /etc/{name}", cluster.path(name).display()));
    }
    let _member = cluster.spawn("raftkv run --dir out --node n1=alpha", "run.log");
    cluster.until(". out/admin/env; raftkv-cli member add n2 --token >join").await;
    for (hosts, options, cause) in [
        ("", "", "cannot resolve the address of any member (alpha:7420)"),
        ("", "--address 10.0.0.2", "cannot resolve the address of any member (alpha:7420)"),
        ("127.0.1.1 alpha", "", "On this machine, alpha:7420 resolves to 127.0.1.1:7420"),
    ] {
        let join = Machine(2).line(&format!("$(cat join) {options}"));
        cluster.says(&format!("echo '{hosts}' >hosts; {join}"), 1, cause);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_for_all_members_fail_at_a_node_that_knows_none() {
    let mut cluster = Cluster::provision(3);
    let node = &mut cluster.nodes[0];
    node.set("cluster", "joining", true);
    node.start();
    node.logs("serving").await;
    for command in ["log-level debug", "cert list"] {
        cluster.says(&format!("raftkv-cli {command}"), 5, "has not joined");
    }
}
