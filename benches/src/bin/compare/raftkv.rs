//! The nodes of raftkv, set up as an operator would set them up: `raftkv init`, then
//! `raftkv start` for each node.
//!
//! All settings are those that `raftkv init` writes. Clients use the `client` crate with the
//! admin's certificate. All traffic, including the traffic between the nodes, therefore uses QUIC
//! with mutual TLS 1.3.

use crate::etcd::TlsFiles;
use crate::members::Members;
use crate::site::Site;
use crate::supervised::{Supervised, stop_all};
use crate::target::{Cluster, Target};
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use client::{Client, CredentialPaths, Credentials};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The timeout for one operation, including retries.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(20);

/// Three running nodes.
pub(crate) struct Raftkv {
    processes: Vec<Supervised>,
    addresses: Vec<SocketAddr>,
    admin: PathBuf,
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
    pub(crate) async fn start(site: Site<'_>, folder: &Path, program: &Path) -> anyhow::Result<Raftkv> {
        fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let out = folder.join("cluster");
        let addresses = site.choose_addresses()?;
        let nodes =
            addresses.iter().enumerate().map(|(number, address)| format!("--node={}={address}", node_name(number)));
        let init = Command::new(program).args(["init", "--dir"]).arg(&out).args(nodes).output();
        let init = init.with_context(|| format!("cannot run {}", program.display()))?;
        ensure!(init.status.success(), "raftkv init failed: {}", String::from_utf8_lossy(&init.stderr));
        let mut raftkv = Raftkv { processes: Vec::new(), addresses, admin: out.join("admin") };
        for number in 0..raftkv.addresses.len() {
            let name = node_name(number);
            let mut command = site.command(number, program)?;
            command.args(["start", "--dir"]).arg(out.join(&name));
            let log = folder.join(format!("{name}.log"));
            raftkv.processes.push(Supervised::start(&format!("raftkv {name}"), command, log)?);
        }
        raftkv.wait_for_leader().await?;
        Ok(raftkv)
    }

    /// The admin's files.
    pub(crate) fn tls_files(&self) -> TlsFiles {
        let file = |name: &str| self.admin.join(name);
        TlsFiles { authority: file("ca.crt"), certificate: file("client.crt"), key: file("client.key") }
    }
}

impl Members for Raftkv {
    fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    fn tls(&self) -> Option<TlsFiles> {
        Some(self.tls_files())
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

    fn members(&self) -> &impl Members {
        self
    }

    async fn dial(&self, address: SocketAddr) -> anyhow::Result<RaftkvConnection> {
        let TlsFiles { authority, certificate, key } = self.tls_files();
        let paths = CredentialPaths { authority, certificate, key };
        // A client reads from the first endpoint that responds.
        let others = self.addresses.iter().filter(|other| **other != address);
        let client = Client::builder()
            .endpoints(std::iter::once(&address).chain(others).map(SocketAddr::to_string))
            .credentials(Credentials::load(&paths).context("cannot load the admin's certificate")?)
            .timeout(OPERATION_TIMEOUT)
            .build()
            .context("cannot make a client")?;
        Ok(RaftkvConnection { client })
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
