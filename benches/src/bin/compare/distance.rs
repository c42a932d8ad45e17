//! Times one put by a command-line client that is far from the cluster.
//!
//! A relay on loopback delays every packet. The clients connect to the leader.

use crate::scenarios::milliseconds;
use crate::statistics::median;
use anyhow::{Context, ensure};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

/// The delay in each direction.
const DELAY: Duration = Duration::from_millis(75);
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
    let (node, any_port) = (SocketAddr::from((Ipv4Addr::LOCALHOST, port)), (Ipv4Addr::LOCALHOST, 0));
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
                let front = TcpListener::bind(any_port).await?;
                through(run(front.local_addr()?), relay_tcp(front, node)).await?
            }
            Protocol::Udp => {
                let (front, back) = (UdpSocket::bind(any_port).await?, UdpSocket::bind(any_port).await?);
                through(run(front.local_addr()?), relay_udp(front, back, node)).await?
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

/// Relays one connection.
async fn relay_tcp(front: TcpListener, node: SocketAddr) -> io::Result<()> {
    let (mut client, _) = front.accept().await?;
    // The kernel has completed TCP's handshake at once, but it takes a round trip.
    sleep(2 * DELAY).await;
    let mut node = TcpStream::connect(node).await?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let ((from_client, to_client), (from_node, to_node)) = (client.split(), node.split());
    tokio::try_join!(copy(from_client, to_node), copy(from_node, to_client)).map(drop)
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    delay(async |buffer| from.read(buffer).await, async |bytes| to.write_all(bytes).await).await
}

/// Relays the datagrams of one client.
async fn relay_udp(front: UdpSocket, back: UdpSocket, node: SocketAddr) -> io::Result<()> {
    front.connect(front.peek_sender().await?).await?;
    back.connect(node).await?;
    let forward = async |from: &UdpSocket, to: &UdpSocket| {
        delay(async |buffer| from.recv(buffer).await, async |bytes| to.send(bytes).await.map(drop)).await
    };
    tokio::try_join!(forward(&front, &back), forward(&back, &front)).map(drop)
}

/// Sends everything that it receives after [`DELAY`], until it receives nothing.
async fn delay(
    mut receive: impl AsyncFnMut(&mut [u8]) -> io::Result<usize>,
    mut send: impl AsyncFnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let (queue, mut queued) = mpsc::unbounded_channel();
    let receiving = async move {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let length @ 1.. = receive(&mut buffer).await? {
            queue.send((Instant::now() + DELAY, buffer[..length].to_vec())).map_err(io::Error::other)?;
        }
        io::Result::Ok(())
    };
    let sending = async {
        while let Some((due, bytes)) = queued.recv().await {
            sleep_until(due).await;
            send(&bytes).await?;
        }
        Ok(())
    };
    tokio::try_join!(receiving, sending).map(drop)
}
