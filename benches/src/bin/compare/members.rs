//! The running nodes of either store. Both stores report their leader through etcd's API.

use crate::etcd::{EtcdConnection, TlsFiles};
use crate::target::{Dial, Endpoints};
use anyhow::{Context, ensure};
use harness::Process;
use rustix::process::Signal;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a starting node is asked for its leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The nodes of a store, which are identified by their index. Dropping them kills them.
pub(crate) struct Members {
    pub(crate) processes: Vec<Process>,
    /// The client addresses.
    pub(crate) addresses: Vec<SocketAddr>,
    /// A client's files, if the nodes use TLS.
    pub(crate) tls: Option<TlsFiles>,
}

impl Members {
    pub(crate) fn process_ids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::id).collect()
    }

    /// Opens this number of connections, to these addresses in turn.
    pub(crate) async fn connect_to<T: Dial>(&self, addresses: &[SocketAddr], count: usize) -> anyhow::Result<Vec<T>> {
        let mut opened = Vec::new();
        for address in addresses.iter().cycle().take(count) {
            opened.push(T::dial(self, *address).await?);
        }
        Ok(opened)
    }

    /// Opens this number of connections, to these nodes in turn.
    pub(crate) async fn connect<T: Dial>(&self, endpoints: Endpoints, count: usize) -> anyhow::Result<Vec<T>> {
        self.connect_to(&endpoints.choose(&self.addresses, self.leader().await?), count).await
    }

    /// Fails if a node has exited unexpectedly.
    pub(crate) fn check_running(&mut self) -> anyhow::Result<()> {
        self.processes.iter_mut().try_for_each(Process::check_running)
    }

    /// Shuts down all nodes gracefully, and waits for them.
    pub(crate) fn stop(&mut self) -> anyhow::Result<()> {
        self.check_running()?;
        self.processes.iter().try_for_each(|process| process.signal(Signal::TERM))?;
        self.processes.iter_mut().try_for_each(|process| process.wait().map(drop))
    }

    pub(crate) async fn open(&self, node: usize) -> anyhow::Result<EtcdConnection> {
        EtcdConnection::open(self.addresses[node], self.tls.as_ref()).await
    }

    /// Returns the leader on which all members agree.
    pub(crate) async fn leader(&self) -> anyhow::Result<usize> {
        let mut members = Vec::new();
        for node in 0..self.addresses.len() {
            let status = self.open(node).await?.status().await?;
            let header = status.header.context("the status has no header")?;
            members.push((header.member_id, status.leader));
        }
        let (_, leader) = members[0];
        let is_agreed = leader != 0 && members.iter().all(|(_, other)| *other == leader);
        ensure!(is_agreed, "the members do not agree on a leader: {members:?}");
        members.iter().position(|(member, _)| *member == leader).context("the leader is not among the members")
    }

    pub(crate) async fn follower(&self) -> anyhow::Result<usize> {
        Ok(usize::from(self.leader().await? == 0))
    }

    /// Fails if `leader` has been replaced.
    pub(crate) async fn check_leader(&self, leader: usize) -> anyhow::Result<()> {
        ensure!(
            self.leader().await? == leader,
            "the leader changed during the measurement, so its latency cannot be separated from that of the \
             followers; retry with less load or milder conditions"
        );
        Ok(())
    }

    pub(crate) async fn wait_for_leader(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            self.check_running()?;
            let Err(error) = self.leader().await else { return Ok(()) };
            if Instant::now() > deadline {
                let logs: String = self.processes.iter().map(Process::log_tail).collect();
                return Err(error.context(format!("there is no leader after {} s\n{logs}", START_TIMEOUT.as_secs())));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
