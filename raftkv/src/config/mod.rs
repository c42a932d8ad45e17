//! A node's configuration: one strict TOML file with two kinds of settings.
//!
//! `[cluster]` must be the same on every node. Nodes compare a digest of this section when they
//! connect, and reject each other if the digests differ. Settings that only the leader uses are not
//! part of the digest, so they can be changed one node at a time. All other sections are local to
//! the node. Relative paths are relative to the file. An unknown key is an error that suggests a
//! similar known key. Most of `[cluster]` can be overridden while the cluster runs (`cluster_settings.rs`).

mod access_log;
pub(crate) mod api;
mod bootstrap;
pub(crate) mod cluster_settings;
pub(crate) mod environment;
mod file;
mod limits;
#[doc(hidden)]
pub mod listeners;
mod network;
mod resources;
pub(crate) mod volume;

pub use access_log::AccessLogConfig;
pub use api::ApiConfig;
pub use bootstrap::BootstrapConfig;
pub use cluster_settings::{ElectionsConfig, RetentionConfig};
pub use limits::LimitsConfig;
pub(crate) use network::NetworkConfig;
pub use resources::ResourcesConfig;
pub(crate) use resources::{GivenSizes, MemoryPlan, log_retained_mib_max};
// Only the `raftkv` program uses these items.
#[doc(hidden)]
pub use {
    api::api_name,
    cluster_settings::RecordedSettings,
    environment::{check_environment, host_name, is_named_after},
};

use protocol::formats::format_duration;
use raft::{Membership, NodeId};
use replica::cluster::address::{check_address, check_new_address, is_node_name};
use replica::cluster::directory::{DirectoryMember, MemberDirectory};
use replica::consensus::driver::SpaceLimits;
use replica::errors::error::ConfigError;
use replica::serving::requests::RequestLimits;
use serde::{Deserialize, Serialize};
use std::net::{Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use storage::format::{STATE_FORMAT, STATE_FORMAT_SERVED};

/// The part of the uncommitted bytes that is left for renewals, and for small writes that pass a full window.
const UNCOMMITTED_RESERVE_BYTES: usize = 3 << 20;

const COMPACT_AGE_MIN: Duration = Duration::from_secs(60);
const COMPACT_AGE_MAX: Duration = Duration::from_secs(3660 * 24 * 3600);

/// The name of the file inside a node's directory.
pub const FILE_NAME: &str = "raftkv.toml";

/// A node's configuration, with one field for each section of its file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Configuration {
    /// Settings that all nodes share.
    pub cluster: ClusterConfig,
    /// How far history gives way when space runs short.
    #[serde(default, skip_serializing_if = "RetentionConfig::is_default")]
    pub retention: RetentionConfig,
    /// The way out of timeouts that prevent elections.
    #[serde(default, skip_serializing_if = "ElectionsConfig::is_default")]
    pub elections: ElectionsConfig,
    /// The node's identity and addresses.
    pub node: NodeConfig,
    /// The node's certificates and keys.
    pub tls: TlsConfig,
    /// The HTTP and etcd APIs.
    #[serde(default)]
    pub api: ApiConfig,
    /// The node's storage settings.
    #[serde(default)]
    pub storage: StorageConfig,
    /// The node's log output.
    #[serde(default)]
    pub logging: LoggingConfig,
    /// The memory and the disk space that the node may use.
    #[serde(default)]
    pub resources: ResourcesConfig,
    /// The record of who has done what.
    #[serde(default)]
    pub access_log: AccessLogConfig,
    /// How the cluster is created.
    #[serde(default, skip_serializing_if = "BootstrapConfig::is_default")]
    pub bootstrap: BootstrapConfig,
    #[serde(default, skip_serializing_if = "NetworkConfig::is_default")]
    pub(crate) network: NetworkConfig,
    #[serde(skip)]
    pub(crate) given_sizes: GivenSizes,
}

/// Settings that must be the same on every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterConfig {
    /// The cluster's name, also in certificates: 1 to 63 characters of `a-z`, `0-9` and `-`.
    pub id: String,
    /// The maximum size of a key, in bytes. 1 to 65,536; default 4,096.
    #[serde(default = "default_key_bytes_max")]
    pub key_bytes_max: u64,
    /// The maximum size of a value, in bytes. 1 to 31,457,280 (30 MiB, because a request may
    /// contain two values and must fit in a frame); default 8,388,608 (8 MiB).
    #[serde(default = "default_value_bytes_max")]
    pub value_bytes_max: u64,
    /// How long a follower waits to hear from a leader before it starts an election, in
    /// milliseconds. 50 to 60,000; default 1,000.
    #[serde(default = "default_election_timeout_ms")]
    pub election_timeout_ms: u64,
    /// An idle leader sends heartbeats this often, in milliseconds. 5 to a third of the election
    /// timeout; default 100.
    #[serde(default = "default_heartbeat_interval_ms")]
    pub heartbeat_interval_ms: u64,
    /// Whether reads of level `lease` may rely on the leader's lease instead of contacting a
    /// majority. This trusts the nodes' monotonic clocks: their rates must differ by less than a
    /// quarter, and no clock may stop or jump. If it is off, such reads are ordinary linearizable
    /// reads. Default false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lease_reads: bool,
    /// The quota for the size of the state in MiB, including data in memory that is not yet
    /// flushed. Above the quota, the leader rejects writes that add data, but accepts deletes and
    /// compaction. 16 to 16,777,216. `None` means no limit. Nodes do not compare this setting, so
    /// it can be raised one node at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota_mib: Option<u64>,
    /// How many of the newest revisions stay readable. The leader compacts older revisions
    /// automatically. 1 to 10^15. If neither this nor `compact_age` is set, all revisions are kept
    /// until a client compacts them. Nodes do not compare this setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compact_revisions: Option<u64>,
    /// How long old revisions stay readable, such as `"90m"`, `"12h"` or `"7d"`. The leader
    /// compacts older revisions automatically. One minute to ten years. If neither this nor
    /// `compact_revisions` is set, revisions are kept forever. If both are set, a revision stays as
    /// long as either setting keeps it. Nodes do not compare this setting.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "readable_duration")]
    pub compact_age: Option<Duration>,
    /// Whether this node joins a running cluster, in which case it starts without members and waits
    /// for the leader. `raftkv-cli member add` sets it, and it has no effect after the node has
    /// joined. Default false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joining: bool,
    /// Limits on clients' requests and stored data.
    #[serde(default, skip_serializing_if = "LimitsConfig::is_default")]
    pub limits: LimitsConfig,
    /// The one to seven initial voters, each with a unique ID and name. After the first membership
    /// change, the members are part of the replicated state, and this list is no longer read. On a
    /// joining node, it lists the node itself and the members that it was told about.
    pub members: Vec<MemberConfig>,
}

impl ClusterConfig {
    /// Limits on history and on the size of the state.
    #[must_use]
    pub fn space_limits(&self) -> SpaceLimits {
        SpaceLimits {
            quota_bytes: self.quota_mib.map(|mib| mib << 20),
            keep_revisions: self.compact_revisions,
            keep_age: self.compact_age,
        }
    }
}

/// Serializes a duration as a human-readable TOML string.
mod readable_duration {
    use protocol::formats::{format_duration, parse_exact_duration};
    use serde::{Deserialize, Deserializer, Serializer, de};
    use std::time::Duration;

    #[expect(clippy::ref_option, reason = "serde hands out references")]
    pub(super) fn serialize<S: Serializer>(duration: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        match duration {
            Some(duration) => serializer.collect_str(&format_duration(*duration)),
            None => serializer.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        let text = String::deserialize(deserializer)?;
        parse_exact_duration(&text).map(Some).map_err(de::Error::custom)
    }
}

/// A member's identity and advertised addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberConfig {
    /// The member's ID, which also appears in its certificate. It is not zero, and is never reused.
    pub id: u64,
    /// The member's human-readable name.
    pub name: String,
    /// The address for clients: `HOST:PORT`, UDP.
    pub client: String,
    /// The address for its peers: `HOST:PORT`, UDP.
    pub peer: String,
}

/// The node's own identity and addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// The node's member ID.
    pub id: u64,
    /// The data directory. Default `data`.
    #[serde(default = "default_data_dir")]
    pub data_dir: PathBuf,
    /// The newest log and state format that this node may use, from 8 to the newest format that the
    /// binary supports, which is the default. The cluster does not activate a newer format, so all
    /// members can still be downgraded to a binary that does not support it.
    #[serde(default = "default_format_max", skip_serializing_if = "is_default_format_max")]
    pub format_max: u32,
    /// The UDP listen address for clients. `[::]` means all IPv4 and IPv6 addresses of the machine.
    /// Default: `[::]` with the port of this member's `client`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen_client: Option<SocketAddr>,
    /// The UDP listen address for peers. Default: `[::]` with the port of this member's `peer`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen_peer: Option<SocketAddr>,
    /// The TCP listen address of the read-only status page. The page uses HTTP without TLS, so this
    /// must be a loopback address. `None` disables the page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen_http: Option<SocketAddr>,
    /// The TCP listen address of the HTTPS API. It may use the same port number as `listen_client`,
    /// which is UDP. `None` disables the API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen_api: Option<SocketAddr>,
    /// Whether `listen_api` also accepts clients without TLS, in which case it must be a loopback
    /// address. While access control is off, such clients have full access. Default false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub api_plaintext: bool,
    /// The maximum size of a request from an etcd client, in bytes. 1,024 to 33,554,432 (32 MiB).
    /// `None` means 1,572,864 (1.5 MiB), as in etcd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd_request_bytes_max: Option<u64>,
    /// How often an idle watch of an etcd client receives a progress notification, if it requested
    /// them, in milliseconds. 100 to 600,000. `None` means 5,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd_progress_interval_ms: Option<u64>,
}

/// Paths of the certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// The cluster's certificate authority. Default `ca.crt`.
    #[serde(default = "default_ca")]
    pub ca: PathBuf,
    /// The node's certificate. Default `node.crt`.
    #[serde(default = "default_cert")]
    pub cert: PathBuf,
    /// The node's private key. Default `node.key`.
    #[serde(default = "default_key")]
    pub key: PathBuf,
    /// The certificate of the HTTPS API, with the node's host names. Default `api.crt`.
    #[serde(default = "default_api_cert")]
    pub api_cert: PathBuf,
    /// The private key of the HTTPS API. Default `api.key`.
    #[serde(default = "default_api_key")]
    pub api_key: PathBuf,
    /// Additional CAs whose client certificates the HTTPS API accepts. `None` means only `ca`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_client_ca: Option<PathBuf>,
    /// A file with certificate revocation lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crl: Option<PathBuf>,
}

/// Sizes on disk and in memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StorageConfig {
    /// The size of one log segment, in MiB. 1 to 1,024; default 64.
    pub log_segment_mib: u64,
    /// When the log exceeds this size, in MiB, the entries that are already flushed to the state
    /// are discarded. 4 to 1,048,576; default 512.
    pub log_retained_mib: u64,
    /// RocksDB's block cache, in MiB. 8 to 1,048,576; default 256.
    pub block_cache_mib: u64,
    /// RocksDB's write buffer, in MiB. 4 to 4,096; default 64.
    pub write_buffer_mib: u64,
}

impl Default for TlsConfig {
    fn default() -> Self {
        TlsConfig {
            ca: default_ca(),
            cert: default_cert(),
            key: default_key(),
            api_cert: default_api_cert(),
            api_key: default_api_key(),
            api_client_ca: None,
            crl: None,
        }
    }
}

impl StorageConfig {
    /// The retained size includes up to six segments that a compaction cannot free. If those alone exceeded it,
    /// the node would keep flushing its state into tiny files, and would retain no entries for its followers.
    #[doc(hidden)]
    #[must_use]
    pub fn log_segment_bytes(&self) -> u64 {
        (self.log_segment_mib << 20).min((self.log_retained_mib << 20) / 8)
    }
}

impl Default for StorageConfig {
    fn default() -> Self {
        StorageConfig { log_segment_mib: 64, log_retained_mib: 512, block_cache_mib: 256, write_buffer_mib: 64 }
    }
}

/// The node's log output, on stderr.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LoggingConfig {
    /// `text` or `json`. Default `text`.
    pub format: LogFormat,
    /// `error`, `warn`, `info`, `debug`, `trace`, or a filter such as `info,replica::consensus::driver=debug`.
    /// Default `info`.
    pub level: String,
}

impl Default for LoggingConfig {
    fn default() -> Self {
        LoggingConfig { format: LogFormat::Text, level: "info".to_owned() }
    }
}

/// The format of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

fn default_key_bytes_max() -> u64 {
    4096
}
fn default_value_bytes_max() -> u64 {
    8 << 20
}
fn default_format_max() -> u32 {
    STATE_FORMAT
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde hands out references")]
fn is_default_format_max(format_max: &u32) -> bool {
    *format_max == STATE_FORMAT
}

fn default_election_timeout_ms() -> u64 {
    1000
}
fn default_heartbeat_interval_ms() -> u64 {
    100
}
fn default_data_dir() -> PathBuf {
    PathBuf::from("data")
}
fn default_ca() -> PathBuf {
    PathBuf::from("ca.crt")
}
fn default_cert() -> PathBuf {
    PathBuf::from("node.crt")
}
fn default_key() -> PathBuf {
    PathBuf::from("node.key")
}
fn default_api_cert() -> PathBuf {
    PathBuf::from("api.crt")
}
fn default_api_key() -> PathBuf {
    PathBuf::from("api.key")
}

impl Configuration {
    /// Uses the defaults for all other sections.
    pub(crate) fn with_defaults(cluster: ClusterConfig, node: NodeConfig) -> Configuration {
        Configuration {
            cluster,
            node,
            tls: TlsConfig::default(),
            api: ApiConfig::default(),
            storage: StorageConfig::default(),
            logging: LoggingConfig::default(),
            resources: ResourcesConfig::default(),
            access_log: AccessLogConfig::default(),
            bootstrap: BootstrapConfig::default(),
            retention: RetentionConfig::default(),
            elections: ElectionsConfig::default(),
            network: NetworkConfig::default(),
            given_sizes: GivenSizes::default(),
        }
    }

    /// The membership for a new state: the initial members, or no members if the node joins a
    /// cluster.
    #[must_use]
    pub fn membership(&self) -> Membership {
        if self.cluster.joining {
            return Membership::default();
        }
        Membership::new(self.cluster.members.iter().map(|member| NodeId(member.id)))
    }

    /// This node's entry among the members.
    #[must_use]
    pub fn own_member(&self) -> &MemberConfig {
        self.member(NodeId(self.node.id)).expect("checked when the configuration was read: the node is a member")
    }

    /// The address for clients' connections.
    #[must_use]
    pub fn listen_client(&self) -> SocketAddr {
        self.node.listen_client.unwrap_or_else(|| wildcard_address(&self.own_member().client))
    }

    /// The address at which programs on this machine reach the client port.
    #[doc(hidden)]
    #[must_use]
    pub fn local_client_address(&self) -> SocketAddr {
        let listen = self.listen_client();
        if listen.ip().is_unspecified() { (std::net::Ipv4Addr::LOCALHOST, listen.port()).into() } else { listen }
    }

    /// The address for peers' connections.
    #[must_use]
    pub fn listen_peer(&self) -> SocketAddr {
        self.node.listen_peer.unwrap_or_else(|| wildcard_address(&self.own_member().peer))
    }

    /// The entry of member `id`.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&MemberConfig> {
        self.cluster.members.iter().find(|member| member.id == id.0)
    }

    /// Checks that the members' addresses can be dialed, for a node that has never run. A node that
    /// has run before may keep other addresses, because a single node does not need to be dialed.
    pub fn check_new(&self, path: &Path) -> Result<(), ConfigError> {
        let mut addresses = self.cluster.members.iter().flat_map(|member| [&member.client, &member.peer]);
        let refused = |problem| ConfigError::Value { path: path.into(), key: "cluster.members", problem };
        addresses.try_for_each(|address| check_new_address(address).map(|_| ())).map_err(refused)
    }

    /// The settings of the Raft core.
    #[must_use]
    pub fn raft(&self) -> raft::Config {
        let value_bytes_max = usize::try_from(self.cluster.value_bytes_max).expect("at most 30 MiB, checked");
        let defaults = raft::Config::new(NodeId(self.node.id));
        let inflight_bytes_max = defaults.inflight_bytes_max.max(2 * value_bytes_max);
        raft::Config {
            election_timeout: Duration::from_millis(self.cluster.election_timeout_ms),
            heartbeat_interval: Duration::from_millis(self.cluster.heartbeat_interval_ms),
            inflight_bytes_max,
            // A follower that is further behind gets its entries from the log's files.
            cache_bytes_max: inflight_bytes_max,
            // The core must accept whatever the driver admits: its window, and one more request.
            uncommitted_bytes_max: resources::WINDOW_BYTES_MAX + 2 * value_bytes_max + UNCOMMITTED_RESERVE_BYTES,
            lease_reads: self.cluster.lease_reads,
            ..defaults
        }
    }

    /// The limits on clients' requests.
    #[must_use]
    pub fn requests(&self) -> RequestLimits {
        let ClusterConfig { key_bytes_max, value_bytes_max, limits, .. } = &self.cluster;
        limits.for_requests(*key_bytes_max, *value_bytes_max)
    }

    /// A digest of the settings that must be the same on all nodes, which they compare when they
    /// connect. It excludes the members, which change and are part of the replicated state. It also
    /// excludes the limits that are included in commands, because the leader sets them.
    #[must_use]
    pub fn cluster_digest(&self) -> u64 {
        let cluster = &self.cluster;
        let text = format!(
            "{}\n{}\n{}\n{}\n{}\n{}\n",
            cluster.id,
            cluster.key_bytes_max,
            cluster.value_bytes_max,
            cluster.election_timeout_ms,
            cluster.heartbeat_interval_ms,
            cluster.lease_reads
        );
        xxhash_rust::xxh3::xxh3_64(text.as_bytes())
    }

    /// Checks that the settings are within bounds and consistent with each other. An error names
    /// the key and the allowed values.
    pub(crate) fn check(&self) -> Result<(), (&'static str, String)> {
        let cluster = &self.cluster;
        within("cluster.key_bytes_max", cluster.key_bytes_max, 1, 64 << 10)?;
        within("cluster.value_bytes_max", cluster.value_bytes_max, 1, 30 << 20)?;
        let format_max = self.node.format_max;
        if !(STATE_FORMAT_SERVED..=STATE_FORMAT).contains(&format_max) {
            let cause = format!(
                "this version cannot serve in format {format_max}; remove the setting on every member, which lets the \
                 cluster use format {STATE_FORMAT} and rules out a downgrade to a version before 0.3.0"
            );
            return Err(("node.format_max", cause));
        }
        if let Some(quota_mib) = cluster.quota_mib {
            within("cluster.quota_mib", quota_mib, 16, 1 << 24)?;
        }
        if let Some(revisions) = cluster.compact_revisions {
            within("cluster.compact_revisions", revisions, 1, 1_000_000_000_000_000)?;
        }
        if let Some(age) = cluster.compact_age
            && !(COMPACT_AGE_MIN..=COMPACT_AGE_MAX).contains(&age)
        {
            let problem =
                format!("{} is out of bounds; the allowed range is a minute to ten years", format_duration(age));
            return Err(("cluster.compact_age", problem));
        }
        within("cluster.election_timeout_ms", cluster.election_timeout_ms, 50, 60_000)?;
        within("cluster.heartbeat_interval_ms", cluster.heartbeat_interval_ms, 5, cluster.election_timeout_ms / 3)?;
        cluster.limits.check()?;
        self.retention.check()?;
        within("storage.log_segment_mib", self.storage.log_segment_mib, 1, 1024)?;
        within("storage.log_retained_mib", self.storage.log_retained_mib, 4, 1 << 20)?;
        within("storage.block_cache_mib", self.storage.block_cache_mib, 8, 1 << 20)?;
        within("storage.write_buffer_mib", self.storage.write_buffer_mib, 4, 4096)?;
        if let Err(error) = cluster.id.parse::<pki::ClusterId>() {
            return Err(("cluster.id", error.to_string()));
        }
        if let Some(http) = self.node.listen_http
            && !http.ip().is_loopback()
        {
            let problem =
                format!("{http} is not a loopback address; the status page has no TLS, so it must listen on loopback");
            return Err(("node.listen_http", problem));
        }
        self.check_api()?;
        self.check_members()
    }

    fn check_api(&self) -> Result<(), (&'static str, String)> {
        let node = &self.node;
        if node.api_plaintext && !node.listen_api.is_some_and(|api| api.ip().is_loopback()) {
            let problem = "this key allows clients without TLS only on loopback; set node.listen_api to a loopback \
                           address such as 127.0.0.1:2379, or replace this key with api.insecure_allow_plaintext";
            return Err(("node.api_plaintext", problem.to_owned()));
        }
        if let Some(bytes) = node.etcd_request_bytes_max {
            within("node.etcd_request_bytes_max", bytes, 1 << 10, 32 << 20)?;
        }
        if let Some(interval_ms) = node.etcd_progress_interval_ms {
            within("node.etcd_progress_interval_ms", interval_ms, 100, 600_000)?;
        }
        Ok(())
    }

    fn check_members(&self) -> Result<(), (&'static str, String)> {
        let members = &self.cluster.members;
        if members.is_empty() || members.len() > 7 {
            return Err((
                "cluster.members",
                format!("{} members are listed, but one to seven are allowed", members.len()),
            ));
        }
        for (position, member) in members.iter().enumerate() {
            if member.id == 0 {
                return Err(("cluster.members", format!("member `{}` has id 0; ids start at 1", member.name)));
            }
            if !is_node_name(&member.name) {
                let problem = format!(
                    "`{}` is not a valid name; use 1 to 63 characters from a-z, A-Z, 0-9, `-`, `_`",
                    member.name
                );
                return Err(("cluster.members", problem));
            }
            for address in [&member.client, &member.peer] {
                check_address(address).map_err(|problem| ("cluster.members", problem))?;
                let taken = |other: &MemberConfig| other.client == *address || other.peer == *address;
                let twice = member.client == member.peer;
                if twice || members[..position].iter().any(taken) {
                    let problem = format!(
                        "the address {address} of member `{}` is given twice; each address must be unique",
                        member.name
                    );
                    return Err(("cluster.members", problem));
                }
            }
            if let Some(twin) =
                members[..position].iter().find(|other| other.id == member.id || other.name == member.name)
            {
                let problem = format!(
                    "members `{}` ({}) and `{}` ({}) share an id or a name; give each member a unique ID and name",
                    twin.name, twin.id, member.name, member.id
                );
                return Err(("cluster.members", problem));
            }
        }
        if self.member(NodeId(self.node.id)).is_none() {
            let ids: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
            let problem = format!("{} is not among cluster.members ({})", self.node.id, ids.join(", "));
            return Err(("node.id", problem));
        }
        Ok(())
    }
}

impl From<&Configuration> for MemberDirectory {
    /// Lists the initial members. On a joining node, these are the members that it was told about,
    /// and they are replaced when the node hears from one of them.
    fn from(config: &Configuration) -> MemberDirectory {
        let member = |member: &MemberConfig| DirectoryMember {
            id: member.id,
            name: member.name.clone(),
            peer_address: member.peer.clone(),
            client_address: member.client.clone(),
            http_address: None,
        };
        let mut members: Vec<DirectoryMember> = config.cluster.members.iter().map(member).collect();
        members.sort_by_key(|member| member.id);
        // A joining node does not know which IDs have been used.
        let id_max = if config.cluster.joining { 0 } else { members.last().map_or(0, |member| member.id) };
        MemberDirectory { id_max, members }
    }
}

/// All addresses of this machine, IPv4 and IPv6, with the port of `address`.
fn wildcard_address(address: &str) -> SocketAddr {
    let (_, port) = check_address(address).expect("checked when the configuration was read: members have addresses");
    SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port)
}

fn within(key: &'static str, value: u64, least: u64, most: u64) -> Result<(), (&'static str, String)> {
    if (least..=most).contains(&value) {
        Ok(())
    } else {
        Err((key, format!("{value} is out of bounds; the allowed range is {least} to {most}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINIMAL: &str = r#"
        [cluster]
        id = "test"
        [[cluster.members]]
        id = 1
        name = "n1"
        client = "127.0.0.1:7420"
        peer = "127.0.0.1:7421"
        [node]
        id = 1
        listen_client = "127.0.0.1:7420"
        listen_peer = "127.0.0.1:7421"
        [tls]
    "#;

    fn parse(text: &str) -> Result<Configuration, ConfigError> {
        Configuration::parse(text, Path::new("raftkv.toml"))
    }

    #[test]
    fn defaults_fill_what_is_left_out() {
        let config = parse(MINIMAL).unwrap();
        assert_eq!(config.cluster.key_bytes_max, 4096);
        assert_eq!(config.cluster.value_bytes_max, 8 << 20);
        assert_eq!(config.storage, StorageConfig::default());
        assert_eq!(config.own_member().name, "n1");
    }

    #[test]
    fn unknown_key_is_refused_with_the_line_and_a_suggestion() {
        let text = MINIMAL.replace("listen_peer", "listen_peers");
        let message = parse(&text).unwrap_err().to_string();
        assert!(message.contains("listen_peers") && message.contains("did you mean `listen_peer`?"), "{message}");
        assert!(message.contains("line 12"), "{message}");
    }

    #[test]
    fn values_out_of_bounds_name_key_and_bounds() {
        let text = MINIMAL.replace("id = \"test\"", "id = \"test\"\nheartbeat_interval_ms = 500");
        let message = parse(&text).unwrap_err().to_string();
        assert!(message.contains("cluster.heartbeat_interval_ms") && message.contains("5 to 333"), "{message}");
    }

    #[test]
    fn room_and_the_past_are_limited_as_people_write_it() {
        let with = |lines: &str| MINIMAL.replace("id = \"test\"", &format!("id = \"test\"\n{lines}"));
        assert_eq!(parse(MINIMAL).unwrap().cluster.space_limits(), SpaceLimits::default());
        let config = parse(&with("quota_mib = 64\ncompact_revisions = 1000\ncompact_age = \"90m\"")).unwrap();
        let limits = SpaceLimits {
            quota_bytes: Some(64 << 20),
            keep_revisions: Some(1000),
            keep_age: Some(Duration::from_secs(5400)),
        };
        assert_eq!(config.cluster.space_limits(), limits);
        let written = toml::to_string(&config).unwrap();
        assert_eq!(parse(&written).unwrap().cluster, config.cluster);
        assert_eq!(config.cluster_digest(), parse(MINIMAL).unwrap().cluster_digest(), "one node after the other");
        for (bad, part) in [
            ("quota_mib = 1", "16 to 16777216"),
            ("compact_revisions = 0", "1 to"),
            ("compact_age = \"5s\"", "a minute to ten years"),
            ("compact_age = \"soon\"", "such as 500ms, 90m or 7d"),
        ] {
            let message = parse(&with(bad)).unwrap_err().to_string();
            assert!(message.contains(part), "{message}");
        }
    }

    #[test]
    fn a_node_outside_its_cluster_is_refused() {
        let text = MINIMAL.replace("[node]\n        id = 1", "[node]\n        id = 2");
        let message = parse(&text).unwrap_err().to_string();
        assert!(message.contains("2 is not among cluster.members (1)"), "{message}");
    }

    #[test]
    fn a_joining_node_starts_without_members() {
        assert_eq!(parse(MINIMAL).unwrap().membership(), Membership::new([NodeId(1)]));
        let joining = parse(&MINIMAL.replace("id = \"test\"", "id = \"test\"\njoining = true")).unwrap();
        assert!(joining.membership().is_empty());
    }

    #[test]
    fn a_node_listens_on_its_own_ports_unless_told_otherwise() {
        let text =
            MINIMAL.replace("listen_client = \"127.0.0.1:7420\"", "").replace("listen_peer = \"127.0.0.1:7421\"", "");
        let config = parse(&text).unwrap();
        assert_eq!(config.listen_client(), "[::]:7420".parse().unwrap());
        assert_eq!(config.listen_peer(), "[::]:7421".parse().unwrap());
    }

    #[test]
    fn an_address_serves_one_purpose() {
        let text = MINIMAL.replace("peer = \"127.0.0.1:7421\"", "peer = \"127.0.0.1:7420\"");
        let message = parse(&text).unwrap_err().to_string();
        assert!(message.contains("127.0.0.1:7420") && message.contains("twice"), "{message}");
    }

    #[test]
    fn http_stays_on_loopback() {
        let text = MINIMAL.replace("[tls]", "listen_http = \"0.0.0.0:80\"\n[tls]");
        assert!(parse(&text).unwrap_err().to_string().contains("loopback"));
    }

    #[test]
    fn digest_ignores_members_but_not_settings() {
        let one = parse(MINIMAL).unwrap();
        let mut moved = one.clone();
        moved.cluster.members[0].client = "10.0.0.9:1".to_owned();
        moved.cluster.members[0].name = "other".to_owned();
        moved.cluster.joining = true;
        assert_eq!(one.cluster_digest(), moved.cluster_digest());
        let mut other = one.clone();
        other.cluster.value_bytes_max += 1;
        assert_ne!(one.cluster_digest(), other.cluster_digest());
    }
}
