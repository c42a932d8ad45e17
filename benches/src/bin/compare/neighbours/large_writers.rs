//! The neighbour `writers-8m`. It runs in this program, because raftkv accepts values of this size
//! by default only through its native API, which has no Go client.

use super::trial::NeighbourReport;
use crate::measurement::Failures;
use crate::target::Target;
use crate::workload::{Choices, Workload};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

pub(super) const WRITERS: usize = 16;
const VALUE_BYTES: usize = 8_000_000;
/// A limit on requests that leaves space for a key next to the value.
pub(super) const REQUEST_BYTES_MAX: usize = VALUE_BYTES + 1024;
/// A writer waits this long after an error, so that it does not spin while a node is down.
const ERROR_PAUSE: Duration = Duration::from_millis(10);

/// Writers that run until this value is dropped.
pub(super) struct LargeWriters {
    began: Instant,
    tally: Arc<Mutex<Tally>>,
    _writers: JoinSet<()>,
}

#[derive(Default)]
struct Tally {
    puts: u64,
    errors: Failures,
}

impl LargeWriters {
    /// Starts one writer on each connection.
    pub(super) fn start(connections: Vec<impl Target>) -> LargeWriters {
        let workload = Arc::new(Workload::new(WRITERS as u64, VALUE_BYTES));
        let tally = Arc::<Mutex<Tally>>::default();
        let writers = connections.into_iter().enumerate().map(|(writer, connection)| {
            write(connection, Choices::of_client(writer), Arc::clone(&workload), Arc::clone(&tally))
        });
        let writers = writers.collect();
        LargeWriters { began: Instant::now(), tally, _writers: writers }
    }

    /// Stops the writers.
    pub(super) fn finish(self) -> NeighbourReport {
        let Tally { puts, errors } = std::mem::take(&mut *self.tally.lock());
        NeighbourReport { operations: puts, seconds: self.began.elapsed().as_secs_f64(), errors }
    }
}

async fn write(connection: impl Target, mut choices: Choices, workload: Arc<Workload>, tally: Arc<Mutex<Tally>>) {
    loop {
        match connection.put(choices.key(&workload), choices.value(&workload)).await {
            Ok(()) => tally.lock().puts += 1,
            Err(error) => {
                tally.lock().errors.add(&error);
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }
}
