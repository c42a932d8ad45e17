//! A three-member etcd cluster.
//!
//! All settings that affect durability and speed are etcd's defaults: fsync on, snapshots every
//! `--snapshot-count` entries, heartbeat 100 ms, election timeout 1 s. Only the backend quota is
//! raised, because a long run would exceed the default of 2 GiB.

mod connection;
mod tls;

use crate::members::Members;
use crate::site::Site;
use crate::supervised::{Supervised, stop_all};
use crate::target::Cluster;
use anyhow::Context;
pub(crate) use connection::EtcdConnection;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
pub(crate) use tls::TlsFiles;

/// The backend quota, which is enough for hours of puts.
const QUOTA_BYTES: u64 = 8 << 30;

/// How to start etcd.
#[derive(Debug, Clone)]
pub(crate) struct EtcdSettings {
    pub(crate) program: PathBuf,
    /// Whether clients and peers use mutual TLS.
    pub(crate) tls: bool,
    /// Replaces etcd's default limit on the size of a request.
    pub(crate) request_bytes_max: Option<usize>,
}

/// Three running members.
pub(crate) struct Etcd {
    processes: Vec<Supervised>,
    addresses: Vec<SocketAddr>,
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
    pub(crate) async fn start(site: Site<'_>, folder: &Path, settings: &EtcdSettings) -> anyhow::Result<Etcd> {
        fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let addresses = site.choose_addresses()?;
        let tls = if settings.tls { Some(TlsFiles::create(folder, &addresses)?) } else { None };
        let mut etcd = Etcd { processes: Vec::new(), addresses, tls };
        for number in 0..etcd.addresses.len() {
            let name = member_name(number);
            let mut command = site.command(number, &settings.program)?;
            command.args(etcd.arguments(number, &folder.join(&name)));
            command.args(settings.request_bytes_max.map(|bytes| format!("--max-request-bytes={bytes}")));
            let log = folder.join(format!("{name}.log"));
            etcd.processes.push(Supervised::start(&format!("etcd {name}"), command, log)?);
        }
        etcd.wait_for_leader().await?;
        Ok(etcd)
    }

    fn arguments(&self, number: usize, data: &Path) -> Vec<String> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let client = format!("{scheme}://{}", self.addresses[number]);
        let peer =
            |number: usize| format!("{scheme}://{}:{}", self.addresses[number].ip(), self.addresses[number].port() + 1);
        let members: Vec<String> =
            (0..self.addresses.len()).map(|number| format!("{}={}", member_name(number), peer(number))).collect();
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
}

impl Members for Etcd {
    fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    fn tls(&self) -> Option<TlsFiles> {
        self.tls.clone()
    }

    fn processes(&mut self) -> &mut [Supervised] {
        &mut self.processes
    }
}

fn member_name(number: usize) -> String {
    format!("e{}", number + 1)
}

impl Cluster for Etcd {
    type Target = EtcdConnection;

    fn members(&self) -> &impl Members {
        self
    }

    async fn dial(&self, address: SocketAddr) -> anyhow::Result<EtcdConnection> {
        EtcdConnection::open(address, self.tls.as_ref()).await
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
