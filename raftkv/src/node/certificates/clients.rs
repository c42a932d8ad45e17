//! The certificates with which clients connect, and the check against the revocations in the state and
//! in the revocation lists.

use crate::node::access_log::AccessLog;
use futures_util::future::{BoxFuture, Either, pending, select};
use parking_lot::Mutex;
use pki::revocation::{ASK_FOR_CERTIFICATE, ClientCertificate};
use pki::revocation_list::Chain;
use protocol::formats::unix_seconds;
use protocol::proto::operations as wire;
use protocol::sharing::Source;
use replica::consensus::shared_state::SharedState;
use rustls::pki_types::CertificateDer;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::SystemTime;
use storage::state::Restrictions;
use tokio::sync::watch;
use transport::Revocations;

/// The number of certificates that a node remembers.
const SEEN_MAX: usize = 4096;
const DAY_SECONDS: u64 = 24 * 3600;
/// A certificate counts as in use for this long after a connection, because some programs connect for each request.
const IN_USE_SECONDS: u64 = 600;

/// Remembers the certificates of clients, and ends the connections of revoked certificates.
pub(crate) struct ClientCertificates {
    shared: Arc<SharedState>,
    access_log: Arc<AccessLog>,
    rules: watch::Sender<Rules>,
    lists: Revocations,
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

/// The parts of the state that decide whether a certificate is revoked.
#[derive(Clone)]
struct Rules {
    restrictions: Arc<Restrictions>,
    is_guarded: bool,
}

impl Rules {
    fn of(shared: &SharedState) -> Rules {
        Rules { restrictions: shared.reader().restrictions(), is_guarded: shared.is_guarded() }
    }

    fn refusal(&self, certificate: &ClientCertificate) -> Option<String> {
        certificate.refusal(|subject| self.restrictions.revocations.get(subject.as_bytes()).copied(), self.is_guarded)
    }
}

impl ClientCertificates {
    pub(crate) fn new(shared: Arc<SharedState>, access_log: Arc<AccessLog>, lists: Revocations) -> ClientCertificates {
        ClientCertificates {
            rules: watch::Sender::new(Rules::of(&shared)),
            shared,
            access_log,
            lists,
            seen: Mutex::default(),
        }
    }

    /// Checks the open connections again if the rules have changed. Call it after applying entries.
    pub(crate) fn follow_state(&self) {
        let now = Rules::of(&self.shared);
        self.rules.send_if_modified(|rules| {
            let has_changed =
                !Arc::ptr_eq(&rules.restrictions, &now.restrictions) || rules.is_guarded != now.is_guarded;
            *rules = now;
            has_changed && !rules.restrictions.revocations.is_empty()
        });
    }

    /// Records a connection. The returned future ends with a reason once its certificate is revoked.
    pub(crate) fn until_revoked(
        &self,
        presented: &[CertificateDer<'_>],
        source: &Source,
    ) -> BoxFuture<'static, String> {
        // A client with a certificate from etcd's CA must stay refused wherever etcd has refused it.
        let is_foreign = || presented.first().is_some_and(|own| pki::Identity::from_certificate(own).is_err());
        let chain = self.lists.chain(presented).map(|chain| if is_foreign() { chain.as_in_etcd() } else { chain });
        let listed = self.lists.until_listed(chain.clone());
        // Only a list can revoke the certificate of a node.
        let Some(certificate) = presented.first().and_then(|own| ClientCertificate::parse(own)) else { return listed };
        let connection = self.remember(certificate.clone(), chain);
        source.attach(certificate.clone());
        let address = source.address();
        let (mut rules, access_log) = (self.rules.subscribe(), self.access_log.clone());
        Box::pin(async move {
            let _connection = connection;
            let in_state = async {
                loop {
                    let refusal = rules.borrow_and_update().refusal(&certificate);
                    if let Some(reason) = refusal {
                        return reason;
                    }
                    if rules.changed().await.is_err() {
                        return pending().await;
                    }
                }
            };
            // `tokio::select!` may yield before it polls a branch, but the first poll decides about admission.
            let reason = match select(listed, pin!(in_state)).await {
                Either::Left((reason, _)) => format!("{reason}; {ASK_FOR_CERTIFICATE}"),
                Either::Right((reason, _)) => reason,
            };
            access_log.denied(Some(&certificate.user), address, "connect", &reason);
            reason
        })
    }

    /// Returns the reason if the certificate of an open connection is revoked.
    pub(crate) fn revocation(&self, source: &Source) -> Option<String> {
        Rules::of(&self.shared).refusal(source.attachment()?)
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
        let revocations = rules.restrictions.revocations.iter();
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

    fn is_revoked(&self, rules: &Rules, seen: &Seen) -> bool {
        rules.refusal(&seen.certificate).or_else(|| self.lists.refusal(seen.chain.as_ref())).is_some()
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
