//! Reports on a node: its metrics, and the state of its links.

mod etcd_metrics;
mod metrics;

use crate::config::Configuration;
use crate::metrics::Metrics;
use crate::node::certificates::Certificates;
use crate::service::gate::Ticket;
use crate::service::health::Health;
use crate::service::local_node::LocalNode;
use axum::http::HeaderMap;
use futures_util::future::join_all;
use prometheus_client::registry::Registry;
use protocol::proto::operations::{Diagnosis, Link};
use replica::cluster::address::check_address;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use transport::{PeerLinks, check_link};

pub(crate) use metrics::{MetricsPage, metrics_page};

/// The metrics come from the disk in part, and the disk may be the problem.
const METRICS_TIMEOUT: Duration = Duration::from_secs(3);

/// Adds the metrics of gRPC calls to a registry.
pub(crate) type GrpcSeries = Box<dyn Fn(&mut Registry) + Send + Sync>;

/// The sources of the metrics, the health checks and the status pages.
pub(crate) struct Diagnostics {
    /// The metrics describe nearly every part of the node.
    local_node: Arc<LocalNode>,
    pub(crate) health: Arc<Health>,
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) metrics: Arc<Metrics>,
    links: Arc<PeerLinks>,
    udp_ports: [u16; 2],
    /// Present if the node exports etcd's metrics.
    grpc: Option<GrpcSeries>,
}

impl Diagnostics {
    pub(crate) fn new(
        config: &Configuration,
        node: &Arc<LocalNode>,
        health: &Arc<Health>,
        certificates: &Arc<Certificates>,
        metrics: &Arc<Metrics>,
        links: &Arc<PeerLinks>,
        grpc: Option<GrpcSeries>,
    ) -> Diagnostics {
        Diagnostics {
            local_node: node.clone(),
            health: health.clone(),
            certificates: certificates.clone(),
            metrics: metrics.clone(),
            links: links.clone(),
            udp_ports: [config.listen_client().port(), config.listen_peer().port()],
            grpc,
        }
    }

    /// Tests the links to the other members, and collects the metrics.
    pub(super) async fn diagnose(&self, ticket: &Ticket, configuration: &str) -> Diagnosis {
        let view = ticket.members().view();
        let mut checks = Vec::new();
        for member in view.members.values().filter(|member| member.id != ticket.members().own().0) {
            // The HTTPS port usually has the number of the client port.
            let tcp_port = check_address(&member.client_address).ok().map(|(_, port)| port);
            let credentials = self.certificates.credentials();
            let prefers_tcp = self.local_node.peer_paths.prefers_tcp();
            let in_use = self.links.in_use().into_iter().find(|link| link.to == member.id);
            let check =
                check_link(&member.name, Some(member.id), &member.peer_address, tcp_port, prefers_tcp, credentials);
            checks.push(async move { Link { in_use, ..check.await } });
        }
        let metrics = timeout(METRICS_TIMEOUT, metrics_page(self, ticket, HeaderMap::new()));
        let (links, metrics) = tokio::join!(join_all(checks), metrics);
        let metrics = metrics.ok().and_then(Result::ok).map(|(_, text)| text).unwrap_or_default();
        Diagnosis { links, configuration: configuration.to_owned(), metrics }
    }
}
