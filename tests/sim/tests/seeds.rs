//! Runs simulated clusters. `SIM_SEED` sets the first seed, and `SIM_SEEDS` the number
//! of seeds. CI runs 600, which is enough to require that every kind of fault occurs.

use raftkv_sim::campaign::{Campaign, run_campaign, run_caught};

fn from_environment(name: &str, otherwise: u64) -> u64 {
    let Ok(text) = std::env::var(name) else { return otherwise };
    text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number"))
}

#[test]
fn nothing_acknowledged_is_lost_and_everything_meant_to_happen_happens() {
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let first = from_environment("SIM_SEED", 1);
    let campaign = Campaign { first, seeds: from_environment("SIM_SEEDS", 6), threads, keep_going: true };
    let outcome = run_campaign(&campaign);
    let failures: Vec<String> = outcome
        .failures
        .iter()
        .map(|failure| {
            format!("seed {}: {}\nrepeat it with: make sim SEED={}", failure.seed, failure.message, failure.seed)
        })
        .collect();
    assert!(failures.is_empty(), "{} of {} seeds failed:\n{}", failures.len(), campaign.seeds, failures.join("\n\n"));
    let (operations, simulated) = (outcome.operations_min.unwrap_or(0), outcome.simulated_min.unwrap_or_default());
    assert!(operations >= 1000, "a seed checked only {operations} operations");
    assert!(simulated.as_secs() >= 60, "a seed lasted only {simulated:?} of simulated time");
    let missing = outcome.counters.missing();
    assert!(
        campaign.seeds < 500 || missing.is_empty(),
        "required events that never occurred in {} seeds: {missing:?}",
        campaign.seeds
    );
}

#[test]
fn one_seed_gives_one_run() {
    for seed in 7..=if std::env::var_os("FULL_TESTS").is_some() { 10 } else { 7 } {
        let (one, other) = (run_caught(seed), run_caught(seed));
        let (one, other) = (one.expect("the seed is good"), other.expect("the seed is good"));
        assert_eq!((one.trace_hash, one.events), (other.trace_hash, other.events), "seed {seed}");
        assert_eq!(one.counters, other.counters, "seed {seed}");
    }
}
