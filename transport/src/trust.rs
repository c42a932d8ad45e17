//! Applies a change of the trusted CAs to open connections.
//!
//! TLS checks a certificate only during the handshake. Whoever serves a connection therefore also waits for
//! [`Trust::until_lost`], which repeats that check after each change.

use futures_util::future::{BoxFuture, pending};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// No connection takes this long from the beginning of its handshake until it is served.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(60);

/// The CAs that a port trusts at the moment. All clones follow a change.
#[derive(Debug, Clone)]
pub struct Trust(watch::Sender<Current>);

#[derive(Debug)]
struct Current {
    verifier: Arc<dyn ClientCertVerifier>,
    changed_at: Option<Instant>,
}

impl Trust {
    pub(crate) fn new(verifier: Arc<dyn ClientCertVerifier>) -> Trust {
        Trust(watch::Sender::new(Current { verifier, changed_at: None }))
    }

    /// Trusts the CAs of `other` from now on.
    pub fn replace(&self, other: &Trust) {
        let verifier = other.0.borrow().verifier.clone();
        self.0.send_replace(Current { verifier, changed_at: Some(Instant::now()) });
    }

    /// Returns a future that ends with a reason as soon as a chain that has passed a handshake would no longer pass it.
    /// If that is already the case, the first poll returns the reason.
    pub fn until_lost(&self, chain: &[CertificateDer<'_>]) -> BoxFuture<'static, String> {
        let chain: Vec<_> = chain.iter().map(|certificate| certificate.clone().into_owned()).collect();
        let connected_at = UnixTime::now();
        let mut current = self.0.subscribe();
        Box::pin(async move {
            let Some((own, intermediates)) = chain.split_first() else { return pending().await };
            let mut may_differ = current.borrow().changed_at.is_some_and(|at| at.elapsed() < HANDSHAKE_TIME_MAX);
            loop {
                let verifier = current.borrow().verifier.clone();
                if may_differ && verifier.verify_client_cert(own, intermediates, connected_at).is_err() {
                    return "the CA of the certificate is no longer trusted".to_owned();
                }
                if current.changed().await.is_err() {
                    return pending().await;
                }
                may_differ = true;
            }
        })
    }
}
