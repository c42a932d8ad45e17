//! `compare` benchmarks raftkv and etcd on the same machine, in one run.
//!
//! The program starts three nodes of a store, measures them, and stops them. The measurement is a
//! closed loop: each client waits for a response before it sends its next operation. The program
//! then does the same with the other store. These two runs form a round, and the program repeats
//! them for each round. Only one store runs at a time, so the stores do not compete for CPU and
//! disk. The two runs of a round are compared with each other, so a machine that becomes slower or
//! faster favours neither store.
//!
//! Everything stays on loopback or on the test bed's machines, and in one temporary directory. At the
//! end the directory is removed, and all started processes are stopped. `docs/benchmarks.md` explains
//! the table of results.

mod arguments;
mod conditions;
mod counts;
mod cpu;
mod distance;
mod etcd;
mod generator;
mod go_load;
mod growth;
mod latency;
mod machine;
mod measurement;
mod members;
mod memory;
mod neighbours;
mod raftkv;
mod raftkv_http;
mod report;
mod results;
mod scenarios;
mod scorecard;
mod site;
mod soak;
mod stage;
mod statistics;
mod supervised;
mod target;
mod testbed;
mod traffic;
mod turn;
mod workload;

use anyhow::{Context, bail};
use arguments::Arguments;
use clap::Parser;
use machine::Machine;
use results::{Results, Settings, Store};
use scorecard::Scorecard;
use site::{NODES, Site};
use stage::Stage;
use std::cell::Cell;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};
use turn::Turn;
use workload::Workload;

/// The load generator shares the CPUs with the stores, so it uses a fast allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match start(&Arguments::parse()) {
        Ok(code) => code,
        Err(error) => {
            say(&format!("compare: {error:#}\n"));
            ExitCode::FAILURE
        }
    }
}

fn start(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    arguments.check()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start a runtime")?;
    if arguments.needs_testbed() && !harness::testbed::is_inside() {
        return runtime.block_on(testbed::run_again(arguments.conditions.sync_delay_us.is_some()));
    }
    let kills = Cell::new(0);
    // This runs on the main thread, which therefore outlives every process that it starts.
    let results = runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
        let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
        // A signal drops the future, and with it the nodes and the temporary directory.
        tokio::select! {
            results = run(arguments, &kills) => results,
            _ = interrupt.recv() => bail!("interrupted; the run is incomplete, so there are no results"),
            _ = terminate.recv() => bail!("terminated; the run is incomplete, so there are no results"),
        }
    });
    let outcome = results.and_then(|results| write_results(arguments, &results));
    if kills.get() > 0 {
        let message = format!("the kernel killed {} of raftkv's nodes at --raftkv-memory-mib", kills.get());
        outcome.context(message.clone())?;
        bail!(message);
    }
    outcome.map(|()| ExitCode::SUCCESS)
}

fn write_results(arguments: &Arguments, results: &Results) -> anyhow::Result<()> {
    let table = if arguments.memory {
        report::memory(results)
    } else {
        report::markdown(results) + &Scorecard::of(results).markdown() + &neighbours::markdown(&results.neighbours)
    };
    let mut out = std::io::stdout().lock();
    out.write_all(table.as_bytes()).and_then(|()| out.flush()).context("cannot write the table")?;
    if let Some(path) = &arguments.svg {
        std::fs::write(path, Scorecard::of(results).svg(arguments.conditions))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    if let Some(path) = &arguments.json {
        let json = serde_json::to_vec_pretty(results).context("cannot write the results as JSON")?;
        std::fs::write(path, json).with_context(|| format!("cannot write {}", path.display()))?;
        say(&format!("Raw results are in {}.\n", path.display()));
    }
    Ok(())
}

/// The paths of the binaries, which are found before anything is started.
struct Programs {
    etcd: Option<PathBuf>,
    raftkv: Option<PathBuf>,
}

async fn run(arguments: &Arguments, kills: &Cell<u64>) -> anyhow::Result<Results> {
    let stores = arguments.stores();
    let (programs, versions) = find_programs(arguments, &stores)?;
    raftkv_benches::warn_if_unoptimized();
    if versions.iter().any(|(_, version)| version.ends_with("+dev")) {
        say(
            "warning: raftkv is a development build, so the results are too slow; measure the result of `make build`\n",
        );
    }
    let parent = arguments.data_parent()?;
    let machine = Machine::detect(&parent)?;
    if !arguments.keeps_data_in_memory() {
        machine.check_disk(&parent)?;
    }
    let folder = tempfile::Builder::new()
        .prefix("compare-")
        .tempdir_in(&parent)
        .with_context(|| format!("cannot create a directory in {}; choose another with --dir", parent.display()))?;
    let conditions = arguments.conditions;
    let site = Site { nodes: NODES, conditions, is_on_testbed: conditions.need_machines(), environment: &[], kills };
    let settings = Settings {
        rounds: arguments.rounds,
        warm_up_seconds: arguments.warmup,
        seconds: arguments.seconds,
        keys: arguments.keys,
        value_bytes: arguments.value_bytes,
        connections: arguments.connections,
        etcd_endpoints: arguments.etcd_endpoints,
        raftkv_endpoints: arguments.raftkv_endpoints,
        conditions,
    };
    let mut results = Results {
        machine,
        versions,
        settings,
        cells: Vec::new(),
        memory: Vec::new(),
        scores: Vec::new(),
        neighbours: Vec::new(),
        kills: 0,
    };
    let workload = Arc::new(Workload::new(arguments.keys, arguments.value_bytes));
    for round in 1..=arguments.rounds {
        for store in stores.iter().filter(|_| !arguments.scenarios_only) {
            let data = folder.path().join(format!("{round}-{}", store.name().replace(' ', "-")));
            let turn = Turn { arguments, round, store: *store, workload: &workload, site };
            turn.run(&data, &programs, &mut results).await?;
            std::fs::remove_dir_all(&data).with_context(|| format!("cannot remove {}", data.display()))?;
            // The kernel writes the rest of this store's data now, so that this does not slow the
            // next store.
            rustix::fs::sync();
        }
        for scenario in &arguments.scenarios {
            say(&format!("round {round} of {}: {scenario:?}\n", arguments.rounds));
            let stage = Stage { arguments, programs: &programs, folder: folder.path(), site };
            for score in stage.run_scenario(*scenario, &mut results.neighbours).await? {
                say(&format!("  {}: {:.1}; {}: {:.1}\n", score.name, score.ours, score.against, score.theirs));
                results.scores.push(score);
            }
        }
    }
    folder.close().context("cannot remove the temporary directory")?;
    Ok(Results { kills: kills.get(), ..results })
}

fn find_programs(arguments: &Arguments, stores: &[Store]) -> anyhow::Result<(Programs, Vec<(Store, String)>)> {
    let mut programs = Programs { etcd: None, raftkv: None };
    let mut versions = Vec::new();
    for store in stores {
        let program = match (store, &arguments.etcd_bin) {
            (Store::Raftkv | Store::RaftkvHttp | Store::RaftkvEtcd, _) => {
                programs.raftkv.insert(raftkv::find(arguments.raftkv_bin.as_deref())?)
            }
            (Store::Etcd | Store::EtcdTls, Some(program)) => programs.etcd.insert(program.clone()),
            (Store::Etcd | Store::EtcdTls, None) => programs.etcd.insert(etcd::find()?),
        };
        versions.push((*store, target::version_of(program)?));
    }
    Ok((programs, versions))
}

/// Writes progress and errors to stderr, because stdout is only for the table.
fn say(text: &str) {
    // If stderr is closed, there is nowhere to report the error.
    let _ = std::io::stderr().write_all(text.as_bytes());
}
