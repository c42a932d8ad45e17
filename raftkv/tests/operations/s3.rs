//! Tests `backup` to a real S3-compatible server: SeaweedFS on loopback.

use super::backups::{age_key, fill};
use crate::common::{Cluster, tool};
use harness::Process;
use raftkv::launch::ports::free_runs_of_three;

const USERS: &str = r#"{"identities": [
    {"name": "test", "credentials": [{"accessKey": "key", "secretKey": "secret"}], "actions": ["Admin", "Read", "Write", "List"]}
]}"#;

/// Starts the server with the bucket `backups`. Returns its process, and the ports of S3 and of the filer.
pub(crate) async fn start_server(cluster: &Cluster) -> (Process, Vec<u16>) {
    let weed = tool("s3", "bin/weed");
    std::fs::write(cluster.path("users.json"), USERS).unwrap();
    let ports = free_runs_of_three(4).unwrap();
    let parts = ["s3", "filer", "master", "volume"].iter().zip(&ports);
    // Only these two ports of a consecutive range are known to be free for TCP.
    let options: String =
        parts.map(|(part, port)| format!(" -{part}.port={port} -{part}.port.grpc={}", port + 2)).collect();
    let server = format!(
        "{} server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none -volume.max=50 \
         -master.volumeSizeLimitMB=64 -s3 -s3.config=users.json -s3.port.iceberg=0{options}",
        weed.display()
    );
    let server = cluster.spawn(&server, "weed.log");
    // The filer serves the same objects without signed requests.
    let bucket = format!("http://127.0.0.1:{}/buckets/backups", ports[1]);
    cluster.until(&format!("curl -fsT users.json {bucket}/kv/other && curl -s 127.0.0.1:{}", ports[0])).await;
    (server, ports)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs s3, curl: make test-all"]
async fn backups_go_to_a_bucket_and_come_back() {
    let cluster = Cluster::start(1).await;
    let (_server, ports) = start_server(&cluster).await;
    let bucket = format!("http://127.0.0.1:{}/buckets/backups", ports[1]);

    // Write enough data for a multipart upload.
    fill(&cluster, 10);
    let key = age_key(&cluster);
    let backup = |secret: &str| {
        format!(
            "AWS_ENDPOINT=http://127.0.0.1:{} AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY={secret} \
             raftkv backup --to s3://backups/kv --keep 1 --recipient {key}",
            ports[0]
        )
    };
    let take = |number| cluster.sh(&format!("raftkv-cli put number {number} >&2; {}", backup("secret")));
    let [first, second] = [1, 2].map(take).map(|name| name.replace("s3://backups", &bucket));
    cluster.says(&backup("wrong"), 1, "none was removed");
    cluster.says(&format!("curl -fsS {first}"), 22, "404");
    cluster.sh(&format!("curl -fs {bucket}/kv/other; curl -fso b {second}"));
    let restored = cluster.restored("b --identity key.txt", 1).await;
    assert_eq!(restored.sh("raftkv-cli export | cksum"), cluster.sh("raftkv-cli export | cksum"));
}
