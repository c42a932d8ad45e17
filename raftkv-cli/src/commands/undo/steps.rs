//! Restores keys that do not fit into one transaction, in several.
//!
//! A transaction that fails because a key has changed, or because it is too large, is split in halves. So a
//! conflict costs a few more transactions, and leaves only its own key as it is.

use super::differences::Differences;
use crate::failure::{Code, Failure};
use crate::process::interrupt;
use bytes::Bytes;
use client::kv::rollback::{Difference, restore};
use client::{Client, Error};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use protocol::settings::Setting;
use tokio::task::JoinSet;

/// The transactions in progress, and the size at which one ends.
const IN_FLIGHT_MAX: usize = 4;
const STEP_BYTES: usize = 512 << 10;

/// What one transaction may hold.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    keys_max: u64,
    bytes_max: u64,
}

impl Limits {
    pub(super) async fn of(client: &Client) -> Result<Limits, Failure> {
        let (settings, _) = client.settings().await?;
        let value = |setting: Setting| settings.value(setting).map_or(setting.default_value(), |it| it.in_effect());
        let keys_max = value(Setting::TransactionOperationsMax) / Difference::TRANSACTION_PARTS as u64;
        Ok(Limits { keys_max, bytes_max: value(Setting::ValueBytesMax) })
    }

    pub(super) fn allow(self, keys: u64, bytes: usize) -> bool {
        keys == 1 || (keys <= self.keys_max && bytes as u64 <= self.bytes_max)
    }
}

/// What a rollback has done.
#[derive(Default)]
pub(super) struct Written {
    pub(super) keys: u64,
    /// The last revision that it has written.
    pub(super) revision: Option<u64>,
    /// The keys that had changed, and were left as they are.
    pub(super) conflicts: u64,
    pub(super) first_conflict: Option<Bytes>,
}

pub(super) struct Steps {
    client: Client,
    limits: Limits,
    running: JoinSet<(Written, Result<(), Error>)>,
    written: Written,
    bar: ProgressBar,
}

impl Steps {
    pub(super) fn new(client: &Client, limits: Limits, keys: u64) -> Steps {
        let style = ProgressStyle::with_template("{bar:32} {human_pos} of {human_len} keys ({eta} left)");
        let bar = ProgressBar::new(keys).with_style(style.expect("the template is well-formed"));
        let bar = bar.with_finish(ProgressFinish::AndClear);
        Steps { client: client.clone(), limits, running: JoinSet::new(), written: Written::default(), bar }
    }

    /// With `shrinks_first`, the keys that free a part of a quota are restored before those that need it.
    pub(super) async fn run(mut self, differences: &Differences, shrinks_first: bool) -> Result<Written, Failure> {
        let is_first = |difference: &Difference| !shrinks_first || difference.growth().1 < 0;
        // An open scan keeps its rows even if a client compacts the history, so both passes begin before any write.
        let first = differences.restart(&self.client).await?;
        let second = if shrinks_first { Some(differences.restart(&self.client).await?) } else { None };
        let mut result = self.pass(first, is_first).await;
        if let Some(second) = second.filter(|_| result.is_ok()) {
            result = self.pass(second, |difference| !is_first(difference)).await;
        }
        let Err(failure) = result else { return Ok(self.written) };
        let (then, _) = differences.revisions();
        let failure = Failure {
            cause: format!("{}; {} keys were already restored", failure.cause, self.written.keys),
            ..failure
        };
        let is_temporary = matches!(failure.code, Code::Interrupted | Code::Unavailable | Code::OutcomeUnknown);
        Err(if is_temporary {
            failure.with_next(format!("the same command with --rev {then}: it restores the remaining keys"))
        } else {
            failure
        })
    }

    /// After a failure or Ctrl-C, waits for the transactions in progress, so that their keys are counted.
    async fn pass(&mut self, differences: Differences, is_due: impl Fn(&Difference) -> bool) -> Result<(), Failure> {
        let mut result = self.send_all(differences, is_due).await;
        while !self.running.is_empty() {
            result = match (result, self.finish_one().await) {
                // A rejected step must not hide that another step may have been applied.
                (Err(first), Err(next)) if (first.code, next.code) == (Code::Unavailable, Code::OutcomeUnknown) => {
                    Err(next)
                }
                (first, next) => first.and(next),
            };
        }
        result
    }

    async fn send_all(
        &mut self,
        mut differences: Differences,
        is_due: impl Fn(&Difference) -> bool,
    ) -> Result<(), Failure> {
        let (mut step, mut bytes) = (Vec::new(), 0);
        while let Some(difference) = differences.next().await? {
            if interrupt::is_interrupted() {
                return Err(Failure::new(Code::Interrupted, "interrupted"));
            }
            if difference.has_lease() || !is_due(&difference) {
                continue;
            }
            bytes += difference.transaction_bytes();
            if !step.is_empty() && (bytes > STEP_BYTES || !self.limits.allow(step.len() as u64 + 1, bytes)) {
                self.send(std::mem::take(&mut step)).await?;
                bytes = difference.transaction_bytes();
            }
            step.push(difference.detached());
        }
        if step.is_empty() { Ok(()) } else { self.send(step).await }
    }

    async fn send(&mut self, step: Vec<Difference>) -> Result<(), Failure> {
        if self.running.len() >= IN_FLIGHT_MAX {
            self.finish_one().await?;
        }
        let client = self.client.clone();
        self.running.spawn(async move {
            let mut written = Written::default();
            let result = write(&client, &step, &mut written).await;
            (written, result)
        });
        Ok(())
    }

    async fn finish_one(&mut self) -> Result<(), Failure> {
        let joined = self.running.join_next().await.expect("a transaction is in progress");
        let (step, result) = joined.expect("a transaction neither panics nor is cancelled");
        let total = &mut self.written;
        total.keys += step.keys;
        total.conflicts += step.conflicts;
        total.revision = total.revision.max(step.revision);
        total.first_conflict = total.first_conflict.take().or(step.first_conflict);
        self.bar.set_position(total.keys + total.conflicts);
        Ok(result?)
    }
}

async fn write(client: &Client, step: &[Difference], written: &mut Written) -> Result<(), Error> {
    let mut parts = vec![step];
    while let Some(part) = parts.pop() {
        match (client.transaction(restore(part)).await, part) {
            (Ok(outcome), _) if outcome.succeeded => {
                written.keys += part.len() as u64;
                written.revision = Some(outcome.revision);
            }
            (Ok(_), [only]) => {
                written.conflicts += 1;
                written.first_conflict.get_or_insert_with(|| only.key.clone());
            }
            (Ok(_), _) | (Err(Error::TooLarge { .. } | Error::RangeTooLarge { .. }), [_, _, ..]) => {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([second, first]);
            }
            (Err(error), _) => return Err(error),
        }
    }
    Ok(())
}
