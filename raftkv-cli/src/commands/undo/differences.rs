//! Merges the scans of a range at two revisions into the keys that differ, in bounded memory.

use crate::commands::revisions::times::revision_at;
use crate::failure::Failure;
use crate::options::KeysArguments;
use clap::Args;
use client::kv::rollback::Difference;
use client::{Client, KeyValue, Level, Range, Scan, ScanStream};
use std::cmp::Ordering;

/// The earlier revision, given by its number or by its time.
#[derive(Debug, Args)]
#[group(id = "when", required = true, multiple = false)]
pub(super) struct WhenArguments {
    /// The earlier time: 10m, "2 hours ago", 14:05, "2026-12-29 14:05", or RFC 3339
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,

    /// The earlier revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    rev: Option<u64>,
}

/// The differences between two revisions, in key order.
pub(super) struct Differences {
    pub(super) range: Range,
    then: Side,
    now: Side,
}

struct Side {
    scan: ScanStream,
    next: Option<KeyValue>,
}

impl Differences {
    /// Compares the revision that the options name with the newest revision.
    pub(super) async fn since(
        client: &Client,
        keys: &KeysArguments,
        when: &WhenArguments,
    ) -> Result<Differences, Failure> {
        keys.warn_if_pattern();
        let range = keys.range()?;
        let revision = match &when.at {
            Some(time) => revision_at(client, time, Level::Linearizable).await?,
            None => when.rev.expect("clap requires a revision or a time"),
        };
        Differences::open(client, range, revision, None).await
    }

    /// Starts the same comparison again.
    pub(super) async fn restart(&self, client: &Client) -> Result<Differences, Failure> {
        let (then, now) = self.revisions();
        Differences::open(client, self.range.clone(), then, Some(now)).await
    }

    /// The earlier and the later revision.
    pub(super) fn revisions(&self) -> (u64, u64) {
        (self.then.scan.revision(), self.now.scan.revision())
    }

    pub(super) async fn next(&mut self) -> Result<Option<Difference>, Failure> {
        loop {
            let order = match (&self.then.next, &self.now.next) {
                (None, None) => return Ok(None),
                (Some(then), Some(now)) => then.key.cmp(&now.key),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
            };
            let then = if order.is_le() { self.then.take().await? } else { None };
            let now = if order.is_ge() { self.now.take().await? } else { None };
            if let Some(difference) = Difference::between(then, now) {
                return Ok(Some(difference));
            }
        }
    }

    async fn open(client: &Client, range: Range, then: u64, now: Option<u64>) -> Result<Differences, Failure> {
        let scan = Scan::new(range.clone());
        let then = Side::open(client, scan.clone().at_revision(then)).await?;
        let now = Side::open(client, now.into_iter().fold(scan, Scan::at_revision)).await?;
        Ok(Differences { range, then, now })
    }
}

impl Side {
    async fn open(client: &Client, scan: Scan) -> Result<Side, Failure> {
        let scan = client.scan(scan).await.map_err(|error| {
            let client::Error::CompactedRevision { compacted: Some(oldest), .. } = error else {
                return Failure::from(error);
            };
            Failure::from(error).with_next(format!(
                "--rev {oldest}, the oldest available revision, or restore a backup with raftkv restore"
            ))
        })?;
        let mut side = Side { scan, next: None };
        side.take().await?;
        Ok(side)
    }

    async fn take(&mut self) -> Result<Option<KeyValue>, Failure> {
        let next = self.scan.next().await.map_err(|error| Failure::of_aborted_scan(&error))?;
        Ok(std::mem::replace(&mut self.next, next))
    }
}

/// What has happened to a key since the earlier revision.
pub(super) fn change(difference: &Difference) -> &'static str {
    match (&difference.then, &difference.now) {
        (None, _) => "added",
        (_, None) => "deleted",
        (Some(_), Some(_)) => "changed",
    }
}
