//! Runs the same commands of `etcdctl` on a real etcd and on raftkv, and compares what they print.
//!
//! Member IDs, cluster IDs, terms, addresses and times are left out of the comparison. These
//! commands differ by design: `member add`, `member update` and `snapshot save`, which raftkv
//! refuses, and `downgrade`, for which it has no older version. `check` prints timings, and
//! `make-mirror` nothing but a count.

use super::etcd::Etcd;
use crate::common::{Cluster, DEADLINE, tool};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

/// One command per line, with its standard input after `<`. `| head N` stops the command after N
/// lines. `| names` compares only the field names, because the values are specific to each store.
const COMMANDS: &str = r#"
put foo bar
put foo baz --prev-kv
put foo2 x
put  x
put foo y --ignore-value
put nope --ignore-value
get foo
get foo -w json
get foo -w fields
get foo --print-value-only
get --prefix foo
get --prefix foo --keys-only
get --prefix foo --count-only -w fields
get --prefix foo --limit 1 --sort-by KEY --order DESCEND
get foo --rev 2
get foo --rev 99
get foo foo9
get --from-key foo
get --hex foo
txn < mod("foo") > "0"\n\nput foo z\nget foo\n\nget y\n\n
del foo2 --prev-kv
del nope
del --prefix foo
watch --rev 2 --prefix foo --prev-kv | head 13
lease grant 600
lease list
lease keep-alive 1
lease timetolive 1
lease revoke 1
lease keep-alive --once 1
compaction 3
compaction 3
compaction 100
get foo --rev 1
watch --rev 2 zz
defrag
alarm list
alarm disarm
endpoint health
endpoint health --cluster
endpoint status -w fields | names
endpoint hashkv -w fields | names
endpoint hashkv --rev 1
endpoint hashkv --rev 99
member list -w fields | names
member remove 1234
member promote 1234
move-leader 1234
lock l echo held
elect e first | head 2
elect --listen e | head 2
version
role add r
role add r
role grant-permission r read a b
role grant-permission r write --prefix p
role grant-permission r readwrite k
role get r
role list
role revoke-permission r a b
role revoke-permission r zz
user add u:pw
user add u:pw
user add root:root
user grant-role u r
user grant-role u none
user get u
user get u --detail
user get none
user list
auth enable
auth status
--user root:root auth status
--user u:pw put x y
--user u:pw put k y
--user u:pw watch x
--user u:pw defrag
--user u:pw role get root
--user root:root user delete root
--user u:wrong put x y
--user root:root put x y
--user root:root user passwd u --interactive=false < new
--user u:new get k
--user root:root auth disable
auth disable
user revoke-role u r
user revoke-role u r
user delete u
user delete u
role delete r
role delete r
downgrade cancel
"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn every_command_of_etcdctl_prints_the_same() {
    let etcdctl = tool("etcd", "etcdctl");
    let folder = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(folder.path()).await;
    // With this setting, the cluster begins without users, as etcd does.
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set("node", "api_plaintext", true);
    cluster.start_all().await;
    let raftkv = format!("https://{}", cluster.nodes[0].config.node.listen_api.unwrap());
    let admin = cluster.out().join("admin");
    let mut differing = Vec::new();
    for line in COMMANDS.trim().lines() {
        let mut theirs = run(&etcdctl, &etcd.endpoint, None, line);
        let ours = run(&etcdctl, &raftkv, Some(&admin), line);
        // etcd sometimes omits the previous values from a new watch: see `Etcd::add_missing_previous`.
        let deadline = Instant::now() + DEADLINE;
        while theirs != ours && line.starts_with("watch") && line.contains("--prev-kv") && Instant::now() < deadline {
            theirs = run(&etcdctl, &etcd.endpoint, None, line);
        }
        if theirs != ours {
            differing.push(format!("$ etcdctl {line}\n--- etcd\n{theirs}\n--- raftkv\n{ours}"));
        }
    }
    assert!(differing.is_empty(), "{}", differing.join("\n\n"));
}

/// Returns a command's output, without the parts that always differ.
fn run(etcdctl: &Path, endpoint: &str, certificates: Option<&Path>, line: &str) -> String {
    if let Some(line) = line.strip_suffix(" | names") {
        let fields = run(etcdctl, endpoint, certificates, line);
        return fields.lines().map(|field| field.split(" : ").next().unwrap()).collect::<Vec<_>>().join("\n");
    }
    let (line, head) = line.split_once(" | head ").map_or((line, None), |(line, count)| (line, count.parse().ok()));
    let (arguments, input) = line.split_once(" < ").unwrap_or((line, ""));
    let mut command = Command::new(etcdctl);
    command.args(["--endpoints", endpoint, "--command-timeout", "10s"]);
    if let Some(folder) = certificates {
        for (option, file) in [("--cacert", "ca.crt"), ("--cert", "client.crt"), ("--key", "client.key")] {
            command.arg(option).arg(folder.join(file));
        }
    }
    // Two spaces stand for an empty argument.
    command.args(arguments.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // A command that does not read its input may already have exited.
    let _written = child.stdin.take().unwrap().write_all(format!("{}\n", input.replace("\\n", "\n")).as_bytes());
    if let Some(count) = head {
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().take(count);
        let (sender, printed) = mpsc::channel();
        thread::spawn(move || sender.send(lines.map(Result::unwrap).collect::<Vec<_>>()));
        let printed = printed.recv_timeout(DEADLINE);
        child.kill().unwrap();
        child.wait().unwrap();
        return printed.expect(line).iter().map(|line| without_own(line, endpoint)).collect();
    }
    let output = child.wait_with_output().unwrap();
    let text = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap()).concat();
    // The log of etcd's client is in JSON.
    let lines = text.lines().filter(|line| !line.starts_with("{\"level\"")).map(|line| without_own(line, endpoint));
    format!("{}{}", lines.collect::<String>(), output.status)
}

/// Removes the IDs and other numbers that are specific to a store, its address, and times.
fn without_own(line: &str, endpoint: &str) -> String {
    let line = line.replace(endpoint, "ENDPOINT");
    let line = line.split("took").next().unwrap();
    let is_own = |word: &str| {
        let is_hexadecimal = word.len() > 12 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_hexadecimal || word.contains("_id\":") || word.contains("raft_term\":")
    };
    let is_own_field = ["\"MemberID\"", "\"ClusterID\"", "\"RaftTerm\""].iter().any(|field| line.starts_with(field));
    let words = line.split_inclusive([' ', ',', '{', '(', ')', '/']);
    let words = words.map(|word| if is_own(word.trim_end_matches([' ', ',', '(', ')', '}'])) { "…" } else { word });
    if is_own_field { "…\n".to_owned() } else { format!("{}\n", words.collect::<String>()) }
}
