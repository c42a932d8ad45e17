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
//! The size of a response is known only after it has been read, so the reading thread reserves its memory before it
//! reads anything else. If that fails, the response is dropped, and is read again in the background once it has its
//! memory. Callers take turns in each stage. A read that waits too long is rejected.

use super::local_node::LocalNode;
use super::sharing::background;
use super::sharing::pressure::Pressure;
use protocol::Response;
use protocol::proto::client::ErrorCode;
use protocol::sharing::{Machine, Reservation, Resource};
use replica::serving::access::Permissions;
use replica::serving::requests::{Query, QueryError, Refused, RequestLimits, error, read_failed};
use replica::serving::service::{Answer, SMALL_RESPONSE_BYTES_MAX};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use storage::state::{ReadBudget, ReadError};
use tokio::time::timeout;
use transport::value_bytes;

/// The budget on a read thread, in rows, which lasts about a millisecond. A long row counts as
/// several rows.
const QUICK_ROWS: u64 = 2_000;
/// How long a read waits for a free slot, or for memory. Most clients have given up by then.
const SLOT_WAIT_MAX: Duration = Duration::from_secs(10);
/// Enough for a few hundred thousand keys, or for many deleted rows in a busy range.
pub(super) const FIRST_TIME_MAX: Duration = Duration::from_millis(100);
/// The maximum duration of one read, which holds a turn and a snapshot of the state. It is enough for millions of keys.
const TIME_MAX: Duration = Duration::from_secs(30);
/// The number of rows between checks of the elapsed time, of the free memory, and of whether the client still waits.
/// A check costs more than a row.
const ROWS_BETWEEN_CHECKS: u64 = 1_024;

/// Executes read-only transactions, and moves the expensive ones to background threads.
pub(crate) struct LongReads {
    limits: RequestLimits,
    node: Arc<LocalNode>,
}

/// A read has to be repeated. `bytes` is the size of its response, or zero if it has not finished.
struct Dropped<A> {
    answer: A,
    bytes: usize,
}

/// Performs a read, and returns `None` if the budget runs out first.
type Read = Arc<dyn Fn(ReadBudget) -> Option<Response> + Send + Sync>;

impl LongReads {
    /// Creates an executor for queries within these limits.
    pub(crate) fn new(limits: RequestLimits, node: Arc<LocalNode>) -> LongReads {
        LongReads { limits, node }
    }

    /// Responds to a query, immediately or later. Blocks the calling thread only briefly.
    pub(crate) fn answer(self: &Arc<Self>, query: Query, sender: Permissions, answer: impl Answer) {
        let (response, long_reads) = (self.try_answer(&query, &sender, quick_budget()), self.clone());
        self.send_or_repeat(response, answer, move |budget| long_reads.try_answer(&query, &sender, budget));
    }

    /// Sends the response if there is one and it gets its memory. Otherwise repeats the read in the background.
    pub(crate) fn send_or_repeat(
        self: &Arc<Self>,
        response: Option<Response>,
        answer: impl Answer,
        read: impl Fn(ReadBudget) -> Option<Response> + Send + Sync + 'static,
    ) {
        let sent = match response {
            Some(response) => self.send(response, answer, None),
            None => Err(Dropped { answer, bytes: 0 }),
        };
        if let Err(dropped) = sent {
            self.node.runtime.spawn(self.clone().answer_in_background(Arc::new(read), dropped));
        }
    }

    /// Sends a response if it is small, fits into the granted memory, or gets its memory at once.
    fn send<A: Answer>(&self, response: Response, answer: A, granted: Option<Reservation>) -> Result<(), Dropped<A>> {
        let bytes = value_bytes(&response);
        if bytes <= SMALL_RESPONSE_BYTES_MAX {
            answer.send(response);
            return Ok(());
        }
        // A value that changes all the time must not be read again for each additional byte.
        let granted = granted.filter(|granted| bytes <= granted.amount() + SMALL_RESPONSE_BYTES_MAX);
        let take = || self.node.ledger.account(answer.source().as_deref()).try_take(Resource::Responses, bytes);
        let Some(memory) = granted.or_else(take) else { return Err(Dropped { answer, bytes }) };
        answer.respond(Ok(response), Some(memory));
        Ok(())
    }

    async fn answer_in_background(
        self: Arc<Self>,
        read: Read,
        Dropped { mut answer, mut bytes }: Dropped<impl Answer>,
    ) {
        let source = answer.source();
        let account = self.node.ledger.account(source.as_deref());
        let stages = [(Resource::ShortQueries, FIRST_TIME_MAX), (Resource::LongQueries, TIME_MAX)];
        let mut stage = 0;
        while let Some((turns, time_max)) = stages.get(stage) {
            let Ok(reserved) = timeout(SLOT_WAIT_MAX, account.take(Resource::Responses, bytes)).await else {
                let text = "this node has no memory for another large response to this client; retry in a moment";
                self.node.load.note_limit(account, text);
                return answer.send(Response::error(ErrorCode::Unavailable, text));
            };
            let Ok(turn) = timeout(SLOT_WAIT_MAX, account.take(*turns, 1)).await else {
                let text = "this node is busy with other expensive reads; retry in a moment";
                return answer.send(Response::error(ErrorCode::Unavailable, text));
            };
            if !answer.interest()() {
                return;
            }
            let (began, interest, time_max) = (Instant::now(), answer.interest(), *time_max);
            let budget = budget_of(self.node.pressure.clone(), move || interest() && began.elapsed() < time_max);
            let read = read.clone();
            let long_reads = self.clone();
            let attempt = background::spawn(move || {
                let _turn = turn;
                match read(budget) {
                    Some(response) => long_reads.send(response, answer, Some(reserved)),
                    // Nothing else ends a read of a waiting client before its time.
                    None if began.elapsed() < time_max => {
                        answer.refuse(short_of_memory());
                        Ok(())
                    }
                    None => Err(Dropped { answer, bytes: 0 }),
                }
            });
            match attempt.await {
                Ok(Ok(())) => return,
                Ok(Err(dropped)) => {
                    stage += usize::from(dropped.bytes == 0);
                    (answer, bytes) = (dropped.answer, bytes.max(dropped.bytes));
                }
                Err(error) => return tracing::error!(%error, "a read failed, so no response was sent"),
            }
        }
        answer.send(takes_too_long());
    }

    /// Returns the response, or `None` if the budget runs out first.
    fn try_answer(&self, query: &Query, sender: &Permissions, budget: ReadBudget) -> Option<Response> {
        let reader = self.node.shared.reader().with_budget(budget);
        match query.answer(&self.limits.in_effect(&self.node.shared), &reader, sender) {
            Ok(response) => Some(response),
            Err(QueryError::Read(ReadError::GivenUp)) => None,
            Err(QueryError::Refused(refused)) => Some(Response::Error(*refused)),
            Err(QueryError::Read(cause)) => {
                let refused = read_failed(&cause);
                self.node.read_failed(cause);
                Some(Response::Error(*refused))
            }
        }
    }
}

/// Returns the budget of a read on a thread that other requests wait for.
pub(super) fn quick_budget() -> ReadBudget {
    let passed = AtomicU64::new(0);
    ReadBudget::while_it(move |rows| passed.fetch_add(rows, Ordering::Relaxed) <= QUICK_ROWS).short()
}

/// Returns a budget that lasts while memory is free and the condition holds.
pub(super) fn budget_of(pressure: Pressure, condition: impl Fn() -> bool + Send + Sync + 'static) -> ReadBudget {
    let passed = AtomicU64::new(0);
    ReadBudget::while_it(move |rows| {
        let before = passed.fetch_add(rows, Ordering::Relaxed);
        let is_check_due = (before + rows) / ROWS_BETWEEN_CHECKS > before / ROWS_BETWEEN_CHECKS;
        !is_check_due || (condition() && !pressure.is_short_of_memory())
    })
}

pub(super) fn short_of_memory() -> Refused {
    error(
        ErrorCode::Unavailable,
        "this node has too little free memory for this read; read it in pages, or try another node",
    )
}

fn takes_too_long() -> Response {
    let text = format!(
        "the transaction did not finish reading keys within {} s; read large ranges with scans, which have no time limit",
        TIME_MAX.as_secs()
    );
    Response::Error(*error(ErrorCode::TooLarge, text))
}
