//! TCP for clients: a fixed number of connections, each with one request at a time.

use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;
use raft::Instant;
use raftkv_boot::protocol::{CLIENT_PORT, LINE_BYTES_MAX, Lines, Request};
use smoltcp::iface::{SocketHandle, SocketSet};
use smoltcp::socket::tcp::{Socket, SocketBuffer, State};

/// Further clients get a TCP reset.
const CONNECTIONS_MAX: usize = 8;
const BUFFER_BYTES: usize = 4096;
/// A connection without a request for this long is reset, so that other clients can use its slot.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The connections. A client is identified by the index of its slot.
pub struct Clients(Vec<Connection>);

struct Connection {
    handle: SocketHandle,
    lines: Lines,
    /// Whether a request is pending. The slot is not reused until the response is ready, so no
    /// response reaches the wrong client.
    is_waiting: bool,
    active_at: Instant,
}

impl Clients {
    /// Creates the sockets.
    pub fn new(sockets: &mut SocketSet<'static>) -> Clients {
        let buffer = || SocketBuffer::new(vec![0; BUFFER_BYTES]);
        let connection = |_| {
            let mut socket = Socket::new(buffer(), buffer());
            socket.set_nagle_enabled(false);
            let handle = sockets.add(socket);
            Connection { handle, lines: Lines::default(), is_waiting: false, active_at: Instant::ORIGIN }
        };
        Clients((0..CONNECTIONS_MAX).map(connection).collect())
    }

    /// Returns the new requests. Each request needs a response.
    pub fn receive(&mut self, now: Instant, sockets: &mut SocketSet<'_>) -> Vec<(usize, Request)> {
        let ready = self.0.iter_mut().enumerate().filter(|(_, connection)| !connection.is_waiting);
        ready.filter_map(|(client, it)| Some((client, it.receive(now, sockets.get_mut(it.handle))?))).collect()
    }

    /// Queues the response to a client's request.
    pub fn answer(&mut self, sockets: &mut SocketSet<'_>, client: usize, line: &[u8]) {
        let connection = &mut self.0[client];
        connection.is_waiting = false;
        // The send buffer had space when the request was accepted, so this fails only if the client
        // has disconnected.
        let _ = sockets.get_mut::<Socket>(connection.handle).send_slice(line);
    }
}

impl Connection {
    fn receive(&mut self, now: Instant, socket: &mut Socket<'_>) -> Option<Request> {
        if !socket.is_open() {
            self.lines = Lines::default();
            socket.listen(CLIENT_PORT).expect("the socket is closed");
        }
        if socket.is_listening() {
            self.active_at = now;
        }
        while socket.can_recv() && socket.send_capacity() - socket.send_queue() >= LINE_BYTES_MAX {
            if let Some(request) = socket.recv(|bytes| self.lines.feed(bytes)).ok()? {
                (self.is_waiting, self.active_at) = (true, now);
                return Some(request);
            }
        }
        if now.since(self.active_at) >= IDLE_MAX {
            socket.abort();
        } else if socket.state() == State::CloseWait && !socket.can_recv() {
            socket.close();
        }
        None
    }
}
