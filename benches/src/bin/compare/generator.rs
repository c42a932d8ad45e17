//! Measures one cell with the closed loop of the crate `load`.
//!
//! The same code drives every store; only [`Target`] differs. Clients are spread evenly over the
//! connections.

use crate::cpu::CpuClock;
use crate::measurement::{CpuUse, Failures, Measurement};
use crate::memory::in_parallel;
use crate::target::Target;
use crate::workload::{Choices, Operation, Workload};
use anyhow::{Context, bail};
use load::{Meter, Window};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout_at};

/// How long to wait for the last responses after the measurement window ends.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of clients that write all keys before the measurement.
const PRELOAD_CLIENTS: usize = 64;
/// The timeout for writing all keys.
const PRELOAD_TIMEOUT: Duration = Duration::from_secs(300);

/// The settings of one cell of the results table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) operation: Operation,
    pub(crate) clients: usize,
    pub(crate) warm_up: Duration,
    pub(crate) measured: Duration,
}

/// Measures one cell, using connections that are already open.
pub(crate) async fn run<T: Target>(
    connections: &[T],
    workload: &Arc<Workload>,
    plan: Plan,
    store_processes: &[u32],
) -> anyhow::Result<Measurement> {
    assert!(
        !connections.is_empty() && plan.clients > 0,
        "at least one client and one connection are required, but there are {} clients and {} connections",
        plan.clients,
        connections.len()
    );
    let window = Window::after(plan.warm_up, plan.measured);
    let meters = [Meter::default()];
    let failures = Arc::<Mutex<Failures>>::default();
    let clients = (0..plan.clients).map(|client| Client {
        target: connections[client % connections.len()].clone(),
        workload: Arc::clone(workload),
        operation: plan.operation,
        choices: Choices::of_client(client),
        failures: Arc::clone(&failures),
    });
    let load = timeout_at((window.until() + DRAIN_TIMEOUT).into(), load::run(&window, &meters, clients));
    let (load, cpu) = tokio::join!(load, measure_cpu(&window, store_processes));
    let Ok(()) = load.with_context(|| {
        format!(
            "{} s after the measurement ended, some of the {} clients are still waiting for a response",
            DRAIN_TIMEOUT.as_secs(),
            plan.clients
        )
    })?;
    let timings = meters[0].timings();
    let failures = failures.lock().clone();
    if timings.completed() == 0 {
        let cause = failures.first.as_deref().unwrap_or("no operation completed during the measurement");
        bail!("no {} succeeded in {} s: {cause}", plan.operation, plan.measured.as_secs());
    }
    Ok(Measurement { timings, failures, measured: plan.measured, cpu: cpu? })
}

/// Sends one operation on each connection. raftkv's own client connects, finds the leader and opens
/// its session only then, and on slow links that could outlast the warm-up.
pub(crate) async fn establish(connections: &[impl Target], operation: Operation) -> anyhow::Result<()> {
    let send = |index: usize| {
        let target = connections[index].clone();
        async move {
            match operation {
                Operation::Put => target.put("connected".into(), "yes".into()).await,
                Operation::Get => target.get("connected".into()).await.map(drop),
            }
        }
    };
    in_parallel(connections.len(), send).await.map(drop)
}

async fn measure_cpu(window: &Window, store_processes: &[u32]) -> anyhow::Result<CpuUse> {
    sleep_until(window.from().into()).await;
    let before = CpuClock::read(store_processes)?;
    sleep_until(window.until().into()).await;
    Ok(CpuClock::read(store_processes)?.since(before))
}

struct Client<T> {
    target: T,
    workload: Arc<Workload>,
    operation: Operation,
    choices: Choices,
    failures: Arc<Mutex<Failures>>,
}

impl<T: Target> load::Client for Client<T> {
    type Error = Infallible;

    async fn operate(&mut self) -> Result<Option<usize>, Infallible> {
        let key = self.choices.key(&self.workload);
        let value = self.choices.value(&self.workload);
        let outcome = match self.operation {
            Operation::Put => self.target.put(key, value).await,
            Operation::Get => {
                self.target.get(key.clone()).await.and_then(|found| self.workload.check(&key, found.as_ref()))
            }
        };
        let Err(failure) = outcome else { return Ok(Some(0)) };
        self.failures.lock().add(&failure);
        Ok(None)
    }
}

/// Writes every key once, so that each get finds a value and each put overwrites a value.
pub(crate) async fn preload<T: Target>(connection: &T, workload: &Arc<Workload>) -> anyhow::Result<()> {
    let mut clients = JoinSet::new();
    for client in 0..PRELOAD_CLIENTS {
        let (target, workload) = (connection.clone(), Arc::clone(workload));
        clients.spawn(async move {
            let mut choices = Choices::of_client(client);
            for number in (client as u64..workload.keys()).step_by(PRELOAD_CLIENTS) {
                target.put(Workload::key(number), choices.value(&workload)).await?;
            }
            anyhow::Ok(())
        });
    }
    let written = async {
        while let Some(outcome) = clients.join_next().await {
            outcome.context("a client panicked")?.context("cannot preload the keys")?;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(PRELOAD_TIMEOUT, written)
        .await
        .with_context(|| format!("{} keys were not written within {} s", workload.keys(), PRELOAD_TIMEOUT.as_secs()))?
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use std::collections::BTreeMap;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// An in-memory store that can be configured to fail every tenth operation.
    #[derive(Clone, Default)]
    struct MapTarget {
        map: Arc<Mutex<BTreeMap<Bytes, Bytes>>>,
        operations: Arc<AtomicU64>,
        fails: bool,
    }

    impl MapTarget {
        fn step(&self) -> anyhow::Result<()> {
            let operation = self.operations.fetch_add(1, Ordering::Relaxed);
            if self.fails && operation % 10 == 9 {
                bail!("the tenth operation fails");
            }
            Ok(())
        }
    }

    impl Target for MapTarget {
        async fn put(&self, key: Bytes, value: Bytes) -> anyhow::Result<()> {
            tokio::task::yield_now().await;
            self.step()?;
            self.map.lock().insert(key, value);
            Ok(())
        }

        async fn get(&self, key: Bytes) -> anyhow::Result<Option<Bytes>> {
            tokio::task::yield_now().await;
            self.step()?;
            Ok(self.map.lock().get(&key).cloned())
        }
    }

    fn plan(operation: Operation) -> Plan {
        Plan { operation, clients: 8, warm_up: Duration::from_millis(20), measured: Duration::from_millis(100) }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn every_key_is_there_after_the_preload_and_gets_find_them() {
        let target = MapTarget::default();
        let workload = Arc::new(Workload::new(500, 16));
        preload(&target, &workload).await.unwrap();
        assert_eq!(target.map.lock().len(), 500);
        let measurement =
            run(std::slice::from_ref(&target), &workload, plan(Operation::Get), &[std::process::id()]).await.unwrap();
        assert_eq!(measurement.failures.count, 0, "{:?}", measurement.failures.first.as_deref());
        assert!(measurement.timings.completed() > 0);
        assert!(measurement.timings.completed() <= target.operations.load(Ordering::Relaxed));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn failures_are_counted_and_named() {
        let target = MapTarget { fails: true, ..MapTarget::default() };
        let workload = Arc::new(Workload::new(500, 16));
        let measurement = run(std::slice::from_ref(&target), &workload, plan(Operation::Put), &[]).await.unwrap();
        assert_eq!(measurement.failures.count, target.operations.load(Ordering::Relaxed) / 10);
        assert_eq!(measurement.failures.first.as_deref(), Some("the tenth operation fails"));
    }

    #[tokio::test]
    async fn a_store_that_lost_everything_fails_the_cell() {
        let workload = Arc::new(Workload::new(500, 16));
        let Err(error) = run(&[MapTarget::default()], &workload, plan(Operation::Get), &[]).await else {
            panic!("gets of missing keys were counted as successful");
        };
        assert!(error.to_string().contains("not found"), "{error}");
    }
}
