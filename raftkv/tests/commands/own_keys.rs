//! Commands that move data never move the credentials under `.raftkv/`.

use crate::common::Cluster;
use std::fs;

const NOTE: &str = "keys skipped because .raftkv/ is reserved for the cluster's tokens and other records";
const OWN_KEYS: &str = "raftkv-cli scan --prefix .raftkv/ --keys-only";

#[tokio::test(flavor = "multi_thread")]
async fn an_import_does_not_bring_back_a_revoked_token() {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli put a 1; raftkv-cli token create ci; raftkv-cli token create ann --login
        raftkv-cli export all.ndjson
        for id in $(raftkv-cli token list | cut -f 1); do raftkv-cli token revoke $id; done");
    cluster.sh("raftkv-cli import --leased all.ndjson");
    assert_eq!(cluster.sh(OWN_KEYS), "");

    for options in ["", "--leased --dry-run", "--leased --prefix .raftkv/", "--leased --add-prefix copy/"] {
        cluster.says(&format!("raftkv-cli import all.ndjson {options}"), 0, &format!("{NOTE}: 2"));
    }
    assert_eq!(cluster.sh("raftkv-cli scan --keys-only"), "a\ncopy/a");
    assert!(!cluster.sh("raftkv-cli import all.ndjson 2>&1").contains("--leased"));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_format_and_no_prefix_reaches_the_keys_of_the_cluster() {
    let cluster = Cluster::start(1).await;
    for (options, text) in [
        ("--format ndjson", r#"{"key": ".raftkv/tokens/1", "value": "1", "ttl": "1h"}"#),
        ("--format ndjson", r#"{"key_base64": "LnJhZnRrdi94", "value": "1"}"#),
        ("--format json", r#"{".raftkv/invitations/1": "1"}"#),
        ("--format csv", "key,value\n.raftkv/promotions/1,1\n"),
        ("--format env", ".raftkv/replacements/1=1\n"),
        ("", r#"[{"key": ".raftkv/x", "flags": 0, "value": "MQ=="}]"#),
        ("", r#"{"header": {"revision": 2}, "kvs": [{"key": "LnJhZnRrdi94", "value": "MQ=="}], "count": 1}"#),
        ("--format env --add-prefix .raftkv/tokens/", "A=1\n"),
        ("--format env --add-prefix .raft", "kv/tokens/1=1\n"),
    ] {
        fs::write(cluster.path("file"), text).unwrap();
        cluster.says(&format!("raftkv-cli import file {options}"), 0, &format!("{NOTE}: 1"));
    }
    for load in ["put", "get", "mixed", "watch"] {
        cluster.says(&format!("raftkv-cli bench {load} --prefix .raftkv/tokens/"), 2, "is reserved");
    }
    assert_eq!(cluster.sh(OWN_KEYS), "");
    assert_eq!(cluster.sh("echo .raftkv-notes=1 | raftkv-cli import - --format env -o plain"), "1");
}

/// A backup holds the whole state, and cannot know of a later revocation.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_has_the_tokens_of_its_backup_and_says_so() {
    let cluster = Cluster::start(1).await;
    let revoke = "raftkv-cli token revoke $(raftkv-cli token list | cut -f 1)";
    cluster.sh(&format!(
        "raftkv-cli token create before; {revoke}; raftkv-cli token create after; raftkv-cli snapshot save b; {revoke}"
    ));
    let tokens = cluster.restored("b 2>said", 1).await.sh("raftkv-cli token list");
    assert!(tokens.contains("after") && !tokens.contains("before"), "{tokens}");
    assert!(cluster.sh("cat said").contains("after the backup are valid again"));
}
