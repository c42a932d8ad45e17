//! A three-member etcd cluster on loopback.
//!
//! All settings that affect durability and speed are etcd's defaults: fsync on, snapshots every
//! `--snapshot-count` entries, heartbeat 100 ms, election timeout 1 s. Only the backend quota is
//! raised, because a long run would exceed the default of 2 GiB.

mod connection;
mod tls;

use crate::scenarios::Members;
use crate::supervised::{Supervised, stop_all};
use crate::target::{Cluster, Endpoints};
use anyhow::{Context, bail};
pub(crate) use connection::EtcdConnection;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
pub(crate) use tls::TlsFiles;

/// The backend quota, which is enough for hours of puts.
const QUOTA_BYTES: u64 = 8 << 30;
const NODES: usize = 3;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a starting member is asked for its leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How to start etcd.
#[derive(Debug, Clone)]
pub(crate) struct EtcdSettings {
    pub(crate) program: PathBuf,
    pub(crate) endpoints: Endpoints,
    /// Whether clients and peers use mutual TLS.
    pub(crate) tls: bool,
    /// Replaces etcd's default limit on the size of a request.
    pub(crate) request_bytes_max: Option<usize>,
}

/// Three running members.
pub(crate) struct Etcd {
    processes: Vec<Supervised>,
    client_ports: Vec<u16>,
    endpoints: Endpoints,
    tls: Option<TlsFiles>,
}

/// Finds `etcd` on PATH.
pub(crate) fn find() -> anyhow::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|folder| folder.join("etcd")).find(|program| program.is_file());
    found.context(
        "etcd is not on PATH. On Debian: apt-get install etcd-server (the service it starts is not needed: \
         systemctl disable --now etcd). Or build 3.7 with scripts/setup etcd and set ETCD=FILE, or leave etcd out with --only raftkv",
    )
}

impl Etcd {
    /// Starts three members with their data in `folder`, and waits until all of them know a leader.
    pub(crate) async fn start(folder: &Path, settings: &EtcdSettings) -> anyhow::Result<Etcd> {
        fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let tls = if settings.tls { Some(TlsFiles::create(folder)?) } else { None };
        let client_ports = raftkv::ports::free_runs_of_three(NODES.try_into()?)?;
        let mut etcd = Etcd { processes: Vec::new(), client_ports, endpoints: settings.endpoints, tls };
        for number in 0..NODES {
            let name = member_name(number);
            let mut arguments = etcd.arguments(number, &folder.join(&name));
            arguments.extend(settings.request_bytes_max.map(|bytes| format!("--max-request-bytes={bytes}")));
            let log = folder.join(format!("{name}.log"));
            etcd.processes.push(Supervised::start(&format!("etcd {name}"), &settings.program, &arguments, log)?);
        }
        etcd.wait_for_leader().await?;
        Ok(etcd)
    }

    fn arguments(&self, number: usize, data: &Path) -> Vec<String> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let client = format!("{scheme}://127.0.0.1:{}", self.client_ports[number]);
        let peer = |number: usize| format!("{scheme}://127.0.0.1:{}", self.client_ports[number] + 1);
        let members: Vec<String> =
            (0..NODES).map(|number| format!("{}={}", member_name(number), peer(number))).collect();
        let mut arguments = vec![
            format!("--name={}", member_name(number)),
            format!("--data-dir={}", data.display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={}", peer(number)),
            format!("--initial-advertise-peer-urls={}", peer(number)),
            format!("--initial-cluster={}", members.join(",")),
            "--initial-cluster-state=new".to_owned(),
            format!("--quota-backend-bytes={QUOTA_BYTES}"),
            "--logger=zap".to_owned(),
            "--log-level=warn".to_owned(),
        ];
        if let Some(files) = &self.tls {
            for prefix in ["", "peer-"] {
                arguments.push(format!("--{prefix}trusted-ca-file={}", files.authority.display()));
                arguments.push(format!("--{prefix}cert-file={}", files.certificate.display()));
                arguments.push(format!("--{prefix}key-file={}", files.key.display()));
                arguments.push(format!("--{prefix}client-cert-auth"));
            }
        }
        arguments
    }

    async fn wait_for_leader(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            self.check_running()?;
            let Err(error) = self.leader().await else { return Ok(()) };
            if Instant::now() > deadline {
                let logs: String = self.processes.iter().map(Supervised::log_tail).collect();
                return Err(error.context(format!("etcd has no leader after {} s\n{logs}", START_TIMEOUT.as_secs())));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Members for Etcd {
    async fn open(&self, node: usize) -> anyhow::Result<EtcdConnection> {
        EtcdConnection::open(self.client_ports[node], self.tls.as_ref()).await
    }

    fn etcd_endpoints(&self) -> (&[u16], Option<TlsFiles>) {
        (&self.client_ports, self.tls.clone())
    }

    fn processes(&mut self) -> &mut [Supervised] {
        &mut self.processes
    }

    /// Returns the position of the leader on which all members agree.
    async fn leader(&self) -> anyhow::Result<usize> {
        let mut members = Vec::new();
        for port in &self.client_ports {
            let status = EtcdConnection::open(*port, self.tls.as_ref()).await?.status().await?;
            let header = status.header.context("etcd's response has no header")?;
            members.push((header.member_id, status.leader));
        }
        let (_, leader) = members[0];
        if leader == 0 || members.iter().any(|(_, other)| *other != leader) {
            bail!("the members do not agree on a leader: {members:?}");
        }
        members.iter().position(|(member, _)| *member == leader).context("the leader is not among the members")
    }
}

fn member_name(number: usize) -> String {
    format!("e{}", number + 1)
}

impl Cluster for Etcd {
    type Target = EtcdConnection;

    async fn connect(&self, connections: usize) -> anyhow::Result<Vec<EtcdConnection>> {
        let ports = self.endpoints.choose(&self.client_ports, self.leader().await?);
        let mut opened = Vec::new();
        for port in ports.iter().cycle().take(connections) {
            opened.push(EtcdConnection::open(*port, self.tls.as_ref()).await?);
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
