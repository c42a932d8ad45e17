//! Tests `backup` with mistyped settings, and with S3 servers that are slow, limited or failing.

use super::backups::fill;
use super::mock_s3::{Behavior, MockS3, Step};
use crate::common::{Cluster, quick_or_full};
use std::time::Duration;

async fn cluster_with_two_parts() -> Cluster {
    let cluster = Cluster::start(1).await;
    fill(&cluster, 3);
    cluster.sh("head -c 3M /dev/urandom | raftkv-cli put more -");
    cluster
}

#[track_caller]
fn assert_holds_one_whole_backup(s3: &MockS3, cluster: &Cluster) {
    let contents = s3.contents.lock();
    assert_eq!((contents.objects.len(), contents.uploads.len()), (1, 0), "{:?}", contents.requests);
    std::fs::write(cluster.path("stored"), contents.objects.values().next().unwrap()).unwrap();
    cluster.says("raftkv-cli snapshot verify stored", 0, "is whole");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistyped_setting_stores_nothing() {
    let cluster = Cluster::start(1).await;
    let before = cluster.sh("ls -A");
    cluster.says("RAFTKV_BACKUP_RECIPIENT=age1 raftkv backup --to kept", 2, "did you mean RAFTKV_BACKUP_RECIPIENTS");
    cluster.says("RAFTKV_BACKUP_RECIPIENTS= raftkv backup --to kept", 2, "not an age public key");
    for (to, advice) in [("s3:/bucket/kv", "s3://BUCKET"), ("user@host:/path", "mount"), ("~/backups", "absolute")] {
        cluster.says(&format!("RAFTKV_BACKUP_TO='{to}' raftkv backup"), 2, advice);
    }
    assert_eq!(cluster.sh("ls -A"), before);
    cluster.sh("RAFTKV_BACKUP_KEEP=1 raftkv backup --to ./host:path; ls host:path/*.snapshot");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_request_is_repeated_after_a_temporary_failure() {
    let cluster = cluster_with_two_parts().await;
    let s3 = MockS3::start(|step, earlier, _| match (step, earlier) {
        // These failures last for almost four seconds.
        (Step::Create, 0..4) => Behavior::Reject(503, "SlowDown"),
        (Step::Complete, 0) => Behavior::Reject(200, "InternalError"),
        (Step::Delete, 0) => Behavior::LoseResponse,
        (_, 0) => Behavior::Reject(500, "InternalError"),
        _ => Behavior::Serve,
    })
    .await;
    cluster.says(&s3.backup(), 0, "retrying in 2s");
    // The server has no bulk delete.
    cluster.says(&format!("{} --keep 1", s3.backup()), 0, "removed kv-");
    assert_holds_one_whole_backup(&s3, &cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_requests_are_awaited_and_hanging_requests_are_repeated() {
    let cluster = Cluster::start(1).await;
    // The library's limit is 30 seconds.
    let delay = Duration::from_secs(quick_or_full(1, 32));
    for slow in [Step::Part, Step::Complete] {
        let s3 = MockS3::start(move |step, _, _| if step == slow { Behavior::Delay(delay) } else { Behavior::Serve });
        let s3 = s3.await;
        cluster.sh(&s3.backup());
        assert_eq!(s3.count(slow), 1);
    }
    let forever = Behavior::Delay(Duration::from_secs(3600));
    let s3 = MockS3::start(
        move |step, earlier, _| if (step, earlier) == (Step::Part, 0) { forever } else { Behavior::Serve },
    );
    let s3 = s3.await;
    cluster.says(&format!("AWS_TIMEOUT=2s {}", s3.backup()), 0, "timed out; retrying");
    assert_holds_one_whole_backup(&s3, &cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_completion_whose_response_is_lost_counts() {
    let cluster = Cluster::start(1).await;
    let s3 = MockS3::start(|step, earlier, _| match (step, earlier) {
        (Step::Complete, 0) => Behavior::LoseResponse,
        // The server is still assembling the object.
        (Step::Head, 0..2) => Behavior::Reject(404, "NoSuchKey"),
        _ => Behavior::Serve,
    })
    .await;
    cluster.sh(&s3.backup());
    assert_eq!(s3.count(Step::Abort), 0);
    assert_holds_one_whole_backup(&s3, &cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_part_that_is_damaged_in_transit_is_sent_again() {
    let cluster = cluster_with_two_parts().await;
    let s3 = MockS3::start(
        |step, earlier, _| {
            if (step, earlier) == (Step::Part, 0) { Behavior::FlipBit } else { Behavior::Serve }
        },
    )
    .await;
    cluster.says(&s3.backup(), 0, "BadDigest");
    assert_eq!(s3.count(Step::Part), 3);
    assert_holds_one_whole_backup(&s3, &cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_rejects_checksums_still_gets_its_backup() {
    let cluster = Cluster::start(1).await;
    for (header, status) in [("x-amz-checksum-algorithm", 501), ("x-amz-checksum-sha256", 400)] {
        let s3 = MockS3::start(move |_, _, headers| {
            if headers.contains_key(header) { Behavior::Reject(status, "Unsupported") } else { Behavior::Serve }
        })
        .await;
        cluster.says(&format!("AWS_CHECKSUM_ALGORITHM=sha256 {}", s3.backup()), 1, "Unsupported");
        cluster.says(&s3.backup(), 0, "retrying without checksums");
        assert_holds_one_whole_backup(&s3, &cluster);
        let before = s3.count(Step::Create);
        cluster.sh(&format!("AWS_REQUEST_CHECKSUM_CALCULATION=when_required {}", s3.backup()));
        assert_eq!(s3.count(Step::Create), before + 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_permanent_failure_is_reported_at_once_and_leaves_no_upload() {
    let cluster = Cluster::start(1).await;
    for denied in [Step::Create, Step::Part, Step::Complete] {
        let s3 = MockS3::start(
            move |step, _, _| {
                if step == denied { Behavior::Reject(403, "AccessDenied") } else { Behavior::Serve }
            },
        )
        .await;
        cluster.says(&s3.backup(), 1, "AccessDenied");
        assert_eq!(s3.count(denied), 1);
        assert!(s3.contents.lock().uploads.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_package_that_has_the_ca_certificates_is_required_and_named() {
    let (cluster, s3) = (Cluster::provision(1), MockS3::start(|_, _, _| Behavior::Serve).await);
    let without = "mkdir none; SSL_CERT_FILE=/dev/null SSL_CERT_DIR=none";
    cluster.says(&format!("{without} {}", s3.backup()), 2, "install the package ca-certificates");
    let manifest: toml_edit::DocumentMut = include_str!("../../Cargo.toml").parse().unwrap();
    assert!(manifest["package"]["metadata"]["deb"]["depends"].as_str().unwrap().contains("ca-certificates"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_continuous_backup_survives_failed_pages_and_one_status_400_but_not_a_wrong_key() {
    let cluster = Cluster::start(1).await;
    let s3 = MockS3::start(|step, earlier, headers| match (step, earlier) {
        (Step::List, _) if earlier % 3 == 2 => Behavior::Reject(503, "SlowDown"),
        (Step::Put, _) if earlier == 0 || !headers.contains_key("x-amz-checksum-sha256") => {
            Behavior::Reject(400, "InvalidRequest")
        }
        _ => Behavior::Serve,
    })
    .await;
    s3.contents.lock().objects.extend((0..4).map(|number| (format!("kv/other-{number}"), "x".into())));
    let _follower = cluster.spawn(&format!("env {} --follow", s3.backup()), "follow.log");
    cluster.until("raftkv-cli status 2>&1 | grep 'all changes are backed up'").await;

    let s3 = MockS3::start(|_, _, _| Behavior::Reject(403, "SignatureDoesNotMatch")).await;
    cluster.says(&format!("{} --follow", s3.backup()), 1, "check AWS_ACCESS_KEY_ID");
}
