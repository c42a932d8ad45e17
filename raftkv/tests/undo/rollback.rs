//! `diff` and `rollback`.

use super::moment;
use crate::common::Cluster;
use client::{Get, Range, Watch};
use serde_json::{Value, json};

/// Imports keys `PREFIX00001` and so on.
pub(super) fn import(cluster: &Cluster, prefix: &str, count: u32, value: &str) {
    let line = format!(r#"{{\"key\":\"{prefix}%05.0f\",\"value\":\"{value}\"}}"#);
    cluster.sh(&format!(r#"seq -f "{line}" {count} | raftkv-cli import"#));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_is_one_ordinary_revision_that_spares_leases_and_can_be_undone() {
    let cluster = Cluster::start(3).await;
    cluster.sh("for key in changed deleted same leased-later; do raftkv-cli put app/$key old; done
         raftkv-cli put app/released lock --ttl 1h; raftkv-cli put other old");
    let good = moment().await;
    cluster.sh(
        r"raftkv-cli put app/changed new; raftkv-cli del app/deleted; printf '\0\1' | raftkv-cli put app/added -
         raftkv-cli put app/same old; raftkv-cli del app/released; raftkv-cli put app/acquired lock --ttl 1h
         raftkv-cli put app/leased-later lock --ttl 1h; raftkv-cli put other new",
    );
    let (bad, client) = (cluster.sh("raftkv-cli scan"), cluster.client());
    assert_eq!(
        cluster.sh(&format!("raftkv-cli diff --prefix app/ --at {good} | grep -v lock")),
        "added\tapp/acquired\t(has a lease)\nadded\tapp/added\n  binary: nothing before, 2 bytes after\n\
         changed\tapp/changed\n  -old\n  +new\ndeleted\tapp/deleted\n  -old\n\
         changed\tapp/leased-later\t(has a lease)\n  -old\ndeleted\tapp/released\t(has a lease)"
    );
    let rollback = format!("raftkv-cli rollback --prefix app/ --at {good}");
    cluster.says(&rollback, 8, "--yes");
    cluster.says(&format!("{rollback} --dry-run"), 0, "1 to create again, 1 to revert, 1 to delete");
    assert_eq!(cluster.sh("raftkv-cli scan"), bad);

    let mut watch = client.watch(Watch::range(Range::prefix("app/"))).await.unwrap();
    let result: Value = serde_json::from_str(&cluster.sh(&format!("{rollback} --yes -o json 2>said"))).unwrap();
    assert_eq!((&result["restored"], &result["leased"]), (&json!(3), &json!(3)));
    let events = watch.next().await.unwrap().events;
    assert_eq!(
        events.iter().map(|event| json!(event.revision())).collect::<Vec<_>>(),
        [(); 3].map(|()| result["revision"].clone())
    );
    assert_eq!(
        cluster.sh("raftkv-cli scan"),
        "app/acquired\tlock\napp/changed\told\napp/deleted\told\napp/leased-later\tlock\napp/same\told\nother\tnew"
    );
    cluster.sh("$(sed -n 's/^to undo this rollback: //p' said) --yes");
    assert_eq!(cluster.sh("raftkv-cli scan"), bad);

    cluster.sh(&format!("raftkv-cli rollback --prefix '' --at {good} --yes"));
    assert_eq!(cluster.sh("raftkv-cli get other"), "old");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_undoes_a_large_delete_in_steps_and_the_log_names_that_user() {
    let cluster = Cluster::start(1).await;
    import(&cluster, "ann's keys/", 3000, "old");
    cluster.sh(r#"raftkv-cli role add app; raftkv-cli role grant app read-write --prefix "ann's keys/"
        raftkv-cli user add ann --role app; raftkv-cli user certificate ann --ca-dir out/ca --out ann
        raftkv-cli auth enable --become-root"#);
    let before = cluster.sh("raftkv-cli scan | cksum");
    let as_ann = "export RAFTKV_CERT=ann/client.crt RAFTKV_KEY=ann/client.key";
    cluster.sh(r#"raftkv-cli del --prefix "ann's keys/" --cert ann/client.crt --key ann/client.key 2>said"#);
    cluster.sh("grep 'raftkv-cli --cert=ann/client.crt --key=ann/client.key rollback' said");
    cluster.until("grep '\"user\":\"ann\"' out/n1/data/access.log | grep '\"delete\"'").await;
    cluster.says(&format!("{as_ann}; raftkv-cli rollback --prefix '' --at now --yes"), 7, "ann");
    let undo = format!(r#"{as_ann}; eval "$(sed -n 's/^to undo this delete: //p' said) --yes""#);
    cluster.says(&undo, 0, "do not fit into one transaction");
    assert_eq!(cluster.sh("raftkv-cli scan | cksum"), before);
    cluster.says(&undo, 0, "nothing to restore");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_after_the_summary_is_never_overwritten() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    for (count, restored) in [(5, "0"), (2000, "1998")] {
        let prefix = format!("{count}/");
        import(&cluster, &prefix, count, "old");
        let revision = client.get(Get::new("any")).await.unwrap().revision;
        import(&cluster, &prefix, count, "bad");
        cluster.says(
            &format!(
                "rm -f screen
                 {{ until grep -qs 'y/N' screen; do sleep 0.05; done
                    raftkv-cli put {prefix}00002 fixed >&2; raftkv-cli del {prefix}00004 >&2; echo y; }} |
                 script -qfec 'raftkv-cli rollback --prefix {prefix} --rev {revision}' screen >&2"
            ),
            4,
            "changed after the summary",
        );
        let values = format!("raftkv-cli scan --prefix {prefix} | awk '$2 == \"old\" {{ n++ }} END {{ print n + 0 }}'");
        assert_eq!(cluster.sh(&values), restored);
        assert_eq!(cluster.sh(&format!("raftkv-cli get {prefix}00002")), "fixed");
        cluster.says(&format!("raftkv-cli get {prefix}00004"), 3, "not found");
    }
}
