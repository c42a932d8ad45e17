//! Maintenance requests between the members of a cluster.

use crate::service::caller::Caller;
use crate::service::host::ServerHost;
use bytes::Bytes;
use prost::Message;
use raft::NodeId;
use replica::internal::Maintainer;
use replica::internal::access::Requester;
use replica::internal::members::Members;
use replica::internal::requests::{Refused, error};
use replica::internal::service::Service;
use std::sync::Arc;
use std::time::Duration;
use transport::proto::admin::{self as wire, request::Kind};
use transport::proto::client::{ErrorCode, Member, StatusReply, StatusRequest};
use transport::{ClientConnection, Identity, Request, Response};

pub(super) use replica::internal::is_voter;

/// How long it may take to connect to another member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Lists the members, recognizes their certificates, and sends requests to them.
#[derive(Clone)]
pub(super) struct Peers {
    pub(super) members: Arc<Members>,
    pub(super) caller: Arc<Caller>,
}

impl Peers {
    pub(super) fn new(members: Arc<Members>, caller: Arc<Caller>) -> Peers {
        Peers { members, caller }
    }

    /// Returns whether this node is the leader.
    pub(super) fn leads(&self) -> bool {
        self.caller.leads()
    }

    /// Returns all members except this node.
    pub(super) fn others(&self) -> Vec<Member> {
        self.members.view().members.values().filter(|member| member.id != self.members.own().0).cloned().collect()
    }

    /// Returns the member with this certificate, or a permission error if there is no such member.
    pub(super) fn member(&self, client: &Identity) -> Result<Member, Refused> {
        member_of(&self.members, client)
    }

    /// Sends a maintenance request to another member.
    pub(super) async fn ask<Reply: Message + Default>(&self, member: &Member, kind: Kind) -> anyhow::Result<Reply> {
        replica::internal::ask(self, member, kind).await.map_err(anyhow::Error::msg)
    }

    /// Returns a connection whose other end has the certificate of this member.
    pub(super) async fn connect(&self, member: &Member) -> anyhow::Result<Arc<ClientConnection>> {
        let connection = self.caller.connection(member, CONNECT_TIMEOUT).await;
        let connection = connection.map_err(anyhow::Error::msg)?;
        let found = &connection.negotiated().peer;
        anyhow::ensure!(
            found.node_id() == Some(NodeId(member.id)),
            "{found} responds at the address of {}",
            member.name
        );
        Ok(connection)
    }

    /// Returns the status of another member, if it responds in time.
    pub(super) async fn status(&self, member: &Member, timeout: Duration) -> Option<StatusReply> {
        let response = self.caller.call_member(member, Request::Status(StatusRequest::default()), timeout).await;
        let Ok(Response::Status(status)) = response else { return None };
        Some(status)
    }
}

impl Maintainer for Peers {
    type Host = ServerHost;

    fn service(&self) -> &Service<ServerHost> {
        self.caller.service()
    }

    fn call_here(&self, requester: Requester<'_>, request: Request) -> impl Future<Output = Response> + Send {
        self.caller.call_here(requester, request)
    }

    async fn request(&self, member: &Member, kind: Kind) -> Result<Bytes, String> {
        let connection = self.connect(member).await.map_err(|error| format!("{error:#}"))?;
        connection.admin(&wire::Request { kind: Some(kind) }).await.map_err(|error| error.to_string())
    }
}

pub(super) fn member_of(members: &Members, client: &Identity) -> Result<Member, Refused> {
    let member = client.node_id().and_then(|id| members.view().members.get(&id).cloned());
    member.ok_or_else(|| {
        error(ErrorCode::Permission, format!("only members may send this request, and {client} is not a member"))
    })
}
