//! Tests that both programs read files and standard input with bounded memory.

use crate::common::Cluster;
use age::secrecy::ExposeSecret;
use std::fs;

/// Limits the memory that a program can allocate. Each thread of the runtime adds its stack.
fn with_memory(mebibytes: usize, line: &str) -> String {
    format!("export TOKIO_WORKER_THREADS=1; ulimit -d {}; {line}", mebibytes << 10)
}

#[tokio::test(flavor = "multi_thread")]
async fn endless_input_is_rejected_with_its_limit() {
    let cluster = Cluster::start(1).await;
    let etcd = format!("--from-etcd {}", cluster.nodes[0].client_address());
    cluster.sh("mkdir ca client; ln -s /dev/zero ca/ca.crt; ln -s /dev/zero client/client.crt; truncate -s 3G env");
    cluster.sh("echo age-encryption.org/v1 >damaged; truncate -s 3G damaged");
    fs::write(cluster.path("age.key"), age::pq::Identity::generate().to_string().expose_secret()).unwrap();
    cluster.sh("cp -r out/n1 node; ln -sf /dev/zero node/node.key");
    for (line, code, words) in [
        ("raftkv-cli get a --ca /dev/zero", 7, "limit of 6 MiB"),
        ("raftkv-cli get a --cert /dev/zero", 7, "limit of 6 MiB"),
        ("raftkv-cli get a --key /dev/zero", 7, "limit of 6 MiB"),
        ("raftkv-cli login - </dev/zero", 2, "limit of 6 MiB"),
        ("raftkv-cli user password ann </dev/zero", 2, "limit of 64 KiB"),
        (&format!("raftkv-cli import {etcd} --etcd-user root </dev/zero"), 2, "limit of 64 KiB"),
        (&format!("raftkv-cli migrate {etcd} --etcd-ca /dev/zero"), 2, "limit of 6 MiB"),
        ("raftkv-cli user certificate ann --ca-dir ca --out ann", 1, "limit of 6 MiB"),
        ("raftkv-cli cert renew --ca out/ca --dir client", 2, "limit of 6 MiB"),
        ("raftkv-cli cert revoke /dev/zero", 2, "limit of 6 MiB"),
        ("raftkv-cli context add mine --from .", 2, "limit of 6 MiB"),
        ("RAFTKV_CONTEXTS=/dev/zero raftkv-cli context list", 2, "larger than"),
        ("raftkv-cli shell </dev/zero", 2, "limit of 16 MiB"),
        ("raftkv-cli put a @/dev/zero", 2, "the limit is"),
        ("raftkv-cli txn -f /dev/zero", 2, "the limit is"),
        ("raftkv-cli receipt verify /dev/zero --trust /dev/zero", 2, "the limit is"),
        ("raftkv-cli import /dev/zero --dry-run", 2, "not in a format"),
        ("raftkv-cli snapshot verify damaged --identity age.key", 9, "encryption header"),
        ("raftkv start --config /dev/zero", 2, "limit of 6 MiB"),
        ("raftkv check --config /dev/zero", 2, "limit of 6 MiB"),
        ("raftkv join --dir new - </dev/zero", 2, "limit of 6 MiB"),
        ("raftkv backup --to kept --ca /dev/zero", 7, "limit of 6 MiB"),
        ("raftkv backup --to kept --dir node", 7, "limit of 6 MiB"),
    ] {
        cluster.says(&with_memory(2048, line), code, words);
    }
}

/// The files are scaled down with the memory, so that a build without optimizations reads them quickly.
#[test]
#[ignore = "slow: make test-all"]
fn an_import_needs_little_more_memory_than_the_text_of_its_file() {
    const FILE_BYTES: usize = 3 << 20;
    let cluster = Cluster::provision(1);
    for (start, item, end, more) in [
        ("", "a=\n", "", 0),
        ("{", r#""a":1,"#, r#""b":1}"#, 1),
        ("[", "[1,1],", "[2,2]]", 1),
        (r#"[{"key":"a","flags":0,"value":""}"#, r#",{"key":1,"value":""}"#, "]", 1),
        (r#"{"header":{},"kvs":["#, r#"{"key":"YQ=="},"#, r#"{"key":"YQ==","value":""}]}"#, 1),
    ] {
        let count = FILE_BYTES / item.len();
        fs::write(cluster.path("file"), [start, &item.repeat(count), end].concat()).unwrap();
        let printed = cluster.sh(&with_memory(32, "raftkv-cli import file --dry-run"));
        assert!(printed.ends_with(&format!("\n{} would be imported", count + more)), "{item}: {printed}");
    }
    let half = FILE_BYTES / 2;
    for (text, code, words) in [
        (format!(r#"{{"key":"a","value":"1"{}}}"#, r#","x":1"#.repeat(FILE_BYTES / 6)), 0, "ignored unknown fields: x"),
        (format!(r#"{{"a":{}{}}}"#, "[".repeat(half), "]".repeat(half)), 2, "the value of `a` is an array"),
        (format!("[{}1]", "1,".repeat(half)), 2, "is not a key-value pair"),
    ] {
        fs::write(cluster.path("file"), text).unwrap();
        cluster.says(&with_memory(32, "raftkv-cli import file --dry-run"), code, words);
    }
}
