//! A gRPC connection to one member of etcd.

use super::tls::TlsFiles;
use crate::target::Target;
use anyhow::Context;
use bytes::Bytes;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use etcd_api::etcdserverpb::{PutRequest, RangeRequest, StatusRequest, StatusResponse};
use std::time::Duration;
use tonic::transport::{Channel, Endpoint, Uri};

/// The timeout for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// An HTTP/2 connection, with or without TLS. Many clients share it, and each request has its own
/// stream.
#[derive(Clone)]
pub(crate) struct EtcdConnection {
    channel: Channel,
}

impl EtcdConnection {
    /// Connects to `127.0.0.1:port`.
    pub(crate) async fn open(port: u16, tls: Option<&TlsFiles>) -> anyhow::Result<EtcdConnection> {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let origin = format!("{scheme}://127.0.0.1:{port}");
        // Tonic refuses https:// as the address, because it does not know that the connector
        // speaks TLS. The requests name it all the same.
        let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}"))?
            .origin(Uri::try_from(&origin)?)
            .connect_timeout(CONNECT_TIMEOUT);
        let channel = match tls {
            None => endpoint.connect().await.map_err(anyhow::Error::new),
            Some(files) => files.connect(&endpoint, port).await,
        };
        Ok(EtcdConnection { channel: channel.with_context(|| format!("cannot connect to {origin}"))? })
    }

    /// The HTTP/2 connection.
    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub(super) async fn status(&self) -> anyhow::Result<StatusResponse> {
        Ok(MaintenanceClient::new(self.channel()).status(StatusRequest::default()).await?.into_inner())
    }
}

impl Target for EtcdConnection {
    async fn put(&self, key: Bytes, value: Bytes) -> anyhow::Result<()> {
        let request = PutRequest { key, value, ..PutRequest::default() };
        let answer = KvClient::new(self.channel()).put(request).await?.into_inner();
        answer.header.context("a put was answered without a header")?;
        Ok(())
    }

    async fn get(&self, key: Bytes) -> anyhow::Result<Option<Bytes>> {
        let request = RangeRequest { key, ..RangeRequest::default() };
        let answer = KvClient::new(self.channel()).range(request).await?.into_inner();
        Ok(answer.kvs.into_iter().next().map(|pair| pair.value))
    }
}
