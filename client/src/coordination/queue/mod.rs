//! A queue of clients that wait for the same resource. Locks and elections are built on it.
//!
//! Each client in the queue creates a key `NAME/@LEASE`, where `NAME` is the queue's name and
//! `LEASE` is the client's lease ID in hexadecimal. Other keys under `NAME/`, and other queues
//! whose names begin with `NAME/`, do not interfere, because no queue's name contains `/@`. The
//! queue is ordered by the `create_revision` of the keys, lowest first. Every client except the
//! first waits until its predecessor's key is deleted and then checks again, so a deletion wakes
//! only one client. A key is deleted with its lease, so a client that hangs is skipped once its
//! lease expires.
//!
//! etcd's clients share the same queue: see [`reading`].
//!
//! The `create_revision` is also the *fencing token*. A client that reaches the front later has a
//! greater token. A service that receives a token with each command can therefore reject the
//! commands of an earlier client that does not know yet that its lease is lost.

mod reading;

pub(crate) use reading::all_entries;

use crate::client::Client;
use crate::coordination::lease::{Lease, LeaseLoss};
use crate::coordination::waiting::{Backoff, wait_for_change};
use crate::error::Error;
use bytes::{Bytes, BytesMut};
use protocol::kv::KeyValue;
use protocol::kv::Put;
use protocol::kv::{Compare, Operation, Transaction};
use reading::{Found, SearchTarget, find};
use std::time::Duration;

/// How long to wait for the reason why an entry was lost. Its holder has to stop soon, whatever the
/// reason.
const LEASE_ANSWER_MAX: Duration = Duration::from_millis(500);
/// Separates the name of a queue from the rest of its keys.
const SEPARATOR: &[u8] = b"/@";

/// A client's entry in the queue, which lasts as long as its lease.
#[derive(Debug)]
pub(crate) struct QueueEntry {
    pub(crate) client: Client,
    pub(crate) lease: Lease,
    pub(crate) prefix: Bytes,
    pub(crate) key: Bytes,
    /// The fencing token.
    pub(crate) create_revision: u64,
}

/// Why a client did not get to the front.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum QueueError {
    Lost(LeaseLoss),
    Request(Error),
}

impl From<Error> for QueueError {
    fn from(error: Error) -> QueueError {
        QueueError::Request(error)
    }
}

/// The predecessor in the queue.
pub(crate) enum Predecessor {
    Nobody,
    Somebody(KeyValue),
    /// The client's own entry no longer exists.
    EntryGone,
}

/// The prefix of the queue's keys.
pub(crate) fn prefix_of(name: &Bytes) -> Result<Bytes, Error> {
    if name.is_empty() {
        let cause = "the name of a lock or election is empty".to_owned();
        return Err(Error::Invalid { endpoint: String::new(), cause, reason: None });
    }
    if name.windows(SEPARATOR.len()).any(|part| part == SEPARATOR) {
        let cause = "the name of a lock or election must not contain \"/@\", which is reserved for the keys of its \
             queue"
            .to_owned();
        return Err(Error::Invalid { endpoint: String::new(), cause, reason: None });
    }
    let mut prefix = BytesMut::from(name.as_ref());
    prefix.extend_from_slice(SEPARATOR);
    Ok(prefix.freeze())
}

/// Joins the queue with a new lease. Returns `None` if `given_up` completes first.
pub(crate) async fn enter(
    client: &Client,
    request: (&Bytes, &Bytes, Duration),
    mut given_up: impl Future + Unpin,
) -> Result<Option<QueueEntry>, QueueError> {
    let (name, value, ttl) = request;
    let prefix = prefix_of(name)?;
    let lease = tokio::select! {
        lease = client.grant_lease(ttl) => lease?,
        // If the lease was created, it has no key and nobody waits for it.
        _ = &mut given_up => return Ok(None),
    };
    let mut key = BytesMut::from(prefix.as_ref());
    key.extend_from_slice(format!("{:016x}", lease.id()).as_bytes());
    let key = key.freeze();
    let entered = tokio::select! {
        biased;
        loss = lease.lost() => return Err(QueueError::Lost(loss)),
        put = put_key(client, &key, value, lease.id()) => put.map(Some),
        _ = given_up => Ok(None),
    };
    match entered {
        Ok(Some(create_revision)) => {
            Ok(Some(QueueEntry { client: client.clone(), lease, prefix, key, create_revision }))
        }
        Ok(None) => {
            // The key may exist, and others would wait for it.
            leave(lease).await;
            Ok(None)
        }
        Err(error) => {
            leave(lease).await;
            Err(error.into())
        }
    }
}

/// Revokes the lease if the cluster can be reached, so that the next client need not wait for it to
/// expire.
async fn leave(lease: Lease) {
    if lease.is_lost() {
        return;
    }
    if let Err(error) = lease.revoke().await {
        tracing::debug!(%error, "cannot revoke the lease of the queue entry; the entry remains until the lease expires");
    }
}

/// Creates the key if it does not exist, and returns its create revision in either case. Nobody
/// else creates it, so it is safe to retry.
async fn put_key(client: &Client, key: &Bytes, value: &Bytes, lease: u64) -> Result<u64, Error> {
    let put = Put::new(key.clone(), value.clone()).lease(lease);
    let transaction = Transaction::new()
        .when(Compare::absent(key.clone()))
        .then(Operation::put(put))
        .otherwise(Operation::get(key.clone()));
    let mut backoff = Backoff::default();
    loop {
        match client.transaction(transaction.clone()).await {
            Ok(outcome) if outcome.succeeded => return Ok(outcome.revision),
            Ok(outcome) => {
                // A key that vanished between the compare and the get was deleted with its lease.
                // The next attempt reports that.
                if let Some(kv) = outcome.operations.first().and_then(|found| found.pairs().first()) {
                    return Ok(kv.create_revision);
                }
            }
            Err(error) if is_transient(&error) => {
                tracing::debug!(%error, "cannot join the queue yet");
            }
            Err(error) => return Err(error),
        }
        backoff.pause().await;
    }
}

/// Returns whether the error is transient, so that a waiting caller need not see it.
pub(crate) fn is_transient(error: &Error) -> bool {
    matches!(error, Error::Unavailable { .. } | Error::TimedOut { .. } | Error::OutcomeUnknown { .. })
}

/// Returns the first entry in the queue, which is the key that was created first.
pub(crate) async fn first(client: &Client, prefix: &Bytes) -> Result<Option<KeyValue>, Error> {
    Ok(find(client, prefix, SearchTarget::First).await?.entry)
}

/// Joins the queue and waits to reach the front. If `given_up` completes first, leaves the queue
/// and returns `None`.
pub(crate) async fn enter_and_wait(
    client: &Client,
    request: (&Bytes, &Bytes, Duration),
    given_up: impl Future,
) -> Result<Option<QueueEntry>, QueueError> {
    let mut given_up = std::pin::pin!(given_up);
    let Some(entry) = enter(client, request, given_up.as_mut()).await? else { return Ok(None) };
    let waited = tokio::select! {
        waited = entry.wait() => waited.map(|()| true),
        _ = given_up => Ok(false),
    };
    match waited {
        Ok(true) => Ok(Some(entry)),
        Ok(false) => {
            entry.leave().await;
            Ok(None)
        }
        Err(error) => {
            entry.leave().await;
            Err(error)
        }
    }
}

impl QueueEntry {
    /// Leaves the queue if the cluster can be reached, so that the next client need not wait for
    /// the lease to expire.
    pub(crate) async fn leave(self) {
        leave(self.lease).await;
    }

    /// Returns a transaction that changes the value of the key if the entry still exists.
    pub(crate) fn value_update(&self, value: impl Into<Bytes>) -> Transaction {
        let put = Put::new(self.key.clone(), value).keep_lease();
        let is_there = Compare::create_revision(self.key.clone()).equals(self.create_revision);
        Transaction::new().when(is_there).then(Operation::put(put))
    }

    /// Waits until nobody is ahead. Retries after failures for as long as the lease lasts.
    async fn wait(&self) -> Result<(), QueueError> {
        tokio::select! {
            biased;
            loss = self.lease.lost() => Err(QueueError::Lost(loss)),
            outcome = self.wait_for_those_ahead() => outcome,
        }
    }

    async fn wait_for_those_ahead(&self) -> Result<(), QueueError> {
        let mut backoff = Backoff::default();
        loop {
            let outcome = match self.ahead().await {
                Ok(Predecessor::Nobody) => return Ok(()),
                Ok(Predecessor::EntryGone) => return Err(QueueError::Lost(self.loss_reason().await)),
                Ok(Predecessor::Somebody(ahead)) => {
                    let is_there = |kv: &KeyValue| kv.create_revision == ahead.create_revision;
                    wait_for_change(&self.client, &ahead.key, is_there).await
                }
                Err(error) => Err(error),
            };
            match outcome {
                Ok(()) => backoff = Backoff::default(),
                Err(error) if is_transient(&error) => {
                    tracing::debug!(%error, "continuing to wait in the queue");
                    backoff.pause().await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Finds the predecessor: the newest of the keys created earlier.
    pub(crate) async fn ahead(&self) -> Result<Predecessor, Error> {
        let wanted = SearchTarget::Before { key: &self.key, create_revision: self.create_revision };
        let Found { entry, own } = find(&self.client, &self.prefix, wanted).await?;
        if own.is_none_or(|kv| kv.create_revision != self.create_revision) {
            return Ok(Predecessor::EntryGone);
        }
        Ok(entry.map_or(Predecessor::Nobody, Predecessor::Somebody))
    }

    /// Determines why the key was deleted or replaced. A key that is deleted with its lease looks
    /// like any other delete, so this asks the cluster whether the lease still exists. Without a
    /// prompt response, it reports the loss of the key.
    pub(crate) async fn loss_reason(&self) -> LeaseLoss {
        if self.lease.is_lost() {
            // The key was lost with the lease.
            return self.lease.lost().await;
        }
        let id = self.lease.id();
        match tokio::time::timeout(LEASE_ANSWER_MAX, self.client.show_lease(id, false)).await {
            Ok(Err(Error::LeaseUnknown { .. })) => {
                let cause = format!(
                    "lease {id} was revoked or has expired, and the key {} was deleted with it",
                    self.key.escape_ascii()
                );
                LeaseLoss::Ended { cause }
            }
            Ok(_) | Err(_) => LeaseLoss::KeyGone { key: self.key.clone() },
        }
    }

    /// Waits until the entry is lost, because its lease or its key is gone.
    pub(crate) async fn lost(&self) -> LeaseLoss {
        tokio::select! {
            biased;
            loss = self.lease.lost() => loss,
            loss = async {
                self.key_gone().await;
                self.loss_reason().await
            } => loss,
        }
    }

    /// Waits until the key is deleted or is no longer attached to the lease.
    async fn key_gone(&self) {
        let mut backoff = Backoff::default();
        let is_own = |kv: &KeyValue| kv.create_revision == self.create_revision && kv.lease == Some(self.lease.id());
        loop {
            match wait_for_change(&self.client, &self.key, &is_own).await {
                Ok(()) => return,
                Err(error) => {
                    // There is time to retry while the lease lasts.
                    tracing::debug!(%error, "cannot watch the key of a queue entry at the moment");
                    backoff.pause().await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_line_lies_among_the_places_of_another() {
        for name in ["a", "a/b", "a@b", "@", "a/", "/"] {
            assert_eq!(prefix_of(&name.into()).unwrap(), format!("{name}/@"));
        }
        for name in ["", "a/@b", "/@", "a/@"] {
            assert!(matches!(prefix_of(&name.into()), Err(Error::Invalid { .. })), "{name}");
        }
    }
}
