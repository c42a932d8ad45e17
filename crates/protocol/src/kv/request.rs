//! Requests for one key or one range: puts, gets and deletes, with their conditions and
//! consistency levels.

use super::Range;
use crate::proto::client as wire;
use bytes::Bytes;
use std::time::Duration;

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Level {
    /// The read sees every write that was acknowledged before the read began.
    #[default]
    Linearizable,
    /// A linearizable read that relies on the leader's lease if the cluster enables `[cluster]
    /// lease_reads`, so the leader responds without contacting a majority. This is only as safe as
    /// the nodes' clocks. Without leases it is the same as [`Level::Linearizable`].
    Lease,
    /// The read returns the state that the node has applied so far, which may be out of date.
    Stale {
        /// The maximum age of that state, with millisecond precision.
        age_max: Option<Duration>,
    },
}

impl Level {
    #[doc(hidden)]
    #[must_use]
    pub fn wire(self) -> (i32, Option<u64>) {
        match self {
            Level::Linearizable => (wire::ReadLevel::Linearizable.into(), None),
            Level::Lease => (wire::ReadLevel::Lease.into(), None),
            Level::Stale { age_max } => {
                let age_ms_max = age_max.map(milliseconds);
                (wire::ReadLevel::Stale.into(), age_ms_max)
            }
        }
    }
}

/// The condition of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// The key does not exist.
    Absent,
    /// The key's `mod_revision` equals this revision.
    Revision(u64),
    /// The key exists with this value.
    Value(Bytes),
}

impl From<Condition> for wire::Condition {
    fn from(condition: Condition) -> wire::Condition {
        use wire::condition::Kind;
        let kind = match condition {
            Condition::Absent => Kind::Absent(true),
            Condition::Revision(revision) => Kind::ModRevision(revision),
            Condition::Value(value) => Kind::Value(value),
        };
        wire::Condition { kind: Some(kind) }
    }
}

/// A request to write one key.
///
/// ```
/// use raftkv_client::Put;
/// let put = Put::new("leader", "n1").if_absent().with_previous();
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Put {
    key: Bytes,
    value: Bytes,
    condition: Option<Condition>,
    previous: bool,
    lifetime: Lifetime,
    keep_value: bool,
}

/// How long a key lives after a put.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Lifetime {
    /// Until it is deleted.
    #[default]
    Unlimited,
    /// Until this lease expires or is revoked.
    Lease(u64),
    /// Until the lease that the put creates for this key expires.
    TimeToLive(Duration),
    /// The key keeps the lifetime that it had before the put.
    Keep,
}

impl Put {
    /// Writes `value` under `key`.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Put {
        let (key, value) = (key.into(), value.into());
        Put { key, value, condition: None, previous: false, lifetime: Lifetime::default(), keep_value: false }
    }

    /// Attaches the key to this lease, so that the key is deleted when the lease expires or is
    /// revoked. The put fails with `Error::LeaseUnknown` if there is
    /// no such lease.
    #[must_use]
    pub fn lease(mut self, id: u64) -> Put {
        self.lifetime = Lifetime::Lease(id);
        self
    }

    /// Deletes the key after this time, unless it is written again. The time counts in whole
    /// milliseconds, from [`LEASE_TTL_MIN`](crate::kv::LEASE_TTL_MIN) to
    /// [`LEASE_TTL_MAX`](crate::kv::LEASE_TTL_MAX).
    ///
    /// ```no_run
    /// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::Error> {
    /// use raftkv_client::Put;
    /// use std::time::Duration;
    /// client.put(Put::new("session/7", "ann").ttl(Duration::from_secs(60))).await?;
    /// // Changes the value without restarting the minute.
    /// client.put(Put::new("session/7", "ann and bob").keep_lease()).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn ttl(mut self, time_to_live: Duration) -> Put {
        self.lifetime = Lifetime::TimeToLive(time_to_live);
        self
    }

    /// Keeps the key's lease. The put fails with `Error::KeyUnknown` if
    /// the key does not exist. Without this option, a lease or a time to live, a put detaches the
    /// key from its lease, and the key lives until it is deleted.
    #[must_use]
    pub fn keep_lease(mut self) -> Put {
        self.lifetime = Lifetime::Keep;
        self
    }

    /// Keeps the key's current value, and does not send the given value. The put fails with
    /// `Error::KeyUnknown` if the key does not exist. Combined with
    /// [`Put::lease`] or [`Put::ttl`], the put changes only how long the key lives.
    #[must_use]
    pub fn keep_value(mut self) -> Put {
        self.keep_value = true;
        self.value = Bytes::new();
        self
    }

    /// Writes only if this condition holds.
    #[must_use]
    pub fn only_if(mut self, condition: Condition) -> Put {
        self.condition = Some(condition);
        self
    }

    /// Writes only if the key does not exist.
    #[must_use]
    pub fn if_absent(self) -> Put {
        self.only_if(Condition::Absent)
    }

    /// Writes only if the key was last changed at this revision.
    #[must_use]
    pub fn if_revision(self, revision: u64) -> Put {
        self.only_if(Condition::Revision(revision))
    }

    /// Writes only if the key exists and holds this value.
    #[must_use]
    pub fn if_value(self, value: impl Into<Bytes>) -> Put {
        self.only_if(Condition::Value(value.into()))
    }

    /// Returns the previous key-value pair. If a condition does not hold, the error contains the
    /// key's current value.
    #[must_use]
    pub fn with_previous(mut self) -> Put {
        self.previous = true;
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn into_wire(self) -> wire::PutRequest {
        use wire::put_request::Lease;
        wire::PutRequest {
            key: self.key,
            value: self.value,
            condition: self.condition.map(Into::into),
            previous: self.previous,
            keep_value: self.keep_value,
            session: None,
            lease: match self.lifetime {
                Lifetime::Unlimited => None,
                Lifetime::Lease(id) => Some(Lease::LeaseId(id)),
                Lifetime::TimeToLive(duration) => Some(Lease::TtlMs(milliseconds(duration))),
                Lifetime::Keep => Some(Lease::KeepLease(true)),
            },
        }
    }
}

/// Converts a duration for the wire. A duration that is too long for the field means forever.
pub fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl<K: Into<Bytes>, V: Into<Bytes>> From<(K, V)> for Put {
    fn from((key, value): (K, V)) -> Put {
        Put::new(key, value)
    }
}

/// A request to read one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Get {
    key: Bytes,
    revision: Option<u64>,
    level: Level,
    revision_min: Option<u64>,
}

impl Get {
    /// Reads the newest value of `key`.
    pub fn new(key: impl Into<Bytes>) -> Get {
        Get { key: key.into(), revision: None, level: Level::Linearizable, revision_min: None }
    }

    /// Reads the value as it was at this revision.
    #[must_use]
    pub fn at_revision(mut self, revision: u64) -> Get {
        self.revision = Some(revision);
        self
    }

    /// Sets the consistency level.
    #[must_use]
    pub fn level(mut self, level: Level) -> Get {
        self.level = level;
        self
    }

    /// Makes a stale read accept a response only from a node that has reached this revision, and
    /// try other nodes otherwise. Given the revision that a write returned, the read sees that
    /// write without contacting the leader.
    #[must_use]
    pub fn at_least_revision(mut self, revision: u64) -> Get {
        self.revision_min = Some(revision);
        self
    }

    #[doc(hidden)]
    pub fn read_level(&self) -> Level {
        self.level
    }

    #[doc(hidden)]
    #[must_use]
    pub fn into_wire(self) -> wire::GetRequest {
        let (level, age_ms_max) = self.level.wire();
        let Get { key, revision, revision_min, .. } = self;
        wire::GetRequest { key, revision, level, age_ms_max, revision_min }
    }
}

impl<K: Into<Bytes>> From<K> for Get {
    fn from(key: K) -> Get {
        Get::new(key)
    }
}

/// A request to delete keys.
///
/// ```
/// use raftkv_client::{Delete, Range};
/// let one = Delete::key("color");
/// let many = Delete::range(Range::prefix("session/")).with_previous();
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delete {
    range: Range,
    previous: bool,
}

impl Delete {
    /// Deletes one key.
    pub fn key(key: impl Into<Bytes>) -> Delete {
        Delete::range(Range::key(key))
    }

    /// Deletes every key in a range, all at one revision. The delete fails with
    /// `Error::RangeTooLarge` if the range exceeds the limit for one
    /// delete.
    #[must_use]
    pub fn range(range: Range) -> Delete {
        Delete { range, previous: false }
    }

    /// Returns the deleted key-value pairs.
    #[must_use]
    pub fn with_previous(mut self) -> Delete {
        self.previous = true;
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn into_wire(self) -> wire::DeleteRequest {
        wire::DeleteRequest { range: Some(self.range.into_wire()), previous: self.previous, session: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_travel_in_milliseconds() {
        let get = Get::new("k").level(Level::Stale { age_max: Some(Duration::from_secs(2)) }).into_wire();
        assert_eq!((get.level, get.age_ms_max), (wire::ReadLevel::Stale.into(), Some(2000)));
    }

    #[test]
    fn a_put_says_what_its_key_lives_by() {
        use wire::put_request::Lease;
        let lease = |put: Put| put.into_wire().lease;
        assert_eq!(lease(Put::new("k", "v")), None);
        assert_eq!(lease(Put::new("k", "v").lease(7)), Some(Lease::LeaseId(7)));
        assert_eq!(lease(Put::new("k", "v").ttl(Duration::from_millis(1500))), Some(Lease::TtlMs(1500)));
        assert_eq!(lease(Put::new("k", "v").ttl(Duration::from_secs(1)).keep_lease()), Some(Lease::KeepLease(true)));
        let kept = Put::new("k", "v").keep_value().into_wire();
        assert!(kept.keep_value && kept.value.is_empty(), "a value that is kept must not be sent: {kept:?}");
    }
}
