//! The issuer in a pod's Secret, with which the pod signs its own certificates.

use anyhow::{Context, ensure};
use pki::{Authority, Certificate, Holder, LEAF_VALIDITY, Validity};
use raft::NodeId;
use raftkv::config::{Configuration, api_name};
use replica::cluster::address::check_address;
use std::io::ErrorKind;
use std::path::Path;
use std::time::SystemTime;
use transport::Credentials;

pub(super) struct Issuer {
    authority: Authority,
    /// The certificates of the CAs, in PEM.
    trusted: String,
}

impl Issuer {
    /// Reads the files of a mounted Secret.
    pub(super) fn load(secret: &Path) -> anyhow::Result<Issuer> {
        let advice = "see \"Certificates\" in docs/operations/containers.md";
        let read = |name| match pki::small_file::read_to_string(secret.join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                anyhow::bail!("the Secret with the issuer does not exist, or has no key {name}; {advice}")
            }
            text => text.with_context(|| format!("cannot read {name} of the Secret with the issuer")),
        };
        let (trusted, certificate, key) = (read("ca.crt")?, read("tls.crt")?, read("tls.key")?);
        let authority =
            Authority::load(&certificate, &key).with_context(|| format!("cannot use the issuer; {advice}"))?;
        let own = authority.certificate();
        ensure!(
            own.holder() == Some(Holder::Issuer),
            "the Secret contains the CA's own key instead of an issuer; {advice}"
        );
        let is_trusted = Certificate::all(&trusted).iter().any(|authority| own.is_signed_by(authority));
        ensure!(is_trusted, "the CA in ca.crt of the Secret has not signed the issuer; {advice}");
        ensure!(SystemTime::now() < own.validity().until, "the issuer in the Secret has expired; {advice}");
        Ok(Issuer { authority, trusted })
    }

    pub(super) fn cluster(&self) -> &str {
        self.authority.cluster().as_str()
    }

    /// Returns credentials with which any node may ask for the status, even if it is not a member.
    pub(super) fn credentials(&self, node: u64) -> anyhow::Result<Credentials> {
        let issued = self.authority.issue_node(NodeId(node), Validity::lasting(LEAF_VALIDITY))?;
        Ok(Credentials::from_pem(&self.trusted, &issued.certificate_pem, &issued.key_pem)?)
    }

    /// Gives a node new certificates. Returns `false`, and changes nothing, if the node trusts other CAs,
    /// as it does during and after a rotation.
    pub(super) fn equip(&self, config: &Configuration) -> anyhow::Result<bool> {
        let keys = |pem: &str| Certificate::all(pem).iter().map(|it| it.key().sha256()).collect::<Vec<_>>();
        let tls = &config.tls;
        if pki::small_file::read_to_string(&tls.ca).is_ok_and(|trusted| keys(&trusted) != keys(&self.trusted)) {
            return Ok(false);
        }
        let mut https = Holder::https(check_address(&config.own_member().client).map_err(anyhow::Error::msg)?.0);
        if let Holder::Https(hosts) = &mut https {
            hosts.extend(config.api.names.iter().filter_map(|name| api_name(name).ok()));
        }
        let issue = |holder| self.authority.issue(&holder, Validity::lasting(LEAF_VALIDITY));
        let (node, https) = (issue(Holder::Node(NodeId(config.node.id)))?, issue(https)?);
        // The files are in fixed places, so a setting that names an HTTPS certificate from elsewhere still applies.
        for (name, text) in [
            ("issuer.key", self.authority.key_pem()),
            ("issuer.crt", self.authority.certificate().pem()),
            ("node.key", node.key_pem),
            ("node.crt", node.certificate_pem),
            ("api.key", https.key_pem),
            ("api.crt", https.certificate_pem),
            ("ca.crt", self.trusted.clone()),
        ] {
            let path = tls.ca.with_file_name(name);
            pki::atomic_file::replace(&path, &text).with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(true)
    }
}
