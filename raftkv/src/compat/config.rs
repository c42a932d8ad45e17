//! The released types for the configuration, which each have only a part of it at their top level.

use crate::config::{
    AccessLogConfig, ApiConfig, BootstrapConfig, ClusterConfig, ConfigError, Configuration, ElectionsConfig,
    GivenSizes, LoggingConfig, MemberConfig, NetworkConfig, NodeConfig, ResourcesConfig, RetentionConfig,
    StorageConfig, TlsConfig,
};
use crate::node::certificates::credentials_of;
use raft::{Membership, NodeId};
use replica::directory::MemberDirectory;
use replica::error::StartError;
use replica::requests::RequestLimits;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use transport::Credentials;

/// The oldest sections of a node's configuration. [`Configuration`] has all sections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Settings that all nodes share.
    pub cluster: ClusterConfig,
    /// The node's identity and addresses.
    pub node: NodeConfig,
    /// The node's certificates and keys.
    pub tls: TlsConfig,
    /// The node's storage settings.
    #[serde(default)]
    pub storage: StorageConfig,
    /// The node's log output.
    #[serde(default)]
    pub logging: LoggingConfig,
}

impl Config {
    /// Reads and validates the file at `path`, and resolves its relative paths against the file's
    /// directory.
    pub fn load(path: &Path) -> Result<Config, ConfigError> {
        Settings::load(path)?.into_config(path)
    }

    /// Parses and validates `text`. `path` is used only in error messages.
    pub fn parse(text: &str, path: &Path) -> Result<Config, ConfigError> {
        Settings::parse(text, path)?.into_config(path)
    }

    /// The membership for a new state: the initial members, or no members if the node joins a
    /// cluster.
    #[must_use]
    pub fn membership(&self) -> Membership {
        self.whole().membership()
    }

    /// This node's entry among the members.
    #[must_use]
    pub fn own_member(&self) -> &MemberConfig {
        self.member(NodeId(self.node.id)).expect("checked when the configuration was read: the node is a member")
    }

    /// The address for clients' connections.
    #[must_use]
    pub fn listen_client(&self) -> SocketAddr {
        self.whole().listen_client()
    }

    /// The address for peers' connections.
    #[must_use]
    pub fn listen_peer(&self) -> SocketAddr {
        self.whole().listen_peer()
    }

    /// The entry of member `id`.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&MemberConfig> {
        self.cluster.members.iter().find(|member| member.id == id.0)
    }

    /// Checks that the members' addresses can be dialed, for a node that has never run. A node that
    /// has run before may keep other addresses, because a single node does not need to be dialed.
    pub fn check_new(&self, path: &Path) -> Result<(), ConfigError> {
        self.whole().check_new(path)
    }

    /// The settings of the Raft core.
    #[must_use]
    pub fn raft(&self) -> raft::Config {
        self.whole().raft()
    }

    /// The limits on clients' requests.
    #[must_use]
    pub fn requests(&self) -> RequestLimits {
        self.whole().requests()
    }

    /// A digest of the settings that must be the same on all nodes, which they compare when they
    /// connect. It excludes the members, which change and are part of the replicated state. It also
    /// excludes the limits that are included in commands, because the leader sets them and nodes of
    /// an older version do not know them.
    #[must_use]
    pub fn cluster_digest(&self) -> u64 {
        self.whole().cluster_digest()
    }

    fn whole(&self) -> Configuration {
        self.clone().into()
    }
}

impl From<&Config> for MemberDirectory {
    fn from(config: &Config) -> MemberDirectory {
        MemberDirectory::from(&config.whole())
    }
}

/// The credentials that the node with this configuration would start with.
///
/// # Errors
/// Fails if a certificate or key cannot be used.
pub fn node_credentials(config: &Config) -> Result<Credentials, StartError> {
    credentials_of(&config.whole())
}

/// A [`Config`] with the newer sections. [`Configuration`] has all sections at its top level.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// The sections `[cluster]`, `[node]`, `[tls]`, `[storage]` and `[logging]`.
    pub config: Config,
    /// The section `[api]`.
    pub api: ApiConfig,
    /// The section `[resources]`.
    pub resources: ResourcesConfig,
    /// The section `[access_log]`.
    pub access_log: AccessLogConfig,
    crl: Option<PathBuf>,
    retention: RetentionConfig,
    elections: ElectionsConfig,
    network: NetworkConfig,
    bootstrap: BootstrapConfig,
    given_sizes: GivenSizes,
}

impl Settings {
    /// See [`Configuration::load`].
    pub fn load(path: &Path) -> Result<Settings, ConfigError> {
        Configuration::load(path).map(Settings::of)
    }

    /// See [`Configuration::parse`].
    pub fn parse(text: &str, path: &Path) -> Result<Settings, ConfigError> {
        Configuration::parse(text, path).map(Settings::of)
    }

    /// A node that lost its revocation lists on the way would admit revoked certificates.
    fn into_config(self, path: &Path) -> Result<Config, ConfigError> {
        if self.crl.is_some() {
            let problem = "the type `Config` cannot hold this setting; load the file as a `Configuration`".to_owned();
            return Err(ConfigError::Value { path: path.into(), key: "tls.crl", problem });
        }
        Ok(self.config)
    }

    fn of(whole: Configuration) -> Settings {
        let Configuration {
            cluster,
            node,
            tls,
            crl,
            api,
            storage,
            logging,
            resources,
            access_log,
            retention,
            elections,
            network,
            bootstrap,
            given_sizes,
        } = whole;
        Settings {
            config: Config { cluster, node, tls, storage, logging },
            crl,
            api,
            resources,
            access_log,
            retention,
            elections,
            network,
            bootstrap,
            given_sizes,
        }
    }
}

impl From<Config> for Settings {
    /// Uses the defaults for the other sections.
    fn from(config: Config) -> Settings {
        Settings {
            config,
            crl: None,
            api: ApiConfig::default(),
            resources: ResourcesConfig::default(),
            access_log: AccessLogConfig::default(),
            retention: RetentionConfig::default(),
            elections: ElectionsConfig::default(),
            network: NetworkConfig::default(),
            bootstrap: BootstrapConfig::default(),
            given_sizes: GivenSizes::default(),
        }
    }
}

impl From<Settings> for Configuration {
    fn from(settings: Settings) -> Configuration {
        let Settings { config, crl, api, resources, access_log, retention, elections, network, bootstrap, given_sizes } =
            settings;
        let Config { cluster, node, tls, storage, logging } = config;
        Configuration {
            cluster,
            node,
            tls,
            crl,
            api,
            storage,
            logging,
            resources,
            access_log,
            retention,
            elections,
            network,
            bootstrap,
            given_sizes,
        }
    }
}

impl From<Config> for Configuration {
    /// Uses the defaults for the other sections.
    fn from(config: Config) -> Configuration {
        Settings::from(config).into()
    }
}
