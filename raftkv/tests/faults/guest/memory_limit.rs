//! Runs a small node on a large machine, under a memory limit of cgroup v2.

use super::{GUEST_DEADLINE, boot};
use crate::common::bed::{Bed, Machine, TESTBED};
use crate::common::https::request;
use crate::common::stalled::WatchApi;
use crate::common::stderr;
use axum::body::Body;
use client::Client;
use futures_util::future::{join_all, try_join_all};
use hyper::Request;
use protocol::Response;
use protocol::proto::client::PutRequest;
use std::net::TcpStream;
use std::process::Command;
use transport::{ClientConnection, after};

const OPTIONS: &[&str] = &["-memory-mib=8192", "-limit-mib=256"];
const LIMIT_BYTES: u64 = 256 << 20;
const REPORT_PORT: u16 = 7000;
const WRITERS: u64 = 8;
const VALUE_BYTES: u64 = 256 << 10;

/// Returns a counter in the file `memory.events` of the node's cgroup.
fn events(machine: Machine, name: &str) -> u64 {
    let report = std::io::read_to_string(TcpStream::connect((machine.address(), REPORT_PORT)).unwrap()).unwrap();
    let count = report.lines().find_map(|line| line.strip_prefix(&format!("memory.events:{name} ")));
    count.unwrap_or_else(|| panic!("no {name} in:\n{report}")).parse().unwrap()
}

async fn write_and_read(client: &Client, key: String) -> Result<(), client::Error> {
    let mut value = vec![0; VALUE_BYTES.try_into().unwrap()];
    rand::fill(&mut value[..]);
    client.put((key.clone(), value.clone())).await?;
    assert!(client.get(key).await?.kv.unwrap().value == value);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make test-power-loss"]
async fn a_node_discovers_its_limit_and_stays_within_it_under_load() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.init(1);
    boot(&mut cluster.nodes[0], OPTIONS).await;
    cluster.until("raftkv-cli put key value").await;
    let metrics = request(&cluster, &cluster.nodes[0], Request::get("/metrics").body(Body::empty()).unwrap()).await;
    let metrics = String::from_utf8_lossy(&metrics.body);
    assert!(metrics.contains(&format!("\nraftkv_memory_bytes {LIMIT_BYTES}\n")), "{metrics}");

    let client = Client::builder().endpoints([cluster.endpoints()]).credentials(cluster.credentials());
    let client = client.timeout(GUEST_DEADLINE).build().unwrap();
    // The values fill the page cache, which counts toward the limit.
    for round in 0..LIMIT_BYTES / VALUE_BYTES / WRITERS {
        let writes = (0..WRITERS).map(|writer| write_and_read(&client, format!("{round}/{writer}")));
        try_join_all(writes).await.unwrap_or_else(|error| panic!("round {round}: {error}\n{}", cluster.logs()));
    }
    let machine = cluster.nodes[0].machine();
    assert!(events(machine, "max") > 0, "the kernel never had to reclaim memory, so the limit had no effect");
    assert_eq!(events(machine, "oom"), 0, "{}", cluster.logs());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make test-power-loss"]
async fn watchers_that_do_not_read_and_many_large_writers_get_no_node_killed() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.init(1);
    boot(&mut cluster.nodes[0], OPTIONS).await;
    cluster.until("raftkv-cli put key value").await;
    let builder = || Client::builder().endpoints([cluster.endpoints()]).credentials(cluster.credentials());
    let connect = || builder().timeout(GUEST_DEADLINE).build().unwrap();
    let write = async |client: Client| client.put(("k", vec![b'v'; 1_000_000])).await.map(drop);
    // The first watchers get their events from memory, and the later ones are behind.
    for api in WatchApi::ALL.into_iter().rev() {
        let _stalled = api.stall(&cluster, 400, 2).await;
        for _ in 0..5 {
            write(connect()).await.unwrap_or_else(|error| panic!("{api:?}: {error}\n{}", cluster.logs()));
        }
    }
    // The emulated processor cannot finish a hundred simultaneous handshakes before the client library gives them up.
    let mut writers = Vec::new();
    for _ in 0..100 {
        let (address, credentials) = (cluster.endpoints(), cluster.credentials());
        writers.push(ClientConnection::connect(&address, &credentials, GUEST_DEADLINE).await.unwrap().0);
    }
    let put = PutRequest { key: "k".into(), value: vec![b'v'; 1_000_000].into(), ..PutRequest::default() };
    let calls =
        writers.iter().map(|writer| writer.call(protocol::Request::Put(put.clone()), None, after(GUEST_DEADLINE)));
    let responses = join_all(calls).await;
    let written = responses.iter().filter(|response| matches!(response, Ok(Response::Put(_)))).count();
    assert!(written >= 10, "{responses:?}\n{}", cluster.logs());
    write(connect()).await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.logs()));
    assert_eq!(events(cluster.nodes[0].machine(), "oom"), 0, "{}", cluster.logs());
}

#[test]
#[ignore = "takes minutes: make test-power-loss"]
fn a_program_that_exceeds_the_limit_is_killed() {
    let Some(_bed) = Bed::enter() else { return };
    let folder = tempfile::tempdir().unwrap();
    let mut guest = Command::new("timeout");
    guest.args([&GUEST_DEADLINE.as_secs().to_string(), TESTBED, "guest", "1", "-dir"]).arg(folder.path()).args(OPTIONS);
    let console = stderr(&guest.args(["dd", "if=/dev/zero", "of=/dev/null", "bs=300M", "count=1"]).output().unwrap());
    assert!(console.contains("exited with code 137") && console.contains("memory.events:oom_kill 1"), "{console}");
}
