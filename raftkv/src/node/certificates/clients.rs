//! The certificates with which clients connect, and the end of the connections whose certificates are no longer
//! accepted.

use crate::node::access_log::AccessLog;
use futures_util::future::{BoxFuture, FutureExt, pending, select_all};
use parking_lot::Mutex;
use pki::revocation::{ASK_FOR_CERTIFICATE, ClientCertificate};
use pki::revocation_list::{Chain, RevocationLists};
use protocol::formats::unix_seconds;
use protocol::proto::operations as wire;
use protocol::sharing::Source;
use replica::consensus::shared_state::SharedState;
use rustls::pki_types::CertificateDer;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use storage::payload::{Certificate, Credential};
use storage::state::Access;
use tokio::sync::watch;
use transport::{Revocations, Trust};

/// The number of certificates that a node remembers.
const SEEN_MAX: usize = 4096;
const DAY_SECONDS: u64 = 24 * 3600;
/// A certificate counts as in use for this long after a connection, because some programs connect for each request.
const IN_USE_SECONDS: u64 = 600;

/// Remembers the certificates of clients, and ends the connections of revoked certificates.
pub(crate) struct ClientCertificates {
    shared: Arc<SharedState>,
    access_log: Arc<AccessLog>,
    rules: watch::Sender<Arc<Access>>,
    lists: Revocations,
    trust: Trust,
    /// Each certificate by its ID.
    seen: Mutex<BTreeMap<String, Seen>>,
}

struct Seen {
    certificate: ClientCertificate,
    /// The chain of the latest connection, if the node has revocation lists.
    chain: Option<Chain>,
    last_connected: u64,
    /// Each open connection holds a reference.
    connections: Arc<()>,
}

impl ClientCertificates {
    pub(crate) fn new(
        shared: Arc<SharedState>,
        access_log: Arc<AccessLog>,
        lists: Revocations,
        trust: Trust,
    ) -> ClientCertificates {
        let rules = watch::Sender::new(shared.reader().access());
        ClientCertificates { rules, shared, access_log, lists, trust, seen: Mutex::default() }
    }

    /// Checks the open connections again if the rules have changed. Call it after applying entries.
    pub(crate) fn follow_state(&self) {
        let now = self.shared.reader().access();
        self.rules.send_if_modified(|rules| {
            let has_changed = !Arc::ptr_eq(rules.revocations(), now.revocations()) || rules.is_on() != now.is_on();
            *rules = now;
            has_changed && !rules.revocations().is_empty()
        });
    }

    /// Returns the revocation lists that are in effect.
    pub(crate) fn lists(&self) -> Arc<RevocationLists> {
        self.lists.lists()
    }

    /// Records a connection, and attaches its credential to `source`. The returned future ends with a reason once the
    /// certificate is no longer accepted.
    pub(crate) fn until_revoked(
        &self,
        presented: &[CertificateDer<'_>],
        source: &Source,
    ) -> BoxFuture<'static, String> {
        // A client with a certificate from etcd's CA must stay refused wherever etcd has refused it.
        let is_foreign = || presented.first().is_some_and(|own| pki::Identity::from_certificate(own).is_err());
        let chain = self.lists.chain(presented).map(|chain| if is_foreign() { chain.as_in_etcd() } else { chain });
        let mut reasons = vec![self.lists.until_listed(chain.clone()), self.trust.until_lost(presented)];
        // The state cannot revoke the certificate of a node.
        let Some(certificate) = presented.first().and_then(|own| ClientCertificate::parse(own)) else {
            return select_all(reasons).map(|(reason, ..)| reason).boxed();
        };
        // As in etcd, the connections of its clients outlast their certificates.
        reasons.extend(certificate.cluster.is_some().then(|| until_expired(certificate.expires).boxed()));
        let connection = self.remember(certificate.clone(), chain);
        source.attach(credential_of(&certificate).encode());
        let address = source.address();
        let (mut rules, access_log) = (self.rules.subscribe(), self.access_log.clone());
        Box::pin(async move {
            let _connection = connection;
            let in_state = async {
                loop {
                    let accepted = rules.borrow_and_update().accepts(None, &credential_of(&certificate));
                    if let Err(revoked) = accepted {
                        return revoked.to_string();
                    }
                    if rules.changed().await.is_err() {
                        return pending().await;
                    }
                }
            };
            let in_files = select_all(reasons).map(|(reason, ..)| format!("{reason}; {ASK_FOR_CERTIFICATE}"));
            // `tokio::select!` may yield before it polls a branch, but the first poll decides about admission.
            let (reason, ..) = select_all([in_files.boxed(), in_state.boxed()]).await;
            access_log.denied(Some(&certificate.user), address, "connect", &reason);
            reason
        })
    }

    pub(crate) fn list(&self) -> wire::ClientCertificates {
        let rules = self.rules.borrow().clone();
        let describe = |seen @ Seen { certificate, last_connected, .. }: &Seen| wire::ClientCertificate {
            id: certificate.id.clone(),
            user: certificate.user.clone(),
            issued: certificate.issued,
            expires: certificate.expires,
            last_connected: *last_connected,
            is_revoked: self.is_revoked(&rules, seen),
        };
        let revocations = rules.revocations().iter();
        wire::ClientCertificates {
            seen: self.seen.lock().values().map(describe).collect(),
            revocations: revocations.map(|(subject, time)| (String::from_utf8_lossy(subject).into(), *time)).collect(),
        }
    }

    /// Returns the first of the certificates in use that are about to expire.
    pub(crate) fn first_to_expire(&self) -> Option<wire::ExpiringCertificate> {
        let now = unix_seconds(SystemTime::now());
        let rules = self.rules.borrow().clone();
        let seen = self.seen.lock();
        let in_use = seen
            .values()
            .filter(|it| Arc::strong_count(&it.connections) > 1 || now < it.last_connected + IN_USE_SECONDS);
        let expiring = in_use
            .filter(|it| {
                expires_soon(it.certificate.issued, it.certificate.expires, now) && !self.is_revoked(&rules, it)
            })
            .map(|it| &it.certificate);
        expiring
            .min_by_key(|it| it.expires)
            .map(|it| wire::ExpiringCertificate { expires: it.expires, user: Some(it.user.clone()) })
    }

    fn is_revoked(&self, rules: &Access, seen: &Seen) -> bool {
        rules.accepts(None, &credential_of(&seen.certificate)).is_err()
            || self.lists.refusal(seen.chain.as_ref()).is_some()
    }

    fn remember(&self, certificate: ClientCertificate, chain: Option<Chain>) -> Arc<()> {
        let mut seen = self.seen.lock();
        let connections = seen.remove(&certificate.id).map(|known| known.connections).unwrap_or_default();
        if seen.len() >= SEEN_MAX
            && let Some(oldest) = seen.values().min_by_key(|it| it.last_connected).map(|it| it.certificate.id.clone())
        {
            seen.remove(&oldest);
        }
        let last_connected = unix_seconds(SystemTime::now());
        seen.insert(
            certificate.id.clone(),
            Seen { certificate, chain, last_connected, connections: connections.clone() },
        );
        connections
    }
}

fn credential_of(ClientCertificate { id, user, issued, cluster, .. }: &ClientCertificate) -> Credential<'_> {
    let id = u64::from_str_radix(id, 16).expect("an ID has 16 hexadecimal digits");
    Credential {
        certificate: Some(Certificate { id, issued: *issued, is_own: cluster.is_some(), user }),
        ..Credential::default()
    }
}

/// A timer does not follow a step of the wall clock, so this looks at that clock once an hour.
async fn until_expired(expires: u64) -> String {
    while let Some(left) = expires.checked_sub(unix_seconds(SystemTime::now())) {
        tokio::time::sleep(Duration::from_secs((left + 1).min(3600))).await;
    }
    "the certificate has expired".to_owned()
}

/// Automatic renewals usually happen after two thirds of the lifetime, and an operator needs at least a day. A
/// certificate that never had a day left is meant to expire.
fn expires_soon(issued: u64, expires: u64, now: u64) -> bool {
    let lifetime = expires.saturating_sub(issued);
    lifetime >= DAY_SECONDS && expires.saturating_sub(now) <= (lifetime / 4).clamp(DAY_SECONDS, 14 * DAY_SECONDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_period_follows_the_lifetime() {
        let warned_hours = |hours: u64| (0..hours).filter(|now| expires_soon(0, hours * 3600, now * 3600)).count();
        assert_eq!([8, 24, 8 * 24, 365 * 24].map(warned_hours), [0, 24, 2 * 24, 14 * 24]);
    }
}
