//! `raftkv repair`: declares a node's data lost, and runs the node until the other members have
//! repaired it ([`replica::startup::data_loss`]).

use super::node::{self, NodeArguments, StoppedNode, become_owner};
use super::{Failure, runtime, tell};
use anyhow::anyhow;
use client::{MemberStatus, Status};
use raftkv::config::Configuration;
use raftkv::status::NodeStatus;
use raftkv::{NoObserver, Node};
use replica::cluster::directory::MemberDirectory;
use replica::disk::marker::Marker;
use replica::errors::exit::UNSAFE;
use replica::startup::data_loss::{DamageNote, Loss, RepairMarker};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use storage::state::{RocksOptions, StateStore};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(clap::Args)]
#[command(after_help = "The node must be stopped. Its old log and state are kept in the data directory, in damaged-N.

Example:
  raftkv repair --config /etc/raftkv/raftkv.toml --data-dir /var/lib/raftkv")]
pub(crate) struct Arguments {
    #[command(flatten)]
    node: NodeArguments,
    /// The client address of another member, for when none of the members that this node knows
    /// remain
    #[arg(long, value_name = "HOST:PORT")]
    from: Option<String>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let config = arguments.node.load()?;
    become_owner(&config)?;
    super::close_new_files();
    let (stopped, runtime) = (StoppedNode::lock(&config)?, runtime()?);
    let Status { commit, state_bytes, .. } = runtime.block_on(most_advanced_peer(&config, arguments.from.clone()))?;
    let diverged = Marker::diverged(stopped.disk.clone());
    // If this condition is false, an interrupted repair is resumed.
    if diverged.read()?.is_some() || !RepairMarker::new(stopped.disk.clone()).path().exists() {
        // The old files are kept, so the new state needs additional disk space.
        node::require_disk_space(&arguments.node.load()?, state_bytes)?;
        let noted = DamageNote::new(stopped.disk.clone()).write(Loss::LogAndState).and_then(|()| diverged.remove());
        noted.map_err(|cause| anyhow!("cannot write to {}: {cause}; try again", config.node.data_dir.display()))?;
    }
    drop(stopped);
    tell(
        "Fetching the state from the other members. If the repair is interrupted, run this command again or start the node.",
    );
    let NodeStatus { name, revision, .. } = runtime.block_on(run_until_repaired(config.clone(), commit))?;
    let data = super::quoted(&config.node.data_dir);
    tell(&format!(
        "{name} is repaired, at revision {revision}. Start the node. The old files are kept: ls -d {data}/damaged-*"
    ));
    Ok(())
}

/// Returns the status of the most advanced other voter, provided that the other voters form a
/// majority without this node.
async fn most_advanced_peer(config: &Configuration, given: Option<String>) -> Result<Status, Failure> {
    let founding = MemberDirectory::founding(config);
    let state = StateStore::open_read_only(&config.node.data_dir.join("state"), &RocksOptions::SMALL);
    let flushed = state.map(|state| MemberDirectory::of(state.membership(), &founding).members).unwrap_or_default();
    let known = flushed.into_iter().chain(founding.members).map(|member| member.client_address);
    let lines = node::client(config, known.chain(given).collect::<BTreeSet<_>>())?.cluster_status().await?;
    let is_voter = |line: &&MemberStatus| line.member.as_ref().is_some_and(|member| member.kind == "voter");
    let voters = || lines.iter().filter(is_voter);
    let intact: Vec<_> = voters().filter_map(|line| line.status.as_ref().ok()).filter(|it| !it.under_repair).collect();
    let refusal = if 2 * intact.len() <= voters().count() {
        "the other voters that respond are not a majority, so they cannot repair this node; start the stopped \
         voters first"
    } else if !lines.iter().filter_map(|line| line.member.as_ref()).any(|member| member.id == config.node.id) {
        "this node is no longer a member; add its machine again with `raftkv-cli member add`"
    } else {
        return Ok(intact.into_iter().max_by_key(|status| status.commit).expect("they are a majority").clone());
    };
    Err(Failure::new(UNSAFE, anyhow!("{refusal}; nothing was changed")))
}

async fn run_until_repaired(config: Configuration, commit: u64) -> Result<NodeStatus, Failure> {
    let (mut server, mut last_report) =
        (Node::start(config, Box::new(NoObserver), raftkv::Bootstrap::Marker).await?, Instant::now());
    loop {
        if let Ok(failure) = tokio::time::timeout(POLL_INTERVAL, server.failed()).await {
            return Err(failure.into());
        }
        let Some(status) = server.status().await else { continue };
        if !status.under_repair && status.applied >= commit {
            server.stop().await?;
            return Ok(status);
        }
        if last_report.elapsed() >= PROGRESS_INTERVAL {
            let leader = if status.leader.is_some() { "" } else { "; no leader has reached this node" };
            tell(&format!("applied entry {} of {commit}{leader}", status.applied));
            last_report = Instant::now();
        }
    }
}
