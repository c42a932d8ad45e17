//! `raftkv run`: creates a cluster's files if they do not exist, and runs one of its nodes.

use super::growth::Growth;
use super::{host, setting};
use crate::commands::init::{EntranceArguments, limit_history};
use crate::commands::node::NodeArguments;
use crate::commands::start::run_node;
use crate::commands::{Failure, quoted, tell};
use anyhow::{Context, anyhow, bail};
use pki::ClusterId;
use raftkv::config::{FILE_NAME, check_environment, host_name, is_named_after};
use raftkv::provision::{ClusterSettings, NodeSpec};
use replica::errors::exit::USAGE;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
#[command(after_help = "The options other than --dir apply only to the first run. The directory has the layout of
`raftkv init`, so it also contains the CA's key and an administrator's certificate. In a
container, a node that was created without --node follows the container's host name.

If several nodes are given, they must share the directory, and each runs the node that is named
after its host name. This is meant for containers on one machine.

With --dev, the node listens only on loopback, where programs need no certificate. Every user of
this machine then has full access, but web pages have none.

Example:
  raftkv run --dev
  raftkv run --dir kv
  raftkv run --dir kv --node n1=10.0.0.1:7420")]
pub(crate) struct Arguments {
    /// The directory for the certificates, the configuration and the data
    #[arg(long, required_unless_present = "dev")]
    dir: Option<PathBuf>,
    /// Serve HTTP and etcd's API without TLS at 127.0.0.1:2379, and keep the data only with --dir
    #[arg(long, conflicts_with_all = ["nodes", "cluster", "api_names", "endpoints"])]
    dev: bool,
    /// With --dev, create the node with this port instead of 2379. It takes the next two ports as well
    #[arg(long, requires = "dev", conflicts_with_all = ["nodes", "cluster", "api_names", "endpoints"])]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65532))]
    port: Option<u16>,
    /// A node's name and advertised address, as for `raftkv init` [default: n1, with the host name and
    /// port 7420]
    #[arg(long = "node", value_name = "NAME=HOST[:PORT]")]
    nodes: Vec<NodeSpec>,
    /// The cluster's name [default: RAFTKV_CLUSTER_ID, or kv- and a random number]
    #[arg(long, value_name = "ID")]
    cluster: Option<ClusterId>,
    #[command(flatten)]
    entrance: EntranceArguments,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    check_environment().map_err(|error| Failure::new(USAGE, error))?;
    let Some(dir) = arguments.dir.as_deref().filter(|_| !arguments.dev) else {
        return super::development::run(arguments.dir.as_deref(), arguments.port);
    };
    let own = create_with_others(dir, arguments)
        .and_then(|()| own_directory(dir))
        .map_err(|error| Failure::new(USAGE, error))?;
    let node = NodeArguments { dir: Some(own.clone()), config: None, data_dir: None };
    super::later_run::check_options(dir, &node, &arguments.nodes, arguments.cluster.as_ref(), &arguments.entrance)?;
    let admin = quoted(&dir.join("admin"));
    // The image sets this variable, as podman does.
    if std::env::var_os("container").is_some() {
        if arguments.nodes.is_empty() {
            host::follow(&node, &own)?;
        }
        tell(&format!(
            "To connect, with podman or docker:\n  podman exec CONTAINER raftkv-cli status\n\
             From outside the container, through the published port:\n  \
             podman cp CONTAINER:{admin} . && . admin/env && raftkv-cli status"
        ));
    } else {
        tell(&format!("To connect with raftkv-cli, etcdctl or curl:\n  . {admin}/env && raftkv-cli status"));
    }
    let mut growth = Growth::of(&node.load()?, node.path(), dir.join("admin/env"));
    run_node(&node, &mut |running| growth.iter_mut().for_each(|growth| growth.update(running)))
}

/// The nodes that share a directory start at the same time. One of them gets the directory's lock and
/// writes the files, and the attempts of the others fail until it has finished.
fn create_with_others(dir: &Path, arguments: &Arguments) -> anyhow::Result<()> {
    const ATTEMPTS_MAX: usize = 4;
    for _ in 1..ATTEMPTS_MAX {
        if create_once(dir, arguments).is_ok() {
            return Ok(());
        }
        // The next attempt reports a directory that cannot be opened.
        let _waited = File::open(dir).and_then(|dir| dir.lock());
    }
    create_once(dir, arguments)
}

fn create_once(dir: &Path, Arguments { nodes, cluster, entrance, .. }: &Arguments) -> anyhow::Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    if !node_names(dir)?.is_empty() && !dir.join(pki::UNFINISHED).exists() {
        return Ok(());
    }
    if dir.join(FILE_NAME).exists() {
        bail!("this is the directory of one node; start it with: raftkv start --dir {}", quoted(dir));
    }
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if let Some(name) = ["RAFTKV_CLUSTER_MEMBERS", "RAFTKV_NODE_DATA_DIR"].into_iter().find(is_set) {
        bail!(
            "{name} conflicts with the files that this command creates; unset it, or use raftkv init and raftkv start"
        );
    }
    let mut nodes = nodes.clone();
    let has_default_host = nodes.is_empty();
    if has_default_host {
        let own = format!("n1={}", host::default_host()).parse();
        nodes.push(own.map_err(|cause| anyhow!("this machine has no usable address: {cause}; pass --node n1=HOST"))?);
    }
    let cluster = cluster.clone().map_or_else(|| setting("RAFTKV_CLUSTER_ID"), |cluster| Ok(Some(cluster)))?;
    let mut founding = entrance.founding(cluster.as_ref(), ClusterSettings::default());
    limit_history(&mut founding);
    if founding.endpoints.is_empty() && !nodes[0].host.starts_with("127.") && !nodes[0].host.starts_with('[') {
        // The host name of a container means nothing outside it, but a published port is on this address.
        founding.endpoints.push(format!("127.0.0.1:{}", nodes[0].port));
    }
    let directories = founding.write(dir, &nodes)?;
    if has_default_host {
        host::record(&directories[0], &[&nodes[0].host])?;
    }
    tell(&format!(
        "Cluster {} is created in {}. Old revisions stay readable for one day.",
        founding.cluster.id,
        dir.display()
    ));
    Ok(())
}

fn node_names(dir: &Path) -> anyhow::Result<Vec<String>> {
    let entries = fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?.flatten();
    let nodes = entries.filter(|entry| entry.path().join(FILE_NAME).exists());
    let mut names: Vec<String> = nodes.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    Ok(names)
}

fn own_directory(dir: &Path) -> anyhow::Result<PathBuf> {
    let (names, host_name) = (node_names(dir)?, host_name());
    let own = names.iter().find(|name| names.len() == 1 || is_named_after(name, &host_name));
    own.map(|name| dir.join(name)).with_context(|| {
        format!(
            "none of the nodes {} is named after the host name `{host_name}`; change the host name, or choose a \
             node: raftkv start --dir {}/NAME",
            names.join(", "),
            quoted(dir)
        )
    })
}
