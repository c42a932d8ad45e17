//! Locks, with fencing tokens.
//!
//! A lock is a [queue](mod@crate::coordination::queue) whose first client holds the lock for as
//! long as its lease lasts. The client keeps the lease alive in the background, and
//! [`LockGuard::lost`] returns when the lease is lost. No distributed lock can promise more: a
//! process that was suspended may act briefly after another process has acquired the lock. Where
//! that matters, send the fencing token, [`LockGuard::token`], with every action that the lock
//! protects. The receiver of the actions must reject any token that is lower than the highest token
//! it has seen.

use crate::client::Client;
use crate::coordination::lease::{LeaseLoss, RevokedLease};
use crate::coordination::queue::{self, Predecessor, QueueEntry, QueueError};
use crate::error::Error;
use bytes::Bytes;
use pki::describe_holder;
use std::time::Duration;

/// The default time to live of a lock.
pub const LOCK_TTL_DEFAULT: Duration = Duration::from_secs(10);

/// After a wait this long, the new holder updates the time in its description.
const DESCRIPTION_REFRESH_AFTER: Duration = Duration::from_secs(1);

/// A lock to acquire.
///
/// ```no_run
/// # async fn example(client: raftkv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use raftkv_client::Lock;
/// let guard = client.lock(Lock::new("backup")).await?;
/// tokio::select! {
///     loss = guard.lost() => eprintln!("somebody else may hold it now: {loss}"),
///     () = make_a_backup(guard.token()) => { guard.unlock().await?; }
/// }
/// # Ok(())
/// # }
/// # async fn make_a_backup(token: u64) {}
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lock {
    name: Bytes,
    /// By default the key describes this process.
    value: Option<Bytes>,
    ttl: Duration,
}

impl Lock {
    /// The lock with this name, which must not be empty. Its keys start with `NAME/@`.
    pub fn new(name: impl Into<Bytes>) -> Lock {
        Lock { name: name.into(), value: None, ttl: LOCK_TTL_DEFAULT }
    }

    /// Sets how long the lock stays held if its holder disappears without unlocking. The default is
    /// [`LOCK_TTL_DEFAULT`]. A shorter time frees the lock sooner, but a shorter outage is then
    /// enough to lose it.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Lock {
        self.ttl = ttl;
        self
    }

    /// Sets the value of the lock's key, which identifies the holder and can be read with
    /// [`Client::elected`]. The default is [`describe_holder`]: the user, host, process and time.
    #[must_use]
    pub fn value(mut self, value: impl Into<Bytes>) -> Lock {
        self.value = Some(value.into());
        self
    }

    fn value_or_description(&self) -> Bytes {
        self.value.clone().unwrap_or_else(|| describe_holder().into())
    }
}

/// Why a lock was not acquired.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LockError {
    /// The lease was lost while waiting. Try again.
    #[error("the position in the lock's queue was lost: {0}")]
    Lost(LeaseLoss),
    /// A request failed with an error that is not retryable.
    #[error(transparent)]
    Request(#[from] Error),
}

impl From<QueueError> for LockError {
    fn from(error: QueueError) -> LockError {
        match error {
            QueueError::Lost(loss) => LockError::Lost(loss),
            QueueError::Request(error) => LockError::Request(error),
        }
    }
}

/// A lock that is held until it is unlocked or lost. If the guard is dropped, the lock stays held
/// until its lease expires.
#[derive(Debug)]
pub struct LockGuard {
    entry: QueueEntry,
}

impl Client {
    /// Acquires a lock, and waits as long as necessary. If the future is dropped earlier, its entry
    /// stays in the queue for the lock's time to live. [`Client::lock_unless`] can leave the queue
    /// immediately.
    ///
    /// # Errors
    /// [`LockError::Lost`] when the cluster could not be reached for the lock's time to live;
    /// [`LockError::Request`] when a retry would not help.
    pub async fn lock(&self, lock: Lock) -> Result<LockGuard, LockError> {
        let taken = self.lock_unless(lock, std::future::pending::<()>()).await?;
        Ok(taken.expect("a future that never completes cannot cancel the lock request"))
    }

    /// Acquires a lock, unless `given_up` completes first. In that case, leaves the queue and
    /// returns `None`.
    ///
    /// ```no_run
    /// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::LockError> {
    /// use raftkv_client::Lock;
    /// use std::time::Duration;
    /// let timeout = tokio::time::sleep(Duration::from_secs(30));
    /// match client.lock_unless(Lock::new("backup"), timeout).await? {
    ///     Some(guard) => println!("it is ours, with token {}", guard.token()),
    ///     None => println!("somebody has had it for half a minute"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::lock`].
    pub async fn lock_unless(&self, lock: Lock, given_up: impl Future) -> Result<Option<LockGuard>, LockError> {
        let began = self.clock().now();
        let value = lock.value_or_description();
        let entry = queue::enter_and_wait(self, (&lock.name, &value, lock.ttl), given_up).await?;
        let has_waited = self.clock().now() >= began + DESCRIPTION_REFRESH_AFTER;
        if let Some(entry) = entry.as_ref().filter(|_| lock.value.is_none() && has_waited) {
            self.refresh_description(entry);
        }
        Ok(entry.map(|entry| LockGuard { entry }))
    }

    /// Updates the description in the key, whose time is still the start of the wait. Does not wait
    /// for the response.
    fn refresh_description(&self, entry: &QueueEntry) {
        let (client, value_update) = (self.clone(), entry.value_update(describe_holder()));
        tokio::spawn(async move {
            if let Err(error) = client.transaction(value_update).await {
                tracing::debug!(%error, "cannot update the lock's key, so the key still shows the time at which the wait began, not the time at which the lock was acquired");
            }
        });
    }

    /// Acquires a lock if nobody else holds it or waits for it.
    ///
    /// # Errors
    /// As [`Client::lock`].
    pub async fn try_lock(&self, lock: Lock) -> Result<Option<LockGuard>, LockError> {
        if queue::first(self, &queue::prefix_of(&lock.name)?).await?.is_some() {
            return Ok(None);
        }
        let request = (&lock.name, &lock.value_or_description(), lock.ttl);
        let entry = queue::enter(self, request, std::future::pending::<()>()).await?;
        let entry = entry.expect("a future that never completes cannot cancel the lock request");
        match entry.ahead().await {
            Ok(Predecessor::Nobody) => Ok(Some(LockGuard { entry })),
            Ok(Predecessor::EntryGone) => Err(LockError::Lost(entry.loss_reason().await)),
            Ok(Predecessor::Somebody(_)) => {
                entry.leave().await;
                Ok(None)
            }
            Err(error) => {
                entry.leave().await;
                Err(error.into())
            }
        }
    }
}

impl LockGuard {
    /// The fencing token. It is greater than that of every earlier holder.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.entry.create_revision
    }

    /// The key of this holder. It exists, with [`LockGuard::token`] as its create revision, for as
    /// long as the lock is held. A transaction that compares this takes effect only under the lock.
    ///
    /// ```no_run
    /// # use raftkv_client::{Client, Error, LockGuard};
    /// # async fn example(client: Client, guard: LockGuard) -> Result<(), Error> {
    /// use raftkv_client::{Compare, Operation, Transaction};
    /// let held = Compare::create_revision(guard.key().clone()).equals(guard.token());
    /// let fenced = Transaction::new().when(held).then(Operation::put(("state", "done")));
    /// let outcome = client.transaction(fenced).await?;
    /// assert!(outcome.succeeded, "the lock was lost before the write");
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn key(&self) -> &Bytes {
        &self.entry.key
    }

    /// Returns whether the lock's lease is lost. Only [`lost`](Self::lost) also detects that its
    /// key was deleted.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.entry.lease.is_lost()
    }

    /// Waits until the lock is lost: its lease expired, was revoked or was not kept alive, or its
    /// key was deleted or overwritten.
    pub async fn lost(&self) -> LeaseLoss {
        self.entry.lost().await
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// As [`Client::revoke_lease`]. The lock is then released after its time to live.
    pub async fn unlock(self) -> Result<RevokedLease, Error> {
        self.entry.lease.revoke().await
    }
}
