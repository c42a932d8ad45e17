//! Runs the commands of `docs/operations/undo.md`.

use super::tutorial::blocks_of;
use crate::common::Cluster;
use std::fs;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn the_commands_that_undo_a_mistake_work() {
    let cluster = Cluster::start(3).await;
    let spare = Cluster::provision_with(1, &[]);
    let blocks = |language| {
        blocks_of("docs/operations/undo.md", language)
            .concat()
            .replace("127.0.0.1:7520", spare.nodes[0].client_address())
    };
    let printed = cluster.sh(&format!("trap 'jobs -p | xargs -r kill' EXIT; exec 2>messages\n{}", blocks("sh")));
    // The numbers are revisions, and the counts of deleted and restored keys.
    assert!(printed.starts_with("2\n3\n4\n1\ngreen"), "{printed}");
    assert!(printed.contains(&format!("{}2\n", blocks("text"))), "{printed}");
    assert!(printed.ends_with("blue11\n1\n12"), "{printed}");
    let messages = fs::read_to_string(cluster.path("messages")).unwrap();
    assert!(messages.contains("Restored 2 keys"), "{messages}");
}
