//! Access to the individual nodes of either store, through etcd's API.

use crate::etcd::{EtcdConnection, TlsFiles};
use anyhow::{Context, ensure};
use harness::Process;
use rustix::process::Signal;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a starting node is asked for its leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The nodes of a store, which are identified by their index.
pub(crate) trait Members {
    /// Returns the client addresses of all nodes.
    fn addresses(&self) -> &[SocketAddr];

    /// Returns a client's files if the nodes use TLS.
    fn tls(&self) -> Option<TlsFiles>;

    fn processes(&mut self) -> &mut [Process];

    /// Fails if a node has exited unexpectedly.
    fn check_running(&mut self) -> anyhow::Result<()> {
        self.processes().iter_mut().try_for_each(Process::check_running)
    }

    /// Shuts down all nodes gracefully, and waits for them.
    fn stop(&mut self) -> anyhow::Result<()> {
        self.check_running()?;
        self.processes().iter().try_for_each(|process| process.signal(Signal::TERM))?;
        self.processes().iter_mut().try_for_each(|process| process.wait().map(drop))
    }

    async fn open(&self, node: usize) -> anyhow::Result<EtcdConnection> {
        EtcdConnection::open(self.addresses()[node], self.tls().as_ref()).await
    }

    /// Returns the leader on which all members agree.
    async fn leader(&self) -> anyhow::Result<usize> {
        let mut members = Vec::new();
        for node in 0..self.addresses().len() {
            let status = self.open(node).await?.status().await?;
            let header = status.header.context("the status has no header")?;
            members.push((header.member_id, status.leader));
        }
        let (_, leader) = members[0];
        let is_agreed = leader != 0 && members.iter().all(|(_, other)| *other == leader);
        ensure!(is_agreed, "the members do not agree on a leader: {members:?}");
        members.iter().position(|(member, _)| *member == leader).context("the leader is not among the members")
    }

    async fn follower(&self) -> anyhow::Result<usize> {
        Ok(usize::from(self.leader().await? == 0))
    }

    /// Fails if `leader` has been replaced.
    async fn check_leader(&self, leader: usize) -> anyhow::Result<()> {
        ensure!(
            self.leader().await? == leader,
            "the leader changed during the measurement, so its latency cannot be separated from that of the \
             followers; retry with less load or milder conditions"
        );
        Ok(())
    }

    async fn wait_for_leader(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            self.check_running()?;
            let Err(error) = self.leader().await else { return Ok(()) };
            if Instant::now() > deadline {
                let logs: String = self.processes().iter().map(Process::log_tail).collect();
                return Err(error.context(format!("there is no leader after {} s\n{logs}", START_TIMEOUT.as_secs())));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
