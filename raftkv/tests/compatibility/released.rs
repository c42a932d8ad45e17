//! Opens data directories of every format. Nothing may be lost, and new writes must work. The
//! directories of formats 2 to 4 were written by version 0.1.0.
//!
//! For each format, `released/` holds the data directory and the configuration of a single node,
//! and the output of its last `raftkv-cli export`.

use crate::common::{Cluster, stderr};
use raftkv::config::{Configuration, FILE_NAME};
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Larger than the contents of any archive: two log segments and little else.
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
        let file = File::create(path).unwrap();
        file.set_len(bytes.len() as u64).unwrap();
        let blocks = bytes.chunks(BLOCK_BYTES).enumerate().filter(|(_, block)| **block != ZEROS[..block.len()]);
        for (number, block) in blocks {
            file.write_all_at(block, (number * BLOCK_BYTES) as u64).unwrap();
        }
    }
}

/// Unpacks the node of an archive, with new certificates and free ports.
fn provision(name: &str) -> Cluster {
    let unpacked = tempfile::Builder::new().prefix("raftkv-test-").tempdir().unwrap();
    unpack(&released(format!("{name}.tar.zst")), unpacked.path());
    let text = fs::read_to_string(unpacked.path().join(FILE_NAME)).unwrap();
    let settings: toml::Table = text.parse().unwrap();
    let mut cluster = Cluster::provision_with(1, &["--cluster", settings["cluster"]["id"].as_str().unwrap()]);
    let node = &mut cluster.nodes[0];
    let port = |address: &str| address.rsplit_once(':').unwrap().1.parse::<u16>().unwrap();
    let before = port(settings["node"]["listen_client"].as_str().unwrap());
    let after = port(node.client_address());
    let text = (0..3).fold(text, |text, next| {
        text.replace(&format!("127.0.0.1:{}\"", before + next), &format!("127.0.0.1:{}\"", after + next))
    });
    // The upgrade removes the limit with which the old format was recorded.
    let text: String = text.split_inclusive('\n').filter(|line| !line.starts_with("format_max")).collect();
    fs::write(node.folder.join(FILE_NAME), text).unwrap();
    node.config = Configuration::load(&node.folder.join(FILE_NAME)).unwrap();
    fs::remove_dir_all(node.data()).unwrap();
    fs::rename(unpacked.path().join("data"), node.data()).unwrap();
    cluster
}

/// Starts the node, which raises the format, and restarts it after a write.
async fn opens_whole(name: &str) -> Cluster {
    let mut cluster = provision(name);
    cluster.start_all().await;
    let exported = cluster.cli(&["export"]);
    assert!(exported.status.success(), "{}\n{}", stderr(&exported), cluster.logs());
    let kept = fs::read(released(format!("{name}.ndjson"))).unwrap();
    assert!(exported.stdout == kept, "the export differs:\n{}", String::from_utf8_lossy(&exported.stdout));
    cluster.client().put(("a new key", "a new value")).await.unwrap();

    assert!(cluster.nodes[0].stop().success(), "{}", cluster.logs());
    cluster.start_all().await;
    assert_eq!(cluster.client().get("a new key").await.unwrap().kv.unwrap().value, "a new value");
    let exported = cluster.cli(&["export", "--prefix", "k/"]);
    let kept: Vec<&[u8]> =
        kept.split_inclusive(|byte| *byte == b'\n').filter(|line| line.starts_with(b"{\"key\":\"k/")).collect();
    assert!(exported.stdout == kept.concat(), "the restart changed something");
    cluster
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
    let mut cluster = provision("format-6");
    cluster.start_all().await;
    assert!(
        cluster.sh("raftkv-cli export").trim()
            == fs::read_to_string(released("format-6.ndjson".to_owned())).unwrap().trim()
    );
    cluster.says("raftkv-cli put k v", 5, "the alarm NOSPACE was raised");
    cluster.says("raftkv-cli watch --prefix k/ --from-rev 23", 1, "compacted");
}

/// A cut-over has opened this state at revision 9, and etcd was never seen to stop.
#[tokio::test(flavor = "multi_thread")]
async fn data_of_format_7_opens_whole() {
    let mut cluster = provision("format-7");
    cluster.start_all().await;
    assert_eq!(
        cluster.sh("raftkv-cli export").trim(),
        fs::read_to_string(released("format-7.ndjson".to_owned())).unwrap().trim()
    );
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
        assert_eq!(cluster.restored(&format!("backups {selection}"), 1).await.sh("raftkv-cli get color"), color);
    }
}
