//! Scenarios that run on both stores in addition to the closed loop: range reads, leader failover
//! and restart.

use crate::conditions::Conditions;
use crate::go_load;
use crate::members::Members;
use crate::memory::{in_parallel, status_number};
use crate::statistics::median;
use crate::target::Target;
use crate::workload::{Choices, Workload};
use anyhow::{Context, ensure};
use etcd_api::etcdserverpb::{PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, request_op};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

pub(crate) const VALUE_BYTES: usize = 256;
/// etcd allows at most 128 operations in a transaction.
const PUTS_PER_TRANSACTION: u64 = 100;
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// The time allowed for background work to finish after a load.
pub(crate) const SETTLING: Duration = Duration::from_secs(3);

/// A measurement that runs on its own cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Scenario {
    /// Read 500 of 100,000 keys, with the total count
    Range,
    /// The longest gap in writes after kill -9 of the leader
    Failover,
    /// Memory with a million keys, and the time to serve again after kill -9
    Restart,
    /// raftkv with ten million keys, compared with 100,000 and with etcd; needs 15 GB of disk, and
    /// etcd needs 16 GiB of memory
    Keys,
    /// Five nodes of raftkv, compared with three
    Nodes,
    /// raftkv with values of 1 MiB, compared with the disk's throughput
    Large,
    /// The longest wait of a put, with raftkv at half its peak rate
    Soak,
    /// One put by raftkv-cli and by etcdctl at a round-trip time of 150 ms; each must be in the
    /// directory of its server; needs root and `scripts/setup testbed`
    Distance,
    /// Gets, puts, events, lease renewals and lock handovers at the leader and at the followers, under
    /// 150 puts and 150 gets per second from etcd's Go client
    Latency,
    /// Kubernetes: updates of 20,000 objects, with watchers and compaction
    KubernetesUpdates,
    /// Kubernetes: creating, listing and getting 100,000 objects
    KubernetesReads,
    /// Kubernetes: 100,000 Lease objects that are renewed every 10 s, and a million other objects
    KubernetesLeases,
    /// Kubernetes: 500 updates per second, with the counts of context switches, system calls,
    /// allocations and written bytes
    KubernetesPaced,
    /// Kubernetes: the largest cluster whose mixed traffic has a p99 latency below 100 ms
    KubernetesMix,
    /// One change at a time to 5,000 watchers on 100 connections
    FanOut,
    /// Lease keep-alives of 64 clients
    KeepAlive,
    /// One mutex of etcd's Go client, with 16 contenders, and then 100 separate mutexes
    Mutex,
    /// A queue with 16 clients, each of which puts a key, gets the first key, and deletes its key
    Queue,
    /// The latency and the failures of a well-behaved client next to each of `--neighbours`
    Neighbours,
    /// The time until a restarted follower serves again, after it has missed 32 MB
    CatchUp,
    /// raftkv: 500 HTTP puts per second, at the leader and at a follower
    PacedPuts,
    /// raftkv: puts of 1 MB while 5 % of the packets between the nodes are 4 ms late
    Reordering,
    /// raftkv: puts of 100 kB while UDP is limited to 1 Mbit/s, with peers on UDP and on TCP
    Narrow,
    /// raftkv: bulk writers alone, beside 50 puts per second, and beside each other
    Sharing,
    /// raftkv: the put rate with and without scrubbing
    Scrub,
    /// raftkv: the cost of receipts, and the put rate with and without auditing
    Audit,
    /// raftkv: saving, verifying and restoring the snapshot of one node with `--keys` keys; needs GNU time
    Backup,
}

impl Scenario {
    /// Whether the scenario runs on the test bed with its data in memory, so that the disk does not
    /// hide the effect. It then needs root and `scripts/setup testbed`.
    pub(crate) fn runs_in_memory(self) -> bool {
        use Scenario::{CatchUp, Narrow, PacedPuts, Reordering, Scrub, Sharing};
        [CatchUp, PacedPuts, Reordering, Narrow, Sharing, Scrub].contains(&self)
    }
}

/// Returns the timeout of one attempt. etcd does not respond to a write that it has forwarded to a
/// dead leader, so its clients must retry. A request at a follower can need four round trips.
pub(crate) fn attempt_timeout(conditions: Conditions) -> Duration {
    Duration::from_millis(100) + 4 * conditions.commit_delay()
}

/// Writes every key of a workload once.
pub(crate) async fn fill(members: &Members, workload: &Workload) -> anyhow::Result<()> {
    let connection = members.open(members.leader().await?).await?;
    let write = |part: usize| {
        let (first, mut choices) = (part as u64 * PUTS_PER_TRANSACTION, Choices::of_client(part));
        let put =
            |number| PutRequest { key: Workload::key(number), value: choices.value(workload), ..PutRequest::default() };
        let puts = (first..workload.keys().min(first + PUTS_PER_TRANSACTION)).map(put);
        let success = puts.map(|put| RequestOp { request: Some(request_op::Request::RequestPut(put)) }).collect();
        let (connection, request) = (connection.clone(), TxnRequest { success, ..TxnRequest::default() });
        async move { connection.call::<TxnResponse>("/etcdserverpb.KV/Txn", &request).await.map(drop) }
    };
    in_parallel(workload.keys().div_ceil(PUTS_PER_TRANSACTION).try_into()?, write).await.map(drop)
}

/// Returns the latency of the first range read and the median of a hundred reads, in milliseconds.
/// Each read starts at a different key and follows the creation of a key.
pub(crate) async fn range(members: &Members) -> anyhow::Result<[f64; 2]> {
    const KEYS: u64 = 100_000;
    fill(members, &Workload::new(KEYS, VALUE_BYTES)).await?;
    sleep(SETTLING).await;
    let (connection, mut times) = (members.open(members.leader().await?).await?, Vec::new());
    for number in 0..100 {
        connection.put([&Workload::key(1000 * number + 100)[..], b"+"].concat().into(), "new".into()).await?;
        let request = RangeRequest {
            key: Workload::key(number + 1),
            range_end: "key0".into(),
            limit: 500,
            ..RangeRequest::default()
        };
        let began = Instant::now();
        let RangeResponse { kvs, count, .. } = connection.call("/etcdserverpb.KV/Range", &request).await?;
        times.push(milliseconds(began.elapsed()));
        ensure!((kvs.len(), count.unsigned_abs()) == (500, KEYS), "a range has {} of {count} keys", kvs.len());
    }
    Ok([times[0], median(times).context("no range was read")?])
}

/// Returns the longest time between two responses to one writer, in milliseconds.
pub(crate) async fn failover(members: &mut Members, writer: impl Target, attempt: Duration) -> anyhow::Result<f64> {
    let leader = members.leader().await?;
    let put = async || timeout(attempt, writer.put("key".into(), "value".into())).await?;
    let mut longest = Duration::ZERO;
    for is_measured in [false, true] {
        let (began, mut last) = (Instant::now(), Instant::now());
        if is_measured {
            members.processes[leader].kill();
        }
        while began.elapsed() < Duration::from_secs(2) {
            until_done(put).await?;
            let gap = std::mem::replace(&mut last, Instant::now()).elapsed();
            longest = if is_measured { longest.max(gap) } else { longest };
        }
    }
    Ok(milliseconds(longest))
}

/// Returns the resident MiB of the median node, and the milliseconds from a follower's start to
/// its first linearizable read.
pub(crate) async fn restart(members: &mut Members, attempt: Duration) -> anyhow::Result<[f64; 2]> {
    let workload = Workload::new(1_000_000, VALUE_BYTES);
    fill(members, &workload).await?;
    sleep(SETTLING).await;
    let resident = members.processes.iter().map(|node| Ok(status_number(node.id(), "VmRSS:")? as f64 / 1024.0));
    let resident = median(resident.collect::<anyhow::Result<Vec<_>>>()?).context("there are no nodes")?;
    let (node, key) = (members.follower().await?, Workload::key(workload.keys() - 1));
    members.processes[node].kill();
    let began = Instant::now();
    members.processes[node].start_again()?;
    let read = async || workload.check(&key, members.open(node).await?.get(key.clone()).await?.as_ref());
    until_done(async || timeout(attempt, read()).await?).await?;
    Ok([resident, milliseconds(began.elapsed())])
}

/// Returns the milliseconds from the start of a follower that has missed 32 MB to its first linearizable read.
pub(crate) async fn catch_up(members: &mut Members) -> anyhow::Result<f64> {
    let node = members.follower().await?;
    members.processes[node].kill();
    let mut others = members.addresses.clone();
    others.remove(node);
    let load = go_load::command(&others, members.tls.clone())?.args(["-objects=16000", "create"]).output().await?;
    ensure!(load.status.success(), "{} failed: {}", go_load::PROGRAM, String::from_utf8_lossy(&load.stderr));
    let began = Instant::now();
    members.processes[node].start_again()?;
    until_done(async || members.open(node).await?.get("key".into()).await.map(drop)).await?;
    Ok(milliseconds(began.elapsed()))
}

pub(crate) async fn until_done(attempt: impl AsyncFn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < TIMEOUT => sleep(RETRY_INTERVAL).await,
            outcome => return outcome,
        }
    }
}

pub(crate) fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
