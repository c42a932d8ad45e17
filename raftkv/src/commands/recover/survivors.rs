//! Finds the surviving members of a cluster, and decides whether to recover from this node.

use crate::commands::inspect::data_directory;
use crate::commands::{Failure, node, runtime};
use anyhow::anyhow;
use futures_util::future::join_all;
use protocol::proto::admin::request::Kind;
use protocol::proto::admin::{Empty, LogEnd};
use raft::{GroupId, LogIndex, LogPosition, Membership, NodeId, Term};
use raftkv::StartError;
use raftkv::config::Configuration;
use replica::cluster::directory::MemberDirectory;
use replica::errors::exit::USAGE;
use replica::startup::data_loss::RepairMarker;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::identity::DataDirectory;
use storage::wal::disk::RealDisk;
use storage::wal::{Inspection, Verdict};

/// A member that still has its data.
#[derive(Clone, Copy)]
pub(super) struct Survivor {
    /// The last entry of its log.
    pub(super) last: LogPosition,
    /// False if the member has lost data.
    pub(super) can_vote: bool,
    /// Whether the member is running and in contact with a leader.
    pub(super) has_leader: bool,
}

/// The members that this node knows, and the survivors among them.
pub(super) struct Survey {
    pub(super) own: NodeId,
    pub(super) membership: Membership,
    pub(super) directory: MemberDirectory,
    pub(super) survivors: BTreeMap<NodeId, Survivor>,
}

impl Survey {
    /// Adds the members that respond, and the members whose directories are given.
    pub(super) fn find_others(&mut self, config: &Configuration, directories: &[PathBuf]) -> Result<(), Failure> {
        for directory in directories {
            let (id, survivor) = read(directory, config)?;
            self.survivors.entry(id).or_insert(survivor);
        }
        let client = node::client(config, [config.own_member().client.clone()])?;
        // After `readdress` the configuration may have newer addresses.
        let replicated = self.directory.members.iter().map(|member| (member.id, &member.client_address));
        let addresses = replicated.chain(config.cluster.members.iter().map(|member| (member.id, &member.client)));
        let asked = addresses.filter(|(id, _)| *id != self.own.0).map(async |(_, address)| {
            let status = client.status_at(address).await.ok().filter(|status| status.role != "removed")?;
            // If the member does not report the end of its log, assume that its last entry is from
            // its current term.
            let end = client.admin(address, Kind::LogEnd(Empty {})).await;
            let end = end.unwrap_or(LogEnd { term: status.term, index: status.log_last });
            let last = LogPosition { term: Term(end.term), index: LogIndex(end.index) };
            let has_leader = status.leader.is_some_and(|leader| leader != self.own.0);
            Some((NodeId(status.node), Survivor { last, can_vote: !status.under_repair, has_leader }))
        });
        let answers = runtime()?.block_on(join_all(asked));
        self.survivors.extend(answers.into_iter().flatten());
        Ok(())
    }

    /// Returns the reason, if any, why recovering from this node would lose more data than
    /// necessary.
    pub(super) fn objection(&self) -> Option<String> {
        if let Some((id, _)) = self.survivors.iter().find(|(_, survivor)| survivor.has_leader) {
            return Some(format!(
                "{} has a leader, so the cluster works and needs no recovery: see `raftkv-cli status`",
                self.name(*id)
            ));
        }
        if self.membership.has_quorum(|id| self.survivors.get(&id).is_some_and(|survivor| survivor.can_vote)) {
            return Some(
                "a majority of the voters survives: start those voters instead of recovering, so that no data is lost"
                    .to_owned(),
            );
        }
        let (best, survivor) = self.survivors.iter().max_by_key(|(_, survivor)| survivor.last)?;
        (survivor.last > self.survivors[&self.own].last)
            .then(|| format!("{} has a newer log: stop that node and run the recovery there", self.name(*best)))
    }

    /// Formats a table with one line for each member.
    pub(super) fn table(&self) -> String {
        let mut members: Vec<NodeId> = self.membership.members().collect();
        members.sort_unstable();
        let width = members.iter().map(|id| self.name(*id).len()).max().unwrap_or(0);
        let line = |id: NodeId| {
            let found = self.survivors.get(&id).map_or_else(
                || "does not respond".to_owned(),
                |Survivor { last, can_vote, .. }| {
                    let loss = if *can_vote { "" } else { "; this member lost data earlier and is not repaired yet" };
                    format!("log ends at entry {} of term {}{loss}", last.index, last.term)
                },
            );
            let kind = if self.membership.is_voter(id) { "voter  " } else { "learner" };
            format!("  {:width$}  {kind}  {found}{}\n", self.name(id), if id == self.own { " (this node)" } else { "" })
        };
        members.into_iter().map(line).collect()
    }

    fn name(&self, id: NodeId) -> String {
        self.directory.member(id).map_or_else(|| format!("node {id}"), |member| member.name.clone())
    }
}

/// Reads the directory of a stopped member, or a copy of it. Changes nothing.
fn read(directory: &Path, config: &Configuration) -> Result<(NodeId, Survivor), Failure> {
    let data = data_directory(directory)?;
    DataDirectory::check_unused(&data).map_err(StartError::from)?;
    let identity = DataDirectory::identity_of(&data)?;
    if identity.cluster != config.cluster.id {
        return Err(Failure::new(
            USAGE,
            anyhow!("{} belongs to another cluster, {}", data.display(), identity.cluster),
        ));
    }
    let log = match Inspection::open(&data.join("wal"))?.verdict(GroupId::ONLY) {
        Verdict::Opens { recovered, .. } => recovered,
        Verdict::Refuses(cause) => Err(anyhow!("{cause}; omit this survivor"))?,
    };
    let last = LogPosition { term: log.term_runs.last().map_or(log.start.term, |(_, term)| *term), index: log.last };
    let can_vote = !RepairMarker::new(Arc::new(RealDisk::read_only(&data))).path().exists();
    Ok((identity.node, Survivor { last, can_vote, has_leader: false }))
}
