//! An operator who issues and revokes credentials, and their holders, who go on using them at every node
//! (`docs/decisions/0048-credentials.md`).

use crate::check::queries::token_row;
use crate::workload::{OPERATOR, user_name};
use crate::world::World;
use crate::world::node::tasks::TaskNode;
use protocol::kv::Put;
use protocol::proto::client::{ErrorReason, GetRequest};
use protocol::proto::control::request::Kind;
use protocol::proto::control::{RecordChange, Revocation};
use protocol::{Request, Response};
use replica::gate::{Api, Caller, Principal};
use replica::maintenance::Maintainer;
use replica::serving::runtime::Runtime;
use std::time::Duration;
use storage::payload::{Certificate, Credential, EncodedCredential};

/// The history of the clients leaves out the writes of this key.
const KEY: &str = ".raftkv/holder";

impl World {
    /// Issues a token or a certificate, and usually revokes it soon afterwards.
    pub(super) fn issue_and_revoke(&mut self, node: usize) {
        let id = self.random.below(1 << 48);
        let name = format!("tokens/{id:012x}");
        let (issue, credential, revoke) = if self.random.chance(800) {
            let row = token_row(&user_name(self.random.index(self.clients.len())));
            let ttl = self.random.chance(700).then(|| Duration::from_secs(self.random.between(2, 30)));
            let issue = Kind::ChangeRecord(RecordChange::write(name.clone(), row, ttl));
            let token = Credential { token: Some(id), ..Credential::default() };
            (Some(issue), token.encode(), Kind::ChangeRecord(RecordChange::removal(name)))
        } else {
            let certificate = Some(Certificate { id, issued: u64::MAX, is_own: true, user: "holder" });
            let revoke = Kind::Revoke(Revocation { subject: format!("key/{id:016x}"), time: 1 });
            (None, Credential { certificate, ..Credential::default() }.encode(), revoke)
        };
        let lifetime = self.random.chance(600).then(|| self.random.duration(Duration::ZERO, Duration::from_secs(1)));
        self.spawn(node, |this| async move {
            if let Some(issue) = issue
                && this.control_as_operator(issue).await.is_err()
            {
                return;
            }
            let Some(lifetime) = lifetime else { return };
            this.send_holders(&credential, false);
            this.host().sleep(lifetime).await;
            // Format 8 does not record credentials in the log.
            let is_promised = !this.host().state.reader().access().reserves_own_keys();
            if this.control_as_operator(revoke).await.is_ok_and(|reply| reply.succeeded) {
                this.send_holders(&credential, is_promised);
            }
        });
    }

    fn send_holder(&mut self, node: usize, credential: EncodedCredential, must_fail: bool) {
        let is_write = self.random.chance(500);
        let request = if is_write {
            Request::Put(Put::new(KEY, "").into_wire())
        } else {
            Request::Get(GetRequest { key: KEY.into(), ..GetRequest::default() })
        };
        let api = *self.random.pick(&[Api::Native, Api::Grpc]);
        // The holder acts as the operator, so that only the revocation can stop it.
        let caller = Caller { credential, ..Caller::new(Principal::User(user_name(OPERATOR).into()), api) };
        self.spawn(node, |this| async move {
            let lags = this.host().state.reader().access().accepts(None, &caller.credential.parts()).is_ok();
            let response = this.call_as(&caller, request).await;
            let Response::Error(error) = response else {
                assert!(!must_fail, "node {}: serves a revoked credential: {caller:?}: {response:?}", node + 1);
                return this.host().count("access: a credential worked before its revocation");
            };
            if must_fail && lags && matches!(error.reason(), ErrorReason::Revoked | ErrorReason::InvalidToken) {
                this.host().count(if is_write {
                    "access: a node that lagged refused a revoked write"
                } else {
                    "access: a node that lagged refused a revoked read"
                });
            }
        });
    }
}

impl TaskNode {
    fn send_holders(&self, credential: &EncodedCredential, must_fail: bool) {
        let credential = credential.clone();
        self.host().in_world(move |world, _| {
            for node in (0..world.nodes.len()).filter(|_| world.has_clients()).collect::<Vec<_>>() {
                world.send_holder(node, credential.clone(), must_fail);
            }
        });
    }
}
