//! The sections of a configuration as they are written in its file.
//!
//! [`TlsConfig`] is released and cannot get a field (`docs/decisions/0028-compatibility.md`), so
//! [`Configuration`] keeps the newer keys of `[tls]` beside it. These types put them into their section.

use super::{
    AccessLogConfig, ApiConfig, BootstrapConfig, ClusterConfig, Configuration, ElectionsConfig, GivenSizes,
    LoggingConfig, NetworkConfig, NodeConfig, ResourcesConfig, RetentionConfig, StorageConfig, TlsConfig,
};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename = "Configuration")]
pub(super) struct Sections {
    cluster: ClusterConfig,
    #[serde(default, skip_serializing_if = "RetentionConfig::is_default")]
    retention: RetentionConfig,
    #[serde(default, skip_serializing_if = "ElectionsConfig::is_default")]
    elections: ElectionsConfig,
    node: NodeConfig,
    tls: TlsSection,
    #[serde(default)]
    api: ApiConfig,
    #[serde(default)]
    storage: StorageConfig,
    #[serde(default)]
    logging: LoggingConfig,
    #[serde(default)]
    resources: ResourcesConfig,
    #[serde(default)]
    access_log: AccessLogConfig,
    #[serde(default, skip_serializing_if = "BootstrapConfig::is_default")]
    bootstrap: BootstrapConfig,
    #[serde(default, skip_serializing_if = "NetworkConfig::is_default")]
    network: NetworkConfig,
}

/// The section `[tls]`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct TlsSection {
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
    api_cert: PathBuf,
    api_key: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    api_client_ca: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    crl: Option<PathBuf>,
}

impl TlsSection {
    fn of(tls: TlsConfig, crl: Option<PathBuf>) -> TlsSection {
        let TlsConfig { ca, cert, key, api_cert, api_key, api_client_ca } = tls;
        TlsSection { ca, cert, key, api_cert, api_key, api_client_ca, crl }
    }
}

impl Default for TlsSection {
    fn default() -> TlsSection {
        TlsSection::of(TlsConfig::default(), None)
    }
}

impl From<Sections> for Configuration {
    fn from(sections: Sections) -> Configuration {
        let TlsSection { ca, cert, key, api_cert, api_key, api_client_ca, crl } = sections.tls;
        Configuration {
            cluster: sections.cluster,
            retention: sections.retention,
            elections: sections.elections,
            node: sections.node,
            tls: TlsConfig { ca, cert, key, api_cert, api_key, api_client_ca },
            crl,
            api: sections.api,
            storage: sections.storage,
            logging: sections.logging,
            resources: sections.resources,
            access_log: sections.access_log,
            bootstrap: sections.bootstrap,
            network: sections.network,
            given_sizes: GivenSizes::default(),
        }
    }
}

impl From<Configuration> for Sections {
    fn from(config: Configuration) -> Sections {
        Sections {
            cluster: config.cluster,
            retention: config.retention,
            elections: config.elections,
            node: config.node,
            tls: TlsSection::of(config.tls, config.crl),
            api: config.api,
            storage: config.storage,
            logging: config.logging,
            resources: config.resources,
            access_log: config.access_log,
            bootstrap: config.bootstrap,
            network: config.network,
        }
    }
}
