//! The parts of the server from which the APIs report on a node.

use crate::api::etcd::GrpcMetrics;
use crate::metrics::Metrics;
use crate::node::certificates::Certificates;
use crate::service::health::Health;
use crate::service::pipeline::Pipeline;
use std::sync::Arc;
use storage::wal::LogReader;
use transport::PeerLinks;

/// The sources of the metrics, the health checks and the status pages.
pub(crate) struct Diagnostics {
    pub(crate) pipeline: Pipeline,
    pub(crate) health: Arc<Health>,
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) log: LogReader,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) links: Arc<PeerLinks>,
    pub(crate) udp_ports: [u16; 2],
    /// Present if the node exports etcd's metrics.
    pub(crate) grpc: Option<Arc<GrpcMetrics>>,
}
