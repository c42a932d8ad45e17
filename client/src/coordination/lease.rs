//! Leases, to which keys can be attached.
//!
//! A lease expires if it is not kept alive within its time to live, and it can also be revoked. In
//! both cases its keys are deleted. [`Client::grant_lease`] creates a lease and keeps it alive in
//! the background until its handle, [`Lease`], is dropped. The individual operations are
//! [`Client::create_lease`], [`Client::keep_lease_alive`], [`Client::revoke_lease`],
//! [`Client::show_lease`] and [`Client::list_leases`].
//!
//! # When a lease is lost
//!
//! The cluster counts the time to live from when it receives a keep-alive. The client counts from
//! when it sent the keep-alive, which is earlier, so the client considers the lease lost before the
//! lease expires in the cluster. From then on, [`Lease::is_lost`] always returns true, regardless
//! of later responses.
//!
//! The client also counts the time during which its machine was suspended, if the system has a
//! clock for that (`CLOCK_BOOTTIME` on Linux). After the machine resumes, [`Lease::is_lost`] is
//! correct immediately, and [`Lease::lost`] returns within a quarter of a second. A process may
//! still act during that quarter of a second, although another process has taken over. To guard
//! against that, send the fencing token of a [lock](crate::LockGuard) with each action.
//!
//! Dropping the handle does not revoke the lease. Instead, the lease expires after its time to
//! live. [`Lease::revoke`] revokes the lease immediately.

use crate::client::{Client, Deadline, unexpected_response};
use crate::error::{Error, Human};
use crate::routing::clock::Clock;
use crate::routing::policy::Purpose;
use bytes::Bytes;
use protocol::kv::{header, milliseconds};
use protocol::proto::client as wire;
use protocol::{Request, Response};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The number of keep-alives per time to live. Two of them may be lost.
const KEEP_ALIVES: u32 = 3;
/// The pause after a failed keep-alive is the time to live divided by this number.
const RETRY_DIVISOR: u32 = 20;
/// A timer that fires this late means that the process did not run meanwhile.
const SUSPENSION_MIN: Duration = Duration::from_secs(1);

/// A lease to create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewLease {
    id: u64,
    ttl: Duration,
}

impl NewLease {
    /// A lease with this time to live, in whole milliseconds from [`LEASE_TTL_MIN`](crate::LEASE_TTL_MIN) to
    /// [`LEASE_TTL_MAX`](crate::LEASE_TTL_MAX). It gets the next free ID.
    #[must_use]
    pub fn new(ttl: Duration) -> NewLease {
        NewLease { id: 0, ttl }
    }

    /// Sets the ID, which must be unused and from 1 to 9,223,372,036,854,775,807.
    #[must_use]
    pub fn with_id(mut self, id: u64) -> NewLease {
        self.id = id;
        self
    }
}

/// A lease that was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrantedLease {
    /// The lease ID.
    pub id: u64,
    /// Its time to live.
    pub ttl: Duration,
}

/// A lease that was revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevokedLease {
    /// The store's revision afterwards.
    pub revision: u64,
    /// How many keys were deleted with it.
    pub deleted: u64,
}

/// A lease, as the cluster knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseInfo {
    /// The lease ID.
    pub id: u64,
    /// Its time to live.
    pub ttl: Duration,
    /// The remaining time to live, by the cluster's clock.
    pub remaining: Duration,
    /// How many keys are attached to it.
    pub key_count: u64,
    /// Whether a put created it for its key alone.
    pub of_one_key: bool,
}

/// One page of a list of leases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseList {
    /// The leases, ordered by ID.
    pub leases: Vec<LeaseInfo>,
    /// Whether there are more leases. To get the next page, list the leases after the last ID.
    pub more: bool,
}

impl From<wire::Lease> for LeaseInfo {
    fn from(lease: wire::Lease) -> LeaseInfo {
        let wire::Lease { id, ttl_ms, remaining_ms, key_count, of_one_key } = lease;
        let (ttl, remaining) = (Duration::from_millis(ttl_ms), Duration::from_millis(remaining_ms));
        LeaseInfo { id, ttl, remaining, key_count, of_one_key }
    }
}

/// Why a lease was lost.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaseLoss {
    /// The lease was not kept alive in time, and may have expired.
    #[error("the lease was not kept alive within {}: {cause}", Human(*ttl))]
    NotKeptAlive {
        /// Its time to live.
        ttl: Duration,
        /// How the last keep-alive failed.
        cause: String,
    },
    /// The lease was not kept alive in time because the process did not run: it was stopped, or its
    /// machine was suspended or overloaded. The cluster may have been healthy.
    #[error("this process or its machine was paused for {} s, so the lease was not kept alive within {}", standstill.as_secs(), Human(*ttl))]
    StoodStill {
        /// Its time to live.
        ttl: Duration,
        /// How long the process did not run.
        standstill: Duration,
    },
    /// The lease was revoked, or has expired by the cluster's clock.
    #[error("{cause}")]
    Ended {
        /// The cluster's message.
        cause: String,
    },
    /// The key of the lock or election was deleted, or overwritten without the lease. This is also
    /// reported if the key is gone and the cluster does not confirm whether the lease still exists.
    #[error("the key {} was deleted or overwritten", key.escape_ascii())]
    KeyGone {
        /// The key.
        key: Bytes,
    },
}

/// A lease that is kept alive until this handle is dropped. It counts as lost once no keep-alive
/// has succeeded for its time to live, or once the cluster reports that it no longer exists.
///
/// ```no_run
/// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::Error> {
/// use raftkv_client::Put;
/// use std::time::Duration;
/// let lease = client.grant_lease(Duration::from_secs(10)).await?;
/// client.put(Put::new("services/web/7", "10.0.0.7:80").lease(lease.id())).await?;
/// tokio::select! {
///     loss = lease.lost() => println!("others do not see us any more: {loss}"),
///     _ = tokio::signal::ctrl_c() => { lease.revoke().await?; }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Lease {
    client: Client,
    granted: GrantedLease,
    state: watch::Receiver<State>,
    keeper: JoinHandle<()>,
}

#[derive(Debug, Clone)]
enum State {
    Held(Held),
    Lost(LeaseLoss),
}

/// The deadlines of a held lease, by the client's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Held {
    /// When the lease expires if no further keep-alive succeeds.
    until: Instant,
    /// When the keep-alive task acts next, which is `until` at the latest. If the task has not
    /// acted by then, the process did not run.
    acts_by: Instant,
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

impl Lease {
    /// The lease ID, for [`Put::lease`](crate::Put::lease).
    #[must_use]
    pub fn id(&self) -> u64 {
        self.granted.id
    }

    /// Its time to live.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.granted.ttl
    }

    /// Returns when the lease will be lost if no further keep-alive succeeds, or `None` if it is
    /// already lost. Call this again after the machine was suspended, because the cluster counts
    /// that time and an `Instant` does not.
    #[must_use]
    pub fn held_until(&self) -> Option<Instant> {
        // Read before the clock, so that a pause in between makes the result too early, not too
        // late.
        let now = Instant::now();
        match &*self.state.borrow() {
            State::Held(held) => {
                let left = held.until.saturating_duration_since(self.client.clock().now());
                (!left.is_zero()).then(|| now + left)
            }
            State::Lost(_) => None,
        }
    }

    /// Whether the lease is lost.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.held_until().is_none()
    }

    /// Waits until the lease is lost, and returns the reason.
    pub async fn lost(&self) -> LeaseLoss {
        let clock = self.client.clock();
        let mut state = self.state.clone();
        loop {
            let held = match &*state.borrow_and_update() {
                State::Lost(loss) => return loss.clone(),
                State::Held(held) => *held,
            };
            // The deadline also applies if the keep-alive task gets no chance to report it.
            tokio::select! {
                changed = state.changed() => if changed.is_err() {
                    return not_kept_alive(self.granted.ttl, "the keep-alive task has stopped");
                },
                () = clock.sleep_until(held.until) => {
                    let passed = matches!(&*state.borrow(), State::Held(now) if *now == held);
                    if passed {
                        return too_late(clock, self.granted.ttl, held.acts_by, "no response to the keep-alive");
                    }
                }
            }
        }
    }

    /// Revokes the lease and deletes its keys.
    ///
    /// # Errors
    /// The errors of [`Client::revoke_lease`]. The lease is no longer kept alive in any case.
    pub async fn revoke(self) -> Result<RevokedLease, Error> {
        self.keeper.abort();
        self.client.revoke_lease(self.granted.id).await
    }
}

fn not_kept_alive(ttl: Duration, cause: impl Into<String>) -> LeaseLoss {
    LeaseLoss::NotKeptAlive { ttl, cause: cause.into() }
}

/// Returns why a lease was not kept alive in time. The cause is `otherwise`, unless the process did
/// not run when it had to act.
fn too_late(clock: &Clock, ttl: Duration, acts_by: Instant, otherwise: impl Into<String>) -> LeaseLoss {
    match clock.now().saturating_duration_since(acts_by) {
        standstill if standstill >= SUSPENSION_MIN => LeaseLoss::StoodStill { ttl, standstill },
        _ => not_kept_alive(ttl, otherwise),
    }
}

impl Client {
    /// Creates a lease and keeps it alive until the handle is dropped, with a keep-alive after each
    /// third of its time to live.
    ///
    /// # Errors
    /// As [`Client::create_lease`].
    pub async fn grant_lease(&self, ttl: Duration) -> Result<Lease, Error> {
        let deadline = Deadline::after(self.timeout());
        loop {
            let sent = self.clock().now();
            let granted = self.create_lease(NewLease::new(ttl)).await?;
            if !self.is_keep_alive_due(sent, granted.ttl) {
                return Ok(self.hold(granted, sent));
            }
            // The cluster may have created the lease on the first of several attempts, so part of
            // its time to live may already have elapsed.
            match self.hold_lease(granted.id).await {
                Err(Error::LeaseUnknown { cause, .. }) if !deadline.is_over() => {
                    tracing::debug!(%cause, "the lease expired before the cluster responded");
                }
                outcome => return outcome,
            }
        }
    }

    /// Keeps an existing lease alive until the handle is dropped.
    ///
    /// # Errors
    /// As [`Client::keep_lease_alive`].
    pub async fn hold_lease(&self, id: u64) -> Result<Lease, Error> {
        let mut sent = self.clock().now();
        let mut ttl = self.keep_lease_alive(id).await?;
        if self.is_keep_alive_due(sent, ttl) {
            // The request may have waited for a node to start. A node is responding now, so another
            // keep-alive gives a later deadline.
            sent = self.clock().now();
            ttl = self.keep_lease_alive(id).await?;
        }
        Ok(self.hold(GrantedLease { id, ttl }, sent))
    }

    /// Whether the next keep-alive is due, counted from when the last one was sent.
    fn is_keep_alive_due(&self, sent: Instant, ttl: Duration) -> bool {
        self.clock().now() >= sent + ttl / KEEP_ALIVES
    }

    fn hold(&self, granted: GrantedLease, sent: Instant) -> Lease {
        let held = Held::from(sent, granted.ttl, self.clock().now());
        let (state_sender, state) = watch::channel(State::Held(held));
        let keeper = tokio::spawn(keep_alive(self.clone(), granted, held, state_sender));
        Lease { client: self.clone(), granted, state, keeper }
    }

    /// Creates a lease that is not kept alive.
    ///
    /// ```no_run
    /// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::Error> {
    /// use raftkv_client::{NewLease, Put};
    /// use std::time::Duration;
    /// let lease = client.create_lease(NewLease::new(Duration::from_secs(3600))).await?;
    /// client.put(Put::new("invitation/7", "ann").lease(lease.id)).await?;
    /// let (info, keys) = client.show_lease(lease.id, true).await?;
    /// println!("{keys:?} go in {:?}", info.remaining);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::LeaseExists`] if the ID is in use, [`Error::TooMany`] if the limit on leases is
    /// reached, and [`Error::Invalid`] if the time to live is out of range. Otherwise the errors of
    /// [`Client::put`].
    pub async fn create_lease(&self, lease: NewLease) -> Result<GrantedLease, Error> {
        let NewLease { id, ttl } = lease;
        let request = wire::LeaseGrantRequest { id, ttl_ms: milliseconds(ttl), session: None };
        let (address, response) = self.write(Request::LeaseGrant(request)).await?;
        let Response::LeaseGrant(reply) = response else { return Err(unexpected_response(Purpose::Write, &address)) };
        Ok(GrantedLease { id: reply.id, ttl: Duration::from_millis(reply.ttl_ms) })
    }

    /// Renews a lease, and returns its time to live.
    ///
    /// # Errors
    /// [`Error::LeaseUnknown`] when there is no such lease. A keep-alive that arrives twice does no
    /// harm, so it is retried until the deadline.
    pub async fn keep_lease_alive(&self, id: u64) -> Result<Duration, Error> {
        self.keep_lease_alive_until(id, Deadline::after(self.timeout())).await
    }

    async fn keep_lease_alive_until(&self, id: u64, deadline: Deadline) -> Result<Duration, Error> {
        let request = Request::LeaseKeepAlive(wire::LeaseKeepAliveRequest { id });
        let (address, response) = self.call_until(Purpose::RepeatableWrite, request, deadline).await?;
        let Response::LeaseKeepAlive(reply) = response else {
            return Err(unexpected_response(Purpose::Write, &address));
        };
        Ok(Duration::from_millis(reply.ttl_ms))
    }

    /// Revokes a lease and deletes its keys, all at one revision.
    ///
    /// # Errors
    /// [`Error::LeaseUnknown`] when there is no such lease; otherwise as [`Client::put`].
    pub async fn revoke_lease(&self, id: u64) -> Result<RevokedLease, Error> {
        let request = Request::LeaseRevoke(wire::LeaseRevokeRequest { id, session: None });
        let (address, response) = self.write(request).await?;
        let Response::LeaseRevoke(reply) = response else { return Err(unexpected_response(Purpose::Write, &address)) };
        Ok(RevokedLease { revision: header(reply.header).0, deleted: reply.deleted })
    }

    /// Returns a lease and, if `keys` is true, the keys that are attached to it.
    ///
    /// # Errors
    /// [`Error::LeaseUnknown`] if there is no such lease. Also fails if no node responds in time.
    pub async fn show_lease(&self, id: u64, keys: bool) -> Result<(LeaseInfo, Vec<Bytes>), Error> {
        let request = Request::LeaseShow(wire::LeaseShowRequest { id, keys });
        let (address, response) = self.call(Purpose::Read, request).await?;
        let Response::LeaseShow(wire::LeaseShowReply { lease: Some(lease), keys, .. }) = response else {
            return Err(unexpected_response(Purpose::Read, &address));
        };
        Ok((lease.into(), keys))
    }

    /// Returns the leases with IDs greater than `after`, as many as fit in one response.
    ///
    /// # Errors
    /// Fails if no node responds in time.
    pub async fn list_leases(&self, after: u64) -> Result<LeaseList, Error> {
        let request = Request::LeaseList(wire::LeaseListRequest { after, limit: 0 });
        let (address, response) = self.call(Purpose::Read, request).await?;
        let Response::LeaseList(reply) = response else { return Err(unexpected_response(Purpose::Read, &address)) };
        let leases: Vec<LeaseInfo> = reply.leases.into_iter().map(LeaseInfo::from).collect();
        Ok(LeaseList { more: reply.more && !leases.is_empty(), leases })
    }
}

impl Held {
    /// Returns the deadlines after a keep-alive that was sent at `sent` and acknowledged at `now`.
    /// If the next keep-alive is already overdue, it is due now.
    fn from(sent: Instant, ttl: Duration, now: Instant) -> Held {
        Held { until: sent + ttl, acts_by: now.max(sent + ttl / KEEP_ALIVES) }
    }
}

/// Keeps a lease alive until it is lost. The task is aborted when the handle is dropped.
async fn keep_alive(client: Client, granted: GrantedLease, mut held: Held, state_sender: watch::Sender<State>) {
    let GrantedLease { id, mut ttl } = granted;
    let clock = client.clock();
    let mut failure = None;
    loop {
        clock.sleep_until(held.acts_by).await;
        let sent = clock.now();
        if sent >= held.until {
            let cause =
                failure.map_or_else(|| "no keep-alive was sent in time".to_owned(), |error: Error| error.detail());
            return lose(&state_sender, too_late(clock, ttl, held.acts_by, cause));
        }
        // A response that arrives after the expiry is too late.
        held.acts_by = held.until;
        announce(&state_sender, held);
        match client.keep_lease_alive_until(id, Deadline::after(held.until - sent)).await {
            Ok(granted) => {
                let extended = Held::from(sent, granted, clock.now());
                if !extend(clock, &state_sender, held.until, extended) {
                    // The loss may have been reported already, and is final.
                    return lose(
                        &state_sender,
                        too_late(clock, ttl, held.until, "the response to the keep-alive arrived too late"),
                    );
                }
                (ttl, held, failure) = (granted, extended, None);
            }
            Err(Error::LeaseUnknown { cause, .. }) => return lose(&state_sender, LeaseLoss::Ended { cause }),
            Err(error) if clock.now() >= held.until => {
                return lose(&state_sender, too_late(clock, ttl, held.until, error.detail()));
            }
            Err(error) => {
                tracing::debug!(lease = id, %error, "keep-alive failed; retrying");
                failure = Some(error);
                held.acts_by = held.until.min(clock.now() + ttl / RETRY_DIVISOR);
                announce(&state_sender, held);
            }
        }
    }
}

/// Publishes when the task acts next. The expiry does not change.
fn announce(state_sender: &watch::Sender<State>, held: Held) {
    state_sender.send_replace(State::Held(held));
}

/// Extends the expiry, unless it has already passed. Readers see either the old expiry before it
/// has passed, or the new expiry.
fn extend(clock: &Clock, state_sender: &watch::Sender<State>, until: Instant, to: Held) -> bool {
    state_sender.send_if_modified(|state| {
        let in_time = clock.now() < until;
        if in_time {
            *state = State::Held(to);
        }
        in_time
    })
}

fn lose(state_sender: &watch::Sender<State>, loss: LeaseLoss) {
    state_sender.send_replace(State::Lost(loss));
}
