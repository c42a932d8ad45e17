//! The UDP socket of a QUIC endpoint, which also detects when the process at the other end has
//! died.
//!
//! A dead process sends nothing, but its machine responds to the next datagram with ICMP "port
//! unreachable". Linux reports that error if `IP_RECVERR` is set (ip(7)), and quinn's own socket
//! does not set this option. A second socket for probes would not work: machines send only a few
//! such errors per second, and QUIC's retransmissions would use them all up.

use crate::quic;
use crate::quic::tls::Protocol;
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, Connection, UdpPoller};
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::broadcast;

/// Anybody can forge "port unreachable", so the error counts only if a subsequent ping gets no
/// response for this long.
const CONFIRMATION: Duration = Duration::from_millis(120);
/// How long a sender waits when the kernel's send buffer is full.
const FULL_PAUSE: Duration = Duration::from_millis(1);
/// The maximum number of closed-port reports that are queued for the connections to check.
const CLOSED_PORT_REPORTS_MAX: usize = 64;

/// A UDP socket for quinn that also reports the remote ports that are closed.
#[derive(Debug)]
pub(crate) struct QuicSocket {
    io: UdpSocket,
    state: UdpSocketState,
    closed_ports: broadcast::Sender<SocketAddr>,
    /// Whether a send has found the kernel's buffer full.
    is_full: AtomicBool,
    has_received: AtomicBool,
}

impl QuicSocket {
    pub(crate) fn new(socket: std::net::UdpSocket) -> io::Result<Arc<QuicSocket>> {
        let state = UdpSocketState::new((&socket).into())?;
        errors::enable(&socket);
        Ok(Arc::new(QuicSocket {
            io: UdpSocket::from_std(socket)?,
            state,
            is_full: AtomicBool::new(false),
            has_received: AtomicBool::new(false),
            closed_ports: broadcast::Sender::new(CLOSED_PORT_REPORTS_MAX),
        }))
    }

    /// Waits until the port at the other end of a connection is closed. Returns a description of
    /// the cause.
    pub(crate) async fn port_closed(&self, connection: &Connection, protocol: Protocol) -> String {
        let mut closed_ports = self.closed_ports.subscribe();
        loop {
            self.next_report(&mut closed_ports, connection.remote_address()).await;
            let received = connection.stats().udp_rx.datagrams;
            quic::ping(connection, protocol);
            tokio::time::sleep(CONFIRMATION + 2 * connection.rtt()).await;
            if connection.stats().udp_rx.datagrams == received {
                return "nothing is listening on its port any more".to_owned();
            }
        }
    }

    /// Waits for an unconfirmed report that a port is closed.
    pub(crate) async fn reported_closed(&self, remote: SocketAddr) {
        self.next_report(&mut self.closed_ports.subscribe(), remote).await;
    }

    async fn next_report(&self, closed_ports: &mut broadcast::Receiver<SocketAddr>, remote: SocketAddr) {
        loop {
            tokio::select! {
                Ok(()) = self.io.async_io(Interest::ERROR, || self.take_error()) => {}
                closed = closed_ports.recv() => if closed == Ok(remote) { return },
            }
        }
    }

    /// Returns whether any datagram has arrived.
    pub(crate) fn has_received(&self) -> bool {
        self.has_received.load(Ordering::Relaxed)
    }

    /// Sends a datagram that QUIC ignores, and that only a closed port responds to.
    pub(crate) fn probe(&self, remote: SocketAddr) {
        let _lost = self.try_send(&Transmit {
            destination: remote,
            ecn: None,
            contents: &[0],
            segment_size: None,
            src_ip: None,
        });
    }

    /// Takes one error from the socket's error queue. Fails if the queue is empty.
    fn take_error(&self) -> io::Result<()> {
        if let Some(closed) = errors::next(&self.io)? {
            let _unheard = self.closed_ports.send(closed);
        }
        Ok(())
    }

    /// Drains the error queue, because queued errors use space in the receive buffer.
    fn take_errors(&self) {
        while self.take_error().is_ok() {}
    }
}

impl AsyncUdpSocket for QuicSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable { socket: self, waiting: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // The error may belong to an earlier datagram that was sent to another address.
        for _ in 0..2 {
            match self.state.try_send((&self.io).into(), transmit) {
                Err(error) if error.kind() != ErrorKind::WouldBlock => self.take_errors(),
                done => return done.inspect_err(|_| self.is_full.store(true, Ordering::Relaxed)),
            }
        }
        // QUIC treats the datagram as a lost packet.
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.io.poll_recv_ready(context))?;
            match self.io.try_io(Interest::READABLE, || self.state.recv((&self.io).into(), buffers, meta)) {
                Ok(count) => {
                    self.has_received.store(true, Ordering::Relaxed);
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(_) => self.take_errors(),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Waits for the socket to become writable by using a timer, because after one reported error tokio
/// considers a socket writable forever.
#[derive(Debug)]
struct Writable {
    socket: Arc<QuicSocket>,
    waiting: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl UdpPoller for Writable {
    fn poll_writable(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Writable { socket, waiting } = self.get_mut();
        if waiting.is_some() || socket.is_full.swap(false, Ordering::Relaxed) {
            ready!(waiting.get_or_insert_with(|| Box::pin(tokio::time::sleep(FULL_PAUSE))).as_mut().poll(context));
            *waiting = None;
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(target_os = "linux")]
mod errors {
    use nix::libc::{ECONNREFUSED, sock_extended_err};
    use nix::sys::socket::ControlMessageOwned::{Ipv4RecvErr, Ipv6RecvErr};
    use nix::sys::socket::{MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt};
    use std::net::SocketAddr;
    use std::os::fd::AsRawFd;

    pub(crate) fn enable(socket: &std::net::UdpSocket) {
        // A socket of one address family rejects the option for the other family. If neither option
        // works, timeouts still detect a dead process.
        let _ipv4 = setsockopt(socket, sockopt::Ipv4RecvErr, &true);
        let _ipv6 = setsockopt(socket, sockopt::Ipv6RecvErr, &true);
    }

    /// Takes the next error. Returns its datagram's destination if that port is closed.
    pub(crate) fn next(socket: &tokio::net::UdpSocket) -> std::io::Result<Option<SocketAddr>> {
        // The buffer must also hold the control messages that quinn has enabled.
        let mut control = nix::cmsg_space!(sock_extended_err, [u8; 512]);
        let message =
            recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut [], Some(&mut control), MsgFlags::MSG_ERRQUEUE)?;
        let is_closed = message.cmsgs().into_iter().flatten().any(|control| {
            matches!(control, Ipv4RecvErr(error, _) | Ipv6RecvErr(error, _) if error.ee_errno == ECONNREFUSED.unsigned_abs())
        });
        let to = message.address.filter(|_| is_closed);
        Ok(to.and_then(|to| {
            to.as_sockaddr_in().map(|&it| it.into()).or_else(|| to.as_sockaddr_in6().map(|&it| it.into()))
        }))
    }
}

#[cfg(not(target_os = "linux"))]
mod errors {
    pub(crate) fn enable(_socket: &std::net::UdpSocket) {}

    pub(crate) fn next(_socket: &tokio::net::UdpSocket) -> std::io::Result<Option<std::net::SocketAddr>> {
        Err(std::io::ErrorKind::WouldBlock.into())
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use crate::Credentials;
    use pki::{Authority, LEAF_VALIDITY, Validity};

    #[tokio::test]
    async fn a_false_report_is_checked_with_a_ping() {
        let authority = Authority::create(&"test".parse().unwrap(), pki::Algorithm::default()).unwrap();
        let issued = authority.issue_node(raft::NodeId(1), Validity::lasting(LEAF_VALIDITY)).unwrap();
        let credentials =
            Credentials::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem).unwrap();
        let node = quic::listen(([127, 0, 0, 1], 0).into(), Protocol::Peer, &credentials).unwrap();
        let address = node.quic.local_addr().unwrap();
        let (dialler, config) = (quic::dialler(address).unwrap(), quic::dial_config(Protocol::Peer, &credentials));
        let accepted = async { node.quic.accept().await.unwrap().await };
        let (ours, theirs) =
            tokio::join!(crate::quic::dial::handshake(&dialler.quic, config, "n1:1", address), accepted);
        let (ours, theirs) = (ours.unwrap(), theirs.unwrap());
        let pinged = async {
            dialler.socket.closed_ports.send(address).unwrap();
            while theirs.stats().frame_rx.max_data == 0 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            _ = async { loop { dialler.socket.port_closed(&ours, Protocol::Peer).await; } } => {}
            outcome = tokio::time::timeout(Duration::from_secs(30), pinged) => outcome.unwrap(),
        }
    }

    #[tokio::test]
    async fn a_closed_port_is_reported_and_costs_no_datagram_to_another() {
        let bind = || std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let (socket, open, closed) = (QuicSocket::new(bind()).unwrap(), bind(), bind());
        // The port now appears closed to every other sender, and no other test can bind it.
        closed.connect(open.local_addr().unwrap()).unwrap();
        let mut reports = socket.closed_ports.subscribe();
        let deadline = Duration::from_secs(30);
        socket.probe(closed.local_addr().unwrap());
        tokio::time::timeout(deadline, socket.io.ready(Interest::ERROR)).await.unwrap().unwrap();
        socket.probe(open.local_addr().unwrap());
        open.set_read_timeout(Some(deadline)).unwrap();
        assert_eq!(open.recv(&mut [0; 8]).unwrap(), 1);
        assert_eq!(reports.try_recv(), Ok(closed.local_addr().unwrap()));
        assert!(reports.is_empty());
    }
}
