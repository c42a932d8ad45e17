//! A node, as `raftkv start` runs it and as programs embed it.
//!
//! ```text
//!              clients                                   peers
//!                 │                                        │
//!          ┌──────▼──────┐   Input   ┌────────────┐  ┌─────▼─────┐
//!          │   service   ├──────────▶│            │◀─┤           │
//!          └──────▲──────┘           │   driver   │  │   links   │
//!                 │                  │            ├─▶│           │
//!                 │                  └─┬────┬───┬─┘  └───────────┘
//!                 │             persist│    │   │apply
//!          ┌──────┴──────┐   ┌─────────▼─┐  │  ┌▼────────────┐
//!          │read threads │◀──┤log thread │  │  │apply thread │──────▶ watches
//!          └─────────────┘   └───────────┘  │  └─────────────┘
//!                 ▲                         │
//!                 └────────── serve ────────┘
//! ```
//!
//! The driver and the links share a thread. In addition, the space thread reports the size of the
//! state to the driver, the disk thread reports the free space, and the reclaim thread deletes
//! compacted data. Two more threads check and scrub the files.
//!
//! Each worker owns its data, and workers communicate through queues. The driver never waits for
//! another thread.

mod free_ports;
mod handles;
mod network;
mod stopping;
mod take_over;
mod threads;

use crate::config::Configuration;
use crate::node::blocking::blocking;
use crate::node::certificates::Certificates;
use crate::node::disk::data_directory::{Recovered, open_data_directory};
use crate::node::disk::own_files::OpenedState;
use crate::node::failure::FailureReporter;
use crate::node::inbox::Inbox;
use crate::node::observer::Observer;
use crate::node::status::NodeStatus;
use crate::node::threads::driver::DriverThread;
use crate::node::threads::reads::ReadQueue;
use crate::service::local_node::LocalNode;
use handles::Handles;
use network::Listeners;
use replica::consensus::driver::Input;
use replica::consensus::shutdown::shut_down;
use replica::errors::error::StartError;
use replica::errors::failure::NodeFailure;
use replica::startup::data_loss::{DamageNote, Loss};
use replica::startup::incarnation::Bootstrap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use stopping::Stopping;
use storage::identity::DataDirectory;
use storage::wal::disk::Disk;
use threads::Threads;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use transport::{Credentials, PeerLinks};

/// A running node. [`Node::stop`] shuts it down gracefully. If it is dropped instead, its threads
/// exit on their own.
pub struct Node {
    config: Configuration,
    inbox: Inbox,
    failures: mpsc::UnboundedReceiver<NodeFailure>,
    threads: Threads,
    tasks: JoinSet<()>,
    links: Arc<PeerLinks>,
    driver_thread: DriverThread,
    listeners: Listeners,
    local: Arc<LocalNode>,
    disk: Arc<dyn Disk>,
    opened_state: Arc<OpenedState>,
    credentials: Credentials,
    /// The lock on the data directory. It is released last.
    directory: Arc<DataDirectory>,
}

impl Node {
    /// Recovers the node's storage, binds its ports and joins the cluster. When it returns, clients
    /// and peers can connect; there may be no leader yet.
    ///
    /// `bootstrap` says how a member with an empty data directory learns that its cluster is new.
    ///
    /// # Errors
    /// Each error names its cause and the next step, and [`StartError::exit_status`] gives the exit
    /// code.
    pub async fn start(
        mut config: Configuration,
        observer: Box<dyn Observer>,
        bootstrap: Bootstrap,
    ) -> Result<Node, StartError> {
        prepare_volume(&config).await;
        let memory = config.fit_to_machine();
        for warning in config.api.warnings() {
            tracing::warn!("{warning}");
        }
        let certificates = Arc::new(Certificates::load(&config, config.api.https())?);
        free_ports::check(&config)?;
        let (config, recovered) = recover(config, bootstrap).await?;
        let (directory, disk) = (recovered.directory.clone(), recovered.disk.clone());
        let opened_state = recovered.opened_state.clone();

        let ((reporter, failures), (role_sender, role)) = (FailureReporter::new(), watch::channel(None));
        let reads = ReadQueue::start(&reporter, config.resources.parallelism()).map_err(StartError::Thread)?;
        let handles = Handles::new(&config, memory, &recovered, certificates, reads, reporter.clone(), role);
        let (local, credentials) = (handles.node.clone(), handles.credentials().clone());
        let driver_thread = DriverThread::start(local.inbox.clone(), reporter).map_err(StartError::Thread)?;

        let links = network::connect_to_peers(&config, &recovered, &handles, &driver_thread)?;
        let (listeners, maintenance) = network::listen(&config, &recovered, &handles, &links).await?;

        driver_thread.adopt(|| network::accept_tunnels(&config, &links));
        let (lost_logs, notices) = mpsc::channel(raft::MEMBERS_MAX);
        let (driver_host, jobs) =
            threads::driver_host(&config, &recovered, &handles, &links, observer, role_sender, lost_logs);
        let (driver, threads) =
            threads::start(&config, recovered, &handles, driver_host, jobs).map_err(StartError::Thread)?;
        driver_thread.run(driver, handles.clock);
        tracing::info!(
            node = config.node.id,
            name = config.own_member().name,
            clients = %config.listen_client(),
            peers = %config.listen_peer(),
            "serving"
        );
        Ok(Node {
            inbox: local.inbox.clone(),
            failures,
            threads,
            tasks: maintenance.start_tasks(&local, links.clone(), notices),
            links,
            driver_thread,
            listeners,
            local,
            disk,
            opened_state,
            credentials,
            directory,
            config,
        })
    }

    /// Waits until the node cannot continue, and returns the reason. The process should then exit.
    pub async fn failed(&mut self) -> NodeFailure {
        match self.failures.recv().await {
            Some(failure) => failure,
            // All threads have ended without a failure, because the node is stopping.
            None => std::future::pending().await,
        }
    }

    /// Records disk damage for the next start, if `failure` indicates damage and other nodes can
    /// repair this node. Returns whether a restart will help.
    pub fn remember(&self, failure: &NodeFailure) -> bool {
        if let NodeFailure::Displaced { .. } = failure {
            return self.record_displacement();
        }
        matches!(failure, NodeFailure::Reinstalled { .. })
            || Loss::of_failure(failure).is_some_and(|loss| self.record_damage(loss))
    }

    fn record_displacement(&self) -> bool {
        // Without the log, the recent writes exist only in the memory of this process.
        if self.opened_state.check().is_ok()
            && let Err(error) = self.local.shared.reader().flush(true)
        {
            tracing::warn!(%error, "cannot flush RocksDB");
        }
        let applied = self.local.shared.published().applied.index;
        let is_state_damaged = self.local.findings.lock().damage().is_some();
        self.local.members.have_other_voters()
            && is_recorded(self.opened_state.record_displacement(&self.config, applied, is_state_damaged))
    }

    pub(crate) fn record_damage(&self, loss: Loss) -> bool {
        let is_repairable =
            self.local.members.have_other_voters() && is_recorded(DamageNote::new(self.disk.clone()).write(loss));
        if is_repairable {
            tracing::error!(
                "this node's files are damaged; start the node again: the next start sets aside the damaged files, and the other nodes then repair this node"
            );
        }
        is_repairable
    }

    /// Returns a cluster client for the program that embeds this node. The client contacts this
    /// node first, and authenticates with this node's certificate. It has the permissions of the user `admin`.
    ///
    /// # Errors
    /// Fails if a client cannot dial the node's own address.
    pub fn client(&self) -> Result<client::Client, client::BuildError> {
        let listed = self.local.members.view().members.get(&self.local.members.own()).cloned();
        let address = listed.map_or_else(|| self.config.own_member().client.clone(), |own| own.client_address);
        client::Client::builder()
            .endpoints([address])
            .credentials(self.credentials.clone().acting_as(pki::FIRST_USER))
            .build()
    }

    /// Returns the addresses at which clients reach the other members.
    #[doc(hidden)]
    #[must_use]
    pub fn client_addresses_of_others(&self) -> Vec<String> {
        let members = &self.local.members;
        let view = members.view();
        view.members.iter().filter(|(id, _)| **id != members.own()).map(|(_, it)| it.client_address.clone()).collect()
    }

    /// Returns the node's status, or `None` if the node is stopping.
    pub async fn status(&self) -> Option<NodeStatus> {
        self.local.reporter.ask().await
    }

    /// Calls `answered` on the driver's thread, so it is not called while the driver hangs. The
    /// callback must not block.
    pub fn ask_driver(&self, answered: impl FnOnce() + Send + 'static) {
        self.inbox.push(Input::Status(Box::new(|_| answered())));
    }

    /// Shuts down gracefully: transfers leadership, redirects clients to other nodes, finishes
    /// in-flight requests, flushes the state, and closes the ports.
    ///
    /// # Errors
    /// Fails if a thread has failed. All acknowledged writes are on disk even in that case.
    pub async fn stop(mut self) -> Result<(), NodeFailure> {
        self.tasks.shutdown().await;
        let (access_log, config) = (self.local.access_log.clone(), self.config.clone());
        let outcome = shut_down(Stopping(self)).await;
        access_log.flush().await;
        free_ports::wait_for(&config).await;
        outcome
    }

    /// Drops a node that has [`failed`](Node::failed). If a read has caused the failure, the open requests get their
    /// responses first, so that the client learns of the damage. After any other failure, a thread that they need
    /// may be gone, or the node must stop voting at once.
    #[doc(hidden)]
    pub async fn abandon(self) {
        if self.local.is_stopped_by_read.load(Ordering::Acquire) {
            Stopping(self).drain_at_once().await;
        }
    }
}

fn is_recorded(result: std::io::Result<()>) -> bool {
    if let Err(error) = &result {
        tracing::error!(%error, "cannot record the damage; do not remove any files, and start the node again");
    }
    result.is_ok()
}

/// Makes the space of the ballast available, unless another process is using the data directory.
async fn prepare_volume(config: &Configuration) {
    let (volume, segment_bytes) = (config.volume(), config.storage.log_segment_bytes());
    blocking(move || {
        if DataDirectory::check_unused(volume.data_dir()).is_ok() {
            volume.prepare_start(segment_bytes);
        }
    })
    .await;
}

async fn recover(config: Configuration, bootstrap: Bootstrap) -> Result<(Configuration, Recovered), StartError> {
    tokio::task::spawn_blocking(move || open_data_directory(&config, bootstrap).map(|recovered| (config, recovered)))
        .await
        .expect("recovery does not panic, and the runtime does not stop meanwhile")
}
