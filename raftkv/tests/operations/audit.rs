//! Tests receipts and the auditor. Nodes are made to misbehave by restoring old copies of their
//! data.

use crate::common::load::Load;
use crate::common::{Cluster, eventually};
use client::proof::SignedVote;
use harness::Process;

const AUDIT: &str = "raftkv-cli audit --trust keys --checkpoint checkpoint";

impl Cluster {
    async fn audited(count: u16) -> Cluster {
        let cluster = Cluster::start(count).await;
        cluster.sh("raftkv-cli audit enable; raftkv-cli receipt keys > keys");
        cluster
    }

    fn keep_copy(&self, name: &str) {
        self.sh(&format!("cp -a --sparse=always out/{name}/data copy"));
    }

    fn roll_back(&self, name: &str) {
        self.sh(&format!("rm -r out/{name}/data; cp -a --sparse=always copy out/{name}/data"));
    }
}

async fn exit_code(auditor: &mut Process) -> Option<i32> {
    eventually("the auditor to end", || std::future::ready(auditor.status())).await.code()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn receipts_outlive_compaction_leaders_and_members_while_an_auditor_follows() {
    let mut cluster = Cluster::audited(3).await;
    let load = Load::start(&cluster).await;
    let mut auditor = cluster.spawn(&format!("{AUDIT} --follow"), "audit.log");
    let revision = cluster.sh("raftkv-cli put color green --receipt green; raftkv-cli put stays so > /dev/null");
    cluster.sh("raftkv-cli compact $(raftkv-cli put color red)");

    let leader = cluster.agreed_leader().await;
    cluster.nodes[leader].kill();
    cluster.sh("raftkv-cli put color blue --receipt blue");
    let next = cluster.agreed_leader().await + 1;
    cluster.until(&format!("grep -E 'election of node {next} in term [0-9]+, signed by ., .$' audit.log")).await;
    cluster.nodes[leader].start();

    for name in ["a", "b"] {
        cluster.grow(name).await;
        cluster.sh(&format!("raftkv-cli member remove {}", cluster.nodes[0].name));
        cluster.nodes.remove(0);
    }
    load.finish().await;
    cluster.sh("raftkv-cli put color white --receipt white; raftkv-cli receipt keys --trust keys > newer");
    cluster.until("grep -A 9 'keys of voters 3, 4, 5 ' audit.log | grep '^checkpoint'").await;
    assert!(auditor.status().is_none(), "{}", cluster.sh("cat audit.log"));
    cluster.sh("raftkv-cli audit --trust keys --receipt green --receipt blue --receipt white");
    cluster.says(&format!("raftkv-cli receipt save color again --rev {revision}"), 1, "saved earlier");
    cluster.sh("raftkv-cli receipt save stays stays --rev $(($(raftkv-cli put stays no) - 1))");

    cluster.nodes.iter_mut().for_each(|node| node.kill());
    for keys in ["keys", "newer"] {
        let shown = cluster.sh(&format!("raftkv-cli receipt verify green --trust {keys} --value green"));
        assert!(shown.contains(&format!("key\tcolor\nrevision\t{revision}\n")), "{shown}");
    }
    cluster
        .sh("raftkv-cli receipt verify white --trust newer; raftkv-cli receipt verify stays --trust newer --value so");
    cluster.says("raftkv-cli receipt verify white --trust keys", 9, "the trusted keys are older");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receipt_of_fewer_voters_asks_for_newer_keys() {
    let mut cluster = Cluster::audited(2).await;
    let leader = cluster.agreed_leader().await;
    let follower = &cluster.nodes[1 - leader].name;
    cluster.sh(&format!("raftkv-cli member remove {follower}; raftkv-cli put color green --receipt green"));
    cluster.says("raftkv-cli receipt verify green --trust keys", 9, "if the members have changed");
    cluster.sh("raftkv-cli receipt keys --trust keys > newer; raftkv-cli receipt verify green --trust newer");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_votes_twice_is_convicted_by_its_own_signatures() {
    let mut cluster = Cluster::audited(3).await;
    // This node has the shortest log, so it cannot win an election.
    cluster.nodes[2].kill();
    cluster.sh("raftkv-cli put color green");
    cluster.agreed_leader().await;
    cluster.nodes[..2].iter_mut().for_each(|node| node.kill());
    cluster.sh("rm -f out/*/data/VOTES");
    cluster.keep_copy("n3");
    for candidate in [0, 1] {
        cluster.roll_back("n3");
        [candidate, 2].into_iter().for_each(|node| cluster.nodes[node].start());
        assert_eq!(cluster.agreed_leader().await, candidate);
        cluster.until(&format!("ls out/n{}/data/VOTES", candidate + 1)).await;
        [candidate, 2].into_iter().for_each(|node| cluster.nodes[node].kill());
    }

    // Start the two nodes one after the other, so that neither overwrites the other's state.
    let mut auditor = cluster.spawn(&format!("{AUDIT} --follow"), "audit.log");
    cluster.nodes[0].start();
    cluster.until("grep 'no node has a leader' audit.log").await;
    cluster.nodes[0].kill();
    cluster.nodes[1].start();
    assert_eq!(exit_code(&mut auditor).await, Some(9));
    cluster.nodes[1].kill();
    cluster.sh("grep -E '^error: node 3 voted twice in term [0-9]+: for node 1 and for node 2; saved ' audit.log");
    let verdict = cluster.sh("set -- double-vote-node-3-*; mv $1 proof; raftkv-cli audit verify proof --trust keys");
    assert!(verdict.starts_with("node 3 voted twice"), "{verdict}");
    cluster.says("sed -n '1,2p;2p' proof > same; raftkv-cli audit verify same --trust keys", 9, "different candidates");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewritten_log_is_found_with_one_old_checkpoint() {
    let mut cluster = Cluster::audited(1).await;
    cluster.nodes[0].stop();
    cluster.keep_copy("n1");
    cluster.start_all().await;
    cluster.sh(&format!(
        "for n in 1 2 3 4; do raftkv-cli put debt $n --receipt debt-$n; done; {AUDIT}; cp checkpoint old"
    ));
    cluster.nodes[0].stop();
    cluster.roll_back("n1");
    cluster.start_all().await;
    cluster.says(AUDIT, 9, "the log was truncated");
    cluster.sh("for n in 1 2 3 4 5 6 7 8; do raftkv-cli put debt 0 --receipt lie-$n; done");
    cluster.says(&format!("{AUDIT} --evidence found"), 9, "the log has forked");
    cluster.says("raftkv-cli audit --trust keys --receipt debt-1", 9, "does not continue the log of debt-1");
    assert_eq!(cluster.sh("cmp checkpoint old; ls found | wc -l"), "2");
    // Without an earlier checkpoint, the auditor has no reason to reject the new log.
    cluster.sh("raftkv-cli audit --trust keys --receipt lie-1");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn a_lost_key_is_replaced_and_a_recovery_is_not_trusted() {
    let mut cluster = Cluster::audited(3).await;
    cluster.sh(&format!("raftkv-cli put color green --receipt green; {AUDIT}"));
    cluster.nodes[2].kill();
    // Either there is no leader, or the leader still waits for the key of the third node.
    let code = cluster.sh("raftkv-cli audit enable --interval 2s --timeout 1s || echo $?");
    assert!(matches!(&*code, "5" | "6"), "{code}");
    cluster.sh("rm -r out/n3/data/wal");
    cluster.nodes[2].start();
    cluster
        .until("raftkv-cli receipt keys --trust keys > newer; [ $(grep node/3+ newer | sort -u | wc -l) = 2 ]")
        .await;
    cluster.says("raftkv-cli receipt keys --trust keys", 0, "; node 3 has a new key");
    cluster.until_voter("n3").await;
    cluster.nodes[1].kill();
    cluster.sh(&format!("raftkv-cli put color red --receipt red; grep node/3 red; {AUDIT} --receipt red"));

    cluster.nodes[2].kill();
    cluster.nodes[0].stop();
    cluster.sh("raftkv recover --dir out/n1 --yes");
    cluster.nodes.truncate(1);
    cluster.start_all().await;
    cluster.sh("raftkv-cli put color blue --receipt blue");
    cluster.says(&format!("{AUDIT} --timeout 3s"), 9, "signed by 0 of the previous voters");
    cluster.sh(&format!("raftkv-cli receipt keys > keys; {AUDIT} --receipt green --receipt blue"));

    cluster.sh("raftkv-cli snapshot save backup");
    let restored = cluster.restored("backup", 1).await;
    restored.says("raftkv-cli audit", 4, "audit enable");
    restored.sh("raftkv-cli audit enable; raftkv-cli receipt keys > keys; raftkv-cli receipt save color blue");
    restored.sh("raftkv-cli receipt verify blue --trust keys --value blue");
    restored.says(
        &format!("raftkv-cli receipt verify {} --trust keys", cluster.path("blue").display()),
        9,
        "for cluster",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn votes_are_signed_only_while_auditing_is_enabled() {
    let mut cluster = Cluster::audited(2).await;
    let mut terms = Vec::new();
    for switch in ["disable", "enable"] {
        cluster.sh(&format!("raftkv-cli audit {switch}"));
        cluster.settled().await;
        let follower = 1 - cluster.agreed_leader().await;
        cluster.sh(&format!("raftkv-cli leader transfer {}", cluster.nodes[follower].name));
        terms.push(cluster.settled().await[follower].term);
    }
    // A node saves its votes in order, so an earlier vote is on disk before a later vote.
    for node in &cluster.nodes {
        let signed = eventually("the votes of the last election to be saved", async || {
            let votes = std::fs::read_to_string(node.data().join("VOTES")).ok()?;
            let signed: Vec<u64> = votes.lines().map(|line| line.parse::<SignedVote>().unwrap().vote().term).collect();
            signed.contains(&terms[1]).then_some(signed)
        })
        .await;
        assert!(!signed.contains(&terms[0]), "{signed:?} includes term {}", terms[0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_auditor_needs_no_role_and_a_receipt_needs_to_read() {
    let cluster = Cluster::audited(1).await;
    cluster.sh("raftkv-cli put secret value; raftkv-cli user certificate eve --ca-dir out/ca --out eve
        raftkv-cli auth enable --become-root");
    let as_eve = |command: &str| format!("RAFTKV_CERT=eve/client.crt RAFTKV_KEY=eve/client.key {command}");
    cluster.sh(&as_eve(AUDIT));
    for command in ["receipt save secret receipt", "receipt save missing receipt", "audit disable"] {
        cluster.says(&as_eve(&format!("raftkv-cli {command}")), 7, "eve");
    }
    cluster.sh(
        "raftkv-cli role add drop; raftkv-cli role grant drop write --prefix box/; raftkv-cli user add eve --role drop",
    );
    cluster.says(&as_eve("raftkv-cli put box/letter text --receipt receipt"), 1, "is written at revision");
    cluster.sh("[ ! -e receipt ]; raftkv-cli receipt save box/letter receipt");
    cluster.sh("raftkv-cli role grant drop write --prefix=-");
    let hint = cluster.sh(&as_eve("raftkv-cli put --receipt=-file -- -key text 2>&1 | sed -n 's/^ *try: //p' || true"));
    cluster.sh(&format!("{hint}; raftkv-cli receipt verify ./-file --trust keys --value text"));
    for path in ["-", "new/"] {
        cluster.says(&format!("raftkv-cli put unwritten value --receipt {path}"), 2, "try: ");
        cluster.says("raftkv-cli get unwritten", 3, "not found");
    }

    let shown = cluster.sh("raftkv-cli receipt verify receipt --trust keys");
    let verify_in = |encoding: &str| {
        format!(
            "for file in receipt keys; do sed 's/$/\\r/' $file | iconv -f UTF-8 -t {encoding} > $file.txt; done
            raftkv-cli receipt verify receipt.txt --trust keys.txt"
        )
    };
    assert_eq!(cluster.sh(&verify_in("UTF-16")), shown);
    for encoding in ["UTF-16BE", "WINDOWS-1252"] {
        cluster.says(&verify_in(encoding), 9, "save it as UTF-8");
    }
}
