//! `compare` benchmarks raftkv and etcd on the same machine, in one run.
//!
//! The program starts three nodes of a store, measures them, and stops them. The measurement is a
//! closed loop: each client waits for a response before it sends its next operation. The program
//! then does the same with the other store. These two runs form a round, and the program repeats
//! them for each round. Only one store runs at a time, so the stores do not compete for CPU and
//! disk. The two runs of a round are compared with each other, so a machine that becomes slower or
//! faster favours neither store.
//!
//! Everything stays on loopback and in one temporary directory. At the end the directory is
//! removed, and all started processes are stopped. `docs/benchmarks.md` explains the table of
//! results.

mod arguments;
mod counts;
mod cpu;
mod distance;
mod etcd;
mod generator;
mod go_load;
mod growth;
mod machine;
mod measurement;
mod memory;
mod neighbours;
mod raftkv;
mod raftkv_etcd;
mod raftkv_http;
mod report;
mod results;
mod scenarios;
mod scorecard;
mod soak;
mod stage;
mod statistics;
mod supervised;
mod target;
mod traffic;
mod workload;

use anyhow::{Context, bail};
use arguments::Arguments;
use clap::Parser;
use etcd::{Etcd, EtcdConnection, EtcdSettings};
use generator::Plan;
use machine::Machine;
use raftkv::Raftkv;
use raftkv_etcd::RaftkvEtcd;
use raftkv_http::RaftkvHttp;
use results::{Cell, Results, Settings, Store};
use scorecard::Scorecard;
use stage::Stage;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use target::Cluster;
use tokio::signal::unix::{SignalKind, signal};
use workload::Workload;

/// The load generator shares the CPUs with the stores, so it uses a fast allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1);
    let outcome = if arguments.next().is_some_and(|first| first == supervised::FLAG) {
        Err(supervised::become_program(arguments))
    } else {
        measure(&Arguments::parse())
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say(&format!("compare: {error:#}\n"));
            ExitCode::FAILURE
        }
    }
}

fn measure(arguments: &Arguments) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start a runtime")?;
    // This runs on the main thread, which therefore outlives every process that it starts.
    let results = runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
        let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
        // A signal drops the future, and with it the nodes and the temporary directory.
        tokio::select! {
            results = run(arguments) => results,
            _ = interrupt.recv() => bail!("interrupted; the run is incomplete, so there are no results"),
            _ = terminate.recv() => bail!("terminated; the run is incomplete, so there are no results"),
        }
    })?;
    let table = if arguments.memory {
        report::memory(&results)
    } else {
        report::markdown(&results) + &Scorecard::of(&results).markdown() + &neighbours::markdown(&results.neighbours)
    };
    let mut out = std::io::stdout().lock();
    out.write_all(table.as_bytes()).and_then(|()| out.flush()).context("cannot write the table")?;
    if let Some(path) = &arguments.svg {
        std::fs::write(path, Scorecard::of(&results).svg())
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    if let Some(path) = &arguments.json {
        let json = serde_json::to_vec_pretty(&results).context("cannot write the results as JSON")?;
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

async fn run(arguments: &Arguments) -> anyhow::Result<Results> {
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
    machine.check_disk(&parent)?;
    let folder = tempfile::Builder::new()
        .prefix("compare-")
        .tempdir_in(&parent)
        .with_context(|| format!("cannot create a directory in {}; choose another with --dir", parent.display()))?;
    let settings = Settings {
        rounds: arguments.rounds,
        warm_up_seconds: arguments.warmup,
        seconds: arguments.seconds,
        keys: arguments.keys,
        value_bytes: arguments.value_bytes,
        connections: arguments.connections,
        etcd_endpoints: arguments.etcd_endpoints,
        raftkv_endpoints: arguments.raftkv_endpoints,
    };
    let mut results = Results {
        machine,
        versions,
        settings,
        cells: Vec::new(),
        memory: Vec::new(),
        scores: Vec::new(),
        neighbours: Vec::new(),
    };
    let workload = Arc::new(Workload::new(arguments.keys, arguments.value_bytes));
    for round in 1..=arguments.rounds {
        for store in stores.iter().filter(|_| !arguments.scenarios_only) {
            let data = folder.path().join(format!("{round}-{}", store.name().replace(' ', "-")));
            let turn = Turn { arguments, round, store: *store, workload: &workload };
            turn.run(&data, &programs, &mut results).await?;
            std::fs::remove_dir_all(&data).with_context(|| format!("cannot remove {}", data.display()))?;
            // The kernel writes the rest of this store's data now, so that this does not slow the
            // next store.
            rustix::fs::sync();
        }
        for scenario in &arguments.scenarios {
            say(&format!("round {round} of {}: {scenario:?}\n", arguments.rounds));
            let stage = Stage { arguments, programs: &programs, folder: folder.path() };
            for score in stage.run_scenario(*scenario, &mut results.neighbours).await? {
                say(&format!("  {}: {:.1}; {}: {:.1}\n", score.name, score.ours, score.against, score.theirs));
                results.scores.push(score);
            }
        }
    }
    folder.close().context("cannot remove the temporary directory")?;
    Ok(results)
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

/// The run of one store in one round.
struct Turn<'a> {
    arguments: &'a Arguments,
    round: usize,
    store: Store,
    workload: &'a Arc<Workload>,
}

impl Turn<'_> {
    async fn run(&self, data: &Path, programs: &Programs, results: &mut Results) -> anyhow::Result<()> {
        let cells = &mut results.cells;
        match (self.store, &programs.etcd, &programs.raftkv) {
            (Store::Raftkv, _, Some(program)) => {
                self.measure(Raftkv::start(data, program, self.arguments.raftkv_endpoints).await?, cells).await
            }
            (Store::RaftkvHttp, _, Some(program)) => {
                let nodes = Raftkv::start(data, program, self.arguments.raftkv_endpoints).await?;
                self.measure(RaftkvHttp(nodes), cells).await
            }
            (Store::RaftkvEtcd, _, Some(program)) => {
                let nodes = Raftkv::start(data, program, self.arguments.raftkv_endpoints).await?;
                if self.arguments.memory {
                    return self.measure_memory(RaftkvEtcd(nodes), results).await;
                }
                self.measure(RaftkvEtcd(nodes), cells).await
            }
            (Store::Etcd | Store::EtcdTls, Some(program), _) => {
                let settings = EtcdSettings {
                    program: program.clone(),
                    endpoints: self.arguments.etcd_endpoints,
                    tls: self.store == Store::EtcdTls,
                    request_bytes_max: None,
                };
                let nodes = Etcd::start(data, &settings).await?;
                if self.arguments.memory {
                    return self.measure_memory(nodes, results).await;
                }
                self.measure(nodes, cells).await
            }
            (store, _, _) => bail!("internal error: the binary of {} was not located", store.name()),
        }
        .with_context(|| format!("round {} of {}", self.round, self.store.name()))
    }

    async fn measure_memory<C: Cluster<Target = EtcdConnection>>(
        &self,
        mut cluster: C,
        results: &mut Results,
    ) -> anyhow::Result<()> {
        say(&format!("round {} of {}: {}\n", self.round, self.arguments.rounds, self.store.name()));
        let measured = memory::measure(&cluster).await;
        cluster.check_running()?;
        results.memory.push((self.store, measured?));
        cluster.stop().await
    }

    async fn measure<C: Cluster>(&self, mut cluster: C, cells: &mut Vec<Cell>) -> anyhow::Result<()> {
        let processes = cluster.process_ids();
        say(&format!(
            "round {} of {}: {} runs as processes {processes:?}\n",
            self.round,
            self.arguments.rounds,
            self.store.name()
        ));
        let first = cluster.connect(1).await?;
        generator::preload(&first[0], self.workload).await?;
        drop(first);
        for operation in &self.arguments.operations {
            for clients in &self.arguments.clients {
                let plan = Plan {
                    operation: *operation,
                    clients: *clients,
                    warm_up: Duration::from_secs(self.arguments.warmup),
                    measured: Duration::from_secs(self.arguments.seconds),
                };
                let connections = cluster.connect(self.arguments.connections_for(*clients)).await?;
                let outcome = generator::run(&connections, self.workload, plan, &processes).await;
                cluster.check_running()?;
                let measurement = outcome.with_context(|| format!("{operation} with {clients} clients"))?;
                let cell = Cell::new(self.round, self.store, *operation, *clients, connections.len(), &measurement);
                say(&format!(
                    "  {operation} with {clients} clients: {:.0}/s, p99 {:.2} ms\n",
                    cell.operations_per_second,
                    cell.p99_us as f64 / 1e3
                ));
                cells.push(cell);
            }
        }
        cluster.stop().await
    }
}

/// Writes progress and errors to stderr, because stdout is only for the table.
fn say(text: &str) {
    // If stderr is closed, there is nowhere to report the error.
    let _ = std::io::stderr().write_all(text.as_bytes());
}
