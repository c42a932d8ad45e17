//! `raftkv kubernetes start`: finds out which member this pod is, prepares its volume, and runs the node.

use super::issuer::Issuer;
use super::{StatefulSet, read_count};
use crate::commands::node::NodeArguments;
use crate::commands::restore::{self, new_start::NewStartArguments};
use crate::commands::start::run_node_until;
use crate::commands::{Failure, runtime, tell};
use anyhow::{Context, anyhow, ensure};
use client::Client;
use futures_util::future::select_ok;
use pki::atomic_file::AtomicFile;
use protocol::proto::client::Member;
use raft::NodeId;
use raftkv::config::{Configuration, FILE_NAME, MemberConfig, host_name};
use replica::disk::marker::FIRST_START;
use replica::errors::exit::{UNSAFE, USAGE};
use replica::startup::pod::{Plan, Situation};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use storage::identity::Identity;
use storage::private;
use tokio::signal::unix::{SignalKind, signal};

/// The directories in the volume: that of the node, one that is being created, and that of a former member.
const NODE: &str = "node";
const UNFINISHED: &str = "node.tmp";
const REMOVED: &str = "removed";
const ASK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
#[command(mut_arg("bump_revision", |it| it.requires("restore")), mut_arg("mark_compacted", |it| it.requires("restore")))]
#[command(after_help = "Example:
  raftkv kubernetes start --name kv --domain kv-peers.default.svc.cluster.local --volume /data --issuer /issuer --sizes /sizes")]
pub(crate) struct Arguments {
    #[command(flatten)]
    set: StatefulSet,
    /// The pod's persistent volume
    #[arg(long, value_name = "DIR")]
    volume: PathBuf,
    /// The Secret with the issuer: tls.crt, tls.key and ca.crt
    #[arg(long, value_name = "DIR")]
    issuer: PathBuf,
    /// The directory with the files `founders` and `replicas`, which have the initial and the current number
    /// of pods, and with the file `scaled` if the members have changed
    #[arg(long, value_name = "DIR")]
    sizes: PathBuf,
    /// The backup with which the only pod of a new cluster starts
    #[arg(long, value_name = "FILE")]
    restore: Option<PathBuf>,
    /// For an encrypted backup: the file that contains the secret key
    #[arg(long, value_name = "FILE", requires = "restore")]
    identity: Option<PathBuf>,
    /// See `raftkv restore --allow-unknown`
    #[arg(long, requires = "restore")]
    allow_unknown: bool,
    #[command(flatten)]
    start: NewStartArguments,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let usage = |error| Failure::new(USAGE, error);
    let issuer = Issuer::load(&arguments.issuer).map_err(usage)?;
    let node = NodeArguments { dir: Some(arguments.volume.join(NODE)), config: None, data_dir: None };
    let stored = node
        .path()
        .try_exists()?
        .then(|| Configuration::load(&node.path()))
        .transpose()
        .map_err(|it| usage(it.into()))?;
    if let Some(config) = &stored {
        check_owner(config, &issuer).map_err(|cause| Failure::new(UNSAFE, cause))?;
    }
    let stored = stored.map(|config| config.node.id);
    let Some(situation) = runtime()?.block_on(until_ready(arguments, &issuer, stored)).map_err(usage)? else {
        return Ok(());
    };
    match situation.plan() {
        Plan::Join(id) => create_node(arguments, &issuer, id, &situation)?,
        Plan::Found => create_node(arguments, &issuer, arguments.set.founder(situation.ordinal).id, &situation)?,
        Plan::Resume | Plan::Wait(_) => {}
    }
    if arguments.restore.is_some() && stored.is_some() {
        tell("warning: the volume already has a node, so the backup is not restored; remove the restore values");
    }
    if situation.replicas < situation.founders && !situation.was_scaled {
        tell(&format!(
            "warning: the cluster has {} members, but fewer pods; restore them with kubectl scale, and then use helm upgrade",
            situation.founders
        ));
    }
    take_over_files(&arguments.volume.join(NODE)).context("cannot take over the files of an earlier user ID")?;
    let config = node.load()?;
    // After a replacement of the CA, the node is right and the Secret is out of date, so the node must start.
    let has_same_ca = issuer.equip(&config)?;
    if !has_same_ca {
        tell(
            "warning: the volume has another CA than the Secrets, so new pods and clients that use the Secrets cannot \
             connect; if the volume is from an earlier installation, restore the Secrets of that installation, or \
             delete the PersistentVolumeClaims to discard its data; if you have replaced the CA, update the Secrets",
        );
    }
    // The other nodes refuse a certificate from another CA.
    let should_ask = situation.members.is_none() && has_same_ca;
    run_node_until(&node, Some(raftkv::Bootstrap::Unanimous), async {
        if !should_ask || is_still_a_member(arguments, &issuer, config.node.id).await {
            std::future::pending::<()>().await;
        }
        tracing::warn!("the node in this volume was removed from the cluster, so the pod restarts");
    })
}

/// Fails if the volume belongs to another cluster or to another pod.
fn check_owner(stored: &Configuration, issuer: &Issuer) -> anyhow::Result<()> {
    let (cluster, owner, pod) = (&stored.cluster.id, &stored.own_member().name, pod_name());
    ensure!(
        cluster == issuer.cluster(),
        "the volume belongs to cluster {cluster}, but the Secret with the issuer belongs to cluster {}; nothing was \
         changed; restore the Secrets of {cluster}, or delete this pod's PersistentVolumeClaim to discard its data",
        issuer.cluster()
    );
    ensure!(
        *owner == pod,
        "the volume belongs to the pod {owner}, not to {pod}; nothing was changed; bind the volume to the \
         PersistentVolumeClaim of {owner}"
    );
    Ok(())
}

fn pod_name() -> String {
    host_name().split('.').next().unwrap_or_default().to_owned()
}

/// Waits until a leader responds, and returns whether it lists this node. A node that was removed while it was
/// down stays alive but never becomes ready, so the kubelet would not restart it.
async fn is_still_a_member(arguments: &Arguments, issuer: &Issuer, id: u64) -> bool {
    loop {
        tokio::time::sleep(ASK_INTERVAL).await;
        match observe(arguments, issuer, Some(id), Ask::All).await {
            Ok(situation) if situation.members.is_some() => return situation.plan() == Plan::Resume,
            Ok(_) => {}
            Err(error) => tracing::debug!("cannot ask for the members: {error:#}"),
        }
    }
}

/// Returns the first situation in which the pod need not wait, or `None` if the pod is stopped before.
async fn until_ready(arguments: &Arguments, issuer: &Issuer, stored: Option<u64>) -> anyhow::Result<Option<Situation>> {
    // The first process of a container ignores signals that it does not handle.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut logged = None;
    loop {
        let situation = observe(arguments, issuer, stored, Ask::Others).await?;
        let Plan::Wait(reason) = situation.plan() else { return Ok(Some(situation)) };
        if logged.replace(reason) != Some(reason) {
            tell(&format!("waiting: {reason}"));
        }
        if tokio::time::timeout(ASK_INTERVAL, terminate.recv()).await.is_ok() {
            return Ok(None);
        }
    }
}

/// The pods that are asked whether they are the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ask {
    Others,
    All,
}

async fn observe(
    Arguments { set, sizes, .. }: &Arguments,
    issuer: &Issuer,
    stored: Option<u64>,
    ask: Ask,
) -> anyhow::Result<Situation> {
    let name = pod_name();
    let ordinal =
        set.ordinal_of(&name).with_context(|| format!("{name} is not a pod of the StatefulSet {}", set.name))?;
    let (founders, replicas) = (read_count(&sizes.join("founders"))?, read_count(&sizes.join("replicas"))?);
    let asked = (0..replicas).filter(|other| ask == Ask::All || *other != ordinal);
    let addresses: Vec<String> = asked.map(|other| set.founder(other).client).collect();
    let mut members = None;
    if !addresses.is_empty() {
        let client =
            Client::builder().endpoints(addresses.clone()).credentials(issuer.credentials(set.founder(ordinal).id)?);
        let client = client.timeout(2 * ASK_INTERVAL).build()?;
        let if_leader =
            async |address: &String| client.status_at(address).await.ok().filter(|it| it.role == "leader").ok_or(());
        members = select_ok(addresses.iter().map(|address| Box::pin(if_leader(address))))
            .await
            .ok()
            .map(|(status, _)| status.members.into_iter().map(listed).collect());
    }
    Ok(Situation { name, ordinal, founders, replicas, was_scaled: sizes.join("scaled").try_exists()?, stored, members })
}

fn listed(member: client::Member) -> Member {
    let client::Member { id, name, peer_address, client_address, .. } = member;
    Member { id, name, peer_address, client_address, ..Member::default() }
}

/// Creates the node's directory in one step. The directory of a former member is kept beside it.
fn create_node(arguments: &Arguments, issuer: &Issuer, id: u64, situation: &Situation) -> Result<(), Failure> {
    let [node, unfinished, removed] = [NODE, UNFINISHED, REMOVED].map(|name| arguments.volume.join(name));
    let cannot_write = || format!("cannot write to the volume at {}", arguments.volume.display());
    remove(&unfinished).and_then(|()| private::directory().create(&unfinished)).with_context(cannot_write)?;
    let as_config = |it: &Member| MemberConfig {
        id: it.id,
        name: it.name.clone(),
        client: it.client_address.clone(),
        peer: it.peer_address.clone(),
    };
    let members: Vec<MemberConfig> = match &situation.members {
        Some(members) => members.iter().map(as_config).collect(),
        None => (0..situation.founders).map(|ordinal| arguments.set.founder(ordinal)).collect(),
    };
    let (cluster, joining, is_alone) = (issuer.cluster(), situation.members.is_some(), members.len() == 1);
    let members = toml::Value::try_from(members)?;
    let mut configuration = toml::toml! {
        [cluster]
        id = cluster
        joining = joining
        members = members
        [node]
        id = (i64::try_from(id)?)
        listen_api = "[::]:7420"
        listen_http = "127.0.0.1:7422"
        [tls]
    };
    if arguments.sizes.join(super::COMPACT_EARLY).try_exists()? {
        configuration.insert("retention".to_owned(), toml::toml! { compact_early = true }.into());
    }
    pki::atomic_file::replace(&unfinished.join(FILE_NAME), &configuration.to_string()).with_context(cannot_write)?;
    match &arguments.restore {
        _ if joining => tell(&format!("joining cluster {cluster} as member {id}")),
        Some(_) if !is_alone => {
            return Err(Failure::new(USAGE, anyhow!("a restore needs a new release with one replica")));
        }
        Some(file) => {
            let identity = Identity { cluster: cluster.to_owned(), node: NodeId(id) };
            let config = NodeArguments { dir: Some(unfinished.clone()), config: None, data_dir: None }.load()?;
            restore::as_single_node(
                (file, arguments.identity.as_deref()),
                arguments.allow_unknown,
                &arguments.start,
                &identity,
                &config,
                &unfinished,
            )?;
        }
        None if is_alone => {
            tell(
                "the volume is empty, so the only pod starts with an empty store; if it had data before, see \"Restore \
                 a backup\" in docs/operations/containers.md",
            );
            let data = unfinished.join("data");
            private::directory()
                .create(&data)
                .and_then(|()| pki::atomic_file::replace(&data.join(FIRST_START), ""))
                .with_context(cannot_write)?;
        }
        None => {}
    }
    if let Some(former) = situation.stored {
        remove(&removed).and_then(|()| fs::rename(&node, &removed)).with_context(cannot_write)?;
        tell(&format!("the data of the removed member {former} was moved to {}", removed.display()));
    }
    let published = File::open(&unfinished).and_then(|it| it.sync_all()).and_then(|()| fs::rename(&unfinished, &node));
    Ok(published.and_then(|()| File::open(&arguments.volume)?.sync_all()).with_context(cannot_write)?)
}

/// Replaces the certificates and the configuration that another user ID has written by copies. Kubernetes
/// changes only their group, but a renewal keeps the owner of a file, which only that owner may do.
fn take_over_files(node: &Path) -> io::Result<()> {
    for entry in fs::read_dir(node)? {
        let path = entry?.path();
        let metadata = path.symlink_metadata()?;
        let is_foreign = metadata.is_file() && metadata.uid() != rustix::process::geteuid().as_raw();
        // If the node needs a file that it cannot read, it reports that itself.
        if is_foreign && let Ok(contents) = fs::read(&path) {
            let mut copy = AtomicFile::create(&path)?;
            copy.write_all(&contents)?;
            copy.publish()?;
        }
    }
    Ok(())
}

fn remove(folder: &Path) -> io::Result<()> {
    fs::remove_dir_all(folder).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
