//! Binds the ports of a node, and connects it to the other members.

use super::handles::Handles;
use super::take_over::bind_after_migration;
use crate::api::etcd::GrpcMetrics;
use crate::api::http::{ApiListener, ClientRules, HttpApi};
use crate::api::quic::{QuicApi, size_limits};
use crate::api::status_page;
use crate::config::listeners::api_listeners;
use crate::config::{Configuration, MemoryPlan};
use crate::maintenance::Maintenance;
use crate::maintenance::diagnostics::{Diagnostics, GrpcSeries};
use crate::node::disk::data_directory::Recovered;
use crate::node::peers::introductions::IncarnationChecker;
use crate::node::peers::snapshots::LocalSnapshots;
use crate::node::threads::driver::DriverThread;
use crate::service::executor::Executor;
use crate::service::gate::Gate;
use crate::service::listeners::bind;
use crate::service::sharing::connections::Connections;
use futures_util::future::{FutureExt, ready};
use proof::SignedVote;
use protocol::sharing::Resource;
use replica::cluster::address::check_new_address;
use replica::cluster::members::MemberView;
use replica::consensus::driver::Input;
use replica::errors::error::StartError;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use transport::{
    ClientLimits, ClientListener, Credentials, FetchConfig, HANDSHAKES_MAX, Inbound, InboundHandler, PeerConfig,
    PeerLimits, PeerLinks, SnapshotClient,
};

/// Larger snapshots are not fetched.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 42;
/// A snapshot transfer that makes no progress for this long is aborted and retried.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// The ports on which a node serves clients.
pub(super) struct Listeners {
    pub(super) quic: ClientListener,
    /// Stops the status page.
    pub(super) status_page: Option<oneshot::Sender<()>>,
    pub(super) https: Option<ApiListener>,
}

/// Opens the peer port and dials the other members. The links run on the driver's thread.
pub(super) fn connect_to_peers(
    config: &Configuration,
    recovered: &Recovered,
    handles: &Handles,
    driver_thread: &DriverThread,
) -> Result<Arc<PeerLinks>, StartError> {
    warn_of_addresses(&handles.node.members.view());
    let snapshots = LocalSnapshots::new(
        recovered.shared.clone(),
        &recovered.outgoing,
        handles.metrics.clone(),
        handles.node.findings.clone(),
    )
    .map_err(|source| StartError::Directory { path: recovered.outgoing.clone(), source })?;
    let links = Arc::new(driver_thread.adopt(|| start_links(config, recovered, handles, snapshots))?);
    if let Some(peer) = recovered.refusal.refuser() {
        links.recall_refusal(peer);
    }
    handles.node.removal.listen(links.reception());
    Ok(links)
}

/// Opens the client port, the status page and the HTTPS port. Also returns the tasks that handle maintenance requests.
pub(super) async fn listen(
    config: &Configuration,
    recovered: &Recovered,
    handles: &Handles,
    links: &Arc<PeerLinks>,
) -> Result<(Listeners, Arc<Maintenance>), StartError> {
    let node = &handles.node;
    // Native clients keep the lower limit, because they split a large delete into steps.
    let api_service = handles.executor.service.with_delete_keys_max(config.api.delete_keys_within(&node.memory));
    let api_gate = Gate::new(node.clone(), Executor::new(api_service, node.clone(), handles.credentials().clone()));
    let grpc = config.api.etcd_metrics.then(Arc::<GrpcMetrics>::default);
    let series = grpc.clone().map(|grpc| -> GrpcSeries { Box::new(move |registry| grpc.register(registry)) });
    let Handles { health, certificates, metrics, .. } = handles;
    let diagnostics = Arc::new(Diagnostics::new(config, node, health, certificates, metrics, links, series));
    let maintenance = Arc::new(Maintenance::new(node, handles.executor.clone(), recovered, diagnostics, config));
    let quic = QuicApi {
        connections: Connections::new(node.ledger.clone(), Resource::NativeConnections),
        unread_bytes: node.quic_responses.clone(),
        gate: maintenance.gate.clone(),
        forwarded: api_gate.clone(),
        clients: node.clients.clone(),
        members: node.members.clone(),
        maintenance: maintenance.clone(),
        cluster: config.cluster.id.clone(),
        name: config.own_member().name.clone(),
        local: config.local_client_address(),
        frame_bytes_min: size_limits(config.requests()).frame_bytes_max,
    };
    let quic = start_listener(config, handles, quic)?;
    links.serve_members(&quic);
    let status_page = start_http(config, maintenance.clone()).await?;
    let https = start_api(config, handles, HttpApi::new(config, api_gate, &maintenance, grpc), &quic)?;
    Ok((Listeners { quic, status_page, https }, maintenance))
}

/// Opens the TCP port with the number of the peer port. A configuration may use that port for something else, so
/// the node binds it last, and also runs without it.
pub(super) fn accept_tunnels(config: &Configuration, links: &PeerLinks) {
    let address = config.listen_peer();
    if api_listeners(config).iter().any(|it| it.is_after_migration && it.address.port() == address.port()) {
        return;
    }
    match bind(address) {
        Ok(listener) => links.serve_tunnels(listener),
        Err(error) => tracing::warn!(%address, %error, "cannot listen for peers on TCP, so they can use only UDP"),
    }
}

/// Warns about addresses that other machines cannot dial. They are not errors, because a cluster
/// may have worked with them for years.
fn warn_of_addresses(view: &MemberView) {
    for member in view.members.values() {
        for address in [&member.client_address, &member.peer_address] {
            if let Err(problem) = check_new_address(address) {
                tracing::warn!(
                    member = member.name,
                    problem,
                    "other machines cannot connect to a member's address; \
                     see \"Addresses\" in docs/operations/membership.md"
                );
            }
        }
    }
}

fn agent() -> String {
    format!("raftkv {}", env!("CARGO_PKG_VERSION"))
}

fn peer_limits(config: &Configuration, memory: &MemoryPlan) -> PeerLimits {
    let defaults = PeerLimits::default();
    // An append must fit at least one entry, and an entry must fit at least one put, which may
    // contain a value twice.
    let largest = bytes(2 * config.cluster.value_bytes_max + 4 * config.cluster.key_bytes_max) + (2 << 20);
    PeerLimits {
        frame_bytes_max: defaults.frame_bytes_max.max(largest),
        inbound_bytes_max: defaults.inbound_bytes_max.min(memory.in_flight).max(2 * largest),
        ..defaults
    }
}

fn bytes(count: u64) -> usize {
    usize::try_from(count).expect("limits of keys and values are at most 30 MiB, checked")
}

fn start_links(
    config: &Configuration,
    recovered: &Recovered,
    handles: &Handles,
    snapshots: LocalSnapshots,
) -> Result<PeerLinks, StartError> {
    let (node, metrics, audit) = (&handles.node, handles.metrics.clone(), recovered.audit.clone());
    let inbox = node.inbox.clone();
    let settings = node.settings.clone();
    let judge = IncarnationChecker {
        directories: recovered.directories.clone(),
        role: node.role.clone(),
        settings: Box::new(move || settings.list()),
        inbox: node.inbox.clone(),
        failures: node.failures.clone(),
    };
    let handler: InboundHandler = Arc::new(move |inbound| match inbound {
        Inbound::Message { from, message, signed_vote, permit } => {
            if !signed_vote.is_empty()
                && let Some(signed) = SignedVote::decode(&signed_vote).filter(|signed| signed.vote().voter == from.0)
            {
                audit.votes.keep(signed.clone());
                inbox.push(Input::SignedVote { from, vote: Box::new(signed) });
            }
            metrics.round_trips.heard(from, &message);
            inbox.push(Input::Message { from, message, permit });
        }
        Inbound::Replica { from, message, permit } => inbox.push(Input::Replica { from, message, permit }),
        Inbound::Format { peer, format_max } => inbox.push(Input::PeerFormat { peer, format_max }),
        Inbound::Connected(_) => {}
        Inbound::Disconnected(peer) => inbox.push(Input::Unreachable { peer }),
    });
    let peers = PeerConfig {
        bind: config.listen_peer(),
        peers: node.members.view().peers.clone(),
        address: config.own_member().peer.clone(),
        settings_digest: config.cluster_digest(),
        format_max: config.node.format_max,
        agent: agent(),
        credentials: handles.credentials().clone(),
        limits: peer_limits(config, &node.memory),
        snapshots: Some(Arc::new(snapshots)),
        introductions: Some(Arc::new(judge)),
        order: node.peer_paths,
    };
    PeerLinks::start(peers, handler).map_err(|error| StartError::Listen {
        address: config.listen_peer(),
        what: "node.listen_peer, UDP",
        cause: cause_of(error),
    })
}

/// Returns only the cause of the error. The caller adds the address and the advice.
fn cause_of(error: transport::StartError) -> std::io::Error {
    match error {
        transport::StartError::Bind { cause, .. } => cause,
        transport::StartError::NotANode { identity } => unreachable!("{identity} was checked when it was loaded"),
    }
}

fn start_listener(config: &Configuration, handles: &Handles, api: QuicApi) -> Result<ClientListener, StartError> {
    let shared = handles.node.ledger.plan();
    let defaults = ClientLimits::default();
    // The largest response must fit, with its overhead.
    let budget_bytes = handles.node.memory.in_flight.max(api.frame_bytes_min + 4096);
    let limits = ClientLimits {
        // The API decides about connections and watches once it knows their callers.
        connections_max: shared.capacity(Resource::NativeConnections) + HANDSHAKES_MAX,
        watches_total_max: 2 * shared.capacity(Resource::NativeWatches),
        request_bytes_max: defaults.request_bytes_max.max(api.frame_bytes_min),
        unread_bytes_max: budget_bytes,
        reply_bytes_max: defaults.reply_bytes_max.min(budget_bytes),
        ..defaults
    };
    ClientListener::start(config.listen_client(), handles.credentials(), limits, Arc::new(api)).map_err(|error| {
        StartError::Listen { address: config.listen_client(), what: "node.listen_client, UDP", cause: cause_of(error) }
    })
}

async fn start_http(
    config: &Configuration,
    maintenance: Arc<Maintenance>,
) -> Result<Option<oneshot::Sender<()>>, StartError> {
    let Some(address) = config.node.listen_http else { return Ok(None) };
    let listener = tokio::net::TcpListener::bind(address).await.map_err(|cause| StartError::Listen {
        address,
        what: "node.listen_http, TCP",
        cause,
    })?;
    let (stop, stopped) = oneshot::channel();
    tokio::spawn(status_page::serve(listener, maintenance, async {
        // Dropping the server stops the page too.
        let _ = stopped.await;
    }));
    Ok(Some(stop))
}

/// Binds the listeners of the HTTP and etcd APIs, if there are any.
fn start_api(
    config: &Configuration,
    handles: &Handles,
    api: HttpApi,
    native: &ClientListener,
) -> Result<Option<ApiListener>, StartError> {
    let credentials = handles.credentials();
    let Some(tls) = config.node.listen_api.and(handles.certificates.https()) else { return Ok(None) };
    let mut ports = Vec::new();
    for listener in &handles.node.listeners.all {
        let address = listener.address;
        let failed = |cause| StartError::Listen { address, what: listener.origin, cause };
        let bound = match listener.is_after_migration {
            true => bind_after_migration(handles.node.clone(), address).boxed(),
            false => ready(bind(address).map_err(failed)?).boxed(),
        };
        ports.push((bound, listener.plaintext));
    }
    Ok(Some(ApiListener::start(
        ports,
        tls,
        ClientRules {
            cluster: credentials.identity().cluster.clone(),
            certificates: Some(handles.node.clients.clone()),
            native: Some(native.tcp_entrance()),
            gate: Some(Gate::new(handles.node.clone(), handles.executor.clone())),
        },
        api.handler(),
        handles.node.ledger.clone(),
    )))
}

pub(super) fn snapshot_client(config: &Configuration, credentials: &Credentials) -> SnapshotClient {
    SnapshotClient::new(FetchConfig {
        credentials: credentials.clone(),
        settings_digest: config.cluster_digest(),
        format_max: config.node.format_max,
        agent: agent(),
        bytes_max: SNAPSHOT_BYTES_MAX,
        bytes_per_second: None,
        timeout: SNAPSHOT_TIMEOUT,
        settings: Some(config.listed_settings()),
        order: config.network.peer_paths(),
    })
}
