//! Tests `raftkv restore` with snapshots of etcd, and the passwords that `migrate` takes from them.
//! `make test-ecosystem` also compares the responses with those of a restored etcd.

#[path = "../../../../tests/fuzz/src/etcd_snapshots/builder.rs"]
mod builder;

use super::plain_etcd::{PlainEtcd, VERSIONS, migrate, output};
use super::{assert_says, text};
use crate::common::https::grpc;
use crate::common::shell::node_options;
use crate::common::{Cluster, eventually};
use builder::{Builder, seal};
use etcd_api::etcdserverpb::AuthenticateRequest;
use etcd_api::etcdserverpb::auth_client::AuthClient;
use protocol::migration::passwords::stored_form;
use protocol::proto::control::{Claim, CopiedPassword, request};
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io::Write;
use std::process::{Output, Stdio};

/// Returns a directory for commands, with the snapshot in the file `etcd.db`.
fn with_snapshot(builder: &Builder) -> Cluster {
    let place = Cluster::provision(1);
    fs::write(place.path("etcd.db"), seal(&builder.database())).unwrap();
    place
}

/// Returns the output of the restore, and the running cluster.
async fn restored(place: &Cluster, options: &str) -> (String, Cluster) {
    let cluster = place.restored_with("2>said", &format!("etcd.db {options}"), 1).await;
    (fs::read_to_string(place.path("said")).unwrap(), cluster)
}

fn hash(password: &str) -> String {
    bcrypt::hash_with_salt(password, 4, [7; 16]).unwrap().format_for_version(bcrypt::Version::TwoA)
}

async fn can_log_in(cluster: &Cluster, name: &str, password: &str) -> bool {
    let mut auth = AuthClient::new(grpc(cluster, &cluster.nodes[0], false).await);
    let login = auth.authenticate(AuthenticateRequest { name: name.to_owned(), password: password.to_owned() }).await;
    login.map_err(|status| assert!(status.message().contains("authentication failed"), "{status}")).is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_history_leases_and_passwords_are_restored() {
    let mut etcd = Builder::default();
    etcd.put(2, "old", "first", 0).put(3, "gone", "x", 0).put(4, "old", "second", 0).delete(5, "gone");
    etcd.put(6, "expired", "x", 9).put(7, "leased", "x", 7).delete(8, "expired").put(9, "old", "third", 0);
    etcd.put(10, "orphan", "x", 10).put(11, &"k".repeat(5_000), "long", 0).schedule_compaction(5);
    etcd.lease(7, 600).lease(8, 700).lease(-1, 60).row("alarm", *b"\x08\x01\x10\x01", "");
    etcd.user("ann", &hash("hers"), "app").user("robot", "", "app").role("app", "o", "p");
    etcd.user("slow", &hash("slow").replace("$04$", "$20$"), "app").row("auth", "authEnabled", [1]);
    let (said, cluster) = restored(&with_snapshot(&etcd), "").await;
    assert!(said.contains("--allow-unknown") && said.contains("needs a client certificate"), "{said}");
    let mut auth = AuthClient::new(grpc(&cluster, &cluster.nodes[0], false).await);
    let login = auth.authenticate(AuthenticateRequest { name: "ann".into(), password: "hers".into() }).await;
    assert_eq!(login.unwrap_err().code(), tonic::Code::Unauthenticated);
    let (said, cluster) = restored(&with_snapshot(&etcd), "--allow-unknown").await;
    for words in [
        "Restored 4 keys from revision 11 of etcd",
        "continue from 1000000011",
        "higher cluster.key_bytes_max",
        "1 lease that etcd no longer had, such as a.",
        "left out 1 lease",
        "at most 14: slow.",
        "alarm NOSPACE",
    ] {
        assert!(said.contains(words), "{words}: {said}");
    }
    assert!(!said.contains("history starts"), "{said}");

    let client = cluster.client();
    let old = client.get("old").await.unwrap().kv.unwrap();
    assert_eq!((old.create_revision, old.mod_revision, old.version, &old.value[..]), (2, 9, 3, &b"third"[..]));
    assert_eq!(cluster.sh("raftkv-cli get old --rev 5"), "second");
    assert_eq!(cluster.sh("raftkv-cli get expired --rev 7"), "x");
    assert!(text(&cluster.cli(&["get", "old", "--rev", "4"])).contains("compacted"));
    assert!(client.get("k".repeat(5_000)).await.unwrap().kv.is_some());
    let leases = client.list_leases(0).await.unwrap().leases;
    assert_eq!(leases.iter().map(|it| (it.id, it.key_count)).collect::<Vec<_>>(), [(7, 1), (8, 0), (10, 1)]);
    assert_eq!(client.put(("new", "x")).await.unwrap().revision, 1_000_000_012);

    assert!(can_log_in(&cluster, "ann", "hers").await);
    for (name, password) in [("ann", "his"), ("robot", "x"), ("slow", "slow"), ("admin", "x")] {
        assert!(!can_log_in(&cluster, name, password).await, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_starts_after_a_revision_that_cannot_be_replayed() {
    type Fault = fn(&mut Builder);
    let faults: [(Fault, &str); 3] = [
        (|etcd| _ = etcd.put(3, "a", "x", 0).delete(3, "a"), "revision 3, because that revision changes a key twice"),
        (
            |etcd| ["a", "b"].iter().for_each(|key| _ = etcd.put(3, key, &"x".repeat(8 << 20), 0)),
            "revision 3, because that revision changes too many keys",
        ),
        (|etcd| _ = etcd.delete(3, "missing"), "revision 6, because revision 3 does not fit"),
    ];
    for (add_fault, warning) in faults {
        let mut etcd = Builder::default();
        add_fault(etcd.put(2, "key", "first", 0).put(2, "deleted", "x", 0));
        // The last record is that of `etcdutl snapshot restore --bump-revision`.
        etcd.put(4, "key", "second", 0).delete(4, "deleted").change(6, "", Vec::new());
        let (said, cluster) = restored(&with_snapshot(&etcd), "--bump-revision 0").await;
        assert!(said.contains(warning), "{warning}: {said}");
        assert_eq!(cluster.sh("raftkv-cli get key --rev 6"), "second");
        assert_eq!(cluster.client().get("deleted").await.unwrap().kv, None);
        for revision in [2, 3] {
            let is_kept = revision == 3 && warning.starts_with("revision 3");
            let read = text(&cluster.cli(&["get", "key", "--rev", &revision.to_string()]));
            assert!(read.contains(if is_kept { "first" } else { "compacted" }), "{warning}: {read}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_and_replays_of_many_steps_keep_every_key_and_no_ended_lease() {
    let mut etcd = Builder::default();
    for revision in 2..24_002 {
        // The keys are not in the order of their revisions, and each put has a lease that has ended.
        etcd.put(revision, &format!("key/{}", revision * 7 % 6_000), "x", revision.cast_signed());
    }
    for number in 0..6_000 {
        etcd.put(24_002, &format!("key/{number}"), "last", 0);
    }
    let (said, cluster) = restored(&with_snapshot(etcd.schedule_compaction(8_000)), "").await;
    assert!(said.contains("Restored 6000 keys") && !said.contains("warning"), "{said}");
    assert_eq!(cluster.sh("raftkv-cli export --rev 8000 | wc -l"), "6000");
    let kv = cluster.client().get("key/14").await.unwrap().kv.unwrap();
    assert_eq!((kv.create_revision, kv.version), (2, 5));
    assert!(cluster.client().list_leases(0).await.unwrap().leases.is_empty());
}

#[test]
fn a_snapshot_that_cannot_be_restored_leaves_nothing_behind() {
    let file = |change: fn(&mut Builder) -> &mut Builder| {
        seal(&change(Builder::default().put(2, "key", "value", 0)).database())
    };
    let whole = file(|etcd| etcd);
    let mut flipped = whole.clone();
    flipped[whole.len() - 40] ^= 1;
    let place = Cluster::provision(1);
    for (bytes, options, code, words) in [
        (flipped, "", 9, "SHA-256 checksum is wrong"),
        (whole[..whole.len() - 100].to_vec(), "", 9, "truncated"),
        (whole[..whole.len() - 32].to_vec(), "", 2, "member/snap/db"),
        (file(|etcd| etcd.change(3, "", vec![0xff])), "", 9, "cannot be decoded"),
        (file(|etcd| etcd.row("meta", "storageVersion", "3.8.0")), "", 2, "etcd 3.8.0"),
        (file(|etcd| etcd.put(3, "key", "x", -5)), "", 1, "negative lease ID"),
        (whole.clone(), "--rev 2", 2, "do not apply"),
        (whole.clone(), "--ca-dir out/ca", 2, "do not apply"),
    ] {
        fs::write(place.path("etcd.db"), bytes).unwrap();
        place.says(&format!("raftkv restore etcd.db --dir new/er --node n1=127.0.0.1 {options}"), code, words);
        assert!(!place.path("new").exists(), "{words}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_restore_leaves_nothing_behind() {
    let mut etcd = Builder::default();
    etcd.put(2, "key", "value", 0).row("alarm", *b"\x08\x01\x10\x01", "");
    let place = with_snapshot(&etcd);
    // The note about the alarm blocks on a full pipe, so the restore cannot finish before the signal.
    let (mut said, mut stderr) = std::io::pipe().unwrap();
    fcntl_setfl(&stderr, OFlags::NONBLOCK).unwrap();
    while stderr.write(b"\n").is_ok() {}
    fcntl_setfl(&stderr, OFlags::empty()).unwrap();
    let line = format!("exec raftkv restore etcd.db --dir new {}", node_options(1));
    let mut restore = place.command(&line).stdout(Stdio::null()).stderr(stderr).spawn().unwrap();
    eventually("the state", async || place.path("new/UNFINISHED.tmp/state.tmp").exists().then_some(())).await;
    kill_process(Pid::from_child(&restore), Signal::INT).unwrap();
    let said = std::io::read_to_string(&mut said).unwrap();
    assert_eq!(restore.wait().unwrap().code(), Some(130), "{}", said.trim());
    assert!(said.contains("nothing was restored") && !place.path("new").exists(), "{}", said.trim());
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_administrator_who_owns_the_migration_can_store_a_hash() {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli user add ann; raftkv-cli user certificate ann --ca-dir out/ca --out ann");
    cluster.sh("raftkv-cli auth enable --become-root");
    let admin = cluster.client();
    let [authority, certificate, key] =
        ["out/admin/ca.crt", "ann/client.crt", "ann/client.key"].map(|it| cluster.path(it));
    let credentials = client::Credentials::load(&client::CredentialPaths { authority, certificate, key }).unwrap();
    let ann = client::Client::builder()
        .endpoints([cluster.nodes[0].client_address()])
        .credentials(credentials)
        .build()
        .unwrap();
    let copy = |owner, hash: &str| {
        request::Kind::CopyPassword(CopiedPassword { owner, user: "ann".to_owned(), hash: Some(hash.to_owned()) })
    };
    let stored = stored_form(&hash("hers"), 1).unwrap();
    assert!(!admin.control(copy(1, &stored)).await.unwrap().succeeded, "there is no migration");
    assert!(admin.control(request::Kind::Claim(Claim { source: 1, owner: 1 })).await.unwrap().succeeded);
    assert!(!admin.control(copy(2, &stored)).await.unwrap().succeeded, "the migration has another owner");
    assert!(ann.control(copy(1, &stored)).await.unwrap_err().is_permission());
    let slow = admin.control(copy(1, &stored.replace("$04$", "$31$"))).await.unwrap_err();
    assert!(slow.to_string().contains("cost of at most 14"), "{slow}");
    assert!(admin.users().await.unwrap().iter().all(|user| !user.has_password));
    assert!(admin.control(copy(1, &stored)).await.unwrap().succeeded);
    assert!(admin.users().await.unwrap().iter().any(|user| user.name == "ann" && user.has_password));
}

/// Starts an etcd with access control, in which `ann` has the password `hers`.
async fn guarded(version: &'static str) -> PlainEtcd {
    let etcd = PlainEtcd::start(version).await;
    for line in [
        "put key value",
        "user add root:secret",
        "role add root",
        "user grant-role root root",
        "user add ann:hers",
        "user add robot --no-password",
        "auth enable",
    ] {
        etcd.run(line);
    }
    etcd
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, old-etcd: make test-all"]
async fn a_snapshot_of_each_version_is_restored_with_its_passwords() {
    for version in VERSIONS {
        let (etcd, place) = (guarded(version).await, Cluster::provision(1));
        etcd.run(&format!("--user root:secret snapshot save {}", place.path("etcd.db").display()));
        let (said, cluster) = restored(&place, "--allow-unknown").await;
        assert!(said.contains("1 key from revision 2") && !said.contains("warning"), "{version}: {said}");
        assert_eq!(cluster.sh("raftkv-cli get key"), "value");
        assert!(can_log_in(&cluster, "ann", "hers").await && !can_log_in(&cluster, "ann", "his").await, "{version}");
    }
}

fn cut_over(cluster: &Cluster, etcd: &PlainEtcd, temporary_files: &str) -> Output {
    let mut command = migrate(cluster, &etcd.endpoint, "--etcd-user root:secret --cut-over");
    output(command.env("TMPDIR", cluster.path(temporary_files)))
}

/// Follows etcd until its passwords are copied, and then changes the password of `ann` there.
async fn follow_and_change_password(cluster: &Cluster, etcd: &PlainEtcd) {
    let line = format!("raftkv-cli migrate --from-etcd {} --etcd-user root:secret --follow", etcd.endpoint);
    let follower = cluster.spawn(&line, "follow.log");
    cluster.until("grep 'copied 2 passwords' follow.log").await;
    drop(follower);
    let change = format!("echo changed | {} --user root:secret user passwd ann --interactive=false", etcd.etcdctl());
    cluster.sh(&change);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, old-etcd: make test-all"]
async fn a_migration_takes_the_current_passwords_from_a_snapshot() {
    for version in VERSIONS {
        let (etcd, cluster) = (guarded(version).await, Cluster::start(1).await);
        follow_and_change_password(&cluster, &etcd).await;
        fs::create_dir(cluster.path("temporary")).unwrap();
        assert_says(&cut_over(&cluster, &etcd, "temporary"), 0, &["passwords are copied from a snapshot"]);
        assert_eq!(fs::read_dir(cluster.path("temporary")).unwrap().count(), 0);
        for (name, password, is_right) in [("ann", "changed", true), ("ann", "hers", false), ("root", "secret", true)] {
            assert_eq!(can_log_in(&cluster, name, password).await, is_right, "{version}: {name}:{password}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn without_a_new_snapshot_a_copied_password_that_may_have_changed_must_be_entered() {
    let (etcd, cluster) = (guarded("etcd").await, Cluster::start(1).await);
    follow_and_change_password(&cluster, &etcd).await;
    assert_says(&cut_over(&cluster, &etcd, "missing"), 8, &["TMPDIR", "etcd has not verified: ann"]);
}
