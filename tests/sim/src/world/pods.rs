//! Nodes that run as the pods of a StatefulSet, and decide at each start which member they are.

use crate::settings::member_of;
use crate::world::{AtNode, Event, World};
use protocol::proto::client::Member;
use replica::startup::pod::{Plan, Situation};
use std::collections::BTreeSet;
use std::time::Duration;

const ASK_INTERVAL: Duration = Duration::from_secs(1);

impl World {
    /// Configures a pod's node, and returns whether it may start. Other nodes are provisioned in advance.
    pub(crate) fn prepare_pod(&mut self, node: usize) -> bool {
        if !self.has_pods {
            return true;
        }
        let small = |number: usize| u8::try_from(number).expect("few nodes");
        let id = self.nodes[node].id;
        let situation = Situation {
            name: member_of(id.0).name,
            ordinal: small(node),
            founders: small(self.settings.founders),
            // The worst case is a cluster that was scaled back to its first size.
            replicas: small(self.settings.founders),
            was_scaled: self.was_scaled,
            stored: self.nodes[node].disks.has_configuration.then_some(id.0),
            // The name of the leader may not resolve yet.
            members: self.members_at_a_leader(node).filter(|_| self.random.chance(600)),
        };
        let plan = situation.plan();
        self.trace_line(format_args!("pod {id}: {plan:?} in {situation:?}"));
        match plan {
            Plan::Resume => {
                assert!(situation.stored.is_some(), "pod {id}: resumes with an empty volume");
                self.counters.count("pod: resumed");
            }
            Plan::Join(member) => {
                assert!(
                    member == id.0 && situation.stored.is_none(),
                    "pod {id}: discards its data to become member {member}"
                );
                self.nodes[node].configured_to_join = true;
                self.counters.count("pod: joined");
            }
            Plan::Found => {
                // Only the initial members can confirm that the cluster is new, so they must be all members.
                let members: BTreeSet<_> = self.checks.membership().members().collect();
                assert!(
                    members.contains(&id) && self.settings.founding_membership().members().eq(members.iter().copied()),
                    "pod {id}: creates the cluster again, although its members are {members:?}"
                );
                self.nodes[node].configured_to_join = false;
                self.counters.count("pod: created the cluster");
            }
            Plan::Wait(_) => {
                self.counters.count("pod: waited");
                self.schedule.after(ASK_INTERVAL, Event::Node { node, what: AtNode::Start });
                return false;
            }
        }
        self.nodes[node].disks.has_configuration = true;
        true
    }

    /// Asks the other pods. A deposed leader may respond with members that are out of date.
    fn members_at_a_leader(&mut self, node: usize) -> Option<Vec<Member>> {
        let responds = |other: &usize| {
            let is_cut = self.network.is_cut(node, *other) || self.network.is_cut(*other, node);
            self.nodes[*other].leads() && self.nodes[*other].paused_until.is_none() && !is_cut
        };
        let leaders: Vec<usize> = (0..self.nodes.len()).filter(responds).collect();
        let leader = *(!leaders.is_empty()).then(|| self.random.pick(&leaders))?;
        Some(self.nodes[leader].process.as_ref()?.service.host().members.view().members.values().cloned().collect())
    }
}
