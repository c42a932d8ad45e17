//! Starts one store, and measures its closed loop or its memory.

use crate::arguments::Arguments;
use crate::etcd::{self, EtcdConnection, EtcdSettings};
use crate::generator::{self, Plan};
use crate::members::Members;
use crate::raftkv::{Raftkv, RaftkvConnection};
use crate::raftkv_http::HttpConnection;
use crate::results::{Cell, Results, Row, Store};
use crate::site::Site;
use crate::target::{Beside, Dial, Endpoints};
use crate::workload::Workload;
use crate::{Programs, memory, say};
use anyhow::Context;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The run of one store in one round.
pub(crate) struct Turn<'a> {
    pub(crate) arguments: &'a Arguments,
    pub(crate) round: usize,
    pub(crate) store: Store,
    pub(crate) workload: &'a Arc<Workload>,
    pub(crate) site: Site<'a>,
}

impl Turn<'_> {
    pub(crate) async fn run(&self, data: &Path, programs: &Programs, results: &mut Results) -> anyhow::Result<()> {
        let site = if self.store.is_raftkv() { self.site } else { self.site.for_etcd() };
        let outcome = site.emulate(async || self.start_and_measure(data, programs, results).await).await;
        outcome.with_context(|| format!("round {} of {}", self.round, self.store.name()))
    }

    async fn start_and_measure(&self, data: &Path, programs: &Programs, results: &mut Results) -> anyhow::Result<()> {
        let program = if self.store.is_raftkv() { &programs.raftkv } else { &programs.etcd };
        let program = program.clone().context("internal error: the binary was not located")?;
        let members = if self.store.is_raftkv() {
            Raftkv::start(self.site, data, &program).await?.members
        } else {
            let settings = EtcdSettings { program, tls: self.store == Store::EtcdTls, request_bytes_max: None };
            etcd::start(self.site, data, &settings).await?
        };
        let cells = &mut results.cells;
        match self.store {
            _ if self.arguments.memory => self.measure_memory(members, results).await,
            Store::Raftkv => self.measure::<RaftkvConnection>(members, cells).await,
            Store::RaftkvHttp => self.measure::<HttpConnection>(members, cells).await,
            Store::RaftkvEtcd | Store::Etcd | Store::EtcdTls => self.measure::<EtcdConnection>(members, cells).await,
        }
    }

    async fn measure_memory(&self, mut cluster: Members, results: &mut Results) -> anyhow::Result<()> {
        say(&format!("round {} of {}: {}\n", self.round, self.arguments.rounds, self.store.name()));
        let measured = memory::measure(&cluster, self.endpoints()).await;
        cluster.check_running()?;
        results.memory.push((self.store, measured?));
        cluster.stop()
    }

    async fn measure<T: Dial>(&self, mut cluster: Members, cells: &mut Vec<Cell>) -> anyhow::Result<()> {
        let processes = cluster.process_ids();
        say(&format!(
            "round {} of {}: {} runs as processes {processes:?}\n",
            self.round,
            self.arguments.rounds,
            self.store.name()
        ));
        let first = cluster.connect::<T>(self.endpoints(), 1).await?;
        generator::preload(&first[0], self.workload).await?;
        drop(first);
        for &operation in &self.arguments.operations {
            for &clients in &self.arguments.clients {
                for &beside in self.arguments.conditions.positions() {
                    let name = format!("{operation} with {clients} clients{}", Beside::suffix(beside));
                    let outcome = self.measure_cell::<T>(&cluster, (operation, clients, beside)).await;
                    cluster.check_running()?;
                    let cell = outcome.with_context(|| name.clone())?;
                    let p99_ms = cell.p99_us as f64 / 1e3;
                    say(&format!("  {name}: {:.0}/s, p99 {p99_ms:.2} ms\n", cell.operations_per_second));
                    cells.push(cell);
                }
            }
        }
        cluster.stop()
    }

    async fn measure_cell<T: Dial>(&self, cluster: &Members, row: Row) -> anyhow::Result<Cell> {
        let (operation, clients, beside) = row;
        let plan = Plan {
            operation,
            clients,
            warm_up: Duration::from_secs(self.arguments.warmup),
            measured: Duration::from_secs(self.arguments.seconds),
        };
        let count = self.arguments.connections_for(clients);
        let run = async |connections: Vec<T>| {
            let measurement = generator::run(&connections, self.workload, plan, &cluster.process_ids()).await?;
            anyhow::Ok(Cell::new(self.round, self.store, row, count, &measurement))
        };
        let Some(beside) = beside else { return run(cluster.connect(self.endpoints(), count).await?).await };
        let leader = cluster.leader().await?;
        let node = if beside == Beside::Leader { leader } else { cluster.follower().await? };
        let connections = cluster.connect_to::<T>(&[cluster.addresses[node]], count).await?;
        let work = async || {
            generator::establish(&connections, operation).await?;
            run(connections).await
        };
        let cell = self.site.beside(node, work).await?;
        cluster.check_leader(leader).await?;
        Ok(cell)
    }

    fn endpoints(&self) -> Endpoints {
        if self.store.is_raftkv() { self.arguments.raftkv_endpoints } else { self.arguments.etcd_endpoints }
    }
}
