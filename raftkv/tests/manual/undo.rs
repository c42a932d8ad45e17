//! Runs the commands of `docs/operations/undo.md`.

use super::tutorial::blocks_of;
use crate::common::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_that_undo_a_mistake_work() {
    let cluster = Cluster::start(3).await;
    let blocks = |language| blocks_of("docs/operations/undo.md", language).concat();
    let printed = cluster.sh(&format!("trap 'jobs -p | xargs -r kill' EXIT\n{}", blocks("sh")));
    // The numbers are revisions, and the counts of deleted and restored keys.
    let expected = format!("2\n3\n4\n1\ngreen\n{}2\n7\n2\nRestored 2 keys\n9\n1\n10", blocks("text"));
    assert_eq!(printed, expected);
}
