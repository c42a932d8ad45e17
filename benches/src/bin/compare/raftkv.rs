//! Three nodes of raftkv on loopback, set up as an operator would set them up: `raftkv init`, then
//! `raftkv start` for each node.
//!
//! All settings are those that `raftkv init` writes. Clients use the `client` crate with the
//! admin's certificate. All traffic, including the traffic between the nodes, therefore uses QUIC
//! with mutual TLS 1.3.

use crate::etcd::{EtcdConnection, TlsFiles};
use crate::scenarios::Members;
use crate::supervised::{Supervised, stop_all};
use crate::target::{Cluster, Endpoints, Target};
use anyhow::{Context, bail};
use bytes::Bytes;
use client::{Client, CredentialPaths, Credentials};
use raftkv::internal::launch;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const NODES: usize = 3;
/// The status page's port, relative to the node's client port.
const STATUS_PORT_OFFSET: u16 = 2;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a starting node is asked for its leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for one operation, including retries.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(20);

/// Three running nodes.
pub(crate) struct Raftkv {
    processes: Vec<Supervised>,
    client_ports: Vec<u16>,
    admin: PathBuf,
    endpoints: Endpoints,
}

/// Finds the binary `raftkv` in `folder`, or beside this binary if no folder is given.
pub(crate) fn find(folder: Option<&Path>) -> anyhow::Result<PathBuf> {
    let program = match folder {
        Some(folder) => folder.join("raftkv"),
        None => std::env::current_exe().context("cannot find this binary")?.with_file_name("raftkv"),
    };
    if !program.is_file() {
        bail!(
            "{} is missing. Build it with: cargo build --release -p raftkv, or say where it is with --raftkv-bin DIR, \
             or leave raftkv out with --only etcd",
            program.display()
        );
    }
    Ok(program)
}

impl Raftkv {
    /// Creates a cluster in `folder`, starts it, and waits until all nodes know a leader.
    pub(crate) async fn start(folder: &Path, program: &Path, endpoints: Endpoints) -> anyhow::Result<Raftkv> {
        Raftkv::start_with(NODES, folder, program, endpoints).await
    }

    /// The same with so many nodes.
    pub(crate) async fn start_with(
        nodes: usize,
        folder: &Path,
        program: &Path,
        endpoints: Endpoints,
    ) -> anyhow::Result<Raftkv> {
        fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let out = folder.join("cluster");
        let client_ports = launch::init::<&str>(program, &out, nodes.try_into()?, &[])
            .with_context(|| format!("cannot create a cluster with {}", program.display()))?;
        let mut raftkv = Raftkv { processes: Vec::new(), client_ports, admin: out.join("admin"), endpoints };
        for number in 0..nodes {
            let name = node_name(number);
            let arguments = ["start".into(), "--dir".into(), out.join(&name).into_os_string()];
            let log = folder.join(format!("{name}.log"));
            raftkv.processes.push(Supervised::start(&format!("raftkv {name}"), program, &arguments, log)?);
        }
        raftkv.wait_for_leader().await?;
        Ok(raftkv)
    }

    async fn wait_for_leader(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            self.check_running()?;
            if self.agreed_leader().await.is_some() {
                return Ok(());
            }
            if Instant::now() > deadline {
                let logs: String = self.processes.iter().map(Supervised::log_tail).collect();
                bail!("raftkv has no leader after {} s\n{logs}", START_TIMEOUT.as_secs());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the position of the leader, if all nodes agree on one.
    async fn agreed_leader(&self) -> Option<usize> {
        let status_page = |port: &u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port + STATUS_PORT_OFFSET));
        launch::agreed_leader(&self.client_ports.iter().map(status_page).collect::<Vec<_>>()).await
    }
}

impl Raftkv {
    /// The client ports that connections go to, in turn.
    pub(crate) async fn ports_from_leader(&self) -> anyhow::Result<Vec<u16>> {
        let leader = self.leader().await?;
        Ok(self.endpoints.choose(&self.client_ports, leader))
    }

    /// The admin's files, for gRPC.
    pub(crate) fn tls_files(&self) -> TlsFiles {
        let file = |name: &str| self.admin.join(name);
        TlsFiles { authority: file("ca.crt"), certificate: file("client.crt"), key: file("client.key") }
    }

    /// The directory with the admin's certificate.
    pub(crate) fn admin(&self) -> &Path {
        &self.admin
    }
}

impl Members for Raftkv {
    async fn leader(&self) -> anyhow::Result<usize> {
        self.agreed_leader().await.context("raftkv has lost its leader")
    }

    async fn open(&self, node: usize) -> anyhow::Result<EtcdConnection> {
        EtcdConnection::open(self.client_ports[node], Some(&self.tls_files())).await
    }

    fn etcd_endpoints(&self) -> (&[u16], Option<TlsFiles>) {
        (&self.client_ports, Some(self.tls_files()))
    }

    fn processes(&mut self) -> &mut [Supervised] {
        &mut self.processes
    }
}

fn node_name(number: usize) -> String {
    format!("n{}", number + 1)
}

impl Cluster for Raftkv {
    type Target = RaftkvConnection;

    async fn connect(&self, connections: usize) -> anyhow::Result<Vec<RaftkvConnection>> {
        let mut ports = self.client_ports.clone();
        let leader = self.leader().await?;
        ports.rotate_left(leader);
        let mut opened = Vec::new();
        for _ in 0..connections {
            let file = |name: &str| self.admin.join(name);
            let paths =
                CredentialPaths { authority: file("ca.crt"), certificate: file("client.crt"), key: file("client.key") };
            let client = Client::builder()
                .endpoints(ports.iter().map(|port| format!("127.0.0.1:{port}")))
                .credentials(Credentials::load(&paths).context("cannot load the admin's certificate")?)
                .timeout(OPERATION_TIMEOUT)
                .build()
                .context("cannot make a client")?;
            opened.push(RaftkvConnection { client });
            // A client reads from the first endpoint that responds.
            if self.endpoints != Endpoints::Leader {
                ports.rotate_left(1);
            }
        }
        Ok(opened)
    }

    fn process_ids(&self) -> Vec<u32> {
        self.processes.iter().map(Supervised::id).collect()
    }

    fn check_running(&mut self) -> anyhow::Result<()> {
        self.processes.iter_mut().try_for_each(Supervised::check_running)
    }

    async fn stop(self) -> anyhow::Result<()> {
        stop_all(self.processes).await
    }
}

/// A client of the `client` crate with its own connection. It finds the leader by itself.
#[derive(Clone)]
pub(crate) struct RaftkvConnection {
    pub(crate) client: Client,
}

impl Target for RaftkvConnection {
    async fn put(&self, key: Bytes, value: Bytes) -> anyhow::Result<()> {
        self.client.put((key, value)).await?;
        Ok(())
    }

    async fn get(&self, key: Bytes) -> anyhow::Result<Option<Bytes>> {
        Ok(self.client.get(key).await?.kv.map(|pair| pair.value))
    }
}
