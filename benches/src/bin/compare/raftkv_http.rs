//! A three-node raftkv cluster, accessed through its HTTPS port with HTTP/2.

use crate::raftkv::Raftkv;
use crate::target::{Cluster, Target};
use anyhow::{Context, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{self, SendRequest};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Three running nodes.
pub(crate) struct RaftkvHttp(pub(crate) Raftkv);

impl Cluster for RaftkvHttp {
    type Target = HttpConnection;

    async fn connect(&self, connections: usize) -> anyhow::Result<Vec<HttpConnection>> {
        let ports = self.0.ports_from_leader().await?;
        let tls = tls(self.0.admin())?;
        let mut opened = Vec::new();
        for number in 0..connections {
            opened.push(HttpConnection::open(ports[number % ports.len()], &tls).await?);
        }
        Ok(opened)
    }

    fn process_ids(&self) -> Vec<u32> {
        self.0.process_ids()
    }

    fn check_running(&mut self) -> anyhow::Result<()> {
        self.0.check_running()
    }

    async fn stop(self) -> anyhow::Result<()> {
        self.0.stop().await
    }
}

fn tls(admin: &Path) -> anyhow::Result<TlsConnector> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(admin.join("ca.crt"))?)?;
    let certificate = CertificateDer::from_pem_file(admin.join("client.crt"))?;
    let key = PrivateKeyDer::from_pem_file(admin.join("client.key"))?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![certificate], key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config).into())
}

/// One connection, on which many requests run at the same time.
#[derive(Clone)]
pub(crate) struct HttpConnection {
    port: u16,
    sender: SendRequest<Full<Bytes>>,
}

impl HttpConnection {
    async fn open(port: u16, tls: &TlsConnector) -> anyhow::Result<HttpConnection> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        stream.set_nodelay(true)?;
        let stream = tls.connect(ServerName::from(std::net::IpAddr::from(Ipv4Addr::LOCALHOST)), stream).await?;
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        // The task exits when the last sender is dropped. The requests report its errors.
        tokio::spawn(connection);
        Ok(HttpConnection { port, sender })
    }

    async fn request(&self, method: Method, key: Bytes, body: Bytes) -> anyhow::Result<(StatusCode, Bytes)> {
        let key = std::str::from_utf8(&key).context("the keys of the workload are text")?;
        let uri = format!("https://127.0.0.1:{}/v1/kv/{key}", self.port);
        let request = Request::builder().method(method).uri(uri).body(Full::new(body))?;
        let response = self.sender.clone().send_request(request).await?;
        let status = response.status();
        Ok((status, response.into_body().collect().await?.to_bytes()))
    }
}

impl Target for HttpConnection {
    async fn put(&self, key: Bytes, value: Bytes) -> anyhow::Result<()> {
        match self.request(Method::PUT, key, value).await? {
            (StatusCode::NO_CONTENT, _) => Ok(()),
            (status, body) => bail!("{status}: {}", String::from_utf8_lossy(&body)),
        }
    }

    async fn get(&self, key: Bytes) -> anyhow::Result<Option<Bytes>> {
        match self.request(Method::GET, key, Bytes::new()).await? {
            (StatusCode::OK, value) => Ok(Some(value)),
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (status, body) => bail!("{status}: {}", String::from_utf8_lossy(&body)),
        }
    }
}
