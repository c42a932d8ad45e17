//! Opens data directories of every format. Nothing may be lost, and new writes must work.
//!
//! Each archive in `released/` holds the configuration and the data directory of one node, or of
//! the nodes `n1` to `n3`. The file beside it is the output of `raftkv-cli export`.
//! `docs/testing.md` describes how they were recorded.

use crate::common::{Cluster, eventually, stderr};
use crate::security::tokens::can_write;
use raftkv::config::{Configuration, FILE_NAME};
use rustix::process::Signal;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use storage::format::STATE_FORMAT;

/// Larger than the contents of any archive: a few log segments and little else.
const UNPACKED_BYTES_MAX: usize = 160 << 20;
/// The log's segments are mostly zeros. Blocks of zeros are skipped when a file is written, so they
/// take no disk space.
const BLOCK_BYTES: usize = 4096;
const ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

fn released(name: String) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compatibility/released").join(name)
}

fn unpack(archive: &Path, into: &Path) {
    let mut unpacked = Vec::with_capacity(UNPACKED_BYTES_MAX);
    zstd_safe::decompress(&mut unpacked, &fs::read(archive).unwrap()).map_err(zstd_safe::get_error_name).unwrap();
    for entry in tar::Archive::new(&unpacked[..]).entries().unwrap() {
        let mut entry = entry.unwrap();
        let path = into.join(entry.path().unwrap());
        if entry.header().entry_type().is_dir() {
            fs::create_dir_all(path).unwrap();
            continue;
        }
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).unwrap();
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let file = File::create(path).unwrap();
        file.set_len(bytes.len() as u64).unwrap();
        let blocks = bytes.chunks(BLOCK_BYTES).enumerate().filter(|(_, block)| **block != ZEROS[..block.len()]);
        for (number, block) in blocks {
            file.write_all_at(block, (number * BLOCK_BYTES) as u64).unwrap();
        }
    }
}

/// Starts the nodes of an archive with new certificates and free ports, and waits for the newest
/// format. The other files of the archive are in `archive` in the cluster's directory.
async fn start(name: &str) -> Cluster {
    let unpacked = tempfile::Builder::new().prefix("raftkv-test-").tempdir().unwrap();
    unpack(&released(format!("{name}.tar.zst")), unpacked.path());
    let names: &[&str] = if unpacked.path().join(FILE_NAME).exists() { &[""] } else { &["n1", "n2", "n3"] };
    let read = |node: &str| fs::read_to_string(unpacked.path().join(node).join(FILE_NAME)).unwrap();
    let settings: toml::Table = read(names[0]).parse().unwrap();
    let arguments = ["--cluster", settings["cluster"]["id"].as_str().unwrap()];
    let mut cluster = Cluster::provision_with(names.len().try_into().unwrap(), &arguments);
    let addresses: String =
        cluster.nodes.iter().map(|node| format!("--node {}={} ", node.name, node.client_address())).collect();
    for (name, node) in names.iter().zip(&cluster.nodes) {
        // The upgrade removes the limit with which the old format was recorded.
        let text: String = read(name).split_inclusive('\n').filter(|line| !line.starts_with("format_max")).collect();
        fs::write(node.folder.join(FILE_NAME), text).unwrap();
        fs::remove_dir_all(node.data()).unwrap();
        fs::rename(unpacked.path().join(name).join("data"), node.data()).unwrap();
        // The state may have the recorded addresses too.
        cluster.sh(&format!("raftkv readdress --dir out/{} {addresses}", node.name));
    }
    for node in &mut cluster.nodes {
        node.config = Configuration::load(&node.folder.join(FILE_NAME)).unwrap();
    }
    fs::rename(unpacked.keep(), cluster.path("archive")).unwrap();
    cluster.start_all().await;
    assert_eq!(cluster.nodes[0].status().await.unwrap().format, STATE_FORMAT);
    cluster
}

#[track_caller]
fn assert_export(cluster: &Cluster, options: &str, name: &str) {
    let kept = fs::read_to_string(released(format!("{name}.ndjson"))).unwrap();
    assert_eq!(cluster.sh(&format!("raftkv-cli export {options}")), kept.trim_end());
}

/// Checks the keys, and that a new write survives a restart.
async fn opens_whole(name: &str) -> Cluster {
    let mut cluster = start(name).await;
    assert_export(&cluster, "", name);
    cluster.client().put(("a new key", "a new value")).await.unwrap();
    assert!(cluster.nodes[0].stop().success(), "{}", cluster.logs());
    cluster.start_all().await;
    assert_eq!(cluster.client().get("a new key").await.unwrap().kv.unwrap().value, "a new value");
    cluster.sh("raftkv-cli del 'a new key'");
    assert_export(&cluster, "", name);
    cluster
}

/// Starts the nodes that a release left behind when it was killed. The file `acknowledged` has the
/// key, the revision and the value of each put that was acknowledged after the last compaction.
async fn has_every_acknowledged_write(release: &str) -> Cluster {
    let cluster = start(release).await;
    assert_export(&cluster, "--prefix k/", release);
    let client = cluster.client();
    let acknowledged = fs::read_to_string(cluster.path("archive/acknowledged")).unwrap();
    assert!(acknowledged.lines().count() > 30, "the archive is incomplete");
    for line in acknowledged.lines() {
        let [key, revision, value] = line.split('\t').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let revision = revision.parse().unwrap();
        let found = client.get(client::Get::new(key.to_owned()).at_revision(revision)).await.unwrap().kv.unwrap();
        assert!(found.mod_revision == revision && found.value == value, "{key} at revision {revision}");
    }
    cluster
}

/// The release has applied most of the log to the state of `n1`, and less to those of the other nodes.
/// This version applies the rest, and the whole log at a new member.
async fn members_agree_and_accept_a_new_member(release: &str) {
    let mut cluster = has_every_acknowledged_write(release).await;
    cluster.grow("n4").await;
    assert_eq!(cluster.sh("raftkv-cli lease revoke 400 >&2; raftkv-cli scan --prefix k/4/leased"), "");
    cluster.until("raftkv-cli leader transfer n2").await;
    let statuses = cluster.settled().await;
    for status in &statuses {
        assert_eq!(status.state_hash, statuses[0].state_hash, "{}", cluster.logs());
        assert_eq!(status.log_first, 1, "{} has received a snapshot instead of the log", status.name);
    }

    // The state hash does not depend on where a superseded value or a session's response is stored.
    // The hash of all rows does, but needs nodes that have stopped at the same entry.
    let inspect = |cluster: &Cluster, name: &str| -> serde_json::Value {
        serde_json::from_str(&cluster.sh(&format!("raftkv inspect state --dir out/{name} --hash -o json"))).unwrap()
    };
    let cluster = &tokio::sync::Mutex::new(cluster);
    let [old, new] = eventually("two members to stop at the same entry", async || {
        let mut cluster = cluster.lock().await;
        cluster.settled().await;
        for node in [0, 3] {
            cluster.nodes[node].signal(Signal::TERM);
        }
        let states = [(0, "n1"), (3, "n4")].map(|(node, name)| {
            assert!(cluster.nodes[node].wait().success());
            let state = inspect(&cluster, name);
            cluster.nodes[node].start();
            state
        });
        (states[0]["applied_index"] == states[1]["applied_index"]).then_some(states)
    })
    .await;
    assert_eq!(old["content_hash"].as_str().unwrap(), new["content_hash"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_cluster_of_0_1_0_agrees_and_accepts_a_new_member() {
    members_agree_and_accept_a_new_member("0.1.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_cluster_of_0_2_0_agrees_and_accepts_a_new_member() {
    members_agree_and_accept_a_new_member("0.2.0").await;
}

/// The node was restored in format 7, and everything since then is only in its log. A transaction that
/// read a revision which the restore had abandoned wrote `k/read-abandoned-in-7`. Format 8 refused it.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_of_0_3_0_opens_whole() {
    has_every_acknowledged_write("0.3.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_continuous_backup_of_0_3_0_restores() {
    let cluster = Cluster::provision(1);
    unpack(&released("continuous-backup-0.3.0.tar.zst".to_owned()), cluster.folder.path());
    cluster.sh("raftkv catalog backups --verify");
    assert_export(&cluster.restored("backups --trust-clock", 1).await, "", "continuous-backup-0.3.0");
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_format_2_opens_whole() {
    opens_whole("format-2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_format_3_opens_whole() {
    opens_whole("format-3").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_format_4_opens_whole_and_its_revisions_have_no_time() {
    let cluster = opens_whole("format-4").await;
    cluster.says("raftkv-cli get k/0001 --at 1h", 1, "from before its upgrade have no time");
    cluster.sh("raftkv-cli put k/0000 dated");
    cluster.says("raftkv-cli history k/0000 --times", 0, "written before the upgrade");
    assert_eq!(cluster.sh("raftkv-cli history k/0000 --times | cut -f2 | cut -c1 | tail -2"), "-\n2");
}

/// The state of this format also has users, and access control is enabled.
#[tokio::test(flavor = "multi_thread")]
async fn data_of_format_5_opens_whole() {
    opens_whole("format-5").await;
}

/// This state was migrated from etcd at revision 23, and has an alarm.
#[tokio::test(flavor = "multi_thread")]
async fn data_of_format_6_opens_whole() {
    let cluster = start("format-6").await;
    assert_export(&cluster, "", "format-6");
    cluster.says("raftkv-cli put k v", 5, "the alarm NOSPACE was raised");
    cluster.says("raftkv-cli watch --prefix k/ --from-rev 23", 1, "compacted");
}

/// A cut-over has opened this state at revision 9, and etcd was never seen to stop.
#[tokio::test(flavor = "multi_thread")]
async fn data_of_format_7_opens_whole() {
    let cluster = start("format-7").await;
    assert_export(&cluster, "", "format-7");
    cluster.says("raftkv-cli status", 0, "the leases that were migrated do not expire");
    // The deletion of this user is only in the log.
    cluster.sh("raftkv-cli cert clients -o json | grep 'gone.*revoked'");
    let mut changes = cluster.client().watch(client::Watch::key("k/1").from_revision(4)).await.unwrap();
    let first = loop {
        if let Some(event) = changes.next().await.unwrap().events.first() {
            break event.revision();
        }
    };
    assert_eq!(first, 4, "the changes of the copied revision are kept");
}

/// The key had a short value at revision 2 and a long one at revision 3, and was then deleted.
#[tokio::test(flavor = "multi_thread")]
async fn both_kinds_of_history_of_format_7_open_whole() {
    let cluster = opens_whole("format-7-history").await;
    for (revision, value) in [(2, "short".to_owned()), (3, "long".repeat(100))] {
        assert_eq!(cluster.sh(&format!("raftkv-cli get gone --rev {revision}")).trim(), value);
    }
}

/// A follower, which was then removed, has forwarded all writes. They are only in the log.
#[tokio::test(flavor = "multi_thread")]
async fn forwarded_commands_of_format_7_are_replayed() {
    opens_whole("format-7-forwarded").await;
}

/// The settings and a priority are in a row of the flushed state.
#[tokio::test(flavor = "multi_thread")]
async fn settings_of_format_7_are_kept() {
    let cluster = opens_whole("format-7-settings").await;
    cluster.sh(r"raftkv-cli settings -o plain | grep -P 'quota_mib\t8GiB\tcluster'");
    assert_eq!(cluster.sh("raftkv-cli settings get election_timeout_ms"), "2s");
    assert!(cluster.sh("raftkv-cli member list -o json").contains(r#""priority":70"#));
}

/// The quotas, the size of their prefix and the owner of a lease are in rows of the flushed state.
#[tokio::test(flavor = "multi_thread")]
async fn quotas_of_format_7_are_kept() {
    let cluster = opens_whole("format-7-quotas").await;
    assert_eq!(cluster.sh("raftkv-cli quota"), "prefix\tk/\tkeys\t2\t2\nuser\tadmin\tleases\t1\t5");
    cluster.says("raftkv-cli put k/c three", 5, "may have 2 keys");
}

/// The time of the first value is in rows of the flushed state. The second value and its period are only in the log.
#[tokio::test(flavor = "multi_thread")]
async fn times_of_format_7_are_kept() {
    let cluster = opens_whole("format-7-times").await;
    assert_eq!(cluster.sh("raftkv-cli get k/a --at 2025-01-01T12:30:00Z"), "one");
    assert_eq!(cluster.sh("raftkv-cli get k/a --at 2025-01-01T13:30:00Z"), "two");
}

/// A restore has kept revision 2 and resumed at 1002. A hold of revision 2 is only in the log.
#[tokio::test(flavor = "multi_thread")]
async fn the_fork_and_the_hold_of_format_8_are_kept() {
    let cluster = opens_whole("format-8").await;
    assert_eq!(cluster.sh("raftkv-cli get k/a --rev 2"), "one");
    cluster.says("raftkv-cli get k/a --rev 3", 1, "compacted");
    cluster.until("raftkv-cli status 2>&1 | grep 'holds revision 2 '").await;
}

/// A follower, which was then removed, has forwarded the writes of the CLI in their sessions. They are only in the log.
#[tokio::test(flavor = "multi_thread")]
async fn forwarded_commands_in_sessions_of_format_8_are_replayed() {
    opens_whole("format-8-forwarded").await;
}

/// One token is in the flushed state. Another, a revocation, and writes with their credentials are only in the log.
#[tokio::test(flavor = "multi_thread")]
async fn records_and_credentials_of_format_9_are_kept() {
    let cluster = opens_whole("format-9").await;
    for (name, is_valid) in [("flushed", true), ("logged", true), ("revoked", false)] {
        assert_eq!(can_write(&cluster, &cluster.sh(&format!("cat archive/{name}"))).await, is_valid, "{name}");
    }
}

/// This directory also has the cluster's keys, and a receipt that was issued when it was written.
#[tokio::test(flavor = "multi_thread")]
async fn an_audited_log_of_format_5_goes_on() {
    let cluster = opens_whole("format-5-audit").await;
    for line in ["put color green --receipt new", "audit --trust keys --receipt receipt --receipt new"] {
        let mut cli = cluster.cli_at(&cluster.endpoints());
        let output = cli.current_dir(cluster.nodes[0].data()).args(line.split(' ')).args(["--timeout", "30s"]).output();
        assert!(output.as_ref().unwrap().status.success(), "{line}: {}", stderr(&output.unwrap()));
    }
}

/// Version 0.2.0 stored `red` in the full backup, and `green` and `blue` as changes.
#[tokio::test(flavor = "multi_thread")]
async fn a_continuous_backup_without_an_identity_restores_to_its_end_and_to_a_time() {
    let cluster = Cluster::provision(1);
    unpack(&released("continuous-backup.tar.zst".to_owned()), cluster.folder.path());
    cluster.sh("raftkv catalog backups --verify | grep 'revisions 2 to 4$'");
    for (selection, color) in [("", "blue"), ("--at 2027-01-03T09:07:56Z", "green"), ("--rev 2", "red")] {
        assert_eq!(
            cluster.restored(&format!("backups --trust-clock {selection}"), 1).await.sh("raftkv-cli get color"),
            color
        );
    }
}
