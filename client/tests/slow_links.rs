//! Tests values whose transfer takes longer than the third of the timeout that a node gets.

use crate::common::{Cluster, Script, header};
use bytes::Bytes;
use client::{Range, Scan};
use protocol::Response;
use protocol::proto::client as wire;
use raftkv_client as client;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

const TIMEOUT: Duration = Duration::from_secs(9);
const VALUE_BYTES: usize = 700_000;
/// Bytes per second, at which a value takes 3.5 s.
const SLOW: u32 = 200_000;
/// Bytes per second, at which a value takes 35 s.
const TOO_SLOW: u32 = 20_000;

/// Returns an address that relays one client's datagrams to `node`, at `rate` in each direction.
async fn link(node: &str, rate: u32) -> String {
    // A long queue would delay the requests of a later attempt.
    link_with_queue(node, rate, 16 << 10).await
}

async fn link_with_queue(node: &str, rate: u32, queue_bytes: usize) -> String {
    let node: SocketAddr = node.parse().unwrap();
    let (near, far) = (UdpSocket::bind("127.0.0.1:0").await.unwrap(), UdpSocket::bind("127.0.0.1:0").await.unwrap());
    for socket in [&near, &far] {
        rustix::net::sockopt::set_socket_recv_buffer_size(socket, queue_bytes).unwrap();
    }
    let address = near.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (client, node) = (watch::Sender::new(None), watch::Sender::new(Some(node)));
        tokio::join!(relay((&near, &client), (&far, &node), rate), relay((&far, &node), (&near, &client), rate));
    });
    address
}

/// A socket of a link, and the address that last sent to it.
type End<'a> = (&'a UdpSocket, &'a watch::Sender<Option<SocketAddr>>);

async fn relay(from: End<'_>, to: End<'_>, rate: u32) {
    let (mut datagram, mut free_at) = (vec![0; 1 << 16], Instant::now());
    while let Ok((length, sender)) = from.0.recv_from(&mut datagram).await {
        from.1.send_replace(Some(sender));
        // The link catches up if this task has had to wait for a processor.
        free_at = free_at.max(Instant::now() - Duration::from_millis(200));
        free_at += Duration::from_secs(1) * u32::try_from(length).unwrap() / rate;
        sleep_until(free_at).await;
        let receiver = to.1.borrow().unwrap();
        to.0.send_to(&datagram[..length], receiver).await.unwrap();
    }
}

fn value() -> Bytes {
    vec![1; VALUE_BYTES].into()
}

fn node_with_value() -> Script {
    let kv = Some(wire::KeyValue { value: value(), ..wire::KeyValue::default() });
    let reply = Response::Get(wire::GetReply { header: Some(header()), kv });
    Script { decide: Some(Box::new(move |_| reply.clone())), ..Script::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_value_is_written() {
    let mut cluster = Cluster::new("main");
    let (address, node) = cluster.start(Script::default());
    let client = cluster.client(&[&link(&address, SLOW).await], TIMEOUT);
    client.put(("k", value())).await.unwrap();
    assert_ne!(node.requests(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_waits_in_the_queue_of_a_link_succeeds() {
    let mut cluster = Cluster::new("main");
    let (address, node) = cluster.start(Script::default());
    // The value leaves the client at once, and takes 4 s to arrive.
    let client = cluster.client(&[&link_with_queue(&address, 40_000, 200_000).await], TIMEOUT);
    client.put(("k", vec![1; 160_000])).await.unwrap();
    assert_ne!(node.requests(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_value_is_read() {
    let mut cluster = Cluster::new("main");
    let (address, _) = cluster.start(node_with_value());
    let client = cluster.client(&[&link(&address, SLOW).await], TIMEOUT);
    assert_eq!(client.get("k").await.unwrap().kv.unwrap().value.len(), VALUE_BYTES);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_can_begin_with_a_large_value() {
    let mut cluster = Cluster::new("main");
    let (address, _) = cluster.start(Script { first_value: Some(value()), ..Script::default() });
    let client = cluster.client(&[&link(&address, SLOW).await], TIMEOUT);
    let mut scan = client.scan(Scan::new(Range::all())).await.unwrap();
    assert_eq!(scan.next().await.unwrap().unwrap().value.len(), VALUE_BYTES);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_that_cannot_end_in_time_moves_to_another_node() {
    let mut cluster = Cluster::new("main");
    let ((distant, _), (near, on_near)) = (cluster.start(node_with_value()), cluster.start(node_with_value()));
    let client = cluster.client(&[&link(&distant, TOO_SLOW).await, &near], TIMEOUT);
    assert_eq!(client.get("k").await.unwrap().kv.unwrap().value.len(), VALUE_BYTES);
    assert_ne!(on_near.requests(), 0);
}
