//! Tests the output of `quota`, `du` and `top`.

use super::transcript::Transcript;
use crate::common::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn quotas_and_sizes() {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli put team/a/1 one; raftkv-cli put team/b two; raftkv-cli put color green");
    let mut transcript = Transcript::of(&cluster);
    for line in [
        "du -o table",
        "du team/ -o json",
        "quota set --prefix team/ --keys 2 --bytes 1MiB -o table",
        "put team/c three",
        "quota set --prefix team/ --keys 1",
        "quota set --user ci --rate 500",
        "quota set --user ci",
        "quota set --user ci --keys 5",
        "quota set --user ci --rate 0",
        "quota set --prefix team/ --bytes much",
        "quota list -o json",
        "quota unset --prefix team/ keys",
        "quota unset --user nobody",
        "quota",
    ] {
        transcript.run(cluster.cli_at(&cluster.endpoints()), &line.split(' ').collect::<Vec<_>>());
    }
    transcript.check("quota");
}

#[tokio::test(flavor = "multi_thread")]
async fn top() {
    let cluster = Cluster::start(1).await;
    let mut transcript = Transcript::of(&cluster);
    transcript.numbers_vary();
    transcript.run(cluster.cli_at(&cluster.endpoints()), &["top", "--once", "-o", "table"]);
    transcript.check("top");
}
