//! Cuts the power of a real kernel under load. The node is the only member, so every acknowledged
//! write depends on its disk.

use super::boot;
use crate::common::bed::Bed;
use crate::common::eventually;
use bytes::Bytes;
use client::{Client, Range, Scan};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::task::JoinSet;

const CUTS: u64 = 20;
const WRITERS: u64 = 8;

/// The revision and the value of each key.
type Pairs = BTreeMap<Bytes, (u64, Bytes)>;

/// Writes new keys. Some values are large, so that segments fill and the state is flushed.
async fn write(client: Client, prefix: String, acknowledged: Arc<Mutex<Pairs>>) {
    for number in 0..u64::MAX {
        let length = if rand::random_ratio(1, 20) { 60_000 } else { rand::random_range(0..600) };
        let (key, mut value) = (Bytes::from(format!("{prefix}/{number}")), vec![0; length]);
        rand::fill(&mut value[..]);
        let value = Bytes::from(value);
        if let Ok(outcome) = client.put((key.clone(), value.clone())).await {
            acknowledged.lock().unwrap().insert(key, (outcome.revision, value));
        }
    }
}

async fn read_all(client: &Client) -> Option<Pairs> {
    let (mut scan, mut pairs) = (client.scan(Scan::new(Range::all())).await.ok()?, Pairs::new());
    while let Some(kv) = scan.next().await.ok()? {
        pairs.insert(kv.key, (kv.mod_revision, kv.value));
    }
    Some(pairs)
}

/// Cuts the power repeatedly, and returns the first loss of data as an error.
async fn cut_power_repeatedly(bed: &Bed, mount_options: &str) -> Result<(), String> {
    let mut cluster = bed.init(1);
    for (setting, mib) in [("log_segment_mib", 1), ("log_retained_mib", 4), ("write_buffer_mib", 4)] {
        cluster.nodes[0].set_storage(setting, mib);
    }
    let acknowledged = Arc::<Mutex<Pairs>>::default();
    let count = || acknowledged.lock().unwrap().len();
    for cut in 0..=CUTS {
        boot(&mut cluster.nodes[0], &["-mount-options", mount_options]).await;
        let client = cluster.client();
        let found = eventually("the node's data", || {
            cluster.assert_running();
            read_all(&client)
        })
        .await;
        let lost = acknowledged.lock().unwrap().iter().filter(|(key, pair)| found.get(*key) != Some(pair)).count();
        if lost > 0 {
            return Err(format!("{lost} of {} acknowledged writes are lost after {cut} cuts", count()));
        }
        if cut < CUTS {
            let (enough, mut writers) = (count() + rand::random_range(50..800), JoinSet::new());
            for writer in 0..WRITERS {
                writers.spawn(write(client.clone(), format!("{cut}/{writer}"), acknowledged.clone()));
            }
            eventually("writes", async || (count() >= enough).then_some(())).await;
            cluster.nodes[0].kill();
            writers.shutdown().await;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make test-power-loss"]
async fn acknowledged_writes_survive_power_cuts() {
    let Some(bed) = Bed::enter() else { return };
    if let Err(loss) = cut_power_repeatedly(&bed, "defaults").await {
        panic!("{loss}");
    }
}

/// Shows that the machine really loses what was not flushed: with `nobarrier`, ext4 never flushes
/// the disk's cache.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make test-power-loss"]
async fn writes_are_lost_if_the_file_system_does_not_flush() {
    let Some(bed) = Bed::enter() else { return };
    let loss = cut_power_repeatedly(&bed, "nobarrier").await.unwrap_err();
    assert!(loss.contains("acknowledged writes are lost"), "{loss}");
}
