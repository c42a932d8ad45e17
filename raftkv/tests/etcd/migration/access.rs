//! Tests who can connect after a node has taken over the address and the certificates of a real etcd.

use super::{assert_says, text};
use crate::common::{Cluster, eventually, tool};
use harness::Process;
use std::fs::{self, File};
use std::process::{Command, Output};
use tempfile::TempDir;

/// An etcd with access control whose certificate has only a host name, and the node that replaces it.
struct TakeOver {
    etcd: Process,
    folder: TempDir,
    endpoint: String,
    cluster: Cluster,
}

impl TakeOver {
    async fn start(etcd_options: &[&str]) -> TakeOver {
        let folder = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::provision(1);
        let admin = fs::read_to_string(cluster.out().join("admin/client.crt")).unwrap();
        let identity = pki::Certificate::first(&admin).unwrap().identity().unwrap();
        let script = format!(
            "new() {{ name=$1; cn=$2; shift 2
                 openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=$cn -keyout $name.key -out $name.crt \"$@\"; }}
             leaf='-addext basicConstraints=CA:FALSE'; signed=\"-CA ca.crt -CAkey ca.key $leaf\"
             set -e; new ca ca; new server etcd $signed -addext subjectAltName=DNS:localhost
             for name in root admin robot; do new $name $name $signed; done
             new identity robot $signed -addext subjectAltName=URI:{identity}
             new lone robot $leaf; new forged root -CA lone.crt -CAkey lone.key $leaf
             cat ca.crt lone.crt >trusted.crt"
        );
        let created = Command::new("sh").args(["-c", &script]).current_dir(&folder).output().unwrap();
        assert!(created.status.success(), "{}", text(&created));
        let port = raftkv::launch::ports::free_runs_of_three(1).unwrap()[0];
        let endpoint = format!("https://localhost:{port}");
        let mut command = Command::new(tool("etcd", "etcd"));
        command.args(["--cert-file=server.crt", "--key-file=server.key", "--trusted-ca-file=trusted.crt"]);
        command.args([&format!("--advertise-client-urls={endpoint}"), "--bcrypt-cost=4"]);
        command.args(etcd_options).current_dir(&folder);
        let etcd = harness::etcd::start(command, folder.path(), &[([127, 0, 0, 1], port).into()], 0).unwrap();
        let node = &mut cluster.nodes[0];
        for (key, file) in [("api_cert", "server.crt"), ("api_key", "server.key"), ("api_client_ca", "trusted.crt")] {
            node.set("tls", key, folder.path().join(file).to_str().unwrap());
        }
        let path = node.folder.join(raftkv::config::FILE_NAME);
        let api = format!("\n[api]\nlisten_after_migration = \"127.0.0.1:{port}\"\n");
        fs::write(&path, fs::read_to_string(&path).unwrap() + &api).unwrap();
        cluster.start_all().await;
        let both = TakeOver { etcd, folder, endpoint, cluster };
        eventually("etcd", async || both.ctl("root", "put app/key v").status.success().then_some(())).await;
        for line in [
            "user add root:secret",
            "user grant-role root root",
            "user add ann:hers",
            "user add robot --no-password",
            "role add app",
            "role grant-permission app read app/ --prefix",
            "user grant-role ann app",
            "user grant-role robot app",
            "auth enable",
        ] {
            assert_says(&both.ctl("root", line), 0, &[]);
        }
        both
    }

    /// Runs `etcdctl` with this certificate, or with none if the name is empty.
    fn ctl(&self, certificate: &str, line: &str) -> Output {
        let mut command = Command::new(tool("etcd", "etcdctl"));
        command.args(["--cacert=ca.crt", "--endpoints", &self.endpoint]).current_dir(&self.folder);
        if !certificate.is_empty() {
            command.args([format!("--cert={certificate}.crt"), format!("--key={certificate}.key")]);
        }
        command.args(line.split(' ')).output().unwrap()
    }

    fn cut_over(&self, options: &str) -> Output {
        let mut command = self.cluster.cli_at(&self.cluster.endpoints());
        command.args(["migrate", "--from-etcd", &self.endpoint, "--etcd-user=root:secret", "--cut-over"]);
        command.args(["--etcd-ca=ca.crt", "--etcd-cert=admin.crt", "--etcd-key=admin.key"]).current_dir(&self.folder);
        // The snapshot cannot be stored, so the passwords must be entered.
        command.env("TMPDIR", self.folder.path().join("missing"));
        command
            .args(["--stop-etcd", &format!("kill -9 {}", self.etcd.id())])
            .args(options.split_whitespace())
            .output()
            .unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, openssl: make test-all"]
async fn everybody_keeps_exactly_the_access_that_etcd_gave() {
    let both = TakeOver::start(&["--client-cert-auth"]).await;
    let cluster = &both.cluster;
    cluster.sh("raftkv-cli user add stranger --role root");
    assert_says(
        &both.cut_over("--certificate-users nobody"),
        8,
        &["exist only here", "etcd does not have: nobody", "2 errors"],
    );
    cluster.sh("raftkv-cli user delete stranger");
    assert_says(&both.cut_over(""), 8, &["have no password here: ann, robot"]);
    assert_says(&cluster.cli(&["migrate", "--finish"]), 8, &["could lose writes"]);
    cluster.says("echo mistyped | raftkv-cli user password ann", 7, "etcd does not accept this password");
    cluster.sh("echo hers | raftkv-cli user password ann");
    let mistyped = client::AccessChange::SetPassword { user: "ann".to_owned(), password: Some("typo".to_owned()) };
    cluster.client().change_access(mistyped).await.unwrap();
    assert_says(&both.cut_over("--certificate-users robot"), 8, &["etcd has not verified: ann"]);
    cluster.sh("echo hers | raftkv-cli user password ann");
    assert_says(&cluster.cli(&["migrate", "--abort", "--etcd-user", "root:secret"]), 0, &["etcd is not fenced"]);
    let migrated = both.cut_over("--certificate-users robot");
    assert_says(&migrated, 0, &[&format!("n1 takes over the client URL {}", both.endpoint)]);
    assert!(!text(&migrated).contains("do not expire"), "{}", text(&migrated));

    for (certificate, line, is_allowed) in [
        ("root", "put k v", true),
        ("root", "endpoint health --cluster", true),
        ("robot", "get app/key", true),
        ("lone", "get app/key", true),
        ("admin", "--user ann:hers get app/key", true),
        ("robot", "put k v", false),
        ("admin", "get app/key", false),
        ("identity", "put k v", false),
        ("forged", "put k v", false),
        ("", "--user ann:hers get app/key", false),
    ] {
        let output = both.ctl(certificate, line);
        assert_eq!(output.status.success(), is_allowed, "{certificate}: {line}: {}", text(&output));
    }
    assert_says(&both.ctl("root", "member list"), 0, &["n1", &both.endpoint]);
    cluster.client().put(("k", "the operator is still an administrator")).await.unwrap();
    let again = both.cut_over("");
    assert_says(&again, 8, &["has already finished"]);
    assert!(!text(&again).contains("delete"), "{}", text(&again));

    let new = super::plain_etcd::PlainEtcd::start("etcd").await;
    let export = ["export", "--to-etcd", &new.endpoint, "--etcd-user", "root:secret", "--allow-open"];
    assert_says(&cluster.cli(&export[..5]), 8, &["nothing was copied"]);
    assert_says(&cluster.cli(&export), 0, &["hold the same data"]);
}

/// A node that replays its log after a crash admits clients before it knows of the migration.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl, etcd, openssl: make test-all"]
async fn a_request_that_arrives_before_a_node_knows_of_the_migration_gains_no_access() {
    let mut both = TakeOver::start(&["--client-cert-auth"]).await;
    let port = both.cluster.nodes[0].config.node.listen_api.unwrap().port();
    let curl = |both: &TakeOver, path: &str, file: &str| {
        let mut command = Command::new("curl");
        command.args([
            "-sSN",
            "--noproxy",
            "*",
            "--cacert",
            "ca.crt",
            "--cert",
            "admin.crt",
            "--key",
            "admin.key",
            "-D",
            "-",
        ]);
        command.args(["--retry", "10", "--max-time", "60"]);
        command.arg(format!("https://localhost:{port}{path}")).current_dir(&both.folder);
        command.stdout(File::create(both.folder.path().join(file)).unwrap()).spawn().unwrap()
    };
    let received = |both: &TakeOver, file: &str| fs::read_to_string(both.folder.path().join(file)).unwrap();
    let mut watch = curl(&both, "/v1/watch?prefix=app/", "watch");
    eventually("the watch", async || received(&both, "watch").contains(" 200").then_some(())).await;
    assert_says(&both.cut_over("--allow-missing-passwords"), 0, &[]);
    both.cluster.nodes[0].kill();
    watch.kill().unwrap();
    watch.wait().unwrap();
    both.cluster.nodes[0].start();
    eventually("the port", async || tokio::net::TcpStream::connect(("127.0.0.1", port)).await.ok()).await;
    curl(&both, "/v1/kv/app/key", "get").wait().unwrap();
    assert!(!received(&both, "watch").contains("app/key"), "{}", received(&both, "watch"));
    assert!(
        received(&both, "get").contains(" 401") && !received(&both, "get").contains(" 200"),
        "{}",
        received(&both, "get")
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, openssl: make test-all"]
async fn a_certificate_does_not_become_a_user_if_etcd_ignored_its_name() {
    let both = TakeOver::start(&[]).await;
    assert_says(&both.ctl("root", "put k v"), 1, &["user name is empty"]);
    assert_says(&both.cut_over("--allow-missing-passwords"), 0, &["neither will this cluster"]);
    assert_says(&both.ctl("root", "put k v"), 1, &["user name is empty"]);
    assert_says(&both.ctl("root", "--user root:secret put k v"), 0, &[]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn an_etcd_without_access_control_supplies_no_password_to_a_cluster_that_has_it() {
    let (etcd, cluster) = (super::plain_etcd::PlainEtcd::start("etcd").await, Cluster::start(1).await);
    for line in ["put k v", "user add anybody:secret", "role add root", "user grant-role anybody root"] {
        etcd.run(line);
    }
    cluster.sh("raftkv-cli user add colleague");
    assert_says(&super::plain_etcd::migrate(&cluster, &etcd.endpoint, "").output().unwrap(), 0, &[]);
    let users = cluster.client().users().await.unwrap();
    assert!(users.iter().any(|user| user.name == "anybody" && !user.has_password), "{users:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn a_token_of_an_open_cluster_does_not_become_a_user_of_etcd() {
    let (etcd, cluster) = (super::plain_etcd::PlainEtcd::start("etcd").await, Cluster::start_open(1).await);
    for line in ["put k v", "user add root:secret", "user grant-role root root", "auth enable"] {
        etcd.run(line);
    }
    let token = cluster.sh("raftkv-cli token create root");
    let migrate = || super::plain_etcd::migrate(&cluster, &etcd.endpoint, "--etcd-user root:secret").output().unwrap();
    assert_says(&migrate(), 8, &["a token for root"]);
    cluster.run(&format!("token revoke {token}"));
    assert_says(&migrate(), 0, &[]);
}
