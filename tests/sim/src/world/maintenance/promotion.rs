//! Learners that the leader promotes by itself, as it does for nodes that have joined with a token.

use crate::settings::CLUSTER;
use crate::workload::{OPERATOR, user_name};
use crate::world::node::tasks::TaskNode;
use crate::world::{Phase, World};
use protocol::proto::client::ErrorCode;
use protocol::proto::client::member_edit::Kind;
use protocol::proto::control::{RecordChange, request::Kind as Control};
use protocol::{Request, Response};
use raft::NodeId;
use replica::consensus::driver::MemberEdit;
use replica::maintenance::Maintainer;
use replica::maintenance::promotion::{promote_learners, promotion_record};
use replica::serving::access::Permissions;

impl World {
    /// Sometimes requests the promotion of a learner that has just been added.
    pub(crate) fn invite(&mut self, node: usize, learner: NodeId) {
        if self.may_write_own_keys() && self.random.chance(400) {
            let request = RecordChange::write(promotion_record(CLUSTER, learner.0), user_name(OPERATOR), None);
            self.spawn(
                node,
                |this| async move { drop(this.control_as_operator(Control::ChangeRecord(request)).await) },
            );
        }
    }

    pub(super) fn promote_learners(&mut self, node: usize) {
        if self.settings.spares > 0 {
            self.spawn(node, |this| async move { promote_learners(&this, CLUSTER).await });
        }
    }

    /// Whether a requested promotion is possible, but has not happened.
    pub(crate) fn awaits_promotion(&self) -> bool {
        let records = self.checks.model().records();
        let membership = self.checks.membership();
        let is_due = |id: &NodeId| {
            records.contains_key(&promotion_record(CLUSTER, id.0))
                && self.leaves_an_intact_quorum(membership, &[MemberEdit::Promote(*id)])
        };
        // The operator may have lost the permission.
        !self.settings.access && membership.learners().iter().any(is_due)
    }
}

impl TaskNode {
    /// Executes a request of the leader's task. A promotion must follow the rule in `disruptions/damage.rs`,
    /// like the operator's changes.
    pub(crate) async fn call_for_promotion(&self, sender: Permissions, request: Request) -> Response {
        let Request::MemberChange(change) = &request else { return self.call(sender, request).await };
        let Some(Kind::Promote(id)) = change.edits[0].kind else { unreachable!("no task sends {change:?}") };
        let may_begin = self.host().ask_world(move |world, node| {
            !matches!(world.phase, Phase::Progress(_)) && world.begin_change(node, &[MemberEdit::Promote(NodeId(id))])
        });
        if !may_begin.await {
            return Response::error(ErrorCode::Unavailable, "the simulator postpones this change");
        }
        let response = self.call(sender, request).await;
        if matches!(&response, Response::MemberChange(reply) if reply.index > 0) {
            self.host().count("promotion: a learner was promoted");
        }
        self.host().in_world(World::end_change);
        response
    }
}
