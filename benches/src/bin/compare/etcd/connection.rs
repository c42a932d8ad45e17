//! A gRPC connection to one member.
//!
//! Measured calls use HTTP/2 directly instead of tonic's client. That client needs about as much
//! CPU time to make a call as a store needs to serve it, and the load generator shares the CPUs
//! with the store.

use super::tls::TlsFiles;
use crate::target::Target;
use anyhow::Context;
use bytes::{Bytes, BytesMut};
use etcd_api::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse, StatusRequest, StatusResponse};
use h2::client::SendRequest;
use hyper::header::{CONTENT_TYPE, HeaderValue, TE};
use hyper::http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use prost::Message;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Uri};

/// The timeout for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The flow-control window, which is large enough that it never delays a response.
const WINDOW_BYTES: u32 = 16 << 20;
/// The size of a gRPC message's prefix: the compression flag (1 byte) and the length (4 bytes).
const PREFIX_BYTES: usize = 5;

/// An HTTP/2 connection, with or without TLS. Many clients share it, and each request has its own
/// stream.
#[derive(Clone)]
pub(crate) struct EtcdConnection {
    origin: Uri,
    requests: SendRequest<Bytes>,
    channel: Channel,
}

impl EtcdConnection {
    pub(crate) async fn open(address: SocketAddr, tls: Option<&TlsFiles>) -> anyhow::Result<EtcdConnection> {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let origin = Uri::try_from(format!("{scheme}://{address}"))?;
        let tls = tls.cloned();
        let socket = timeout(CONNECT_TIMEOUT, dial(address, tls.clone())).await?;
        let socket = socket.with_context(|| format!("cannot connect to {origin}"))?;
        let mut settings = h2::client::Builder::new();
        settings.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (requests, connection) = settings.handshake(socket).await?;
        tokio::spawn(yielding(connection));
        let connector = tower::service_fn(move |_: Uri| {
            let socket = dial(address, tls.clone());
            async { socket.await.map(TokioIo::new) }
        });
        // tonic refuses https:// here, because it does not know that the connector speaks TLS.
        let endpoint = Endpoint::from_static("http://127.0.0.1").origin(origin.clone());
        Ok(EtcdConnection { origin, requests, channel: endpoint.connect_with_connector_lazy(connector) })
    }

    /// Returns a second connection, for tonic's clients. The first call opens it.
    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub(crate) async fn status(&self) -> anyhow::Result<StatusResponse> {
        self.call("/etcdserverpb.Maintenance/Status", &StatusRequest {}).await
    }

    pub(crate) async fn call<A: Message + Default>(
        &self,
        method: &'static str,
        request: &impl Message,
    ) -> anyhow::Result<A> {
        let mut uri = self.origin.clone().into_parts();
        uri.path_and_query = Some(PathAndQuery::from_static(method));
        let head = hyper::Request::post(uri)
            .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(TE, HeaderValue::from_static("trailers"));
        let length = request.encoded_len();
        let mut message = Vec::with_capacity(PREFIX_BYTES + length);
        message.push(0);
        message.extend(u32::try_from(length)?.to_be_bytes());
        request.encode(&mut message)?;
        let (answer, mut stream) = self.requests.clone().ready().await?.send_request(head.body(())?, false)?;
        stream.send_data(message.into(), true)?;

        let (head, mut body) = answer.await?.into_parts();
        let mut answer = BytesMut::new();
        while let Some(part) = body.data().await.transpose()? {
            body.flow_control().release_capacity(part.len())?;
            answer.extend_from_slice(&part);
        }
        // An error may come without trailers, in the header.
        let status = body.trailers().await?.unwrap_or(head.headers);
        let is_ok = status.get(Status::GRPC_STATUS).is_some_and(|code| code == "0");
        anyhow::ensure!(
            is_ok && answer.len() >= PREFIX_BYTES,
            "{method} failed: {:?}",
            Status::from_header_map(&status)
        );
        Ok(A::decode(answer.freeze().slice(PREFIX_BYTES..))?)
    }
}

impl Target for EtcdConnection {
    async fn put(&self, key: Bytes, value: Bytes) -> anyhow::Result<()> {
        let request = PutRequest { key, value, ..PutRequest::default() };
        let answer: PutResponse = self.call("/etcdserverpb.KV/Put", &request).await?;
        answer.header.context("the response to a put has no header")?;
        Ok(())
    }

    async fn get(&self, key: Bytes) -> anyhow::Result<Option<Bytes>> {
        let request = RangeRequest { key, ..RangeRequest::default() };
        let answer: RangeResponse = self.call("/etcdserverpb.KV/Range", &request).await?;
        Ok(answer.kvs.into_iter().next().map(|pair| pair.value))
    }
}

/// Lets other tasks run before each poll of a connection, so that the connection sends their
/// requests together. gRPC for Go does the same.
async fn yielding<F: Future>(connection: F) -> F::Output {
    let (mut connection, mut has_yielded) = (pin!(connection), false);
    poll_fn(|context| {
        has_yielded = !has_yielded;
        if has_yielded {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        connection.as_mut().poll(context)
    })
    .await
}

/// A connection with or without TLS.
trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

async fn dial(address: SocketAddr, tls: Option<TlsFiles>) -> anyhow::Result<Box<dyn Socket>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(match tls {
        None => Box::new(stream),
        Some(files) => Box::new(files.secure(stream).await?),
    })
}
