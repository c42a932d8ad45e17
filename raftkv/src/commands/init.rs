//! `raftkv init`: creates the files of a new cluster.

use super::start::BootstrapMode;
use super::{Failure, quoted, tell};
use pki::check_lifetime;
use pki::{Algorithm, ClusterId};
use protocol::formats::parse_exact_duration;
use raftkv::config::api_name;
use raftkv::provision::{ClusterSettings, Founding, NodeSpec, random_cluster_id};
use replica::errors::exit::USAGE;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// Without a limit, the history would eventually fill any disk.
const HISTORY_KEPT_FOR: Duration = Duration::from_secs(24 * 3600);

#[derive(clap::Args)]
#[command(
    after_help = "Pass --bootstrap unanimous if a script may install a node twice.\n\nExample:\n  raftkv init --dir out --bootstrap unanimous \\\n      --node n1=10.0.0.1 --node n2=10.0.0.2 --node n3=10.0.0.3"
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    founding: BootstrapArguments,
    /// The maximum size of a key, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = ClusterSettings::default().key_bytes_max)]
    key_bytes_max: u64,
    /// The maximum size of a value, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = ClusterSettings::default().value_bytes_max)]
    value_bytes_max: u64,
}

/// The options shared by the commands that create a cluster.
#[derive(clap::Args)]
pub(crate) struct BootstrapArguments {
    /// The output directory; must be new or empty
    #[arg(long, value_name = "OUT")]
    pub(super) dir: PathBuf,
    /// A node's name and advertised address. Clients use PORT (default 7420), peers use PORT+1, and
    /// the local status page uses PORT+2
    #[arg(long = "node", value_name = "NAME=HOST[:PORT]", required = true)]
    pub(super) nodes: Vec<NodeSpec>,
    /// The cluster's name, which appears in every certificate: a-z, 0-9, `-` [default: kv- and a
    /// random number]
    #[arg(long, value_name = "ID")]
    cluster: Option<ClusterId>,
    /// The algorithm of all certificates: ecdsa-p256, or ml-dsa-65, which is post-quantum
    #[arg(long, default_value_t)]
    algorithm: Algorithm,
    /// The lifetime of the nodes' certificates. The nodes renew them halfway through it
    #[arg(long, value_name = "DURATION", default_value = "730d")]
    #[arg(value_parser = |text: &str| parse_exact_duration(text).and_then(check_lifetime))]
    valid_for: Duration,
    /// How a node with an empty data directory knows that the cluster is new
    #[arg(long, value_name = "MODE", value_enum, default_value_t)]
    bootstrap: BootstrapMode,
    #[command(flatten)]
    entrance: EntranceArguments,
}

/// The options for a cluster that clients reach through a load balancer or a published port.
#[derive(clap::Args)]
pub(crate) struct EntranceArguments {
    /// A further host name or address for the HTTPS certificates, such as that of a load balancer; may be
    /// repeated
    #[arg(long = "api-name", value_name = "HOST", value_delimiter = ',', value_parser = api_name)]
    api_names: Vec<String>,
    /// The addresses for clients in admin/env, if they differ from those of the nodes. Their hosts are added
    /// to the HTTPS certificates
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = endpoint)]
    endpoints: Vec<NodeSpec>,
}

fn endpoint(text: &str) -> Result<NodeSpec, String> {
    format!("endpoint={text}").parse()
}

impl EntranceArguments {
    /// Returns the description of a new cluster with these options.
    pub(super) fn founding(&self, cluster: Option<&ClusterId>, settings: ClusterSettings) -> Founding {
        let mut founding = Founding::new(&cluster.cloned().unwrap_or_else(random_cluster_id), settings);
        founding.endpoints = self.endpoints.iter().map(|it| format!("{}:{}", it.host, it.port)).collect();
        let hosts = self.endpoints.iter().filter_map(|it| api_name(&it.host).ok());
        founding.api_names = self.api_names.iter().cloned().chain(hosts).collect::<BTreeSet<_>>().into_iter().collect();
        founding
    }
}

/// Warns about further names that were given for a node whose files already exist without them.
pub(super) fn warn_about_missing_api_names(given: &[String], config: &raftkv::config::Configuration) {
    for name in given.iter().filter(|name| !config.api.names.contains(name)) {
        tell(&format!(
            "warning: {name} is not added to the HTTPS certificate, because the node's files exist; add it to api.names"
        ));
    }
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let Arguments { founding: options, key_bytes_max, value_bytes_max } = arguments;
    let settings = ClusterSettings {
        key_bytes_max: *key_bytes_max,
        value_bytes_max: *value_bytes_max,
        ..ClusterSettings::default()
    };
    let mut founding = options.founding(settings);
    limit_history(&mut founding);
    founding.write(&options.dir, &options.nodes).map_err(|error| Failure::new(USAGE, error))?;
    options.print_next_steps(&founding.cluster.id);
    tell(
        "Old revisions stay readable for one day, unless space runs short; to change that: raftkv-cli settings set compact_age AGE",
    );
    Ok(())
}

/// Sets the retention of a new cluster. The defaults of the file keep all history, as existing clusters
/// expect.
pub(super) fn limit_history(founding: &mut Founding) {
    founding.cluster.compact_age = Some(HISTORY_KEPT_FOR);
    founding.retention.compact_early = true;
}

impl BootstrapArguments {
    pub(super) fn founding(&self, settings: ClusterSettings) -> Founding {
        let mut founding = self.entrance.founding(self.cluster.as_ref(), settings);
        (founding.algorithm, founding.lifetime) = (self.algorithm, self.valid_for);
        founding.bootstrap.mode = self.bootstrap.into();
        founding
    }

    pub(super) fn print_next_steps(&self, cluster: &str) {
        let out = self.dir.display();
        tell(&format!("Cluster {cluster} is provisioned in {out}.\n"));
        for NodeSpec { name, host, .. } in &self.nodes {
            let folder = self.dir.join(name);
            tell(&format!("  {name}: copy {} to {host} and run: raftkv start --dir {name}", folder.display()));
        }
        tell(&format!(
            "\nKeep {out}/ca/ca.key away from the nodes: anyone who has it can join the cluster.\n\
             To use the cluster: . {} && raftkv-cli status",
            quoted(&self.dir.join("admin/env"))
        ));
        if self.algorithm == Algorithm::MlDsa65 {
            tell(
                "Few HTTPS and etcd clients support ML-DSA yet; \
                 see \"Post-quantum certificates\" in docs/operations/certificates.md.",
            );
        }
    }
}
