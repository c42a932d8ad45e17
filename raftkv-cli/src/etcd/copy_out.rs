//! Copies the keys and leases of this cluster to a running etcd.
//!
//! Locks and elections serve their candidates in the order in which the keys were created. The keys
//! with a lease are therefore written last and in that order, one at a time within each directory.

use super::compare::{Report, compare};
use super::{Etcd, count_keys, format_count, progress};
use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use crate::pending_writes::Writes;
use crate::process::interrupt;
use bytes::Bytes;
use client::{Client, Error, Get, KeyValue, Range, Scan};
use etcd_api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse,
};
use futures_util::stream::{StreamExt, iter};
use protocol::access::records::KEYS_OF_FORMAT_8;
use std::collections::HashSet;
use std::time::Duration;
use tonic::{Status, Streaming};

/// The maximum number of keys with a lease that are read ahead.
const GETS_MAX: usize = 16;

/// Copies a range at one revision, then compares both sides.
pub(crate) async fn copy_out(client: Client, etcd: Etcd, range: Range) -> Result<Report, Failure> {
    let all = Scan::new(range.clone());
    let bar = progress(count_keys(&client, all).await?);
    let mut pairs = client.scan(Scan::new(range.clone())).await?;
    let mut copy = CopyOut { client, etcd, writes: Writes::new(), leases: HashSet::new(), keys: 0 };
    interrupt::listen()?;
    let mut leased = Vec::new();
    let skips_own_keys = copy.client.reserves_own_keys().await?;
    while let Some(pair) = pairs.next().await.map_err(|error| Failure::of_aborted_scan(&error))? {
        if skips_own_keys && pair.key.starts_with(KEYS_OF_FORMAT_8.as_bytes()) {
            continue;
        }
        if pair.lease.is_some() {
            leased.push((pair.create_revision, Bytes::copy_from_slice(&pair.key)));
        } else {
            copy.put(pair).await?;
            bar.inc(1);
        }
    }
    leased.sort_unstable();
    let client = copy.client.clone();
    let gets = iter(leased).map(|(_, key)| client.get(Get::new(key).at_revision(pairs.revision())));
    let mut found = gets.buffered(GETS_MAX);
    while let Some(get) = found.next().await {
        if let Some(pair) = get?.kv {
            copy.put(pair).await?;
        }
        bar.inc(1);
    }
    drop(found);
    while let Some(outcome) = copy.writes.next().await {
        copy.record_write(outcome)?;
    }
    bar.finish_and_clear();
    let differences = compare(&copy.client, &copy.etcd, &range, None, false).await?;
    let revision = copy.etcd.revision(&range).await.map_err(|status| copy.etcd.failure(&status))?;
    if revision < pairs.revision() {
        print_stderr(&format!(
            "warning: etcd is at revision {revision}, which is before this cluster's revision {}. Restart every \
             program that has used this cluster, or it may miss changes.",
            pairs.revision()
        ));
    }
    let leases = u64::try_from(copy.leases.len()).unwrap_or(u64::MAX);
    Ok(Report { keys: copy.keys, leases, revision: pairs.revision(), differences })
}

struct CopyOut {
    client: Client,
    etcd: Etcd,
    writes: Writes<Result<(), (Bytes, Status)>>,
    /// The IDs of the leases that exist in etcd.
    leases: HashSet<u64>,
    keys: u64,
}

impl CopyOut {
    /// Ensures that the lease exists in etcd. Returns its ID in etcd, or `None` if the lease no
    /// longer exists in this cluster.
    async fn lease(&mut self, id: u64) -> Result<Option<i64>, Failure> {
        let etcd_id = id.cast_signed();
        if self.leases.contains(&id) {
            return Ok(Some(etcd_id));
        }
        let ttl = match self.client.show_lease(id, false).await {
            Ok((lease, _)) => lease.ttl,
            Err(Error::LeaseUnknown { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        // Rounds up to whole seconds.
        let ttl = ttl + Duration::from_millis(999);
        let grant = LeaseGrantRequest { id: etcd_id, ttl: i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX) };
        match self.etcd.call::<_, LeaseGrantResponse>("Lease/LeaseGrant", grant).await {
            Ok(_) => {}
            // An earlier run has already copied the lease.
            Err(status) if status.code() == tonic::Code::FailedPrecondition => self.keep_alive(etcd_id).await?,
            Err(status) => return Err(self.etcd.failure(&status)),
        }
        self.leases.insert(id);
        Ok(Some(etcd_id))
    }

    async fn keep_alive(&self, id: i64) -> Result<(), Failure> {
        let kept =
            self.etcd.open_stream("Lease/LeaseKeepAlive", tokio_stream::once(LeaseKeepAliveRequest { id })).await;
        let mut responses: Streaming<LeaseKeepAliveResponse> = kept.map_err(|status| self.etcd.failure(&status))?;
        responses.message().await.map(|_| ()).map_err(|status| self.etcd.failure(&status))
    }

    async fn put(&mut self, KeyValue { key, value, lease, .. }: KeyValue) -> Result<(), Failure> {
        if interrupt::is_interrupted() {
            let cause = format!("interrupted; {} copied", format_count(self.keys, "key"));
            return Err(Failure::new(Code::Interrupted, cause));
        }
        let (queue, lease) = match lease {
            None => (key.clone(), 0),
            Some(lease) => {
                // If the lease no longer exists, the key was deleted too.
                let Some(lease) = self.lease(lease).await? else { return Ok(()) };
                (key.slice(..key.iter().rposition(|byte| *byte == b'/').unwrap_or(0)), lease)
            }
        };
        let bytes = key.len() + value.len();
        while !self.writes.can_start(&queue, bytes) {
            let outcome =
                self.writes.next().await.expect("a write has to wait only while other writes are in progress");
            self.record_write(outcome)?;
        }
        let (etcd, put) = (self.etcd.clone(), PutRequest { key: key.clone(), value, lease, ..PutRequest::default() });
        self.writes.start(queue, bytes, async move {
            etcd.call::<_, PutResponse>("KV/Put", put).await.map(drop).map_err(|status| (key, status))
        });
        Ok(())
    }

    fn record_write(&mut self, outcome: Result<(), (Bytes, Status)>) -> Result<(), Failure> {
        if let Err((key, status)) = outcome {
            let failure = self.etcd.failure(&status);
            let key = crate::output::printable(&key, 100);
            let cause = format!("{key}: {}; {} copied", failure.cause, format_count(self.keys, "key"));
            return Err(Failure { cause, ..failure });
        }
        self.keys += 1;
        Ok(())
    }
}
