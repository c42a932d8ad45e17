//! Runs the background tasks of `replica`, and the requests that members send to each other for them.

mod auditing;
pub(crate) mod promotion;
mod undo;

use crate::check::queries::{TOKENS, token_row};
use crate::workload::user_name;
use crate::world::World;
use crate::world::node::tasks::TaskNode;
use bytes::Bytes;
use futures_channel::oneshot;
use prost::Message;
use protocol::kv::Put;
use protocol::proto::admin::request::Kind;
use protocol::proto::client::ErrorCode;
use protocol::sharing::{Reservation, Source};
use protocol::{Request, Response};
use raft::NodeId;
use replica::gate::{self, Api, Intent, Principal};
use replica::serving::access::Requester;
use replica::serving::refusal::Refusal;
use replica::serving::service::{Answer, Interest};
use std::sync::Arc;

/// The client in whose name the operator acts. It usually has the role root while access control is on.
const OPERATOR: usize = 1;

impl World {
    /// Starts the periodic tasks of a node that believes that it is the leader.
    pub(crate) fn maintain(&mut self, node: usize) {
        if !self.nodes[node].leads() {
            return;
        }
        self.lead_auditing(node);
        self.promote_learners(node);
        if self.settings.access && self.may_write_own_keys() && self.random.chance(300) {
            let user = user_name(self.random.index(self.clients.len()));
            let key = format!("{TOKENS}{}", self.random.below(4));
            self.put_as_operator(node, key, token_row(&user));
        }
    }

    fn may_write_own_keys(&self) -> bool {
        self.has_clients() && !self.awaits_migration()
    }

    fn put_as_operator(&mut self, node: usize, key: String, value: String) {
        self.spawn(node, |this| async move {
            this.call_as_operator(Request::Put(Put::new(key, value).into_wire())).await;
        });
    }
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
    pub(crate) async fn call(&self, requester: Requester<'_>, request: Request) -> Response {
        let (sender, response) = oneshot::channel();
        self.0.call(requester, request, Caller(sender));
        response.await.unwrap_or_else(|_| Response::error(ErrorCode::Unavailable, "the node is stopping"))
    }

    pub(crate) async fn call_as_operator(&self, request: Request) -> Response {
        let (sender, response) = oneshot::channel();
        let operator =
            gate::Caller { principal: Principal::User(user_name(OPERATOR).into()), source: None, api: Api::Native };
        self.gate().call(&operator, request, Caller(sender));
        response.await.unwrap_or_else(|_| replica::serving::refusal::Refusal::Stopping.into())
    }

    /// Responds to another member's maintenance request.
    pub(crate) async fn answer(&self, sender: NodeId, kind: Kind, is_diverged: bool) -> Result<Bytes, String> {
        let caller = gate::Caller { principal: Principal::Member(sender), source: None, api: Api::Maintenance };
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
