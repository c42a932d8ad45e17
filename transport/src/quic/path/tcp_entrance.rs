//! The node's side of the tunnels in which clients and peers reach it over TCP.

use crate::quic;
use crate::quic::path::tunnel::{TUNNEL_PREFACE, TunnelSocket};
use crate::quic::tls::{Credentials, Protocol};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

/// Anybody can open a tunnel, so it is closed after this time without an admitted connection.
const UNUSED_MAX: Duration = Duration::from_secs(5);

/// Accepts TCP connections that carry QUIC.
pub struct TcpEntrance {
    socket: Arc<TunnelSocket>,
    /// For each tunnel, a value of which every admitted connection has a reference.
    users: Mutex<HashMap<SocketAddr, Weak<()>>>,
}

impl TcpEntrance {
    /// Also returns the endpoint that accepts the connections in the tunnels.
    pub(crate) fn new(
        protocol: Protocol,
        credentials: &Credentials,
    ) -> io::Result<(Arc<TcpEntrance>, quinn::Endpoint)> {
        let socket = TunnelSocket::new((Ipv6Addr::UNSPECIFIED, 0).into());
        let server = quic::server_config(protocol, credentials);
        let endpoint = quic::endpoint_on(socket.clone(), credentials.endpoint_config(protocol), Some(server))?;
        Ok((Arc::new(TcpEntrance { socket, users: Mutex::default() }), endpoint))
    }

    /// Returns whether a TCP connection that begins with this byte is meant to be a tunnel.
    #[must_use]
    pub fn is_for(first_byte: u8) -> bool {
        first_byte == TUNNEL_PREFACE[0]
    }

    /// Keeps the tunnel from this address open while the returned value lives.
    pub(crate) fn hold(&self, remote: SocketAddr) -> Option<Arc<()>> {
        self.users.lock().get(&remote)?.upgrade()
    }

    /// Serves a tunnel until it ends.
    ///
    /// # Errors
    /// Fails if the stream breaks or is not a tunnel.
    pub async fn serve(self: Arc<Self>, mut stream: TcpStream, remote: SocketAddr) -> io::Result<()> {
        let (route, users) = (self.socket.add_route(remote)?, Arc::new(()));
        self.users.lock().insert(remote, Arc::downgrade(&users));
        let carrying = async {
            let mut preface = [0; TUNNEL_PREFACE.len()];
            stream.read_exact(&mut preface).await?;
            if preface != TUNNEL_PREFACE {
                return Err(io::Error::new(ErrorKind::InvalidData, "the client speaks an unknown protocol"));
            }
            let (reader, writer) = stream.split();
            route.run(reader, writer).await
        };
        let ended = tokio::select! {
            ended = carrying => ended,
            () = until_unused(&users) => Ok(()),
        };
        self.users.lock().remove(&remote);
        ended
    }
}

async fn until_unused(users: &Arc<()>) {
    let mut last_used = Instant::now();
    while last_used.elapsed() < UNUSED_MAX {
        sleep(UNUSED_MAX / 5).await;
        if Arc::strong_count(users) > 1 {
            last_used = Instant::now();
        }
    }
}
