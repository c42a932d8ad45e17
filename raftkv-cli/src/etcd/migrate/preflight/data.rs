//! Reads all keys and leases of etcd, and checks them against the limits of this cluster.

use super::{Node, Preflight, least};
use crate::etcd::migrate::LONG_HISTORY;
use crate::etcd::pairs::Pairs;
use crate::etcd::{Etcd, format_count, leases, progress};
use crate::failure::Failure;
use crate::output::{human_bytes, printable};
use bytes::Bytes;
use client::Range;
use protocol::proto::control::NodeSettings;
use std::collections::HashMap;

/// Reading more leases than this lengthens the pause noticeably.
const MANY_LEASES: usize = 2_000;

/// The history of a larger database may take etcd a second to read, even if it has few revisions.
const LARGE_DATABASE_BYTES: u64 = 64 << 20;

#[derive(Default)]
struct Sizes {
    keys: u64,
    bytes: u64,
    /// The length of the longest key and of the longest value, each with its key.
    longest_key: (u64, Bytes),
    longest_value: (u64, Bytes),
    keys_by_lease: HashMap<i64, u64>,
}

impl Preflight {
    pub(super) async fn check_data(&mut self, etcd: &Etcd, range: &Range, nodes: &[Node]) -> Result<(), Failure> {
        let mut sizes = measure(etcd, range).await?;
        for id in leases::list(etcd).await?.unwrap_or_default() {
            sizes.keys_by_lease.entry(id).or_default();
        }
        let Sizes { keys, bytes, longest_key, longest_value, keys_by_lease } = sizes;
        let (errors, leases) = (self.errors(), keys_by_lease.len() as u64);
        let least = |limit: fn(&NodeSettings) -> u64| least(nodes, limit);
        let (lease, lease_keys) =
            keys_by_lease.iter().max_by_key(|(_, keys)| **keys).map_or((0, 0), |(id, keys)| (*id, *keys));
        for (found, limit, what, setting) in [
            (
                longest_key.0,
                least(|it| it.key_bytes_max),
                format!("the length of the key {}", printable(&longest_key.1, 60)),
                "cluster.key_bytes_max",
            ),
            (
                longest_value.0,
                least(|it| it.value_bytes_max),
                format!("the length of the value of {}", printable(&longest_value.1, 60)),
                "cluster.value_bytes_max",
            ),
            (leases, least(|it| it.leases_max.into()), "the number of leases".to_owned(), "cluster.limits.leases_max"),
            (
                lease_keys,
                least(|it| it.lease_keys_max.into()),
                format!("the number of keys of lease {lease:x}"),
                "cluster.limits.lease_keys_max",
            ),
            (
                bytes,
                least(|it| it.capacity_bytes),
                "the size of all keys and values".to_owned(),
                "the quota, or free disk space,",
            ),
        ] {
            if found > limit {
                self.error(format!("{what} is {found}, but the limit here is {limit}; raise {setting} on every node"));
            }
        }
        if let Some(id) = keys_by_lease.keys().find(|id| **id < 0) {
            self.error(format!(
                "lease {id} has a negative ID, which raftkv does not support; stop the program that chooses such IDs"
            ));
        }
        let without_keys = keys_by_lease.values().filter(|keys| **keys == 0).count();
        if without_keys > MANY_LEASES {
            self.warning(format!("etcd has {without_keys} leases without keys; a cut-over reads each of them while writes are paused, and fails after five seconds"));
        }
        if self.errors() == errors {
            let (keys, leases) = (format_count(keys, "key"), format_count(leases, "lease"));
            self.ok(format!("{keys} ({}) and {leases} fit the limits of this cluster", human_bytes(bytes)));
        }
        Ok(())
    }

    pub(super) async fn check_history(
        &mut self,
        etcd: &Etcd,
        database_bytes: u64,
        nodes: &[Node],
        is_new: bool,
    ) -> Result<(), Failure> {
        if self.scope.history_max == u64::MAX && database_bytes > least(nodes, |it| it.capacity_bytes) {
            self.scope.history_max = 0;
            self.warning("etcd's history is not copied, because its database is larger than the capacity of this cluster; --history-revisions copies a part of it");
        } else if is_new {
            let (oldest, latest) = self.scope.history(etcd).await?;
            let text = format!("the history is copied from revision {oldest}");
            if latest - oldest > LONG_HISTORY || (latest > oldest && database_bytes > LARGE_DATABASE_BYTES) {
                self.warning(format!(
                    "{text}; etcd delays its writes while it reads these {} revisions, so consider --history-revisions",
                    latest - oldest
                ));
            } else {
                self.ok(text);
            }
        }
        Ok(())
    }
}

async fn measure(etcd: &Etcd, range: &Range) -> Result<Sizes, Failure> {
    let mut pairs = Pairs::open(etcd, range, None).await.map_err(|status| etcd.failure(&status))?;
    // Sizes need no consistent view, and a compaction then does no harm.
    pairs.continue_at_latest();
    let (mut sizes, bar) = (Sizes::default(), progress(pairs.count));
    while let Some(kv) = pairs.next().await.map_err(|status| etcd.failure(&status))? {
        let (key_bytes, value_bytes) = (kv.key.len() as u64, kv.value.len() as u64);
        for (longest, bytes) in [(&mut sizes.longest_key, key_bytes), (&mut sizes.longest_value, value_bytes)] {
            if bytes > longest.0 {
                *longest = (bytes, Bytes::copy_from_slice(&kv.key));
            }
        }
        (sizes.keys, sizes.bytes) = (sizes.keys + 1, sizes.bytes + key_bytes + value_bytes);
        if kv.lease != 0 {
            *sizes.keys_by_lease.entry(kv.lease).or_default() += 1;
        }
        bar.inc(1);
    }
    bar.finish_and_clear();
    Ok(sizes)
}
