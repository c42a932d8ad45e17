//! Runs large scans through the command line, and measures memory: how much the node needs above
//! its idle level, and how much the CLI needs.

#![expect(clippy::print_stderr, reason = "a test that cannot go on fails, and says what it met")]

use crate::common::{Cluster, eventually, stderr};
use bytes::Bytes;
use client::{Compare, NewLease, Operation, Put, Range, Scan, SortBy, Transaction, Watch, WatchEvent};
use protocol::proto::client as wire;
use protocol::{Request, Response};
use std::io::Read;
use std::process::Stdio;
use std::time::Duration;
use transport::after;

const VALUE_BYTES: usize = 64 << 10;
const WRITERS: usize = 16;
/// The limit for both the node's memory above its idle level and the CLI's total memory.
const BOUND_MIB: u64 = 150;

/// Returns incompressible bytes that differ for each seed.
fn noise(seed: u64) -> Bytes {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut bytes = vec![0; VALUE_BYTES];
    for word in bytes.as_chunks_mut().0 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        *word = state.to_be_bytes();
    }
    bytes.into()
}

/// Returns a field of `/proc/PID/status` in KiB, or `None` if the process has exited.
pub(crate) fn memory_kib(pid: u32, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    line.trim().trim_end_matches(" kB").parse().ok()
}

/// The only node of a cluster, and the memory that it used when idle.
struct Idle {
    node: u32,
    kib: u64,
}

impl Idle {
    /// Restarts the node, so that nothing from before is in its memory. `key` must exist.
    async fn after_restart(cluster: &mut Cluster, key: &str) -> Idle {
        cluster.nodes[0].stop();
        cluster.start_all().await;
        eventually("a first answer", || async { cluster.cli(&["get", key]).status.success().then_some(()) }).await;
        let node = cluster.nodes[0].child.as_ref().unwrap().id();
        let kib = memory_kib(node, "VmRSS").unwrap();
        // Reset the kernel's record of the peak, so that only later use counts.
        std::fs::write(format!("/proc/{node}/clear_refs"), "5").unwrap();
        Idle { node, kib }
    }

    /// Returns the highest memory use since then, above the idle level.
    fn taken_mib(&self) -> u64 {
        memory_kib(self.node, "VmHWM").unwrap().saturating_sub(self.kib) / 1024
    }
}

async fn write(cluster: &Cluster, values: u64) {
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let client = cluster.client();
            tokio::spawn(async move {
                for number in (0..values).skip(writer).step_by(WRITERS) {
                    client.put(Put::new(format!("k/{number:08}"), noise(number))).await.unwrap();
                }
            })
        })
        .collect();
    for writer in writers {
        writer.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scans_that_nobody_reads_do_not_take_all_threads() {
    let cluster = Cluster::start(1).await;
    write(&cluster, 256).await;
    let client = cluster.client();
    let mut unread = Vec::new();
    // Each scan returns more data than the window of a stream holds. So none of them finishes while
    // its client does not read.
    for _ in 0..16 {
        // Few scans on each connection, because all its streams share one window.
        let client = cluster.client();
        for _ in 0..8 {
            let mut scan = client.scan(Scan::new(Range::all())).await.unwrap();
            scan.next().await.unwrap().unwrap();
            unread.push(scan);
        }
        // Other requests on the same connection do not wait for the scans.
        client.put(("beside", "v")).await.unwrap();
    }
    // Further connections from the same address get half of the reserve of 32.
    for _ in 0..16 {
        let mut scan = cluster.client().scan(Scan::new(Range::all())).await.unwrap();
        scan.next().await.unwrap().unwrap();
        unread.push(scan);
    }
    let refused = cluster.cli(&["scan", "--prefix", "k/", "--timeout", "3s"]);
    assert_eq!(refused.status.code(), Some(5), "{}", stderr(&refused));
    assert!(stderr(&refused).contains("scans; try again"), "{}", stderr(&refused));
    // All other requests work.
    client.put(("k/late", "v")).await.unwrap();
    assert_eq!(client.get("k/late").await.unwrap().kv.unwrap().value, "v");
    let mut watch = client.watch(Watch::key("k/late").from_revision(1)).await.unwrap();
    assert_eq!(watch.next().await.unwrap().events.len(), 1);
    drop(unread);
    eventually("a scan", || async { client.scan(Scan::new(Range::all())).await.ok()?.next().await.ok() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_scans_that_hold_all_their_pairs_there_are_few() {
    let cluster = Cluster::start(1).await;
    write(&cluster, 64).await;
    let client = cluster.client();
    let mut unread = Vec::new();
    for _ in 0..8 {
        let mut scan = client.scan(Scan::new(Range::all()).sort_by(SortBy::ModRevision)).await.unwrap();
        scan.next().await.unwrap().unwrap();
        unread.push(scan);
    }
    // Another connection gets the reserve.
    let mut scan = cluster.client().scan(Scan::new(Range::all()).sort_by(SortBy::ModRevision)).await.unwrap();
    scan.next().await.unwrap().unwrap();
    unread.push(scan);
    let refused = cluster.cli(&["scan", "--prefix", "k/", "--sort", "value", "--timeout", "3s"]);
    assert_eq!(refused.status.code(), Some(5), "{}", stderr(&refused));
    assert!(stderr(&refused).contains("limit of 8 scans that are not sorted by key"), "{}", stderr(&refused));
    // The stuck scans do not keep others from scanning.
    let others = cluster.cli(&["scan", "--prefix", "k/", "--limit", "1"]);
    assert!(others.status.success(), "{}", stderr(&others));
    // Each stuck scan can still read all its data to the end.
    for mut scan in unread {
        let mut pairs = 1;
        while scan.next().await.unwrap().is_some() {
            pairs += 1;
        }
        assert_eq!(pairs, 64);
    }
    eventually("a place", || async {
        cluster.cli(&["scan", "--sort", "value", "--limit", "1"]).status.success().then_some(())
    })
    .await;
}

/// Each of these transactions occupies a thread for about a second, and the node cannot know that
/// beforehand.
#[tokio::test(flavor = "multi_thread")]
async fn questions_that_look_at_much_hold_up_only_one_another() {
    const KEYS: u32 = 20_000;
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    for first in (0..KEYS).step_by(500) {
        let puts = (first..first + 500).map(|number| Operation::put((format!("k/{number:05}"), "v")));
        client.transaction(puts.fold(Transaction::new(), Transaction::then)).await.unwrap();
    }
    let looks = |times: u32| {
        let every_key = || Compare::version_in(Range::all()).equals(1);
        (0..times).fold(Transaction::new(), |transaction, _| transaction.when(every_key()))
    };
    // On a busy machine, the reads below take longer than the usual timeout.
    let asking = cluster.patient_client();
    let mut asked = tokio::task::JoinSet::new();
    for _ in 0..50 {
        let asking = asking.clone();
        asked.spawn(async move { asking.transaction(looks(500)).await });
    }
    let connection = cluster.connection(0).await;
    let get = || {
        let request = wire::GetRequest { key: "k/00001".into(), ..wire::GetRequest::default() };
        connection.call(Request::Get(request), None, after(Duration::from_secs(3)))
    };
    for _ in 0..200 {
        let answer = get().await.unwrap();
        assert!(matches!(answer, Response::Get(wire::GetReply { kv: Some(_), .. })), "{answer:?}");
    }
    if let Some(first) = asked.try_join_next() {
        first.unwrap().unwrap();
    }
    // The clients have disconnected, so the node stops working on their transactions.
    asked.shutdown().await;
    drop(asking);
    assert!(client.transaction(looks(1)).await.unwrap().succeeded);
}

async fn scan_is_streamed(mib: u64) {
    let mut cluster = Cluster::start(1).await;
    let values = (mib << 20) / VALUE_BYTES as u64;
    write(&cluster, values).await;
    let idle = Idle::after_restart(&mut cluster, "k/00000000").await;

    let mut scan = cluster
        .cli_at(&cluster.endpoints())
        .args(["scan", "--prefix", "k/", "-o", "plain", "--timeout", "10m"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut output, mut block) = (scan.stdout.take().unwrap(), vec![0; 1 << 20]);
    let (mut bytes, mut program_kib) = (0, 0);
    loop {
        let read = output.read(&mut block).unwrap();
        program_kib = program_kib.max(memory_kib(scan.id(), "VmHWM").unwrap_or(0));
        if read == 0 {
            break;
        }
        bytes += read as u64;
    }
    assert!(scan.wait().unwrap().success());
    let line_bytes = "k/00000000\t\n".len() + VALUE_BYTES;
    assert_eq!(bytes, values * line_bytes as u64, "every pair is printed once");
    let node_mib = idle.taken_mib();
    let program_mib = program_kib / 1024;
    eprintln!(
        "{mib} MiB scanned: the node took {node_mib} MiB above its {} MiB when idle, the program {program_mib} MiB",
        idle.kib / 1024
    );
    assert!(node_mib <= BOUND_MIB && program_mib <= BOUND_MIB, "{BOUND_MIB} MiB are allowed for each");
}

/// The node's memory must not depend on how much data is overwritten or expires at once. If it
/// loaded, kept and wrote everything as a whole, it would need three times 200 MiB, twice.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn what_is_overwritten_or_ends_takes_little_memory() {
    const KEYS: u32 = 190;
    /// The measured values were 174 to 209 MiB.
    const MOST_MIB: u64 = 320;
    let mut cluster = Cluster::provision(1);
    // Keep RocksDB's own memory small.
    cluster.nodes[0].set_storage("block_cache_mib", 16);
    cluster.nodes[0].set_storage("write_buffer_mib", 8);
    cluster.start_all().await;
    let client = cluster.client();
    let lease = client.create_lease(NewLease::new(Duration::from_secs(3600))).await.unwrap();
    for number in 0..KEYS {
        let value = vec![u8::try_from(number).unwrap(); 1 << 20];
        client.put(Put::new(format!("overwritten/{number}"), value.clone())).await.unwrap();
        client.put(Put::new(format!("ends/{number}"), value).lease(lease.id)).await.unwrap();
    }
    let idle = Idle::after_restart(&mut cluster, "ends/0").await;

    let client = cluster.client();
    let mut events = client.watch(Watch::range(Range::all()).with_previous()).await.unwrap();
    // Each transaction overwrites as much as is allowed.
    for first in [0, KEYS / 2] {
        let puts = (first..first + KEYS / 2).map(|number| Operation::put((format!("overwritten/{number}"), "short")));
        client.transaction(puts.fold(Transaction::new(), Transaction::then)).await.unwrap();
    }
    assert_eq!(client.revoke_lease(lease.id).await.unwrap().deleted, u64::from(KEYS));
    for keys in [KEYS / 2, KEYS / 2, KEYS] {
        // This revision is larger than the buffer that all watchers share, so it is read from disk
        // and sent in parts.
        let batch = events.next().await.unwrap();
        let previous = batch.events.iter().map(|event| match event {
            WatchEvent::Put { previous, .. } | WatchEvent::Delete { previous, .. } => previous.as_ref().unwrap(),
        });
        assert!(previous.map(|kv| kv.value.len()).eq(std::iter::repeat_n(1 << 20, keys as usize)));
    }
    let taken_mib = idle.taken_mib();
    eprintln!("{taken_mib} MiB above the node's {} MiB when idle", idle.kib / 1024);
    assert!(taken_mib <= MOST_MIB, "{MOST_MIB} MiB are allowed");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn a_scan_takes_little_memory() {
    scan_is_streamed(256).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make test-long"]
async fn a_scan_of_a_gibibyte_takes_little_memory() {
    scan_is_streamed(1024).await;
}
