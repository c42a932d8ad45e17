//! Opens connections to etcd, and accepts the certificates that `etcdctl` accepts.

use super::EtcdOptions;
use crate::failure::{Code, Failure};
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use serde::de::DeserializeOwned;
use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::time::ASN1Time;

/// The interval between pings on an idle connection. etcd closes a connection that pings more often
/// than every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(30);

const DOCUMENT_BYTES_MAX: usize = 8 << 20;

pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// The address of a server, and how to connect to it.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) host: String,
    pub(super) port: u16,
    /// The name that the server's certificate must have.
    pub(super) name: String,
    tls: Option<ClientConfig>,
}

impl Target {
    /// Parses an endpoint, and reads the certificates that it needs.
    pub(super) fn parse(text: &str, options: &EtcdOptions) -> Result<Target, Failure> {
        let invalid =
            || Failure::usage(format!("{text:?} is not a valid etcd endpoint")).with_next("https://HOST:2379");
        let (has_tls, address) = match text.split_once("://") {
            Some(("https", address)) => (true, address),
            Some(("http", address)) => (false, address),
            Some(_) => return Err(invalid()),
            None => (options.etcd_ca.is_some() || options.etcd_cert.is_some(), text),
        };
        let uri: Uri = format!("http://{address}").parse().map_err(|_| invalid())?;
        let host = uri.host().ok_or_else(invalid)?.trim_matches(['[', ']']).to_owned();
        let port = uri.port_u16().unwrap_or(if has_tls { 443 } else { 80 });
        Ok(Target { name: host.clone(), host, port, tls: has_tls.then(|| tls_config(options)).transpose()? })
    }

    pub(super) fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    pub(super) fn authority(&self) -> String {
        let Target { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    pub(super) fn url(&self) -> String {
        format!("{}://{}", if self.has_tls() { "https" } else { "http" }, self.authority())
    }

    pub(super) async fn fetch_json<T: DeserializeOwned>(&self, path: &str, limit: Duration) -> Option<T> {
        serde_json::from_slice(&self.fetch(path, limit).await?).ok()
    }

    /// Fetches a document over HTTP/1.1. Returns `None` after any failure.
    pub(super) async fn fetch(&self, path: &str, limit: Duration) -> Option<Bytes> {
        let request = Request::get(path).header("host", self.authority()).body(Empty::<Bytes>::new()).ok()?;
        let fetch = async {
            let socket = TokioIo::new(self.clone().dial(b"http/1.1").await.ok()?);
            let (mut sender, connection) = http1::handshake(socket).await.ok()?;
            let exchange = async move {
                let body = Limited::new(sender.send_request(request).await.ok()?.into_body(), DOCUMENT_BYTES_MAX);
                Some(body.collect().await.ok()?.to_bytes())
            };
            // The connection ends when the exchange has dropped the sender.
            tokio::join!(exchange, connection).0
        };
        tokio::time::timeout(limit, fetch).await.ok()?
    }

    /// Whether the address accepts a TCP connection within this time.
    pub(super) async fn is_listening(&self, limit: Duration) -> bool {
        matches!(tokio::time::timeout(limit, TcpStream::connect((self.host.as_str(), self.port))).await, Ok(Ok(_)))
    }

    /// Opens a connection that speaks this application protocol.
    pub(super) async fn dial(self, protocol: &[u8]) -> io::Result<Box<dyn Socket>> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        let Some(mut tls) = self.tls else { return Ok(Box::new(stream)) };
        tls.alpn_protocols = vec![protocol.to_vec()];
        // etcd and a node share a name, and a node fails a handshake that offers a ticket from etcd.
        tls.resumption = Resumption::disabled();
        let name = ServerName::try_from(self.name).map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(Arc::new(tls)).connect(name, stream).await?))
    }

    /// Returns a channel that connects at its first call, and again after each failure.
    pub(super) fn channel(&self, timeout: Duration) -> Channel {
        let endpoint = Endpoint::from_shared(self.url());
        let endpoint = endpoint.expect("the host was parsed from a URI").connect_timeout(timeout);
        let target = self.clone();
        endpoint.http2_keep_alive_interval(PING_INTERVAL).keep_alive_while_idle(true).connect_with_connector_lazy(
            tower::service_fn(move |_| {
                let target = target.clone();
                async move { target.dial(b"h2").await.map(TokioIo::new) }
            }),
        )
    }
}

fn tls_config(options: &EtcdOptions) -> Result<ClientConfig, Failure> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let trusted = match &options.etcd_ca {
        Some(path) => read_certificates(path)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    // `webpki` needs a root even if no trusted certificate may sign, and is then not asked about chains.
    let has_signer = trusted.iter().any(|it| pki::may_sign(it));
    roots.add_parsable_certificates(trusted.iter().filter(|it| !has_signer || pki::may_sign(it)).cloned());
    let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build();
    let chains = chains.map_err(|_| unusable("there is no trusted CA"))?;
    let builder = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
    let verifier = Arc::new(Verifier { chains, trusted, has_signer });
    let builder = builder.map_err(unusable)?.dangerous().with_custom_certificate_verifier(verifier);
    Ok(match options.etcd_cert.as_ref().zip(options.etcd_key.as_ref()) {
        Some((certificate, key)) => builder.with_client_cert_resolver(Arc::new(identity(certificate, key, &provider)?)),
        None => builder.with_no_client_auth(),
    })
}

/// Loads the client's certificate. `rustls` would parse it with `webpki`, which refuses version 1.
fn identity(certificate: &Path, key: &Path, provider: &CryptoProvider) -> Result<SingleCertAndKey, Failure> {
    let chain = read_certificates(certificate)?;
    let no_key = |_| unusable(format!("{} has no unencrypted private key", key.display()));
    let signer = PrivateKeyDer::from_pem_slice(&read(key)?).map_err(no_key)?;
    let signer = provider.key_provider.load_private_key(signer).map_err(unusable)?;
    let (_, parsed) = X509Certificate::from_der(&chain[0]).map_err(unusable)?;
    if signer.public_key().is_some_and(|public| *public != *parsed.public_key().raw) {
        return Err(unusable(format!("{} is not the key of {}", key.display(), certificate.display())));
    }
    Ok(CertifiedKey::new(chain, signer).into())
}

/// Whether the client's certificate has a common name, which etcd can treat as a user.
pub(super) fn has_common_name(certificate: &Path) -> Result<bool, Failure> {
    let chain = read_certificates(certificate)?;
    let (_, parsed) = X509Certificate::from_der(&chain[0]).map_err(unusable)?;
    Ok(parsed.subject().iter_common_name().next().is_some())
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    let certificates = certificates.ok().filter(|certificates| !certificates.is_empty());
    certificates.ok_or_else(|| unusable(format!("{} has no certificate", path.display())))
}

/// Reads a PEM file, even if an editor has added a byte order mark or has saved it as UTF-16.
fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let bytes = pki::small_file::read(path).map_err(|cause| Failure::named_file(path, &cause))?;
    let (text, _, _) = encoding_rs::UTF_8.decode(&bytes);
    Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect::<String>().into_bytes())
}

fn unusable(cause: impl Display) -> Failure {
    Failure::new(Code::Permission, format!("the certificates for etcd cannot be used: {cause}"))
        .with_next("PEM files for --etcd-ca, --etcd-cert and --etcd-key")
}

/// Also accepts a server whose own certificate is trusted. `webpki` refuses a self-signed certificate
/// that is marked as a CA, which `openssl req -x509` does by default.
#[derive(Debug)]
struct Verifier {
    chains: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
    has_signer: bool,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if !self.trusted.iter().any(|trusted| trusted == certificate) {
            if !self.has_signer {
                return Err(CertificateError::UnknownIssuer.into());
            }
            return self.chains.verify_server_cert(certificate, intermediates, name, ocsp, now);
        }
        verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
        let now = ASN1Time::from_timestamp(now.as_secs().cast_signed());
        if !now.is_ok_and(|now| parsed.validity().is_valid_at(now)) {
            return Err(CertificateError::Expired.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_without_a_scheme_uses_tls_only_with_certificates() {
        let plain = EtcdOptions::default();
        for (text, authority) in [("h:2379", "h:2379"), ("http://[::1]:1/", "[::1]:1"), ("http://h", "h:80")] {
            let target = Target::parse(text, &plain).unwrap();
            assert_eq!((&target.authority()[..], target.has_tls()), (authority, false));
        }
        for text in ["a b", "unix://socket", ""] {
            assert_eq!(Target::parse(text, &plain).err().unwrap().code, Code::Usage, "{text}");
        }
        let missing = EtcdOptions { etcd_ca: Some("/nonexistent/ca.pem".into()), ..plain };
        assert!(Target::parse("h:2379", &missing).err().unwrap().cause.contains("/nonexistent/ca.pem"));
    }
}
