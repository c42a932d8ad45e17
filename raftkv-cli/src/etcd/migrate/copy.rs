//! Copies all keys, after which etcd's later revisions can be replayed (`transfer`).
//!
//! The first copies are made at etcd's oldest revision, so that its whole history follows. etcd may
//! compact that revision at any time. The last resort is therefore a copy that *advances*: it reads each
//! page at etcd's latest revision, and first replays the changes of the keys that it already has.

use super::destination::refused_step;
use super::leases::Leases;
use super::transfer::{REPORT_INTERVAL, Stop, Transfer};
use crate::etcd::feed::{Batch, Feed, STEP_BYTES, pair, size};
use crate::etcd::pairs::{Page, Pairs};
use crate::etcd::{format_count, progress};
use crate::failure::Failure;
use crate::output::print_stderr;
use bytes::Bytes;
use client::Range;
use protocol::proto::control::{Copy, Pair, step};
use std::future::pending;
use std::io::{self, IsTerminal};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

/// The number of copies with history, and of all copies, before the cluster must have caught up.
const COPIES_WITH_HISTORY_MAX: u32 = 3;
const COPIES_MAX: u32 = 7;
/// How long to wait for the changes of the copied revision. etcd may no longer have any.
const FIRST_CHANGES_TIME_MAX: Duration = Duration::from_secs(1);

impl Transfer {
    /// Starts another copy, unless that cannot help.
    pub(super) async fn copy_again(&mut self, stop: Stop) -> Result<(), Failure> {
        match stop {
            Stop::Outdated { reason, revision } => {
                print_stderr(&format!("{reason}; copying the keys again, without the history before that revision"));
                self.start_copy(revision).await
            }
            Stop::Unfit { failure, revision } if revision < self.first_revision => {
                print_stderr(&format!("{}; copying the keys again, without their history", failure.cause));
                self.copies = self.copies.max(COPIES_WITH_HISTORY_MAX);
                self.start_copy(revision).await
            }
            Stop::Unfit { failure, .. } | Stop::Failed(failure) => Err(failure),
        }
    }

    /// Starts a copy at the oldest possible revision that is not before `earliest`.
    pub(super) async fn start_copy(&mut self, earliest: u64) -> Result<(), Failure> {
        self.copies += 1;
        if self.copies > COPIES_MAX {
            let cause = "the keys were copied several times, but etcd's changes could not be followed";
            return Err(Failure::other(cause).with_next("run the command again at a time with less load"));
        }
        self.feed = None;
        self.pending = Batch::default();
        self.leases = Leases::default();
        let revision = if self.copies > COPIES_WITH_HISTORY_MAX {
            let (feed, latest) = Feed::after_latest(&self.etcd, &self.scope.watched())
                .await
                .map_err(|status| self.etcd.failure(&status))?;
            self.feed = Some(feed);
            latest
        } else {
            let (oldest, latest) = self.scope.history(&self.etcd).await?;
            // Revision 1 has no keys, so it is the only revision that can be copied over itself.
            let own = self.destination.revision();
            oldest.max(earliest).max(own + u64::from(own > 1)).min(latest)
        };
        self.destination.apply(step::Kind::StartCopy(revision), Vec::new()).await
    }

    /// Copies the keys that the cluster does not have yet.
    pub(super) async fn copy(&mut self) -> Result<(), Stop> {
        let etcd = self.etcd.clone();
        let revision = self.destination.revision();
        let start = self.destination.migration().next_key.clone().max(self.scope.range.start.clone());
        let rest = Range { start, ..self.scope.range.clone() };
        if rest.is_empty() {
            return self.send_copy(None, Vec::new()).await;
        }
        let failed = |status: Status| match status.code() == Code::OutOfRange {
            true => Stop::Outdated { reason: format!("etcd has compacted revision {revision}"), revision },
            false => Stop::Failed(etcd.failure(&status)),
        };
        let advances = self.feed.is_some();
        let mut pairs =
            Pairs::open(&etcd, &rest, (!advances).then_some(revision.cast_signed())).await.map_err(failed)?;
        if advances {
            pairs.continue_at_latest();
        }
        let (total, bar) = (pairs.count, progress(pairs.count));
        let history = format_count(self.first_revision.saturating_sub(revision), "later revision");
        print_stderr(&format!("copying {} at revision {revision}, and {history}", format_count(total, "key")));
        let mut next = pairs.next_page().await.map_err(failed)?;
        let mut reported = Instant::now();
        while let Some(page) = next {
            bar.inc(page.pairs.len() as u64);
            let (sent, read) = tokio::join!(self.send_page(page), pairs.next_page());
            sent?;
            next = read.map_err(failed)?;
            if !io::stderr().is_terminal() && reported.elapsed() >= REPORT_INTERVAL {
                print_stderr(&format!("copied {} of {total} keys", bar.position()));
                reported = Instant::now();
            }
        }
        bar.finish_and_clear();
        if advances || revision == 1 { Ok(()) } else { self.replay_next(u64::MAX, sleep(FIRST_CHANGES_TIME_MAX)).await }
    }

    async fn send_page(&mut self, page: Page) -> Result<(), Stop> {
        while self.destination.revision() < page.revision {
            self.replay_next(page.revision, pending()).await?;
        }
        let mut pairs: Vec<Pair> = Vec::new();
        let mut bytes = 0;
        for kv in page.pairs {
            if !self.scope.contains(&kv.key) {
                continue;
            }
            let pair = pair(kv);
            self.scope.check(&pair).map_err(|failure| Stop::Unfit { failure, revision: page.revision })?;
            if bytes >= STEP_BYTES {
                self.send_copy(Some(pair.key.clone()), std::mem::take(&mut pairs)).await?;
                bytes = 0;
            }
            bytes += size(std::slice::from_ref(&pair));
            pairs.push(pair);
        }
        self.send_copy(page.end, pairs).await
    }

    /// Replaces the keys up to `end`. The copy is complete if there is no end.
    async fn send_copy(&mut self, end: Option<Bytes>, mut pairs: Vec<Pair>) -> Result<(), Stop> {
        self.last_change = pairs.iter().map(|pair| pair.mod_revision).fold(self.last_change, u64::max);
        // A step ends early if it has to remove very many keys.
        while !self.destination.is_complete() && end.as_ref() != Some(&self.destination.migration().next_key) {
            pairs.retain(|pair| pair.key >= self.destination.migration().next_key);
            let leases = self.leases.needed_by(&self.etcd, &pairs).await?;
            let copy = Copy { end: end.clone(), pairs: pairs.clone() };
            if !self.destination.try_apply(step::Kind::Copy(copy), leases).await? {
                return Err(Stop::Unfit { failure: refused_step(), revision: self.destination.revision() });
            }
        }
        Ok(())
    }
}
