//! The certificates with which clients connect, and the check against the revocations in the state.

use crate::node::access_log::AccessLog;
use futures_util::future::{BoxFuture, FutureExt, pending};
use parking_lot::Mutex;
use pki::internal::revocation::ClientCertificate;
use protocol::internal::Source;
use protocol::internal::formats::unix_seconds;
use protocol::internal::operations as wire;
use replica::internal::shared_state::SharedState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;
use storage::internal::Restrictions;
use tokio::sync::watch;

/// The number of certificates that a node remembers.
const SEEN_MAX: usize = 4096;

/// Remembers the certificates of clients, and ends the connections of revoked certificates.
pub(crate) struct ClientCertificates {
    shared: Arc<SharedState>,
    access_log: Arc<AccessLog>,
    rules: watch::Sender<Rules>,
    /// Each certificate by its ID, with the time of its latest connection.
    seen: Mutex<BTreeMap<String, (ClientCertificate, u64)>>,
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
    pub(crate) fn new(shared: Arc<SharedState>, access_log: Arc<AccessLog>) -> ClientCertificates {
        ClientCertificates { rules: watch::Sender::new(Rules::of(&shared)), shared, access_log, seen: Mutex::default() }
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
    pub(crate) fn until_revoked(&self, der: &[u8], source: &Source) -> BoxFuture<'static, String> {
        let Some(certificate) = ClientCertificate::parse(der) else { return pending().boxed() };
        self.remember(certificate.clone());
        source.attach(certificate.clone());
        let address = source.address();
        let (mut rules, access_log) = (self.rules.subscribe(), self.access_log.clone());
        Box::pin(async move {
            loop {
                let refusal = rules.borrow_and_update().refusal(&certificate);
                if let Some(reason) = refusal {
                    access_log.denied(Some(&certificate.user), address, "connect", &reason);
                    return reason;
                }
                if rules.changed().await.is_err() {
                    return pending().await;
                }
            }
        })
    }

    /// Returns the reason if the certificate of an open connection is revoked.
    pub(crate) fn revocation(&self, source: &Source) -> Option<String> {
        Rules::of(&self.shared).refusal(source.attachment()?)
    }

    pub(crate) fn list(&self) -> wire::ClientCertificates {
        let rules = self.rules.borrow().clone();
        let describe = |(certificate, last_connected): &(ClientCertificate, u64)| wire::ClientCertificate {
            id: certificate.id.clone(),
            user: certificate.user.clone(),
            issued: certificate.issued,
            expires: certificate.expires,
            last_connected: *last_connected,
            is_revoked: rules.refusal(certificate).is_some(),
        };
        let revocations = rules.restrictions.revocations.iter();
        wire::ClientCertificates {
            seen: self.seen.lock().values().map(describe).collect(),
            revocations: revocations.map(|(subject, time)| (String::from_utf8_lossy(subject).into(), *time)).collect(),
        }
    }

    fn remember(&self, certificate: ClientCertificate) {
        let mut seen = self.seen.lock();
        seen.insert(certificate.id.clone(), (certificate, unix_seconds(SystemTime::now())));
        if seen.len() > SEEN_MAX
            && let Some(oldest) = seen.values().min_by_key(|(_, time)| *time).map(|(oldest, _)| oldest.id.clone())
        {
            seen.remove(&oldest);
        }
    }
}
