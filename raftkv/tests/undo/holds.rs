//! A rollback checks what it needs, and keeps the history that it needs.

use super::rollback::import;
use crate::common::Cluster;
use crate::common::bed::Bed;
use crate::operations::backups::fill;

/// Deleted values count twice until they are flushed, and a quota below the current size is refused. A graceful
/// shutdown flushes them.
async fn set_a_quota_that_has_no_room_for_a_copy(cluster: &mut Cluster) {
    assert!(cluster.nodes[0].stop().success());
    cluster.start_all().await;
    cluster.until("raftkv-cli settings set quota_mib 16").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_rollback_keeps_its_revision_across_a_restart_until_it_has_succeeded() {
    let mut cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli put color red");
    fill(&cluster, 10);
    cluster.sh("raftkv-cli del --prefix big/; raftkv-cli put color green");
    set_a_quota_that_has_no_room_for_a_copy(&mut cluster).await;
    let rollback = "raftkv-cli rollback --prefix big/ --rev 12";
    for option in ["--dry-run", "--yes"] {
        cluster.says(&format!("{rollback} {option}"), 5, "nothing was changed: the rollback writes 10.0 MiB");
    }
    cluster.sh("raftkv-cli settings set quota_mib 1024; raftkv-cli settings set compact_age none");
    cluster.nodes[0].kill();
    cluster.start_all().await;
    cluster.sh("raftkv-cli settings set compact_revisions 1000");
    cluster.until("raftkv-cli bench put --seconds 1 --warmup 0; raftkv-cli status 2>&1 | grep 'back to revision 12.*compact_revisions.*holds revision 12 until'").await;
    assert_eq!(cluster.sh(&format!("{rollback} --yes")), "10");
    cluster.sh("raftkv-cli compact --at now");
    cluster.sh("raftkv-cli status 2>&1 | grep 'because a client has compacted the history$'");
}

#[tokio::test(flavor = "multi_thread")]
async fn early_compaction_stops_at_the_revision_of_a_refused_rollback() {
    let mut cluster = Cluster::start(1).await;
    fill(&cluster, 10);
    cluster.sh("raftkv-cli del --prefix big/");
    set_a_quota_that_has_no_room_for_a_copy(&mut cluster).await;
    let rollback = "raftkv-cli rollback --prefix big/ --rev 11 --yes";
    cluster.says(rollback, 5, "nothing was changed");
    cluster.sh("raftkv-cli settings set compact_age_min 1s");
    cluster.until("! head -c 1000000 /dev/urandom | raftkv-cli put other -").await;
    // The leader decides once a second.
    super::moment().await;
    cluster.sh("raftkv-cli settings set quota_mib 1024");
    cluster.until("raftkv-cli put other x").await;
    assert_eq!(cluster.sh(rollback), "10");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_checks_quotas_and_permissions_first_and_frees_a_quota_before_it_needs_it() {
    let cluster = Cluster::start(1).await;
    import(&cluster, "team/live/", 1500, "old");
    let good = cluster.sh("raftkv-cli put other x");
    cluster.sh("raftkv-cli del --prefix team/live/");
    import(&cluster, "team/trash/", 1000, "old");
    cluster.sh("raftkv-cli role add app; raftkv-cli role grant app read --prefix team/
        raftkv-cli role grant app read-write --prefix team/trash/; raftkv-cli user add ann --role app
        raftkv-cli user certificate ann --ca-dir out/ca --out ann; raftkv-cli auth enable --become-root
        raftkv-cli quota set --prefix team/ --keys 1499");
    let rollback =
        format!("raftkv-cli rollback --prefix team/ --rev {good} --cert ann/client.crt --key ann/client.key");
    cluster.says(&format!("{rollback} --dry-run"), 7, "team/live/00001");
    cluster.sh("raftkv-cli role grant app read-write --prefix team/live/");
    cluster.says(&format!("{rollback} --yes"), 5, "would have 1500 keys");
    assert_eq!(cluster.sh(&format!("raftkv-cli quota set --prefix team/ --keys 1500 >&2; {rollback} --yes")), "2500");
    cluster.sh("raftkv-cli export; raftkv-cli status 2>&1 | grep 'back to the first revision$'");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn a_disk_that_another_program_fills_costs_no_history() {
    let Some(bed) = Bed::enter() else { return };
    let cluster = bed.start(3).await;
    cluster.until("raftkv-cli leader transfer n1").await;
    cluster.sh(
        "raftkv-cli settings set compact_age_min 1s; for color in red green blue; do raftkv-cli put color $color; done",
    );
    let disk = cluster.nodes[2].machine().disk();
    cluster.sh(&format!("fallocate -l $(($(df --output=avail -m {disk} | tail -n 1) - 100))M {disk}/other"));
    cluster.until("raftkv-cli status 2>&1 | grep 'the store is full'").await;
    // The leader decides once a second.
    super::moment().await;
    cluster.sh(&format!("rm {disk}/other"));
    cluster.until("raftkv-cli put other x").await;
    assert_eq!(cluster.sh("raftkv-cli get color --rev 2"), "red");
}
