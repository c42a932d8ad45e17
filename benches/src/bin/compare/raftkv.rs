//! The nodes of raftkv, set up as an operator would set them up: `raftkv init`, then
//! `raftkv start` for each node.
//!
//! All settings are those that `raftkv init` writes. Clients use the `client` crate with the
//! admin's certificate. All traffic, including the traffic between the nodes, therefore uses QUIC
//! with mutual TLS 1.3.

use crate::etcd::TlsFiles;
use crate::members::Members;
use crate::site::Site;
use crate::target::{Dial, Endpoints, Target};
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use client::{Client, CredentialPaths, Credentials};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf, absolute};
use std::time::Duration;
use tokio::process::Command;

/// The timeout for one operation, including retries.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(20);

/// A running cluster with its files.
pub(crate) struct Raftkv {
    pub(crate) members: Members,
    program: PathBuf,
    folder: PathBuf,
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
        let addresses = site.choose_addresses()?;
        harness::node::init(program, &folder.join("cluster"), &addresses, &[])?;
        let folder = absolute(folder)?;
        let [authority, certificate, key] =
            ["ca.crt", "client.crt", "client.key"].map(|name| folder.join("cluster/admin").join(name));
        let members = Members { processes: Vec::new(), addresses, tls: Some(TlsFiles { authority, certificate, key }) };
        let mut raftkv = Raftkv { members, program: absolute(program)?, folder };
        raftkv.start_nodes(site).await?;
        Ok(raftkv)
    }

    /// Starts the nodes in the subdirectory `cluster`, in place of any earlier processes.
    pub(crate) async fn start_nodes(&mut self, site: Site<'_>) -> anyhow::Result<()> {
        self.members.processes.clear();
        for node in 0..self.members.addresses.len() {
            let folder = self.folder.join(format!("cluster/n{}", node + 1));
            self.members.processes.push(harness::node::start(site.command(node, &self.program)?, &folder)?);
        }
        self.members.wait_for_leader().await
    }

    /// Runs `raftkv-cli` with the words of `line`, and returns its output.
    pub(crate) async fn cli(&self, line: &str) -> anyhow::Result<String> {
        self.run(Command::new(self.program.with_file_name("raftkv-cli")).args(line.split(' '))).await
    }

    /// Runs a script that finds both programs in its `PATH`, and returns its output.
    pub(crate) async fn shell(&self, script: &str) -> anyhow::Result<String> {
        let script = format!("PATH=${{0%/*}}:$PATH; {script}");
        self.run(Command::new("bash").args(["-euo", "pipefail", "-c", &script]).arg(&self.program)).await
    }

    /// Runs `raftkv-cli bench put` at the leader, and returns one figure of its report.
    pub(crate) async fn bench(&self, options: &str, figure: &str) -> anyhow::Result<f64> {
        let endpoints = endpoints(&Endpoints::All.choose(&self.members.addresses, self.members.leader().await?));
        let report = self.cli(&format!("bench put {options} -o json --endpoints {endpoints}")).await?;
        serde_json::from_str::<serde_json::Value>(&report)?[figure]
            .as_f64()
            .with_context(|| format!("no {figure} in {report}"))
    }

    /// Runs a command in the cluster's directory, as the admin.
    async fn run(&self, command: &mut Command) -> anyhow::Result<String> {
        let described = format!("{:?}", command.as_std());
        if let Some(TlsFiles { authority, certificate, key }) = &self.members.tls {
            command.envs([("RAFTKV_CA", authority), ("RAFTKV_CERT", certificate), ("RAFTKV_KEY", key)]);
        }
        command.env("RAFTKV_ENDPOINTS", endpoints(&self.members.addresses)).env("RAFTKV_TIMEOUT", "60s");
        let output = command.current_dir(&self.folder).kill_on_drop(true).output().await;
        let output = output.with_context(|| format!("cannot run {described}"))?;
        ensure!(output.status.success(), "{described} failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }
}

/// Joins addresses with commas.
pub(crate) fn endpoints(addresses: &[SocketAddr]) -> String {
    addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",")
}

impl Dial for RaftkvConnection {
    async fn dial(members: &Members, address: SocketAddr) -> anyhow::Result<RaftkvConnection> {
        let TlsFiles { authority, certificate, key } = members.tls.clone().context("raftkv needs TLS")?;
        let paths = CredentialPaths { authority, certificate, key };
        // A client reads from the first endpoint that responds.
        let others = members.addresses.iter().filter(|other| **other != address);
        let client = Client::builder()
            .endpoints(std::iter::once(&address).chain(others).map(SocketAddr::to_string))
            .credentials(Credentials::load(&paths).context("cannot load the admin's certificate")?)
            .timeout(OPERATION_TIMEOUT)
            .build()
            .context("cannot make a client")?;
        Ok(RaftkvConnection { client })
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
