//! Compares every key of etcd with this cluster, including its revisions, its version and its lease.

use super::transfer::Transfer;
use crate::etcd::Etcd;
use crate::etcd::pairs::Pairs;
use crate::failure::{Code, Failure};
use crate::output::{print_stderr, printable};
use client::{Client, Error, KeyValue, Range, Scan};
use etcd_api::mvccpb;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// How often a comparison starts again because its revision was compacted.
const ATTEMPTS_MAX: u32 = 5;

/// A comparison that has found no difference.
#[derive(Debug, Clone, Copy)]
pub(super) struct Verified {
    pub(super) revision: u64,
    pub(super) keys: u64,
    pub(super) duration: Duration,
}

/// Why a comparison has not succeeded.
pub(super) enum Unverified {
    /// One side has compacted the revision, or this cluster is copying the keys again.
    Outdated(Failure),
    Failed(Failure),
}

impl From<Unverified> for Failure {
    fn from(unverified: Unverified) -> Failure {
        let (Unverified::Outdated(failure) | Unverified::Failed(failure)) = unverified;
        failure
    }
}

impl From<Error> for Unverified {
    fn from(error: Error) -> Unverified {
        let is_outdated = matches!(error, Error::CompactedRevision { .. } | Error::Unavailable { .. });
        if is_outdated { Unverified::Outdated(error.into()) } else { Unverified::Failed(error.into()) }
    }
}

/// Catches up with etcd, and compares that revision while the later revisions are replayed.
pub(super) async fn while_following(transfer: &mut Transfer) -> Result<Verified, Failure> {
    let (client, etcd, range) = (transfer.destination.client.clone(), transfer.etcd.clone(), transfer.range.clone());
    let mut attempts = 0;
    loop {
        transfer.catch_up().await?;
        attempts += 1;
        let revision = transfer.destination.revision();
        match transfer.follow_during(compare(&client, &etcd, &range, revision)).await? {
            Err(Unverified::Outdated(failure)) if attempts < ATTEMPTS_MAX => {
                print_stderr(&format!("{}; comparing again", failure.cause));
            }
            outcome => return Ok(outcome?),
        }
    }
}

/// Compares both sides at one revision.
pub(super) async fn compare(
    client: &Client,
    etcd: &Etcd,
    range: &Range,
    revision: u64,
) -> Result<Verified, Unverified> {
    let failed = |status: Status| {
        let kind = if status.code() == tonic::Code::OutOfRange { Unverified::Outdated } else { Unverified::Failed };
        kind(etcd.failure(&status))
    };
    let (began, mut keys) = (Instant::now(), 0);
    let mut theirs = Pairs::open(etcd, range, Some(revision.cast_signed())).await.map_err(failed)?;
    let mut ours = client.scan(Scan::new(Range::all()).at_revision(revision)).await?;
    loop {
        let (their, our) = (theirs.next().await.map_err(failed)?, ours.next().await?.map(in_etcd_form));
        if their != our {
            let key = their.iter().chain(&our).map(|kv| printable(&kv.key, 100)).min().unwrap_or_default();
            let cause = format!("etcd and this cluster differ at revision {revision}, first at the key {key}");
            let next =
                "compare the members of etcd with `etcdctl endpoint hashkv --cluster`, and migrate into a new cluster";
            return Err(Unverified::Failed(Failure::new(Code::Corruption, cause).with_next(next)));
        }
        if their.is_none() {
            return Ok(Verified { revision, keys, duration: began.elapsed() });
        }
        keys += 1;
    }
}

fn in_etcd_form(kv: KeyValue) -> mvccpb::KeyValue {
    let numbers = [kv.create_revision, kv.mod_revision, kv.version, kv.lease.unwrap_or(0)];
    let [create_revision, mod_revision, version, lease] = numbers.map(u64::cast_signed);
    mvccpb::KeyValue { key: kv.key, value: kv.value, create_revision, mod_revision, version, lease }
}
