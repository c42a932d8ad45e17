//! Runs the background tasks of `replica`, and the requests that members send to each other for them.

mod auditing;
mod credentials;
pub(crate) mod promotion;
mod undo;

use crate::workload::{OPERATOR, user_name};
use crate::world::World;
use crate::world::node::tasks::TaskNode;
use bytes::Bytes;
use futures_channel::oneshot;
use prost::Message;
use protocol::proto::admin::request::Kind;
use protocol::proto::client::ErrorCode;
use protocol::proto::control::{Reply, request::Kind as Control};
use protocol::sharing::{Reservation, Source};
use protocol::{Request, Response};
use raft::NodeId;
use replica::gate::{self, Api, Intent, Principal};
use replica::serving::access::Permissions;
use replica::serving::control;
use replica::serving::refusal::Refusal;
use replica::serving::service::{Answer, Interest};
use std::sync::Arc;

impl World {
    /// Starts the periodic tasks of a node that believes that it is the leader.
    pub(crate) fn maintain(&mut self, node: usize) {
        if !self.nodes[node].leads() {
            return;
        }
        self.lead_auditing(node);
        self.promote_learners(node);
        if self.settings.access && self.may_write_own_keys() && self.random.chance(300) {
            self.issue_and_revoke(node);
        }
    }

    fn may_write_own_keys(&self) -> bool {
        self.has_clients() && !self.awaits_migration()
    }
}

fn operator(api: Api) -> gate::Caller {
    gate::Caller::new(Principal::User(user_name(OPERATOR).into()), api)
}

struct Caller(oneshot::Sender<Response>);

impl Answer for Caller {
    fn respond(self, outcome: Result<Response, Refusal>, _memory: Option<Reservation>) {
        // The task may have stopped waiting.
        drop(self.0.send(outcome.unwrap_or_else(Response::from)));
    }

    fn source(&self) -> Option<Arc<Source>> {
        None
    }

    fn interest(&self) -> Interest {
        Arc::new(|| true)
    }
}

impl TaskNode {
    pub(crate) async fn call(&self, permissions: Permissions, request: Request) -> Response {
        let (sender, response) = oneshot::channel();
        self.0.call(permissions, request, Caller(sender));
        response.await.unwrap_or_else(|_| Response::error(ErrorCode::Unavailable, "the node is stopping"))
    }

    pub(crate) async fn call_as_operator(&self, request: Request) -> Response {
        self.call_as(&operator(Api::Native), request).await
    }

    async fn call_as(&self, caller: &gate::Caller, request: Request) -> Response {
        let (sender, response) = oneshot::channel();
        self.gate().call(caller, request, Caller(sender));
        response.await.unwrap_or_else(|_| Refusal::Stopping.into())
    }

    async fn control_as_operator(&self, request: Control) -> Result<Reply, Refusal> {
        let ticket = self.gate().enter(operator(Api::Maintenance), Intent::Control(&request)).await?;
        control::execute(&self.0, &ticket.permissions(), &request).await
    }

    /// Responds to another member's maintenance request.
    pub(crate) async fn answer(&self, sender: NodeId, kind: Kind, is_diverged: bool) -> Result<Bytes, String> {
        let caller = gate::Caller::new(Principal::Member(sender), Api::Maintenance);
        self.gate().enter(caller, Intent::Admin(&kind)).await.map_err(|refusal| refusal.to_string())?;
        let reply = if let Kind::Hash(round) = kind {
            self.hashes(round.revision, is_diverged).await.ok_or("it cannot read that revision")?.encode_to_vec()
        } else if let Kind::Audit(request) = kind {
            self.sign(request).await.map_err(|refused| refused.to_string())?
        } else {
            unreachable!("no task sends {kind:?}")
        };
        Ok(reply.into())
    }
}
