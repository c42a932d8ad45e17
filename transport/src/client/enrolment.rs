//! Enrolment: a program without a certificate exchanges a token for a certificate
//! (`docs/decisions/0014-certificates.md`).
//!
//! ```text
//! newcomer                                   node, on its client port
//!    ── Hello ─────────────────────────────▶
//!    ◀─ the certificates of the CAs ────────
//!    checks a CA against the token, and the node's certificate against that CA
//!    ── token and public keys ─────────────▶
//!    ◀─ certificates ───────────────────────
//! ```
//!
//! Anybody can open such a connection. So only a few of these connections are allowed at a time,
//! and the request must be small and must arrive within the time limit of a handshake.

use crate::client::admin::{self, AdminError};
use crate::client::codec::kind;
use crate::client::listener::ClientService;
use crate::quic;
use crate::quic::dial::{self, HELLO_BYTES_MAX, TimeLimit};
use crate::quic::error::{ConnectError, RefusalCode};
use crate::quic::frame::{FrameReader, put_frame};
use crate::quic::path::{Path, PathOrder, udp_or_tcp};
use crate::quic::tls;
use crate::quic::tls::ENROLMENT_ALPN;
use crate::quic::verifier::verify_server;
use bytes::BytesMut;
use pki::Certificate;
use pki::Role;
use prost::Message;
use protocol::proto::admin as wire;
use quinn::{Connection, SendStream};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, RootCertStore};
use std::time::Duration;
use tokio::time::timeout;

/// The maximum number of concurrent enrolments on one node. Further clients have to retry.
pub(crate) const ENROLMENTS_MAX: usize = 16;
/// The maximum size of a request. It fits two ML-DSA keys.
const REQUEST_BYTES_MAX: usize = 8 << 10;
/// The timeout for a reply, which takes a few writes to the log.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the node waits for an enrolling client to read its reply.
const LINGER: Duration = Duration::from_secs(2);

/// Why an enrolment at one node failed.
#[derive(Debug, thiserror::Error)]
pub enum EnrolError {
    /// The node cannot be reached. The token was not sent.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The node does not belong to the token's cluster. The token was not sent.
    #[error(
        "its CA does not match the token: the token belongs to another cluster, or the CA was rotated after the token was created"
    )]
    OtherCluster,
    /// The node's certificate is not valid at this time. The token was not sent.
    #[error("its certificate has expired or is not valid yet: check this machine's clock")]
    Clock,
    /// The request failed.
    #[error(transparent)]
    Request(#[from] AdminError),
}

/// Sends `request` to the node at `address`, if the key of its CA has one of these hashes.
///
/// # Errors
/// See [`EnrolError`].
pub async fn enrol(
    address: &str,
    authority_hashes: &[Vec<u8>],
    request: &wire::EnrolRequest,
) -> Result<wire::EnrolReply, EnrolError> {
    let (_path, connection) = connect(address).await?;
    let exchange = async {
        let (mut send, receive) = connection.open_bi().await.map_err(admin::broken)?;
        write(&mut send, kind::HELLO, &wire::Empty {}).await?;
        let mut reader = FrameReader::new(receive);
        let authorities: wire::Authorities =
            read(&mut reader, kind::HELLO_REPLY, protocol::maintenance::REQUEST_BYTES_MAX).await?;
        check_node(&connection, &authorities.pem, authority_hashes)?;
        let reply = admin::exchange(send, reader, request).await?;
        Ok(wire::EnrolReply::decode(reply).map_err(admin::broken)?)
    };
    let reply = timeout(REPLY_TIMEOUT, exchange).await;
    connection.close(RefusalCode::Done.code().into(), b"done");
    reply.map_err(|_| admin::broken("the node did not respond in time"))?
}

async fn connect(address: &str) -> Result<(Path, Connection), ConnectError> {
    let limit = TimeLimit::new(quic::HANDSHAKE_TIMEOUT);
    let remotes = limit.look_up(address).await?;
    let attempt = |remote| {
        udp_or_tcp(address, remote, PathOrder::UdpFirst, move |path: Path| async move {
            let connection = path.handshake(quic::enrolment_config(), address, remote).await?;
            Ok((path, connection))
        })
    };
    dial::race_addresses(address, &remotes, limit, attempt).await
}

fn check_node(connection: &Connection, authorities: &str, hashes: &[Vec<u8>]) -> Result<(), EnrolError> {
    let named = Certificate::all(authorities).into_iter().filter(|root| hashes.contains(&root.key().sha256()));
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(named.map(|root| root.der().clone()));
    let chain = connection.peer_identity().and_then(|any| any.downcast::<Vec<CertificateDer<'static>>>().ok());
    let chain = chain.unwrap_or_default();
    let is_node = tls::identity_of(connection).is_ok_and(|identity| identity.role() == Role::Node);
    let (leaf, intermediates) = chain.split_first().filter(|_| is_node).ok_or(EnrolError::OtherCluster)?;
    match verify_server(leaf, intermediates, &roots, UnixTime::now()) {
        Ok(()) => Ok(()),
        Err(rustls::Error::InvalidCertificate(
            CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. },
        )) => Err(EnrolError::Clock),
        Err(_) => Err(EnrolError::OtherCluster),
    }
}

/// An enrolling client whose request has arrived.
pub(crate) struct EnrollingClient {
    connection: Connection,
    send: SendStream,
    request: wire::EnrolRequest,
}

impl EnrollingClient {
    /// Returns whether a connection is for an enrolment.
    pub(crate) fn is_on(connection: &Connection) -> bool {
        tls::handshake_data(connection).protocol.as_deref() == Some(ENROLMENT_ALPN)
    }

    pub(crate) async fn greet(connection: Connection, authorities: String) -> Result<EnrollingClient, AdminError> {
        let (mut send, receive) = connection.accept_bi().await.map_err(admin::broken)?;
        let mut reader = FrameReader::new(receive);
        let wire::Empty {} = read(&mut reader, kind::HELLO, HELLO_BYTES_MAX).await?;
        write(&mut send, kind::HELLO_REPLY, &wire::Authorities { pem: authorities }).await?;
        let request = read(&mut reader, kind::ADMIN, REQUEST_BYTES_MAX).await?;
        Ok(EnrollingClient { connection, send, request })
    }

    pub(crate) async fn serve(self, service: &dyn ClientService) {
        let EnrollingClient { connection, mut send, request } = self;
        let Ok(reply) =
            timeout(REPLY_TIMEOUT, service.enrol(crate::quic::plain(connection.remote_address()), request)).await
        else {
            return;
        };
        let delivery = async {
            if send.write_all_chunks(&mut admin::reply_frame(1, reply)).await.is_ok() {
                connection.closed().await;
            }
        };
        // A client that misses its reply repeats the request.
        let _delivered = timeout(LINGER, delivery).await;
    }
}

async fn write(send: &mut SendStream, kind: u8, body: &impl Message) -> Result<(), AdminError> {
    let mut out = BytesMut::new();
    put_frame(&mut out, kind, 0, body);
    send.write_chunk(out.freeze()).await.map_err(admin::broken)
}

async fn read<M: Message + Default>(reader: &mut FrameReader, kind: u8, bytes_max: usize) -> Result<M, AdminError> {
    let frame = reader.next(bytes_max).await.map_err(admin::broken)?.filter(|frame| frame.kind == kind);
    M::decode(frame.ok_or_else(|| admin::broken("this is not an enrolment request"))?.body).map_err(admin::broken)
}
