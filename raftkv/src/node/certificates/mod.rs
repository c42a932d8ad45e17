//! The certificates of a running node (`docs/decisions/0014-certificates.md`).
//!
//! The certificates change in three ways: an operator replaces the files, the node renews them, or
//! the holder of the CA's key orders a change. The new certificates first pass the same validation
//! as at startup. They are then stored, and only then used.

pub(crate) mod clients;
mod files;
mod in_use;
mod revocation_file;

pub(crate) use files::{Part, Texts};
pub(crate) use in_use::InUse;

use crate::config::Configuration;
use anyhow::{Context, ensure};
use files::CertificateFiles;
use parking_lot::Mutex;
use pki::{Algorithm, PkiError, PrivateKey};
use prost::Message;
use protocol::formats::unix_seconds;
use protocol::proto::admin as wire;
use replica::errors::error::StartError;
use revocation_file::RevocationFile;
use rustls::ServerConfig;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;
use tokio::sync::watch;
use transport::{Credentials, HttpsOptions, Trust};

/// The credentials that the node with this configuration would start with.
///
/// # Errors
/// Fails if a certificate or key cannot be used.
pub fn credentials_of(config: &Configuration) -> Result<Credentials, StartError> {
    Certificates::load(config, HttpsOptions::default()).map(|certificates| certificates.credentials)
}

/// The certificates that a node uses, and the files in which they are stored.
pub(crate) struct Certificates {
    files: CertificateFiles,
    revocation_file: Option<RevocationFile>,
    /// The credentials that all ports and connections share.
    credentials: Credentials,
    https: Option<(watch::Sender<Arc<ServerConfig>>, Trust)>,
    https_options: HttpsOptions,
    in_use: Mutex<Arc<InUse>>,
    /// Whether the last attempt to reach a member with an issuer has failed.
    lacks_signer: AtomicBool,
    /// The reason, if any, why the files on disk cannot be used.
    unusable: Mutex<Option<String>>,
    nonce: Mutex<[u8; 16]>,
    /// Locked during every change. Holds the keys that were generated for an order.
    changing: Mutex<Option<NewKeys>>,
}

/// New keys that do not have certificates yet.
pub(crate) struct NewKeys {
    node: PrivateKey,
    api: PrivateKey,
    issuer: PrivateKey,
}

/// The facts about this node that determine which certificates it needs.
pub(crate) struct NodeProfile {
    /// The hosts at which clients reach the node, in the form that certificates use. The first is the
    /// node's own.
    pub(crate) hosts: Vec<String>,
    pub(crate) is_voter: bool,
}

impl Certificates {
    pub(crate) fn load(config: &Configuration, https_options: HttpsOptions) -> Result<Certificates, StartError> {
        let files = CertificateFiles::of(config);
        let identity = format!("raftkv://{}/node/{}", config.cluster.id, config.node.id);
        let revocation_file = config.tls.crl.as_deref().map(RevocationFile::load).transpose()?;
        let revocations = revocation_file.as_ref().map(RevocationFile::revocations).unwrap_or_default();
        let in_use = InUse::check(files.read()?, &files, &identity, https_options, revocations)?;
        Ok(Certificates {
            files,
            revocation_file,
            credentials: in_use.credentials.clone(),
            https: in_use.https.clone().map(|(config, trust)| (watch::Sender::new(config), trust)),
            https_options,
            in_use: Mutex::new(Arc::new(in_use)),
            lacks_signer: AtomicBool::new(false),
            unusable: Mutex::default(),
            nonce: Mutex::new(rand::random()),
            changing: Mutex::default(),
        })
    }

    /// Returns the credentials, which reflect every later change.
    pub(crate) fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Returns the TLS configuration of the HTTPS port, if that port is enabled.
    pub(crate) fn https(&self) -> Option<watch::Receiver<Arc<ServerConfig>>> {
        self.https.as_ref().map(|(config, _)| config.subscribe())
    }

    /// Returns the CAs that the HTTPS port trusts, which include those of the other ports.
    pub(crate) fn trust_of_clients(&self) -> Trust {
        self.https.as_ref().map_or(self.credentials.trust(), |(_, trust)| trust).clone()
    }

    pub(crate) fn in_use(&self) -> Arc<InUse> {
        self.in_use.lock().clone()
    }

    /// Records why the files on disk cannot be used, or that they can.
    pub(crate) fn set_unusable(&self, cause: Option<String>) {
        *self.unusable.lock() = cause;
    }

    /// Records whether the last attempt to reach a member with an issuer has failed.
    pub(crate) fn set_lacks_signer(&self, lacks_signer: bool) {
        self.lacks_signer.store(lacks_signer, Ordering::Relaxed);
    }

    pub(crate) fn status(&self) -> wire::CertificateStatus {
        let in_use = self.in_use();
        let renews = in_use.issuer().is_some() || in_use.allows_issuers() && !self.lacks_signer.load(Ordering::Relaxed);
        wire::CertificateStatus {
            node: self.credentials.identity().node_id().expect("checked when they were loaded").0,
            now: unix_seconds(SystemTime::now()),
            authorities: in_use.trusted_pem(),
            certificates: in_use.describe(renews && !in_use.is_rotating()),
            lifetime: in_use.chosen_lifetime().map(|lifetime| lifetime.as_secs()),
            rotating: in_use.is_rotating(),
            unusable: self.unusable.lock().clone(),
            nonce: self.nonce.lock().to_vec().into(),
        }
    }

    /// Returns the order, if the key of a trusted CA has signed it.
    pub(crate) fn verify(&self, wire::SignedOrder { order, signature }: wire::SignedOrder) -> Option<wire::Order> {
        let is_signed =
            self.credentials.authorities().iter().any(|trusted| trusted.has_signed_order(&order, &signature));
        is_signed.then(|| wire::Order::decode(order).ok())?
    }

    /// Executes a verified order. Blocks.
    pub(crate) fn execute(&self, order: wire::Order, profile: &NodeProfile) -> anyhow::Result<wire::OrderReply> {
        let mut prepared = self.changing.lock();
        let nonce: [u8; 16] = rand::random();
        ensure!(
            order.nonce == self.nonce.lock()[..],
            "the node has restarted or accepted another certificate request in the meantime"
        );
        *self.nonce.lock() = nonce;
        let keys = match order.kind.context("this node does not support this kind of certificate request")? {
            wire::order::Kind::Prepare(algorithm) => {
                let keys = NewKeys::generate(algorithm.parse().map_err(anyhow::Error::msg)?)?;
                Some(prepared.insert(keys).public(&self.in_use(), profile))
            }
            wire::order::Kind::Install(certificates) => {
                self.change(prepared.take().context("no keys were prepared")?.with(certificates))?;
                None
            }
        };
        Ok(wire::OrderReply { nonce: nonce.to_vec().into(), keys })
    }

    /// Replaces these parts, unless the certificates have changed since `seen`. Blocks.
    pub(crate) fn change_from(&self, seen: &Arc<InUse>, parts: Texts) -> anyhow::Result<()> {
        let _changing = self.changing.lock();
        if Arc::ptr_eq(seen, &self.in_use()) { self.change(parts) } else { Ok(()) }
    }

    /// Validates, stores and activates new parts. The caller must hold `changing`.
    fn change(&self, parts: Texts) -> anyhow::Result<()> {
        let mut texts = self.in_use().texts.clone();
        ensure!(self.https.is_some() || !parts.contains_key(&Part::Api), "this node has no HTTPS port");
        texts.extend(parts.clone());
        let checked = self.check(texts).context("the new certificates cannot be used")?;
        ensure!(
            checked.issuer().is_some() || !parts.contains_key(&Part::Issuer),
            "the issuer does not belong to a trusted CA, or is revoked"
        );
        self.files.write(parts)?;
        self.switch_to(checked);
        Ok(())
    }

    /// Reloads the files if they have changed. Fails if the node could not start with them. Blocks.
    pub(crate) fn reload(&self) -> Result<(), StartError> {
        let lists = self.revocation_file.as_ref().map_or(Ok(()), RevocationFile::reload);
        self.reload_certificates()?;
        self.in_use().check_unlisted(&self.files)?;
        Ok(lists?)
    }

    fn reload_certificates(&self) -> Result<(), StartError> {
        let _changing = self.changing.lock();
        let texts = self.files.read()?;
        if texts != self.in_use().texts {
            self.switch_to(self.check(texts)?);
        }
        Ok(())
    }

    fn check(&self, texts: Texts) -> Result<InUse, StartError> {
        let identity = self.credentials.identity().to_string();
        InUse::check(texts, &self.files, &identity, self.https_options, self.credentials.revocations().clone())
    }

    fn switch_to(&self, checked: InUse) {
        self.credentials.renew(&checked.credentials);
        if let Some(((port, trust), (config, new_trust))) = self.https.as_ref().zip(checked.https.clone()) {
            port.send_replace(config);
            trust.replace(&new_trust);
        }
        tracing::info!(
            expires = protocol::formats::date(self.credentials.expires_unix_seconds()),
            authorities = self.credentials.authorities().len(),
            issuer = checked.issuer().is_some(),
            "new certificates are in use"
        );
        *self.in_use.lock() = Arc::new(checked);
    }
}

impl NewKeys {
    pub(crate) fn generate(algorithm: Algorithm) -> Result<NewKeys, PkiError> {
        let key = || PrivateKey::generate(algorithm);
        Ok(NewKeys { node: key()?, api: key()?, issuer: key()? })
    }

    /// Returns the signing request for the certificates that this node can use.
    pub(crate) fn public(&self, in_use: &InUse, profile: &NodeProfile) -> wire::PublicKeys {
        let der = |key: &PrivateKey| key.public().to_der().into();
        let mut hosts = in_use.api_hosts();
        if let Some(hosts) = &mut hosts {
            for (position, host) in profile.hosts.iter().enumerate() {
                if !hosts.contains(host) {
                    hosts.insert(position.min(hosts.len()), host.clone());
                }
            }
        }
        wire::PublicKeys {
            node: der(&self.node),
            api: hosts.is_some().then(|| der(&self.api)),
            api_hosts: hosts.unwrap_or_default(),
            issuer: profile.is_voter.then(|| der(&self.issuer)),
        }
    }

    pub(crate) fn with(self, wire::Certificates { authorities, node, api, issuer }: wire::Certificates) -> Texts {
        let pairs = [(Part::Node, node, self.node), (Part::Api, api, self.api), (Part::Issuer, issuer, self.issuer)];
        let pairs = pairs.into_iter().filter_map(|(part, new, key)| Some((part, vec![new?, key.pem().to_owned()])));
        pairs.chain(authorities.map(|trusted| (Part::Authorities, vec![trusted]))).collect()
    }
}
