//! The limits of a node that all of its callers share. `replica/src/serving/shares.rs` decides who gets a slot.

use super::connections::Connections;
use super::memory::Memory;
use super::pressure::Pressure;
use parking_lot::Mutex;
use protocol::internal::operations::Shortage;
use replica::internal::shares::{Holder, Pool, Slot, largest_holder};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use storage::internal::Owners;

/// The limit on the connections to each of the two ports for clients.
pub(crate) const CONNECTIONS_MAX: usize = 4096;
/// The usual memory of an idle connection, of a watch that shares its stream, and of any other stream.
const CONNECTION_BYTES: usize = 40 << 10;
const ETCD_WATCH_BYTES: usize = 3 << 10;
const STREAM_BYTES: usize = 8 << 10;
/// The verdict warns when this percentage of a limit is in use.
const WARNING_PERCENT: u64 = 80;
/// A limit does not shrink below this number while memory is short.
const SHRUNK_LIMIT_MIN: usize = 256;
/// Nor does it shrink below the slots that fit into this fraction of the memory.
const UNSHRUNK_DIVISOR: usize = 16;
/// A caller that is refused usually tries again at once, so only some refusals are logged.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// All shared limits of a node. `docs/limits.md` lists them.
pub(crate) struct SharedLimits {
    pub(crate) native_connections: Arc<Connections>,
    pub(crate) https_connections: Arc<Connections>,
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
    pub(crate) scans: Arc<SharedLimit>,
    /// The scans that hold all their key-value pairs in memory.
    pub(crate) sorted_scans: Arc<SharedLimit>,
    pub(crate) logins: Arc<SharedLimit>,
    /// The requests that read the log, the metrics or the audit tree, or that test the links.
    pub(crate) inspections: Arc<SharedLimit>,
    /// The last of the slots for etcd calls. The others go to whoever asks first, which costs less.
    pub(crate) last_calls: Arc<SharedLimit>,
}

/// How much of a shared limit is in use.
pub(crate) struct LimitUse {
    /// The label in the metrics.
    pub(crate) name: &'static str,
    description: &'static str,
    pub(crate) limit: u64,
    pub(crate) used: u64,
    /// The largest holder and its count, if the use is high enough for a warning.
    pub(crate) largest: Option<(Holder, u64)>,
    /// Not counted for the limits of the whole cluster.
    pub(crate) refusals: Option<u64>,
    /// Whether slots are held so briefly that a full limit is no sign of a leak.
    is_brief: bool,
}

impl LimitUse {
    pub(crate) fn of_owners(name: &'static str, owners: &Owners, limit: u64) -> LimitUse {
        let groups = owners.groups().map(|(group, held)| (group.into(), held));
        let largest = is_near(owners.total(), limit).then(|| largest_holder(groups)).flatten();
        LimitUse { name, description: name, limit, used: owners.total(), largest, refusals: None, is_brief: false }
    }

    /// These keys have no owner.
    pub(crate) fn of_keys_with_ttl(used: u64, limit: u64) -> LimitUse {
        let (name, description) = ("keys_with_ttl", "keys with a TTL");
        LimitUse { name, description, limit, used, largest: None, refusals: None, is_brief: false }
    }

    /// Returns the warning for the verdict, if there is one.
    pub(crate) fn shortage(self) -> Option<Shortage> {
        let LimitUse { description, limit, used, largest, is_brief, .. } = self;
        let (holder, held) = largest.map_or((None, 0), |(holder, held)| (Some(holder.to_string()), held));
        let is_short = !is_brief && used > 0 && is_near(used, limit);
        is_short.then(|| Shortage { description: description.to_owned(), limit, used, holder, held })
    }
}

fn is_near(used: u64, limit: u64) -> bool {
    used * 100 >= limit * WARNING_PERCENT
}

/// A pool whose refusals are counted and logged.
pub(crate) struct SharedLimit {
    /// The label in the metrics.
    name: &'static str,
    /// What the slots are, in the plural.
    description: &'static str,
    pub(crate) pool: Pool,
    /// The limit while there is enough memory.
    usual_limit: usize,
    shrunk_min: usize,
    pressure: Arc<Pressure>,
    refusals: AtomicU64,
    logged_at: Mutex<Option<Instant>>,
}

/// A caller has used up its share of a limit.
#[derive(Debug, thiserror::Error)]
#[error(
    "this node has reached its limit of {limit} {description}{cause}, and this client has used up its share; close some \
     of them, or try another node"
)]
pub(crate) struct ShareUsedUp {
    limit: usize,
    description: &'static str,
    cause: &'static str,
}

impl SharedLimits {
    /// Creates the limits of a node whose HTTPS port may use this many file descriptors.
    pub(crate) fn new(descriptors: usize, memory: &Memory) -> SharedLimits {
        let https_connections = Pool::limit_within(descriptors).min(CONNECTIONS_MAX);
        let lasting = |name, description, limit, slot_bytes| {
            // A pool that holds little must not shrink because of a leak in another pool.
            let shrunk_min = memory.plan.total / UNSHRUNK_DIVISOR / slot_bytes;
            let mut shared = SharedLimit::new(name, description, limit, memory.pressure.clone());
            shared.shrunk_min = shared.shrunk_min.max(shrunk_min);
            memory.pressure.add_pool(shared.pool.clone(), slot_bytes);
            Arc::new(shared)
        };
        let connections =
            |name, description, limit| Connections::new(lasting(name, description, limit, CONNECTION_BYTES));
        let shared = |name, description, limit| lasting(name, description, limit, STREAM_BYTES);
        // The slots of short requests are released by themselves, so their limits need not shrink.
        let brief = |name, description, limit| {
            Arc::new(SharedLimit::new(name, description, limit, Arc::new(Pressure::new(None))))
        };
        SharedLimits {
            native_connections: connections("native_connections", "native connections", CONNECTIONS_MAX),
            https_connections: connections("https_connections", "HTTPS connections", https_connections),
            native_watches: shared("native_watches", "native watches", 16_384),
            http_watches: shared("http_watches", "HTTP watches", 4096),
            etcd_watches: lasting("etcd_watches", "etcd watches", 65_536, ETCD_WATCH_BYTES),
            etcd_streams: shared("etcd_streams", "etcd streams", 32_768),
            denied_streams: shared("denied_streams", "etcd streams without a login", 2048),
            event_streams: shared("event_streams", "event streams", 256),
            health_checks: shared("health_checks", "health checks", CONNECTIONS_MAX),
            scans: brief("scans", "scans", memory.plan.scans),
            sorted_scans: brief("sorted_scans", "scans that are not sorted by key", memory.plan.sorted_scans),
            logins: brief("logins", "logins", 2048),
            inspections: brief("inspections", "inspections", memory.plan.scans),
            last_calls: brief("last_calls", "additional etcd calls", 4096),
        }
    }

    pub(crate) fn uses(&self) -> Vec<LimitUse> {
        let lasting = [
            &self.native_connections.limit,
            &self.https_connections.limit,
            &self.native_watches,
            &self.http_watches,
            &self.etcd_watches,
            &self.etcd_streams,
            &self.denied_streams,
            &self.event_streams,
            &self.health_checks,
            &self.last_calls,
        ];
        let brief = [&self.scans, &self.sorted_scans, &self.logins, &self.inspections];
        lasting.map(|limit| limit.usage(false)).into_iter().chain(brief.map(|limit| limit.usage(true))).collect()
    }
}

impl SharedLimit {
    pub(crate) fn new(
        name: &'static str,
        description: &'static str,
        limit: usize,
        pressure: Arc<Pressure>,
    ) -> SharedLimit {
        let (refusals, logged_at) = Default::default();
        SharedLimit {
            shrunk_min: SHRUNK_LIMIT_MIN,
            name,
            description,
            pool: Pool::new(limit),
            usual_limit: limit,
            pressure,
            refusals,
            logged_at,
        }
    }

    pub(crate) fn take(&self, holder: &Holder) -> Result<Slot, ShareUsedUp> {
        self.try_take(holder).ok_or_else(|| self.refuse(holder))
    }

    pub(super) fn try_take(&self, holder: &Holder) -> Option<Slot> {
        self.follow_memory();
        self.pool.take(holder)
    }

    /// Lowers the limit to the present use when memory becomes short, so that only the reserve is left.
    fn follow_memory(&self) {
        let (used, limit) = (self.pool.used(), self.pool.limit());
        let is_short = used >= self.shrunk_min && self.pressure.stops_slots();
        if is_short && limit == self.usual_limit && used < limit {
            self.pool.set_limit(used);
        } else if !is_short && limit < self.usual_limit {
            self.pool.set_limit(self.usual_limit);
        }
    }

    /// Counts and sometimes logs a refusal.
    pub(super) fn refuse(&self, holder: &Holder) -> ShareUsedUp {
        let refusals = self.refusals.fetch_add(1, Ordering::Relaxed) + 1;
        let (limit, description) = (self.pool.limit(), self.description);
        let cause = if limit < self.usual_limit { " (lowered because memory is short)" } else { "" };
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL)
            && let Some((largest, held)) = self.pool.largest_holder()
        {
            *logged_at = Some(Instant::now());
            tracing::warn!(
                refusals,
                "{holder} was refused, because the limit of {limit} {description}{cause} is reached; {largest} holds {held}"
            );
        }
        ShareUsedUp { limit, description, cause }
    }

    fn usage(&self, is_brief: bool) -> LimitUse {
        if self.pool.limit() < self.usual_limit {
            self.follow_memory();
        }
        let (used, limit) = (self.pool.used() as u64, self.pool.limit() as u64);
        let largest = is_near(used, limit).then(|| self.pool.largest_holder()).flatten();
        let refusals = Some(self.refusals.load(Ordering::Relaxed));
        LimitUse { name: self.name, description: self.description, limit, used, largest, refusals, is_brief }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_shrinks_while_memory_is_short_and_keeps_a_reserve() {
        let limit = SharedLimit::new("watches", "watches", 10_000, Arc::new(Pressure::new(Some(1))));
        let [leak, other] = ["leak", "other"].map(|name| Holder::on_connection(Some(name.into()), None));
        let leaked: Vec<Slot> = std::iter::from_fn(|| limit.take(&leak).ok()).collect();
        assert_eq!(leaked.len(), SHRUNK_LIMIT_MIN);
        assert!(limit.take(&leak).is_err_and(|refusal| refusal.to_string().contains("memory is short")));
        assert!(limit.take(&other).is_ok());
        drop(leaked);
        assert!(limit.take(&leak).is_ok() && limit.pool.limit() == 10_000);
    }
}
