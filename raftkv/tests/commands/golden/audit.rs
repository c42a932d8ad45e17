//! Tests the commands for receipts and audits.

use super::maintenance::{record, run};
use super::transcript::Transcript;
use crate::common::Cluster;
use std::fs;
use std::path::PathBuf;

#[tokio::test(flavor = "multi_thread")]
async fn receipts_and_audits() {
    let cluster = Cluster::start(1).await;
    let path = |name| cluster.folder.path().join(name);
    let mut transcript = Transcript::of(&cluster);
    for line in ["put color green --receipt green", "get color", "receipt keys", "audit", "audit enable"] {
        record(&cluster, &mut transcript, line);
    }
    let keys = String::from_utf8(run(&cluster, "receipt keys").stdout).expect("keys are text");
    fs::write(path("keys"), &keys).expect("the folder is writable");
    let term = keys.lines().find_map(|line| line.split_once(" term ")).expect("a key set has a term").1;
    transcript.replace(format!(" term {term}"), " term TERM");
    transcript.replace(keys.trim_end().split_once('+').expect("there is a key").1, "ID+KEY");
    for line in [
        "receipt keys",
        "put color green --receipt green",
        "put color red --receipt green",
        "receipt save color again",
        "receipt save missing none",
        "receipt verify green --trust keys --value green",
        "receipt verify green --trust keys --value red",
        "receipt verify keys --trust green",
    ] {
        record(&cluster, &mut transcript, line);
    }
    let receipt = fs::read_to_string(path("green")).expect("a receipt is text");
    let signature = receipt.lines().last().expect("a receipt has lines");
    for (name, text) in [
        ("altered", receipt.replace("\nindex ", "\nindex 1")),
        ("unsigned", receipt.replace(signature, "")),
        ("repeated", format!("{receipt}{signature}\n")),
        ("strangers", receipt.replace("/node/1 ", "/node/7 ")),
    ] {
        fs::write(path(name), text).expect("the folder is writable");
        record(&cluster, &mut transcript, &format!("receipt verify {name} --trust keys"));
    }
    transcript.check("receipt");

    let mut transcript = Transcript::of(&cluster);
    transcript.numbers_vary();
    for line in ["audit --trust keys --checkpoint last --receipt green", "audit disable"] {
        record(&cluster, &mut transcript, line);
    }
    transcript.check("audit");

    let mut transcript = Transcript::default();
    let mut command = cluster.cli_at("");
    command.current_dir(
        PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs the test"))
            .join("../crates/proof/tests/released"),
    );
    transcript.run(command, &["audit", "verify", "double-vote.txt", "--trust", "cluster.keys"]);
    transcript.check("audit-verify");
}
