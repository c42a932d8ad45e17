//! Kills a random node with `kill -9` every two seconds, while eight writers run.
//!
//! Afterwards every acknowledged write must exist on all nodes, and the nodes' state hashes must be
//! equal.

#![expect(clippy::print_stderr, reason = "a test that cannot go on fails, and says what it met")]

use crate::common::Cluster;
use crate::common::load::pace;
use client::{Error, Level, Range, Scan};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const WRITERS: u64 = 8;
const KILL_INTERVAL: Duration = Duration::from_secs(2);

/// Writes until told to stop, each time to a new key. Returns the sequence numbers of the
/// acknowledged writes.
async fn write(client: client::Client, writer: u64, stop: Arc<AtomicBool>) -> Vec<u64> {
    let mut acknowledged = Vec::new();
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        pace().await;
        match client.put((key(writer, number), number.to_string())).await {
            Ok(_) => acknowledged.push(number),
            Err(Error::OutcomeUnknown { .. }) => {}
            Err(error) if error.is_certainly_not_applied() => {}
            Err(error) => panic!("writer {writer}: {error}"),
        }
    }
    acknowledged
}

fn key(writer: u64, number: u64) -> String {
    format!("writer{writer}/{number}")
}

/// Returns everything that a node has applied.
async fn contents(client: &client::Client) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let all = Scan::new(Range::all()).level(Level::Stale { age_max: None });
    let mut stream = client.scan(all).await.unwrap();
    let mut found = BTreeMap::new();
    while let Some(kv) = stream.next().await.unwrap() {
        found.insert(kv.key.to_vec(), kv.value.to_vec());
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn acknowledged_writes_survive_repeated_kills() {
    let mut cluster = Cluster::start(3).await;
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> =
        (0..WRITERS).map(|writer| tokio::spawn(write(cluster.client(), writer, stop.clone()))).collect();
    let seed: u64 = rand::random();
    eprintln!("seed of the kills: {seed}");
    let mut random = seed;
    let kills = crate::common::quick_or_full::<u32>(8, 30);
    let mut tick = tokio::time::interval(KILL_INTERVAL);
    tick.tick().await;
    for _ in 0..kills {
        tick.tick().await;
        random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        let victim = usize::try_from((random >> 33) % 3).expect("less than three");
        cluster.nodes[victim].kill();
        cluster.nodes[victim].start();
    }
    stop.store(true, Ordering::Relaxed);
    let mut acknowledged = Vec::new();
    for writer in writers {
        acknowledged.push(writer.await.unwrap());
    }
    let writes: usize = acknowledged.iter().map(Vec::len).sum();
    eprintln!("{kills} kills, {writes} acknowledged writes");
    assert!(
        writes > 30 * kills as usize,
        "only {writes} writes were acknowledged: the cluster did not work between the kills"
    );

    cluster.agreed_leader().await;
    let statuses = cluster.settled().await;
    assert!(statuses.iter().all(|status| status.state_hash == statuses[0].state_hash), "{statuses:#?}");
    for node in 0..3 {
        let found = contents(&cluster.client_at(node)).await;
        for (writer, numbers) in acknowledged.iter().enumerate() {
            for number in numbers {
                let key = key(writer as u64, *number);
                let value = found.get(key.as_bytes()).unwrap_or_else(|| panic!("{key} is lost on node {node}"));
                assert_eq!(*value, number.to_string().into_bytes(), "{key} on node {node}");
            }
        }
    }
}
