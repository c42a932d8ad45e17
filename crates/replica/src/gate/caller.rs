//! The sender of a request.

use crate::serving::refusal::Refusal;
use protocol::proto::client::ErrorCode;
use protocol::sharing::Source;
use raft::NodeId;
use std::sync::Arc;
use storage::payload::EncodedCredential;

/// Who sends a request, and how it has arrived.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The identity whose permissions the request has.
    pub principal: Principal,
    /// What the principal was identified by. Every state that decides about the request checks it for a revocation.
    pub credential: EncodedCredential,
    /// The connection, by which callers share the node's capacity.
    pub source: Option<Arc<Source>>,
    /// The API, which determines whether the request waits or is refused.
    pub api: Api,
}

/// What the credential of a caller proves.
#[derive(Debug, Clone)]
pub enum Principal {
    /// The credential is missing or was not accepted, for this reason.
    Stranger(Box<Refusal>),
    /// A client that needs no credential while access control is disabled.
    Unnamed,
    /// The user with this name.
    User(Arc<str>),
    /// The common name of a certificate from another CA. It names a user unless a migration bars it.
    CommonName(Arc<str>),
    /// A token with this name that can read only metrics and health.
    Monitor(Arc<str>),
    /// Another node.
    Member(NodeId),
    /// This node itself, or a program that reads its status page.
    Local,
}

/// The ways in which a request can reach a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    /// The native protocol, whose clients retry and find the leader by themselves.
    Native,
    /// A maintenance request of the native protocol. It concerns one node, and is often sent only once.
    Maintenance,
    /// A member has forwarded the request, and has already counted and logged it.
    Forwarded,
    /// raftkv's own HTTP routes.
    Http,
    /// etcd's API over gRPC.
    Grpc,
    /// etcd's API as JSON.
    EtcdJson,
}

impl Api {
    /// Whether this is one of the two forms of etcd's API.
    #[must_use]
    pub fn is_etcd(self) -> bool {
        matches!(self, Api::Grpc | Api::EtcdJson)
    }

    /// Whether the clients rely on this node to wait for a leader.
    pub(super) fn is_http(self) -> bool {
        self == Api::Http || self.is_etcd()
    }
}

impl Caller {
    /// A caller whose credential cannot be revoked, and whose connection is unknown.
    #[must_use]
    pub fn new(principal: Principal, api: Api) -> Caller {
        Caller { principal, credential: EncodedCredential::default(), source: None, api }
    }

    /// This node itself.
    #[must_use]
    pub fn local() -> Caller {
        Caller::new(Principal::Local, Api::Http)
    }

    /// The client for which a member has forwarded a request.
    ///
    /// # Errors
    /// When the credential is malformed.
    pub fn forwarded(user: Option<&str>, credential: &[u8]) -> Result<Caller, Refusal> {
        let malformed =
            |cause| Refusal::new(ErrorCode::Invalid, format!("the forwarded credential is malformed: {cause}"));
        let principal = user.map_or(Principal::Unnamed, |user| Principal::User(user.into()));
        let credential = EncodedCredential::from_bytes(credential).map_err(malformed)?;
        Ok(Caller { credential, ..Caller::new(principal, Api::Forwarded) })
    }

    /// Whether a follower forwards the caller's writes. The other callers are redirected to the leader.
    pub(super) fn wants_forwarding(&self) -> bool {
        self.api.is_http() || (self.api == Api::Native && self.source.as_ref().is_some_and(|it| it.wants_forwarding()))
    }
}
