//! Keeps the certificates of a node valid: reloads changed files, renews certificates, warns before
//! they expire, and signs the certificates of other members.

use crate::node::blocking::blocking;
use crate::node::certificates::{Certificates, InUse, NewKeys, NodeProfile, Part, Texts};
use crate::service::executor::Executor;
use anyhow::{bail, ensure};
use futures_util::future::join_all;
use pki::BACKDATED_BY;
use prost::Message;
use protocol::formats::{expiry, unix_seconds};
use protocol::proto::admin as wire;
use protocol::proto::admin::request::Kind;
use protocol::proto::client::ErrorCode;
use raft::NodeId;
use replica::cluster::address::check_address;
use replica::cluster::members::Standing;
use replica::maintenance::{ask, is_voter};
use replica::serving::refusal::Refusal;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::time::timeout;
use transport::Renewal;

const INTERVAL: Duration = Duration::from_secs(1);
/// The backoff after a failed attempt doubles up to this limit.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// How often the same warning is logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(3600);
/// How long another member may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Renews this node's certificates, and helps other members to renew theirs.
pub(super) struct Renewer {
    pub(super) certificates: Arc<Certificates>,
    pub(super) executor: Arc<Executor>,
    /// The client address in the configuration. It applies until this node is listed as a member.
    pub(super) configured_address: String,
    /// The elements of `api.names`.
    pub(super) api_names: Vec<String>,
}

impl Renewer {
    /// Executes an order that the holder of the CA's key has signed.
    pub(super) async fn execute(&self, order: wire::SignedOrder) -> Result<wire::OrderReply, Refusal> {
        let unsigned = || {
            Refusal::new(ErrorCode::Permission, "the certificate change is not signed by a CA that this node trusts")
        };
        let order = self.certificates.verify(order).ok_or_else(unsigned)?;
        let (certificates, profile) = (self.certificates.clone(), self.profile());
        let executed = blocking(move || certificates.execute(order, &profile)).await;
        executed.map_err(|cause| Refusal::new(ErrorCode::Unavailable, format!("{cause:#}")))
    }

    /// Signs a member's certificates with this node's issuer.
    pub(super) fn sign_for(&self, node: NodeId, keys: wire::PublicKeys) -> Result<wire::Certificates, Refusal> {
        let in_use = self.certificates.in_use();
        let authority = in_use.issuer().ok_or_else(|| no_issuer(&in_use))?;
        let renewal = Renewal { authority, trusted: None, leaves: Some(in_use.lifetime()), issuer: false };
        renewal.certify(node.0, keys).map_err(|cause| Refusal::new(ErrorCode::Invalid, cause.to_string()))
    }

    /// Returns the issuing certificate and its key, if the member is a voter.
    pub(super) fn issuer_for(&self, member: NodeId) -> Result<wire::Issuer, Refusal> {
        if !self.executor.members().view().members.get(&member).is_some_and(is_voter) {
            return Err(Refusal::new(ErrorCode::Permission, "only voters can receive an issuing certificate"));
        }
        let in_use = self.certificates.in_use();
        let issuer = in_use.issuer().ok_or_else(|| no_issuer(&in_use))?;
        Ok(wire::Issuer { certificate: issuer.certificate().pem(), key: issuer.key_pem() })
    }

    fn profile(&self) -> NodeProfile {
        let view = self.executor.members().view();
        let own = view.members.get(&self.executor.members().own());
        let address = own.map_or(&self.configured_address, |own| &own.client_address);
        let hosts = std::iter::once(host_of(address)).chain(self.api_names.iter().cloned()).collect();
        NodeProfile { hosts, is_voter: view.standing == Standing::Voter }
    }
}

/// Returns the host of an address, in the form in which it is read from a certificate.
pub(super) fn host_of(address: &str) -> String {
    let host = check_address(address).map_or(address, |(host, _port)| host).trim_matches(['[', ']']);
    host.parse::<IpAddr>().map_or_else(|_| host.to_owned(), |address| address.to_string())
}

pub(super) fn no_issuer(in_use: &InUse) -> Refusal {
    Refusal::new(
        ErrorCode::Unavailable,
        format!("this node has no issuing certificate; {}", in_use.advice_without_issuer()),
    )
}

/// Reloads and renews the certificates, and warns before they expire. Runs until the future is
/// dropped.
pub(super) async fn keep_renewed(renewer: Arc<Renewer>) {
    let certificates = &renewer.certificates;
    let (mut warnings, mut retry_at, mut pause) = (Warnings::default(), Instant::now(), INTERVAL);
    loop {
        warnings.of_expiry(certificates);
        tokio::time::sleep(INTERVAL).await;
        let reloading = certificates.clone();
        let unusable = blocking(move || reloading.reload()).await.err().map(|error| error.to_string());
        certificates.set_unusable(unusable.clone());
        if let Some(error) = unusable {
            warnings.log(format!("cannot reload the certificates; the node keeps using the loaded certificates, but would fail to restart: {error}"));
        }
        if Instant::now() < retry_at {
            continue;
        }
        let outcome = renew(&renewer).await;
        certificates.set_lacks_signer(outcome.is_err());
        if let Err(error) = outcome {
            warnings.log(format!("this node cannot renew its certificates automatically: {error:#}"));
            pause = (2 * pause).min(RETRY_INTERVAL_MAX).min(certificates.in_use().lifetime() / 20);
            retry_at = Instant::now() + pause;
        } else {
            pause = INTERVAL;
        }
    }
}

/// Performs the next step of a renewal, if a step is due.
async fn renew(renewer: &Renewer) -> anyhow::Result<()> {
    let (certificates, profile) = (renewer.certificates.clone(), renewer.profile());
    let in_use = certificates.in_use();
    let has_expired = in_use.credentials.expires_unix_seconds() < unix_seconds(SystemTime::now());
    // A node must not undo its own revocation.
    if !in_use.allows_issuers() || has_expired || in_use.is_listed() {
        return Ok(());
    }
    let parts = if in_use.issuer().is_none() && profile.is_voter {
        let wire::Issuer { certificate, key } = ask_voters(renewer, Kind::Issuer(wire::Empty {})).await?;
        Texts::from([(Part::Issuer, vec![certificate, key])])
    } else if in_use.is_rotating() {
        return Ok(());
    } else if in_use.is_due()
        || in_use.api_hosts().is_some_and(|has| profile.hosts.iter().any(|host| !has.contains(host)))
    {
        new_leaves(renewer, &in_use).await?
    } else {
        return Ok(());
    };
    blocking(move || certificates.change_from(&in_use, parts)).await
}

async fn new_leaves(renewer: &Renewer, in_use: &InUse) -> anyhow::Result<Texts> {
    check_clock(renewer).await?;
    let keys = NewKeys::generate(in_use.algorithm())?;
    let request = keys.public(in_use, &renewer.profile());
    let signed = match renewer.sign_for(renewer.executor.members().own(), request.clone()) {
        Ok(signed) => signed,
        Err(_) => ask_voters(renewer, Kind::Renew(request)).await?,
    };
    // Only the holder of the CA's key may change which CAs a node trusts.
    Ok(keys.with(wire::Certificates { authorities: None, ..signed }))
}

/// Checks this machine's clock against the other members. If it were ahead, no other machine would
/// accept the new certificates.
async fn check_clock(renewer: &Renewer) -> anyhow::Result<()> {
    let others = renewer.executor.others();
    let agrees = others.iter().map(async |member| {
        let asked = ask::<wire::CertificateStatus>(&*renewer.executor, member, Kind::Certificates(wire::Empty {}));
        let Ok(Ok(status)) = timeout(RESPONSE_TIMEOUT, asked).await else { return false };
        status.now.abs_diff(unix_seconds(SystemTime::now())) < BACKDATED_BY.as_secs() / 2
    });
    let is_confirmed = others.is_empty() || join_all(agrees).await.contains(&true);
    ensure!(is_confirmed, "no other member confirms the time; check this machine's clock");
    Ok(())
}

async fn ask_voters<Reply: Message + Default>(renewer: &Renewer, request: Kind) -> anyhow::Result<Reply> {
    for member in renewer.executor.others() {
        if let Ok(Ok(reply)) = timeout(RESPONSE_TIMEOUT, ask(&*renewer.executor, &member, request.clone())).await {
            return Ok(reply);
        }
    }
    let advice = renewer.certificates.in_use().advice_without_issuer();
    bail!("no member with an issuing certificate responds; if all members are running, {advice}")
}

/// The warnings that were logged recently.
#[derive(Default)]
struct Warnings(Vec<(String, Instant)>);

impl Warnings {
    fn log(&mut self, text: String) {
        self.0.retain(|(_, logged)| logged.elapsed() < WARNING_INTERVAL);
        if self.0.iter().all(|(known, _)| *known != text) {
            tracing::warn!("{text}");
            self.0.push((text, Instant::now()));
        }
    }

    fn of_expiry(&mut self, certificates: &Certificates) {
        let status = certificates.status();
        for wire::Certificate { name, expires, advice, .. } in status.certificates {
            if let Some(advice) = advice {
                self.log(format!(
                    "this node's certificate \"{name}\" {}; to fix it: {advice}",
                    expiry(expires, status.now)
                ));
            }
        }
    }
}
