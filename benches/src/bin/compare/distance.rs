//! Times one put by a command-line client that is far from the cluster.
//!
//! A relay on loopback delays every packet. The clients connect to the leader.

use crate::scenarios::milliseconds;
use crate::statistics::median;
use anyhow::{Context, ensure};
use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_stream::{Stream, StreamExt};

/// The delay in each direction.
const DELAY: Duration = Duration::from_millis(75);
const ANY_PORT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);
const RUNS: usize = 7;
const BUFFER_BYTES: usize = 64 << 10;

/// The transport protocol of a store's command-line client.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Protocol {
    Tcp,
    Udp,
}

/// Returns the median time of a put in milliseconds. `client` returns the command of the client.
pub(crate) async fn put(protocol: Protocol, port: u16, client: impl Fn() -> Command) -> anyhow::Result<f64> {
    let node = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let run = async |relay: SocketAddr| {
        let (mut command, began) = (client(), Instant::now());
        let output = command.args(["--endpoints", &relay.to_string(), "put", "key", "value"]).output().await;
        let output = output.with_context(|| format!("cannot run {}", command.as_std().get_program().display()))?;
        ensure!(output.status.success(), "the put failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(milliseconds(began.elapsed()))
    };
    let mut times = Vec::new();
    for _ in 0..RUNS {
        times.push(match protocol {
            Protocol::Tcp => {
                let front = TcpListener::bind(ANY_PORT).await?;
                through(run(front.local_addr()?), relay_tcp(front, node)).await?
            }
            Protocol::Udp => {
                let front = UdpSocket::bind(ANY_PORT).await?;
                through(run(front.local_addr()?), relay_udp(front, node)).await?
            }
        });
    }
    median(times).context("nothing was measured")
}

/// Runs a client while its relay is running.
async fn through(
    client: impl Future<Output = anyhow::Result<f64>>,
    relay: impl Future<Output = io::Result<()>>,
) -> anyhow::Result<f64> {
    // If the relay fails, so does the client, with a better message.
    let relay = async {
        let _ = relay.await;
        std::future::pending().await
    };
    tokio::select! {
        time = client => time,
        never = relay => never,
    }
}

/// Relays every connection, because a client connects again if its first attempt is too slow.
async fn relay_tcp(front: TcpListener, node: SocketAddr) -> io::Result<()> {
    let mut connections = JoinSet::new();
    loop {
        connections.spawn(relay_connection(front.accept().await?.0, node));
    }
}

async fn relay_connection(mut client: TcpStream, node: SocketAddr) -> io::Result<()> {
    // The kernel has completed TCP's handshake at once, but it takes a round trip.
    sleep(2 * DELAY).await;
    let mut node = TcpStream::connect(node).await?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let ((from_client, to_client), (from_node, to_node)) = (client.split(), node.split());
    tokio::try_join!(copy(from_client, to_node), copy(from_node, to_client)).map(drop)
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let (queue, mut queued) = delayed();
    let receiving = async move {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let length @ 1.. = from.read(&mut buffer).await? {
            queue.push(&buffer[..length]);
        }
        io::Result::Ok(())
    };
    let sending = async {
        while let Some(bytes) = queued.next().await {
            to.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::try_join!(receiving, sending).map(drop)
}

/// Relays the datagrams of every sender, because a client uses a new socket for each attempt to
/// connect.
async fn relay_udp(front: UdpSocket, node: SocketAddr) -> io::Result<()> {
    let (front, mut buffer) = (Arc::new(front), vec![0; BUFFER_BYTES]);
    let (mut queues, mut senders) = (HashMap::new(), JoinSet::new());
    loop {
        let (length, client) = front.recv_from(&mut buffer).await?;
        let queue = queues.entry(client).or_insert_with(|| {
            let (queue, requests) = delayed();
            senders.spawn(relay_sender(front.clone(), client, node, requests));
            queue
        });
        queue.push(&buffer[..length]);
    }
}

async fn relay_sender(
    front: Arc<UdpSocket>,
    client: SocketAddr,
    node: SocketAddr,
    mut requests: Delayed,
) -> io::Result<()> {
    let back = UdpSocket::bind(ANY_PORT).await?;
    back.connect(node).await?;
    let ((queue, mut responses), mut buffer) = (delayed(), vec![0; BUFFER_BYTES]);
    loop {
        tokio::select! {
            length = back.recv(&mut buffer) => queue.push(&buffer[..length?]),
            Some(request) = requests.next() => drop(back.send(&request).await?),
            Some(response) = responses.next() => drop(front.send_to(&response, client).await?),
        }
    }
}

/// Yields each packet [`DELAY`] after it was pushed.
type Delayed = Pin<Box<dyn Stream<Item = Vec<u8>> + Send>>;

struct DelayQueue(mpsc::UnboundedSender<(Instant, Vec<u8>)>);

impl DelayQueue {
    /// Drops the packet if its receiver has gone, as a network does.
    fn push(&self, packet: &[u8]) {
        let _gone = self.0.send((Instant::now() + DELAY, packet.to_vec()));
    }
}

fn delayed() -> (DelayQueue, Delayed) {
    let (queue, queued) = mpsc::unbounded_channel();
    let packets = UnboundedReceiverStream::new(queued).then(async |(due, packet)| {
        sleep_until(due).await;
        packet
    });
    (DelayQueue(queue), Box::pin(packets))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    #[tokio::test]
    async fn a_client_that_tries_again_from_another_socket_gets_its_response() {
        let (front, node) = (UdpSocket::bind(ANY_PORT).await.unwrap(), UdpSocket::bind(ANY_PORT).await.unwrap());
        let relay = front.local_addr().unwrap();
        tokio::spawn(relay_udp(front, node.local_addr().unwrap()));
        let attempts = async {
            for attempt in 0..2 {
                let (client, began, mut packet) = (UdpSocket::bind(ANY_PORT).await?, Instant::now(), [9]);
                client.send_to(&[attempt], relay).await?;
                let (_, sender) = node.recv_from(&mut packet).await?;
                node.send_to(&[packet[0] + 10], sender).await?;
                client.recv(&mut packet).await?;
                assert_eq!(packet, [attempt + 10]);
                assert!(began.elapsed() >= 2 * DELAY);
            }
            io::Result::Ok(())
        };
        timeout(Duration::from_secs(20), attempts).await.unwrap().unwrap();
    }
}
