//! Applies a node's revocation lists to its connections (`docs/decisions/0024-revocation.md`).
//!
//! Whoever serves a connection waits for [`Revocations::until_listed`] beside its other work. A task
//! of its own could not do that, because its handle would keep the connection open.

use futures_util::future::{BoxFuture, FutureExt, pending};
use pki::revocation_list::{Chain, RevocationLists};
use std::sync::Arc;
use tokio::sync::watch;

/// The revocation lists that are in effect. By default there are none, and no certificate is parsed.
#[derive(Debug, Clone, Default)]
pub struct Revocations(Option<watch::Receiver<Arc<RevocationLists>>>);

impl Revocations {
    /// Follows the lists in this channel.
    #[must_use]
    pub fn following(lists: watch::Receiver<Arc<RevocationLists>>) -> Revocations {
        Revocations(Some(lists))
    }

    /// Prepares certificates in DER for the other methods. Returns `None` if there are no lists.
    #[must_use]
    pub fn chain(&self, certificates: &[impl AsRef<[u8]>]) -> Option<Chain> {
        self.0.as_ref().map(|_| Chain::of(certificates))
    }

    /// Returns the reason why the lists refuse a chain.
    #[must_use]
    pub fn refusal(&self, chain: Option<&Chain>) -> Option<String> {
        self.0.as_ref()?.borrow().refusal(chain?)
    }

    /// Returns a future that ends with a reason as soon as the lists refuse a chain. If they do so
    /// already, the first poll returns the reason.
    pub fn until_listed(&self, chain: Option<Chain>) -> BoxFuture<'static, String> {
        let Some((mut lists, chain)) = self.0.clone().zip(chain) else { return pending().boxed() };
        Box::pin(async move {
            loop {
                let refusal = lists.borrow_and_update().refusal(&chain);
                if let Some(reason) = refusal {
                    return reason;
                }
                if lists.changed().await.is_err() {
                    return pending().await;
                }
            }
        })
    }

    /// Returns the lists, which are empty by default.
    #[must_use]
    pub fn lists(&self) -> Arc<RevocationLists> {
        self.0.as_ref().map(|lists| lists.borrow().clone()).unwrap_or_default()
    }
}
