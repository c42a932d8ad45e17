//! Which keys and revisions are migrated, and whether they fit this cluster.

use crate::etcd::feed::Watched;
use crate::etcd::{Etcd, is_within};
use crate::failure::Failure;
use crate::output::printable;
use client::Range;
use protocol::proto::control::Pair;
use std::sync::Arc;

/// The part of etcd that is migrated, and the limits of this cluster.
#[derive(Clone)]
pub(super) struct Scope {
    pub(super) range: Range,
    /// See [`Watched::watches_all`].
    pub(super) watches_all: bool,
    /// The maximum number of revisions before the latest revision that a copy includes.
    pub(super) history_max: u64,
    pub(super) key_bytes_max: u64,
    pub(super) value_bytes_max: u64,
    pub(super) step_bytes_max: u64,
}

impl Scope {
    pub(super) fn watched(&self) -> Watched {
        Watched { range: self.range.clone(), watches_all: self.watches_all, asks_for_progress: Arc::new(true.into()) }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        is_within(&self.range, key)
    }

    /// Fails if a key does not fit this cluster.
    pub(super) fn check(&self, pair: &Pair) -> Result<(), Failure> {
        let (problem, next) = if pair.key.len() as u64 > self.key_bytes_max {
            (
                "is too long for this cluster",
                "raise cluster.key_bytes_max with raftkv-cli settings set, or delete the key",
            )
        } else if pair.value.len() as u64 > self.value_bytes_max {
            (
                "has too long a value for this cluster",
                "raise cluster.value_bytes_max with raftkv-cli settings set, or delete the key",
            )
        } else if pair.lease.cast_signed() < 0 {
            ("has a negative lease ID, which raftkv does not support", "stop the program that chooses such IDs")
        } else {
            return Ok(());
        };
        let cause = format!("the key {} of revision {} {problem}", printable(&pair.key, 100), pair.mod_revision);
        Err(Failure::other(cause).with_next(format!("{next}, and run the command again")))
    }

    /// Returns the first revision that a copy should include, and etcd's latest revision.
    pub(super) async fn history(&self, etcd: &Etcd) -> Result<(u64, u64), Failure> {
        let latest = etcd.revision(&self.range).await.map_err(|status| etcd.failure(&status))?;
        // etcd does not report the revision of its last compaction to a reader, so it is searched for.
        let mut candidates = latest.saturating_sub(self.history_max).max(1)..latest;
        while !candidates.is_empty() {
            let middle = candidates.start.midpoint(candidates.end);
            match etcd.header(&self.range, middle).await {
                Ok(_) => candidates.end = middle,
                Err(status) if status.code() == tonic::Code::OutOfRange => candidates.start = middle + 1,
                Err(status) => return Err(etcd.failure(&status)),
            }
        }
        Ok((candidates.start, latest))
    }
}
