//! The load loop of `raftkv-cli bench` and of the comparison with etcd. It may change in any release.
//!
//! The loop is closed: each client sends one operation, waits for the response, and sends the next.
//! Throughput therefore determines the mean latency: clients = throughput × mean latency. There is no fixed
//! arrival rate, which would show the queueing delay at a given load.

#![forbid(unsafe_code)]

mod timings;

pub use timings::{Meter, Recorder, Timings, Window};

use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// How long a client pauses after a failure, so that a store does not seem fast because it rejects requests
/// immediately.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);

/// One client of a load.
pub trait Client: Send + 'static {
    /// An error that ends the whole run.
    type Error: Send + 'static;

    /// Executes one operation. Returns the position of the meter that measures it, or `None` if it has
    /// failed and the run continues.
    fn operate(&mut self) -> impl Future<Output = Result<Option<usize>, Self::Error>> + Send;
}

/// Runs each client as a task until the window ends, and waits for the last responses.
///
/// # Errors
/// Returns the first error of a client, and cancels the other clients.
///
/// # Panics
/// If a client panics.
pub async fn run<C: Client>(
    window: &Window,
    meters: &[Meter],
    clients: impl IntoIterator<Item = C>,
) -> Result<(), C::Error> {
    let mut tasks = JoinSet::new();
    for client in clients {
        let recorders = meters.iter().map(|meter| meter.recorder(window)).collect();
        tasks.spawn(run_client(client, window.clone(), recorders));
    }
    while let Some(ended) = tasks.join_next().await {
        ended.expect("a client neither panics nor is cancelled")?;
    }
    Ok(())
}

async fn run_client<C: Client>(mut client: C, window: Window, mut recorders: Vec<Recorder>) -> Result<(), C::Error> {
    loop {
        let began = Instant::now();
        if began >= window.until() {
            return Ok(());
        }
        match client.operate().await? {
            Some(meter) => recorders[meter].record(began, Instant::now()),
            None => tokio::time::sleep(FAILURE_PAUSE).await,
        }
    }
}
