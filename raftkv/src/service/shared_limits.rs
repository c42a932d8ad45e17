//! The limits of a node that all of its callers share. `replica/src/serving/shares.rs` decides who gets a slot.

use parking_lot::Mutex;
use protocol::internal::operations::Shortage;
use replica::internal::shares::{Holder, Pool, Slot};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The limit on the connections to each of the two ports for clients.
pub(crate) const CONNECTIONS_MAX: usize = 4096;
/// The verdict warns when this percentage of a limit is in use.
const WARNING_PERCENT: usize = 80;
/// A caller that is refused usually tries again at once, so only some refusals are logged.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// All shared limits of a node. `docs/limits.md` lists them.
pub(crate) struct SharedLimits {
    pub(crate) native_connections: Arc<SharedLimit>,
    pub(crate) https_connections: Arc<SharedLimit>,
    pub(crate) native_watches: Arc<SharedLimit>,
    /// Each of these watches holds up to two batches of about 32 KiB.
    pub(crate) http_watches: Arc<SharedLimit>,
    /// Each of these watches holds a response of about 32 KiB while it has pending events.
    pub(crate) etcd_watches: Arc<SharedLimit>,
    pub(crate) etcd_streams: Arc<SharedLimit>,
    /// The watch streams of etcd clients that have not logged in.
    pub(crate) denied_streams: Arc<SharedLimit>,
    pub(crate) event_streams: Arc<SharedLimit>,
    /// A gRPC client may keep one health check open on each connection.
    pub(crate) health_checks: Arc<SharedLimit>,
}

/// A pool whose refusals are counted and logged.
pub(crate) struct SharedLimit {
    /// The label in the metrics.
    pub(crate) name: &'static str,
    /// What the slots are, in the plural.
    description: &'static str,
    pub(crate) pool: Pool,
    refusals: AtomicU64,
    logged_at: Mutex<Option<Instant>>,
}

/// A caller has used up its share of a limit.
#[derive(Debug, thiserror::Error)]
#[error(
    "this node has reached its limit of {limit} {description}, and this client has used up its share; close some \
     of them, or try another node"
)]
pub(crate) struct ShareUsedUp {
    limit: usize,
    description: &'static str,
}

impl SharedLimits {
    /// Creates the limits of a node whose HTTPS port may use this many file descriptors.
    pub(crate) fn new(descriptors: usize) -> SharedLimits {
        let https_connections = Pool::limit_within(descriptors).min(CONNECTIONS_MAX);
        SharedLimits {
            native_connections: SharedLimit::new("native_connections", "native connections", CONNECTIONS_MAX),
            https_connections: SharedLimit::new("https_connections", "HTTPS connections", https_connections),
            native_watches: SharedLimit::new("native_watches", "native watches", 16_384),
            http_watches: SharedLimit::new("http_watches", "HTTP watches", 4096),
            etcd_watches: SharedLimit::new("etcd_watches", "etcd watches", 65_536),
            etcd_streams: SharedLimit::new("etcd_streams", "etcd streams", 32_768),
            denied_streams: SharedLimit::new("denied_streams", "etcd streams without a login", 2048),
            event_streams: SharedLimit::new("event_streams", "event streams", 256),
            health_checks: SharedLimit::new("health_checks", "health checks", CONNECTIONS_MAX),
        }
    }

    pub(crate) fn all(&self) -> [&SharedLimit; 9] {
        [
            &self.native_connections,
            &self.https_connections,
            &self.native_watches,
            &self.http_watches,
            &self.etcd_watches,
            &self.etcd_streams,
            &self.denied_streams,
            &self.event_streams,
            &self.health_checks,
        ]
    }

    /// Returns the limits about which the verdict warns.
    pub(crate) fn shortages(&self) -> Vec<Shortage> {
        self.all().into_iter().filter_map(SharedLimit::shortage).collect()
    }
}

impl SharedLimit {
    pub(crate) fn new(name: &'static str, description: &'static str, limit: usize) -> Arc<SharedLimit> {
        let (refusals, logged_at) = Default::default();
        Arc::new(SharedLimit { name, description, pool: Pool::new(limit), refusals, logged_at })
    }

    pub(crate) fn take(&self, holder: &Holder) -> Result<Slot, ShareUsedUp> {
        self.pool.take(holder).ok_or_else(|| self.refuse(holder))
    }

    /// Passes a slot of this limit to another holder. After an error, it still has its previous holder.
    pub(crate) fn pass(&self, slot: &mut Slot, holder: &Holder) -> Result<(), ShareUsedUp> {
        if slot.pass_to(holder) { Ok(()) } else { Err(self.refuse(holder)) }
    }

    pub(crate) fn refusals(&self) -> u64 {
        self.refusals.load(Ordering::Relaxed)
    }

    fn refuse(&self, holder: &Holder) -> ShareUsedUp {
        let refusals = self.refusals.fetch_add(1, Ordering::Relaxed) + 1;
        let (limit, description) = (self.pool.limit(), self.description);
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL)
            && let Some((largest, held)) = self.pool.largest_holder()
        {
            *logged_at = Some(Instant::now());
            tracing::warn!(
                refusals,
                "{holder} was refused, because the limit of {limit} {description} is reached; {largest} holds {held}"
            );
        }
        ShareUsedUp { limit, description }
    }

    fn shortage(&self) -> Option<Shortage> {
        let (used, limit) = (self.pool.used(), self.pool.limit());
        if used * 100 < limit * WARNING_PERCENT {
            return None;
        }
        let (holder, held) = self.pool.largest_holder()?;
        Some(Shortage {
            description: self.description.to_owned(),
            limit: limit as u64,
            used: used as u64,
            holder: Some(holder.to_string()),
            held: held as u64,
        })
    }
}
