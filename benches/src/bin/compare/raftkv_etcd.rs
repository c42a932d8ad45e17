//! A three-node raftkv cluster, accessed through its etcd API.

use crate::etcd::EtcdConnection;
use crate::raftkv::Raftkv;
use crate::target::Cluster;

/// Three running nodes.
pub(crate) struct RaftkvEtcd(pub(crate) Raftkv);

impl Cluster for RaftkvEtcd {
    type Target = EtcdConnection;

    async fn connect(&self, connections: usize) -> anyhow::Result<Vec<EtcdConnection>> {
        let ports = self.0.ports_from_leader().await?;
        let tls = self.0.tls_files();
        let mut opened = Vec::new();
        for port in ports.iter().cycle().take(connections) {
            opened.push(EtcdConnection::open(*port, Some(&tls)).await?);
        }
        Ok(opened)
    }

    fn process_ids(&self) -> Vec<u32> {
        self.0.process_ids()
    }

    fn check_running(&mut self) -> anyhow::Result<()> {
        self.0.check_running()
    }

    async fn stop(self) -> anyhow::Result<()> {
        self.0.stop().await
    }
}
