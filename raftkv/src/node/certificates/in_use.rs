//! A validated set of certificates, and the time at which each certificate needs attention.

use super::files::{CertificateFiles, Part, Texts};
use pki::revocation_list::Chain;
use pki::{Authority, Certificate, CredentialsError, Holder, LEAF_VALIDITY, WARNING_PERIOD, without_bom};
use protocol::formats::unix_seconds;
use protocol::proto::admin as wire;
use replica::errors::error::StartError;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use transport::{Credentials, HttpsOptions, Revocations, Trust, https_config};

/// The validated certificates and keys that a node uses, and the TLS configuration built from them.
pub(crate) struct InUse {
    pub(super) texts: Texts,
    pub(crate) credentials: Credentials,
    pub(super) https: Option<(Arc<ServerConfig>, Trust)>,
    /// The issuer, if a trusted CA has signed it.
    issuer: Option<Authority>,
    /// The chains of the node's own certificates, if it has revocation lists.
    chains: BTreeMap<Part, Chain>,
    /// `node`, `api` and `authority` are `None` if raftkv cannot parse their key type.
    node: Option<Certificate>,
    api: Option<Certificate>,
    /// The CA at the root of the node certificate's chain.
    authority: Option<Certificate>,
}

impl InUse {
    /// Validates the certificates and keys for the node with this identity.
    pub(super) fn check(
        texts: Texts,
        files: &CertificateFiles,
        identity: &str,
        https_options: HttpsOptions,
        revocations: Revocations,
    ) -> Result<InUse, StartError> {
        let (trusted, node) = (texts[&Part::Authorities][0].as_bytes(), &texts[&Part::Node]);
        let credentials =
            Credentials::check(&files.paths(Part::Node), trusted, node[0].as_bytes(), node[1].as_bytes())?;
        let found = credentials.identity().to_string();
        if found != identity {
            return Err(StartError::OtherIdentity {
                path: files.path(Part::Node).into(),
                found,
                expected: identity.into(),
            });
        }
        let others = texts.get(&Part::ApiClientAuthorities);
        let others = others.map(|others| (files.path(Part::ApiClientAuthorities), others[0].as_bytes()));
        let api = texts.get(&Part::Api);
        let https = api.map(|api| {
            https_config(
                &credentials.identity().cluster,
                &files.paths(Part::Api),
                [trusted, api[0].as_bytes(), api[1].as_bytes()],
                others,
                https_options,
            )
        });
        let above = |it: &Certificate| credentials.authorities().into_iter().find(|trusted| it.is_signed_by(trusted));
        let issuer = texts.get(&Part::Issuer).and_then(|issuer| Authority::load(&issuer[0], &issuer[1]).ok());
        let chain = Certificate::all(&node[0]);
        let chain_of = |part: Part| {
            let pem = without_bom(texts.get(&part)?[0].as_bytes());
            let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem).map_while(Result::ok).collect();
            Some((part, revocations.chain(&certificates)?))
        };
        let in_use = InUse {
            chains: [Part::Node, Part::Api, Part::Issuer].into_iter().filter_map(chain_of).collect(),
            https: https.transpose()?,
            issuer: issuer.filter(|issuer| above(issuer.certificate()).is_some()),
            api: api.and_then(|api| Certificate::first(&api[0])),
            authority: chain.iter().find_map(above),
            node: chain.into_iter().next(),
            credentials: credentials.with_revocations(revocations),
            texts,
        };
        in_use.check_unlisted(files)?;
        Ok(in_use)
    }

    /// Fails if a revocation list names a certificate that this node presents.
    pub(super) fn check_unlisted(&self, files: &CertificateFiles) -> Result<(), CredentialsError> {
        let malformed = |(part, detail)| CredentialsError::Malformed { path: files.path(part).into(), detail };
        self.first_listed().map(malformed).map_or(Ok(()), Err)
    }

    /// Whether a revocation list names a certificate that this node presents.
    pub(crate) fn is_listed(&self) -> bool {
        self.first_listed().is_some()
    }

    fn first_listed(&self) -> Option<(Part, String)> {
        [Part::Node, Part::Api].into_iter().find_map(|part| Some((part, self.refusal(part)?)))
    }

    fn refusal(&self, part: Part) -> Option<String> {
        self.credentials.revocations().refusal(self.chains.get(&part))
    }

    /// Returns the issuer, if a trusted CA has signed it and no revocation list names it.
    pub(crate) fn issuer(&self) -> Option<&Authority> {
        self.issuer.as_ref().filter(|_| self.refusal(Part::Issuer).is_none())
    }

    /// Returns the trusted CA certificates, as the contents of a `ca.crt`.
    pub(crate) fn trusted_pem(&self) -> String {
        self.credentials.authorities().iter().map(Certificate::pem).collect()
    }

    /// The lifetime of the node's certificate. The node certificates that this node signs get the
    /// same lifetime.
    pub(crate) fn lifetime(&self) -> Duration {
        self.node.as_ref().map_or(LEAF_VALIDITY, Certificate::lifetime)
    }

    /// The lifetime of the node's certificate, or `None` if the CA's expiry has shortened it.
    pub(super) fn chosen_lifetime(&self) -> Option<Duration> {
        let (node, authority) = self.node.as_ref().zip(self.authority.as_ref())?;
        (node.validity().until != authority.validity().until).then(|| node.lifetime())
    }

    /// Whether the node is between the two steps of a CA rotation. During that time, issuers belong
    /// to the new CA, which some clients do not trust yet.
    pub(crate) fn is_rotating(&self) -> bool {
        self.authority.as_ref().is_some_and(|own| {
            let newest =
                self.credentials.authorities().into_iter().rfind(|it| it.signer_cluster() == own.signer_cluster());
            newest.is_some_and(|newest| newest.key() != own.key() && !newest.is_from_outside_ca())
        })
    }

    /// Whether raftkv has not created the CA of the node's certificate. Its commands cannot use such a CA.
    pub(crate) fn has_outside_ca(&self) -> bool {
        self.authority.as_ref().is_none_or(Certificate::is_from_outside_ca)
    }

    /// Whether the cluster can have issuers. An outside CA may have signed one, which names the cluster.
    pub(crate) fn allows_issuers(&self) -> bool {
        let cluster = self.credentials.identity().cluster.as_str();
        let names_cluster = |node: &Certificate| node.signer_cluster().as_deref() == Some(cluster);
        let is_expected = !self.has_outside_ca() || self.issuer.is_some() || self.node.iter().any(names_cluster);
        is_expected && self.credentials.authorities().iter().any(Certificate::allows_issuers)
    }

    /// Returns the next step for a cluster without an issuer.
    pub(crate) fn advice_without_issuer(&self) -> &'static str {
        if self.has_outside_ca() {
            "get certificates from the outside CA; see \"Use an outside CA\" in docs/operations/certificates.md"
        } else {
            "run `raftkv-cli cert renew --ca DIR`"
        }
    }

    /// The algorithm for this node's next keys.
    pub(crate) fn algorithm(&self) -> pki::Algorithm {
        self.node.as_ref().and_then(|node| node.key().kind()).unwrap_or_default()
    }

    /// Returns the host names in the HTTPS certificate, or `None` if another CA has issued it and
    /// this cluster must not renew it.
    pub(crate) fn api_hosts(&self) -> Option<Vec<String>> {
        let cluster = self.credentials.identity().cluster.as_str();
        let api = self.api.as_ref().filter(|api| api.signer_cluster().as_deref() == Some(cluster))?;
        if let Some(Holder::Https(hosts)) = api.holder() { Some(hosts) } else { None }
    }

    /// Returns the response to health checks if a certificate is revoked or has expired, so that others
    /// reject this node on one of its ports.
    pub(crate) fn fault(&self) -> Option<&'static str> {
        if self.is_listed() {
            return Some("a certificate of this node was revoked by a list in tls.crl; replace it and its key\n");
        }
        let now = unix_seconds(SystemTime::now());
        let mut all = self.node.iter().chain(&self.api).chain(&self.authority);
        let expired = all.find(|certificate| unix_seconds(certificate.validity().until) < now)?;
        Some(if self.has_outside_ca() || expired.is_from_outside_ca() {
            "a certificate of this node has expired; replace it with a new certificate from its CA\n"
        } else {
            "a certificate of this node has expired; renew it: raftkv-cli cert renew --ca DIR\n"
        })
    }

    /// Whether a certificate has passed half of its lifetime, and a renewed certificate would
    /// expire later.
    pub(crate) fn is_due(&self) -> bool {
        let end = self.issuer().map(Authority::certificate).or(self.authority.as_ref());
        let own_api = self.api.iter().filter(|_| self.api_hosts().is_some());
        self.node.iter().chain(own_api).any(|certificate| {
            left(certificate) <= certificate.lifetime() / 2
                && end.is_some_and(|end| certificate.validity().until < end.validity().until)
        })
    }

    /// Lists the certificates. If the node `renews` a certificate automatically, the operator is
    /// warned only when the renewal is overdue.
    pub(super) fn describe(&self, renews: bool) -> Vec<wire::Certificate> {
        let is_outside = self.has_outside_ca();
        let (renew, rotate) = if is_outside {
            (
                "replace the files tls.cert and tls.key with new ones from the outside CA",
                "add the outside CA's next certificate to the file tls.ca, and replace the other certificates",
            )
        } else {
            ("raftkv-cli cert renew --ca DIR", "raftkv-cli cert rotate-ca --ca DIR")
        };
        let is_api_ours = self.api_hosts().is_some();
        let for_api = if is_api_ours && !is_outside { renew } else { "replace the files tls.api_cert and tls.api_key" };
        let all = [
            ("node", self.node.as_ref(), renews, Some(renew)),
            ("api", self.api.as_ref(), renews && is_api_ours, Some(for_api)),
            // The issuer expires with its CA.
            ("issuer", self.issuer().map(Authority::certificate), false, None),
            ("ca", self.authority.as_ref(), false, Some(rotate)),
        ];
        let described = all.into_iter().filter_map(|(name, certificate, renews, advice)| {
            let certificate = certificate?;
            let period = if renews { WARNING_PERIOD.min(certificate.lifetime() / 3) } else { WARNING_PERIOD };
            Some(wire::Certificate {
                name: name.to_owned(),
                expires: unix_seconds(certificate.validity().until),
                algorithm: certificate.key().kind().map_or_else(|| "other".to_owned(), |kind| kind.to_string()),
                renews,
                advice: advice.filter(|_| left(certificate) <= period).map(str::to_owned),
            })
        });
        described.collect()
    }
}

fn left(certificate: &Certificate) -> Duration {
    certificate.validity().until.duration_since(SystemTime::now()).unwrap_or_default()
}
