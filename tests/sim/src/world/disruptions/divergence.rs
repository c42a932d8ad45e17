//! A node whose state differs, and the comparisons that must stop that node and no other.
//!
//! The damage shows only in the hash of the whole state, so the responses to clients stay correct. The
//! node counts as lost from the start, because its repair will discard its data.

use crate::faults::FaultKind;
use crate::world::World;
use crate::world::node::index_of;
use crate::world::node::tasks::TaskNode;
use protocol::proto::admin::{HashRound, Hashes};
use replica::disk::marker::Marker;
use replica::errors::error::StartError;
use replica::maintenance::Maintainer;
use replica::maintenance::consistency::{compare, own_hashes, record_divergence};
use replica::startup::divergence::check_not_diverged;
use std::sync::Arc;

impl World {
    pub(crate) fn diverge(&mut self, node: usize) {
        if self.may_lose(node) && self.nodes.iter().all(|other| !other.damage.is_diverged) {
            self.trace_line(format_args!("node {}: its state diverges", node + 1));
            self.nodes[node].damage.is_diverged = true;
            self.nodes[node].damage.lost = true;
        }
    }

    /// Sometimes starts a round of comparisons at a node.
    pub(crate) fn compare_states(&mut self, node: usize) {
        // A copy changes keys without a new revision, which must not look like a divergence.
        let is_wanted = self.settings.faults.is_on(FaultKind::Divergence) || self.settings.migrates;
        if !is_wanted || !self.random.chance(300) {
            return;
        }
        let is_diverged = self.nodes[node].damage.is_diverged;
        let marker = Marker::diverged(Arc::new(self.nodes[node].disks.data.clone()));
        self.spawn(node, |this| async move {
            let host = this.host();
            let round = HashRound { number: 0, revision: host.state.published().revision };
            let voters = host.members.view().members.values().filter(|member| member.kind == "voter").count();
            let Some(comparison) = compare(&this, round, this.hashes(round.revision, is_diverged)).await else {
                return;
            };
            host.count("divergence: states were compared");
            let differs = comparison.differs.iter().any(|(_, differs)| *differs);
            host.in_world(move |world, node| {
                let has_cause = world.settings.faults.is_on(FaultKind::Divergence);
                assert!(
                    !differs || has_cause,
                    "node {}: intact states differ at revision {}",
                    node + 1,
                    round.revision
                );
            });
            // A learner that knows of only one voter has to believe that voter.
            if comparison.has_diverged && (is_diverged || voters > 1) {
                assert!(is_diverged, "node {}: stops, but its state is intact: {comparison:?}", host.members.own());
                let failure = record_divergence(host, marker, round.revision).await;
                host.in_world(move |world, node| {
                    world.counters.count("divergence: a node stopped");
                    world.trace_line(format_args!("node {}: stops: {failure}", node + 1));
                    world.kill(node);
                });
            }
        });
    }

    /// Discards the data of a node that refuses to start because it has diverged, as `raftkv repair` does.
    pub(crate) fn repair_if_diverged(&mut self, node: usize) {
        let state = &mut self.nodes[node];
        // Reading the marker would use up the faults that are planned for the start of any other node.
        if state.damage.is_diverged
            && let Err(StartError::Diverged { .. }) =
                check_not_diverged(Arc::new(state.disks.data.clone()), "/simulated".as_ref())
        {
            self.counters.count("divergence: a node was repaired");
            state.disks.wipe();
            state.damage.is_diverged = false;
        }
    }

    /// Whether a member still has a damaged state, although enough other voters could outvote it.
    pub(crate) fn must_find_divergence(&self) -> bool {
        let membership = self.checks.membership();
        let voters = membership.voters();
        membership.members().any(|id| {
            let others = voters.iter().filter(|voter| **voter != id).count();
            self.nodes[index_of(id)].damage.is_diverged && others > voters.len() / 2
        })
    }
}

impl TaskNode {
    pub(crate) async fn hashes(&self, revision: u64, is_diverged: bool) -> Option<Hashes> {
        let (hashes, _) = own_hashes(self.host(), revision, Vec::new).await?;
        Some(if is_diverged { Hashes { content: "damaged".into(), ..hashes } } else { hashes })
    }
}
