//! The three requests to the Kubernetes API server that the chart needs. A client library for
//! Kubernetes would add more to the program than the whole chart.

use anyhow::{Context, bail};
use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, StatusCode, header};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use serde_json::Value;
use std::env;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(20);
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The API server, as a pod sees it. All objects are in the pod's namespace.
pub(super) struct ApiServer {
    host: String,
    port: u16,
    tls: TlsConnector,
    token: String,
    namespace: String,
}

impl ApiServer {
    pub(super) fn of_this_pod() -> anyhow::Result<ApiServer> {
        let variable =
            |name| env::var(name).with_context(|| format!("{name} is not set; this command runs only in a pod"));
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?.parse()?);
        let read = |name| {
            let path = Path::new(SERVICE_ACCOUNT).join(name);
            pki::small_file::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
        };
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(read("ca.crt")?.as_bytes()).flatten());
        let tls = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
        let tls = tls.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth();
        Ok(ApiServer { host, port, tls: Arc::new(tls).into(), token: read("token")?, namespace: read("namespace")? })
    }

    /// Returns an object, or `None` if it does not exist. `resource` is a plural such as `secrets`.
    pub(super) async fn get(&self, resource: &str, name: &str) -> anyhow::Result<Option<Value>> {
        self.request(Method::GET, &format!("{resource}/{name}"), Body::empty(), StatusCode::NOT_FOUND).await
    }

    /// Creates an object. Returns `false` if an object with its name exists.
    pub(super) async fn create(&self, resource: &str, object: &Value) -> anyhow::Result<bool> {
        Ok(self.request(Method::POST, resource, object.to_string().into(), StatusCode::CONFLICT).await?.is_some())
    }

    /// Applies a JSON merge patch, which replaces lists as a whole. Does nothing if the object does not exist.
    pub(super) async fn patch(&self, resource: &str, name: &str, patch: &Value) -> anyhow::Result<()> {
        let path = format!("{resource}/{name}");
        self.request(Method::PATCH, &path, patch.to_string().into(), StatusCode::NOT_FOUND).await.map(drop)
    }

    /// Returns `None` for a response with the status `tolerated`.
    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Body,
        tolerated: StatusCode,
    ) -> anyhow::Result<Option<Value>> {
        let group = if path.starts_with("statefulsets") { "apis/apps" } else { "api" };
        let content_type = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let request = Request::builder()
            .method(method)
            .uri(format!("/{group}/v1/namespaces/{}/{path}", self.namespace.trim()))
            .header(header::HOST, "kubernetes")
            .header(header::AUTHORIZATION, format!("Bearer {}", self.token.trim()))
            .header(header::CONTENT_TYPE, content_type)
            .body(body)?;
        let exchange =
            tokio::time::timeout(TIMEOUT, self.exchange(request)).await.map_err(anyhow::Error::from).flatten();
        let (status, object) = exchange.with_context(|| format!("cannot reach the API server at {}", self.host))?;
        if !status.is_success() && status != tolerated {
            bail!(
                "the API server refuses the request for {path}: {}",
                object["message"].as_str().unwrap_or(status.as_str())
            );
        }
        Ok(status.is_success().then_some(object))
    }

    async fn exchange(&self, request: Request<Body>) -> anyhow::Result<(StatusCode, Value)> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        let stream = self.tls.connect(ServerName::try_from(self.host.clone())?, stream).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = to_bytes(Body::new(body), RESPONSE_BYTES_MAX).await?;
        Ok((head.status, serde_json::from_slice(&body).unwrap_or_default()))
    }
}
