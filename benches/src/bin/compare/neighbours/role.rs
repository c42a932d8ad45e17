//! Runs the victim and the neighbours of `benches/kubernetes/` as processes. Each process prints a
//! line when it has reached a stage, and waits for a line before its next stage. Its last line is
//! its report.

use super::Neighbour;
use crate::etcd::TlsFiles;
use crate::go_load::{self, PROGRAM};
use crate::members::Members;
use crate::results::Store;
use crate::target::Endpoints;
use anyhow::{Context, bail, ensure};
use serde::de::DeserializeOwned;
use std::net::SocketAddr;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

/// The settings that the processes of one trial share.
pub(super) struct Cast {
    /// The leader is first, because a neighbour that overloads a single node chooses the first address.
    addresses: Vec<SocketAddr>,
    tls: Option<TlsFiles>,
    store: Store,
    seconds: u64,
}

/// A process that waits for its next stage. Dropping it kills the process.
pub(super) struct Role {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Cast {
    pub(super) async fn new(members: &Members, store: Store, seconds: u64) -> anyhow::Result<Cast> {
        let addresses = Endpoints::All.choose(&members.addresses, members.leader().await?);
        Ok(Cast { addresses, tls: members.tls.clone(), store, seconds })
    }

    /// Starts a victim, and returns when it holds its lock and sends requests. Its next stage is the
    /// measurement.
    pub(super) async fn victim(&self) -> anyhow::Result<Role> {
        // etcd with mutual TLS demands a certificate even from probes.
        let probes = format!("-probe-with-cert={}", self.store == Store::EtcdTls);
        self.start(&["-role=victim".to_owned(), format!("-duration={}s", self.seconds), probes]).await
    }

    /// Starts a neighbour, and returns when it has written the data that it needs.
    pub(super) async fn neighbour(&self, neighbour: Neighbour) -> anyhow::Result<Role> {
        self.start(&[format!("-role={}", neighbour.name())]).await
    }

    async fn start(&self, arguments: &[String]) -> anyhow::Result<Role> {
        let mut command = go_load::command(&self.addresses, self.tls.clone())?;
        command.args(arguments).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().with_context(|| format!("cannot start {PROGRAM}"))?;
        let lines = BufReader::new(process.stdout.take().expect("stdout is piped")).lines();
        let mut role = Role { process, lines };
        role.wait_for("ready").await?;
        Ok(role)
    }
}

impl Role {
    /// Lets the process continue until it has reached `stage`.
    pub(super) async fn advance_to(&mut self, stage: &str) -> anyhow::Result<()> {
        self.cue().await;
        self.wait_for(stage).await
    }

    /// Lets the process run its last stage, and returns its report.
    pub(super) async fn finish<T: DeserializeOwned>(mut self) -> anyhow::Result<T> {
        self.cue().await;
        let line = self.next_line().await?;
        self.process.wait().await?;
        serde_json::from_str(&line).with_context(|| format!("{PROGRAM} printed {line:?} instead of a report"))
    }

    async fn cue(&mut self) {
        // This fails only if the process has exited, and then the next read returns its error.
        let _ = self.process.stdin.as_mut().expect("stdin is piped").write_all(b"\n").await;
    }

    async fn wait_for(&mut self, stage: &str) -> anyhow::Result<()> {
        let line = self.next_line().await?;
        ensure!(line == stage, "{PROGRAM} printed {line:?} instead of {stage:?}");
        Ok(())
    }

    async fn next_line(&mut self) -> anyhow::Result<String> {
        if let Some(line) = self.lines.next_line().await? {
            return Ok(line);
        }
        let mut errors = String::new();
        self.process.stderr.as_mut().expect("stderr is piped").read_to_string(&mut errors).await?;
        bail!("{} ({})", errors.lines().next().unwrap_or(PROGRAM), self.process.wait().await?)
    }
}
