//! Dials a node: from `host:port` to a connection whose other side has proved its identity.
//!
//! A name may have several addresses, and a node may not listen on all of them: `localhost` is
//! often both `::1` and `127.0.0.1`. With UDP, an address where nobody listens usually just stays
//! silent. So the addresses are dialled in parallel, each a moment after the previous one (RFC
//! 8305), and the first connection that completes its Hello is used.

use crate::quic::SERVER_NAME;
use crate::quic::error::ConnectError;
use crate::quic::frame::{Frame, FrameError, FrameReader};
use crate::quic::lookup::look_up;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quinn::{Connection, ReadError, WriteError};
use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The maximum size of a Hello and of its reply. Both are small.
pub(crate) const HELLO_BYTES_MAX: usize = 4096;

/// The time between the starts of two dials. RFC 8305 §5 recommends at least 100 ms.
const NEXT_DIAL_AFTER: Duration = Duration::from_millis(100);

/// The upper bound on a time limit, so that adding it to any instant cannot overflow.
const TIME_LIMIT_MAX: Duration = Duration::from_secs(24 * 3600);

/// The time limit for all dials to one name together.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimeLimit {
    total: Duration,
    end: Instant,
}

impl TimeLimit {
    /// Starts the time limit.
    pub(crate) fn new(total: Duration) -> TimeLimit {
        TimeLimit { total, end: Instant::now() + total.min(TIME_LIMIT_MAX) }
    }

    /// Looks up a name within the time limit. The lookup continues after the limit, for the next dial.
    pub(crate) async fn look_up(self, address: &str) -> Result<Vec<SocketAddr>, ConnectError> {
        let detail = "the lookup has not finished yet".to_owned();
        let slow = |_| Err(ConnectError::Resolve { address: address.to_owned(), detail });
        timeout_at(self.end, look_up(address)).await.unwrap_or_else(slow)
    }

    fn exceeded(self, address: &str) -> ConnectError {
        ConnectError::TimedOut { address: address.to_owned(), after: self.total }
    }
}

/// Dials the addresses of one name in parallel. `attempt` connects to one address, handshake and
/// Hello included. The first success wins, and the other attempts are dropped.
///
/// # Errors
/// When every attempt has failed or the time limit has expired. Returns the most informative error.
pub(crate) async fn race_addresses<T, Attempt>(
    address: &str,
    remotes: &[SocketAddr],
    limit: TimeLimit,
    attempt: impl Fn(SocketAddr) -> Attempt,
) -> Result<T, ConnectError>
where
    Attempt: Future<Output = Result<T, ConnectError>>,
{
    let mut waiting = alternate_families(remotes).into_iter();
    let mut dials = FuturesUnordered::new();
    let mut failure = None;
    loop {
        // A failed attempt starts the next one at once, without the delay.
        dials.extend(waiting.next().map(&attempt));
        let next_dial = (waiting.len() > 0).then(|| Instant::now() + NEXT_DIAL_AFTER);
        let wake = next_dial.map_or(limit.end, |next| next.min(limit.end));
        match timeout_at(wake, dials.next()).await {
            Ok(Some(Ok(connected))) => return Ok(connected),
            Ok(Some(Err(error))) => failure = Some(more_informative(failure, error)),
            Ok(None) => return Err(failure.expect("a name has at least one address")),
            Err(_) if wake == limit.end => return Err(more_informative(failure, limit.exceeded(address))),
            Err(_) => {}
        }
    }
}

/// Alternates between address families, beginning with the first address (RFC 8305 §4). An
/// unreachable family then costs one delay, however many addresses it has.
fn alternate_families(remotes: &[SocketAddr]) -> Vec<SocketAddr> {
    let is_first_family = |remote: &SocketAddr| remote.is_ipv4() == remotes[0].is_ipv4();
    let (first, second): (Vec<SocketAddr>, Vec<SocketAddr>) =
        remotes.iter().partition(|remote| is_first_family(remote));
    let rounds = first.len().max(second.len());
    (0..rounds).flat_map(|index| first.get(index).into_iter().chain(second.get(index))).copied().collect()
}

/// Returns the more informative of two failures for one name.
fn more_informative(known: Option<ConnectError>, new: ConnectError) -> ConnectError {
    match known {
        Some(known) if rank(&known) > rank(&new) => known,
        Some(_) | None => new,
    }
}

/// Returns whether the other side has responded, so that another path would give the same error.
pub(crate) fn is_from_node(error: &ConnectError) -> bool {
    rank(error) >= 2
}

/// Ranks errors: a refusal is more informative than a timeout, and a timeout is more informative
/// than an address family that this machine does not support.
fn rank(error: &ConnectError) -> u8 {
    match error {
        ConnectError::Socket { .. } => 0,
        ConnectError::Resolve { .. } | ConnectError::Unreachable { .. } | ConnectError::TimedOut { .. } => 1,
        ConnectError::Tls { .. }
        | ConnectError::WrongPeer { .. }
        | ConnectError::PeerIdentity { .. }
        | ConnectError::Refused { .. }
        | ConnectError::Protocol { .. } => 2 + u8::from(error.is_permission()),
    }
}

/// Runs the TLS handshake, with this side's checks of the certificate.
pub(crate) async fn handshake(
    endpoint: &quinn::Endpoint,
    config: quinn::ClientConfig,
    address: &str,
    remote: SocketAddr,
) -> Result<Connection, ConnectError> {
    let connecting = endpoint
        .connect_with(config, remote, SERVER_NAME)
        .map_err(|cause| ConnectError::Unreachable { address: address.to_owned(), reason: cause.to_string() })?;
    connecting.await.map_err(|cause| ConnectError::from_connection(address, &cause))
}

/// Reads the reply to a Hello. Every refusal by the other side arrives here, whether it comes from
/// TLS or from the other side's own checks.
pub(crate) async fn hello_reply(
    address: &str,
    reader: &mut FrameReader,
    kind_wanted: u8,
) -> Result<Frame, ConnectError> {
    let protocol = |reason: String| ConnectError::Protocol { address: address.to_owned(), reason };
    match reader.next(HELLO_BYTES_MAX).await {
        Ok(Some(frame)) if frame.kind == kind_wanted => Ok(frame),
        Ok(Some(frame)) => Err(protocol(format!("unexpected frame kind {} in response to Hello", frame.kind))),
        Ok(None) => Err(protocol("no response to Hello".to_owned())),
        Err(FrameError::Stream(ReadError::ConnectionLost(cause))) => {
            Err(ConnectError::from_connection(address, &cause))
        }
        Err(other) => Err(protocol(other.to_string())),
    }
}

/// Converts a failed write during the Hello.
pub(crate) fn hello_write_error(address: &str, error: &WriteError) -> ConnectError {
    match error {
        WriteError::ConnectionLost(cause) => ConnectError::from_connection(address, cause),
        WriteError::Stopped(_) | WriteError::ClosedStream | WriteError::ZeroRttRejected => {
            ConnectError::Protocol { address: address.to_owned(), reason: error.to_string() }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quic;
    use crate::quic::tls::{Credentials, Protocol};
    use pki::{Authority, LEAF_VALIDITY, Validity};
    use raft::NodeId;
    use std::net::UdpSocket;

    /// A timeout that no test here reaches, even on a busy machine.
    const TEST_TIMEOUT: Duration = Duration::from_secs(15);

    fn loopback() -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], 0))
    }

    fn refused() -> ConnectError {
        let code = crate::quic::error::RefusalCode::WrongCluster;
        ConnectError::Refused { address: "n1:1".to_owned(), code, reason: "another cluster".to_owned() }
    }

    fn addresses(list: &[&str]) -> Vec<SocketAddr> {
        list.iter().map(|address| address.parse().unwrap()).collect()
    }

    #[tokio::test]
    async fn silent_addresses_do_not_delay_the_one_that_answers() {
        let authority = Authority::create(&"test".parse().unwrap(), pki::Algorithm::default()).unwrap();
        let issued = authority.issue_node(NodeId(1), Validity::lasting(LEAF_VALIDITY)).unwrap();
        let credentials =
            Credentials::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem).unwrap();
        let silent = [(); 2].map(|()| UdpSocket::bind(loopback()).unwrap());
        let node = quic::listen(loopback(), Protocol::Peer, &credentials).unwrap();
        let answers = node.quic.local_addr().unwrap();
        let accepting = node.clone();
        tokio::spawn(async move { accepting.quic.accept().await.unwrap().await.unwrap().closed().await });

        let remotes = [silent[0].local_addr().unwrap(), silent[1].local_addr().unwrap(), answers];
        let (dialler, config) = (quic::dialler(answers).unwrap(), quic::dial_config(Protocol::Peer, &credentials));
        let attempt = |remote| handshake(&dialler.quic, config.clone(), "n1:1", remote);
        let started = Instant::now();
        let connection = race_addresses("n1:1", &remotes, TimeLimit::new(TEST_TIMEOUT), attempt).await.unwrap();
        assert_eq!(connection.remote_address(), answers);
        assert!(started.elapsed() < quic::IDLE_TIMEOUT, "one dial waited for the end of another");
    }

    #[tokio::test]
    async fn a_refusal_is_reported_even_if_other_addresses_are_silent_or_unusable() {
        let remotes = addresses(&["[::1]:1", "[::1]:2", "[::1]:3"]);
        let attempt = |remote: SocketAddr| async move {
            match remote.port() {
                1 => Err::<(), _>(refused()),
                2 => Err(ConnectError::Socket { address: "n1:1".to_owned(), detail: "no IPv6".to_owned() }),
                _ => std::future::pending().await,
            }
        };
        let limit = TimeLimit::new(2 * NEXT_DIAL_AFTER);
        let error = race_addresses("n1:1", &remotes, limit, attempt).await.unwrap_err();
        assert!(error.is_permission(), "{error}");

        let error = race_addresses("n1:1", &remotes[1..], TimeLimit::new(NEXT_DIAL_AFTER), attempt).await.unwrap_err();
        assert!(matches!(error, ConnectError::TimedOut { after: NEXT_DIAL_AFTER, .. }), "{error}");
    }

    #[test]
    fn address_families_alternate() {
        let found = addresses(&["[::1]:1", "[::1]:2", "[::1]:3", "127.0.0.1:4"]);
        assert_eq!(alternate_families(&found), addresses(&["[::1]:1", "127.0.0.1:4", "[::1]:2", "[::1]:3"]));
    }
}
