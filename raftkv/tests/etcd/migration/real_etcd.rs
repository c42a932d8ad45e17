//! Tests `migrate` and `import --from-etcd` with a real etcd that has users, tokens that expire, and
//! certificates from OpenSSL.

use super::{assert_says, text};
use crate::common::{Cluster, eventually, tool};
use harness::Process;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Longer than a token and a lease together.
const SEVERAL_EXPIRIES: Duration = Duration::from_secs(8);

/// One member with a self-signed certificate, which requires a client certificate of version 1.
struct GuardedEtcd {
    _process: Process,
    folder: TempDir,
    endpoint: String,
}

impl GuardedEtcd {
    async fn start() -> GuardedEtcd {
        let folder = tempfile::tempdir().unwrap();
        // The certificate has version 1 unless OpenSSL is at least version 3.2.
        let script = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=etcd -addext subjectAltName=IP:127.0.0.1 \
                          -keyout etcd.key -out etcd.crt &&
                      openssl req -newkey rsa:2048 -nodes -subj /O=programs -keyout client.key |
                          openssl x509 -req -CA etcd.crt -CAkey etcd.key -set_serial 1 -out client.crt";
        let created = Command::new("sh").args(["-c", script]).current_dir(&folder).output().unwrap();
        assert!(created.status.success(), "{}", text(&created));
        // The CLI gets the certificate as an editor on Windows saves it.
        let saved = fs::read_to_string(folder.path().join("etcd.crt")).unwrap().replace('\n', "\r\n");
        fs::write(folder.path().join("windows.crt"), format!("\u{feff}{saved}")).unwrap();
        let members = harness::node::free_addresses(1).unwrap();
        let mut command = Command::new(tool("etcd", "etcd"));
        command.args([
            "--cert-file=etcd.crt",
            "--key-file=etcd.key",
            "--trusted-ca-file=etcd.crt",
            "--client-cert-auth",
        ]);
        command.args(["--auth-token=jwt,priv-key=etcd.key,sign-method=RS256,ttl=2s", "--bcrypt-cost=4"]);
        command.arg("--max-txn-ops=500").current_dir(&folder);
        let process = harness::etcd::start(command, folder.path(), &members, 0).unwrap();
        let etcd = GuardedEtcd { _process: process, folder, endpoint: format!("https://{}", members[0]) };
        eventually("etcd", async || etcd.etcdctl().args(["get", "x"]).output().unwrap().status.success().then_some(()))
            .await;
        for line in [
            "user add root:secret",
            "user grant-role root root",
            "user add ann:hers",
            "role add app",
            "role grant-permission app read app/ --prefix",
            "user grant-role ann app",
            "put other/key hidden",
            "put app/key old",
            "put app/key new",
            "auth enable",
        ] {
            let output = etcd.etcdctl().args(line.split(' ')).output().unwrap();
            assert!(output.status.success(), "{line}: {}", text(&output));
        }
        etcd
    }

    fn etcdctl(&self) -> Command {
        let mut command = Command::new(tool("etcd", "etcdctl"));
        command.args(["--cacert=etcd.crt", "--cert=client.crt", "--key=client.key", "--endpoints", &self.endpoint]);
        command.current_dir(&self.folder);
        command
    }

    fn as_root(&self, line: &str) -> Output {
        self.etcdctl().arg("--user=root:secret").args(line.split(' ')).output().unwrap()
    }

    /// Puts a key with a lease of this many seconds, and returns the ID of the lease.
    fn put_leased(&self, key: &str, seconds: u32) -> String {
        let lease = text(&self.as_root(&format!("lease grant {seconds}"))).split(' ').nth(1).unwrap().to_owned();
        assert!(self.as_root(&format!("put {key} held --lease {lease}")).status.success());
        lease
    }

    fn cli(&self, cluster: &Cluster, line: &str) -> Command {
        let mut command = cluster.cli_at(&cluster.endpoints());
        command.args(line.split(' ')).args(["--from-etcd", &self.endpoint]).current_dir(&self.folder);
        command.args(["--etcd-ca=windows.crt", "--etcd-cert=client.crt", "--etcd-key=client.key"]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a command that follows etcd while tokens expire and a short lease is kept alive.
    async fn follow_for_a_while(&self, cluster: &Cluster, line: &str) -> Output {
        let lease = self.put_leased("app/leased", 4);
        let (following, began) = (self.cli(cluster, line).spawn().unwrap(), Instant::now());
        let client = cluster.client();
        eventually("the tokens to expire", async || {
            assert!(self.as_root(&format!("lease keep-alive --once {lease}")).status.success());
            (began.elapsed() > SEVERAL_EXPIRIES).then_some(())
        })
        .await;
        self.put_leased("app/later", 600);
        eventually("the later key", async || {
            self.as_root(&format!("lease keep-alive --once {lease}"));
            client.get("app/later").await.ok()?.kv
        })
        .await;
        assert!(client.get("app/leased").await.unwrap().kv.is_some());
        assert!(self.as_root(&format!("lease revoke {lease}")).status.success());
        kill_process(Pid::from_child(&following), Signal::INT).unwrap();
        following.wait_with_output().unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, openssl: make test-all"]
async fn an_import_outlives_its_token_and_needs_only_its_prefix() {
    let (etcd, cluster) = (GuardedEtcd::start().await, Cluster::start(1).await);
    etcd.put_leased("other/leased", 600);
    let imported = etcd.follow_for_a_while(&cluster, "import --follow --prefix app/ --etcd-user ann:hers").await;
    assert_says(&imported, 0, &["hold the same data", "the keys have new revisions"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, openssl: make test-all"]
async fn a_prefix_migrates_with_its_revisions_but_is_not_left_open_by_accident() {
    let (etcd, cluster) = (GuardedEtcd::start().await, Cluster::start_open(1).await);
    etcd.put_leased("other/leased", 600);
    let line = "migrate --prefix app/ --etcd-user ann:hers";
    assert_says(&etcd.cli(&cluster, line).output().unwrap(), 8, &["full access", "--allow-open"]);
    assert_says(&etcd.follow_for_a_while(&cluster, &format!("{line} --allow-open --follow")).await, 130, &["paused"]);
    assert!(etcd.as_root("put other/key later").status.success());
    let migrated = etcd.cli(&cluster, &format!("{line} --allow-open")).output().unwrap();
    assert_says(&migrated, 0, &["migrated revision 9 with 1 lease", "2 keys at revision 9"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, openssl: make test-all"]
async fn users_move_over_and_the_fence_stops_deletes_and_the_expiry_of_leases() {
    let (etcd, cluster) = (GuardedEtcd::start().await, Cluster::start(1).await);
    let line = "migrate --cut-over --etcd-user root:secret";
    let warnings = ["have no password here: ann", "set api.etcd_transaction_operations_max", "set tls.api_cert"];
    let without_snapshot = etcd.cli(&cluster, line).env("TMPDIR", cluster.path("missing")).output().unwrap();
    assert_says(&without_snapshot, 8, &warnings);
    assert!(etcd.as_root("role grant-permission app write app/own").status.success());
    let lease = etcd.put_leased("app/leased", 10);
    assert_says(&etcd.cli(&cluster, line).output().unwrap(), 0, &["same values, revisions, versions and leases"]);

    let as_ann = |line: &str| {
        let mut command = Command::new(tool("etcd", "etcdctl"));
        command.arg(format!("--endpoints={}", cluster.nodes[0].config.node.listen_api.unwrap()));
        command.arg("--cacert").arg(cluster.out().join("admin/ca.crt")).arg("--user=ann:hers");
        // etcd has required a certificate in addition to the password.
        command.arg("--cert").arg(cluster.out().join("admin/client.crt"));
        command.arg("--key").arg(cluster.out().join("admin/client.key"));
        command.args(line.split(' ')).output().unwrap()
    };
    assert_says(&as_ann("get app/key -w json"), 0, &[r#""create_revision":3,"mod_revision":4,"version":2"#]);
    assert_says(&as_ann("put app/own v"), 0, &[]);
    assert_says(&as_ann("get other/key"), 1, &["permission denied"]);

    for line in ["put k v", "del app/key", &format!("lease revoke {lease}")] {
        assert!(text(&etcd.as_root(line)).contains("corrupt cluster"), "{line}");
    }
    let has_run_out = || text(&etcd.as_root(&format!("lease timetolive {lease}"))).contains("remaining(-");
    eventually("the lease to run out", async || has_run_out().then_some(())).await;
    assert_says(&etcd.as_root("get app/leased"), 0, &["held"]);
    assert_says(&etcd.as_root("alarm disarm"), 0, &["CORRUPT"]);
    assert_says(&etcd.as_root("put k v"), 0, &[]);
}
