//! Tests the clients that etcd accepts and that raftkv accepts only with a setting, and what the
//! node logs when it refuses them.

use super::access::{NO_USER, guard};
use super::{Watches, get, put, refusal};
use crate::common::https::grpc;
use crate::common::{Cluster, DEADLINE, stderr};
use crate::security::revocation_lists::{install, list_by};
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::lease_client::LeaseClient;
use etcd_api::etcdserverpb::{Compare, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, TxnRequest};
use raftkv::config::{Configuration, FILE_NAME};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair, PublicKeyData,
    SigningKey,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use std::sync::Arc;
use std::{fs, io};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::Code;
use tonic::codec::CompressionEncoding;

const AUTHORITY: &str = "etcd-ca";
/// Expiry dates, in the format of a certificate.
const FUTURE: &str = "491231000000Z";
const PAST: &str = "010101000000Z";

/// One node that trusts the CA of a former etcd cluster.
struct Migrated {
    cluster: Cluster,
    authority: CertifiedIssuer<'static, KeyPair>,
}

impl Migrated {
    /// Starts the node with these lines in the section `[api]`.
    async fn start(api: &str) -> Migrated {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, AUTHORITY);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap();
        let mut cluster = Cluster::provision(1);
        let folder = &cluster.nodes[0].folder;
        fs::write(folder.join("etcd-ca.crt"), authority.pem()).unwrap();
        let text = fs::read_to_string(folder.join(FILE_NAME)).unwrap();
        let text = text.replace("[tls]\n", "[tls]\napi_client_ca = \"etcd-ca.crt\"\n");
        fs::write(folder.join(FILE_NAME), format!("{text}\n[api]\n{api}\n")).unwrap();
        cluster.start_all().await;
        cluster.disable_access_control().await;
        Migrated { cluster, authority }
    }

    async fn dial(&self) -> TcpStream {
        TcpStream::connect(self.cluster.nodes[0].config.node.listen_api.unwrap()).await.unwrap()
    }

    /// Reads a key with this certificate and private key, and returns the HTTP response.
    async fn read(
        &self,
        version: &'static SupportedProtocolVersion,
        certificate: &[u8],
        key: &KeyPair,
    ) -> io::Result<String> {
        self.read_with(&self.connector(version, certificate, key)).await
    }

    fn connector(&self, version: &'static SupportedProtocolVersion, certificate: &[u8], key: &KeyPair) -> TlsConnector {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let key = provider.key_provider.load_private_key(PrivatePkcs8KeyDer::from(key.serialize_der()).into());
        let certified = CertifiedKey::new(vec![certificate.to_vec().into()], key.unwrap());
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.cluster.out().join("admin/ca.crt")).unwrap()).unwrap();
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
        Arc::new(config).into()
    }

    async fn read_with(&self, connector: &TlsConnector) -> io::Result<String> {
        let stream = self.dial().await;
        let name = stream.peer_addr().unwrap().ip().into();
        read_key(connector.connect(name, stream).await?).await
    }

    async fn logs(&self, words: &str) {
        self.cluster.nodes[0].logs(words).await;
    }

    fn status_warnings(&self) -> String {
        let output = self.cluster.cli(&["status"]);
        assert!(output.status.success(), "{output:?}");
        stderr(&output)
    }
}

/// Reads the key `a/1` under a host name that is not a name for loopback.
async fn read_key(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<String> {
    let request = "POST /v3/kv/range HTTP/1.1\r\nhost: etcd.example\r\nconnection: close\r\n\
                   content-length: 14\r\n\r\n{\"key\":\"YS8x\"}";
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    timeout(DEADLINE, stream.read_to_string(&mut response)).await.unwrap()?;
    Ok(response)
}

#[track_caller]
fn assert_succeeds(response: io::Result<String>) {
    let response = response.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

/// Returns a certificate of X.509 version 1 for the user `reader`. `rcgen` writes only version 3.
fn version_one(key: &KeyPair, signer: &KeyPair, expiry: &str) -> Vec<u8> {
    let der = |tag: u8, parts: &[&[u8]]| {
        let content = parts.concat();
        let length = match u16::try_from(content.len()).unwrap().to_be_bytes() {
            [0, low @ ..0x80] => vec![low],
            [0, low] => vec![0x81, low],
            [high, low] => vec![0x82, high, low],
        };
        [vec![tag], length, content].concat()
    };
    let sequence = |parts: &[&[u8]]| der(0x30, parts);
    let (serial, common_name) = (b"\x02\x01\x01", b"\x06\x03\x55\x04\x03");
    let name = |name: &str| sequence(&[&der(0x31, &[&sequence(&[common_name, &der(0x0c, &[name.as_bytes()])])])]);
    let ecdsa_with_sha256 = sequence(&[b"\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02"]);
    let validity = sequence(&[&der(0x17, &[b"000101000000Z"]), &der(0x17, &[expiry.as_bytes()])]);
    let public_key = key.subject_public_key_info();
    let signed = sequence(&[serial, &ecdsa_with_sha256, &name(AUTHORITY), &validity, &name("reader"), &public_key]);
    sequence(&[&signed, &ecdsa_with_sha256, &der(0x03, &[&[0], &signer.sign(&signed).unwrap()])])
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_old_and_anonymous_clients_are_refused_and_the_log_names_the_setting() {
    let (node, key) = (Migrated::start("").await, KeyPair::generate().unwrap());
    let current = CertificateParams::default().signed_by(&key, &node.authority).unwrap();
    assert_succeeds(node.read(&TLS13, current.der(), &key).await);
    assert!(!node.status_warnings().contains("insecure"));

    node.read(&TLS12, current.der(), &key).await.unwrap_err();
    node.logs("set api.allow_tls12").await;
    node.read(&TLS13, &version_one(&key, node.authority.key(), FUTURE), &key).await.unwrap_err();
    node.logs("set api.allow_x509_v1").await;
    node.read(&TLS13, CertificateParams::default().self_signed(&key).unwrap().der(), &key).await.unwrap_err();
    node.logs("add it to tls.api_client_ca").await;
    assert!(read_key(node.dial().await).await.unwrap().contains("needs_tls"));
    node.logs("add an http:// listener to api.listeners").await;
    let mut anonymous = KvClient::new(grpc(&node.cluster, &node.cluster.nodes[0], false).await);
    assert_eq!(refusal(anonymous.range(get("a/1")).await).0, Code::Unauthenticated);
    node.logs("set api.insecure_allow_anonymous").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_of_version_one_needs_a_trusted_signature_a_valid_date_and_its_key() {
    let node = Migrated::start("allow_tls12 = true\nallow_x509_v1 = true").await;
    let (key, other) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let valid = version_one(&key, node.authority.key(), FUTURE);
    guard(&node.cluster).await;
    for version in [&TLS12, &TLS13] {
        assert_succeeds(node.read(version, &valid, &key).await);
        node.read(version, &valid, &other).await.unwrap_err();
        node.read(version, &version_one(&key, &other, FUTURE), &key).await.unwrap_err();
        node.read(version, &version_one(&key, node.authority.key(), PAST), &key).await.unwrap_err();
    }
    for reason in ["BadSignature", "signed it directly", "Expired"] {
        node.logs(reason).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_list_refuses_old_clients_and_clients_that_try_to_resume() {
    let mut node = Migrated::start("allow_tls12 = true\nallow_x509_v1 = true").await;
    let list = |serials: &[u64]| list_by(&node.authority.pem(), serials.iter().map(|serial| (*serial).into()));
    node.cluster.nodes[0].stop();
    install(&node.cluster.nodes[0], list(&[3]).der());
    node.cluster.nodes[0].set("tls", "crl", "list.crl");
    node.cluster.start_all().await;
    let key = KeyPair::generate().unwrap();
    let mut parameters = CertificateParams::default();
    parameters.serial_number = Some(2.into());
    let current = parameters.signed_by(&key, &node.authority).unwrap().der().to_vec();
    let certificates = [version_one(&key, node.authority.key(), FUTURE), current];
    // A connector keeps its sessions, and resumes them if the server allows that.
    let connectors =
        [&TLS12, &TLS13].map(|version| certificates.each_ref().map(|it| node.connector(version, it, &key)));
    for connector in connectors.as_flattened() {
        assert_succeeds(node.read_with(connector).await);
    }

    install(&node.cluster.nodes[0], list(&[1, 2]).der());
    node.logs("new revocation lists are in use").await;
    for connector in connectors.as_flattened() {
        let response = node.read_with(connector).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 401") && response.contains("was revoked"), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trusted_self_signed_certificate_identifies_the_holder_of_its_key() {
    let node = Migrated::start("").await;
    assert_succeeds(node.read(&TLS13, node.authority.der(), node.authority.key()).await);
    node.read(&TLS13, node.authority.der(), &KeyPair::generate().unwrap()).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_without_a_common_name_is_admitted_until_there_are_users() {
    let (node, key) = (Migrated::start("").await, KeyPair::generate().unwrap());
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::OrganizationName, "proxies");
    let certificate = parameters.signed_by(&key, &node.authority).unwrap();
    assert_succeeds(node.read(&TLS13, certificate.der(), &key).await);
    guard(&node.cluster).await;
    assert!(node.read(&TLS13, certificate.der(), &key).await.unwrap().contains(NO_USER));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_insecure_setting_admits_only_its_own_clients_and_causes_warnings() {
    for (setting, is_plaintext) in [("insecure_allow_plaintext", true), ("insecure_allow_anonymous", false)] {
        let node = Migrated::start(&format!("{setting} = true")).await;
        let mut anonymous = KvClient::new(grpc(&node.cluster, &node.cluster.nodes[0], false).await);
        assert_eq!(anonymous.put(put("a/1", "v")).await.is_ok(), !is_plaintext);
        assert_eq!(read_key(node.dial().await).await.unwrap().contains("200 OK"), is_plaintext);
        let warning = format!("api.{setting} is set");
        node.logs(&warning).await;
        assert!(node.status_warnings().contains(&warning));

        guard(&node.cluster).await;
        assert_eq!(refusal(anonymous.range(get("a/1")).await).1, NO_USER);
        assert_eq!(read_key(node.dial().await).await.unwrap().contains(NO_USER), is_plaintext);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_number_of_operations_in_a_transaction_is_a_setting() {
    for (setting, most) in [("", 128), ("etcd_transaction_operations_max = 1000", 1000)] {
        let node = Migrated::start(setting).await;
        let mut kv = KvClient::new(grpc(&node.cluster, &node.cluster.nodes[0], true).await);
        let compare = Compare { key: "a".into(), ..Compare::default() };
        let request = |count| TxnRequest { compare: vec![compare.clone(); count], ..TxnRequest::default() };
        assert!(kv.txn(request(most)).await.unwrap().get_ref().succeeded);
        assert_eq!(refusal(kv.txn(request(most + 1)).await).1, "etcdserver: too many operations in txn request");
    }
}

#[test]
fn a_setting_that_could_not_take_effect_is_an_error() {
    let cluster = Cluster::provision(1);
    let path = cluster.nodes[0].folder.join(FILE_NAME);
    let text = fs::read_to_string(&path).unwrap();
    let without_port = text.replace("listen_api =", "# listen_api =");
    for (text, line, advice) in [
        (&text, "etcd_transaction_operations_max = 1025", "raise cluster.limits.transaction_operations_max"),
        (&text, "allow_x509_v1 = true", "set tls.api_client_ca"),
        (&text, "allow_tls_12 = true", "allow_tls12"),
        (&without_port, "allow_tls12 = true", "set node.listen_api"),
    ] {
        let error = Configuration::parse(&format!("{text}\n[api]\n{line}\n"), &path).unwrap_err().to_string();
        assert!(error.contains(advice), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_may_be_compressed_with_gzip() {
    let cluster = Cluster::start(1).await;
    let channel = grpc(&cluster, &cluster.nodes[0], true).await;
    let mut watches = Watches::open(channel.clone()).await;
    watches.create("a", 0).await;
    assert!(watches.next().await.created);
    let mut kv = KvClient::new(channel.clone()).send_compressed(CompressionEncoding::Gzip);
    let zeros = |bytes| PutRequest { value: vec![0; bytes].into(), ..put("a", "") };
    kv.put(zeros(100_000)).await.unwrap();
    assert_eq!(watches.next().await.events[0].kv.as_ref().unwrap().value, vec![0; 100_000]);
    assert_eq!(refusal(kv.put(zeros(1_600_000)).await).1, "etcdserver: request is too large");
    assert_eq!(refusal(kv.put(zeros(3_000_000)).await).0, Code::ResourceExhausted);

    let mut leases = LeaseClient::new(channel).send_compressed(CompressionEncoding::Gzip);
    let id = leases.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await.unwrap().get_ref().id;
    let mut renewals = leases.lease_keep_alive(tokio_stream::iter([LeaseKeepAliveRequest { id }])).await.unwrap();
    assert_eq!(renewals.get_mut().message().await.unwrap().unwrap().ttl, 60);
}
