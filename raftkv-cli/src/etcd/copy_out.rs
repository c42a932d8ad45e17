//! Copies the keys and leases of this cluster to a running etcd.

use super::compare::{Report, compare};
use super::{Etcd, format_count, is_token, progress};
use crate::failure::{Code, Failure};
use crate::pending_writes::Writes;
use crate::process::interrupt;
use bytes::Bytes;
use client::{Client, Error, Range, Scan};
use etcd_api::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest};
use std::collections::HashSet;
use std::time::Duration;
use tonic::{Request, Status};

/// Copies a range at one revision, then compares both sides.
pub(crate) async fn copy_out(client: Client, etcd: Etcd, range: Range) -> Result<Report, Failure> {
    let all = client.scan(Scan::new(range.clone()).count_only()).await?;
    let bar = progress(count(all).await?);
    let mut pairs = client.scan(Scan::new(range.clone())).await?;
    let mut copy = CopyOut { client, etcd, writes: Writes::new(), leases: HashSet::new(), keys: 0 };
    interrupt::listen()?;
    while let Some(pair) = pairs.next().await.map_err(|error| Failure::of_aborted_scan(&error))? {
        if interrupt::is_interrupted() {
            let cause = format!("interrupted; {} copied", format_count(copy.keys, "key"));
            return Err(Failure::new(Code::Interrupted, cause));
        }
        if is_token(&pair.key) {
            continue;
        }
        let lease = match pair.lease {
            Some(lease) => match copy.lease(lease).await? {
                Some(lease) => lease,
                // The lease no longer exists, so the key was deleted too.
                None => continue,
            },
            None => 0,
        };
        copy.put(PutRequest { key: pair.key, value: pair.value, lease, ..PutRequest::default() }).await?;
        bar.inc(1);
    }
    while let Some(outcome) = copy.writes.next().await {
        copy.record_write(outcome)?;
    }
    bar.finish_and_clear();
    let differences = compare(&copy.client, &copy.etcd, &range, None, false).await?;
    let leases = u64::try_from(copy.leases.len()).unwrap_or(u64::MAX);
    Ok(Report { keys: copy.keys, leases, revision: pairs.revision(), differences })
}

async fn count(mut scan: client::ScanStream) -> Result<u64, Failure> {
    while scan.next().await?.is_some() {}
    Ok(scan.summary().map_or(0, |summary| summary.count))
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
        match self.etcd.response(self.etcd.leases().lease_grant(grant)).await {
            Ok(_) => {}
            // An earlier run has already copied the lease.
            Err(status) if status.code() == tonic::Code::FailedPrecondition => self.keep_alive(etcd_id).await?,
            Err(status) => return Err(self.etcd.failure(&status)),
        }
        self.leases.insert(id);
        Ok(Some(etcd_id))
    }

    async fn keep_alive(&self, id: i64) -> Result<(), Failure> {
        let request = Request::new(tokio_stream::once(LeaseKeepAliveRequest { id }));
        let kept = self.etcd.response(self.etcd.leases().lease_keep_alive(request)).await;
        let mut responses = kept.map_err(|status| self.etcd.failure(&status))?;
        responses.message().await.map(|_| ()).map_err(|status| self.etcd.failure(&status))
    }

    async fn put(&mut self, put: PutRequest) -> Result<(), Failure> {
        let (key, bytes) = (put.key.clone(), put.key.len() + put.value.len());
        while !self.writes.can_start(&key, bytes) {
            let outcome =
                self.writes.next().await.expect("a write has to wait only while other writes are in progress");
            self.record_write(outcome)?;
        }
        let etcd = self.etcd.clone();
        self.writes.start(key.clone(), bytes, async move {
            etcd.response(etcd.keys().put(put)).await.map(|_| ()).map_err(|status| (key, status))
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
