//! The raw results, which can be written as JSON: every measurement of every round, and the
//! settings.

use crate::conditions::Conditions;
use crate::machine::Machine;
use crate::measurement::Measurement;
use crate::memory::Memory;
use crate::neighbours::Trial;
use crate::scorecard::Score;
use crate::target::{Beside, Endpoints};
use crate::workload::Operation;
use serde::Serialize;
use std::time::Duration;

/// A store and how its connections are secured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) enum Store {
    /// etcd over plain TCP.
    #[serde(rename = "etcd")]
    Etcd,
    /// etcd over mutual TLS.
    #[serde(rename = "etcd-tls")]
    EtcdTls,
    /// raftkv, which always uses mutual TLS.
    #[serde(rename = "raftkv")]
    Raftkv,
    /// raftkv through its HTTPS port.
    #[serde(rename = "raftkv-http")]
    RaftkvHttp,
    /// raftkv through its etcd API.
    #[serde(rename = "raftkv-etcd")]
    RaftkvEtcd,
}

impl Store {
    /// Returns the name that tables show for the store.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Store::Etcd => "etcd",
            Store::EtcdTls => "etcd with TLS",
            Store::Raftkv => "raftkv",
            Store::RaftkvHttp => "raftkv over HTTP",
            Store::RaftkvEtcd => "raftkv for etcd's clients",
        }
    }

    /// Returns whether the store is raftkv, through any of its APIs.
    pub(crate) fn is_raftkv(self) -> bool {
        matches!(self, Store::Raftkv | Store::RaftkvHttp | Store::RaftkvEtcd)
    }
}

/// The settings of a run.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Settings {
    pub(crate) rounds: usize,
    pub(crate) warm_up_seconds: u64,
    pub(crate) seconds: u64,
    pub(crate) keys: u64,
    pub(crate) value_bytes: usize,
    /// `None` means one connection per 100 clients, rounded up.
    pub(crate) connections: Option<usize>,
    pub(crate) etcd_endpoints: Endpoints,
    pub(crate) raftkv_endpoints: Endpoints,
    pub(crate) conditions: Conditions,
}

/// An operation, a number of clients, and their position.
pub(crate) type Row = (Operation, usize, Option<Beside>);

/// One operation at one number of clients, for one store in one round.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Cell {
    pub(crate) round: usize,
    pub(crate) store: Store,
    pub(crate) operation: Operation,
    pub(crate) clients: usize,
    /// The position of the clients if links or disks are emulated. It replaces the settings' endpoints.
    pub(crate) beside: Option<Beside>,
    pub(crate) connections: usize,
    pub(crate) operations: u64,
    pub(crate) operations_per_second: f64,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
    pub(crate) p999_us: u64,
    pub(crate) max_us: u64,
    pub(crate) failures: u64,
    pub(crate) first_failure: Option<String>,
    /// CPU time per operation, summed over all three nodes.
    pub(crate) store_cpu_us_per_operation: f64,
    /// CPU time per operation in this program.
    pub(crate) generator_cpu_us_per_operation: f64,
    /// The number of CPUs used by other programs and by the kernel's own threads.
    pub(crate) cpus_used_elsewhere: f64,
}

impl Cell {
    /// Computes the figures of a cell from its measurement.
    pub(crate) fn new(
        round: usize,
        store: Store,
        (operation, clients, beside): Row,
        connections: usize,
        measurement: &Measurement,
    ) -> Cell {
        let latency_us =
            |quantile| u64::try_from(measurement.timings.latency(quantile).as_micros()).unwrap_or(u64::MAX);
        let operations = measurement.timings.completed();
        assert!(operations > 0, "a cell without a single operation is an error, not a result");
        let each_us = |time: Duration| time.as_secs_f64() * 1e6 / operations as f64;
        Cell {
            round,
            store,
            operation,
            clients,
            beside,
            connections,
            operations,
            operations_per_second: operations as f64 / measurement.measured.as_secs_f64(),
            p50_us: latency_us(0.5),
            p99_us: latency_us(0.99),
            p999_us: latency_us(0.999),
            max_us: latency_us(1.0),
            failures: measurement.failures.count,
            first_failure: measurement.failures.first.clone(),
            store_cpu_us_per_operation: each_us(measurement.cpu.store),
            generator_cpu_us_per_operation: each_us(measurement.cpu.generator),
            cpus_used_elsewhere: measurement.cpu.elsewhere().as_secs_f64() / measurement.measured.as_secs_f64(),
        }
    }

    pub(crate) fn row(&self) -> Row {
        (self.operation, self.clients, self.beside)
    }
}

/// The results of a whole run.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Results {
    pub(crate) machine: Machine,
    /// The version that each store reports, in the order in which they ran.
    pub(crate) versions: Vec<(Store, String)>,
    pub(crate) settings: Settings,
    pub(crate) cells: Vec<Cell>,
    /// The results of `--memory`, for each store in each round.
    pub(crate) memory: Vec<(Store, Memory)>,
    /// The results of `--scenarios`, for each round.
    pub(crate) scores: Vec<Score>,
    /// The results of the scenario `neighbours`, for each neighbour and store in each round.
    pub(crate) neighbours: Vec<Trial>,
    /// The number of nodes that the kernel killed at `--raftkv-memory-mib`.
    pub(crate) kills: u64,
}

impl Results {
    /// Returns one figure of a store for each round, in order.
    pub(crate) fn over_rounds(&self, store: Store, row: Row, figure: impl Fn(&Cell) -> f64) -> Vec<f64> {
        let mut cells: Vec<&Cell> = self.cells.iter().filter(|cell| cell.store == store && cell.row() == row).collect();
        cells.sort_by_key(|cell| cell.round);
        cells.into_iter().map(figure).collect()
    }

    /// Returns the rows of a table, in the order in which they were measured.
    pub(crate) fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for cell in &self.cells {
            if !rows.contains(&cell.row()) {
                rows.push(cell.row());
            }
        }
        rows
    }
}
