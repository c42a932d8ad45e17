//! A small HTTPS client, which checks the server's certificate as `curl` does.

#![allow(dead_code, unreachable_pub, reason = "each test uses a part; one that cannot go on fails")]

use crate::common::{Cluster, TestNode};
use axum::body::{Body, Bytes, to_bytes};
use hyper::client::conn::{http1, http2};
use hyper::{HeaderMap, Request, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

/// A complete response.
#[derive(Debug)]
pub struct HttpAnswer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl HttpAnswer {
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).unwrap_or_else(|| panic!("no {name} in {self:?}")).to_str().unwrap()
    }
}

/// Sends one request with the admin's certificate.
pub async fn request(cluster: &Cluster, node: &TestNode, request: Request<Body>) -> HttpAnswer {
    request_with(cluster, node, Some(&cluster.out().join("admin")), request).await
}

/// Sends one request without a certificate.
pub async fn request_as_nobody(cluster: &Cluster, node: &TestNode, request: Request<Body>) -> HttpAnswer {
    request_with(cluster, node, None, request).await
}

/// Sends one request with the certificate in this directory, if one is given.
pub async fn request_with(
    cluster: &Cluster,
    node: &TestNode,
    client: Option<&Path>,
    request: Request<Body>,
) -> HttpAnswer {
    let (head, body) = open_with(cluster, node, client, request).await.into_parts();
    HttpAnswer { status: head.status, headers: head.headers, body: to_bytes(body, usize::MAX).await.unwrap() }
}

/// Sends one request with the admin's certificate, and returns the response without reading its
/// body.
pub async fn stream(cluster: &Cluster, node: &TestNode, request: Request<Body>) -> Body {
    open_with(cluster, node, Some(&cluster.out().join("admin")), request).await.into_body()
}

/// Opens a connection for concurrent requests, with the admin's certificate. Use [`url`] to build
/// the URLs of the requests.
pub async fn http2(cluster: &Cluster, node: &TestNode) -> http2::SendRequest<Body> {
    http2_with(cluster, node, Some(&cluster.out().join("admin"))).await
}

/// Like [`http2`], with the certificate in this directory, if one is given.
pub async fn http2_with(cluster: &Cluster, node: &TestNode, client: Option<&Path>) -> http2::SendRequest<Body> {
    try_http2(cluster, node, client).await.expect("the node has closed the connection")
}

/// Like [`http2_with`], for a connection that the node may close after the TLS handshake.
pub async fn try_http2(cluster: &Cluster, node: &TestNode, client: Option<&Path>) -> Option<http2::SendRequest<Body>> {
    let io = connect(node, http2_tls(&cluster.out(), client)).await;
    let (sender, connection) = http2::handshake(TokioExecutor::new(), io).await.ok()?;
    // The connection closes when its sender and the last response are dropped.
    tokio::spawn(connection);
    Some(sender)
}

/// Opens a connection for gRPC, with the admin's certificate or without one.
pub async fn grpc(cluster: &Cluster, node: &TestNode, with_certificate: bool) -> Channel {
    let admin = cluster.out().join("admin");
    let tls = http2_tls(&cluster.out(), with_certificate.then_some(&*admin));
    let address = node.config.node.listen_api.unwrap();
    // Only the connector looks at the address.
    let endpoint = Endpoint::from_static("http://raftkv");
    let channel = endpoint.connect_with_connector(service_fn(move |_: Uri| {
        let tls = tls.clone();
        async move {
            let stream = TcpStream::connect(address).await?;
            // Otherwise Nagle's algorithm delays small requests by 40 ms.
            stream.set_nodelay(true)?;
            std::io::Result::Ok(TokioIo::new(tls.connect(ServerName::from(address.ip()), stream).await?))
        }
    }));
    channel.await.unwrap()
}

fn http2_tls(out: &Path, client: Option<&Path>) -> TlsConnector {
    let mut tls = (**tls(out, client).config()).clone();
    tls.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(tls).into()
}

pub fn url(node: &TestNode, path: &str) -> String {
    format!("https://{}{path}", node.config.node.listen_api.unwrap())
}

/// Like [`request_with`], and returns the response without reading its body.
async fn open_with(
    cluster: &Cluster,
    node: &TestNode,
    client: Option<&Path>,
    mut request: Request<Body>,
) -> hyper::Response<Body> {
    let tls = tls(&cluster.out(), client);
    let (mut sender, connection) = http1::handshake(connect(node, tls).await).await.unwrap();
    // The connection closes when the response is dropped.
    tokio::spawn(connection);
    let host = node.config.node.listen_api.unwrap().to_string();
    request.headers_mut().insert("host", host.parse().unwrap());
    sender.send_request(request).await.unwrap().map(Body::new)
}

async fn connect(node: &TestNode, tls: TlsConnector) -> TokioIo<TlsStream<TcpStream>> {
    let address = node.config.node.listen_api.unwrap();
    let stream = TcpStream::connect(address).await.unwrap();
    // Otherwise the request waits 40 ms for the acknowledgement of the handshake.
    stream.set_nodelay(true).unwrap();
    TokioIo::new(tls.connect(ServerName::from(address.ip()), stream).await.unwrap())
}

fn tls(out: &Path, client: Option<&Path>) -> TlsConnector {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(out.join("admin/ca.crt")).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots);
    let config = if let Some(client) = client {
        let certificate = CertificateDer::from_pem_file(client.join("client.crt")).unwrap();
        let key = PrivateKeyDer::from_pem_file(client.join("client.key")).unwrap();
        config.with_client_auth_cert(vec![certificate], key).unwrap()
    } else {
        config.with_no_client_auth()
    };
    Arc::new(config).into()
}
