//! Maintenance requests between the members of a cluster.

use crate::service::executor::Executor;
use crate::service::host::ServerHost;
use bytes::Bytes;
use prost::Message;
use replica::internal::Maintainer;
use replica::internal::access::Requester;
use replica::internal::members::Members;
use replica::internal::service::Service;
use std::sync::Arc;
use transport::proto::admin::{self as wire, request::Kind};
use transport::proto::client::Member;
use transport::{Request, Response};

pub(super) use replica::internal::is_voter;

/// Lists the members, and sends requests to them.
#[derive(Clone)]
pub(super) struct Peers {
    pub(super) members: Arc<Members>,
    pub(super) executor: Arc<Executor>,
}

impl Peers {
    /// Returns whether this node is the leader.
    pub(super) fn leads(&self) -> bool {
        self.executor.leads()
    }

    /// Returns all members except this node.
    pub(super) fn others(&self) -> Vec<Member> {
        self.members.view().members.values().filter(|member| member.id != self.members.own().0).cloned().collect()
    }

    /// Sends a maintenance request to another member.
    pub(super) async fn ask<Reply: Message + Default>(&self, member: &Member, kind: Kind) -> anyhow::Result<Reply> {
        replica::internal::ask(self, member, kind).await.map_err(anyhow::Error::msg)
    }
}

impl Maintainer for Peers {
    type Host = ServerHost;

    fn service(&self) -> &Service<ServerHost> {
        &self.executor.service
    }

    async fn call_here(&self, requester: Requester<'_>, request: Request) -> Response {
        self.executor.call_here(requester, request).await.unwrap_or_else(Response::from)
    }

    async fn request(&self, member: &Member, kind: Kind) -> Result<Bytes, String> {
        self.executor.ask(member, &wire::Request { kind: Some(kind) }).await.map_err(|error| error.to_string())
    }
}
