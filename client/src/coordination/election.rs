//! Elections: one leader among several candidates, visible to everybody.
//!
//! An election is a [queue](mod@crate::coordination::queue) whose first client is the leader. The
//! leader publishes a value, usually its address, as the value of its key in the queue. The notes
//! on lost leases and fencing tokens for a [`lock`](crate::Lock) also apply here.
//!
//! An observer may miss leaders that came and went between two of its reads.

use crate::client::Client;
use crate::coordination::lease::{LeaseLoss, RevokedLease};
use crate::coordination::lock::LOCK_TTL_DEFAULT;
use crate::coordination::queue::{self, QueueEntry, QueueError};
use crate::coordination::waiting::Backoff;
use crate::error::Error;
use crate::kv::watch::WatchStream;
use bytes::Bytes;
use protocol::kv::KeyValue;
use protocol::kv::Range;
use protocol::kv::Watch;
use std::time::Duration;

/// An election to take part in.
///
/// ```no_run
/// # async fn example(client: raftkv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use raftkv_client::Election;
/// let leadership = client.campaign(Election::new("scheduler"), "10.0.0.7:9000").await?;
/// println!("leading, with token {}", leadership.token());
/// tokio::select! {
///     loss = leadership.lost() => eprintln!("somebody else may lead now: {loss}"),
///     _ = tokio::signal::ctrl_c() => { leadership.resign().await?; }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Election {
    name: Bytes,
    ttl: Duration,
}

impl Election {
    /// The election with this name, which must not be empty. Its keys start with `NAME/@`.
    pub fn new(name: impl Into<Bytes>) -> Election {
        Election { name: name.into(), ttl: LOCK_TTL_DEFAULT }
    }

    /// Sets how long leadership lasts if the leader disappears without resigning. The default is
    /// [`LOCK_TTL_DEFAULT`].
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Election {
        self.ttl = ttl;
        self
    }
}

/// The leader of an election.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Elected {
    /// The value that the leader published.
    pub value: Bytes,
    /// The leader's key.
    pub key: Bytes,
    /// The leader's fencing token, which is greater than the token of every earlier leader.
    pub token: u64,
}

impl From<KeyValue> for Elected {
    fn from(kv: KeyValue) -> Elected {
        Elected { value: kv.value, key: kv.key, token: kv.create_revision }
    }
}

/// Why a campaign or a proclamation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ElectionError {
    /// The lease was lost. Campaign again.
    #[error("the candidacy was lost: {0}")]
    Lost(LeaseLoss),
    /// A request failed with an error that is not retryable.
    #[error(transparent)]
    Request(#[from] Error),
}

impl From<QueueError> for ElectionError {
    fn from(error: QueueError) -> ElectionError {
        match error {
            QueueError::Lost(loss) => ElectionError::Lost(loss),
            QueueError::Request(error) => ElectionError::Request(error),
        }
    }
}

/// A handle to leadership, which lasts until it is resigned or lost. If the handle is dropped,
/// leadership lasts until its lease expires.
#[derive(Debug)]
pub struct Leadership {
    entry: QueueEntry,
}

/// Follows the leaders of an election.
#[derive(Debug)]
pub struct Observer {
    client: Client,
    prefix: Bytes,
    /// The watch that reports changes. `None` before the first read, and after the watch has
    /// failed.
    watch: Option<WatchStream>,
    /// The last result of [`Observer::next`], or `None` before the first call.
    last_reported: Option<Option<Elected>>,
}

impl Client {
    /// Campaigns with a value to publish, and waits until this client is elected. If the future is
    /// dropped earlier, the candidacy lasts for the election's time to live.
    /// [`Client::campaign_unless`] can withdraw it immediately.
    ///
    /// # Errors
    /// [`ElectionError::Lost`] when the cluster could not be reached for the election's time to
    /// live; [`ElectionError::Request`] when a retry would not help.
    pub async fn campaign(&self, election: Election, value: impl Into<Bytes>) -> Result<Leadership, ElectionError> {
        let won = self.campaign_unless(election, value, std::future::pending::<()>()).await?;
        Ok(won.expect("a future that never completes cannot cancel the campaign"))
    }

    /// Campaigns until `given_up` completes. In that case, withdraws the candidacy and returns
    /// `None`.
    ///
    /// # Errors
    /// As [`Client::campaign`].
    pub async fn campaign_unless(
        &self,
        election: Election,
        value: impl Into<Bytes>,
        given_up: impl Future,
    ) -> Result<Option<Leadership>, ElectionError> {
        let entry = queue::enter_and_wait(self, (&election.name, &value.into(), election.ttl), given_up).await?;
        Ok(entry.map(|entry| Leadership { entry }))
    }

    /// Returns the leader, or `None`. For a [lock](crate::Lock) with this name, returns its holder.
    ///
    /// # Errors
    /// Fails if no node responds in time.
    pub async fn elected(&self, name: impl Into<Bytes>) -> Result<Option<Elected>, Error> {
        Ok(queue::first(self, &queue::prefix_of(&name.into())?).await?.map(Elected::from))
    }

    /// Follows the leader and its published value.
    ///
    /// ```no_run
    /// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::Error> {
    /// let mut observer = client.observe("scheduler")?;
    /// loop {
    ///     match observer.next().await? {
    ///         Some(leader) => println!("{:?} leads", leader.value),
    ///         None => println!("nobody leads"),
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`] when the name is empty.
    pub fn observe(&self, name: impl Into<Bytes>) -> Result<Observer, Error> {
        Ok(Observer { client: self.clone(), prefix: queue::prefix_of(&name.into())?, watch: None, last_reported: None })
    }
}

impl Leadership {
    /// The fencing token. It is greater than that of every earlier leader.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.entry.create_revision
    }

    /// The key of this leader; see [`LockGuard::key`](crate::LockGuard::key).
    #[must_use]
    pub fn key(&self) -> &Bytes {
        &self.entry.key
    }

    /// Returns whether the leader's lease is lost. Only [`lost`](Self::lost) also detects that its
    /// key was deleted.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.entry.lease.is_lost()
    }

    /// Waits until leadership is lost: its lease expired, was revoked or was not kept alive, or its
    /// key was deleted or overwritten.
    pub async fn lost(&self) -> LeaseLoss {
        self.entry.lost().await
    }

    /// Publishes another value. Returns the revision at which observers see it.
    ///
    /// # Errors
    /// [`ElectionError::Lost`] if this client is no longer the leader, in which case nothing was
    /// published. Otherwise the errors of [`Client::put`].
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<u64, ElectionError> {
        let outcome = self.entry.client.transaction(self.entry.value_update(value)).await?;
        if outcome.succeeded { Ok(outcome.revision) } else { Err(ElectionError::Lost(self.entry.loss_reason().await)) }
    }

    /// Gives up leadership.
    ///
    /// # Errors
    /// As [`Client::revoke_lease`]. Leadership then ends after its time to live.
    pub async fn resign(self) -> Result<RevokedLease, Error> {
        self.entry.lease.revoke().await
    }
}

impl Observer {
    /// Waits until the leader or its value has changed since the last call, and returns the leader,
    /// or `None` if there is no leader. The first call does not wait for a change.
    ///
    /// # Errors
    /// Fails if an error is not retryable. The observer remains usable.
    pub async fn next(&mut self) -> Result<Option<Elected>, Error> {
        let mut backoff = Backoff::default();
        loop {
            match self.read_leader().await {
                Ok(elected) => {
                    if self.last_reported.as_ref() != Some(&elected) {
                        self.last_reported = Some(elected.clone());
                        return Ok(elected);
                    }
                    backoff = Backoff::default();
                    match self.watch.as_mut().expect("reading the leader starts the watch").next().await {
                        Ok(_) => continue,
                        Err(error) => {
                            self.watch = None;
                            if !matches!(error, Error::CompactedRevision { .. }) && !queue::is_transient(&error) {
                                return Err(error);
                            }
                            tracing::debug!(%error, "restarting the observation of the election");
                        }
                    }
                }
                Err(error) if queue::is_transient(&error) => {
                    tracing::debug!(%error, "continuing to observe the election")
                }
                Err(error) => return Err(error),
            }
            backoff.pause().await;
        }
    }

    /// Reads the leader, with a watch in place for later changes.
    async fn read_leader(&mut self) -> Result<Option<Elected>, Error> {
        if self.watch.is_none() {
            let watch = match self.client.watch(Watch::range(queue::all_entries(&self.prefix))).await {
                // A role may cover only `NAME/@`.
                Err(Error::Permission { .. }) => {
                    self.client.watch(Watch::range(Range::prefix(self.prefix.clone()))).await
                }
                watch => watch,
            };
            self.watch = Some(watch?);
        }
        Ok(queue::first(&self.client, &self.prefix).await?.map(Elected::from))
    }
}
