//! Compares every key of etcd with this cluster, including its revisions, its version and its lease.

use super::scope::Scope;
use super::transfer::Transfer;
use crate::etcd::feed::pair;
use crate::etcd::pairs::{self, Page, Pairs};
use crate::etcd::{Etcd, count_keys};
use crate::failure::{Code, Failure};
use crate::output::{print_stderr, printable};
use client::{Client, Error, KeyValue, Range, Scan};
use protocol::proto::control::Pair;
use tokio::sync::watch;

/// How often a comparison starts again because this cluster has dropped its revision.
const ATTEMPTS_MAX: u32 = 5;

/// A comparison that has found no difference.
#[derive(Debug, Clone, Copy)]
pub(super) struct Verified {
    /// The revision at which the last keys were compared.
    pub(super) revision: u64,
    pub(super) keys: u64,
}

/// Why a comparison has not succeeded.
enum Unverified {
    /// This cluster has compacted the revision, or is copying the keys again.
    Outdated(Failure),
    Failed(Failure),
}

impl From<Error> for Unverified {
    fn from(error: Error) -> Unverified {
        let is_outdated = matches!(error, Error::CompactedRevision { .. } | Error::Unavailable { .. });
        if is_outdated { Unverified::Outdated(error.into()) } else { Unverified::Failed(error.into()) }
    }
}

/// Catches up with etcd, and compares both sides while the later revisions are replayed.
pub(super) async fn while_following(transfer: &mut Transfer) -> Result<Verified, Failure> {
    let (client, etcd, scope) = (transfer.destination.client.clone(), transfer.etcd.clone(), transfer.scope.clone());
    let mut attempts = 0;
    loop {
        transfer.catch_up().await?;
        attempts += 1;
        match transfer.follow_during(compare(&client, &etcd, &scope, transfer.reached.subscribe())).await? {
            Ok(verified) => return Ok(verified),
            Err(Unverified::Outdated(failure)) if attempts < ATTEMPTS_MAX => {
                print_stderr(&format!("{}; comparing again", failure.cause));
            }
            Err(Unverified::Outdated(failure) | Unverified::Failed(failure)) => return Err(failure),
        }
    }
}

/// Compares the number of keys. A replay checks each change, but cannot notice a missing deletion.
pub(super) async fn counts(transfer: &mut Transfer) -> Result<(), Failure> {
    let (client, etcd, scope) = (transfer.destination.client.clone(), transfer.etcd.clone(), transfer.scope.clone());
    let mut reached = transfer.reached.subscribe();
    let compare = async {
        let (theirs, revision) = pairs::count(&etcd, &scope.range).await.map_err(|status| etcd.failure(&status))?;
        wait_for(&mut reached, revision).await;
        match count_keys(&client, Scan::new(Range::all()).at_revision(revision)).await? {
            ours if ours == theirs => Ok(()),
            ours => Err(difference(revision, &format!("where they have {theirs} and {ours} keys"))),
        }
    };
    transfer.follow_during(compare).await?
}

async fn compare(
    client: &Client,
    etcd: &Etcd,
    scope: &Scope,
    mut reached: watch::Receiver<u64>,
) -> Result<Verified, Unverified> {
    let failed = |status| Unverified::Failed(etcd.failure(&status));
    let mut pages = Pairs::open(etcd, &scope.range, None).await.map_err(failed)?;
    let mut verified = Verified { revision: 0, keys: 0 };
    let mut start = Range::all().start;
    loop {
        let Page { end, revision, pairs } = match pages.next_page().await {
            Ok(Some(page)) => page,
            Ok(None) => return Ok(verified),
            // Each page can be compared at a revision of its own, which etcd cannot have compacted yet.
            Err(status) if status.code() == tonic::Code::OutOfRange && pages.revision != 0 => {
                pages.continue_at_latest();
                continue;
            }
            Err(status) => return Err(failed(status)),
        };
        wait_for(&mut reached, revision).await;
        let range = Range { start: std::mem::replace(&mut start, end.clone().unwrap_or_default()), end };
        let mut ours = client.scan(Scan::new(range).at_revision(revision)).await?;
        for their in pairs.into_iter().filter(|kv| scope.contains(&kv.key)).map(|kv| Some(pair(kv))).chain([None]) {
            let our = ours.next().await?.map(as_pair);
            if their != our {
                let key = their.iter().chain(&our).map(|it| printable(&it.key, 100)).min().unwrap_or_default();
                return Err(Unverified::Failed(difference(revision, &format!("first at the key {key}"))));
            }
            verified = Verified { revision, keys: verified.keys + u64::from(their.is_some()) };
        }
    }
}

async fn wait_for(reached: &mut watch::Receiver<u64>, revision: u64) {
    reached.wait_for(|reached| *reached >= revision).await.expect("the transfer outlives the comparison");
}

fn difference(revision: u64, detail: &str) -> Failure {
    Failure::new(Code::Corruption, format!("etcd and this cluster differ at revision {revision}, {detail}")).with_next(
        "compare the members of etcd with `etcdctl endpoint hashkv --cluster`, and migrate into a new cluster",
    )
}

fn as_pair(KeyValue { key, value, create_revision, mod_revision, version, lease, .. }: KeyValue) -> Pair {
    Pair { key, value, create_revision, mod_revision, version, lease: lease.unwrap_or(0) }
}
