//! Tests `raftkv recover`.

use crate::common::bed::{Bed, CLIENT, Machine};
use crate::common::shell::join_address;
use crate::common::{Cluster, DEADLINE, eventually};
use protocol::proto::client::StatusRequest;
use transport::after;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn the_best_survivor_goes_on_and_the_dead_who_return_are_refused() {
    let mut cluster = Cluster::start(5).await;
    cluster.sh("raftkv-cli put color red");
    cluster.settled().await;
    cluster.says("raftkv recover --dir out/n1 --yes", 8, "stop it first");
    cluster.nodes[0].kill();
    let revision = cluster.sh("raftkv-cli put color green");
    cluster
        .until(&format!(
            "raftkv-cli get color --at-least-rev {revision} --endpoints {}",
            cluster.nodes[1].client_address()
        ))
        .await;
    cluster.says("raftkv recover --dir out/n1 --yes", 8, "the cluster works");
    cluster.nodes[1].kill();
    let lost: u64 = cluster.sh("raftkv-cli put color lost").parse().unwrap();
    cluster.nodes[2..].iter_mut().for_each(|node| node.kill());

    cluster.says("raftkv recover --dir out/n1 --survivor out/n2 --yes", 8, "n2 has a newer log");
    cluster.says(
        "raftkv recover --dir out/n2 --survivor out/n1 --survivor out/n3 --yes",
        8,
        "a majority of the voters survives",
    );
    cluster.nodes[1].start();
    eventually("n2 to run", || cluster.nodes[1].status()).await;
    cluster.says("raftkv-cli put color blue --timeout 1s", 5, "raftkv-cli status");
    cluster.says("raftkv-cli status", 5, "raftkv recover");
    cluster.says("raftkv recover --dir out/n1 --yes", 8, "n2 has a newer log");
    cluster.nodes[1].kill();
    cluster.says("echo yes | raftkv recover --dir out/n2", 2, "May be missing");
    cluster.says("echo n2 | raftkv recover --dir out/n2 --survivor out/n1", 0, "in epoch 1");
    cluster.sh(&format!("grep 'last revision kept is {revision}' out/n2/data/recovery-1.txt"));

    let mut dead = std::mem::take(&mut cluster.nodes);
    cluster.nodes.push(dead.remove(1));
    cluster.start_all().await;
    assert_eq!(cluster.sh("raftkv-cli get color"), "green");
    assert!(cluster.client().put(("color", "blue")).await.unwrap().revision > lost);

    // These nodes are a majority of the old cluster.
    for node in &mut dead {
        node.start();
        eventually("the refusal", async || node.status().await.filter(|status| status.standing == "removed")).await;
    }
    let old: Vec<&str> = dead.iter().map(|node| node.client_address()).collect();
    // Their clients are redirected to the survivor.
    cluster.sh(&format!("raftkv-cli put sent on --endpoints {}; raftkv-cli get sent", old.join(",")));

    // After a power loss, they still remember that they were rejected, even while the survivor is
    // still down.
    cluster.until("ls out/n{1,3,4,5}/data/REFUSED").await;
    cluster.nodes.iter_mut().chain(&mut dead).for_each(|node| node.kill());
    cluster.says("raftkv recover --dir out/n3 --yes", 8, "node 2 has continued without this node");
    for node in &mut dead {
        node.start();
        assert_eq!(eventually("its status", || node.status()).await.standing, "removed");
    }
    let connection = transport::ClientConnection::connect(dead[0].client_address(), &cluster.credentials(), DEADLINE)
        .await
        .unwrap()
        .0;
    // This request waits up to three election timeouts for a leader.
    connection
        .call(protocol::Request::Status(StatusRequest { wait_ms: 3_000, term: 0 }), None, after(DEADLINE))
        .await
        .unwrap();
    assert!(
        futures_util::future::join_all(dead.iter().map(|node| node.status()))
            .await
            .iter()
            .flatten()
            .all(|it| it.leader.is_none())
    );

    cluster.start_all().await;
    cluster.grow("a").await;
    cluster.grow("b").await;
    cluster.agreed_leader().await;
    cluster.nodes[0].kill();
    assert_eq!(cluster.sh("raftkv-cli get color"), "blue");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_member_joins_again_in_its_directory_once_its_data_is_deleted() {
    let mut cluster = Cluster::start(3).await;
    cluster.settled().await;
    let address = join_address();
    let join = |token: &str| format!("raftkv join --dir out/n2 --no-start {address} {token}");
    let token =
        |cluster: &Cluster, name| cluster.sh(&format!("raftkv-cli member add {name} --token | cut -d ' ' -f 5"));
    let early = join(&token(&cluster, "early"));
    cluster.says(&early, 2, "n2, which is a member");
    cluster.nodes.clear();
    cluster.says(&early, 2, "the cluster cannot confirm its removal");
    cluster.sh("raftkv recover --dir out/n1 --yes; touch out/n2/backup.env; cp -r out/n2 before");
    cluster.adopt("n1");
    cluster.agreed_leader().await;

    let revoked = token(&cluster, "revoked");
    let valid = token(&cluster, "n2");
    cluster.says(&join(&valid), 2, "out/n2/data has the data of another node");
    cluster.sh("diff -r before out/n2; find out/n2/data/ -mindepth 1 -delete");
    cluster.says(&format!("raftkv-cli token revoke {revoked}; {}", join(&revoked)), 7, "out/n2/former-node-2");
    cluster.sh(&join(&valid));
    cluster.sh("ls out/n2/backup.env; for f in raftkv.toml node.key; do cmp {before,out/n2/former-node-2}/$f; done");
    cluster.adopt("n2");
    cluster.until_voter("n2").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_packaged_node_does_not_use_its_token_while_old_data_remains() {
    let Some(_bed) = Bed::enter() else { return };
    let mut cluster = Cluster::start(2).await;
    cluster.sh("raftkv-cli member remove n2");
    cluster.nodes.truncate(1);
    let token = cluster.sh("raftkv-cli member add n2 --token | cut -d ' ' -f 5");
    CLIENT.run("mount -t tmpfs tmpfs /etc; mount -t tmpfs tmpfs /var/lib");
    cluster.sh("mv out/n2/data /var/lib/raftkv; mkdir /etc/raftkv");
    let join = format!("raftkv join --dir /etc/raftkv {token}");
    cluster.says(&join, 2, "/var/lib/raftkv has the data of another node");
    cluster.says(&format!("cp out/n2/* /etc/raftkv; {join}"), 2, "/var/lib/raftkv has the data of another node");
    cluster.says(&format!("find /var/lib/raftkv/ -mindepth 1 -delete; {join}"), 0, "n2 is member 3");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_hands_its_data_out_without_a_majority() {
    let mut cluster = Cluster::start(3).await;
    let export = cluster.sh("raftkv-cli put color green >&2; raftkv-cli export");
    cluster.settled().await;
    cluster.nodes.truncate(1);
    cluster.says("raftkv-cli snapshot save b --timeout 1s", 5, "--level stale");
    assert_eq!(cluster.sh("raftkv-cli snapshot save b --level stale; raftkv-cli export --level stale"), export);
    assert_eq!(cluster.restored("b", 1).await.sh("raftkv-cli export"), export);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace: make test-all"]
async fn a_recovery_is_all_or_nothing_and_can_be_repeated_after_a_fault_at_any_step() {
    let mut cluster = Cluster::provision(3);
    cluster.nodes[0].set_storage("log_segment_mib", 1);
    cluster.start_all().await;
    cluster.sh("raftkv-cli put color green");
    cluster.settled().await;
    cluster.nodes.clear();
    let state = |dir: &str| cluster.sh(&format!("raftkv inspect state --hash --dir {dir} | grep -v size"));
    cluster.sh("cp -r out/n1 whole; raftkv recover --dir whole --yes");
    let (before, after) = (state("out/n1"), state("whole"));
    cluster.at_every_step(|dir, fault| {
        cluster.sh(&format!("cp -r out/n1 {dir}; {fault} raftkv recover --dir {dir} --yes || true"));
        assert!([&before, &after].contains(&&state(dir)), "{fault}");
        cluster.sh(&format!("raftkv recover --dir {dir} --yes; grep Revisions {dir}/data/recovery-1.txt"));
        assert_eq!(state(dir), after, "{fault}");
    });

    // Recovery is killed between updating the state and the log, and the node is then started as it
    // is.
    let switch = "strace -o /dev/null -P out/n1/data/state/db-000001 -e inject=/^(rmdir|unlinkat)$:signal=KILL";
    cluster.sh(&format!("set -f; $(echo '{switch}') raftkv recover --dir out/n1 --yes || ls out/n1/data/INSTALLING"));
    cluster.adopt("n1");
    assert_eq!(cluster.sh("raftkv-cli get color"), "green");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn commands_on_a_full_disk_change_nothing() {
    let Some(bed) = Bed::enter_with(&["-disk-mib=200"]) else { return };
    let mut cluster = bed.start(3).await;
    cluster.nodes[0].stop();
    let disk = Machine(1).disk();
    cluster.sh(&format!("rm -f {disk}/RESERVE"));
    let _full = Machine(1).fill_disk();
    let files = || cluster.sh(&format!("find {disk} out/n1/*.toml -type f ! -name LOCK -exec cksum {{}} + | sort"));
    let before = files();
    for (command, words) in [
        ("repair", "too full"),
        ("recover --yes --force", "too full"),
        ("readdress --node n1=10.0.0.9", "No space left"),
    ] {
        cluster.says(&Machine(1).line(&format!("raftkv {command} --dir out/n1")), 1, words);
        assert_eq!(files(), before, "{command}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn commands_on_a_full_disk_leave_no_folder() {
    let Some(_bed) = Bed::enter_with(&["-disk-mib=200"]) else { return };
    let cluster = Cluster::start(1).await;
    let disk = Machine(1).disk();
    let _full = Machine(1).fill_disk();
    let join = cluster.sh("raftkv-cli member add n2 --token");
    let token = join.rsplit(' ').next().unwrap();
    for command in [&format!("join {token} --dir"), "backup --dir out/n1 --to"] {
        cluster.says(&format!("raftkv {command} {disk}/new/folder"), 1, "No space left");
        assert_eq!(cluster.sh(&format!("ls -A {disk}")), "", "{command}");
    }
    cluster.sh(&format!("{join} --no-start"));
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_two_survivors_that_were_both_recovered() {
    let mut cluster = Cluster::start(2).await;
    cluster.settled().await;
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.sh("raftkv recover --dir out/n1 --yes; raftkv recover --dir out/n2 --yes");
    cluster.nodes.iter_mut().for_each(|node| node.start());
    cluster.until("{ raftkv-cli status 2>&1 || true; } | grep 'each lead a cluster of their own'").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_an_old_majority_that_has_not_heard_of_the_recovery() {
    let mut cluster = Cluster::start(3).await;
    cluster.settled().await;
    cluster.nodes.clear();
    cluster.sh(&format!(
        "raftkv recover --dir out/n1 --bump-revision 0 --yes; raftkv readdress --dir out/n1 {}",
        crate::common::shell::node_options(1)
    ));
    ["n1", "n2", "n3"].iter().for_each(|name| cluster.adopt(name));
    cluster.until("{ raftkv-cli status 2>&1 || true; } | grep 'n1 was recovered without'").await;
}
