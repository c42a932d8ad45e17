//! `raftkv init`: provisions a whole cluster offline.
//!
//! ```text
//! OUT/ca/     ca.crt ca.key                            stays with the operator
//! OUT/admin/  ca.crt client.crt client.key env         for raftkv-cli
//! OUT/<node>/ raftkv.toml ca.crt node.* api.* issuer.* ready to copy to the node
//! ```
//!
//! The command overwrites nothing: `OUT` must be new or empty. Until everything is written, the
//! files are in `OUT/UNFINISHED.tmp`, so a crash leaves nothing that looks complete.

use crate::config::cluster_settings::RecordedSettings;
use crate::config::{
    AccessLogConfig, BootstrapConfig, ClusterConfig, Configuration, FILE_NAME, LimitsConfig, MemberConfig, NodeConfig,
    RetentionConfig,
};
use anyhow::{Context, bail};
use backup::Inherited;
use pki::{
    Algorithm, Authority, ClusterId, FIRST_USER, Holder, IssuedCertificate, LEAF_VALIDITY, NewDirectory, UNFINISHED,
    Validity,
};
use raft::NodeId;
use replica::cluster::address::{check_address, check_new_address, is_new_node_name};
use replica::disk::marker::FIRST_START;
use replica::startup::incarnation::Bootstrap;
use std::fs;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;
use storage::format::STATE_FORMAT;

/// The client port of addresses without a port.
pub const DEFAULT_CLIENT_PORT: u16 = 7420;

/// A node to provision: `NAME=HOST[:PORT]`. PORT is for clients, PORT+1 for peers, and PORT+2 on
/// loopback for the status page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSpec {
    /// The node's name.
    pub name: String,
    /// Its host, without the port.
    pub host: String,
    /// Its client port.
    pub port: u16,
}

impl FromStr for NodeSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<NodeSpec, String> {
        let (name, address) = text
            .split_once('=')
            .ok_or_else(|| format!("`{text}` is not a valid node; write NAME=HOST:PORT, such as n1=10.0.0.1:7420"))?;
        if !is_new_node_name(name) || matches!(name, "ca" | "admin") {
            return Err(format!(
                "`{name}` is not a valid node name; use 1 to 63 characters from a-z, A-Z, 0-9, `-`, `_`, \
                 not digits alone, and neither `ca` nor `admin`"
            ));
        }
        let without_port = !address.is_empty() && !address.contains(':') || address.ends_with(']');
        let address = if without_port { format!("{address}:{DEFAULT_CLIENT_PORT}") } else { address.to_owned() };
        let (host, port) = check_new_address(&address)?;
        if port > u16::MAX - 2 {
            return Err(format!(
                "port {port} is too high to fit the peer port ({port}+1) and the status port ({port}+2)"
            ));
        }
        Ok(NodeSpec { name: name.to_owned(), host: host.to_owned(), port })
    }
}

/// Writes the directories of a new cluster under `out`. Returns the nodes' directories.
pub fn provision(
    out: &Path,
    cluster: &ClusterId,
    nodes: &[NodeSpec],
    config: ClusterSettings,
) -> anyhow::Result<Vec<PathBuf>> {
    Founding::new(cluster, config).write(out, nodes)
}

/// The file in which a node inherits the revocation lists of its cluster.
#[doc(hidden)]
pub const REVOCATION_LISTS: &str = "revoked.crl";

/// The description of a cluster to create.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Founding {
    /// The cluster's settings. The member list is replaced by the nodes that are provisioned.
    pub cluster: ClusterConfig,
    /// The algorithm of all keys.
    pub algorithm: Algorithm,
    /// The lifetime of the nodes' certificates.
    pub lifetime: Duration,
    /// The setting `api.names` of every node.
    pub api_names: Vec<String>,
    /// The endpoints in `admin/env`. If there are none, the file lists the nodes' addresses.
    pub endpoints: Vec<String>,
    /// The section `[retention]` of every node.
    pub retention: RetentionConfig,
    /// The section `[bootstrap]` of every node.
    pub bootstrap: BootstrapConfig,
    /// The restrictions that a restored cluster inherits.
    #[doc(hidden)]
    pub inherited: Inherited,
}

impl Founding {
    /// A cluster with these settings, and defaults for the rest.
    #[must_use]
    pub fn new(cluster: &ClusterId, config: ClusterSettings) -> Founding {
        let cluster = ClusterConfig {
            limits: LimitsConfig::default(),
            joining: false,
            id: cluster.to_string(),
            key_bytes_max: config.key_bytes_max,
            value_bytes_max: config.value_bytes_max,
            election_timeout_ms: config.election_timeout_ms,
            heartbeat_interval_ms: config.heartbeat_interval_ms,
            lease_reads: false,
            quota_mib: None,
            compact_revisions: None,
            compact_age: None,
            members: Vec::new(),
        };
        Founding {
            cluster,
            algorithm: Algorithm::default(),
            lifetime: LEAF_VALIDITY,
            api_names: Vec::new(),
            endpoints: Vec::new(),
            inherited: Inherited::default(),
            retention: RetentionConfig::default(),
            bootstrap: BootstrapConfig::default(),
        }
    }

    /// Writes the cluster's directories under `out`. Returns the nodes' directories.
    pub fn write(&self, out: &Path, nodes: &[NodeSpec]) -> anyhow::Result<Vec<PathBuf>> {
        let directory = self.begin(out, nodes, None)?;
        // A single node has nobody to confirm that the cluster is new.
        let needs_marker = self.bootstrap.mode == Bootstrap::Marker || nodes.len() == 1;
        for node in nodes.iter().filter(|_| needs_marker) {
            write_file(
                &directory.unfinished().join(&node.name).join("data").join(FIRST_START),
                FIRST_START_TEXT,
                0o600,
            )?;
        }
        directory.finish().with_context(|| format!("cannot create {}", out.display()))?;
        Ok(nodes.iter().map(|node| out.join(&node.name)).collect())
    }

    /// Writes everything except the contents of the data directories. The caller must finish the
    /// returned directory. `restored` is the CA and the first member ID of a cluster that keeps its old CA.
    #[doc(hidden)]
    pub fn begin(
        &self,
        out: &Path,
        nodes: &[NodeSpec],
        restored: Option<(&Authority, NodeId)>,
    ) -> anyhow::Result<NewDirectory> {
        let new;
        let (authority, first_id) = match restored {
            Some(restored) => restored,
            None => {
                new = Authority::create(&self.cluster.id.parse()?, self.algorithm)
                    .context("cannot create the certificate authority")?;
                (&new, NodeId(1))
            }
        };
        refuse_existing(out)?;
        let cluster = ClusterConfig { joining: false, members: members(nodes, first_id)?, ..self.cluster.clone() };
        let directory = NewDirectory::begin(out).with_context(|| format!("cannot create {}", out.display()))?;
        write_all(&directory.unfinished(), authority, &cluster, nodes, self)?;
        Ok(directory)
    }
}

/// Settings that go into every node's `[cluster]` section.
#[derive(Debug, Clone, Copy)]
pub struct ClusterSettings {
    /// See [`ClusterConfig::key_bytes_max`].
    pub key_bytes_max: u64,
    /// See [`ClusterConfig::value_bytes_max`].
    pub value_bytes_max: u64,
    /// See [`ClusterConfig::election_timeout_ms`].
    pub election_timeout_ms: u64,
    /// See [`ClusterConfig::heartbeat_interval_ms`].
    pub heartbeat_interval_ms: u64,
}

impl Default for ClusterSettings {
    fn default() -> Self {
        ClusterSettings {
            key_bytes_max: 4096,
            value_bytes_max: 8 << 20,
            election_timeout_ms: 1000,
            heartbeat_interval_ms: 100,
        }
    }
}

/// Returns a unique cluster ID: `kv-` followed by 64 random bits.
#[must_use]
pub fn random_cluster_id() -> ClusterId {
    format!("kv-{:016x}", rand::random::<u64>()).parse().expect("kv- and hexadecimal digits are a cluster id")
}

fn refuse_existing(out: &Path) -> anyhow::Result<()> {
    if NewDirectory::is_free(out).with_context(|| format!("cannot use {}", out.display()))? {
        return Ok(());
    }
    // A command that is still running holds the lock, and its files must not be removed.
    let is_locked = |directory: fs::File| matches!(directory.try_lock_shared(), Err(fs::TryLockError::WouldBlock));
    if out.join(UNFINISHED).exists() && fs::File::open(out).is_ok_and(is_locked) {
        bail!("another command is creating a cluster in {}; wait for it, or choose another --dir", out.display());
    }
    // This is checked again, because that command may have finished just before the check of its lock.
    if out.join(UNFINISHED).exists() {
        bail!(
            "{} holds an incomplete cluster, left by a command that was killed; remove everything in it and retry",
            out.display()
        );
    }
    bail!("{} exists and is not empty; choose another --dir (nothing was overwritten)", out.display())
}

fn members(nodes: &[NodeSpec], first_id: NodeId) -> anyhow::Result<Vec<MemberConfig>> {
    if nodes.is_empty() || nodes.len() > 7 {
        bail!(
            "{} nodes were given, but one to seven are allowed (three or five are recommended); pass --node \
             NAME=HOST:PORT for each node",
            nodes.len()
        );
    }
    for (position, node) in nodes.iter().enumerate() {
        for other in &nodes[..position] {
            if other.name == node.name {
                bail!("two nodes are named `{}`; give each node a unique name", node.name);
            }
            if other.host == node.host && other.port.abs_diff(node.port) < 3 {
                bail!(
                    "`{}` and `{}` would share ports on {}: each node uses three consecutive ports (clients, peers, \
                     status page)",
                    other.name,
                    node.name,
                    node.host
                );
            }
        }
    }
    let member = |(position, node): (usize, &NodeSpec)| MemberConfig {
        id: first_id.0 + position as u64,
        name: node.name.clone(),
        client: format!("{}:{}", node.host, node.port),
        peer: format!("{}:{}", node.host, node.port + 1),
    };
    Ok(nodes.iter().enumerate().map(member).collect())
}

fn write_all(
    staging: &Path,
    authority: &Authority,
    cluster: &ClusterConfig,
    nodes: &[NodeSpec],
    founding: &Founding,
) -> anyhow::Result<()> {
    let members = &cluster.members;
    let ca = staging.join("ca");
    make_directory(&ca)?;
    write_file(&ca.join("ca.crt"), authority.certificate_pem(), 0o644)?;
    write_file(&ca.join("ca.key"), &authority.key_pem(), 0o600)?;

    let admin = staging.join("admin");
    make_directory(&admin)?;
    let issued = authority
        .issue_client(FIRST_USER, Validity::lasting(LEAF_VALIDITY))
        .context("cannot issue the admin certificate")?;
    write_file(&admin.join("ca.crt"), authority.certificate_pem(), 0o644)?;
    write_certificate(&admin, "client", &issued)?;
    let mut endpoints: Vec<&str> = founding.endpoints.iter().map(String::as_str).collect();
    if endpoints.is_empty() {
        endpoints.extend(members.iter().map(|member| member.client.as_str()));
    }
    write_file(&admin.join("env"), &admin_env(&endpoints), 0o644)?;

    for (node, member) in nodes.iter().zip(members) {
        let folder = staging.join(&node.name);
        make_directory(&folder)?;
        write_file(&folder.join("ca.crt"), authority.certificate_pem(), 0o644)?;
        let mut https = Holder::https(&node.host);
        if let Holder::Https(hosts) = &mut https {
            hosts.extend_from_slice(&founding.api_names);
        }
        let holders = [Holder::Node(NodeId(member.id)), https, Holder::Issuer];
        for (name, holder) in ["node", "api", "issuer"].into_iter().zip(holders) {
            let issued = authority.issue(&holder, Validity::lasting(founding.lifetime));
            write_certificate(
                &folder,
                name,
                &issued.with_context(|| format!("cannot issue {name}.crt of {}", node.name))?,
            )?;
        }
        let mut config = Configuration {
            retention: founding.retention.clone(),
            bootstrap: founding.bootstrap.clone(),
            ..node_config(cluster, node, member)
        };
        if let Some((name, lists)) = inherit(&mut config, &founding.inherited) {
            write_file(&folder.join(name), &lists, 0o644)?;
        }
        config.check().map_err(|(key, problem)| anyhow::anyhow!("{key}: {problem}"))?;
        let text = config_text(&config)? + &api_section(&founding.api_names);
        Configuration::parse(&text, Path::new(FILE_NAME))?;
        write_file(&folder.join(FILE_NAME), &text, 0o644)?;
        make_directory(&folder.join("data"))?;
    }
    Ok(())
}

/// The contents of the first-start marker, which explain the file to anyone who finds it.
const FIRST_START_TEXT: &str =
    "This node has never run. Its first start removes this file; after that, an empty data directory is a loss.\n";

/// Returns the environment file for the administrator's shell. The script locates its own
/// directory, so it can be moved together with the certificates. Only bash tells a sourced file its
/// path. In other shells, the script works only when it is sourced from its own directory, and
/// otherwise prints a hint.
fn admin_env(endpoints: &[&str]) -> String {
    // These characters keep their meaning inside double quotes.
    let escaped = |text: &&str| {
        ['\\', '"', '$', '`']
            .iter()
            .fold((*text).to_owned(), |text, special| text.replace(*special, &format!("\\{special}")))
    };
    let endpoints: Vec<String> = endpoints.iter().map(escaped).collect();
    format!(
        "# Source this file: . admin/env (in bash and zsh; in other shells, cd to its folder first: . ./env)\n\
         RAFTKV_ADMIN=\"${{BASH_SOURCE:-${{ZSH_VERSION:+$0}}}}\"\n\
         RAFTKV_ADMIN=\"$(cd \"$(dirname \"${{RAFTKV_ADMIN:-./env}}\")\" >/dev/null && pwd)\"\n\
         if [ -f \"$RAFTKV_ADMIN/client.key\" ]; then\n\
         \x20   export RAFTKV_ENDPOINTS=\"{}\"\n\
         \x20   export RAFTKV_CA=\"$RAFTKV_ADMIN/ca.crt\"\n\
         \x20   export RAFTKV_CERT=\"$RAFTKV_ADMIN/client.crt\"\n\
         \x20   export RAFTKV_KEY=\"$RAFTKV_ADMIN/client.key\"\n\
         \x20   export RAFTKV_API=\"https://{}\"\n\
         \x20   export ETCDCTL_ENDPOINTS=\"{}\"\n\
         \x20   export ETCDCTL_CACERT=\"$RAFTKV_CA\"\n\
         \x20   export ETCDCTL_CERT=\"$RAFTKV_CERT\"\n\
         \x20   export ETCDCTL_KEY=\"$RAFTKV_KEY\"\n\
         else\n\
         \x20   echo \"env: this shell does not tell where this file is; cd to its folder and source ./env\" >&2\n\
         fi\n",
        endpoints.join(","),
        endpoints[0],
        endpoints.iter().map(|endpoint| format!("https://{endpoint}")).collect::<Vec<_>>().join(",")
    )
}

fn node_config(cluster: &ClusterConfig, node: &NodeSpec, member: &MemberConfig) -> Configuration {
    let listen = listen_ip(&node.host);
    Configuration::with_defaults(
        cluster.clone(),
        NodeConfig {
            id: member.id,
            data_dir: PathBuf::from("data"),
            format_max: STATE_FORMAT,
            listen_client: Some(SocketAddr::new(listen, node.port)),
            listen_peer: Some(SocketAddr::new(listen, node.port + 1)),
            listen_http: Some(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), node.port + 2)),
            listen_api: Some(SocketAddr::new(listen, node.port)),
            api_plaintext: false,
            etcd_request_bytes_max: None,
            etcd_progress_interval_ms: None,
        },
    )
}

/// Returns the files, other than certificates, for the first start of a node that was added to a
/// running cluster. Each item is a path relative to the node's directory, and the file's contents.
/// The node's HTTPS port is enabled only if it has a certificate for that port.
///
/// # Errors
/// Fails if the node is not a member, or if an address is invalid.
pub(crate) fn joining_files(
    RecordedSettings { cluster, retention }: &RecordedSettings,
    inherited: &Inherited,
    members: &[MemberConfig],
    node: u64,
    has_https_certificate: bool,
) -> anyhow::Result<Vec<(String, String)>> {
    let member = members.iter().find(|member| member.id == node);
    let member = member.with_context(|| format!("node {node} is not a member: add it first"))?;
    let listen = |address: &str| -> anyhow::Result<SocketAddr> {
        let (host, port) = check_address(address).map_err(|problem| anyhow::anyhow!("{address}: {problem}"))?;
        Ok(SocketAddr::new(listen_ip(host), port))
    };
    let (client, peer) = (listen(&member.client)?, listen(&member.peer)?);
    let http_port = client.port().max(peer.port()).checked_add(1).context("no port is left for the status page")?;
    // A configuration lists at most seven members, but there are eight while one of seven is being
    // replaced. The node learns of the remaining members when it joins.
    let mut members: Vec<_> =
        members.iter().filter(|other| other.id != node).take(6).chain([member]).cloned().collect();
    members.sort_by_key(|member| member.id);
    let config = Configuration::with_defaults(
        ClusterConfig { joining: true, members, ..cluster.clone() },
        NodeConfig {
            id: member.id,
            data_dir: PathBuf::from("data"),
            format_max: STATE_FORMAT,
            listen_client: Some(client),
            listen_peer: Some(peer),
            listen_http: Some(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), http_port)),
            listen_api: has_https_certificate.then_some(client),
            api_plaintext: false,
            etcd_request_bytes_max: None,
            etcd_progress_interval_ms: None,
        },
    );
    let mut config = Configuration { retention: retention.clone(), ..config };
    let lists = inherit(&mut config, inherited);
    config.check().map_err(|(key, problem)| anyhow::anyhow!("{key}: {problem}"))?;
    Ok([(FILE_NAME.to_owned(), config_text(&config)?)].into_iter().chain(lists).collect())
}

/// Gives a configuration the restrictions of its cluster. Returns the name and the contents of its file of revocation
/// lists, if it needs one.
fn inherit(config: &mut Configuration, inherited: &Inherited) -> Option<(String, String)> {
    config.access_log.writes = inherited.logs_writes;
    let lists = Some(inherited.revocation_lists.clone()).filter(|lists| !lists.is_empty())?;
    config.tls.crl = Some(REVOCATION_LISTS.into());
    Some((REVOCATION_LISTS.to_owned(), lists))
}

/// Loopback hosts listen on loopback only, others on all addresses. A name may have addresses of
/// both families, so it listens on both.
#[must_use]
pub fn listen_ip(host: &str) -> IpAddr {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    match bare.parse::<IpAddr>() {
        Ok(address) if address.is_loopback() => address,
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        Ok(IpAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
        Err(_) if bare == "localhost" => local_address(),
        Err(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// Resolves `localhost`, which on some machines has only the address `::1`.
fn local_address() -> IpAddr {
    let found = ("localhost", 0).to_socket_addrs().map(|found| found.map(|found| found.ip()).collect::<Vec<_>>());
    let found = found.unwrap_or_default();
    let ipv4 = IpAddr::from(Ipv4Addr::LOCALHOST);
    if found.is_empty() || found.contains(&ipv4) { ipv4 } else { found[0] }
}

fn config_text(config: &Configuration) -> anyhow::Result<String> {
    let mut body: toml_edit::DocumentMut =
        toml::to_string(config).context("cannot write the configuration")?.parse()?;
    // These sections have only defaults here, and callers append their own `[api]`.
    body.retain(|section, _| !matches!(section, "api" | "resources"));
    if config.access_log == AccessLogConfig::default() {
        body.remove("access_log");
    }
    // These sizes follow the memory of the node's machine only if the file does not set them.
    if let Some(storage) = body["storage"].as_table_mut() {
        storage.retain(|key, _| !matches!(key, "block_cache_mib" | "write_buffer_mib"));
    }
    Ok(format!(
        "# The configuration of one raftkv node. Every key is explained in deploy/raftkv.toml.\n\
         # [cluster] must be the same on every node; everything else is this node's own.\n\n{body}"
    ))
}

/// Returns the end of a configuration that sets `api.names`.
#[doc(hidden)]
#[must_use]
pub fn api_section(names: &[String]) -> String {
    if names.is_empty() { String::new() } else { format!("\n[api]\nnames = {}\n", toml::Value::from(names.to_vec())) }
}

fn write_certificate(folder: &Path, name: &str, issued: &IssuedCertificate) -> anyhow::Result<()> {
    write_file(&folder.join(format!("{name}.crt")), &issued.certificate_pem, 0o644)?;
    write_file(&folder.join(format!("{name}.key")), &issued.key_pem, 0o600)
}

fn make_directory(path: &Path) -> anyhow::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(path).with_context(|| format!("cannot create {}", path.display()))
}

fn write_file(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let write = || {
        let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn spec(text: &str) -> NodeSpec {
        text.parse().unwrap()
    }

    #[test]
    fn node_specs_take_a_default_port_and_refuse_nonsense() {
        assert_eq!(spec("n1=10.0.0.1"), NodeSpec { name: "n1".into(), host: "10.0.0.1".into(), port: 7420 });
        assert_eq!(spec("a-b=[::1]:99").host, "[::1]");
        assert_eq!(spec("a-b=[::1]").port, 7420);
        for bad in ["n1", "=h:1", "n1=", "ca=h:1", "admin=h:1", "2=h:1", "a/b=h:1", "n1=h:65534", "n1=h:x", "../x=h:1"]
        {
            assert!(bad.parse::<NodeSpec>().is_err(), "{bad}");
        }
    }

    #[test]
    fn every_node_gets_a_configuration_that_the_server_takes() {
        let folder = tempfile::tempdir().unwrap();
        let out = folder.path().join("out");
        let nodes = [spec("n1=127.0.0.1:7420"), spec("n2=kv2.example:7420")];
        let cluster = random_cluster_id();
        let folders = provision(&out, &cluster, &nodes, ClusterSettings::default()).unwrap();
        let configs: Vec<Configuration> =
            folders.iter().map(|folder| Configuration::load(&folder.join(FILE_NAME)).unwrap()).collect();
        assert_eq!(configs[0].cluster_digest(), configs[1].cluster_digest());
        assert_eq!(configs[0].listen_client(), "127.0.0.1:7420".parse().unwrap());
        assert_eq!(configs[1].listen_peer(), "[::]:7421".parse().unwrap());
        let mode = |path: &str| fs::metadata(out.join(path)).unwrap().permissions().mode() & 0o777;
        for key in ["ca/ca.key", "admin/client.key", "n1/node.key", "n1/api.key", "n2/node.key"] {
            assert_eq!(mode(key), 0o600, "{key}");
        }
    }

    #[test]
    fn nothing_is_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("precious"), "x").unwrap();
        let error =
            provision(folder.path(), &random_cluster_id(), &[spec("n1=h:1")], ClusterSettings::default()).unwrap_err();
        assert!(error.to_string().contains("not empty"), "{error}");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn settings_that_no_node_would_take_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let out = folder.path().join("out");
        let config = ClusterSettings { value_bytes_max: 0, ..ClusterSettings::default() };
        let error = provision(&out, &random_cluster_id(), &[spec("n1=h:1")], config).unwrap_err();
        assert!(error.to_string().contains("cluster.value_bytes_max"), "{error}");
        assert!(!out.exists());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "nothing is left behind");
    }

    #[test]
    fn overlapping_ports_and_names_are_refused() {
        for nodes in [["n1=h:1", "n1=i:1"], ["n1=h:10", "n2=h:12"]] {
            let nodes = nodes.map(spec);
            let folder = tempfile::tempdir().unwrap();
            let out = folder.path().join("out");
            assert!(provision(&out, &random_cluster_id(), &nodes, ClusterSettings::default()).is_err(), "{nodes:?}");
            assert!(!out.exists());
        }
    }
}
