//! Finds the nodes that a demo runs, which are the members of its cluster.
//!
//! Members may be replaced while a demo runs, so the demo's directory may contain the files of a
//! removed node and lack the files of an added node. Before the nodes start, the membership is read
//! from their disks. This works because a node that shuts down gracefully has flushed its state.
//! Once the nodes are running, they report the membership.

use super::super::Failure;
use super::{NodeProcess, print_text};
use anyhow::Context;
use raft::{LogIndex, Membership, NodeId};
use raftkv::config::{Configuration, FILE_NAME, MemberConfig};
use raftkv::http::fetch_status;
use raftkv::status::NodeStatus;
use replica::cluster::directory::MemberDirectory;
use replica::errors::exit::USAGE;
use std::fs;
use std::path::{Path, PathBuf};
use storage::state::{RocksOptions, StateStore};
use tokio::task::JoinSet;

/// A node that can be started.
pub(super) struct NodeDirectory {
    pub(super) path: PathBuf,
    pub(super) config: Configuration,
}

impl NodeDirectory {
    /// Loads the configuration of the node in `path`.
    pub(super) fn load(path: PathBuf) -> Result<NodeDirectory, Failure> {
        let config = Configuration::load(&path.join(FILE_NAME)).map_err(|error| Failure::new(USAGE, error))?;
        Ok(NodeDirectory { path, config })
    }

    pub(super) fn name(&self) -> &str {
        &self.config.own_member().name
    }
}

/// The cluster of an earlier demo.
pub(super) struct ExistingCluster {
    /// The members whose directories were found.
    pub(super) nodes: Vec<NodeDirectory>,
    /// The number of members.
    pub(super) members: usize,
    /// Directories of removed nodes.
    pub(super) removed: Vec<NodeDirectory>,
}

impl ExistingCluster {
    /// Looks for a cluster in `folder`.
    pub(super) fn find(folder: &Path) -> Result<ExistingCluster, Failure> {
        let found = node_directories(folder)?;
        let Some((membership, names)) = newest_membership(&found) else {
            return Ok(ExistingCluster { members: found.len(), nodes: found, removed: Vec::new() });
        };
        let is_removed = |node: &NodeDirectory| names.is_removed(NodeId(node.config.node.id), &membership);
        let (removed, mut nodes): (Vec<_>, Vec<_>) = found.into_iter().partition(is_removed);
        let elsewhere: Vec<NodeId> =
            membership.members().filter(|id| nodes.iter().all(|node| node.config.node.id != id.0)).collect();
        let members = nodes.len() + elsewhere.len();
        if let Some(cluster) = nodes.first().map(|node| node.config.cluster.id.clone()) {
            let names = elsewhere.into_iter().filter_map(|id| names.member(id));
            nodes.extend(names.filter_map(|member| in_working_directory(&cluster, member.id, &member.name)));
        }
        Ok(ExistingCluster { nodes, members, removed })
    }
}

/// Finds the directory of a member.
pub(super) fn find_member(
    folder: &Path,
    cluster: &str,
    member: &MemberConfig,
) -> Result<Option<NodeDirectory>, Failure> {
    let found = node_directories(folder)?.into_iter().find(|node| node.config.node.id == member.id);
    Ok(found.or_else(|| in_working_directory(cluster, member.id, &member.name)))
}

/// Looks for a node's directory in the working directory. By default, `raftkv-cli member add`
/// writes it there, under the node's name.
fn in_working_directory(cluster: &str, id: u64, name: &str) -> Option<NodeDirectory> {
    let node = NodeDirectory::load(PathBuf::from(name)).ok()?;
    (node.config.cluster.id == cluster && node.config.node.id == id).then_some(node)
}

/// Returns the node directories in `folder`, sorted by name.
fn node_directories(folder: &Path) -> Result<Vec<NodeDirectory>, Failure> {
    let entries = fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let mut paths: Vec<PathBuf> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    paths.retain(|path| path.join(FILE_NAME).exists());
    paths.sort();
    paths.into_iter().map(NodeDirectory::load).collect()
}

/// Returns the membership and member directory of the node with the highest applied index, or
/// `None` if no node has run.
fn newest_membership(nodes: &[NodeDirectory]) -> Option<(Membership, MemberDirectory)> {
    let on_disk = |node: &NodeDirectory| -> Option<(LogIndex, Membership, MemberDirectory)> {
        let state = node.config.node.data_dir.join("state");
        let machine = StateStore::open_read_only(&state, &RocksOptions::default()).ok()?;
        let membership = machine.membership().clone();
        let names = MemberDirectory::of(&membership, &MemberDirectory::founding(&node.config));
        (!membership.is_empty()).then(|| (machine.applied().index, membership, names))
    };
    let newest = nodes.iter().filter_map(on_disk).max_by_key(|(applied, ..)| *applied);
    newest.map(|(_, membership, names)| (membership, names))
}

/// Returns the statuses of all nodes that respond.
pub(super) async fn statuses(nodes: &[NodeProcess]) -> Vec<NodeStatus> {
    let mut asked = JoinSet::new();
    for node in nodes {
        let (cluster, id) = (node.config.cluster.id.clone(), node.config.node.id);
        if let Some(address) = node.config.node.listen_http {
            asked.spawn(async move {
                // Another process may have taken the port.
                fetch_status(address).await.filter(|status| status.cluster == cluster && status.node == id)
            });
        }
    }
    asked.join_all().await.into_iter().flatten().collect()
}

/// Returns the status with the most recent member list, which comes from the leader or from the
/// most advanced follower.
pub(super) fn most_recent_status(statuses: &[NodeStatus]) -> Option<&NodeStatus> {
    let following = statuses.iter().filter(|status| status.leader.is_some() && !status.members.is_empty());
    following.max_by_key(|status| (status.term, leads(status), status.commit))
}

/// Whether the node believes that it is the leader.
pub(super) fn leads(status: &NodeStatus) -> bool {
    status.leader == Some(status.node)
}

/// Writes the file `folder/env`, which lets a shell use the cluster.
pub(super) fn write_env(folder: &Path, members: &[MemberConfig], nodes: &[NodeProcess]) -> Result<(), Failure> {
    let folder = folder.canonicalize().with_context(|| format!("cannot resolve {}", folder.display()))?;
    let mut members = members.to_vec();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    // Members that were added after the demo started run outside the demo.
    let others = node_directories(&folder)?;
    let config_of = |member: &MemberConfig| {
        let mut configs = nodes.iter().map(|node| &node.config).chain(others.iter().map(|node| &node.config));
        configs.find(|config| config.node.id == member.id)
    };
    let pages = members.iter().filter_map(|member| config_of(member)?.node.listen_http);
    let pages: Vec<String> = pages.map(|address| address.to_string()).collect();
    let api = members.iter().filter_map(|member| config_of(member)?.node.listen_api);
    let api: Vec<String> = api.map(|address| format!("https://{address}")).collect();
    let endpoints: Vec<String> = members.into_iter().map(|member| member.client).collect();
    let admin = folder.join("admin");
    let [ca, certificate, key] =
        ["ca.crt", "client.crt", "client.key"].map(|name| admin.join(name).display().to_string());
    let variables = [
        ("RAFTKV_ENDPOINTS", endpoints.join(",")),
        ("RAFTKV_CA", ca.clone()),
        ("RAFTKV_CERT", certificate.clone()),
        ("RAFTKV_KEY", key.clone()),
        ("RAFTKV_HTTP", pages.join(",")),
        ("RAFTKV_API", api.first().cloned().unwrap_or_default()),
        ("ETCDCTL_ENDPOINTS", api.join(",")),
        ("ETCDCTL_CACERT", ca),
        ("ETCDCTL_CERT", certificate),
        ("ETCDCTL_KEY", key),
    ];
    let text: String =
        variables.iter().map(|(name, value)| format!("export {name}='{}'\n", value.replace('\'', "'\\''"))).collect();
    let path = folder.join("env");
    let temporary = folder.join(".env.tmp");
    fs::write(&temporary, text)
        .and_then(|()| fs::rename(&temporary, &path))
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(())
}

/// Reports that a node was not started, or has exited, because it was removed from the cluster.
pub(super) fn print_removed(name: &str, directory: &Path) {
    print_text(&format!(
        "{name} was removed from the cluster and is not started; {} can be deleted.\n",
        directory.display()
    ));
}
