//! `[api]`: settings that let the HTTPS port accept what an etcd server accepts.

use super::{Configuration, within};
use rustls::pki_types::DnsName;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use transport::HttpsOptions;

/// The default of etcd's `--max-txn-ops`.
const ETCD_OPERATIONS_MAX: u32 = 128;
/// The default of etcd's `--max-request-bytes`.
const ETCD_REQUEST_BYTES_MAX: u64 = 3 << 19;
/// The default of `api.delete_keys_max`.
const DELETE_KEYS_MAX: u32 = 2_500_000;

/// A request for a certificate with this many long names still fits in one message.
const NAMES_MAX: usize = 32;

/// Checks an element of `api.names`, and returns it in the form in which certificates have it.
///
/// # Errors
/// Fails if it is neither an IP address nor a DNS name, whose first label may be `*`.
pub fn api_name(text: &str) -> Result<String, String> {
    if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    let name = text.strip_suffix('.').unwrap_or(text);
    match DnsName::try_from(name.strip_prefix("*.").unwrap_or(name)) {
        Ok(_) => Ok(name.to_owned()),
        Err(_) => Err(format!(
            "`{}` is not a host name or an IP address; write it without a scheme and a port, such as kv.example.com",
            text.escape_debug()
        )),
    }
}

/// The section `[api]`. It applies only to `node.listen_api` and to the further listeners of that API.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ApiConfig {
    /// Further host names and addresses for the certificate of the HTTPS port, such as that of a load
    /// balancer.
    pub names: Vec<String>,
    /// The maximum number of comparisons in a transaction of an etcd client, and of operations in
    /// each of its branches. 1 to `cluster.limits.transaction_operations_max`. `None` means 128, as
    /// in etcd.
    pub etcd_transaction_operations_max: Option<u32>,
    /// The maximum number of keys that one request may delete. 1,000 to 100,000,000. `None` means
    /// 2,500,000, or fewer if the memory limit of the node's cgroup is too low for that.
    pub delete_keys_max: Option<u32>,
    /// Whether `/metrics` also has the metrics of etcd. Default false.
    pub etcd_metrics: bool,
    /// A second address for the HTTPS port, which the node binds as soon as a migration from etcd has
    /// finished and the address is free.
    pub listen_after_migration: Option<SocketAddr>,
    /// Further listeners, as URLs such as `http://127.0.0.1:2379`. The scheme decides for each listener
    /// whether it serves clients without TLS.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub listeners: Vec<String>,
    /// Like `listeners`, but bound as soon as a migration from etcd has finished and the address is free.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub listeners_after_migration: Vec<String>,
    /// The client URLs of this node in etcd's member list.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub advertise_urls: Vec<String>,
    /// Whether clients may use TLS 1.2. Default false.
    pub allow_tls12: bool,
    /// Whether clients may present an X.509 version 1 certificate that a CA in `tls.api_client_ca`
    /// has signed. Default false.
    pub allow_x509_v1: bool,
    /// Whether clients that use TLS without any credentials have full access while access control
    /// is disabled. Default false.
    pub insecure_allow_anonymous: bool,
    /// Whether clients may connect to `node.listen_api` and `listen_after_migration` without TLS, from any
    /// address and under any host name. They have full access while access control is disabled. Default false.
    pub insecure_allow_plaintext: bool,
}

impl Configuration {
    pub(crate) fn etcd_request_bytes_max(&self) -> u64 {
        self.node.etcd_request_bytes_max.unwrap_or(ETCD_REQUEST_BYTES_MAX)
    }
}

impl ApiConfig {
    pub(crate) fn etcd_operations_max(&self) -> u32 {
        self.etcd_transaction_operations_max.unwrap_or(ETCD_OPERATIONS_MAX)
    }

    pub(crate) fn delete_keys_max(&self) -> u32 {
        self.delete_keys_max.unwrap_or(DELETE_KEYS_MAX)
    }

    /// Lowers the default of `delete_keys_max` if the kernel would end the process during such a delete.
    pub(crate) fn delete_keys_within(&self, memory: &super::MemoryPlan) -> u32 {
        self.delete_keys_max.unwrap_or(DELETE_KEYS_MAX.min(memory.deleted_keys_max()))
    }

    pub(crate) fn https(&self) -> HttpsOptions {
        HttpsOptions { tls12: self.allow_tls12, x509_v1: self.allow_x509_v1 }
    }

    /// Returns a warning for each insecure setting that is enabled.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut urls = self.listeners.iter().chain(&self.listeners_after_migration);
        let warnings = [
            (
                urls.any(|url| url.to_ascii_lowercase().contains("insecure-http")),
                "a listener has the scheme insecure-http, so keys and passwords may cross the network unencrypted, and \
                 anybody who can reach it has full access while access control is disabled",
            ),
            (
                self.insecure_allow_anonymous,
                "api.insecure_allow_anonymous is set, so anybody who can reach the API port has full access while \
                 access control is disabled",
            ),
            (
                self.insecure_allow_plaintext,
                "api.insecure_allow_plaintext is set, so keys and passwords may cross the network unencrypted, and \
                 anybody who can reach the API port has full access while access control is disabled",
            ),
        ];
        warnings.into_iter().filter(|(is_set, _)| *is_set).map(|(_, warning)| warning.to_owned()).collect()
    }

    pub(super) fn check(&self, config: &Configuration) -> Result<(), (&'static str, String)> {
        if *self != ApiConfig::default() && config.node.listen_api.is_none() {
            let problem = "these settings apply to the HTTPS port, which is disabled; set node.listen_api";
            return Err(("api", problem.to_owned()));
        }
        if self.names.len() > NAMES_MAX {
            return Err((
                "api.names",
                format!("there are {} names, but at most {NAMES_MAX} are allowed", self.names.len()),
            ));
        }
        self.names.iter().try_for_each(|name| api_name(name).map(drop)).map_err(|problem| ("api.names", problem))?;
        if self.allow_x509_v1 && config.tls.api_client_ca.is_none() {
            let problem = "such certificates are accepted only from an additional CA; set tls.api_client_ca to the \
                           certificate of the CA that has signed them";
            return Err(("api.allow_x509_v1", problem.to_owned()));
        }
        if let Some(address) = self.listen_after_migration {
            let key = "api.listen_after_migration";
            if config.node.listen_api.is_some_and(|api| api.port() == address.port()) {
                return Err((key, "the port must differ from that of node.listen_api; use etcd's port".to_owned()));
            }
            if config.node.api_plaintext && !self.insecure_allow_plaintext && !address.ip().is_loopback() {
                let problem = "node.api_plaintext allows clients without TLS only on loopback; use a loopback \
                               address, or set api.insecure_allow_plaintext";
                return Err((key, problem.to_owned()));
            }
        }
        super::listeners::check(config)?;
        within("api.delete_keys_max", self.delete_keys_max().into(), 1_000, 100_000_000)?;
        let Some(operations) = self.etcd_transaction_operations_max else { return Ok(()) };
        let most = config.cluster.limits.transaction_operations_max;
        within("api.etcd_transaction_operations_max", operations.into(), 1, most.into()).map_err(|(key, problem)| {
            (key, format!("{problem}; to allow more, raise cluster.limits.transaction_operations_max in this configuration, even if it is set in the cluster"))
        })
    }
}
