//! Reports when the certificates of the nodes and of this client expire, and which nodes admit
//! clients without a certificate.

use super::title;
use crate::connection::connect;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use client::{Client, Error, MemberStatus};
use pki::WARNING_PERIOD;
use protocol::formats::{date, expiry, unix_seconds};
use protocol::proto::admin::{Certificate, CertificateStatus};
use std::collections::BTreeMap;
use std::time::SystemTime;

/// The certificates of the nodes, by address, and the expiry of this client's certificate.
#[derive(Default)]
pub(super) struct Expiry {
    by_node: BTreeMap<String, CertificateStatus>,
    own: Option<u64>,
    /// Whether this client trusts only CAs that `cert renew` cannot use.
    has_outside_ca: bool,
    /// Warnings about insecure settings. They do not fail a health check, because an operator has
    /// chosen these settings.
    pub(super) insecure: Vec<String>,
}

impl Expiry {
    pub(super) async fn ask(client: &Client, lines: &[MemberStatus], globals: &Globals) -> Expiry {
        let (mut by_node, mut insecure) = (BTreeMap::new(), Vec::new());
        for line in lines.iter().filter(|line| line.status.is_ok()) {
            let Ok((certificates, warnings)) = client.security_at(&line.address).await else { continue };
            by_node.insert(line.address.clone(), certificates);
            insecure.extend(warnings.iter().map(|warning| format!("{}: {warning}", title(line))));
        }
        let own = connect::credentials(globals).ok();
        let has_outside_ca = own.as_ref().is_some_and(|own| own.authorities().iter().all(|it| it.is_from_outside_ca()));
        Expiry { by_node, insecure, has_outside_ca, own: own.map(|own| own.expires_unix_seconds()) }
    }

    /// Returns the earliest expiry among a node's certificates.
    pub(super) fn of(&self, line: &MemberStatus) -> Option<u64> {
        self.by_node.get(&line.address)?.certificates.iter().map(|certificate| certificate.expires).min()
    }

    pub(super) fn summary(&self) -> Option<String> {
        let first =
            self.by_node.values().flat_map(|it| &it.certificates).min_by_key(|certificate| certificate.expires)?;
        let renewal = if first.renews { "; its node will renew it automatically" } else { "" };
        let rotation = self.rotation().map(|text| format!("\n{text}")).unwrap_or_default();
        Some(format!("the first certificate expires at {}{renewal}{rotation}", date(first.expires)))
    }

    pub(super) fn rotation(&self) -> Option<String> {
        let text = "the CA is being replaced\n  try: once all clients have new files, raftkv-cli cert rotate-ca --ca DIR --finish";
        self.by_node.values().any(|status| status.rotating).then(|| text.to_owned())
    }

    /// Returns a warning for each certificate that needs an operator's attention.
    pub(super) fn warnings(&self, lines: &[MemberStatus]) -> Vec<String> {
        let (now, mut warnings) = (unix_seconds(SystemTime::now()), Vec::new());
        for line in lines {
            let Some(status) = self.by_node.get(&line.address) else { continue };
            warnings.extend(
                status.unusable.iter().map(|cause| format!("{}: the node would fail to restart: {cause}", title(line))),
            );
            for Certificate { name, expires, advice, .. } in &status.certificates {
                let (node, ends) = (title(line), expiry(*expires, now));
                warnings.extend(
                    advice.iter().map(|next| format!("{node}: its certificate \"{name}\" {ends}\n  try: {next}")),
                );
            }
        }
        if let Some(own) = self.own.filter(|own| *own <= now + WARNING_PERIOD.as_secs()) {
            let next = if self.has_outside_ca {
                "get a new certificate from the outside CA"
            } else {
                "raftkv-cli cert renew --ca DIR, or raftkv-cli login with a new token"
            };
            warnings.push(format!("your own certificate {}\n  try: {next}", expiry(own, now)));
        }
        warnings
    }

    /// Fails if a certificate needs an operator's attention.
    pub(super) fn check(&self, lines: &[MemberStatus]) -> Result<(), Failure> {
        let is_refused = |line: &MemberStatus| line.member.is_some() && matches!(line.status, Err(Error::Tls { .. }));
        if self.warnings(lines).is_empty() && !lines.iter().any(is_refused) {
            return Ok(());
        }
        // The certificate may be an `api.crt` from another CA, or the fault may be in a revocation list.
        let next = if !self.warnings(lines).is_empty() {
            "raftkv-cli cert list, and the steps in the warnings above"
        } else if self.has_outside_ca {
            "raftkv-cli cert list, and get new certificates from the outside CA"
        } else {
            "raftkv-cli cert list, and raftkv-cli cert renew --ca DIR"
        };
        Err(Failure::new(Code::Permission, "a certificate was rejected or expires within 30 days").with_next(next))
    }
}
