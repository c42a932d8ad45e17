//! Where the nodes of a cluster run: on loopback, or on the test bed's machines.
//!
//! On the test bed, the conditions apply to the links between the nodes. Clients have a machine of
//! their own with perfect links, so a connection behaves as if it began beside its node. That would
//! let a client that follows a redirect reach the leader for free, which [`Site::beside`] prevents.

use crate::conditions::Conditions;
use crate::supervised::supervised;
use anyhow::Context;
use harness::testbed::{CLIENT, Injection, Machine};
use serde_json::json;
use std::cell::Cell;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

/// The size of a cluster, unless a scenario chooses another size.
pub(crate) const NODES: u8 = 3;

/// The machines of one cluster.
#[derive(Clone, Copy)]
pub(crate) struct Site<'a> {
    pub(crate) nodes: u8,
    pub(crate) conditions: Conditions,
    pub(crate) is_on_testbed: bool,
    /// Additional variables for each node.
    pub(crate) environment: &'a [(&'a str, &'a str)],
    /// The number of nodes that the kernel has killed at their memory limit, in all clusters.
    pub(crate) kills: &'a Cell<u64>,
}

impl Site<'_> {
    /// Returns the same site without raftkv's memory limit.
    pub(crate) fn for_etcd(self) -> Self {
        Site { conditions: Conditions { raftkv_memory_mib: None, ..self.conditions }, ..self }
    }

    /// Chooses a client address for each node. The next two ports are free as well.
    pub(crate) fn choose_addresses(self) -> anyhow::Result<Vec<SocketAddr>> {
        let mut addresses = harness::node::free_addresses(self.nodes.into())?;
        for (address, machine) in addresses.iter_mut().zip(1..).filter(|_| self.is_on_testbed) {
            address.set_ip(Machine(machine).address().into());
        }
        Ok(addresses)
    }

    /// Returns the command that runs `program` as the node with this index.
    pub(crate) fn command(self, node: usize, program: &Path) -> anyhow::Result<Command> {
        let machine = Machine((node + 1).try_into()?);
        let mut command =
            supervised(&if self.is_on_testbed { machine.command(program) } else { Command::new(program) });
        command.envs(self.environment.iter().copied());
        Ok(command)
    }

    /// Applies the conditions during `work`, which starts and measures one cluster. Fails unless each
    /// condition has had an effect on that cluster.
    pub(crate) async fn emulate<T>(self, work: impl AsyncFnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let machines: Vec<u8> = (1..=self.nodes).collect();
        let mut faults = self.start_link_faults(&machines, &machines)?;
        for machine in machines {
            if let Some(us) = self.conditions.sync_delay_us {
                let fault = json!({"machine": machine, "disk": {"call": "sync", "delay_ns": us * 1000}});
                faults.push(Injection::start("--sync-delay", &fault)?);
            }
            if let Some(mib) = self.conditions.raftkv_memory_mib {
                faults.push(Injection::start("--raftkv-memory-mib", &json!({"machine": machine, "memory_mib": mib}))?);
            }
        }
        let outcome = work().await;
        self.kills.set(self.kills.get() + faults.iter_mut().map(Injection::kills).sum::<anyhow::Result<u64>>()?);
        let outcome = outcome?;
        let ended = faults.iter_mut().try_for_each(Injection::end);
        ended.context("the results would be misleading, so choose a larger value or a longer run")?;
        Ok(outcome)
    }

    /// Makes all clients as distant from the other nodes as `node` is, during `work`.
    pub(crate) async fn beside<T>(
        self,
        node: usize,
        work: impl AsyncFnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let others: Vec<u8> = (1..=self.nodes).filter(|machine| usize::from(*machine) != node + 1).collect();
        let mut faults = self.start_link_faults(&[CLIENT.0], &others)?;
        let outcome = work().await?;
        // A client that stays with its node does not use these links.
        faults.iter_mut().try_for_each(Injection::end_unchecked)?;
        Ok(outcome)
    }

    /// Each option has its own fault, so that the effect of one option cannot pass for that of another.
    fn start_link_faults(self, from: &[u8], to: &[u8]) -> anyhow::Result<Vec<Injection>> {
        let options = [
            ("--bandwidth", "bits_per_second", self.conditions.bits_per_second.map(|bits| json!(bits))),
            ("--loss", "loss", self.conditions.loss_percent.map(|percent| json!(percent / 100.0))),
            ("--rtt", "delay_ns", self.conditions.rtt_us.map(|us| json!(us * 1000 / 2))),
        ];
        let faults = options.into_iter().filter_map(|(option, field, value)| {
            Some(Injection::start(option, &json!({"link": {"from": from, "to": to, "both_ways": true, field: value?}})))
        });
        faults.collect()
    }
}
