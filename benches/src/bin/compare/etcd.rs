//! A three-member etcd cluster.
//!
//! All settings that affect durability and speed are etcd's defaults: fsync on, snapshots every
//! `--snapshot-count` entries, heartbeat 100 ms, election timeout 1 s. Only the backend quota is
//! raised, because a long run would exceed the default of 2 GiB.

mod connection;
mod tls;

use crate::members::Members;
use crate::site::Site;
use crate::target::Dial;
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

/// Finds `etcd` on PATH.
pub(crate) fn find() -> anyhow::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|folder| folder.join("etcd")).find(|program| program.is_file());
    found.context(
        "etcd is not on PATH. On Debian: apt-get install etcd-server (the service it starts is not needed: \
         systemctl disable --now etcd). Or build 3.7 with scripts/setup etcd and set ETCD=FILE, or leave etcd out with --only raftkv",
    )
}

/// Starts three members with their data in `folder`, and waits until all of them know a leader.
pub(crate) async fn start(site: Site<'_>, folder: &Path, settings: &EtcdSettings) -> anyhow::Result<Members> {
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let addresses = site.choose_addresses()?;
    let tls = if settings.tls { Some(TlsFiles::create(folder, &addresses)?) } else { None };
    let mut etcd = Members { processes: Vec::new(), addresses, tls };
    for number in 0..etcd.addresses.len() {
        let mut command = site.command(number, &settings.program)?;
        command.args([&format!("--quota-backend-bytes={QUOTA_BYTES}"), "--logger=zap", "--log-level=warn"]);
        command.args(settings.request_bytes_max.map(|bytes| format!("--max-request-bytes={bytes}")));
        if let Some(files) = &etcd.tls {
            for prefix in ["", "peer-"] {
                command.arg(format!("--{prefix}trusted-ca-file={}", files.authority.display()));
                command.arg(format!("--{prefix}cert-file={}", files.certificate.display()));
                command.arg(format!("--{prefix}key-file={}", files.key.display()));
                command.arg(format!("--{prefix}client-cert-auth"));
            }
        }
        etcd.processes.push(harness::etcd::start(command, folder, &etcd.addresses, number)?);
    }
    etcd.wait_for_leader().await?;
    Ok(etcd)
}

impl Dial for EtcdConnection {
    async fn dial(members: &Members, address: SocketAddr) -> anyhow::Result<EtcdConnection> {
        EtcdConnection::open(address, members.tls.as_ref()).await
    }
}
