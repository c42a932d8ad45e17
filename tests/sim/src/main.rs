//! Runs seeds and prints a summary. A failure comes with the command that reproduces it.

#![forbid(unsafe_code)]
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "the results go to the terminal")]

use clap::Parser;
use raftkv_sim::campaign::{Campaign, run_campaign};
use raftkv_sim::trace::Sink;
use std::io::Write;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Runs whole clusters in simulated time, with faults, and checks that nothing acknowledged is
/// lost.
#[derive(Debug, Parser)]
#[command(name = "raftkv-sim")]
struct Arguments {
    /// The first seed; by default it is derived from the current time
    #[arg(long)]
    seed: Option<u64>,
    /// The number of consecutive seeds to run
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// The number of threads; each thread runs its own seeds
    #[arg(long, default_value_t = default_threads())]
    threads: usize,
    /// Print everything that happens, on one thread
    #[arg(long)]
    trace: bool,
    /// Continue after a failure
    #[arg(long)]
    keep_going: bool,
}

/// The number of seeds that is enough to trigger every required event.
const SEEDS_FOR_ALL: u64 = 500;

fn default_threads() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// With glibc's allocator, an eighth of a run is spent on allocation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let first = arguments.seed.unwrap_or_else(seed_from_clock);
    if arguments.trace {
        return trace(first, arguments.seeds);
    }
    let started = Instant::now();
    let campaign =
        Campaign { first, seeds: arguments.seeds, threads: arguments.threads, keep_going: arguments.keep_going };
    let outcome = run_campaign(&campaign);
    for (what, times) in outcome.counters.iter() {
        println!("{times:>12}  {what}");
    }
    let took = started.elapsed();
    println!(
        "{} seeds from {first}: {} simulated hours, at least {} s each; {} operations checked, at least {} each; {:.1} seeds a second",
        outcome.seeds,
        outcome.simulated.as_secs() / 3600,
        outcome.simulated_min.unwrap_or_default().as_secs(),
        outcome.operations,
        outcome.operations_min.unwrap_or(0),
        outcome.seeds as f64 / took.max(Duration::from_millis(1)).as_secs_f64(),
    );
    if cfg!(debug_assertions) {
        eprintln!("warning: this is a development build, which runs fewer seeds a second than `make sim`");
    }
    // A smaller campaign is not required to trigger every event.
    let missing = if arguments.seeds >= SEEDS_FOR_ALL { outcome.counters.missing() } else { Vec::new() };
    for what in &missing {
        println!("{:>12}  {what}", 0);
    }
    if !missing.is_empty() {
        eprintln!("\nthese required events never occurred, so they were not tested: {}", missing.join("; "));
    }
    for failure in &outcome.failures {
        eprintln!(
            "\nseed {} failed: {}\nrepeat it with: make sim SEED={}",
            failure.seed, failure.message, failure.seed
        );
    }
    if outcome.failures.is_empty() && missing.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints all events. A failure terminates the program.
fn trace(first: u64, seeds: u64) -> ExitCode {
    for seed in first..first.saturating_add(seeds) {
        let sink: Sink = Box::new(|line| {
            if writeln!(std::io::stdout(), "{line}").is_err() {
                // The reader has closed the pipe.
                std::process::exit(0);
            }
        });
        let report = raftkv_sim::run(seed, Some(sink));
        println!("seed {seed}: {report:#?}");
    }
    ExitCode::SUCCESS
}

fn seed_from_clock() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    // The seed is kept short enough to type.
    u64::from(since.subsec_nanos()) * 1000 + since.as_secs() % 1000
}
