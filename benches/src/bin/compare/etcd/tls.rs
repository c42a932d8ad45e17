//! Mutual TLS for etcd, with certificates that are created for each run.

use anyhow::Context;
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// A certificate authority and one certificate issued by it (ECDSA P-256, like raftkv's). The
/// certificate is valid for all servers and clients.
#[derive(Clone)]
pub(crate) struct TlsFiles {
    /// The authority's certificate.
    pub(crate) authority: PathBuf,
    /// The certificate of all servers and clients.
    pub(crate) certificate: PathBuf,
    /// The certificate's private key.
    pub(crate) key: PathBuf,
}

impl TlsFiles {
    /// Creates the files in `folder`.
    pub(super) fn create(folder: &Path, servers: &[SocketAddr]) -> anyhow::Result<TlsFiles> {
        let authority_key = KeyPair::generate().context("cannot generate a key")?;
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let authority_pem = authority.self_signed(&authority_key).context("cannot create a CA certificate")?.pem();
        let issuer = Issuer::new(authority, authority_key);

        let key = KeyPair::generate().context("cannot generate a key")?;
        let mut leaf = CertificateParams::default();
        leaf.subject_alt_names = servers.iter().map(|server| SanType::IpAddress(server.ip())).collect();
        leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let leaf_pem = leaf.signed_by(&key, &issuer).context("cannot issue a certificate")?.pem();

        let files = TlsFiles {
            authority: folder.join("ca.crt"),
            certificate: folder.join("etcd.crt"),
            key: folder.join("etcd.key"),
        };
        write(&files.authority, &authority_pem)?;
        write(&files.certificate, &leaf_pem)?;
        write(&files.key, &key.serialize_pem())?;
        Ok(files)
    }

    /// Performs the TLS handshake, presenting the client certificate.
    pub(crate) async fn secure(&self, stream: TcpStream) -> anyhow::Result<TlsStream<TcpStream>> {
        let name = ServerName::from(stream.peer_addr()?.ip());
        let connector = TlsConnector::from(Arc::new(self.client_config()?));
        connector.connect(name, stream).await.context("cannot connect through TLS")
    }

    fn client_config(&self) -> anyhow::Result<ClientConfig> {
        let certificate = |path: &Path| {
            CertificateDer::from_pem_file(path).with_context(|| format!("cannot read {}", path.display()))
        };
        let mut roots = RootCertStore::empty();
        roots.add(certificate(&self.authority)?).context("cannot add the CA certificate to the trust store")?;
        let key =
            PrivateKeyDer::from_pem_file(&self.key).with_context(|| format!("cannot read {}", self.key.display()))?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .context("TLS 1.3 is not available")?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate(&self.certificate)?], key)
            .context("the client's certificate is not usable")?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(config)
    }
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    use std::io::Write;
    fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .with_context(|| format!("cannot write {}", path.display()))
}
