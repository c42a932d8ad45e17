//! Runs many seeds on several threads, each run on one thread.

use crate::counters::Counters;
use crate::world::{Report, run};
use parking_lot::Mutex;
use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The seeds to run.
#[derive(Debug, Clone, Copy)]
pub struct Campaign {
    /// The first seed; the others follow it.
    pub first: u64,
    /// The number of seeds.
    pub seeds: u64,
    /// The number of threads.
    pub threads: usize,
    /// Whether to continue after a failure.
    pub keep_going: bool,
}

/// A seed that failed.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The failed check and its source location.
    pub message: String,
}

/// The results of a campaign.
#[derive(Debug, Clone, Default)]
pub struct CampaignOutcome {
    /// The number of seeds that ran to completion.
    pub seeds: u64,
    /// The total simulated time of all runs.
    pub simulated: Duration,
    /// The simulated time of the shortest run.
    pub simulated_min: Option<Duration>,
    /// The number of client operations that were checked.
    pub operations: u64,
    /// The smallest number of operations in a single run.
    pub operations_min: Option<u64>,
    /// The number of times that each event happened.
    pub counters: Counters,
    /// The seeds that failed, in ascending order.
    pub failures: Vec<Failure>,
}

/// Runs the seeds of a campaign.
///
/// # Panics
/// A seed never causes a panic here, because a panic in a run is reported as a failure.
#[must_use]
pub fn run_campaign(campaign: &Campaign) -> CampaignOutcome {
    let outcome = Mutex::new(CampaignOutcome::default());
    let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for _ in 0..campaign.threads.max(1) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= campaign.seeds || stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let done = run_caught(campaign.first.wrapping_add(number));
                    if done.is_err() && !campaign.keep_going {
                        stop.store(true, Ordering::Relaxed);
                    }
                    outcome.lock().add(done);
                }
            });
        }
    });
    let mut outcome = outcome.into_inner();
    outcome.failures.sort_by_key(|failure| failure.seed);
    outcome
}

impl CampaignOutcome {
    fn add(&mut self, done: Result<Report, Failure>) {
        match done {
            Ok(report) => {
                self.seeds += 1;
                self.simulated += report.simulated;
                self.simulated_min =
                    Some(self.simulated_min.map_or(report.simulated, |least| least.min(report.simulated)));
                self.operations += report.operations;
                self.operations_min =
                    Some(self.operations_min.map_or(report.operations, |least| least.min(report.operations)));
                self.counters.merge(&report.counters);
            }
            Err(failure) => self.failures.push(failure),
        }
    }
}

thread_local! {
    /// The panic message of this thread's run; `None` if the thread runs no seed.
    static RUNNING: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs one seed, and reports a panic as a failure.
///
/// # Errors
/// Returns an error if the run panics, for example because a check failed.
pub fn run_caught(seed: u64) -> Result<Report, Failure> {
    keep_panics_quiet();
    RUNNING.set(Some(String::new()));
    let done = panic::catch_unwind(AssertUnwindSafe(|| run(seed, None)));
    let message = RUNNING.take().unwrap_or_default();
    done.map_err(|_| Failure { seed, message })
}

/// Keeps the panic messages of runs for the report, instead of printing them at once.
fn keep_panics_quiet() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let is_run = RUNNING.with_borrow_mut(|running| {
                let Some(message) = running else { return false };
                *message = info.to_string();
                true
            });
            if !is_run {
                usual(info);
            }
        }));
    });
}
