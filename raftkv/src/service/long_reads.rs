//! Runs expensive read-only transactions so that they do not delay other reads.
//!
//! Such a transaction may compare and count ranges of any size, and its cost is not known in
//! advance. The read threads also serve every get, so a transaction gets only a small budget there
//! ([`QUICK_ROWS`]). A transaction that exceeds this budget restarts in the background, where there
//! are two stages. The first stage has a time budget of [`FIRST_TIME_MAX`]. If that is not enough
//! either, the transaction restarts in the second stage, with a budget of [`TIME_MAX`]. Only a few
//! reads run at a time in each stage, so expensive reads wait only for each other. A read is
//! canceled when its client disconnects.
//!
//! Callers take turns in each stage. A read that waits too long
//! is rejected, and its client is told to try another node.

use super::sharing::background;
use super::sharing::turns::Turns;
use crate::node::failure::FailureReporter;
use replica::internal::access::Permissions;
use replica::internal::failure::NodeFailure;
use replica::internal::requests::{Query, QueryError, RequestLimits, error, read_failed};
use replica::internal::service::{Answer, Interest};
use replica::internal::shared_state::SharedState;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use storage::state::{ReadBudget, ReadError};
use transport::Response;
use transport::proto::client::ErrorCode;

/// The budget on a read thread, in rows, which lasts about a millisecond. A long row counts as
/// several rows.
const QUICK_ROWS: u64 = 2_000;
/// The maximum number of concurrent background reads in each stage.
const BACKGROUND_MAX: usize = 2;
/// How long a read waits for a free slot.
const SLOT_WAIT_MAX: Duration = Duration::from_secs(10);
/// Enough for a few hundred thousand keys, or for many deleted rows in a busy range.
const FIRST_TIME_MAX: Duration = Duration::from_millis(100);
/// The maximum duration of one read.
const TIME_MAX: Duration = Duration::from_secs(30);
/// The number of rows between checks of the elapsed time and of whether the client still waits.
const ROWS_BETWEEN_CHECKS: u64 = 1_024;

/// Executes read-only transactions, and moves the expensive ones to background threads.
pub(crate) struct LongReads {
    limits: RequestLimits,
    shared: Arc<SharedState>,
    failures: FailureReporter,
    runtime: tokio::runtime::Handle,
    /// The free slots and the time budget of each stage, in order.
    stages: [(Turns, Duration); 2],
}

impl LongReads {
    /// Creates an executor for queries on `shared` within these limits. Long queries run on the
    /// runtime's blocking threads.
    pub(crate) fn new(
        limits: RequestLimits,
        shared: Arc<SharedState>,
        failures: FailureReporter,
        runtime: tokio::runtime::Handle,
    ) -> LongReads {
        let stages = [FIRST_TIME_MAX, TIME_MAX].map(|time_max| (Turns::new(BACKGROUND_MAX), time_max));
        LongReads { limits, shared, failures, runtime, stages }
    }

    /// Responds to a query, immediately or later. Blocks the calling thread only briefly.
    pub(crate) fn answer(self: Arc<Self>, query: Query, sender: Permissions, answer: impl Answer) {
        match self.try_answer(&query, &sender, quick_budget()) {
            Some(response) => answer.send(response),
            None => drop(self.runtime.clone().spawn(self.answer_in_background(query, sender, answer))),
        }
    }

    async fn answer_in_background(self: Arc<Self>, query: Query, sender: Permissions, answer: impl Answer) {
        let query = Arc::new((query, sender));
        let caller = answer.source().map(|source| source.key()).unwrap_or_default();
        for (slots, time_max) in &self.stages {
            if !answer.interest()() {
                return;
            }
            let Ok(turn) = tokio::time::timeout(SLOT_WAIT_MAX, slots.take(caller)).await else {
                let text = "this node is busy with other expensive reads; retry in a moment";
                return answer.send(Response::error(ErrorCode::Unavailable, text));
            };
            let (long_reads, query, interest) = (self.clone(), query.clone(), answer.interest());
            let answering = background::spawn({
                let budget = budget_of(interest, *time_max);
                move || {
                    let _turn = turn;
                    long_reads.try_answer(&query.0, &query.1, budget)
                }
            });
            match answering.await {
                Ok(Some(response)) => return answer.send(response),
                Ok(None) => {}
                Err(error) => return tracing::error!(%error, "a read failed, so no response was sent"),
            }
        }
        answer.send(takes_too_long());
    }

    /// Returns the response, or `None` if the budget runs out first.
    fn try_answer(&self, query: &Query, sender: &Permissions, budget: ReadBudget) -> Option<Response> {
        Some(
            match query.answer(&self.limits.in_effect(&self.shared), &self.shared.reader().with_budget(budget), sender)
            {
                Ok(response) => response,
                Err(QueryError::Read(ReadError::GivenUp)) => return None,
                Err(QueryError::Refused(refused)) => Response::Error(*refused),
                Err(QueryError::Read(cause)) => {
                    let refused = read_failed(&cause);
                    report_damage(cause, &self.failures);
                    Response::Error(*refused)
                }
            },
        )
    }
}

/// Returns the budget of a read on a thread that other requests wait for.
pub(super) fn quick_budget() -> ReadBudget {
    let passed = AtomicU64::new(0);
    ReadBudget::while_it(move |rows| passed.fetch_add(rows, Ordering::Relaxed) <= QUICK_ROWS).short()
}

/// Returns a budget that lasts until the client disconnects or the time runs out.
fn budget_of(interest: Interest, time_max: Duration) -> ReadBudget {
    let (begun, passed) = (Instant::now(), AtomicU64::new(0));
    ReadBudget::while_it(move |rows| {
        let before = passed.fetch_add(rows, Ordering::Relaxed);
        let is_check_due = (before + rows) / ROWS_BETWEEN_CHECKS > before / ROWS_BETWEEN_CHECKS;
        !is_check_due || (interest() && begun.elapsed() < time_max)
    })
}

fn takes_too_long() -> Response {
    let text = format!(
        "the transaction did not finish reading keys within {} s; read large ranges with scans, which have no time limit",
        TIME_MAX.as_secs()
    );
    Response::Error(*error(ErrorCode::TooLarge, text))
}

/// Stops the node if a read has found corruption.
pub(super) fn report_damage(cause: ReadError, failures: &FailureReporter) {
    match cause {
        ReadError::Corrupt(row) => failures.report(NodeFailure::State(row.into())),
        ReadError::Engine(engine) if engine.is_corruption() => failures.report(NodeFailure::State(engine.into())),
        ReadError::Compacted { .. }
        | ReadError::Future { .. }
        | ReadError::TooLarge(_)
        | ReadError::GivenUp
        | ReadError::Engine(_) => {}
    }
}
