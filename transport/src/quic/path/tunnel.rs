//! Carries QUIC datagrams in a byte stream (`docs/decisions/0026-one-address.md`).

use crate::quic::DATAGRAM_BYTES_MAX;
use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{Notify, mpsc};

/// The first bytes that a client sends on a TCP connection that is a tunnel.
pub(crate) const TUNNEL_PREFACE: &[u8] = b"\0raftkv-quic/1\n";

/// Datagrams beyond this backlog are dropped, which makes QUIC's congestion control slow down.
const BACKLOG_BYTES_MAX: usize = 512 << 10;
/// When this many datagrams wait for QUIC, the tunnels are not read.
const RECEIVED_MAX: usize = 256;
const SEGMENTS_MAX: usize = 10;

/// A socket for quinn that sends the datagrams for each remote address through its own tunnel.
#[derive(Debug)]
pub(crate) struct TunnelSocket {
    local: SocketAddr,
    backlogs: Mutex<HashMap<SocketAddr, Arc<Backlog>>>,
    received: mpsc::Sender<(SocketAddr, Bytes)>,
    unread: Mutex<mpsc::Receiver<(SocketAddr, Bytes)>>,
}

/// The datagrams that wait to be written to one tunnel.
#[derive(Debug, Default)]
struct Backlog {
    bytes: Mutex<BytesMut>,
    added: Notify,
}

/// The place of one tunnel in a socket. Datagrams for its address wait here until it runs.
pub(crate) struct Route {
    socket: Arc<TunnelSocket>,
    remote: SocketAddr,
    backlog: Arc<Backlog>,
}

impl TunnelSocket {
    pub(crate) fn new(local: SocketAddr) -> Arc<TunnelSocket> {
        let (received, unread) = mpsc::channel(RECEIVED_MAX);
        Arc::new(TunnelSocket { local, backlogs: Mutex::default(), received, unread: Mutex::new(unread) })
    }

    pub(crate) fn add_route(self: &Arc<Self>, remote: SocketAddr) -> io::Result<Route> {
        match self.backlogs.lock().entry(remote) {
            Entry::Occupied(_) => Err(ErrorKind::AddrInUse.into()),
            Entry::Vacant(free) => {
                Ok(Route { socket: self.clone(), remote, backlog: free.insert(Arc::default()).clone() })
            }
        }
    }
}

impl Route {
    /// Moves datagrams in both directions until the stream ends.
    pub(crate) async fn run(&self, reader: impl AsyncRead + Unpin, writer: impl AsyncWrite + Unpin) -> io::Result<()> {
        tokio::select! {
            ended = self.receive(BufReader::new(reader)) => ended,
            ended = self.send(writer) => ended,
        }
    }

    /// Sends nothing more after the backlog, and asks the other side to close the stream. Shutting down
    /// one direction would not do, because not every proxy passes that on.
    pub(crate) fn end(&self) {
        if let Some(backlog) = self.socket.backlogs.lock().remove(&self.remote) {
            put_datagram(&mut backlog.bytes.lock(), &[]);
            backlog.added.notify_one();
        }
    }

    async fn receive(&self, mut reader: impl AsyncRead + Unpin) -> io::Result<()> {
        while self.socket.received.send((self.remote, read_datagram(&mut reader).await?)).await.is_ok() {}
        Ok(())
    }

    async fn send(&self, mut writer: impl AsyncWrite + Unpin) -> io::Result<()> {
        loop {
            self.backlog.added.notified().await;
            let bytes = std::mem::take(&mut *self.backlog.bytes.lock());
            writer.write_all(&bytes).await?;
        }
    }
}

impl Drop for Route {
    fn drop(&mut self) {
        self.socket.backlogs.lock().remove(&self.remote);
    }
}

/// Reads the next datagram. An empty one is reported as the end of the stream.
pub(crate) async fn read_datagram(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
    let length = reader.read_u16().await?;
    if length == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    if length > DATAGRAM_BYTES_MAX {
        return Err(io::Error::new(ErrorKind::InvalidData, format!("the tunnel has a datagram of {length} bytes")));
    }
    let mut datagram = vec![0; length.into()];
    reader.read_exact(&mut datagram).await?;
    Ok(datagram.into())
}

pub(crate) fn put_datagram(out: &mut BytesMut, datagram: &[u8]) {
    out.put_u16(u16::try_from(datagram.len()).expect("the length of a UDP datagram has 16 bits"));
    out.put_slice(datagram);
}

impl AsyncUdpSocket for TunnelSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let Some(backlog) = self.backlogs.lock().get(&transmit.destination).cloned() else { return Ok(()) };
        let mut bytes = backlog.bytes.lock();
        if bytes.len() < BACKLOG_BYTES_MAX {
            for datagram in transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX)) {
                put_datagram(&mut bytes, datagram);
            }
            backlog.added.notify_one();
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let (addr, datagram) = ready!(self.unread.lock().poll_recv(context)).expect("the socket has a sender");
        let len = datagram.len().min(buffers[0].len());
        buffers[0][..len].copy_from_slice(&datagram[..len]);
        meta[0] = RecvMeta { addr, len, stride: len, ..RecvMeta::default() };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }

    fn max_transmit_segments(&self) -> usize {
        SEGMENTS_MAX
    }

    /// This lets QUIC discover that a tunnel carries large datagrams.
    fn may_fragment(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
