//! raftkv's HTTP API, through its HTTPS port with HTTP/2.

use crate::members::Members;
use crate::target::{Dial, Target};
use anyhow::{Context, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{self, SendRequest};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::net::SocketAddr;
use tokio::net::TcpStream;

/// One connection, on which many requests run at the same time.
#[derive(Clone)]
pub(crate) struct HttpConnection {
    address: SocketAddr,
    sender: SendRequest<Full<Bytes>>,
}

impl Dial for HttpConnection {
    async fn dial(members: &Members, address: SocketAddr) -> anyhow::Result<HttpConnection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let stream = members.tls.as_ref().context("the HTTP API needs TLS")?.secure(stream).await?;
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        // The task exits when the last sender is dropped. The requests report its errors.
        tokio::spawn(connection);
        Ok(HttpConnection { address, sender })
    }
}

impl HttpConnection {
    async fn request(&self, method: Method, key: Bytes, body: Bytes) -> anyhow::Result<(StatusCode, Bytes)> {
        let key = std::str::from_utf8(&key).context("the keys of the workload are text")?;
        let uri = format!("https://{}/v1/kv/{key}", self.address);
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
