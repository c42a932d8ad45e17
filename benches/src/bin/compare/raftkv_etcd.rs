//! A three-node raftkv cluster, accessed through its etcd API.

use crate::etcd::EtcdConnection;
use crate::members::Members;
use crate::raftkv::Raftkv;
use crate::target::Cluster;
use std::net::SocketAddr;

/// Three running nodes.
pub(crate) struct RaftkvEtcd(pub(crate) Raftkv);

impl Cluster for RaftkvEtcd {
    type Target = EtcdConnection;

    fn members(&self) -> &impl Members {
        &self.0
    }

    fn members_mut(&mut self) -> &mut impl Members {
        &mut self.0
    }

    async fn dial(&self, address: SocketAddr) -> anyhow::Result<EtcdConnection> {
        EtcdConnection::open(address, Some(&self.0.tls_files())).await
    }

    fn process_ids(&self) -> Vec<u32> {
        self.0.process_ids()
    }
}
