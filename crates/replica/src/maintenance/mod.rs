//! The steps of the background tasks that affect a guarantee. The host decides when to run them.

pub mod audit;
pub mod consistency;
pub mod promotion;

use crate::cluster::members::Standing;
use crate::serving::access::Permissions;
use crate::serving::runtime::Runtime;
use crate::serving::service::{Service, ServiceHost};
use bytes::Bytes;
use protocol::proto::admin::request::Kind;
use protocol::proto::client::Member;
use protocol::{Request, Response};

/// A node that can send maintenance requests to the other members.
pub trait Maintainer: Send + Sync {
    /// The process in which the node runs.
    type Host: ServiceHost + Runtime;

    /// The node's service.
    fn service(&self) -> &Service<Self::Host>;
    /// Executes a client's request on this node, without forwarding it.
    fn call_here(&self, sender: Permissions, request: Request) -> impl Future<Output = Response> + Send;
    /// Sends a request to another member. Returns the encoded reply, or the reason why there is none.
    fn request(&self, member: &Member, kind: Kind) -> impl Future<Output = Result<Bytes, String>> + Send;

    /// The host of that service.
    fn host(&self) -> &Self::Host {
        self.service().host()
    }
}

/// Whether a member votes.
#[must_use]
pub fn is_voter(member: &Member) -> bool {
    member.kind == Standing::Voter.name()
}

/// Sends a request to another member, and decodes the reply.
///
/// # Errors
/// Returns the reason if there is no valid reply.
pub async fn ask<Reply: prost::Message + Default>(
    node: &impl Maintainer,
    member: &Member,
    kind: Kind,
) -> Result<Reply, String> {
    Reply::decode(node.request(member, kind).await?).map_err(|error| error.to_string())
}
